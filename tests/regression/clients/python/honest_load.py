"""Runs heavy but honest workloads against any Kafka-compatible cluster, and prints the outcome and the time of each.

Usage: honest_load.py BOOTSTRAP [--replicas N] [--scale F] [WORKLOAD ...]

Run it on Chronik and on Apache Kafka, and compare the lines. It needs a plaintext listener. Topics are created before a
workload's clock starts, and deleted afterwards. MirrorMaker is imitated with librdkafka. The other workloads write their
requests themselves, because no library lets a caller set the speed of a request, or run 2,000 consumers in one process.
"""

import argparse
import asyncio
import functools
import resource
import statistics
import struct
import sys
import time
import uuid

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

# The key and the version of each API. None of these versions is flexible, and Kafka 4 serves them all.
PRODUCE = (0, 7)
FETCH = (1, 4)
LIST_OFFSETS = (2, 1)
METADATA = (3, 1)
OFFSET_COMMIT = (8, 3)
OFFSET_FETCH = (9, 3)
FIND_COORDINATOR = (10, 1)
JOIN_GROUP = (11, 3)
HEARTBEAT = (12, 1)
LEAVE_GROUP = (13, 1)
SYNC_GROUP = (14, 1)
INIT_PRODUCER_ID = (22, 1)
ADD_PARTITIONS_TO_TXN = (24, 1)
END_TXN = (26, 1)

GROUP_KEY, TRANSACTION_KEY = 0, 1
UNKNOWN_MEMBER_ID = 25
# The errors of a partition or a coordinator that is not ready yet, REQUEST_TIMED_OUT and CONCURRENT_TRANSACTIONS.
RETRIABLE = {3, 5, 6, 7, 14, 15, 16, 19, 51, 78}
DISCONNECTED = (ConnectionError, asyncio.IncompleteReadError)
SETUP_SECONDS = 600
WORKLOAD_SECONDS = 900


class Refused(Exception):
    """The broker has responded with an error code."""

    def __init__(self, code):
        super().__init__(f"error {code}")
        self.code = code


def pack(kinds, *values):
    return struct.pack(">" + kinds, *values)


def string(text):
    return pack("h", -1) if text is None else pack("h", len(text)) + text.encode()


def blob(data):
    return pack("i", len(data)) + data


def array(items):
    items = list(items)
    return pack("i", len(items)) + b"".join(items)


def by_topic(partitions, encode):
    """Encodes a dict from topics to their partitions."""
    return array(string(topic) + array(map(encode, numbers)) for topic, numbers in partitions.items())


def varint(value):
    value = (value << 1) ^ (value >> 63)
    encoded = bytearray()
    while value >= 128:
        encoded.append(value & 127 | 128)
        value >>= 7
    return bytes(encoded + bytes([value]))


@functools.cache
def crc_table():
    table = []
    for value in range(256):
        for _ in range(8):
            value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
        table.append(value)
    return table


