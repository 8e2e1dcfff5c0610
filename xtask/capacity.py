#!/usr/bin/env python3
"""Measures the sizes in docs/capacity.md on three local nodes. None of them needs a quiet machine.

Usage: python3 xtask/capacity.py DIR    (DIR has chronik-server and chronikctl; needs kcat, ss and 3 GB in TMPDIR)
"""

import contextlib
import os
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

PROGRAMS = Path(sys.argv[1]).resolve()
HOSTS = ["127.76.0.1", "127.76.0.2", "127.76.0.3"]
MIB = 1 << 20
IDLE_SECONDS = 10


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, **options).stdout.decode()


def ctl(*arguments):
    return run(PROGRAMS / "chronikctl", "--admin", f"{HOSTS[0]}:9292", "--server", f"{HOSTS[0]}:9092", *arguments)


@contextlib.contextmanager
def nodes(root, hosts, *flags):
    """Runs a cluster with its data directories below root, and kills it afterwards."""
    peers = ",".join(f"{id}@{host}:9192" for id, host in enumerate(hosts, 1))
    os.environ["XDG_CONFIG_HOME"] = os.environ["XDG_STATE_HOME"] = root
    with contextlib.ExitStack() as running:
        for id, host in enumerate(hosts, 1):
            node = subprocess.Popen([
                PROGRAMS / "chronik-server", f"--node-id={id}", f"--node-data-dir={root}/{id}",
                f"--kafka-listen={host}:9092", f"--peer-listen={host}:9192", f"--admin-listen={host}:9292",
                f"--cluster-peers={peers}", "--cluster-bootstrap=all", "--peer-failure-timeout=30s",
                "--log-level=error", f"--audit-file={root}/audit-{id}", *flags,
            ])
            running.callback(node.wait)
            running.callback(node.kill)
        ctl("wait", "healthy", "--within", "2m")
        yield Path(root, "1")


@contextlib.contextmanager
def cluster(*flags, hosts=HOSTS):
    """Yields the data directory of the first node."""
    with tempfile.TemporaryDirectory() as root, nodes(root, hosts, *flags) as data:
        yield data


def metric(name, hosts=HOSTS):
    """Returns the sum over the hosts."""
    pages = (urllib.request.urlopen(f"http://{host}:9292/metrics").read().decode() for host in hosts)
    return sum(float(line.split()[-1]) for page in pages for line in page.splitlines() if line.startswith(name + " "))


def resident():
    return metric("process_resident_memory_bytes") / len(HOSTS)


def peer_bytes():
    """Returns the TCP payload between all nodes so far, as the kernel counts it."""
    sockets = "".join(run("ss", "-Htin", "src", f"{host}:9192") for host in HOSTS)
    return sum(map(int, re.findall(r"bytes_(?:acked|received):(\d+)", sockets)))


def idle_peer_rate():
    before = peer_bytes()
    time.sleep(IDLE_SECONDS)
    return (peer_bytes() - before) / IDLE_SECONDS


def disk(directory):
    return int(run("du", "-sB1", directory).split()[0])


def create(topic, partitions, replicas=3):
    ctl("topic", "create", topic, "-p", str(partitions), "-r", str(replicas), "--yes")
    ctl("wait", "healthy", "--within", "2m")


def produce(topic, size, per_batch, records):
    """Sends one batch at a time, so that no two share an fsync."""
    run("kcat", "-P", "-b", f"{HOSTS[0]}:9092", "-t", topic, "-p", "0", "-X", "acks=all", "-X", "max.in.flight=1",
        "-X", "linger.ms=1000", "-X", f"batch.num.messages={per_batch}", input=(b"x" * size + b"\n") * records)
    ctl("wait", "caught-up", "--within", "2m")


