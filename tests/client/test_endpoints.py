"""Endpoints and their descriptions as the brokers of the Twisted client."""

from unittest.mock import Mock

from twisted.internet import endpoints as twisted_endpoints
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.interfaces import ISSLTransport, IStreamClientEndpoint
from twisted.internet.ssl import optionsForClientTLS
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import alsoProvides, implementer

from nebula.client import endpoints
from nebula.client.core.connections.network import Address
from nebula.client.deferred import Client
from nebula.errors import ConnectTimeout, InvalidArgument
from tests.client.test_deferred import Memory

TIER = "quick"


@implementer(IStreamClientEndpoint)
class ManualEndpoint:
    """Connects to a transport at once; without one, never."""

    def __init__(self, transport=None):
        self.transport = transport

    def connect(self, factory):
        if self.transport is not None:
            factory.buildProtocol(None).makeConnection(self.transport)
        return Deferred()


class EndpointTests(SynchronousTestCase):
    def setUp(self):
        self.reactor = MemoryReactorClock()

    def failure_of(self, client, kind):
        published = client.publish("stars", "k", "v")
        self.reactor.pump([0.1] * 50)
        return self.failureResultOf(published, kind).value

    def test_descriptions_name_addresses(self):
        """If this failed, a description would lead to another host or port, or a host named tcp would be refused."""
        for brokers, expected in (
            ("tcp:one:7001", [("one", 7001)]),
            ("tcp:port=7002:host=one, tcp:two:port=7003", [("one", 7002), ("two", 7003)]),
            (["tcp:\\:\\:1:7001", ("two", 7002)], [("::1", 7001), ("two", 7002)]),
            ("tcp:7001,tls:7002", [("tcp", 7001), ("tls", 7002)]),
        ):
            seeds = Client(self.reactor, brokers)._host.core.cluster.seeds
            self.assertEqual(sorted(seeds), expected)

    def test_invalid_descriptions(self):
        """If this failed, a mistake would surface later, or some nodes would be reached without TLS."""
        for brokers, tls, text in (
            ("tcp:one:port", None, "not an endpoint description"),
            ("tcp:one:7001:colour=red", None, "not an endpoint description"),
            ("tcp:one:70001", None, "not a port"),
            ("tls:one:7001,tcp:two:7001", None, "differs from the first"),
            ("tls:one:7001:endpoint=tcp\\:proxy\\:1", None, "all nodes to one endpoint"),
            ("tls:one:7001", optionsForClientTLS, "omit tls="),
        ):
            self.assertIn(text, str(self.assertRaises(InvalidArgument, Client, self.reactor, brokers, tls=tls)))

    def test_the_options_of_a_description_apply_to_every_node(self):
        """If this failed, a client would reach the first node with TLS, and the others without."""
        self.patch(endpoints, "clientFromString", parse := Mock())
        host = Client(self.reactor, "tls:one:7001:trustRoots=/ca")._host
        host.endpoints.connect(Address("::2", 7002), None, 1)
        parse.assert_called_with(self.reactor, "tls:\\:\\:2:7002:trustRoots=/ca")
        self.assertTrue(host.secure)

    def test_ssl_verifies_the_name_of_each_node(self):
        """If this failed, a password would be sent to a server whose certificate or name was not verified."""
        for options, node, name in (
            ("", "two", "two"),
            ("", "::2", "::2"),
            (":timeout=3", "127.0.0.2", "127.0.0.2"),
            (":hostname=all", "two", "all"),
        ):
            self.patch(twisted_endpoints, "optionsForClientTLS", verifying := Mock(wraps=optionsForClientTLS))
            Client(self.reactor, f"ssl:one:7001{options}")._host.endpoints.connect(Address(node, 7002), None, 1)
            verifying.assert_called_with(name, trustRoot=None, clientCertificate=None)

    def test_an_endpoint_leads_to_the_cluster(self):
        """If this failed, a client could not begin with an endpoint, or would send every node's requests there."""
        memory = Memory()
        memory.world.topic("stars", 1)
        client = Client(memory.reactor, TCP4ClientEndpoint(memory.reactor, "127.0.0.2", 1))
        self.assertEqual(memory.result(client.publish("stars", "k", "v"), self)["offset"], 0)
        self.assertEqual([each[0] for each in memory.reactor.tcpClients], ["127.0.0.2", "127.0.0.1"])

    def test_an_endpoint_that_never_connects(self):
        """If this failed, connect_timeout would not apply to an endpoint."""
        client = Client(self.reactor, ManualEndpoint(), connect_timeout=0.5, delivery_timeout=2, request_timeout=1)
        self.failure_of(client, ConnectTimeout)

    def test_tls_is_used_for_all_connections_or_none(self):
        """If this failed, a password could be sent in plaintext by a client that was given TLS."""
        plain, encrypted = StringTransport(), StringTransport()
        alsoProvides(encrypted, ISSLTransport)
        for transport, tls, text in ((plain, optionsForClientTLS, "wrapClientTLS"), (encrypted, None, "pass tls=")):
            client = Client(self.reactor, ManualEndpoint(transport), tls=tls, delivery_timeout=2, request_timeout=1)
            self.assertIn(text, str(self.failure_of(client, InvalidArgument)))
            self.assertEqual(transport.value(), b"")
