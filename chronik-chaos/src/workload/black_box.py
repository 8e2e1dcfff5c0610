"""Produces the records from standard input and prints the outcome of each.

black_box.py LIBRARY BOOTSTRAP TOPIC

The input begins with the TLS and SASL properties, as lines `NAME=VALUE`, and an empty line. After that, a line
`OP PARTITION PAYLOAD` (hexadecimal) is one record; the outcome is `OP ok OFFSET` or `OP error NAME`. The end of the
input ends the program, once every record has its outcome.
"""

import sys
import threading

# After a longer wait, the outcome of a record is unknown.
DELIVERY_MS = 20_000
OUT = threading.Lock()
# The names that kafka-python has for librdkafka's properties.
KAFKA_PYTHON_NAMES = {
    "ssl.ca.location": "ssl_cafile",
    "ssl.certificate.location": "ssl_certfile",
    "ssl.key.location": "ssl_keyfile",
    "ssl.crl.location": "ssl_crlfile",
    "sasl.mechanism": "sasl_mechanism",
    "sasl.username": "sasl_plain_username",
    "sasl.password": "sasl_plain_password",
}


def report(op, what, detail):
    with OUT:
        print(op, what, detail, flush=True)


def librdkafka(bootstrap, topic, security, defaults=False):
    from confluent_kafka import Producer

    tuning = {} if defaults else {"message.timeout.ms": DELIVERY_MS, "linger.ms": 2}
    safety = {"enable.idempotence": True, "allow.auto.create.topics": False}
    producer = Producer({"bootstrap.servers": bootstrap, **safety, **tuning, **security})

    def send(op, partition, payload):
        def on_delivery(error, message):
            if error is None:
                report(op, "ok", message.offset())
            else:
                report(op, "error", error.name())

        producer.produce(topic, payload, partition=partition, on_delivery=on_delivery)
        producer.poll(0)

    # Delivery reports are also printed while nothing is being sent.
    stop = threading.Event()

    def poll():
        while not stop.is_set():
            producer.poll(0.05)

    poller = threading.Thread(target=poll)
    poller.start()

    def finish():
        producer.flush(2 * DELIVERY_MS / 1000)
        stop.set()
        poller.join()

    return send, finish


def kafka_python(bootstrap, topic, security):
    from kafka import KafkaProducer

    producer = KafkaProducer(
        bootstrap_servers=bootstrap.split(","),
        acks="all",
        enable_idempotence=True,
        allow_auto_create_topics=False,
        delivery_timeout_ms=DELIVERY_MS,
        request_timeout_ms=5_000,
        linger_ms=2,
        max_block_ms=DELIVERY_MS,
        security_protocol=security.get("security.protocol", "plaintext").upper(),
        **{theirs: security[name] for name, theirs in KAFKA_PYTHON_NAMES.items() if name in security},
    )

    def send(op, partition, payload):
        try:
            future = producer.send(topic, payload, partition=partition)
        except Exception as error:  # pylint: disable=broad-except
            report(op, "error", type(error).__name__)
            return
        future.add_callback(lambda metadata: report(op, "ok", metadata.offset))
        future.add_errback(lambda error: report(op, "error", type(error).__name__))

    def finish():
        producer.flush(2 * DELIVERY_MS / 1000)
        producer.close(5)

    return send, finish


def main():
    library, bootstrap, topic = sys.argv[1:]
    make = {
        "librdkafka": librdkafka,
        "librdkafka-defaults": lambda *arguments: librdkafka(*arguments, defaults=True),
        "kafka-python": kafka_python,
    }[library]
    security = dict(line.split("=", 1) for line in iter(lambda: sys.stdin.readline().rstrip("\n"), ""))
    send, finish = make(bootstrap, topic, security)
    for line in sys.stdin:
        op, partition, payload = line.split()
        send(op, int(partition), bytes.fromhex(payload))
    finish()


main()
