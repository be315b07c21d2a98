"""Each publish is answered once: to the client that sent it, in order, and with the offset that its records have."""

import signal
import time

from nebula.testing.processes import eventually
from tests.support.process_world import ThreeNodes
from tests.system.process.distrust import Connection, Ledger, work_off

TIER = "full"

TOPIC = "trusted"
PARTITIONS = 6
ROUNDS = ((1, 1, 50), (30, 1, 8), (30, 5, 15))
"""Connections, publishes of each in flight, publishes of each."""


class AnswerTests(ThreeNodes):
    """Three nodes, and clients that verify every response."""

    def setUp(self) -> None:
        super().setUp()
        self.create(TOPIC, PARTITIONS)
        self.ledger = Ledger(TOPIC)
        self.tick()

    def tick(self) -> None:
        """Wait until every partition has a leader, and record the leaders."""

        def all_led() -> dict[str, list[int]] | None:
            with self.cluster.any_client() as client:
                rows = client.metadata([TOPIC], create=False)["topics"][0]["partitions"]
            if any(row["leader_id"] < 0 for row in rows):
                return None
            led: dict[str, list[int]] = {}
            for row in rows:
                led.setdefault(self.cluster.node_of(row["leader_id"]), []).append(row["partition_index"])
            return led

        self.led: dict[str, list[int]] = eventually("a leader of every partition", all_led)

    def connect(self, connections: int, depth: int, each: int) -> list[Connection]:
        """New clients, by turns at all nodes that lead something."""
        nodes = [(self.cluster.client_address(name), led) for name, led in self.led.items()]
        return [Connection(self.ledger, *nodes[number % len(nodes)], depth, each) for number in range(connections)]

    def check(self, what: str) -> None:
        self.assertEqual(dict(self.ledger.wrong), {}, what)

    def test_each_publish_is_answered_once(self) -> None:
        """If this failed, a producer would take another publish's response for its own,
        and believe in records that are not stored."""
        for connections, depth, each in ROUNDS:
            before = len(self.ledger.acked)
            ended = work_off(self.connect(connections, depth, each))
            self.check(f"{connections} connections with {depth} in flight")
            self.assertEqual((ended, dict(self.ledger.refused)), (0, {}))
            self.assertGreaterEqual(len(self.ledger.acked) - before, connections * each)
        self.leave_in_the_middle()
        self.check("after clients that left in the middle")
        self.assertEqual(dict(self.ledger.refused), {})
        self.fail_over()
        self.check("at fail-overs")
        self.compare()

    def leave_in_the_middle(self) -> None:
        """Clients leave with publishes in flight, and others come at once, which get their descriptors' numbers."""
        for _ in range(5):
            leaving = self.connect(30, 8, 12)
            work_off(leaving, until=time.monotonic() + 0.02)
            for connection in leaving:
                connection.socket.close()
            self.assertEqual(work_off(self.connect(30, 2, 4)), 0)

    def fail_over(self) -> None:
        """A leader is paused until another leads, and then one is killed, each with publishes in flight."""
        for signal_number in (signal.SIGSTOP, signal.SIGKILL):
            self.tick()
            victim = self.cluster.leader_of(TOPIC, 0)
            witness = next(name for name in self.cluster.names if name != victim)
            clients = self.connect(24, 5, 20)
            work_off(clients, until=time.monotonic() + 0.02)
            self.cluster.processes[victim].send_signal(signal_number)
            eventually("another leader", lambda: self.leaders(witness, TOPIC).get(0, (victim, 0))[0] != victim)
            self.cluster.processes[victim].send_signal(signal.SIGCONT)
            work_off(clients)
        self.assertTrue(self.ledger.refused, "a leader that was deposed refused nobody")
        self.cluster.kill(victim)
        self.cluster.restart(victim)

    def compare(self) -> None:
        """Every promised record is where its response said."""
        for index in range(PARTITIONS):
            promised = {offset: value for (partition, offset), value in self.ledger.acked.items() if partition == index}
            stored = dict(self.read(TOPIC, index, max(promised) + 1))
            self.assertEqual({offset: stored[offset] for offset in promised}, promised, f"{TOPIC}-{index}")
