"""Transactions of librdkafka: commits, an abort, a fenced producer, and a coordinator that is killed midway.

Usage: transactions.py BOOTSTRAP TOPIC TRANSACTIONAL_ID COORDINATOR_PID. The topic has three partitions.
"""

import os
import signal
import sys
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from steps import RECORDS_DIFFER

BOOTSTRAP, TOPIC, ID, COORDINATOR_PID = sys.argv[1:]
PARTITIONS = range(3)
BOUND = 120


def start():
    producer = Producer({"bootstrap.servers": BOOTSTRAP, "transactional.id": ID, "transaction.timeout.ms": BOUND * 1000})
    producer.init_transactions(BOUND)
    return producer


def write(producer, value):
    producer.begin_transaction()
    for partition in PARTITIONS:
        producer.produce(TOPIC, value.encode(), partition=partition)
    assert producer.flush(BOUND) == 0


def read(isolation):
    """Returns the values of each partition, up to the last one."""
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "unused", "enable.auto.commit": False, "isolation.level": isolation})
    consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in PARTITIONS])
    values = [[] for _ in PARTITIONS]
    deadline = time.monotonic() + BOUND
    while not all("last" in of_partition for of_partition in values):
        assert time.monotonic() < deadline, f"{RECORDS_DIFFER}: {values}" if any(values) else "no record came"
        message = consumer.poll(1)
        if message is not None and message.error() is None:
            values[message.partition()].append(message.value().decode())
    consumer.close()
    return values


zombie = start()
write(zombie, "first")
zombie.commit_transaction(BOUND)
write(zombie, "aborted")
zombie.abort_transaction(BOUND)
write(zombie, "fenced")

producer = start()
try:
    zombie.commit_transaction(BOUND)
    sys.exit("a fenced producer committed")
except KafkaException as error:
    assert error.args[0].code() == KafkaError._FENCED, error

write(producer, "failover")
os.kill(int(COORDINATOR_PID), signal.SIGKILL)
producer.commit_transaction(BOUND)
write(producer, "last")
producer.commit_transaction(BOUND)

for isolation, expected in [
    ("read_committed", ["first", "failover", "last"]),
    ("read_uncommitted", ["first", "aborted", "fenced", "failover", "last"]),
]:
    values = read(isolation)
    assert values == [expected] * len(PARTITIONS), f"{RECORDS_DIFFER}: {isolation}: {values}"
