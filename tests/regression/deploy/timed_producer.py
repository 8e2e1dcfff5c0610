"""An application on librdkafka's defaults. It writes to `orders` until its input ends, and prints its longest pause."""

import select
import sys
import time

from confluent_kafka import Producer

acknowledged_at = {partition: time.monotonic() for partition in range(3)}
longest_pause = 0


def note_delivery(error, message):
    global longest_pause
    if error:
        sys.exit(f"a record was not delivered: {error}")
    now = time.monotonic()
    longest_pause = max(longest_pause, now - acknowledged_at[message.partition()])
    acknowledged_at[message.partition()] = now


producer = Producer({"bootstrap.servers": sys.argv[1], "enable.idempotence": True, "log_level": 0})
while not select.select([sys.stdin], [], [], 0.2)[0]:
    for partition in acknowledged_at:
        producer.produce("orders", b"order", partition=partition, on_delivery=note_delivery)
    producer.poll(0)
producer.flush()
print(f"{longest_pause:.1f}")
