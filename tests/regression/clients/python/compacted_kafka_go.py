"""Prepares a compacted topic and has kafka-go read it.

Usage: compacted_kafka_go.py head|last-tombstone|empty-batches BOOTSTRAP READER
"""

import subprocess
import sys

from compacted_log import SHORT_LAG, Log, await_cleaner, now_ms
from steps import equal_records, until

CASE, BOOTSTRAP, READER = sys.argv[1:]


def read(log, max_bytes=1 << 20):
    output = subprocess.check_output([READER, BOOTSTRAP, log.topic, str(max_bytes)])
    return [int(offset) for offset in output.split()]


def check_head():
    log = Log.create(BOOTSTRAP, CASE, {})
    log.write(log.start_producer(), [(str(number % 10), "x" * 1000) for number in range(2000)])
    await_cleaner(BOOTSTRAP)
    equal_records(2000, len(read(log)), "the number of updates")


def check_last_tombstone():
    log = Log.create(BOOTSTRAP, CASE, SHORT_LAG)
    producer = log.start_producer()
    log.write(producer, [("kept", "value")])
    log.write(producer, [("deleted", None)])
    await_cleaner(BOOTSTRAP)
    equal_records([0, 1], read(log), "offsets")


def check_empty_batches():
    log = Log.create(BOOTSTRAP, CASE, SHORT_LAG)
    first = log.start_producer()
    second = log.start_producer()

    timestamp = now_ms()
    log.write(first, [("kept", "value")], timestamp)
    for number in range(8):
        log.write(first, [("updated", str(number))], timestamp)
    log.write(second, [("updated", "newest")], timestamp)
    log.write(second, [("last", "value")], timestamp + 1000)

    until("compaction", lambda: log.read_offsets() == {0, 9, 10})
    equal_records([0, 9, 10], read(log), "offsets")
    # A run of empty batches would fill a whole response of this size.
    equal_records([0, 9, 10], read(log, max_bytes=150), "offsets read in small fetches")


{"head": check_head, "last-tombstone": check_last_tombstone, "empty-batches": check_empty_batches}[CASE]()
