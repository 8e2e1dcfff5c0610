"""Confluent's serializers write what chronikctl reads, and read what it writes.

formats_confluent.py CHRONIKCTL BOOTSTRAP DIRECTORY apicurio INSTALLATION | srfake PROGRAM
"""

import base64
import importlib
import json
import re
import subprocess
import sys
from datetime import datetime, timezone
from decimal import Decimal
from pathlib import Path

from confluent_kafka import schema_registry
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.common.protobuf import decimal_to_protobuf
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from formats_support import ARGUMENTS, DIRECTORY, PASSWORD, SCHEMAS, consume, create, ctl, fetch, offsets
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.timestamp_pb2 import Timestamp
from google.protobuf.wrappers_pb2 import StringValue
from steps import Steps, equal

# A double holds neither of them.
ID = 2**63 - 1
TOTAL = Decimal("-12345678901234567890.12")
CREATED_AT = datetime(2026, 11, 21, 18, 55, 40, 123000, timezone.utc)
# By default, the serializers first ask for an association between topic and subject, which only Confluent's registry has.
BY_TOPIC = {"subject.name.strategy.type": "TOPIC"}


class Client(SchemaRegistryClient):
    def register_schema_full_response(self, subject, schema, *arguments, **options):
        """srfake leaves the GUID out of its response to a registration, so a client without a cache asks for it."""
        super().register_schema_full_response(subject, schema, *arguments, **options)
        return SchemaRegistryClient(registry.settings).get_latest_version(subject)


class Registry:
    def __init__(self, process, url, user=None):
        self.process = process
        self.url = url
        self.settings = {"url": url, "timeout": 120}
        self.flags = [f"--registry={url}"]
        if user:
            self.settings["basic.auth.user.info"] = f"{user}:{PASSWORD}"
            self.flags += [f"--registry-user={user}", "--registry-password-from=env:PASSWORD"]

    def client(self):
        return Client(self.settings)

    def reference(self, name, schema):
        self.client().register_schema(name, schema)
        return SchemaReference(name, name, 1)


