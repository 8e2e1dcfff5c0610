"""A pytest plugin: where a test would start a broker with TLS, SASL or an authorizer, it gets the one started for it.

With the suite's own KAFKA_URI the tests of SASL skip themselves, and those of TLS do not look at it.
"""

import os
from pathlib import Path

from kafka import KafkaAdminClient
from test.integration.fixtures import KafkaFixture, client_params

CERTS = Path(os.environ["SECURED_CERTS"])


def instance(broker_id, transport="PLAINTEXT", sasl_mechanism=None, partitions=4, **_):
    host, port = os.environ["SECURED_ADDRESS"].split(":")
    broker = KafkaFixture(
        host, int(port), broker_id, partitions=partitions, transport=transport, sasl_mechanism=sasl_mechanism, external=True
    )
    broker.ssl_dir = str(CERTS)
    broker.child.dump_logs = lambda: None
    return broker


def list_topics(broker):
    """In place of kafka-topics.sh with a settings file that the source distribution lacks."""
    with KafkaAdminClient(**client_params(broker)) as admin:
        return admin.list_topics()


(CERTS / "ca-cert").write_bytes((CERTS / "ca.crt").read_bytes())
KafkaFixture.instance = staticmethod(instance)
KafkaFixture.get_topic_names = list_topics
KafkaFixture.broker_user = "admin"
KafkaFixture.broker_password = (CERTS / "admin.password").read_text().strip()
