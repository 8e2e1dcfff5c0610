"""An honest tenant on librdkafka with its default timeouts. Any error that reaches the application ends it.

Usage: neighbour.py BOOTSTRAP CA_FILE USER PASSWORD DIR. The topic has the name of the user, and one partition.

It creates DIR/started after its first round, and ends with a round that begins after DIR/stop exists. Every round has new
connections, a new group and a new transactional id, so it needs logins and room in every pool.
"""

import itertools
import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

BOOTSTRAP, CA_FILE, USER, PASSWORD, DIR = sys.argv[1:]
TOPIC = USER
# Java's `default.api.timeout.ms`. Without a bound, librdkafka repeats a refused join or InitProducerId for ever.
BOUND = 60

errors = []
COMMON = {
    "bootstrap.servers": BOOTSTRAP,
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": CA_FILE,
    "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.username": USER,
    "sasl.password": PASSWORD,
    "error_cb": errors.append,
}


def produce(producer, value):
    reports = []
    producer.produce(TOPIC, value, partition=0, on_delivery=lambda error, _: reports.append(error))
    producer.flush()
    assert reports == [None], reports


def read_until(consumer, value):
    deadline = time.monotonic() + BOUND
    while True:
        message = consumer.poll(max(deadline - time.monotonic(), 0))
        assert message is not None, f"{value} did not arrive; {errors}"
        assert message.error() is None, message.error()
        if message.value() == value:
            return message


def run_round(name, protocol):
    plain = f"{name} plain".encode()
    produce(steady_producer, plain)

    group = {"group.id": name, "group.protocol": protocol, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer(COMMON | group)
    consumer.subscribe([TOPIC])
    message = read_until(consumer, plain)
    [committed] = consumer.commit(message, asynchronous=False)
    assert committed.error is None, committed

    transactional = f"{name} transactional".encode()
    position = TopicPartition(TOPIC, 0, message.offset() + 2)
    producer = Producer(COMMON | {"transactional.id": name})
    producer.init_transactions(BOUND)
    producer.begin_transaction()
    produce(producer, transactional)
    producer.send_offsets_to_transaction([position], consumer.consumer_group_metadata(), BOUND)
    producer.commit_transaction()

    read_until(consumer, transactional)
    [committed] = consumer.committed([TopicPartition(TOPIC, 0)], BOUND)
    assert committed.offset == position.offset, committed
    consumer.close()

    # librdkafka repeats a refused login, but other clients give up.
    assert not any(error.fatal() or error.code() == KafkaError._AUTHENTICATION for error in errors), errors


steady_producer = Producer(COMMON | {"enable.idempotence": True})
for number, protocol in enumerate(itertools.cycle(["classic", "consumer"])):
    is_last = Path(DIR, "stop").exists()
    began = time.monotonic()
    run_round(f"{USER}-{number}", protocol)
    print(f"round {number} took {time.monotonic() - began:.1f} s", flush=True)

    Path(DIR, "started").touch()
    if is_last:
        break