def measure_records():
    counters = {
        "batches": lambda: metric("chronik_produce_batches_total"),
        "batch": lambda: metric("chronik_produce_bytes_total"),
        "wal": lambda: metric("chronik_wal_bytes_total") / len(HOSTS),
        "fsyncs": lambda: metric("chronik_wal_syncs_total") / len(HOSTS),
        "from clients": lambda: metric('chronik_kafka_bytes_total{direction="in"}'),
        "to clients": lambda: metric('chronik_kafka_bytes_total{direction="out"}'),
        "between nodes": peer_bytes,
    }
    with cluster("--wal-segment-size=8MiB") as data:
        for size, per_batch, records in [(100, 1, 2_000), (100, 100, 100_000), (1024, 16, 16_000), (1024, 500, 100_000)]:
            topic = f"s{size}-b{per_batch}"
            create(topic, 1)
            before = {name: read() for name, read in counters.items()}
            produce(topic, size, per_batch, records)
            run("kcat", "-C", "-b", f"{HOSTS[0]}:9092", "-t", topic, "-e", "-q", "-f", "")
            added = {name: read() - before[name] for name, read in counters.items()}
            print(f"{records} records of {size} B, {added.pop('batches'):.0f} batches, {added.pop('fsyncs'):.0f} fsyncs;",
                  "bytes per record:", ", ".join(f"{name} {value / records:.0f}" for name, value in added.items()))
        print(f"one node: frames {metric('chronik_wal_bytes_total', HOSTS[:1]) / MIB:.1f} MiB,",
              f"index files {sum(file.stat().st_size for file in data.rglob('*.idx')) / MIB:.2f} MiB, data directory {disk(data) / MIB:.1f} MiB",
              "with segments of 8 MiB")


def measure_memory():
    with cluster() as data:
        rate = idle_peer_rate()
        print(f"empty node: {resident() / MIB:.0f} MiB resident, {metric('process_open_fds', HOSTS[:1]):.0f} files,",
              f"data directory {disk(data) / MIB:.0f} MiB, {rate:.0f} B/s between all nodes")
        for step in (1, 2):
            create(f"idle-{step}", 1000)
            rate = idle_peer_rate()
            print(f"{step * 1000} idle replicas per node: {resident() / MIB:.1f} MiB resident,",
                  f"{metric('process_open_fds', HOSTS[:1]):.0f} files, {rate:.0f} B/s between all nodes")
    with cluster():
        memory, files = (metric(name, HOSTS[:1]) for name in ("process_resident_memory_bytes", "process_open_fds"))
        with contextlib.ExitStack() as connections:
            for _ in range(500):
                connection = connections.enter_context(socket.create_connection((HOSTS[0], 9092)))
                connection.sendall(struct.pack(">ihhih", 10, 18, 0, 0, -1))  # ApiVersions
                connection.recv(4096)
            print(f"500 idle connections: {(metric('process_resident_memory_bytes', HOSTS[:1]) - memory) / 500:.0f} B and",
                  f"{(metric('process_open_fds', HOSTS[:1]) - files) / 500:.2f} files each")
        create("fill", 1)
        produce("fill", 1024, 500, 300_000)
        run("kcat", "-C", "-b", f"{HOSTS[0]}:9092", "-t", "fill", "-e", "-q", "-f", "")
        peak = max(metric("process_resident_memory_peak_bytes", [host]) for host in HOSTS)
        print(f"after 300 MB were written and read: the largest node peaked at {peak / MIB:.0f} MiB")


def measure_shared_segments():
    with cluster("--wal-segment-size=8MiB", hosts=HOSTS[:1]) as data:
        for topic in "abc":
            create(topic, 1, 1)
        for topic in "abc" * 80:
            run("kcat", "-P", "-b", f"{HOSTS[0]}:9092", "-t", topic, input=(b"x" * 1023 + b"\n") * 1024)
        print(f"three interleaved topics of 80 MiB: data directory {disk(data) / MIB:.0f} MiB")
        for topic in "ab":
            ctl("topic", "delete", topic, "--checks=warn", "--yes")
            sizes = [disk(data)]
            while len(sizes) < 3 or sizes[-1] != sizes[-3]:
                time.sleep(IDLE_SECONDS)
                sizes.append(disk(data))
            print(f"after deleting topic {topic}, every {IDLE_SECONDS} s:", *(size // MIB for size in sizes), "MiB")


def measure_index():
    """Reads the memory after a restart, when the caches are empty."""
    with tempfile.TemporaryDirectory() as root:
        for records in (60_000, 120_000, 0):
            with nodes(root, HOSTS[:1], "--wal-segment-size=8MiB", "--topic-default-partitions=1000") as data:
                # Bytes 20 to 23 of an index file count the Raft groups in its segment.
                pairs = sum(int.from_bytes(file.read_bytes()[20:24], "little") for file in data.rglob("*.idx"))
                memory = metric("process_resident_memory_bytes", HOSTS[:1])
                print(f"{pairs} pairs of partition and segment: {memory / MIB:.1f} MiB resident")
                run("kcat", "-P", "-b", f"{HOSTS[0]}:9092", "-t", "wide", "-X", "sticky.partitioning.linger.ms=0",
                    "-X", "batch.num.messages=1", input=(b"x" * 4095 + b"\n") * records)


measure_records()
measure_shared_segments()
measure_memory()
measure_index()
