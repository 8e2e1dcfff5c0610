"""Checks chronikctl's formats on bytes made by hand: formats.py CHRONIKCTL BOOTSTRAP DIRECTORY everyday|internal|hostile...

The registry here only serves fixed responses, among them some that a real one would not store. formats_confluent.py has the real ones.
"""

import base64
import json
import ssl
import struct
import subprocess
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from confluent_kafka import Consumer, Producer
from formats_support import ARGUMENTS, BOOTSTRAP, DIRECTORY, PASSWORD, SCHEMAS, consume, create, ctl, fetch, offsets
from steps import BOUND_SECONDS, Steps, equal, equal_records, until

responses = {}
requests = []


class Responder(BaseHTTPRequestHandler):
    def do_GET(self):
        requests.append((self.path, self.headers["Authorization"]))
        response = responses.get(self.path, 404)
        self.send_response(response if isinstance(response, int) else 200)
        body = json.dumps(response).encode()
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        try:
            self.wfile.write(body)
        except ConnectionError:
            pass  # The client stops reading a response that is too large.

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer(("127.0.0.1", 0), Responder)
threading.Thread(target=server.serve_forever, daemon=True).start()
REGISTRY = f"--registry=http://127.0.0.1:{server.server_port}"


def publish(schema_id, subject, schema, references=(), **more):
    response = {
        "id": schema_id,
        "schema": schema if isinstance(schema, str) else json.dumps(schema),
        "references": [{"name": name, "subject": name, "version": 1} for name in references],
        **more,
    }
    responses[f"/schemas/ids/{schema_id}"] = response
    for version in ["1", "latest"]:
        responses[f"/subjects/{subject}/versions/{version}"] = response


