"""Replays old events into a compacted topic that has a current record, and checks that the log keeps its head.

Usage: compacted_replay.py BOOTSTRAP
"""

import sys

from compacted_log import Log, await_cleaner, now_ms
from steps import equal_records, until

DAY_MS = 86_400_000
UPDATES = 5

log = Log.create(sys.argv[1], "replayed", {"segment.ms": "100", "segment.bytes": str(1 << 20)})
producer = log.start_producer()
started_ms = now_ms()

# The two large records do not fit one segment.
log.write(producer, [("current", "x" * 700_000)])
log.write(producer, [("large", "x" * 700_000)], started_ms - 2 * DAY_MS)

head = set()
for first_offset, age_days in [(2, 2), (2 + UPDATES, 1)]:
    for _ in range(UPDATES):
        log.write(producer, [("key", "value")], started_ms - age_days * DAY_MS)

    until("compaction of the previous head", lambda: len(head & log.read_offsets()) <= 1)
    await_cleaner(log.bootstrap)

    head = set(range(first_offset, first_offset + UPDATES))
    equal_records(set(), head - log.read_offsets(), "missing in the head")
