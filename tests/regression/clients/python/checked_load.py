"""An idempotent librdkafka producer and a consumer group under steady load, and a final check of records and offsets.

checked_load.py BOOTSTRAP TOPIC PARTITIONS. The record at offset N of each partition must have the value N. After a line
WORD on its input, prints "passed WORD" once the group has consumed newer records from every partition, and two new groups
have committed offsets that they never change again. At the end of its input it checks everything and prints
"verified N". Any error ends it with "FAIL".
"""

import queue
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from steps import RECORDS_DIFFER

RECORDS_PER_SECOND = 50
BOUND_SECONDS = 90


def check(condition, problem):
    if not condition:
        sys.exit(f"FAIL {problem}")


def check_records(condition, problem):
    check(condition, f"{RECORDS_DIFFER}: {problem}")


def until(what, is_done):
    deadline = time.monotonic() + BOUND_SECONDS
    while not is_done():
        check(time.monotonic() < deadline, f"timed out waiting for {what}")


class Reader:
    """Checks that no record is skipped or misplaced. A group may read a record again after a rebalance."""

    def __init__(self, bootstrap, group, partitions):
        settings = {"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest"}
        self.consumer = Consumer(settings | {"auto.commit.interval.ms": 200, "fetch.wait.max.ms": 100})
        self.next = [0] * partitions

    def has_read(self, count):
        for message in self.consumer.consume(1000, 0.02):
            check(message.error() is None, message.error())
            partition, offset = message.partition(), message.offset()
            check_records(int(message.value()) == offset, f"{partition}: record {int(message.value())} at offset {offset}")
            check_records(offset <= self.next[partition], f"{partition}: skipped from {self.next[partition]} to {offset}")
            self.next[partition] = max(self.next[partition], offset + 1)
        return min(self.next) >= count


def idle_group(bootstrap, group):
    return Consumer({"bootstrap.servers": bootstrap, "group.id": group, "enable.auto.commit": False})


def commit(consumer, offsets):
    """A synchronous commit leaves it to the application to wait for a coordinator."""

    def is_committed():
        try:
            return all(row.error is None for row in consumer.commit(offsets=offsets, asynchronous=False))
        except KafkaException as error:
            print(f"commit: {error}", flush=True)
            return False

    until("a commit", is_committed)


def committed(bootstrap, group, topic, partitions):
    consumer = idle_group(bootstrap, group)
    rows = consumer.committed([TopicPartition(topic, at) for at in range(partitions)], BOUND_SECONDS)
    consumer.close()
    return [row.offset for row in rows]


def current_brokers(producer, topic):
    """The node that the clients started with may be gone."""
    brokers = producer.list_topics(topic, BOUND_SECONDS).brokers.values()
    return ",".join(f"{broker.host}:{broker.port}" for broker in brokers)


def commit_once(bootstrap, name, topic, offsets):
    """Returns the offsets by group. Consecutive names fall into different partitions of the offsets topic."""
    groups = {f"{name}-{number}": offsets for number in range(2)}
    for group in groups:
        consumer = idle_group(bootstrap, group)
        commit(consumer, [TopicPartition(topic, at, offset) for at, offset in enumerate(offsets)])
        consumer.close()
    return groups


def listen(lines):
    for line in sys.stdin:
        lines.put(line.strip())
    lines.put(None)


def run_load(producer, reader, topic, partitions):
    """Returns the number of records in each partition, and the offsets of the idle groups."""
    lines, failures, marks, idle = queue.SimpleQueue(), [], [], {}
    threading.Thread(target=listen, args=[lines], daemon=True).start()

    def on_delivery(error, message):
        if error is not None or message.offset() not in (None, int(message.value())):
            failures.append(f"record {int(message.value())} at offset {message.offset()}: {error}")

    begin, sent = time.monotonic(), 0
    while True:
        while sent < (time.monotonic() - begin) * RECORDS_PER_SECOND:
            for partition in range(partitions):
                producer.produce(topic, b"%0100d" % sent, partition=partition, on_delivery=on_delivery)
            sent += 1
        producer.poll(0)
        check(not failures, failures[:3])
        if not lines.empty():
            word = lines.get()
            if word is None:
                break
            marks.append((word, sent + 20))
        if reader.has_read(marks[0][1] if marks else 0) and marks:
            word, _ = marks.pop(0)
            idle |= commit_once(current_brokers(producer, topic), word, topic, list(reader.next))
            print(f"passed {word}", flush=True)
    check(producer.flush(BOUND_SECONDS) == 0 and not failures, f"records were not acknowledged: {failures[:3]}")
    return sent, idle


def main(bootstrap, topic, partitions):
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    active = Reader(bootstrap, "active", partitions)
    active.consumer.subscribe([topic])
    sent, idle = run_load(producer, active, topic, partitions)
    until(f"the group to consume everything; {RECORDS_DIFFER}", lambda: active.has_read(sent))
    commit(active.consumer, [TopicPartition(topic, at, sent) for at in range(partitions)])

    bootstrap = current_brokers(producer, topic)
    for group, offsets in idle.items():
        found = committed(bootstrap, group, topic, partitions)
        check(found == offsets, f"the group {group} committed {offsets} and has {found}")
    # After a rebalance the group may read records again, and commit lower offsets on its way.
    until(
        "the final offsets of the active group",
        lambda: active.has_read(sent) and committed(bootstrap, "active", topic, partitions) == [sent] * partitions,
    )
    again = Reader(bootstrap, "read-back", partitions)
    again.consumer.assign([TopicPartition(topic, at, 0) for at in range(partitions)])
    until(f"all records; {RECORDS_DIFFER}", lambda: again.has_read(sent))
    check_records(again.next == [sent] * partitions, f"{sent} records were sent to each partition, and {again.next} are there")
    print(f"verified {sent * partitions}", flush=True)


main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
