"""The four rules of `broker/health/fitness/client_ports.py`, with probes that open no socket."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.fitness import client_ports
from nebula.broker.health.fitness.calls import probe_client_ports
from nebula.broker.health.fitness.client_ports import BLOCKED_AFTER, ClientPorts
from tests.support.simulator.calls import calls_through

TIER = "quick"

PEER = "127.0.0.2"
ALWAYS_OPEN = 7003


class PortProbeTests(SynchronousTestCase):
    def setUp(self):
        self.dialled, self.requests, self.failures, self.is_open = [], [], {}, True
        self.patch(client_ports, "port_prober", lambda _reactor: self.probe)
        connection = SimpleNamespace(transport=SimpleNamespace(getPeer=lambda: SimpleNamespace(host=PEER)))
        self.calls = calls_through(self.respond)
        peers = SimpleNamespace(
            reactor=None, peer_calls=self.calls, channels=lambda _name: [SimpleNamespace(protocol_now=connection)]
        )
        self.ports = ClientPorts("n1", peers, SimpleNamespace(clients=[SimpleNamespace(address=("127.0.0.1", 7001))]))
        self.ports.serve_peers()

    def probe(self, address):
        self.dialled.append(address)
        return SimpleNamespace(finish=lambda: address[1] == ALWAYS_OPEN or self.is_open)

    def respond(self, name, _call, _params):
        self.requests.append(name)
        return succeed([[7001, self.failures[name]]]) if name in self.failures else Deferred()

    def request(self, sender="n2", bound=((PEER, 7002),)):
        return self.successResultOf(self.calls.answer(probe_client_ports.name, [sender, bound]))

    def test_only_the_address_of_the_link_is_probed(self):
        """If this failed, a peer could make this node connect to any address."""
        self.ports.tick(["n2"])
        self.request("n3")
        self.request("n2", [(PEER, 1), ("0.0.0.0", 2), ("127.0.0.9", 3)])
        self.assertEqual(self.dialled, [(PEER, 1), (PEER, 2)])

    def test_only_a_port_that_was_reached_can_fail(self):
        """If this failed, a network that never lets nodes reach client ports would make all of them unfit."""
        self.ports.tick(["n2"])
        for self.is_open, failures in (
            (False, None),
            (False, None),
            (True, 0),
            (None, 0),
            (False, 1),
            (False, 2),
            (False, 3),
            (False, 4),
            (True, 0),
        ):
            self.assertEqual(self.request(), [] if failures is None else [(7002, failures)])
            self.assertEqual(
                (self.ports.reaches_peers, bool(self.ports.blocked_peers)), (failures == 0, failures == BLOCKED_AFTER)
            )

    def test_most_peers_must_fail(self):
        """If this failed, one peer's fault, or failures from before a restart, would make a node unfit."""
        self.failures = {"n2": BLOCKED_AFTER, "n3": BLOCKED_AFTER}
        for _ in range(BLOCKED_AFTER):
            self.assertEqual(self.ports.blocked, [])
            self.ports.tick(self.failures)
        self.assertEqual(self.ports.blocked, [7001])
        self.failures["n3"] -= 1
        self.ports.tick(self.failures)
        self.assertEqual(self.ports.blocked, [])
        self.ports.tick(["n2"])
        self.assertEqual(self.ports.blocked, [7001])

    def test_which_peers_are_asked(self):
        """If this failed, requests would queue up, or a worker node would vouch for its own machine."""
        for _ in range(2):
            self.ports.tick(["n1.w2", "n2"])
        self.assertEqual(self.requests, ["n2"])

    def test_one_blocked_port_of_two(self):
        """If this failed, leaderships would return to a node that some clients cannot reach."""
        self.ports.tick(["n2"])
        for self.is_open in [True] * 2 + [False] * BLOCKED_AFTER:
            self.request(bound=[(PEER, 7002), (PEER, ALWAYS_OPEN)])
        self.assertEqual((self.ports.blocked_peers, self.ports.reaches_peers), ({"n2"}, False))
