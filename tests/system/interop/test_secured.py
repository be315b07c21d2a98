"""Three nodes that were started together with one secret, with authenticated and unauthenticated clients."""

import os
import socket
from typing import Any
from unittest import mock

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.secret import read_secrets
from nebula.ports import Ports
from nebula.testing.processes import ProcessCluster, eventually
from tests.cli.running import nebula
from tests.support.shared_clusters import NO_GROUP_DELAYS, shared

TIER = "full"


def replace(path: str, text: bytes) -> None:
    """Replace a file atomically, as orchestrators do."""
    with open(os.open(f"{path}.new", os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o600), "wb") as file:
        file.write(text)
    os.replace(f"{path}.new", path)


def the_cluster() -> ProcessCluster:
    return shared("secured", settings=NO_GROUP_DELAYS, secured=True)


class SecuredCase(SynchronousTestCase):
    """The fixture of `SecuredTests`."""

    def config(self, **overrides: Any) -> dict[str, Any]:
        cluster = the_cluster()
        assert cluster.login is not None
        user, password = cluster.login
        return {
            "bootstrap.servers": cluster.bootstrap, "security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": user, "sasl.password": password, "ssl.ca.location": cluster.trusted, "log_level": 0,
            **overrides,
        }  # fmt: skip


class SecuredTests(SecuredCase):
    """A cluster as an orchestrator starts it."""

    def test_publish_and_read(self) -> None:
        """If this fails, nodes with one secret form no cluster, or clients cannot verify them, log in,
        publish and read."""
        admin = AdminClient(self.config())
        (future,) = admin.create_topics([NewTopic("t", 3, 3)]).values()
        future.result(20)
        errors: list[Any] = []
        producer = Producer(self.config())
        for number in range(30):
            producer.produce("t", b"%d" % number, b"%d" % number, on_delivery=lambda error, _: errors.append(error))
        producer.flush(20)
        self.assertEqual(errors, [None] * 30)
        consumer = Consumer(self.config(**{"group.id": "g", "auto.offset.reset": "earliest"}))
        consumer.subscribe(["t"])
        values: set[bytes] = set()

        def read() -> bool:
            message = consumer.poll(1)
            if message is not None and message.error() is None:
                values.add(message.value() or b"")
            return len(values) == 30

        eventually("all records", read)
        consumer.close()

    def test_a_secret_that_an_editor_has_saved(self) -> None:
        """If this fails, `nebula login` takes the byte-order mark for a part of the secret,
        and each command fails after that."""
        cluster, folder = the_cluster(), os.path.abspath(self.mktemp())
        os.mkdir(folder)
        with open(cluster._environ["NEBULA_SECRET_FILE"], "rb") as file:
            replace(f"{folder}/secret", b"\xef\xbb\xbf" + file.read().replace(b"\n", b"\r\n"))
        with mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": folder}):
            result = nebula("login", f"{folder}/secret", "-b", cluster.bootstrap)
            self.assertEqual((result.code, "is treated as part" in result.err), (0, False), result)
            self.assertEqual(nebula("members").code, 0)

    def test_responses_to_unauthenticated_clients(self) -> None:
        """If this fails, a user who reaches a port of a secured cluster learns its id, its nodes or its topics."""
        cluster = the_cluster()
        port = Ports.of(cluster.port("n1"))
        hello = b'H{"node":"n2","incarnation":"i","host":"127.0.0.1","port":5002,"cluster":"","voters":[],"members":[]}'
        for number, data in (
            (port.raft, len(hello).to_bytes(4) + hello),
            (port.clients, bytes.fromhex("0000000a 0003 0001 00000001 ffff".replace(" ", ""))),
        ):
            with socket.create_connection(("127.0.0.1", number), 60) as unauthenticated:
                unauthenticated.sendall(data)
                received = b"".join(iter(lambda: unauthenticated.recv(4096), b""))
            self.assertLess(len(received), 16, "an alert of TLS, at most")

    def test_the_command(self) -> None:
        """If this fails, the administrator has the secret, and the nebula command does not get in with it."""
        cluster, home = the_cluster(), self.mktemp()
        with mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": os.path.abspath(home)}):
            secret = os.path.join(cluster.directory, "secret")
            self.assertEqual(nebula("login", secret, "-b", cluster.bootstrap).code, 0)
            other = os.path.join(home, "other")
            replace(other, b"0123456789abcdef" * 4)
            self.assertEqual(nebula("login", other, "-b", cluster.bootstrap).code, 1)
            replace(os.path.join(home, "nebula", "admin.pem"), client_authorities(read_secrets(other)))
            self.assertEqual(nebula("login", secret, "-b", cluster.bootstrap).code, 0)
            listed = nebula("members")
        self.assertEqual(listed.code, 0, listed.err)
        self.assertEqual(os.stat(os.path.join(home, "nebula", "admin.password")).st_mode & 0o77, 0)
