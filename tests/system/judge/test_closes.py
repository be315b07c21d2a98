"""Producers with acks=0 that close right after a flush, against Apache Kafka and Nebula, with and without TLS."""

from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from twisted.trial.unittest import SynchronousTestCase

from nebula.addresses import text_of
from nebula.testing.processes import ProcessCluster, new_directory, remove_directory
from tests.support.authorities import pem, sign
from tests.system.interop.kafka_broker import KafkaBroker

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("broker/kafka",)

JOBS, RECORDS, PATIENT_S = 12, 600, 60
PASSWORD = "a password for the judge"


def with_tls(address: str, password: str, authority: str) -> dict[str, str]:
    return {
        "bootstrap.servers": address,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": authority,
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "admin",
        "sasl.password": password,
    }


def run_job(config: dict[str, str], topic: str, job: int) -> None:
    """Write more than the commit budget of an idle node. The producer closes when this function returns."""
    producer = Producer({**config, "acks": 0, "batch.size": 100_000})
    producer.list_topics(topic, PATIENT_S)
    for number in range(RECORDS):
        producer.produce(topic, bytes(1000), b"%d %d" % (job, number))
    assert not producer.flush(PATIENT_S)


def stored_by_jobs(config: dict[str, str], topic: str) -> list[list[int]]:
    """Run the jobs, and return the numbers of each one's records in the order of the log."""
    admin = AdminClient(config)
    admin.create_topics([NewTopic(topic, 1, 1)], request_timeout=PATIENT_S)[topic].result()
    first = Producer(config)  # only a producer with acknowledgements waits until the partition has a leader
    first.produce(topic, b"")
    assert not first.flush(PATIENT_S)
    for job in range(JOBS):
        run_job(config, topic, job)
    consumer, stored = Consumer({**config, "group.id": topic, "enable.auto.commit": False}), [[] for _ in range(JOBS)]
    consumer.assign([TopicPartition(topic, 0, 1)])
    while sum(map(len, stored)) < JOBS * RECORDS and (message := consumer.poll(PATIENT_S / 4)) is not None:
        job, number = map(int, message.key().split())
        stored[job].append(number)
    consumer.close()
    return stored


class CloseTests(SynchronousTestCase):
    def test_a_close_after_acks_0(self) -> None:
        """If this failed, a short job would lose its last records, which Kafka stores."""
        folder = Path(new_directory())
        self.addCleanup(remove_directory, str(folder))
        authority = sign(["an authority"])
        own = sign(["127.0.0.1"], authority)
        (folder / "ca.pem").write_bytes(pem(authority))
        (folder / "kafka.pem").write_bytes(own.key_as() + pem(own))
        kafka = KafkaBroker(PASSWORD, tls=str(folder / "kafka.pem"))
        self.addCleanup(kafka.close)
        with ProcessCluster(1) as plain, ProcessCluster(1, secured=True) as secured:
            pairs = {
                "plain": [{"bootstrap.servers": text_of(each)} for each in (kafka.address, plain.client_address("n1"))],
                "tls": [
                    with_tls(kafka.secured, PASSWORD, str(folder / "ca.pem")),
                    with_tls(text_of(secured.client_address("n1")), secured.login[1], secured.trusted),
                ],
            }
            for topic, configs in pairs.items():
                expected, actual = (stored_by_jobs(config, topic) for config in configs)
                self.assertEqual([*map(len, actual)], [*map(len, expected)], topic)
                self.assertTrue(actual == expected == [list(range(RECORDS))] * JOBS, topic)