def crc32c(data):
    table = crc_table()
    crc = 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 255] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def build_batch(value_bytes, producer_id=-1, epoch=-1):
    """A batch of one record. With a producer id, it is that producer's first batch of a transaction."""
    record = b"\0" + varint(0) + varint(0) + varint(-1) + varint(value_bytes) + bytes(value_bytes) + varint(0)
    now_ms = int(time.time() * 1000)
    attributes, sequence = (0x10, 0) if producer_id >= 0 else (0, -1)
    checked = pack("hiqqqhii", attributes, 0, now_ms, now_ms, producer_id, epoch, sequence, 1)
    checked += varint(len(record)) + record
    return pack("qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked


class Response:
    def __init__(self, data):
        self.data = data
        # The correlation id comes first.
        self.position = 4

    def read(self, kinds):
        values = struct.unpack_from(">" + kinds, self.data, self.position)
        self.position += struct.calcsize(">" + kinds)
        return values[0] if len(values) == 1 else values

    def take(self, length):
        start = self.position
        self.position += max(length, 0)
        return self.data[start : self.position]

    def string(self):
        return self.take(self.read("h")).decode()

    def blob(self):
        return self.take(self.read("i"))

    def each(self):
        return range(self.read("i"))

    def check(self):
        if code := self.read("h"):
            raise Refused(code)

    def check_partitions(self, rest):
        """Reads results by topic and partition, in which the fields `rest` follow the error code."""
        for _ in self.each():
            self.string()
            for _ in self.each():
                self.read("i")
                self.check()
                self.read(rest)


class Connection:
    """Sends one request at a time. Like a client, it connects again and repeats the request after a disconnection."""

    disconnections = 0
    opened = []

    def __init__(self, address):
        self.address = address
        self.reader = self.writer = None
        Connection.opened.append(self)

    async def call(self, api, body, bytes_per_second=None):
        frame = blob(pack("hhi", *api, 0) + string("honest-load") + body)
        while True:
            try:
                if self.writer is None:
                    self.reader, self.writer = await asyncio.open_connection(*self.address)
                await self.send(frame, bytes_per_second)
                (length,) = struct.unpack(">i", await self.reader.readexactly(4))
                return Response(await self.reader.readexactly(length))
            except DISCONNECTED:
                Connection.disconnections += 1
                self.close()
                await asyncio.sleep(0.1)

    async def send(self, frame, bytes_per_second):
        """A slow link does not make up for the time in which the broker has not read."""
        step = bytes_per_second // 20 if bytes_per_second else len(frame)
        for start in range(0, len(frame), step):
            if start:
                await asyncio.sleep(0.05)
            self.writer.write(frame[start : start + step])
            await self.writer.drain()

    def close(self):
        if self.writer is not None:
            self.writer.close()
        self.reader = self.writer = None


async def retry(attempt):
    while True:
        try:
            return await attempt()
        except Refused as refused:
            if refused.code not in RETRIABLE:
                raise
            await asyncio.sleep(0.1)


class Cluster:
    def __init__(self, options):
        self.options = options
        host, port = options.bootstrap.split(",")[0].rsplit(":", 1)
        self.address = (host, int(port))
        self.admin = AdminClient({"bootstrap.servers": options.bootstrap})
        self.topics = []
        self.started = time.monotonic()

    def scaled(self, count):
        return max(round(count * self.options.scale), 1)

    def start_clock(self):
        Connection.disconnections = 0
        self.started = time.monotonic()

    async def create(self, topics, partitions):
        """Returns the partitions by topic for each leader's address, once all of them have a leader that responds."""
        prefix = f"honest-{uuid.uuid4().hex[:8]}"
        names = [f"{prefix}-{number}" for number in range(topics)]
        self.topics += names
        step = max(1000 // partitions, 1)
        for start in range(0, topics, step):
            new = [NewTopic(name, partitions, self.options.replicas) for name in names[start : start + step]]
            for created in self.admin.create_topics(new, request_timeout=SETUP_SECONDS, operation_timeout=60).values():
                created.result()

        async def find_ready_leaders():
            leaders = await self.find_leaders(names)
            await asyncio.gather(*(list_end_offsets(Connection(address), own) for address, own in leaders.items()))
            return leaders

        return await retry(find_ready_leaders)

    async def find_leaders(self, names):
        # This asks for all topics, because naming one that a broker does not know yet would create it.
        response = await Connection(self.address).call(METADATA, pack("i", -1))
        brokers = {}
        for _ in response.each():
            node = response.read("i")
            brokers[node] = (response.string(), response.read("i"))
            response.string()
        response.read("i")

        missing = set(names)
        leaders = {}
        for _ in response.each():
            _, topic, _ = response.read("h"), response.string(), response.read("b")
            partitions = []
            for _ in response.each():
                _, number, leader = response.read("hii")
                response.take(4 * response.read("i"))
                response.take(4 * response.read("i"))
                partitions.append((number, leader))

            if topic in missing and partitions and all(leader in brokers for _, leader in partitions):
                missing.remove(topic)
                for number, leader in partitions:
                    leaders.setdefault(brokers[leader], {}).setdefault(topic, []).append(number)
        if missing:
            raise Refused(5)
        return leaders

    async def create_on_one_leader(self, partitions):
        """Returns an address, and this many partitions of one topic that it leads."""
        brokers = len(self.admin.list_topics(timeout=SETUP_SECONDS).brokers)
        leaders = await self.create(1, partitions * brokers)
        address, own = max(leaders.items(), key=lambda leader: count_partitions(leader[1]))
        return address, {topic: numbers[:partitions] for topic, numbers in own.items()}

    def delete_topics(self):
        for start in range(0, len(self.topics), 100):
            names = self.topics[start : start + 100]
            for deleted in self.admin.delete_topics(names, request_timeout=SETUP_SECONDS, operation_timeout=60).values():
                deleted.exception()


def count_partitions(partitions):
    return sum(map(len, partitions.values()))


async def produce(connection, partitions, batch, transactional_id=None, bytes_per_second=None):
    body = string(transactional_id) + pack("hi", -1, 30_000)
    body += by_topic(partitions, lambda number: pack("i", number) + blob(batch))
    response = await connection.call(PRODUCE, body, bytes_per_second)
    response.check_partitions("qqq")


async def list_end_offsets(connection, partitions):
    body = pack("i", -1) + by_topic(partitions, lambda number: pack("iq", number, -1))
    response = await connection.call(LIST_OFFSETS, body)
    response.check_partitions("qq")


async def find_coordinator(connection, key, key_type):
    async def attempt():
        response = await connection.call(FIND_COORDINATOR, string(key) + pack("b", key_type))
        response.read("i")
        response.check()
        response.string()
        response.read("i")
        return response.string(), response.read("i")

    return await retry(attempt)


async def measure_ms(work):
    started = time.monotonic()
    await work
    return (time.monotonic() - started) * 1000


async def send_large_requests(cluster, producers, request_bytes, bytes_per_second):
    batch = build_batch(500_000)
    address, partitions = await cluster.create_on_one_leader(request_bytes // 500_000)
    cluster.start_clock()
    await asyncio.gather(*(produce(Connection(address), partitions, batch, None, bytes_per_second) for _ in range(producers)))
    return f"{producers} requests were acknowledged"


async def slow_senders(cluster):
    """Ten producers each send 2.5 MB at 200 kB/s."""
    return await send_large_requests(cluster, 10, 2_500_000, 200_000)


async def large_requests(cluster):
    """Eight producers each send 10 MB at 5 MB/s."""
    return await send_large_requests(cluster, 8, 10_000_000, 5_000_000)


async def idle_consumers(cluster):
    """130 consumers poll 1,000 idle partitions of one broker without a fetch session, while a producer writes to 50 others."""
    address, idle = await cluster.create_on_one_leader(cluster.scaled(1000))
    leaders = await cluster.create(1, 50 * len(cluster.admin.list_topics(timeout=SETUP_SECONDS).brokers))
    producer = Connection(address)
    batch = build_batch(100)
    fetch = pack("iiiib", -1, 10_000, 1, 50 << 20, 0) + by_topic(idle, lambda number: pack("iqi", number, 0, 1 << 20))

    async def sample_produce_ms():
        samples = []
        for _ in range(100):
            samples.append(await measure_ms(produce(producer, leaders[address], batch)))
            await asyncio.sleep(0.2)
        return f"median {statistics.median(samples):.0f} ms, max {max(samples):.0f} ms"

    async def poll(connection):
        while True:
            await connection.call(FETCH, fetch)

    alone = await sample_produce_ms()
    cluster.start_clock()
    consumers = [asyncio.create_task(poll(Connection(address))) for _ in range(130)]
    try:
        return f"produce beside them: {await sample_produce_ms()}; alone: {alone}"
    finally:
        for consumer in consumers:
            consumer.cancel()


async def flink_checkpoints(cluster):
    """Each of 120 checkpoints has 100 new transactional ids, each of which writes to 100 partitions."""
    leaders = await cluster.create(1, 100)
    partitions = {cluster.topics[0]: range(100)}
    checkpoints = cluster.scaled(120)
    connections = [functools.cache(Connection) for _ in range(100)]

    async def commit_one(connect, name):
        coordinator = connect(await find_coordinator(connect(cluster.address), name, TRANSACTION_KEY))

        async def call(api, body):
            response = await coordinator.call(api, string(name) + body)
            response.read("i")
            if api == ADD_PARTITIONS_TO_TXN:
                response.check_partitions("")
            else:
                response.check()
            return response

        producer = (await retry(lambda: call(INIT_PRODUCER_ID, pack("i", 900_000)))).read("qh")
        added = pack("qh", *producer) + by_topic(partitions, lambda number: pack("i", number))
        await retry(lambda: call(ADD_PARTITIONS_TO_TXN, added))
        batch = build_batch(10, *producer)
        for address, own in leaders.items():
            await retry(functools.partial(produce, connect(address), own, batch, name))
        await retry(lambda: call(END_TXN, pack("qhb", *producer, 1)))

    cluster.start_clock()
    for checkpoint in range(1, checkpoints + 1):
        names = [f"{cluster.topics[0]}-{task}-{checkpoint}" for task in range(100)]
        for result in await asyncio.gather(*map(commit_one, connections, names), return_exceptions=True):
            if isinstance(result, Exception):
                raise RuntimeError(f"checkpoint {checkpoint}: {result!r}")
    return f"{checkpoints} checkpoints were committed"


async def end_offsets(cluster):
    """Asks for the end offsets of 300 topics. Put a delay between the nodes to see the quorum rounds."""
    leaders = await cluster.create(cluster.scaled(300), 1)
    connections = {address: Connection(address) for address in leaders}
    cluster.start_clock()

    samples = []
    for _ in range(5):
        lookups = [list_end_offsets(connections[address], own) for address, own in leaders.items()]
        samples.append(await measure_ms(asyncio.gather(*lookups)))
    return f"median {statistics.median(samples):.0f} ms, max {max(samples):.0f} ms"


async def mirror_maker(cluster):
    """One consumer reads 10 records from each of 10,000 partitions, and an idempotent producer writes a copy of each."""
    await cluster.create(cluster.scaled(100), 100)
    partitions = [(topic, number) for topic in cluster.topics for number in range(100)]
    errors = []
    common = {"bootstrap.servers": cluster.options.bootstrap, "error_cb": errors.append}
    producer = Producer(common | {"enable.idempotence": True, "queue.buffering.max.messages": 1_000_000})

    def send(topic, number, key, value):
        producer.produce(topic, value, key, partition=number, on_delivery=lambda error, _: error and errors.append(error))

    for topic, number in partitions * 10:
        send(topic, number, b"source", bytes(1000))
    if producer.flush(SETUP_SECONDS):
        raise RuntimeError("the source records were not written")

    cluster.start_clock()
    consumer = Consumer(common | {"group.id": cluster.topics[0], "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, number, 0) for topic, number in partitions])
    left = 10 * len(partitions)
    while left and time.monotonic() - cluster.started < WORKLOAD_SECONDS:
        for message in consumer.consume(10_000, 0.1):
            if message.error():
                errors.append(message.error())
            elif message.key() == b"source":
                send(message.topic(), message.partition(), b"copy", message.value())
                left -= 1
        producer.poll(0)

    left += producer.flush(WORKLOAD_SECONDS)
    consumer.close()
    if left:
        raise RuntimeError(f"{left} records were not copied; {errors[:3]}")
    return f"{10 * len(partitions)} records were copied, with {len(errors)} errors {errors[:3]}"


async def metadata_storm(cluster):
    """200 clients ask for the metadata of 5,000 topics at once."""
    await cluster.create(cluster.scaled(5000), 1)
    cluster.start_clock()
    calls = [Connection(cluster.address).call(METADATA, pack("i", -1)) for _ in range(200)]
    samples = await asyncio.gather(*map(measure_ms, calls))
    return f"median {statistics.median(samples):.0f} ms, max {max(samples):.0f} ms"


async def consumer_restart(cluster):
    """The 2,000 members of one group leave together, and join again on new connections."""
    await cluster.create(1, 100)
    group = cluster.topics[0]
    members = cluster.scaled(2000)
    subscription = pack("h", 0) + array([string(group)]) + blob(b"")
    assignment = pack("h", 0) + array([]) + blob(b"")

    async def join(coordinator, member):
        body = string(group) + pack("ii", 45_000, 300_000) + string(member["id"]) + string("consumer")
        response = await coordinator.call(JOIN_GROUP, body + array([string("range") + blob(subscription)]))
        response.read("i")
        response.check()
        generation, _, _ = response.read("i"), response.string(), response.string()
        member["id"] = response.string()
        others = [(response.string(), response.blob())[0] for _ in response.each()]
        return generation, array(string(other) + blob(assignment) for other in others)

    async def run_member(synced, is_stable):
        # Like a consumer, it keeps one connection for metadata and fetches, and another for its coordinator.
        broker = Connection(cluster.address)
        await broker.call(METADATA, array([string(group)]))
        coordinator = Connection(await find_coordinator(broker, group, GROUP_KEY))
        member = {"id": ""}

        async def call(api, generation, rest=b""):
            response = await coordinator.call(api, string(group) + pack("i", generation) + string(member["id"]) + rest)
            response.read("i")
            response.check()

        while not is_stable.is_set():
            try:
                generation, assignments = await join(coordinator, member)
                await call(SYNC_GROUP, generation, assignments)
                synced[generation] = synced.get(generation, 0) + 1
                if synced[generation] == members:
                    is_stable.set()
                while not is_stable.is_set():
                    await asyncio.sleep(1)
                    await call(HEARTBEAT, generation)
            except Refused as refused:
                if refused.code == UNKNOWN_MEMBER_ID:
                    member["id"] = ""
                await asyncio.sleep(0.1)

        await coordinator.call(LEAVE_GROUP, string(group) + string(member["id"]))
        coordinator.close()
        broker.close()

    async def run_group():
        synced = {}
        is_stable = asyncio.Event()
        await asyncio.gather(*(run_member(synced, is_stable) for _ in range(members)))
        return len(synced)

    await run_group()
    cluster.start_clock()
    return f"{members} members were stable after {await run_group()} generations"


async def lag_monitor(cluster):
    """Reads all offsets of 100 groups with 1,000 partitions each, 16 groups at a time, and then the end offsets."""
    leaders = await cluster.create(cluster.scaled(100), 10)
    offsets = by_topic({topic: range(10) for topic in cluster.topics}, lambda number: pack("iq", number, 0) + string(""))
    bootstrap = Connection(cluster.address)
    groups = [f"{cluster.topics[0]}-group-{number}" for number in range(100)]
    coordinators = {group: await find_coordinator(bootstrap, group, GROUP_KEY) for group in groups}
    connections = [functools.cache(Connection) for _ in range(16)]

    async def commit(group):
        body = string(group) + pack("i", -1) + string("") + pack("q", -1) + offsets
        response = await connections[0](coordinators[group]).call(OFFSET_COMMIT, body)
        response.read("i")
        response.check_partitions("")

    async def fetch_offsets(connect, own_groups):
        for group in own_groups:
            response = await connect(coordinators[group]).call(OFFSET_FETCH, string(group) + pack("i", -1))
            if response.read("ii")[1] != len(cluster.topics):
                raise RuntimeError(f"offsets of {group} are missing")

    async def scrape():
        await asyncio.gather(*(fetch_offsets(connect, groups[number::16]) for number, connect in enumerate(connections)))
        await asyncio.gather(*(list_end_offsets(connections[0](address), own) for address, own in leaders.items()))

    for group in groups:
        await retry(functools.partial(commit, group))
    cluster.start_clock()
    samples = [await measure_ms(scrape()) for _ in range(5)]
    return f"a scrape: median {statistics.median(samples):.0f} ms, max {max(samples):.0f} ms"


WORKLOADS = {
    workload.__name__: workload
    for workload in [
        slow_senders,
        large_requests,
        idle_consumers,
        flink_checkpoints,
        end_offsets,
        mirror_maker,
        metadata_storm,
        consumer_restart,
        lag_monitor,
    ]
}


async def run_workload(name, options):
    cluster = Cluster(options)
    try:
        details = await asyncio.wait_for(WORKLOADS[name](cluster), SETUP_SECONDS + WORKLOAD_SECONDS)
        outcome = "ok"
    except Exception as error:
        details = repr(error)
        outcome = "FAILED"

    seconds = time.monotonic() - cluster.started
    print(f"{name:18} {outcome:6} {seconds:7.2f} s {Connection.disconnections:5} disconnections  {details}", flush=True)
    while Connection.opened:
        Connection.opened.pop().close()
    cluster.delete_topics()
    return outcome == "ok"


def main():
    descriptions = "\n".join(f"{name}: {workload.__doc__}" for name, workload in WORKLOADS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=descriptions, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("bootstrap")
    parser.add_argument("workloads", nargs="*", help="by default, all")
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers of topics, members and checkpoints")
    options = parser.parse_intermixed_args()
    if unknown := set(options.workloads) - set(WORKLOADS):
        parser.error(f"unknown workloads: {sorted(unknown)}")

    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    results = [asyncio.run(run_workload(name, options)) for name in options.workloads or WORKLOADS]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
