"""Writes the seeds of the fuzz targets: what is known to be dangerous, and something well-formed of every kind.

Usage: python3 make_seeds.py KAFKA_CLIENTS_JAR (for the list of versions of every request)
"""

import base64
import gzip
import json
import pathlib
import re
import struct
import sys
import zipfile

SEEDS = pathlib.Path(__file__).parent / "seeds"
SERVED = [
    "Produce", "Fetch", "ListOffsets", "Metadata", "OffsetCommit", "OffsetFetch", "FindCoordinator", "JoinGroup",
    "Heartbeat", "LeaveGroup", "SyncGroup", "DescribeGroups", "ListGroups", "ApiVersions", "CreateTopics",
    "DeleteTopics", "DeleteRecords", "InitProducerId", "OffsetForLeaderEpoch", "DescribeAcls", "CreateAcls",
    "DeleteAcls", "DescribeConfigs", "AlterConfigs", "DescribeLogDirs", "CreatePartitions", "DeleteGroups",
    "IncrementalAlterConfigs", "OffsetDelete", "DescribeCluster", "DescribeUserScramCredentials",
    "AlterUserScramCredentials",
]


def save(target, name, content):
    folder = SEEDS / target
    folder.mkdir(parents=True, exist_ok=True)
    (folder / name).write_bytes(content)


def varint(value):
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes(out) + bytes([value])


def zigzag(value):
    return varint((value << 1) ^ (value >> 63))


def frame(key, version, flexible, body):
    return struct.pack(">hhih", key, version, 1, -1) + (b"\0" if flexible else b"") + body


def requests(jar):
    for name in SERVED:
        text = zipfile.ZipFile(jar).read(f"common/message/{name}Request.json").decode()
        schema = json.loads(re.sub(r"^\s*//.*$", "", text, flags=re.M))
        first, _, last = schema["validVersions"].partition("-")
        flexible = schema["flexibleVersions"]
        threshold = int(flexible.rstrip("+")) if flexible != "none" else 99
        for version in {int(first), int(last or first), min(threshold, int(last or first))}:
            is_flexible = version >= threshold
            kind = f"{schema['apiKey']:02}_v{version:02}"
            save("kafka_frame", f"{kind}_zeros", frame(schema["apiKey"], version, is_flexible, bytes(48)))
            most = varint(0xFFFFFFFF) if is_flexible else b"\x7f\xff\xff\xff"
            save("kafka_frame", f"{kind}_counts", frame(schema["apiKey"], version, is_flexible, most * 6))


def record(delta, value):
    body = b"\0" + zigzag(delta) + zigzag(delta) + zigzag(-1) + zigzag(len(value)) + value + zigzag(0)
    return zigzag(len(body)) + body


def batch(codec, count, folded):
    head = struct.pack(">qiibIhiqqqhii", 0, 49 + len(folded), 0, 2, 0, codec, count - 1, 0, 0, -1, -1, -1, count)
    return head + folded


def security():
    save("sasl_message", "plain", b"alice\0alice\0password")
    save("sasl_message", "oauth", b"n,a=alice,\1auth=Bearer a.b.c\1trace=1\1\1")
    save("sasl_message", "scram_client", b"n,a=a=2Cb,n=a=2Cb,r=C,x=y\nc=biws,r=CS,p=" + base64.b64encode(bytes(32)))
    save("sasl_message", "scram_server", b"r=clientS,s=c2FsdA==,i=4096\nv=AAAA")

    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    claims = json.dumps({"iss": "i", "aud": ["a"], "sub": "alice", "exp": 2e9, "nbf": 0, "iat": 1}).encode()
    save("jwt", "claims", claims)
    for algorithm, key, signature_len in [
        ("RS256", {"kty": "RSA", "n": encode(b"\xc1" * 256), "e": "AQAB", "use": "sig"}, 256),
        ("ES256", {"kty": "EC", "crv": "P-256", "x": encode(b"x" * 32), "y": encode(b"y" * 32), "key_ops": ["verify"]}, 64),
    ]:
        names = {"alg": algorithm, "kid": "k"}
        token = ".".join(map(encode, [json.dumps(names).encode(), claims, b"s" * signature_len]))
        save("jwt", algorithm.lower(), (json.dumps({"keys": [key | names]}) + "\n" + token).encode())
    save("principal", "rules", rb"RULE:^CN=(?<n>.*?),O=(a|\/)$/${n}@$2\$/L, RULE:(x*).*/$1/U,DEFAULT")
    save("principal", "subject", bytes.fromhex("3020310a300806035504030c01233112301006092a864886f70d0109011603614062"))


