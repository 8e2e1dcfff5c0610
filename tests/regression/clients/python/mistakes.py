"""mistakes.py BOOTSTRAP TOPIC FINDING faulty|correct: small applications with and without one common mistake each.

proxy/findings.rs names the fault under which each one runs. The topic is empty and has one partition. Its name is also
the client id and the group id. The pair for `written-twice` is orders.py and orders_fixed.py.
"""

import signal
import sys
import threading
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

BOOTSTRAP, TOPIC, FINDING, VARIANT = sys.argv[1:]
FAULTY = VARIANT == "faulty"

COMMON = {"bootstrap.servers": BOOTSTRAP, "client.id": TOPIC}
IDEMPOTENT = {"enable.idempotence": True}
NO_RETRIES = {"retries": 0}
ORDERS = [f"order-{number}" for number in range(5)]


def new_producer(settings):
    return Producer(COMMON | settings)


def new_consumer(settings=None):
    defaults = {"group.id": TOPIC, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    return Consumer(COMMON | defaults | (settings or {}))


def send(producer, value, **fields):
    """Sends one record, and returns whether it was acknowledged."""
    errors = []
    producer.produce(TOPIC, value, key="customer-1", on_delivery=lambda error, _: errors.append(error), **fields)
    producer.flush()
    return errors[0] is None


def send_all(settings, values=ORDERS):
    producer = new_producer(settings)
    for value in values:
        if not send(producer, value):
            raise RuntimeError(f"could not send {value}")


def read_to_end(consumer):
    """The consumer needs `enable.partition.eof`."""
    while True:
        error = consumer.poll().error()
        if error and error.code() == KafkaError._PARTITION_EOF:
            return


def abandoned():
    """The faulty application ignores the result of a send. The correct one sends the record again itself."""
    producer = new_producer(NO_RETRIES)
    for order in ORDERS:
        if FAULTY:
            send(producer, order)
        else:
            while not send(producer, order):
                time.sleep(0.1)


def reordered():
    """The faulty application puts a failed record at the end of its queue. The correct one has many requests in flight."""
    if FAULTY:
        producer = new_producer(NO_RETRIES)
        placed_at = int(time.time() * 1000)
        queue = list(ORDERS)
        while queue:
            order = queue.pop(0)
            if not send(producer, order, timestamp=placed_at):
                queue.append(order)
    else:
        producer = new_producer(IDEMPOTENT | {"batch.num.messages": 1})
        for order in ORDERS:
            producer.produce(TOPIC, order, key="customer-1")
        producer.flush()


def commit_past_fetch():
    """The faulty application adds one to its position, which already is the offset of the next record."""
    send_all(IDEMPOTENT)
    consumer = new_consumer({"enable.partition.eof": True})
    consumer.subscribe([TOPIC])
    read_to_end(consumer)

    positions = consumer.position(consumer.assignment())
    if FAULTY:
        positions[0].offset += 1
    consumer.commit(offsets=positions, asynchronous=False)
    consumer.close()


def stalled():
    """The first error ends the worker thread of the faulty application, while its process lives on."""
    threading.Thread(target=send_all, args=[NO_RETRIES if FAULTY else IDEMPOTENT]).start()
    signal.pause()


def crashed():
    """The faulty application does not expect that a rebalance makes a commit fail."""
    send_all(IDEMPOTENT)
    consumer = new_consumer()
    consumer.subscribe([TOPIC])

    committed = 0
    while committed < len(ORDERS):
        record = consumer.poll()
        try:
            consumer.commit(record, asynchronous=False)
            committed = record.offset() + 1
        except KafkaException:
            if FAULTY:
                raise
    consumer.close()


def skipped():
    """The faulty application never commits, so its next consumer starts behind the records that came meanwhile."""
    # A fetch returns only one batch, so the last fetch of the first consumer cannot deliver all later records.
    settings = {"auto.offset.reset": "latest", "enable.partition.eof": True, "max.partition.fetch.bytes": 1}
    send_all(IDEMPOTENT, ORDERS[:2])
    consumer = new_consumer(settings)
    consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])
    read_to_end(consumer)
    if not FAULTY:
        consumer.commit(asynchronous=False)
    consumer.close()

    send_all(IDEMPOTENT, ORDERS[2:])
    consumer = new_consumer(settings)
    consumer.assign([TopicPartition(TOPIC, 0)])
    read_to_end(consumer)
    consumer.close()


def resent():
    """The faulty application retries in place of its library. Its records are all equal, so a retry proves nothing."""
    producer = new_producer(NO_RETRIES if FAULTY else IDEMPOTENT)
    for _ in ORDERS:
        while not send(producer, "heartbeat"):
            time.sleep(0.1)


def no_idempotence():
    """The broker cannot recognize a second copy of the faulty application's batch."""
    send_all({} if FAULTY else IDEMPOTENT)


def weak_acks():
    """The faulty application waits only for the leader."""
    send_all({"acks": 1 if FAULTY else "all"})


APPLICATIONS = {
    "abandoned": abandoned,
    "reordered": reordered,
    "commit-past-fetch": commit_past_fetch,
    "stalled": stalled,
    "crashed": crashed,
    "skipped": skipped,
    "resent": resent,
    "no-idempotence": no_idempotence,
    "weak-acks": weak_acks,
}
APPLICATIONS[FINDING]()