def start_srfake(program):
    login = base64.b64encode(f"reader:{PASSWORD}".encode()).decode()
    process = subprocess.Popen([program, f"Basic {login}"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    return Registry(process, process.stdout.readline().strip(), "reader")


def start_apicurio(installation):
    [jar] = Path(installation).glob("*-runner.jar")
    options = ["-Xmx400m", "-XX:TieredStopAtLevel=1", "-Dquarkus.http.host=127.0.0.1", "-Dquarkus.http.port=0"]
    process = subprocess.Popen(["java", *options, "-jar", jar], stdout=subprocess.PIPE, text=True, cwd=DIRECTORY)
    for line in process.stdout:
        if listening := re.search(r"Listening on: (http://[\d.:]+)", line):
            process.stdout.close()
            return Registry(process, listening[1] + "/apis/ccompat/v6")
    raise AssertionError("Apicurio has not started")


def check_both_ways(topic, serializer, deserializer, value, shown, data_format="registry"):
    """`shown` is the JSON that chronikctl must print for `value`, and from which it must produce `value` again."""
    context = SerializationContext(topic, MessageField.VALUE, [])
    create(topic, {"value": serializer(value, context), "headers": context.headers})
    [row] = consume(topic, *registry.flags)
    equal(shown, row["value"], f"what we read ({row.get('value_error')})")

    export = ctl("consume", topic, *registry.flags, "-o", "jsonl")
    ctl("produce", topic, *registry.flags, "--value-as", data_format, "--json", stdin=export)
    ctl("produce", topic, *registry.flags, "--value-as", data_format, stdin=ctl("consume", topic, *registry.flags, "-n1"))
    for offset in [1, 2]:
        written = fetch(topic, offset)
        context = SerializationContext(topic, MessageField.VALUE, written.headers())
        equal(value, deserializer(written.value(), context), "what we wrote")


def check_search(topic):
    exact = f'.value.id == {ID} and .value.id != {ID - 1} and .value.total < -1 and .value.customer.name == "Zoë"'
    equal([0, 1, 2], offsets(topic, *registry.flags, "--where", exact), "the search")


def avro_record(name, **fields):
    fields = [{"name": key.rstrip("_"), "type": kind} for key, kind in fields.items()]
    return json.dumps({"type": "record", "name": name, "namespace": "shop", "fields": fields})


def avro(topic, settings):
    address = registry.reference("shop.Address", Schema(avro_record("Address", city="string"), "AVRO"))
    customer = avro_record("Customer", name_="string", address="shop.Address")
    customer = registry.reference("shop.Customer", Schema(customer, "AVRO", [address]))
    decimal = {"logicalType": "decimal", "precision": 24, "scale": 2}
    source = avro_record(
        "Order",
        id="long",
        total={"type": "bytes", **decimal},
        tip=["null", {"type": "fixed", "name": "Tip", "size": 12, **decimal}],
        customer="shop.Customer",
        numbers={"type": "array", "items": ["null", "long", "boolean"]},
        weights={"type": "map", "values": "float"},
        state={"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]},
        created_at={"type": "long", "logicalType": "timestamp-millis"},
        signature="bytes",
    )
    order = {
        "id": ID,
        "total": TOTAL,
        "tip": Decimal("-0.05"),
        "customer": {"name": "Zoë", "address": {"city": "Köln"}},
        "numbers": [-(2**63), None, True],
        "weights": {"tea": 0.25},
        "state": "PAID",
        "created_at": CREATED_AT,
        "signature": b"\x00\xff",
    }
    shown = {**order, "created_at": "2026-11-21T18:55:40.123Z", "signature": {"hex": "00ff"}}

    serializer = AvroSerializer(registry.client(), Schema(source, "AVRO", [customer]), conf={**BY_TOPIC, **settings})
    check_both_ways(topic, serializer, AvroDeserializer(registry.client(), conf=BY_TOPIC), order, shown)
    check_search(topic)


def avro_key():
    serializer = AvroSerializer(registry.client(), '"string"', conf=BY_TOPIC)
    key = serializer("customer-7", SerializationContext("keyed", MessageField.KEY))
    create("keyed", {"key": key}, {"key": "other"})
    ctl("produce", "keyed", *registry.flags, "--key-as=registry", "-K:", stdin="customer-7:x")
    equal(key, fetch("keyed", 2).key(), "the key that we wrote")
    equal([0, 2], offsets("keyed", *registry.flags, "--key", "customer-7"), "the search")


def compile_protobuf():
    """Confluent's package has its decimal type only in compiled form, so protoc gets its descriptor."""
    known = FileDescriptorSet()
    for message in [decimal_to_protobuf(TOTAL, 2), Timestamp(), StringValue()]:
        message.DESCRIPTOR.file.CopyToProto(known.file.add())
    (DIRECTORY / "known.pb").write_bytes(known.SerializeToString())
    options = [f"-I{SCHEMAS}", "--descriptor_set_in=known.pb", "--python_out=."]
    sources = ["shop/order.proto", "shop/customer.proto"]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *sources], check=True, cwd=DIRECTORY)
    sys.path += [str(DIRECTORY), *schema_registry.__path__]
    return importlib.import_module("shop.order_pb2")


def protobuf(topic, settings):
    shop = compile_protobuf()
    order = shop.Order(
        id=ID,
        serial=2**64 - 1,
        total=decimal_to_protobuf(TOTAL, 2),
        customer={"name": "Zoë"},
        lines=[{"quantity": -(2**63)}, {}],
        weights={"tea": 0.25},
        state="PAID",
        created_at=CREATED_AT,
        note={"value": ""},
        signature=b"\x00\xff",
    )
    shown = {
        "id": ID,
        "serial": 2**64 - 1,
        "total": TOTAL,
        "customer": {"name": "Zoë"},
        "lines": [{"quantity": -(2**63)}, {"quantity": 0}],
        "weights": {"tea": 0.25},
        "state": "PAID",
        "created_at": "2026-11-21T18:55:40.123Z",
        "note": "",
        "signature": "AP8=",
    }

    for value, expected in [(order, shown), (shop.Ping(), {"count": 0}), (shop.Order.Line(quantity=2), {"quantity": 2})]:
        name = value.DESCRIPTOR.full_name
        serializer = ProtobufSerializer(type(value), registry.client(), {**BY_TOPIC, **settings})
        deserializer = ProtobufDeserializer(type(value), BY_TOPIC, registry.client())
        check_both_ways(f"{topic}.{name}", serializer, deserializer, value, expected, f"registry#{name}")
    check_search(f"{topic}.shop.Order")


def json_schema(topic, settings):
    customer = {"type": "object", "properties": {"name": {"type": "string"}}, "required": ["name"]}
    customer = registry.reference("customer.json", Schema(json.dumps(customer), "JSON"))
    properties = {"id": {"type": "integer"}, "total": {"type": "number"}, "customer": {"$ref": "customer.json"}}
    schema = Schema(json.dumps({"title": "Order", "type": "object", "properties": properties}), "JSON", [customer])
    order = {"id": ID, "total": -12.1, "customer": {"name": "Zoë"}}

    serializer = JSONSerializer(schema, registry.client(), conf={**BY_TOPIC, **settings})
    deserializer = JSONDeserializer(None, schema_registry_client=registry.client(), conf=BY_TOPIC)
    check_both_ways(topic, serializer, deserializer, order, {**order, "total": Decimal("-12.1")})
    check_search(topic)
    ctl("produce", topic, *registry.flags, "--value-as=registry", stdin='{"customer":{}}', code=2, says="at .customer")


def login_is_required():
    ctl("consume", "avro", f"--registry={registry.url}", code=1, says="refuses the login")


kind, location = ARGUMENTS
registry = start_srfake(location) if kind == "srfake" else start_apicurio(location)
steps = Steps()
try:
    steps.step("Avro", avro, "avro", {})
    steps.step("an Avro key", avro_key)
    steps.step("Protobuf", protobuf, "protobuf", {})
    # This version of Apicurio refuses these JSON Schemas, and has no GUIDs.
    if kind == "srfake":
        steps.step("JSON Schema", json_schema, "json", {})
        steps.step("login", login_is_required)
        in_header = {"schema.id.serializer": header_schema_id_serializer}
        for check in [avro, protobuf, json_schema]:
            steps.step(f"{check.__name__} with a GUID", check, f"guid-{check.__name__}", in_header)
finally:
    registry.process.kill()
    registry.process.wait()
steps.finish()
