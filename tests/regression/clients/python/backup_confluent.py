"""Topics and committed offsets for a backup, with librdkafka.

backup_confluent.py create BOOTSTRAP
backup_confluent.py write  BOOTSTRAP FIRST END
backup_confluent.py verify BOOTSTRAP END COMMITTED
backup_confluent.py hoard  BOOTSTRAP GROUP_ID_BYTES METADATA_BYTES

Each partition of the topics `plain` and `tiered` gets the records numbered FIRST to END, and the group `billing` commits
END - 1 in each. `verify` expects exactly the records below END at those offsets, and COMMITTED as the group's offset.
`hoard` commits a large offset in each of the 40 partitions of `orders`.
"""

import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from steps import equal, equal_records

TIMEOUT_SECONDS = 60
CONFIGS = {
    "plain": {"retention.ms": "987654321"},
    "tiered": {"remote.storage.enable": "true", "local.retention.bytes": "1"},
}
PARTITIONS = [(topic, partition) for topic in CONFIGS for partition in range(2)]


def value_of(topic, partition, number):
    return f"{topic}/{partition}/{number};".encode() * 20


def consumer_of(bootstrap):
    return Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "billing",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            "check.crcs": True,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 50,
        }
    )


def create(bootstrap):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    topics = [NewTopic(topic, 2, 3, config=config) for topic, config in CONFIGS.items()]
    for future in admin.create_topics(topics).values():
        future.result()


def write(bootstrap, first, end):
    failures = []
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "batch.num.messages": 50})
    for topic, partition in PARTITIONS:
        for number in range(int(first), int(end)):
            value = value_of(topic, partition, number)
            producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: failures.append(error))
    equal(0, producer.flush(TIMEOUT_SECONDS), "unacknowledged records")
    equal([], [error for error in failures if error is not None][:3], "failed records")
    consumer = consumer_of(bootstrap)
    consumer.commit(offsets=[TopicPartition(*it, int(end) - 1) for it in PARTITIONS], asynchronous=False)
    consumer.close()


def verify(bootstrap, end, committed):
    consumer = consumer_of(bootstrap)
    found = consumer.committed([TopicPartition(*it) for it in PARTITIONS], timeout=TIMEOUT_SECONDS)
    equal([int(committed)] * len(PARTITIONS), [it.offset for it in found], "committed offsets")
    consumer.assign([TopicPartition(*it, OFFSET_BEGINNING) for it in PARTITIONS])
    counts, ended = dict.fromkeys(PARTITIONS, 0), set()
    while len(ended) < len(PARTITIONS):
        message = consumer.poll(TIMEOUT_SECONDS)
        if message is None:
            raise SystemExit(f"nothing came after {counts}")
        place = (message.topic(), message.partition())
        if message.error() is None:
            equal_records((counts[place], value_of(*place, counts[place])), (message.offset(), message.value()), f"{place}")
            counts[place] += 1
        elif message.error().name() == "_PARTITION_EOF":
            ended.add(place)
        else:
            raise KafkaException(message.error())
    consumer.close()
    equal_records(dict.fromkeys(PARTITIONS, int(end)), counts, "records")
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for resource, future in admin.describe_configs([ConfigResource("topic", it) for it in CONFIGS]).items():
        expected = CONFIGS[resource.name]
        equal(expected, {key: future.result()[key].value for key in expected}, "configs")


def hoard(bootstrap, group_id_bytes, metadata_bytes):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "g" * int(group_id_bytes)})
    offsets = [TopicPartition("orders", partition, 0, "m" * int(metadata_bytes)) for partition in range(40)]
    for half in [offsets[:20], offsets[20:]]:
        consumer.commit(offsets=half, asynchronous=False)
    consumer.close()


{"create": create, "hoard": hoard, "write": write, "verify": verify}[sys.argv[1]](*sys.argv[2:])
