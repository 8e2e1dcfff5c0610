"""Counts records with Quix Streams and exactly-once, then recovers the count from the idle changelog on a new disk.

Usage: compacted_quix.py BOOTSTRAP DIRECTORY
"""

import faulthandler
import sys

from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from quixstreams import Application

from compacted_log import EAGER, SHORT_LAG, Log, await_cleaner
from steps import BOUND_SECONDS, equal_records

BOOTSTRAP, DIRECTORY = sys.argv[1:]


def count_records(state_dir, records):
    """Processes this many records, and returns the count after each."""
    counts = []

    def count(_value, state):
        counts.append(state.get("count", 0) + 1)
        state.set("count", counts[-1])

    application = Application(
        broker_address=BOOTSTRAP,
        consumer_group="counter",
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        commit_every=1,
        state_dir=f"{DIRECTORY}/{state_dir}",
    )
    application.dataframe(application.topic("events")).update(count, stateful=True)

    # Quix Streams has no timeout for a recovery.
    faulthandler.dump_traceback_later(2 * BOUND_SECONDS, exit=True)
    application.run(count=records)
    faulthandler.cancel_dump_traceback_later()
    return counts


def compact_changelog():
    admin = AdminClient({"bootstrap.servers": BOOTSTRAP})
    [changelog] = [name for name in admin.list_topics().topics if name.startswith("changelog__")]

    resource = ConfigResource("topic", changelog)
    for key, value in (EAGER | SHORT_LAG).items():
        resource.add_incremental_config(ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET))
    admin.incremental_alter_configs([resource])[resource].result()
    await_cleaner(BOOTSTRAP)


events = Log.create(BOOTSTRAP, "events", {"cleanup.policy": "delete"})
producer = events.start_producer()
events.write(producer, [("key", "{}")] * 3)
equal_records([1, 2, 3], count_records("first", 3), "counts")

compact_changelog()

events.write(producer, [("key", "{}")])
equal_records([4], count_records("second", 1), "counts after the recovery")
