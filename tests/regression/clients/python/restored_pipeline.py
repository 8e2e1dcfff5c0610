"""An exactly-once pipeline across a backup and a restore, with librdkafka.

restored_pipeline.py run    BOOTSTRAP COMMAND...
restored_pipeline.py finish BOOTSTRAP

`run` feeds the topic `input` and copies it to `output` in transactions, for as long as COMMAND makes a backup.
`finish` lets the copier continue from its committed offsets, and expects every input once among the committed outputs.
"""

import itertools
import subprocess
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from steps import equal, equal_records

TIMEOUT_SECONDS = 60
PARTITIONS = range(3)
ROUNDS_BEFORE_BACKUP = 5


def consumer_of(bootstrap):
    return Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "copier",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            "isolation.level": "read_committed",
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
        }
    )


def copier_of(bootstrap):
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "copier"})
    producer.init_transactions(TIMEOUT_SECONDS)
    return producer


def poll(consumer):
    message = consumer.poll(TIMEOUT_SECONDS)
    if message is None:
        raise SystemExit("no record came")
    if message.error() is not None and message.error().name() != "_PARTITION_EOF":
        raise KafkaException(message.error())
    return message


def read_until(consumer, is_last):
    """Returns the records of each partition up to the one that `is_last` accepts."""
    records, ended = [], set()
    while len(ended) < len(PARTITIONS):
        message = poll(consumer)
        if message.error() is None:
            records.append(message)
            if is_last(message.value()):
                ended.add(message.partition())
    return records


def feed(producer, name):
    for partition in PARTITIONS:
        producer.produce("input", f"{name}/{partition}", partition=partition)
    equal(0, producer.flush(TIMEOUT_SECONDS), "unacknowledged inputs")


def copy(consumer, copier, records):
    copier.begin_transaction()
    positions = {}
    for record in records:
        copier.produce("output", record.value(), partition=record.partition())
        positions[record.partition()] = TopicPartition("input", record.partition(), record.offset() + 1)
    copier.send_offsets_to_transaction(list(positions.values()), consumer.consumer_group_metadata(), TIMEOUT_SECONDS)
    copier.commit_transaction(TIMEOUT_SECONDS)


def run(bootstrap, *command):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for future in admin.create_topics([NewTopic(name, len(PARTITIONS)) for name in ["input", "output"]]).values():
        future.result()

    feeder = Producer({"bootstrap.servers": bootstrap})
    copier = copier_of(bootstrap)
    consumer = consumer_of(bootstrap)
    consumer.assign([TopicPartition("input", partition, 0) for partition in PARTITIONS])
    backup = None
    for number in itertools.count():
        feed(feeder, number)
        copy(consumer, copier, read_until(consumer, lambda _: True))
        if number % 3 == 0:
            copier.begin_transaction()
            copier.produce("output", "aborted", partition=0)
            copier.flush(TIMEOUT_SECONDS)
            copier.abort_transaction(TIMEOUT_SECONDS)

        if number == ROUNDS_BEFORE_BACKUP:
            backup = subprocess.Popen(command)
        if backup is not None and backup.poll() is not None:
            break
    equal(0, backup.returncode, "the exit code of the backup")
    consumer.close()


def finish(bootstrap):
    def is_last(value):
        return value.startswith(b"last")

    feed(Producer({"bootstrap.servers": bootstrap}), "last")
    consumer = consumer_of(bootstrap)
    consumer.assign([TopicPartition("input", partition) for partition in PARTITIONS])
    copy(consumer, copier_of(bootstrap), read_until(consumer, is_last))

    values = {}
    for topic in ["input", "output"]:
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in PARTITIONS])
        values[topic] = sorted(record.value() for record in read_until(consumer, is_last))
    consumer.close()

    equal_records(True, len(values["input"]) > ROUNDS_BEFORE_BACKUP * len(PARTITIONS), "the inputs are restored")
    equal_records(values["input"], values["output"], "the outputs")


{"run": run, "finish": finish}[sys.argv[1]](*sys.argv[2:])
