"""Where plaintext is accepted while a cluster is being secured, and afterwards."""

import errno
import random
from dataclasses import replace
from itertools import product
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.error import CannotListenError
from twisted.internet.protocol import Factory
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.listeners import Listeners, http_listener
from nebula.broker.network.tls import TLSFactory
from nebula.broker.network.tls_or_plain import FIRST_S, HANDSHAKE, MAX_SILENT_CONNECTIONS, TLSOrPlain
from nebula.broker.security.trust.own_certificates import OwnCertificates
from nebula.broker.security.trust.stage import SecurityStage
from nebula.broker.settings import NodeSettings
from nebula.gossip import Seal
from nebula.model import AddressUnavailable, StartRefused
from tests.broker.network.test_secured_links import OURS

TIER = "quick"


class PlaintextTests(SynchronousTestCase):
    def test_gossip_at_each_stage(self):
        """If this failed, a secured node would believe plain datagrams, or lose its peers while it is secured."""
        for stage in SecurityStage:
            cluster = Mock(outgoing=lambda: [(b"out", ("127.0.0.1", 1))], events=list)
            ours, theirs, foreign = (Seal([key * 32], "n", 1, random.Random(1)) for key in (b"a", b"a", b"b"))
            protocol = GossipProtocol(cluster, Clock(), Mock(), float, ours, SimpleNamespace(stage=stage))
            protocol.transport = Mock()
            for data in (theirs.close(b"sealed"), foreign.close(b"foreign"), b"plain"):
                protocol.datagramReceived(data, ("127.0.0.1", 1))
            self.assertEqual(
                [each.args[0] for each in cluster.receive.call_args_list],
                [b"sealed"] if stage is SecurityStage.CLOSED else [b"sealed", b"plain"],
            )
            self.assertEqual(protocol.transport.write.call_args.args[0] == b"out", stage < SecurityStage.SPEAKS)

    def test_the_first_byte_selects_the_protocol(self):
        """If this failed, a port would serve plaintext where that is not allowed."""
        for data, allowed in product((HANDSHAKE, b"\0"), (True, False)):
            tls, plain, clock = Mock(), Mock(), Clock()
            protocol = TLSOrPlain(tls, plain, Mock(return_value=allowed), clock).buildProtocol(None)
            protocol.makeConnection(StringTransport())
            protocol.dataReceived(data)
            (plain if allowed and data != HANDSHAKE else tls).buildProtocol().dataReceived.assert_called_once_with(data)
            self.assertEqual(clock.getDelayedCalls(), [])

    def test_silent_connections_are_closed(self):
        """If this failed, connections that send nothing would use up the descriptors."""
        clock, transports = Clock(), [StringTransport() for _ in range(MAX_SILENT_CONNECTIONS + 1)]
        factory = TLSOrPlain(Mock(), Mock(), bool, clock)
        for transport in transports:
            factory.buildProtocol(None).makeConnection(transport)
        self.assertEqual([each for each in transports if each.disconnecting], transports[:1])
        clock.advance(FIRST_S)
        self.assertTrue(transports[-1].disconnecting)

    def test_every_client_listener_is_secured(self):
        """If this failed, one listener of a secured node would serve plaintext."""
        for plain_too in (False, True):
            reactor = Mock(["listenTCP"])
            listeners = Listeners(NodeSettings(node="n1", listen_clients=("tcp:11650", "tcp:11651")), reactor)
            listeners.secure(OURS, "127.0.0.1", plain_too=plain_too)
            listeners.open_clients(Factory(), self.fail)
            self.assertEqual(
                [type(each.args[1]) for each in reactor.listenTCP.call_args_list],
                [TLSOrPlain if plain_too else TLSFactory] * 2,
            )

    def test_http_stays_on_loopback(self):
        """If this failed, the HTTP API would follow --host to the network."""
        reactor, settings = Mock(["listenTCP"]), NodeSettings(node="n1", host="0.0.0.0")
        http_listener(settings, reactor).listen_now(Factory())
        self.assertEqual(reactor.listenTCP.call_args.args[3], "127.0.0.1")
        self.assertIsNone(http_listener(replace(settings, listen_http="off"), reactor))

    def test_listeners_renew_their_certificates(self):
        """If this failed, clients would get an expired certificate, or one of a retired secret."""
        listeners = Listeners(NodeSettings(node="n1"), Mock(["listenTCP"]))
        listeners.trust = Mock()
        listeners.use(OURS)
        listeners.tick()
        listeners.trust.use.assert_called_once_with(OURS)
        listeners.trust.tick.assert_called_once()

    def test_own_certificates_stay_and_are_reloaded(self):
        """If this failed, a listener with the operator's certificate would lose it, or accept plaintext."""
        listeners = Listeners(NodeSettings(node="n1"), Mock(["listenTCP"]))
        (listener,) = listeners.clients
        listener.tls = own = Mock(OwnCertificates)
        listeners.secure(OURS, "127.0.0.1", plain_too=True)
        listeners.tick()
        self.assertEqual((listener.tls, listener.takes_plain, own.tick.called), (own, None, True))

    def test_a_port_that_cannot_be_opened(self):
        """If this failed, a node would start without its HTTP port, or not be restarted when its address is late."""
        for number, kind in ((errno.EADDRINUSE, StartRefused), (errno.EADDRNOTAVAIL, AddressUnavailable)):
            reactor = Mock(["listenTCP"])
            reactor.listenTCP.side_effect = CannotListenError("", 1, OSError(number, "no"))
            listener = http_listener(NodeSettings(node="n1"), reactor)
            self.assertIs(type(self.assertRaises(StartRefused, listener.listen_now, Factory())), kind)
