"""secured_kafka_python.py CA CASE..., as security/foreign.rs describes."""

import logging
import sys
from contextlib import closing

from kafka import KafkaConsumer, KafkaProducer
from kafka.errors import KafkaError, SaslAuthenticationFailedError
from steps import BOUND_SECONDS, equal_records


class FailedLogins(logging.Handler):
    """The client repeats a failed login until its bootstrap times out, and has the error only in its log."""

    def __init__(self):
        super().__init__()
        self.errors = []

    def emit(self, record):
        self.errors += [argument for argument in record.args if isinstance(argument, SaslAuthenticationFailedError)]


def produce(config, topic, value):
    with closing(KafkaProducer(**config)) as producer:
        producer.send(topic, value).get(BOUND_SECONDS)


def consume(config, topic, value):
    with closing(KafkaConsumer(topic, group_id="readers", auto_offset_reset="earliest", **config)) as consumer:
        # One long poll: version 3.0.12 never uses an assignment that arrives between two polls.
        batches = consumer.poll(timeout_ms=BOUND_SECONDS * 1000)
        equal_records([value], [record.value for batch in batches.values() for record in batch], "the records")
        consumer.commit()


def outcome(action, case):
    address, mechanism, user, password, topic = case.split(",")
    config = {
        "bootstrap_servers": address,
        "bootstrap_timeout_ms": 10_000,
        "security_protocol": "SASL_SSL",
        "ssl_cafile": sys.argv[1],
        "sasl_mechanism": mechanism,
        "sasl_plain_username": user,
        "sasl_plain_password": password,
    }
    failed = FailedLogins()
    logging.getLogger("kafka").handlers = [failed]
    try:
        action(config, topic, case.encode())
    except KafkaError as error:
        return type(failed.errors[0] if failed.errors else error).__name__
    return "ok"


for case in sys.argv[2:]:
    print(outcome(produce, case), outcome(consume, case), flush=True)
