"""ledger.py librdkafka|kafka-python BOOTSTRAP NAME classic|consumer idempotent|transactional, as proxy/ledger.rs describes."""

import signal
import sys
import threading
import time

from steps import RECORDS_DIFFER

LIBRARY, BOOTSTRAP, NAME, PROTOCOL, MODE = sys.argv[1:]
TRANSACTIONAL = MODE == "transactional"
PARTITIONS = 3

if LIBRARY == "librdkafka":
    import confluent_kafka
else:
    import kafka


class Librdkafka:
    def __init__(self):
        common = {"bootstrap.servers": BOOTSTRAP, "client.id": NAME, "reconnect.backoff.max.ms": 1000}
        producer = {"enable.idempotence": True}
        if TRANSACTIONAL:
            producer["transactional.id"] = NAME
        consumer = {
            "group.id": NAME,
            "group.protocol": PROTOCOL,
            "isolation.level": "read_committed",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
        self.producer = confluent_kafka.Producer(common | producer)
        self.consumer = confluent_kafka.Consumer(common | consumer)

    def send(self, partition, value):
        self.producer.produce(NAME, value.encode(), key=b"%d" % partition, partition=partition)
        self.producer.poll(0)

    def poll(self):
        for record in self.consumer.consume(500, timeout=0.1):
            if record.error():
                print("poll failed:", record.error(), flush=True)
            else:
                yield record.partition(), record.offset(), record.value().decode()

    def commit(self, positions):
        offsets = [confluent_kafka.TopicPartition(NAME, partition, offset) for partition, offset in positions.items()]
        if TRANSACTIONAL:
            self.producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata())
            return
        try:
            self.consumer.commit(offsets=offsets, asynchronous=False)
        except confluent_kafka.KafkaException as error:
            print("commit failed:", error, flush=True)


class KafkaPython:
    def __init__(self):
        common = {"bootstrap_servers": BOOTSTRAP.split(","), "client_id": NAME, "reconnect_backoff_max_ms": 1000}
        self.producer = kafka.KafkaProducer(
            enable_idempotence=True, acks="all", transactional_id=NAME if TRANSACTIONAL else None, **common
        )
        self.consumer = kafka.KafkaConsumer(
            group_id=NAME, isolation_level="read_committed", auto_offset_reset="earliest", enable_auto_commit=False, **common
        )

    def send(self, partition, value):
        self.producer.send(NAME, value.encode(), key=b"%d" % partition, partition=partition)

    def poll(self):
        try:
            # If a poll times out during a join, kafka-python 3.0.12 may never apply its assignment.
            polled = self.consumer.poll(timeout_ms=120_000)
        except kafka.errors.RetriableError as error:
            # The library raises if it cannot refresh its metadata while it looks for the coordinator.
            print("poll failed:", repr(error), flush=True)
            return

        for records in polled.values():
            for record in records:
                yield record.partition, record.offset, record.value.decode()

    def commit(self, positions):
        offsets = {
            kafka.TopicPartition(NAME, partition): kafka.OffsetAndMetadata(offset, "", -1)
            for partition, offset in positions.items()
        }
        if TRANSACTIONAL:
            self.producer.send_offsets_to_transaction(offsets, NAME)
            return
        try:
            self.consumer.commit(offsets)
        except kafka.errors.KafkaError as error:
            print("commit failed:", repr(error), flush=True)


class Ledger:
    def __init__(self, client):
        self.client = client
        self.written = 0
        self.read = [0] * PARTITIONS
        self.last_offsets = [-1] * PARTITIONS

    def send_to_all(self, value):
        for partition in range(PARTITIONS):
            self.client.send(partition, value)

    def check_records(self):
        """Polls once, and returns the offsets to commit."""
        positions = {}
        for partition, offset, value in self.client.poll():
            positions[partition] = offset + 1
            if offset <= self.last_offsets[partition]:
                continue
            expected = str(self.read[partition])
            assert value == expected, f"{RECORDS_DIFFER}: partition {partition} has {value}, not {expected}"
            self.last_offsets[partition] = offset
            self.read[partition] += 1
        return positions

    def run_round(self):
        producer = self.client.producer
        if TRANSACTIONAL:
            producer.begin_transaction()
            self.send_to_all(f"aborted-{self.written}")
            producer.flush()
            producer.abort_transaction()
            producer.begin_transaction()

        self.send_to_all(str(self.written))
        # A poll may wait for a record, and there is no committed one during the first transaction.
        if self.written > 0 and (positions := self.check_records()):
            self.client.commit(positions)
        if TRANSACTIONAL:
            producer.commit_transaction()
        self.written += 1


def main():
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    client = Librdkafka() if LIBRARY == "librdkafka" else KafkaPython()
    if TRANSACTIONAL:
        client.producer.init_transactions()
    client.consumer.subscribe([NAME])

    ledger = Ledger(client)
    while not stopping.is_set():
        ledger.run_round()
        print(f"written {ledger.written} read {min(ledger.read)}", flush=True)
        time.sleep(0.2)

    client.producer.flush()
    while min(ledger.read) < ledger.written:
        ledger.check_records()
    client.consumer.close()
    print("balanced", flush=True)


main()
