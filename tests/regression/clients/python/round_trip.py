"""Produces a record to each partition and reads all back: round_trip.py BOOTSTRAP TOPIC PARTITIONS VALUE"""

import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from steps import equal_records

bootstrap, topic, partitions, value = sys.argv[1:]
partitions = set(range(int(partitions)))
settings = {"bootstrap.servers": bootstrap, "client.id": "round-trip"}

producer = Producer({**settings, "acks": "all"})
for partition in partitions:
    producer.produce(topic, key=value, value=value, partition=partition)
    if producer.flush(60):
        sys.exit(f"no acknowledgement for partition {partition}")

consumer = Consumer({**settings, "group.id": "unused", "enable.auto.commit": False})
consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])
while partitions:
    record = consumer.poll(60)
    if record is None or record.error():
        sys.exit(f"no record: {record and record.error()}")
    equal_records(value.encode(), record.value(), "the value")
    partitions.discard(record.partition())
consumer.close()
