"""Reads `__consumer_offsets` from its start, as Burrow does, and prints the newest record of each key.

lag_monitor.py BOOTSTRAP
"""

import io
import struct
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, TopicPartition

TOPIC = "__consumer_offsets"
TIMEOUT_SECONDS = 60


def number(data, kind):
    return struct.unpack(">" + kind, data.read(struct.calcsize(kind)))[0]


def text(data):
    return data.read(max(number(data, "h"), 0)).decode()


def varint(data):
    byte = number(data, "B")
    return byte if byte < 128 else byte - 128 + 128 * varint(data)


def decode_key(data):
    if number(data, "h") == 2:
        return f"group {text(data)}"
    return f"offset {text(data)} {text(data)} {number(data, 'i')}"


def decode_value(key, data):
    version = number(data, "h")
    if key.startswith("group"):
        assert version == 3
        protocol_type, generation = text(data), number(data, "i")
        return f"{generation} {protocol_type} {data.read().hex()}"
    assert version == 4
    offset, _epoch, _metadata = number(data, "q"), number(data, "i"), data.read(varint(data) - 1)
    return f"{offset} at {number(data, 'q')}"


consumer = Consumer(
    {
        "bootstrap.servers": sys.argv[1],
        "group.id": "monitor",
        "enable.auto.commit": False,
        "auto.offset.reset": "earliest",
        "check.crcs": True,
        "enable.partition.eof": True,
        "fetch.wait.max.ms": 10,
    }
)
unread = set(consumer.list_topics(TOPIC, TIMEOUT_SECONDS).topics[TOPIC].partitions)
consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in unread])
newest = {}
while unread:
    message = consumer.poll(TIMEOUT_SECONDS)
    if message is None:
        sys.exit(f"partitions {unread} did not end")
    if message.error() is None:
        newest[message.key()] = message.value()
    elif message.error().name() == "_PARTITION_EOF":
        unread.discard(message.partition())
    else:
        raise KafkaException(message.error())
consumer.close()
for raw, value in newest.items():
    # Like Burrow, skip the kinds of records that are neither offsets nor classic groups.
    if value is not None and number(io.BytesIO(raw), "h") <= 2:
        key = decode_key(io.BytesIO(raw))
        print(f"{key}: {decode_value(key, io.BytesIO(value))}")
