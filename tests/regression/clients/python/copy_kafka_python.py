"""copy_kafka_python.py BOOTSTRAP, as applications/drivers.rs describes. It assigns itself all partitions."""

import logging
import os
import sys

from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition

NAME = "copier"
DESTINATIONS = {"in": "staged", "staged": "out"}


def begin(producer, records, skipped):
    """Begins a transaction with copies of the records, or with others and with offsets that skip some."""
    producer.begin_transaction()
    offsets, sent = {}, []
    for record in records:
        value = b"aborted" if skipped else record.value
        sent.append(producer.send(DESTINATIONS[record.topic], value, partition=record.partition))
        offsets[TopicPartition(record.topic, record.partition)] = OffsetAndMetadata(record.offset + 1 + skipped, "", -1)
    for future in sent:
        future.get()
    producer.send_offsets_to_transaction(offsets, NAME)


def exit_on_dropped_request(record):
    """kafka-python 3.0.12 drops a transactional request whose coordinator cannot be reached, and then waits for ever."""
    if "trying to find a node to send a transactional request" in record.msg:
        print(record.getMessage(), flush=True)
        os._exit(1)
    return True


def main():
    common = {"bootstrap_servers": sys.argv[1].split(","), "reconnect_backoff_max_ms": 1000}
    # The producer comes first: it ends the transaction of a previous instance, which makes the offsets stable.
    producer = KafkaProducer(transactional_id=NAME, request_timeout_ms=10000, **common)
    producer.init_transactions()
    consumer = KafkaConsumer(
        group_id=NAME,
        isolation_level="read_committed",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        fetch_max_wait_ms=100,
        **common,
    )
    consumer.assign([TopicPartition(topic, number) for topic in DESTINATIONS for number in producer.partitions_for(topic)])
    while True:
        if batch := [record for records in consumer.poll(timeout_ms=1000).values() for record in records]:
            begin(producer, batch[:1], skipped=1000)
            producer.abort_transaction()
            begin(producer, batch, skipped=0)
            producer.commit_transaction()


logging.basicConfig(level=logging.WARNING)
logging.getLogger("kafka.producer.sender").addFilter(exit_on_dropped_request)
try:
    main()
except Exception:
    logging.exception("exiting")
    os._exit(1)  # Without the library's exit handlers, which wait for unsent records.
