"""Plays a seeded history of writes, tombstones and transactions into compacted topics, and checks what stays of it.

Usage: compacted_history.py BOOTSTRAP [KAFKA_BOOTSTRAP]

Each broker's logs must pass the same checks. With two brokers, their logs are also compared. CHRONIK_SEED chooses
another history.

The history consists of rounds. The first record of a round makes Kafka roll its segment, by its timestamp or by its
size, so the last round is Kafka's active segment however fast the machine is.
"""

import itertools
import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from compacted_log import SHORT_LAG, Log, await_cleaner, now_ms
from steps import BOUND_SECONDS, equal, equal_records, until

SEED = os.environ.get("CHRONIK_SEED", "16")
ROUNDS = 5
STEPS_PER_ROUND = 12
KEYS = 12
# The timestamps of records are ahead of the clock, so that a marker, which has the broker's time, never causes a roll.
ROUND_MS = 600_000


@dataclass
class Case:
    topic: str
    configs: dict
    # How the tombstone at the end of the log is written: "plain", "commit" or "abort".
    ending: str
    first_value_bytes: int = 1
    # The most rounds that may stay uncompacted.
    head_rounds: int = 1

    def keeps_idle_head(self):
        """Only Chronik applies the maximum lag to an idle log; see docs/compatibility.md."""
        return "max.compaction.lag.ms" not in self.configs


CASES = [
    Case("by-time", {"segment.ms": "100"}, "commit"),
    Case("by-size", {"segment.bytes": str(1 << 20)}, "plain", first_value_bytes=700_000, head_rounds=2),
    Case("by-lag-plain", SHORT_LAG, "plain"),
    Case("by-lag-commit", SHORT_LAG, "commit"),
    Case("by-lag-abort", SHORT_LAG, "abort"),
]


@dataclass
class Record:
    offset: int
    round: int
    key: str
    is_tombstone: bool
    is_aborted: bool = False
    marker_offset: int | None = None


class History:
    """Writes one topic, and remembers what it wrote."""

    def __init__(self, bootstrap, case):
        self.case = case
        self.log = Log.create(bootstrap, case.topic, case.configs)
        self.random = random.Random(f"{SEED}-{case.topic}")
        self.producers = {name: self.log.start_producer() for name in ["plain", "retired"]}
        self.producers |= {name: self.log.start_producer(name) for name in ["a", "b"]}
        self.open_transactions = {}
        self.records = []
        self.end_offset = 0
        self.round = 0
        self.started_ms = now_ms()

    def play(self):
        for number in range(ROUNDS):
            self.round = number
            self.play_round()
            until(f"compaction of {self.case.topic}", lambda: not self.list_obsolete() & self.log.read_offsets())

    def play_round(self):
        self.write("plain", "first", "x" * self.case.first_value_bytes)
        if self.round == 0:
            # Later rounds empty all batches of one producer, and never supersede the record of one transaction.
            for _ in range(6):
                self.write("retired", "first", "value")
            self.write("a", "lasting", "value")
            self.end_transaction("a", "commit")

        for _ in range(STEPS_PER_ROUND):
            name = self.random.choice(["plain", "a", "b"])
            self.write(name, str(self.random.randrange(KEYS)), self.random.choice(["value", "value", None]))
            if name in self.open_transactions and self.random.random() < 0.3:
                self.end_transaction(name, self.random.choice(["commit", "abort"]))

        self.write("plain" if self.case.ending == "plain" else "a", f"last-{self.round}", None)
        for name in list(self.open_transactions):
            self.end_transaction(name, "abort" if self.case.ending == "abort" else "commit")

    def write(self, name, key, value):
        record = Record(self.end_offset, self.round, key, value is None)
        if name in ["a", "b"]:
            if name not in self.open_transactions:
                self.producers[name].begin_transaction()
            self.open_transactions.setdefault(name, []).append(record)

        self.log.write(self.producers[name], [(key, value)], self.started_ms + (self.round + 1) * ROUND_MS)
        self.records.append(record)
        self.end_offset += 1

    def end_transaction(self, name, outcome):
        if outcome == "commit":
            self.producers[name].commit_transaction(BOUND_SECONDS)
        else:
            self.producers[name].abort_transaction(BOUND_SECONDS)

        # The marker follows the response, and must get the same offset on both brokers.
        until("the marker", lambda: self.log.fetch(self.end_offset))
        for record in self.open_transactions.pop(name):
            record.is_aborted = outcome == "abort"
            record.marker_offset = self.end_offset
        self.end_offset += 1

    def list_obsolete(self):
        """The offsets that compaction must remove by now. Tombstones take Kafka one more pass."""
        last_clean_round = self.round - self.case.head_rounds
        cleanable = [record for record in self.records if record.round <= last_clean_round]
        kept = [record for record in newest_of(cleanable) if not record.is_tombstone or record.round == last_clean_round]
        return offsets_of(cleanable) - offsets_of(kept)

    def check_guarantees(self):
        topic = f"{self.case.topic} on {self.log.bootstrap}"
        found = self.log.read_offsets()

        values = offsets_of(record for record in newest_of(self.records) if not record.is_tombstone)
        equal_records(set(), values - found, f"{topic}: missing newest values")

        if self.case.keeps_idle_head():
            head_start = min(record.offset for record in self.records if record.round == self.round)
            equal_records(set(), set(range(head_start, self.end_offset)) - found, f"{topic}: missing in the head")

        end = set(range(self.records[-1].offset, self.end_offset))
        equal_records(set(), end - found, f"{topic}: missing of the last data batch and the markers after it")

        markers = {record.marker_offset for record in self.records if record.offset in found} - {None}
        equal_records(set(), markers - found, f"{topic}: missing markers of transactions that have records")

        for run in self.list_empty_runs():
            equal(len(set(run)), len(run), f"{topic}: empty batches in a row, of the producers {run}")

    def list_empty_runs(self):
        """The producer ids of each run of empty batches."""
        runs = itertools.groupby(self.log.read_batches(), lambda batch: not batch.offsets)
        return [[batch.producer_id for batch in run] for is_empty, run in runs if is_empty]

    def compare_with(self, kafka):
        topic = self.case.topic
        equal(kafka.records, self.records, f"{topic}: the history")

        if self.case.keeps_idle_head():
            values = offsets_of(record for record in self.records if not record.is_tombstone)
            equal_records(set(), (values & kafka.log.read_offsets()) - self.log.read_offsets(), f"{topic}: values only in Kafka")

        longest_run = max(map(len, kafka.list_empty_runs()), default=1)
        longer_runs = [run for run in self.list_empty_runs() if len(run) > longest_run]
        equal([], longer_runs, f"{topic}: longer runs of empty batches than in Kafka")


def newest_of(records):
    return {record.key: record for record in records if not record.is_aborted}.values()


def offsets_of(records):
    return {record.offset for record in records}


def play_and_check(bootstrap):
    with ThreadPoolExecutor(len(CASES)) as pool:
        histories = list(pool.map(lambda case: History(bootstrap, case), CASES))
        list(pool.map(History.play, histories))

    await_cleaner(bootstrap)
    for history in histories:
        history.check_guarantees()
    return histories


print(f"seed {SEED}", flush=True)
ours = play_and_check(sys.argv[1])
if len(sys.argv) > 2:
    for history, reference in zip(ours, play_and_check(sys.argv[2])):
        history.compare_with(reference)
