"""Writes the kinds of state that must survive an upgrade in numbered rounds, and reads all of it back, with librdkafka.

upgrade_state.py BOOTSTRAP write ROUND
upgrade_state.py BOOTSTRAP fence
upgrade_state.py BOOTSTRAP verify ROUNDS
upgrade_state.py BOOTSTRAP verify-topic ROUNDS TOPIC

A round changes a topic config, adds a user, commits an offset as a group member, and runs three transactions. The first
commits records and an offset, and the second aborts. The third stays open until the producer of the next round fences it.
"""

import os
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition, admin

from steps import RECORDS_DIFFER, equal, equal_records, until

TIMEOUT_SECONDS = 120
RECORDS_PER_ROUND = 100
TOPICS = {"plain": {}, "tiered": {"remote.storage.enable": "true", "local.retention.bytes": "1"}}
PROTOCOLS = ["classic", "consumer"]
RETENTION_MS = 1_000_000_000


def value_of(number):
    """Large enough that a few rounds fill the window of the WAL."""
    return f"{number:09};".encode() * 4000


def new_consumer(bootstrap, group, extra=None):
    config = {"bootstrap.servers": bootstrap, "group.id": group, "enable.auto.commit": False, "check.crcs": True}
    return Consumer(config | {"auto.offset.reset": "earliest", "fetch.wait.max.ms": 50} | (extra or {}))


def new_producer(bootstrap):
    """Fences the previous producer, which aborts its open transaction."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "upgrade", "transaction.timeout.ms": 900_000})
    producer.init_transactions(TIMEOUT_SECONDS)
    return producer


def await_all(futures):
    return [future.result() for future in futures.values()]


def write_metadata(bootstrap, number):
    client = admin.AdminClient({"bootstrap.servers": bootstrap})
    if number == 0:
        await_all(client.create_topics([admin.NewTopic(topic, 1, 3, config=config) for topic, config in TOPICS.items()]))

    entry = admin.ConfigEntry("retention.ms", str(RETENTION_MS + number), incremental_operation=admin.AlterConfigOpType.SET)
    await_all(client.incremental_alter_configs([admin.ConfigResource("topic", "plain", incremental_configs=[entry])]))

    scram = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_256, 4096)
    await_all(client.alter_user_scram_credentials([admin.UserScramCredentialUpsertion(f"user-{number}", scram, b"secret")]))


def begin_transaction(producer, values):
    producer.begin_transaction()
    for topic in TOPICS:
        for value in values:
            producer.produce(topic, value, partition=0)
    equal(0, producer.flush(TIMEOUT_SECONDS), "unacknowledged records")


def write(bootstrap, number):
    write_metadata(bootstrap, number)
    offsets = [TopicPartition("plain", 0, number)]

    producer = new_producer(bootstrap)
    first = number * RECORDS_PER_ROUND
    begin_transaction(producer, [value_of(first + index) for index in range(RECORDS_PER_ROUND)])
    consumer = new_consumer(bootstrap, "transactional")
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_SECONDS)
    producer.commit_transaction(TIMEOUT_SECONDS)

    for protocol in PROTOCOLS:
        member = new_consumer(bootstrap, protocol, {"group.protocol": protocol})
        member.subscribe(["plain"])
        until("an assignment", lambda: member.poll(0.1) is not None and member.assignment())
        member.commit(offsets=offsets, asynchronous=False)
        member.close()

    begin_transaction(producer, [b"aborted"])
    producer.abort_transaction(TIMEOUT_SECONDS)
    begin_transaction(producer, [b"open"])
    # Ends like a crash, so that the library cannot finish the transaction.
    os._exit(0)


def verify_topic(bootstrap, rounds, topic):
    """The topic has each committed record once and in order, and shows no other."""
    consumer = new_consumer(bootstrap, "reader", {"isolation.level": "read_committed", "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])

    count = 0
    while (message := consumer.poll(TIMEOUT_SECONDS)) is not None:
        if message.error() is None:
            assert message.value() == value_of(count), f"{RECORDS_DIFFER}: record {count} of {topic} is {message.value()[:20]}"
            count += 1
        elif message.error().code() != KafkaError._PARTITION_EOF:
            raise KafkaException(message.error())
        elif count >= rounds * RECORDS_PER_ROUND:
            break

    equal_records(rounds * RECORDS_PER_ROUND, count, f"records of {topic}")
    consumer.close()


def read_retention_ms(client):
    [config] = await_all(client.describe_configs([admin.ConfigResource("topic", "plain")]))
    return int(config["retention.ms"].value)


def verify(bootstrap, rounds):
    last = rounds - 1
    for topic in TOPICS:
        verify_topic(bootstrap, rounds, topic)

    for group in ["transactional", *PROTOCOLS]:
        consumer = new_consumer(bootstrap, group)
        [committed] = consumer.committed([TopicPartition("plain", 0)], TIMEOUT_SECONDS)
        equal(last, committed.offset, f"the offset of the group {group}")
        consumer.close()

    client = admin.AdminClient({"bootstrap.servers": bootstrap})
    users = {f"user-{number}" for number in range(rounds)}
    # The node that responds may not have applied the latest changes yet.
    until("the last retention.ms", lambda: read_retention_ms(client) == RETENTION_MS + last)
    until("all users", lambda: set(client.describe_user_scram_credentials().result()) == users)


ACTIONS = {"write": write, "fence": new_producer, "verify": verify, "verify-topic": verify_topic}
arguments = [int(word) if word.isdigit() else word for word in sys.argv[3:]]
ACTIONS[sys.argv[2]](sys.argv[1], *arguments)
