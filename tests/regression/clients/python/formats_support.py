"""What the checks of record formats share. Their first arguments are CHRONIKCTL BOOTSTRAP DIRECTORY."""

import json
import os
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from steps import BOUND_SECONDS, equal

CHRONIKCTL, BOOTSTRAP, DIRECTORY, *ARGUMENTS = sys.argv[1:]
DIRECTORY = Path(DIRECTORY)
SCHEMAS = Path(__file__).resolve().parent.parent / "schemas"
PASSWORD = "hunter2"


def ctl(*arguments, code=0, says="", stdin=""):
    """Runs chronikctl, checks its exit code and its standard error, and returns its output."""
    environment = {"HOME": str(DIRECTORY), "PASSWORD": PASSWORD, "CHRONIKCTL_SERVER": BOOTSTRAP}
    if "LLVM_PROFILE_FILE" in os.environ:
        environment["LLVM_PROFILE_FILE"] = os.environ["LLVM_PROFILE_FILE"]
    ended = subprocess.run(
        [CHRONIKCTL, "--timeout", "60s", "--connect-timeout", "60s", *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        env=environment,
        cwd=DIRECTORY,
        timeout=3 * BOUND_SECONDS,
    )
    if ended.returncode != code or says not in ended.stderr or PASSWORD in ended.stderr:
        raise AssertionError(f"{arguments}: exit {ended.returncode}, {ended.stdout[:600]} {ended.stderr[:1500]}")
    return ended.stdout


def consume(topic, *arguments, **expected):
    lines = ctl("consume", topic, "-o", "jsonl", *arguments, **expected).splitlines()
    return [json.loads(line, parse_float=Decimal) for line in lines]


def offsets(topic, *arguments, **expected):
    return [int(line) for line in ctl("consume", topic, "--format", r"%o\n", *arguments, **expected).split()]


def create(topic, *records):
    """Creates a topic with one partition; each record is the keyword arguments of Producer.produce."""
    ctl("topic", "create", topic, "-p", "1", "-r", "1", "--yes")
    producer = Producer({"bootstrap.servers": BOOTSTRAP, "enable.idempotence": True})
    for record in records:
        producer.produce(topic, **record)
    equal(0, producer.flush(BOUND_SECONDS), "unsent records")


def fetch(topic, offset):
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, offset)])
    message = consumer.poll(BOUND_SECONDS)
    consumer.close()
    return message
