"""Groups with the consumer protocol (KIP-848), with librdkafka: consumer_protocol.py BOOTSTRAP."""

import sys

from confluent_kafka import Consumer, ConsumerGroupState, ConsumerGroupType, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from steps import BOUND_SECONDS, Steps, equal, equal_records, until

BOOTSTRAP = sys.argv[1]
PARTITIONS = 6
ADMIN = AdminClient({"bootstrap.servers": BOOTSTRAP})


class Group:
    """Consumers that are polled in turn, so their callbacks show any partition with two owners."""

    def __init__(self, name):
        self.name = name
        self.consumers = {}
        self.owners = {}
        self.problems = []
        self.values = []

    def start(self, member, protocol, topic, **settings):
        config = {
            "bootstrap.servers": BOOTSTRAP,
            "group.id": self.name,
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "fetch.wait.max.ms": 20,
        }
        if protocol == "classic":
            config["heartbeat.interval.ms"] = 100
        consumer = Consumer(config | {key.replace("_", "."): value for key, value in settings.items()})

        def on_assign(_, partitions):
            for it in partitions:
                if self.owners.setdefault((it.topic, it.partition), member) != member:
                    self.problems.append(f"{member} got {it.topic}/{it.partition}, which has an owner")

        def on_revoke(_, partitions):
            for it in partitions:
                self.owners.pop((it.topic, it.partition), None)

        def on_lost(consumer, partitions):
            self.problems.append(f"{member} lost its partitions")
            on_revoke(consumer, partitions)

        consumer.subscribe([topic], on_assign=on_assign, on_revoke=on_revoke, on_lost=on_lost)
        self.consumers[member] = consumer

    def stop(self, member):
        self.consumers.pop(member).close()

    def poll_until(self, what, condition):
        def look():
            for consumer in self.consumers.values():
                for message in consumer.consume(100, timeout=0.01):
                    (self.problems if message.error() else self.values).append(message.error() or message.value())
            equal([], self.problems, "problems")
            return condition()

        until(what, look)

    def describe(self):
        return ADMIN.describe_consumer_groups([self.name])[self.name].result(BOUND_SECONDS)

    def settle(self, kind, partitions=PARTITIONS):
        def is_settled():
            if len(self.owners) != partitions or set(self.owners.values()) != set(self.consumers):
                return False
            group = self.describe()
            return (group.type, group.state, len(group.members)) == (kind, ConsumerGroupState.STABLE, len(self.consumers))

        self.poll_until(f"a stable group of {list(self.consumers)}", is_settled)

    def close(self):
        for member in list(self.consumers):
            self.stop(member)


def create(topic):
    ADMIN.create_topics([NewTopic(topic, PARTITIONS, 1)])[topic].result(BOUND_SECONDS)


def transfer(group, topic, value):
    """Sends a record to each partition, and waits for the group to consume them."""
    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    for partition in range(PARTITIONS):
        producer.produce(topic, b"%s-%d" % (value, partition), partition=partition)
    equal(0, producer.flush(BOUND_SECONDS), "unsent records")
    wanted = {b"%s-%d" % (value, partition) for partition in range(PARTITIONS)}
    group.poll_until(f"the records {value}", lambda: wanted <= set(group.values))


def members_share_partitions_and_offsets():
    create("shared")
    group = Group("sharing")
    for member in "abc":
        group.start(member, "consumer", "shared")
        group.settle(ConsumerGroupType.CONSUMER)
        transfer(group, "shared", member.encode())
    group.close()
    group.values.clear()
    group.start("d", "consumer", "shared", group_remote_assignor="range")
    transfer(group, "shared", b"d")
    equal_records(PARTITIONS, len(group.values), "records after the committed offsets")
    equal("range", group.describe().partition_assignor, "the assignor")
    group.close()
    listed = ADMIN.list_consumer_groups(types={ConsumerGroupType.CONSUMER}).result(BOUND_SECONDS)
    equal([("sharing", ConsumerGroupState.EMPTY)], [(it.group_id, it.state) for it in listed.valid], "groups")
    ADMIN.delete_consumer_groups(["sharing"])["sharing"].result(BOUND_SECONDS)


def a_pattern_follows_new_topics():
    create("logs-1")
    create("old-logs-1")
    group = Group("matching")
    group.start("a", "consumer", "^logs-.*")
    group.settle(ConsumerGroupType.CONSUMER)
    create("logs-2")
    group.settle(ConsumerGroupType.CONSUMER, 2 * PARTITIONS)
    equal({"logs-1", "logs-2"}, {topic for topic, _ in group.owners}, "topics")
    group.close()


def a_running_group_migrates_and_returns(strategy):
    create(strategy)
    group = Group(strategy)
    for member in ("old-1", "old-2"):
        group.start(member, "classic", strategy, partition_assignment_strategy=strategy)
    group.settle(ConsumerGroupType.CLASSIC)
    group.start("new", "consumer", strategy)
    group.settle(ConsumerGroupType.CONSUMER)
    transfer(group, strategy, b"mixed")
    group.stop("old-1")
    group.settle(ConsumerGroupType.CONSUMER)
    group.stop("new")
    group.settle(ConsumerGroupType.CLASSIC)
    transfer(group, strategy, b"classic")
    group.close()


steps = Steps()
steps.step("members share partitions and offsets", members_share_partitions_and_offsets)
steps.step("a pattern follows new topics", a_pattern_follows_new_topics)
for name in ("range", "cooperative-sticky"):
    steps.step(f"a running group with {name} migrates and returns", a_running_group_migrates_and_returns, name)
steps.finish()
