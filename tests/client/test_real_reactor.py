"""The Twisted client on the real reactor against three real nodes."""

import os
import ssl
from collections.abc import Awaitable, Callable
from typing import Any

from twisted.internet import defer
from twisted.internet.endpoints import TCP4ClientEndpoint, wrapClientTLS
from twisted.internet.ssl import Certificate, optionsForClientTLS
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from nebula.client.deferred import Client
from nebula.errors import (
    CertificateRefused,
    GroupNotEmpty,
    InvalidConfig,
    InvalidGroup,
    NoSuchTopic,
    PlainTextExpected,
    TLSExpected,
    TopicExists,
)
from nebula.testing.processes import ProcessCluster
from tests.client.server import Server, certificate
from tests.support.shared_clusters import NO_GROUP_DELAYS, fresh, shared
from tests.support.tiers import in_tier

TIER = "quick"


class DeferredCase(TestCase):
    """Has a client for each test."""

    timeout = 120

    def client(self, cluster: ProcessCluster | None = None, **settings: Any) -> Client:
        from twisted.internet import reactor

        nodes = cluster or shared("clients", settings=NO_GROUP_DELAYS)
        addresses = [nodes.client_address(name) for name in nodes.names]
        client = Client(reactor, *addresses[0], seeds=addresses, heartbeat_interval=0.3, **settings)
        self.addCleanup(client.close)
        return client


class DeferredTests(DeferredCase):
    """The Deferred client, used as a Twisted program uses it."""

    @in_tier("gate")
    async def test_round_trip(self) -> None:
        """If this failed, a Twisted program could not publish and read with real sockets."""
        client, topic = self.client(compression="lz4"), fresh("deferred")
        results = await defer.gatherResults([client.publish(topic, f"k{n}", str(n)) for n in range(300)])
        self.assertEqual(len({(row["partition"], row["offset"]) for row in results}), 300)
        reader = await client.consume(topic, until_end=True)
        self.assertEqual({record.value async for record in reader}, {str(n).encode() for n in range(300)})

    @in_tier("gate")
    async def test_groups(self) -> None:
        """If this failed, a group could not be read in, looked at, set back or deleted."""
        client, topic, group = self.client(), fresh("deferred"), fresh("group")
        await client.publish_many(topic, [(f"k{n}", "v") for n in range(30)])
        reader = await client.consume(topic, group=group)
        seen: set[tuple[int, int]] = set()
        while len(seen) < 30:
            seen |= {(record.partition, record.offset) for record in await reader.poll()}
        await reader.commit()
        self.assertEqual(sum(row.lag for row in await client.group_lag(group)), 0)
        self.assertIn(group, [row.name for row in await client.groups()])
        self.assertEqual(len((await client.describe_group(group)).members), 1)
        await self.assertFailure(client.reset_group(group, topic, "earliest"), GroupNotEmpty)
        await self.assertFailure(client.delete_group(group), GroupNotEmpty)
        await reader.close()
        await client.reset_group(group, topic, "earliest")
        self.assertEqual(sum(row.lag for row in await client.group_lag(group)), 30)
        await client.delete_group(group)
        await self.assertFailure(client.describe_group(group), InvalidGroup)

    @in_tier("gate")
    async def test_topics(self) -> None:
        """If this failed, topics could not be made, looked at, changed or deleted."""
        client, topic = self.client(), fresh("admin")
        await client.create_topic(topic, 2, configs={"retention.ms": "10000"})
        await self.assertFailure(client.create_topic(topic), TopicExists)
        await self.assertFailure(client.create_topic(fresh("bad"), configs={"no.such": 1}), InvalidConfig)
        info = await client.describe_topic(topic)
        self.assertEqual([(row.partition, row.low, row.high) for row in info.partitions], [(0, 0, 0), (1, 0, 0)])
        self.assertEqual((await client.topic_configs(topic))["retention.ms"].value, "10000")
        await client.alter_topic_configs(topic, {"retention.ms": None, "max.message.bytes": 5000})

        async def changed() -> bool:
            configs = await client.topic_configs(topic)
            return (configs["retention.ms"].default, configs["max.message.bytes"].value) == (True, "5000")

        await self.eventually("every node has applied the change", changed)
        await client.delete_topic(topic)
        await self.assertFailure(client.delete_topic(fresh("never")), NoSuchTopic)

        async def gone() -> bool:
            return topic not in await client.topics()

        await self.eventually("every node has forgotten the topic", gone)

    async def eventually(self, what: str, check: Callable[[], Awaitable[bool]]) -> None:
        """A change is answered by the controller; the node that is asked next applies it a moment later."""
        from twisted.internet import reactor

        for _ in range(400):
            if await check():
                return
            await deferLater(reactor, 0.05)
        self.fail(f"not within 20 s: {what}")

    async def test_tls(self) -> None:
        """If this failed, the Twisted client could not speak TLS, or would tell a wrong use of it as something else."""
        from twisted.internet import reactor

        folder = self.mktemp()
        os.makedirs(folder)
        file = certificate(folder)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(file)
        with open(file, "rb") as pem:
            authority = Certificate.loadPEM(pem.read())
        server, plain = Server(tls=context), Server()
        self.addCleanup(server.close)
        self.addCleanup(plain.close)

        def trusting(host: str) -> Any:
            return optionsForClientTLS(host, trustRoot=authority)

        client = Client(reactor, *server.address, tls=trusting)
        self.addCleanup(client.close)
        self.assertEqual((await client.publish("stars", "k", "v", partition=0))["offset"], 0)
        host, port = server.address
        for described in (
            Client(reactor, f"tls:{host}:{port}:trustRoots={os.path.dirname(pem.name)}"),
            Client(reactor, f"ssl:{host}:{port}:caCertsDir={os.path.dirname(pem.name)}"),
            Client(reactor, wrapClientTLS(trusting(host), TCP4ClientEndpoint(reactor, host, port)), tls=trusting),
        ):
            self.addCleanup(described.close)
            await described.publish("stars", "k", "v", partition=0)
        cases = [
            (server, None, TLSExpected),
            (plain, trusting, PlainTextExpected),
            (server, optionsForClientTLS, CertificateRefused),
        ]
        for where, tls, expected in cases:
            wrong = Client(reactor, *where.address, tls=tls, first_contact=2.0)
            self.addCleanup(wrong.close)
            await self.assertFailure(wrong.topics(), expected)
        for options in ("", f":caCertsDir={os.path.dirname(pem.name)}:hostname=other.example"):
            wrong = Client(reactor, f"ssl:{host}:{port}{options}", first_contact=2.0)
            self.addCleanup(wrong.close)
            await self.assertFailure(wrong.topics(), CertificateRefused)