def proxy():
    """Each seed is a request and its response. All versions are flexible, so a zero byte ends each structure."""

    def compact(content):
        return varint(len(content) + 1) + content

    def one(element):
        return b"\2" + element + b"\0"

    def topic(partition, name=compact(b"t")):
        return one(name + one(bytes(4) + partition))

    def exchange(name, key, version, request, response, tags=b"\0"):
        header = struct.pack(">i", 1) + (b"" if name == "api_versions" else b"\0")
        frames = [frame(key, version, True, request + b"\0"), header + response + tags]
        save("proxy_conversation", name, b"".join(struct.pack(">i", len(content)) + content for content in frames))

    plain = b"".join(record(delta, b"value") for delta in range(2))
    records = compact(batch(0, 2, plain))
    address = struct.pack(">i", 1) + compact(b"host") + struct.pack(">i", 9092)
    brokers = one(address + b"\0")
    endpoints = b"\1\0" + varint(len(brokers)) + brokers
    member = compact(b"g") + struct.pack(">i", 1) + compact(b"m") + b"\0"
    topic_id = bytes(range(16))

    for name, data in [("produce", records), ("produce_gzip", compact(batch(1, 2, gzip.compress(plain, mtime=0))))]:
        exchange(name, 0, 10, b"\0\xff\xff" + bytes(4) + topic(data), topic(bytes(26) + b"\1\0") + bytes(4), endpoints)
    exchange("fetch", 1, 12, bytes(25) + topic(bytes(28)) + b"\1\1", bytes(10) + topic(bytes(31) + records))
    fetched = bytes(10) + topic(bytes(31) + records, topic_id)
    exchange("fetch_by_id", 1, 16, bytes(21) + topic(bytes(28), topic_id) + b"\1\1", fetched, endpoints)
    exchange("list_offsets", 2, 6, bytes(5) + topic(bytes(12)), bytes(4) + topic(bytes(22)))
    topics = one(bytes(2) + compact(b"t") + topic_id + b"\0" + one(bytes(14) + b"\1\1\1") + bytes(4))
    exchange("metadata", 3, 12, bytes(3), bytes(4) + brokers + bytes(5) + topics)
    exchange("offset_commit", 8, 8, member + topic(bytes(13)), bytes(4) + topic(bytes(2)))
    exchange("offset_fetch", 9, 6, compact(b"g") + b"\0", bytes(4) + topic(bytes(15)) + bytes(2))
    exchange("find_coordinator", 10, 3, compact(b"g") + b"\0", bytes(7) + address)
    exchange("heartbeat", 12, 4, member, bytes(6))
    exchange("api_versions", 18, 3, compact(b"a") + compact(b"1"), bytes(2) + one(struct.pack(">hhh", 8, 2, 99)) + bytes(4))
    exchange("end_txn", 26, 3, compact(b"x") + bytes(11), bytes(6))


def main():
    save("kafka_frame", "eight_bytes_of_metadata", bytes.fromhex("0003000000000001") + b"\xff\xff\x7f\xff\xff\xff")
    save("kafka_frame", "short", b"\0\x03\0")
    save("kafka_frame", "stream", b"\0\0\0\x0e" + bytes.fromhex("0012000000000001") + b"\xff\xff" + bytes(4))
    requests(sys.argv[1])
    plain = b"".join(record(delta, b"value") for delta in range(5))
    save("record_batch", "plain", batch(0, 5, plain))
    save("record_batch", "two", batch(0, 5, plain) + batch(0, 5, plain))
    save("record_batch", "count", batch(0, 0x7FFFFFFF, plain))
    save("records", "plain", b"\0" + plain)
    save("records", "gzip", b"\1" + gzip.compress(plain, mtime=0))
    save("records", "gzip_bomb", b"\1" + gzip.compress(zigzag(1 << 33) + bytes(8 << 20), mtime=0))
    save("records", "snappy_claims", b"\2" + varint(0xFFFFFFFF) + plain)
    save("records", "xerial", b"\2\x82SNAPPY\0" + struct.pack(">iii", 1, 1, 0x7FFFFFFF))
    save("records", "lz4", b"\3" + bytes.fromhex("04224d18") + b"\x64\x40\xa7" + struct.pack("<I", 0x80000005) + b"value")
    save("records", "zstd_window", b"\4" + bytes.fromhex("28b52ffd00a8") + bytes(8))
    save("records", "zstd_segment", b"\4" + bytes.fromhex("28b52ffda0ffffffff") + bytes(8))
    save("records", "huge_record", b"\0" + zigzag(1 << 62) + plain)
    offset_key = struct.pack(">hh", 1, 1) + b"g" + struct.pack(">h", 1) + b"t" + struct.pack(">i", 0)
    offset_value = struct.pack(">hqih", 3, 42, 7, 1) + b"m" + struct.pack(">q", 0)
    save("consumer_offsets_record", "offset", bytes([len(offset_key)]) + offset_key + offset_value)
    group_key = struct.pack(">hh", 2, 1) + b"g"
    group_value = struct.pack(">hh", 3, 8) + b"consumer" + struct.pack(">ihhqi", 1, -1, -1, 0, 0x7FFFFFFF)
    save("consumer_offsets_record", "group_with_many_members", bytes([len(group_key)]) + group_key + group_value)
    save("wal_segment", "zeros", bytes(8192))
    save("cold_file", "entry-and-gap", bytes([3, 5, 0, 2, 0, 1, 120, 1, 3, 3]))
    # The same body as a zstd frame of one raw block.
    frame = [0x28, 0xB5, 0x2F, 0xFD, 0x20, 8, 0x41, 0, 0, 0, 2, 0, 1, 120, 1, 3, 3]
    save("cold_file", "compressed", bytes([3, 5, 8, 0, 0, 0] + frame))
    security()
    proxy()


main()