def record_type(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


def framed(schema_id, payload=b""):
    return struct.pack(">bi", 0, schema_id) + payload


ORDER = record_type("Order", item="string", total="long")
TEA = framed(1, b"\x06tea\x0a")
CAKE = framed(1, b"\x08cake\x90\x03")
publish(1, "orders-value", ORDER)


def decodes_and_searches():
    create(
        "orders",
        {"key": struct.pack(">q", 7), "value": TEA},
        {"key": struct.pack(">q", 1 << 24), "value": CAKE},
        {"value": CAKE[:-1], "headers": {"error": "timeout"}},
    )
    shown = ctl("consume", "orders", REGISTRY, says="offset 2 of orders/0 cannot be decoded: value: schema 1: at .total")
    equal(['{"item":"tea","total":5}', '{"item":"cake","total":200}', "0x" + CAKE[:-1].hex()], shown.split(), "values")
    ctl("consume", "orders", says="--registry URL")

    equal([0], offsets("orders", REGISTRY, "--where", ".value.total < 100", code=1, says="skipped 1 record"), "a field")
    equal([2], offsets("orders", REGISTRY, "--where", '.headers.error == "timeout" and .error'), "a header")
    equal([], offsets("orders", REGISTRY, "--where", "try (.value.total > 900)", code=10), "no match")
    equal([1], offsets("orders", REGISTRY, "--grep", 'total":200', "--until", "2"), "decoded text")
    equal([0], offsets("orders", "--key-as", "long", "--key", "7"), "a decoded key")
    ctl("consume", "orders", "--where", ".total < 100", code=2, says="try .value.total")


def exports_are_loaded_exactly_or_refused():
    create("copy")
    export = ctl("consume", "orders", REGISTRY, "-o", "jsonl")
    ctl("produce", "copy", "--json", stdin=export, code=2, says="line 1 has a decoded value")
    ctl("produce", "copy", "--json", REGISTRY, "--value-as=registry", stdin=export, code=2, says="copy-value")
    ctl("produce", "copy", "--json", REGISTRY, "--value-as=registry:orders-value", stdin=export)
    as_hex = ["--key-as=hex", "--value-as=hex", "-o", "wide"]
    equal_records(ctl("consume", "orders", *as_hex), ctl("consume", "copy", *as_hex), "the copy")


def schemas_come_from_files():
    create("local")
    (DIRECTORY / "order.avsc").write_text(json.dumps(ORDER))
    (DIRECTORY / "typo").write_text('{"item":"tea","total":5}\n{"item":"tea","totl":5}\n')
    avro = "--value-as=avro:order.avsc"
    ctl("produce", "local", avro, "--file=typo", code=2, says="(at .totl: the schema has no such field); nothing")
    equal("cake", consume("orders", avro)[1]["value"]["item"], "a framed record")

    key = uuid.uuid4()
    ping = [f"--value-as=proto:{SCHEMAS}/shop/order.proto#Ping", "--key-as=uuid", f"--key={key}"]
    ctl("produce", "local", *ping, "--tombstones", stdin='{"count":3}\n{}\n\n')
    first = fetch("local", 0)
    equal((key.bytes, b"\x08\x03"), (first.key(), first.value()), "the bytes")
    equal([{"count": 3}, {"count": 0}, None], [row["value"] for row in consume("local", *ping)], "values")


def a_context_keeps_its_credentials_to_itself():
    login = [REGISTRY, "--registry-token-from=env:PASSWORD"]
    ctl("context", "add", "shop", *login, "--key-as", "ord*=long", "--value-as", "*=registry")
    ctl("produce", "orders", "-k", "9", stdin='{"item":"tea","total":5}')
    equal(f"Bearer {PASSWORD}", requests[-1][1], "the context's login")
    equal(TEA, fetch("orders", 3).value(), "the bytes")
    equal(9, consume("orders", REGISTRY)[3]["key"], "the key")
    equal(None, requests[-1][1], "the login beside --registry")
    ctl("context", "delete", "shop")
    ctl("context", "add", "bad", "--value-as", ".*=json", code=2, says="is not a pattern")
    ctl("context", "add", "bad", f"--registry=https://a:{PASSWORD}@host", code=2, says="must not hold credentials")


def start_tls_registry():
    """Writes ca.crt and client.pem, and returns the URL of a registry that requires that client certificate."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    for name, options in [("ca", ""), ("server", leaf), ("client", leaf)]:
        line = f"{request} -subj /CN={name} -keyout {name}.key -out {name}.crt {options} && cat {name}.crt {name}.key > {name}.pem"
        subprocess.run(line, shell=True, check=True, capture_output=True, cwd=DIRECTORY)

    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=DIRECTORY / "ca.crt")
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.load_cert_chain(DIRECTORY / "server.pem")
    secured = ThreadingHTTPServer(("127.0.0.1", 0), Responder)
    secured.socket = tls.wrap_socket(secured.socket, server_side=True)
    threading.Thread(target=secured.serve_forever, daemon=True).start()
    return f"https://127.0.0.1:{secured.server_port}"


def a_registry_with_tls_is_named_by_flags_or_properties():
    url = start_tls_registry()
    search = ["consume", "orders", "-n1", "--where", '.value.item == "tea"']
    ctl(*search, f"--registry={url}", "--registry-ca=ca.crt", "--registry-cert=client.pem")
    ctl(*search, f"--registry={url}", "--registry-ca=ca.crt", code=3, says="is unavailable")
    ctl(*search, f"--registry={url}", "--registry-cert=client.pem", code=3, says="certificate")

    properties = f"""
        schema.registry.url={url}
        basic.auth.credentials.source=USER_INFO
        basic.auth.user.info=reader:{PASSWORD}
        schema.registry.ssl.ca.location=ca.crt
        schema.registry.ssl.keystore.type=PEM
        schema.registry.ssl.keystore.location=client.pem
    """
    ctl(*search, "-F/dev/stdin", stdin=properties)
    equal("Basic " + base64.b64encode(f"reader:{PASSWORD}".encode()).decode(), requests[-1][1], "the file's login")
    ctl(*search, "-F/dev/stdin", REGISTRY, stdin=properties)
    equal(None, requests[-1][1], "the login beside --registry")

    (DIRECTORY / "client.properties").write_text(properties)
    ctl("context", "add", "hosted", "-Fclient.properties")
    ctl(*search)
    ctl("context", "delete", "hosted")

    in_the_clear = properties.replace(url, "http://registry.invalid")
    ctl(*search, "-F/dev/stdin", stdin=in_the_clear, code=2, says="must begin with https://")
    ctl("consume", "local", "--key-as=hex", "-F/dev/stdin", stdin=in_the_clear)


def a_failing_registry_stops_a_group_before_the_record():
    create("outage", {"value": TEA}, {"value": framed(2, b"\x02")})
    responses["/schemas/ids/2"] = 503
    equal([0], offsets("outage", REGISTRY, "-g", "outage", code=3, says="HTTP 503"), "before")
    publish(2, "number", '"int"')
    equal([1], offsets("outage", REGISTRY, "-g", "outage"), "after")


def internal_topics_are_decoded():
    create("input")
    producer = Producer({"bootstrap.servers": BOOTSTRAP, "transactional.id": "payments"})
    producer.init_transactions(BOUND_SECONDS)
    producer.begin_transaction()
    producer.produce("input", b"x")
    producer.commit_transaction(BOUND_SECONDS)
    for protocol in ["classic", "consumer"]:
        settings = {"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest"}
        consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "client.id": "reader", **settings})
        consumer.subscribe(["^inp.*"])
        consumer.commit(until("a record", lambda: consumer.poll(1)), asynchronous=False)
        consumer.close()

    for topic in ["__consumer_offsets", "__transaction_state"]:
        ctl("consume", topic, "--where", ".error", code=10)
    for condition in [
        '.key.group == "classic" and .key.topic == "input" and .value.offset == 1',
        '.key.type == "group_metadata" and .value.members[0].client_id == "reader"',
        '.key.type == "member" and .value.client_id == "reader"',
        '.key.type == "current_assignment" and .value.assigned[0].partitions == [0]',
        '.key.type == "pattern" and .value.topics == ["input"]',
    ]:
        ctl("consume", "__consumer_offsets", "--where", condition)
    prepared = consume("__transaction_state", "--where", '.value.state == "PrepareCommit"')[0]
    equal("payments", prepared["key"]["transactional_id"], "the id")
    equal([{"topic": "input", "partitions": [0]}], prepared["value"]["topics"], "the partitions")


def hostile_schemas_spoil_only_their_records():
    publish(10, "A", record_type("A", b="B"), ["B"])
    publish(11, "B", record_type("B", a="A"), ["A"])
    publish(12, "a.proto", 'import "a.proto";', ["a.proto"], schemaType="PROTOBUF")
    publish(13, "nulls", {"type": "array", "items": "null"})
    publish(14, "huge", " " * (5 << 20))
    publish(15, "deep", "[" * 100_000)
    publish(16, "local", f'import "{SCHEMAS.name}/shop/customer.proto";', schemaType="PROTOBUF")
    publish(17, "dangling", '"int"', ["gone"])
    publish(18, "escape", '"\\u001b[2J"')
    publish(20, "edition", 'edition = "2023";', schemaType="PROTOBUF")
    publish(21, "compiled-edition", base64.b64encode(b"\x62\x08editions").decode(), schemaType="PROTOBUF")
    publish(22, "wide", base64.b64encode(b"\x22\x00" * 30_000).decode(), schemaType="PROTOBUF")
    publish(23, "large", " " * (2 << 20))
    publish(24, "branches", ["null"] * 9000)
    publish(25, "dot-package", base64.b64encode(b"\x12\x01.").decode(), schemaType="PROTOBUF")
    for link in range(200):
        publish(1000 + link, f"link{link}", '"int"', [f"link{link + 1}"])

    reasons = {
        10: "nested too deeply",
        12: "cycle",
        13: "too large",
        14: "larger than 4 MiB",
        15: "recursion limit",
        16: "not found",
        17: "its reference gone",
        18: "is not defined",
        19: "404",
        20: "not Protobuf editions",
        21: "not Protobuf editions",
        22: "20000 declarations",
        23: "larger than 1 MiB",
        24: "too many branches",
        25: "not an identifier",
        1000: "more than 100 references",
    }
    (DIRECTORY / SCHEMAS.name).symlink_to(SCHEMAS)
    create("hostile", *[{"value": framed(schema_id, b"\xfe\xff\xff\xff\x7f")} for schema_id in reasons], {"value": TEA})
    rows = consume("hostile", REGISTRY, says=f"{len(reasons)} records could not be decoded")
    for row, reason in zip(rows, reasons.values()):
        equal(True, reason in row["value_error"], row["value_error"])
    equal("tea", rows[-1]["value"]["item"], "the last record")
    ctl("consume", "hostile", REGISTRY, "--from", "8", "--where", ".error")
    ctl("consume", "hostile", REGISTRY, "--from", "7", says=r"\u001b[2J")
    ctl("consume", "hostile", "--registry=http://127.0.0.1:1", code=3, says="registry at http://127.0.0.1:1/")


def lookups_are_limited():
    as_short_as_a_long = framed(1, b"\x02t\x0a")
    create("numbers", *[{"key": struct.pack(">q", number << 24)} for number in range(5000, 6000)], {"value": as_short_as_a_long})
    requests.clear()
    equal([1000], offsets("numbers", REGISTRY, "--where", '.value.item == "t"'), "after numeric keys")
    equal(True, len(requests) < 100, f"{len(requests)} lookups")


def hostile_expressions_are_stopped():
    create("json", {"value": '{"price":"x","count":100000000000}'}, {"value": "[" * 100_000 + "]" * 100_000})
    for expression in [".value.price * .value.count > 9", "def f: 1 + f; f", "def f: f; f"]:
        ctl("consume", "json", "--until", "1", "--where", expression, code=1, says="offset 0 of json/0 is skipped")
    ctl("consume", "json", "--where", "(" * 50_000 + "." + ")" * 50_000, code=2, says="too complex")
    equal([0], offsets("json", "--where", ".value.price", code=1, says="skipped 1 record"), "beside deep JSON")
    create("cut", {"value": r'["\ud83d\ude00\\ud83d\ud83d"]'})
    equal([0], offsets("cut", "--where", r'.value[0] == "😀\\ud83d\ufffd"'), "half of a surrogate pair")


SUITES = {
    "everyday": [
        decodes_and_searches,
        exports_are_loaded_exactly_or_refused,
        schemas_come_from_files,
        a_context_keeps_its_credentials_to_itself,
        a_registry_with_tls_is_named_by_flags_or_properties,
        a_failing_registry_stops_a_group_before_the_record,
    ],
    "internal": [internal_topics_are_decoded],
    "hostile": [hostile_schemas_spoil_only_their_records, lookups_are_limited, hostile_expressions_are_stopped],
}

steps = Steps()
for suite in ARGUMENTS:
    for check in SUITES[suite]:
        steps.step(check.__name__, check)
steps.finish()
