"""A compacted topic with one partition: writes records, and reads the batches that a consumer library would hide."""

import socket
import struct
import time
import uuid
from dataclasses import dataclass

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kafka.record.default_records import DefaultRecordBatch

from steps import BOUND_SECONDS, equal, until

EAGER = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}
SHORT_LAG = {"max.compaction.lag.ms": "100"}
FETCH_BYTES = 8 << 20


@dataclass
class Batch:
    producer_id: int
    next_offset: int
    offsets: list


class Log:
    def __init__(self, bootstrap, topic):
        self.bootstrap = bootstrap
        self.topic = topic

    @classmethod
    def create(cls, bootstrap, topic, configs):
        admin = AdminClient({"bootstrap.servers": bootstrap})
        admin.create_topics([NewTopic(topic, 1, 1, config=EAGER | configs)])[topic].result()
        return cls(bootstrap, topic)

    def start_producer(self, transactional_id=None):
        configs = {"bootstrap.servers": self.bootstrap, "enable.idempotence": True}
        if transactional_id:
            configs["transactional.id"] = f"{self.topic}-{transactional_id}"
        producer = Producer(configs)

        producer.list_topics(self.topic, BOUND_SECONDS)
        if transactional_id:
            producer.init_transactions(BOUND_SECONDS)
        return producer

    def write(self, producer, records, timestamp=0):
        """Writes pairs of key and value. The timestamp 0 stands for the current time."""
        errors = []
        for key, value in records:
            producer.produce(self.topic, value, key, 0, lambda error, _: errors.append(error), timestamp=timestamp)
        producer.flush(BOUND_SECONDS)
        equal([None] * len(records), errors, "results of the writes")

    def read_batches(self, offset=0):
        batches = []
        while fetched := self.fetch(offset):
            batches += fetched
            offset = fetched[-1].next_offset
        return batches

    def read_offsets(self, offset=0):
        """The offsets of all records, including aborted ones and markers."""
        return {offset for batch in self.read_batches(offset) for offset in batch.offsets}

    def fetch(self, offset):
        """Sends one Fetch request of version 4, with read_uncommitted."""
        name = self.topic.encode()
        request = struct.pack(">hhih", 1, 4, 0, -1)  # API key, version, correlation id, no client id
        request += struct.pack(">iiiib", -1, 0, 0, FETCH_BYTES, 0)  # replica, wait, min and max bytes, isolation
        request += struct.pack(">ih", 1, len(name)) + name + struct.pack(">iiqi", 1, 0, offset, FETCH_BYTES)

        with socket.create_connection(tuple(self.bootstrap.split(":")), BOUND_SECONDS) as connection:
            connection.sendall(struct.pack(">i", len(request)) + request)
            with connection.makefile("rb") as stream:
                response = stream.read(int.from_bytes(stream.read(4), "big"))

        # Only the partition's error code is of interest before its records.
        header = struct.Struct(f">{22 + len(name)}xh24x")
        equal((0,), header.unpack_from(response), "the error code of the fetch")

        batches = []
        position = header.size
        while position < len(response):
            base_offset, length, last_delta, producer_id = struct.unpack_from(">qi11xi16xq", response, position)
            records = DefaultRecordBatch(response[position : position + 12 + length])
            batches.append(Batch(producer_id, base_offset + last_delta + 1, [record.offset for record in records]))
            position += 12 + length
        return batches


def now_ms():
    return int(time.time() * 1000)


def await_cleaner(bootstrap):
    """Gives the broker's cleaner its chance to remove what it should keep in the other topics.

    It waits until two tombstones in a new topic have expired one after the other, which takes four passes.
    """
    log = Log.create(bootstrap, f"witness-{uuid.uuid4()}", SHORT_LAG)
    producer = log.start_producer()

    for _ in range(2):
        log.write(producer, [("deleted", None)])
        tombstone = log.read_batches()[-1].next_offset - 1

        def is_expired():
            # Kafka rolls a segment only when it is written to.
            log.write(producer, [("other", "value")])
            return tombstone not in log.read_offsets()

        until("a tombstone to expire", is_expired)
