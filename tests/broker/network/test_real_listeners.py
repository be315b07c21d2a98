"""Nodes whose listeners are named by endpoint strings: other ports, several of them, TLS, addresses behind NAT."""

import datetime
import os
import socket
import ssl
import struct
import subprocess
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import PATIENT_S, ProcessCluster, free_base
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api

TIER = "full"

PLAIN, SECOND, TLS = 2000, 2003, 2006
"""Lanes of the three client listeners; n1, n2, n3 have consecutive ports in each."""
RAFT = 1005


def certificate(folder: str) -> tuple[str, str]:
    """Files with a key and a certificate for localhost that vouches for itself."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "localhost")])
    now = datetime.datetime.now(datetime.UTC)
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(1).not_valid_before(now - datetime.timedelta(1))
    signed = builder.not_valid_after(now + datetime.timedelta(1)).sign(key, hashes.SHA256())
    paths = os.path.join(folder, "key.pem"), os.path.join(folder, "cert.pem")
    form = serialization.PrivateFormat.PKCS8
    texts = (
        key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption()),
        signed.public_bytes(serialization.Encoding.PEM),
    )
    for path, text in zip(paths, texts, strict=True):
        with open(path, "wb") as file:
            file.write(text)
    return paths


class ListenerTests(SynchronousTestCase):
    """Three nodes with three client listeners each."""

    def setUp(self) -> None:
        self.cluster = ProcessCluster(3, free_base(9))
        self.addCleanup(self.cluster.close)

    def start(self, *more: str) -> None:
        key, cert = certificate(self.cluster.directory)
        for name in self.cluster.names:
            port = self.cluster.port(name)
            self.cluster.flags[name] = [
                "--listen-raft", f"tcp:{port + RAFT}", "--listen-gossip", f"udp:{port}",
                "--listen-clients", f"tcp:{port + PLAIN}", "--listen-clients", f"tcp:{port + SECOND}",
                "--listen-clients", f"ssl:{port + TLS}:privateKey={key}:certKey={cert}", *more,
            ]  # fmt: skip
        self.cluster.start()

    def told(self, name: str, lane: int) -> list[tuple[str, int]]:
        with WireClient(("127.0.0.1", self.cluster.port(name) + lane)) as client:
            return [(row["host"], row["port"]) for row in client.metadata([])["brokers"]]

    def test_every_listener_tells_its_own_addresses(self) -> None:
        """Broken: a client that came through one network is sent to addresses of another (gotcha 33)."""
        self.start()
        for lane in (PLAIN, SECOND):
            expected = [("127.0.0.1", self.cluster.port(name) + lane) for name in self.cluster.names]
            for name in self.cluster.names:
                self.assertEqual(sorted(self.told(name, lane)), expected)

    def test_a_real_client_through_tls(self) -> None:
        """Broken: `ssl:` listens, but records do not come back as they were, or the client is led off TLS."""
        self.start()
        config: dict[str, Any] = {
            "bootstrap.servers": f"127.0.0.1:{self.cluster.port('n1') + TLS}",
            "security.protocol": "ssl",
            "enable.ssl.certificate.verification": False,
            "log_level": 0,
        }
        producer = Producer(config)
        values = [b"%d" % number + os.urandom(100_000) for number in range(20)]
        failed: list[Any] = []

        def delivered(error: Any, _message: Any) -> None:
            if error is not None:
                failed.append(error)

        for number, value in enumerate(values):
            producer.produce("secret", value, partition=number % 3, on_delivery=delivered)
        self.assertEqual((producer.flush(30), failed), (0, []))
        consumer = Consumer({**config, "group.id": "g", "enable.auto.commit": False, "auto.offset.reset": "earliest"})
        self.addCleanup(consumer.close)
        consumer.assign([TopicPartition("secret", index, 0) for index in range(3)])
        found: list[bytes] = []
        while len(found) < len(values):
            messages = consumer.consume(len(values), 30)
            self.assertTrue(messages)
            found += [message.value() or b"" for message in messages if message.error() is None]
        self.assertEqual(sorted(found), sorted(values))

    def test_a_blocked_node_disconnects_its_clients(self) -> None:
        """If this failed, clients would wait for a node whose disk hangs until their requests time out."""
        self.start()
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        plain, tls = (
            self.enterContext(socket.create_connection(("127.0.0.1", self.cluster.port("n1") + lane), PATIENT_S))
            for lane in (PLAIN, TLS)
        )
        tls = self.enterContext(context.wrap_socket(tls))
        for each in (plain, tls):  # a connection that has made a request is not closed for being idle
            each.sendall(struct.pack(">ihhih", 10, 18, 0, 1, -1))
            self.assertTrue(each.recv(1 << 16))
        path = os.path.join(self.cluster.directory, "cert.pem")
        os.rename(path, f"{path}.old")
        os.mkfifo(path)  # the nodes reload it, and block as on a hung disk
        try:
            self.assertEqual([plain.recv(1), tls.recv(1)], [b"", b""])
        finally:
            with open(os.open(path, os.O_RDWR), "wb"):
                os.replace(f"{path}.old", path)

    def test_advertised_addresses(self) -> None:
        """Broken: behind NAT a client is told addresses that only the nodes themselves can reach."""
        self.start("--advertise", "nat.example.org:9000")
        for name in self.cluster.names[:1]:
            self.assertEqual(self.told(name, PLAIN), [("nat.example.org", 9000)] * 3)
            self.assertEqual(
                {port for _host, port in self.told(name, SECOND)},
                {self.cluster.port(each) + SECOND for each in self.cluster.names},
            )

    def test_what_tools_are_told(self) -> None:
        """Broken: DescribeQuorum and DescribeConfigs name addresses that nobody listens on."""
        self.start("--advertise", "nat.example.org:9000")
        with WireClient(("127.0.0.1", self.cluster.port("n1") + PLAIN)) as client:
            partition = {"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}
            quorum = client.call(Api.DescribeQuorum, 2, {"topics": [partition]})
            resource = {
                "resource_type": 4,
                "resource_name": "1",
                "configuration_keys": ["listeners", "advertised.listeners"],
            }
            found = client.call(Api.DescribeConfigs, 4, {"resources": [resource]})["results"][0]["configs"]
        ports = [listener["port"] for node in quorum["nodes"] for listener in node["listeners"]]
        self.assertEqual(sorted(ports), [self.cluster.port(name) + RAFT for name in self.cluster.names])
        here = [self.cluster.port("n1") + lane for lane in (PLAIN, SECOND, TLS)]
        told = {config["name"]: config["value"].split(",") for config in found}
        schemes = ["PLAINTEXT", "PLAINTEXT", "SSL"]
        listeners = [f"{scheme}://127.0.0.1:{port}" for scheme, port in zip(schemes, here, strict=True)]
        self.assertEqual(
            told, {"listeners": listeners, "advertised.listeners": ["PLAINTEXT://nat.example.org:9000", *listeners[1:]]}
        )

    def test_bad_strings_are_refused(self) -> None:
        """Broken: a mistyped listener is a traceback, or leaves a data directory behind."""
        for flags in (
            ["--listen-clients", "tcp:7001:inter=1"],
            ["--listen-raft", "unix:x"],
            ["--advertise", "nowhere"],
            ["--listen-gossip", "5001"],
        ):
            argv = [*self.cluster.command("n1"), *flags]
            done = subprocess.run(argv, cwd=self.cluster.directory, capture_output=True, text=True, timeout=120)
            said = done.stdout + done.stderr
            self.assertIn("NEB-1206", said)
            self.assertIn(flags[0], said)
            self.assertNotIn("Traceback", said)
            self.assertNotEqual(done.returncode, 0)
            self.assertFalse(os.path.exists(self.cluster.data_dir("n1")))
