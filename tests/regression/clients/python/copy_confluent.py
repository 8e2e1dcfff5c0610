"""copy_confluent.py BOOTSTRAP, as applications/drivers.rs describes."""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition

NAME = "copier"
DESTINATIONS = {"in": "staged", "staged": "out"}

common = {"bootstrap.servers": sys.argv[1], "reconnect.backoff.max.ms": 1000}
producer = Producer({**common, "transactional.id": NAME})
producer.init_transactions()
consumer = Consumer(
    {
        **common,
        "group.id": NAME,
        "isolation.level": "read_committed",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "session.timeout.ms": 6000,
        "heartbeat.interval.ms": 1000,
        "fetch.wait.max.ms": 100,
    }
)
batch = []


def begin(records, skipped):
    """Begins a transaction with copies of the records, or with others and with offsets that skip some."""
    producer.begin_transaction()
    offsets = {}
    for record in records:
        topic, partition = record.topic(), record.partition()
        producer.produce(DESTINATIONS[topic], b"aborted" if skipped else record.value(), partition=partition)
        offsets[topic, partition] = TopicPartition(topic, partition, record.offset() + 1 + skipped)
    producer.flush()
    producer.send_offsets_to_transaction(list(offsets.values()), consumer.consumer_group_metadata())


# After a rebalance the consumer reads the uncommitted records again.
consumer.subscribe(list(DESTINATIONS), on_revoke=lambda *_: batch.clear())
while True:
    while len(batch) < 100 and (record := consumer.poll(0 if batch else 1)) is not None:
        if record.error():
            print(record.error(), flush=True)
        else:
            batch.append(record)
    if batch:
        begin(batch[:1], skipped=1000)
        producer.abort_transaction()
        begin(batch, skipped=0)
        producer.commit_transaction()
        batch.clear()
