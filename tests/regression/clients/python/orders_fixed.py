"""Sends ten orders a second. The producer is idempotent, so the broker recognizes a retry."""

import itertools
import os
import time

from confluent_kafka import Producer

producer = Producer({
    "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"],
    "client.id": "checkout",
    "enable.idempotence": True,
})

for number in itertools.count():
    producer.produce("chronik-example-orders", key=f"order-{number}", value="paid")
    producer.flush()
    time.sleep(0.1)
