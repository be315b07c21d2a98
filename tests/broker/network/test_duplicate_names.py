"""Two processes under one node's name: who is listened to, and who ends."""

import json
from time import monotonic

from twisted.internet.address import IPv4Address
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.duplicate_names import ALIVE_S, EXIT_AFTER_S, PAUSE_S, DuplicateNames
from nebula.broker.network.peers import PeerProtocol, Peers
from nebula.broker.replicas.environment import Hello
from nebula.model import StartRefused
from tests.broker.network.test_peers import ManyTimersReactor

TIER = "quick"


def hello(node: str, run: str, host: str = "10.0.0.2") -> Hello:
    """What a process says of itself; copies of one directory say the same, but for the run."""
    return {
        "node": node,
        "incarnation": "i",
        "cluster": "c",
        "voters": [],
        "members": [],
        "host": host,
        "port": 5002,
        "raft": 6002,
        "run": run,
    }


class TwinTests(SynchronousTestCase):
    """n1, and two processes that call themselves n2."""

    def setUp(self) -> None:
        self.refused: list[tuple[str, str]] = []
        self.peers = Peers(
            ManyTimersReactor(),
            lambda: hello("n1", "mine", "10.0.0.1"),
            "n1",
            lambda *_: None,
            None,
            lambda *twin: self.refused.append(twin),
            is_member=lambda _name: True,
            on_met=lambda _hello: None,
            on_dead=lambda _name: None,
        )

    def comes(self, said: Hello) -> StringTransport:
        """A process connects and says this."""
        protocol = PeerProtocol(self.peers, None)
        self.peers.accepted[protocol] = None
        transport = StringTransport(peerAddress=IPv4Address("TCP", said["host"], 40000))
        protocol.makeConnection(transport)
        frame = b"H" + json.dumps(said).encode()
        protocol.dataReceived(len(frame).to_bytes(4, "big") + frame)
        return transport

    def test_the_first_one_is_listened_to(self) -> None:
        """If this failed, a copy of a node's disk could vote for one leader and the original for another,
        in the same term."""
        first = self.comes(hello("n2", "a"))
        self.peers.heard["n2"] = monotonic() + 600  # the test may stand still for as long
        second = self.comes(hello("n2", "b", "10.0.0.9"))
        self.assertEqual((first.disconnecting, second.disconnecting), (False, True))
        self.assertIn(b'"twin": "10.0.0.2:6002"', second.value())
        self.assertEqual(self.peers.address_of("n2"), ("10.0.0.2", 6002))
        self.assertFalse(self.comes(hello("n2", "a")).disconnecting)  # its second lane

    def test_one_that_is_silent_makes_way(self) -> None:
        """If this failed, a node whose machine lost power could not come back until its old
        connections had timed out."""
        first = self.comes(hello("n2", "a"))
        self.peers.heard["n2"] = monotonic() - ALIVE_S - 1
        second = self.comes(hello("n2", "b"))
        self.assertEqual((first.disconnected, second.disconnecting), (True, False))

    def test_somebody_under_our_own_name(self) -> None:
        """If this failed, the twin of a node could join by way of that node."""
        self.assertIn(b'"twin": "10.0.0.1:6002"', self.comes(hello("n1", "other", "10.0.0.9")).value())

    def test_whoever_is_refused_hears_why(self) -> None:
        """If this failed, the second process would wait for ever, without a word, or would take itself for a member."""
        self.peers.know("n2", "10.0.0.2", 6002)
        protocol = PeerProtocol(self.peers, self.peers._links["n2"][0])
        protocol.makeConnection(StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.2", 40000)))
        protocol._hello({**hello("n2", "a"), "twin": "10.0.0.7:6001"})
        self.assertEqual((self.refused, self.peers.hellos()), ([("10.0.0.7:6001", "n2")], {}))


class RefusalsTests(SynchronousTestCase):
    """A process that others do not listen to."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.ended: list[StartRefused] = []
        self.refusals = DuplicateNames("n2", "./data_n2", self.clock, self.ended.append)

    def refuse(self, seconds: float, pause: float) -> None:
        """Refuse it for this long, with pauses between the refusals."""
        for _ in range(int(seconds / pause) + 1):
            self.refusals.heard("10.0.0.7:6001", "n3")
            self.clock.advance(pause)

    def test_it_ends(self) -> None:
        """If this failed, a copy of a node would try for ever to take that node's place."""
        self.refuse(EXIT_AFTER_S + 1, 0.5)
        (why,) = self.ended
        for said in ("NEB-1210", "n2", "n3", "10.0.0.7:6001", "./data_n2", "--id"):
            self.assertIn(said, str(why))

    def test_an_earlier_run_that_still_stops(self) -> None:
        """If this failed, a node that is restarted again and again would end because of refusals of long ago."""
        for _ in range(10):
            self.refuse(EXIT_AFTER_S - 1, 0.5)
            self.clock.advance(PAUSE_S)
        self.assertEqual(self.ended, [])
