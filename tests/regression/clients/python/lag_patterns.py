"""Plays five consumer groups of two members each until standard input closes, and feeds their topic.

Arguments: bootstrap, a topic with four partitions, and the prefix of the groups. LagPatterns.java plays the same groups.
"""

import os
import sys
import threading
import time

from confluent_kafka import Consumer, Producer

BOOTSTRAP, TOPIC, PREFIX = sys.argv[1:]
PATTERNS = ["healthy", "slow", "hung", "skewed", "rebalancing"]
# A member hangs or leaves this long after its first record.
HEALTHY_SECONDS = 25


def produce():
    """Writes 20 records a second to each partition."""
    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    while True:
        for number in range(40):
            producer.produce(TOPIC, b"order", partition=number % 4)
        producer.flush()
        time.sleep(0.5)


def consume(pattern, member):
    hangs = pattern == "hung" or (pattern == "skewed" and member == 1)
    restarts = pattern == "rebalancing" and member == 1
    while True:
        consumer = Consumer({
            "bootstrap.servers": BOOTSTRAP,
            "group.id": f"{PREFIX}-{pattern}",
            "client.id": f"member-{member}",
            "auto.offset.reset": "earliest",
            "max.poll.interval.ms": 1_800_000,
        })
        consumer.subscribe([TOPIC])

        deadline = float("inf")
        while time.monotonic() < deadline:
            if consumer.poll(1) is None:
                continue
            if hangs or restarts:
                deadline = min(deadline, time.monotonic() + HEALTHY_SECONDS)
            if pattern == "slow":
                time.sleep(0.25)

        if hangs:
            threading.Event().wait()
        consumer.close()


threading.Thread(target=produce).start()
for name in PATTERNS:
    for index in range(2):
        threading.Thread(target=consume, args=(name, index)).start()
sys.stdin.read()
os._exit(0)
