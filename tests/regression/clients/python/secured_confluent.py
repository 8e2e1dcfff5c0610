"""secured_confluent.py CA CASE..., as security/foreign.rs describes."""

import sys
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from steps import equal, equal_records, until


def settings(address, mechanism, user, secret):
    common = {"bootstrap.servers": address, "ssl.ca.location": sys.argv[1]}
    if mechanism == "SSL":
        return common | {"security.protocol": "ssl", "ssl.certificate.location": secret, "ssl.key.location": secret}
    common |= {"security.protocol": "sasl_ssl", "sasl.mechanism": mechanism}
    if mechanism == "OAUTHBEARER":
        return common | {"oauth_cb": lambda _: (secret, time.time() + 3600)}
    return common | {"sasl.username": user, "sasl.password": secret}


def note_failed_login(errors):
    """librdkafka repeats a failed login for ever, and reports it only to this callback."""
    return {"error_cb": lambda error: error.code() == KafkaError._AUTHENTICATION and errors.append(error)}


def produce(config, topic, value):
    results = []
    producer = Producer(config | note_failed_login(results))
    producer.produce(topic, value, on_delivery=lambda error, _: results.append(error))
    until("a delivery report", lambda: producer.poll(0.05) and results)
    if results[0]:
        raise KafkaException(results[0])


def consume(config, topic, value):
    errors = []
    consumer = Consumer(config | note_failed_login(errors) | {"group.id": "readers", "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([topic])
        messages = until("a record", lambda: consumer.consume(timeout=0.05) or errors)
        if error := errors[0] if errors else messages[0].error():
            raise KafkaException(error)
        equal_records(value, messages[0].value(), "the record")
        equal([None], [partition.error for partition in consumer.commit(asynchronous=False)], "the commit")
    finally:
        consumer.close()


def outcome(action, case):
    *login, topic = case.split(",")
    try:
        action(settings(*login), topic, case.encode())
    except KafkaException as error:
        return error.args[0].name()
    return "ok"


for case in sys.argv[2:]:
    print(outcome(produce, case), outcome(consume, case), flush=True)
