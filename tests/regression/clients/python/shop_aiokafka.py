"""shop_aiokafka.py BOOTSTRAP TOPIC MODE: the applications that proxy/libraries.rs describes."""

import asyncio
import os
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition

BOOTSTRAP, TOPIC, MODE = sys.argv[1:]
ORDERS = [b"order-%d" % number for number in range(5)]


def new_consumer(isolation_level="read_committed"):
    return AIOKafkaConsumer(
        TOPIC,
        bootstrap_servers=BOOTSTRAP,
        group_id=TOPIC,
        enable_auto_commit=False,
        auto_offset_reset="earliest",
        isolation_level=isolation_level,
    )


async def read_orders(consumer):
    async for record in consumer:
        yield record
        if record.value == ORDERS[-1]:
            return


async def produce():
    async with AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, acks="all", enable_idempotence=MODE == "send-once") as producer:
        for order in ORDERS:
            await producer.send_and_wait(TOPIC, order)


async def fill():
    async with AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, transactional_id=f"{TOPIC}-fill") as producer:
        await producer.begin_transaction()
        await producer.send_and_wait(TOPIC, b"order-aborted")
        await producer.abort_transaction()
        async with producer.transaction():
            for order in ORDERS:
                await producer.send_and_wait(TOPIC, order)


async def consume():
    with open(os.environ["KAFKA_PROCESSED_FILE"], "a") as processed:
        async with new_consumer() as consumer:
            async for record in read_orders(consumer):
                if MODE == "commit-first":
                    await consumer.commit()
                print("shipped", record.value.decode(), flush=True)
                print(record.topic, record.partition, record.offset, file=processed, flush=True)
                await consumer.commit()


async def copy():
    producer = AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, transactional_id=TOPIC)
    consumer = new_consumer("read_uncommitted" if MODE == "copy-uncommitted" else "read_committed")
    async with producer, consumer:
        async for record in read_orders(consumer):
            offsets = {TopicPartition(TOPIC, 0): record.offset + 1}
            async with producer.transaction():
                await producer.send_and_wait(f"{TOPIC}-out", record.value)
                if MODE != "copy-then-commit":
                    await producer.send_offsets_to_transaction(offsets, TOPIC)
            if MODE == "copy-then-commit":
                await consumer.commit(offsets)


APPLICATIONS = {"send": produce, "fill": fill, "commit": consume, "copy": copy}
asyncio.run(APPLICATIONS[MODE.split("-")[0]]())
