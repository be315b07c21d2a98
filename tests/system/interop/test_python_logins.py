"""Clients log in, each in its own way, to one node that wants it."""

import asyncio
import os
import re
from typing import Any
from unittest import mock

from aiokafka import AIOKafkaProducer
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AdminClient
from kafka import KafkaProducer
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.errors import AuthenticationFailed, AuthenticationRequired
from nebula.testing.processes import ProcessCluster
from tests.cli.running import nebula
from tests.support.shared_clusters import shared

TIER = "full"
ALSO_TESTS = ("broker/security/clients",)

PASSWORD = "correct horse, battery=staple"


def the_node() -> ProcessCluster:
    return shared("logins", 1, {"AUTO_CREATE": "true"}, PASSWORD)


class ConfluentTests(SynchronousTestCase):
    """librdkafka."""

    def config(self, password: str = PASSWORD, mechanism: str = "SCRAM-SHA-256") -> dict[str, Any]:
        return {
            "bootstrap.servers": the_node().bootstrap,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": mechanism,
            "sasl.username": "admin",
            "sasl.password": password,
            "log_level": 0,
        }

    def test_scram(self) -> None:
        """If this fails, no program that uses librdkafka can log in."""
        for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
            errors: list[KafkaError | None] = []
            producer = Producer(self.config(mechanism=mechanism))
            producer.produce("t", b"x", on_delivery=lambda error, _message: errors.append(error))
            producer.flush(20)
            self.assertEqual(errors, [None], mechanism)

    def test_a_wrong_password(self) -> None:
        """If this fails, a user with a wrong password sees a client that tries indefinitely, and no reason."""
        errors_seen: list[KafkaError] = []
        config: dict[str, Any] = {**self.config("wrong"), "error_cb": errors_seen.append}
        client = AdminClient(config)
        while not errors_seen:
            client.poll(1)
        self.assertEqual(errors_seen[0].code(), KafkaError._AUTHENTICATION)
        self.assertIn("Invalid user name or password", errors_seen[0].str())


class NebulaTests(SynchronousTestCase):
    """Our own client."""

    def test_blocking(self) -> None:
        """If this failed, programs with the Python client could not authenticate, or would not learn the reason."""
        broker = the_node().bootstrap
        with NebulaClient(broker, user="admin", password=PASSWORD) as client:
            client.publish("t", "k", "v")
        wrong: dict[str, Any] = {"user": "admin", "password": "no"}
        for settings, error in (({}, AuthenticationRequired), (wrong, AuthenticationFailed)):
            with NebulaClient(broker, **settings) as client:
                self.assertRaises(error, client.nodes)

    def test_the_command(self) -> None:
        """If this fails, an administrator cannot add users,
        or a password gets into a list of processes or a file that others read."""
        folder = self.mktemp()
        os.mkdir(folder)
        old, new = os.path.join(folder, "old"), os.path.join(folder, "new")
        for path, password in ((old, PASSWORD), (new, "another one")):
            with open(path, "w") as file:
                file.write(password + "\n")
        connect_flags = ("-b", the_node().bootstrap)
        environ = {"NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": old}
        with mock.patch.dict(os.environ, environ):
            self.assertEqual(nebula("user", "add", "eve", "--password-file", new, *connect_flags).code, 0)
            self.assertIn("already", nebula("user", "add", "eve", "--generate", *connect_flags).err)
            made = nebula("user", "passwd", "eve", "--generate", *connect_flags).out.strip()
            self.assertIn("SCRAM-SHA-512", nebula("user", "list", *connect_flags).out)
        with NebulaClient(the_node().bootstrap, user="eve", password=made) as client:
            self.assertTrue(client.nodes())
        with mock.patch.dict(os.environ, environ):
            self.assertEqual(nebula("user", "remove", "eve", "--yes", *connect_flags).code, 0)
            self.assertIn("no user", nebula("user", "remove", "eve", *connect_flags).err)
        with NebulaClient(the_node().bootstrap, user="eve", password=made) as client:
            self.assertRaises(AuthenticationFailed, client.nodes)
        commands = nebula(
            "log", "dump", os.path.join(the_node().data_dir("n1"), "partitions", "00000000-controller")
        ).out
        self.assertIn("eve", commands)
        self.assertIsNone(re.search(r"[0-9a-f]{64}", commands), "keys of passwords are shown")


class PythonTests(SynchronousTestCase):
    """Kafka's clients in pure Python."""

    def test_kafka_python(self) -> None:
        """If this fails, programs with kafka-python cannot log in."""
        producer = KafkaProducer(
            bootstrap_servers=the_node().bootstrap,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="SCRAM-SHA-512",
            sasl_plain_username="admin",
            sasl_plain_password=PASSWORD,
        )
        self.assertEqual(producer.send("t", b"x", partition=0).get(20).topic, "t")
        producer.close()

    def test_aiokafka(self) -> None:
        """If this fails, programs with aiokafka cannot log in."""

        async def publish() -> str:
            producer = AIOKafkaProducer(
                bootstrap_servers=the_node().bootstrap,
                security_protocol="SASL_PLAINTEXT",
                sasl_mechanism="SCRAM-SHA-256",
                sasl_plain_username="admin",
                sasl_plain_password=PASSWORD,
            )
            await producer.start()
            try:
                return str((await producer.send_and_wait("t", b"x", partition=0)).topic)
            finally:
                await producer.stop()

        self.assertEqual(asyncio.run(publish()), "t")
