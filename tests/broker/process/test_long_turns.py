"""Turns of the reactor that take too long are noted, with what they did."""

import time
from collections.abc import Callable
from types import SimpleNamespace

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.stalls import RECENT_S, StallProfiler, doing
from nebula.errors.words import format_count
from nebula.testing.storm.nodes import from_logs
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.invariants import SimulationFailed
from tests.support.tiers import in_tier

TIER = "gate"


def compute(seconds: float) -> None:
    """Take so much processor time, nearly all of it in Nebula."""
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        list(map(format_count, range(1000), "x" * 1000, strict=True))


class LongTurnTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.calls: list[Callable[[], None]] = []
        self.now = 0.0
        self.turns = StallProfiler(self.calls.append, lambda: self.now)
        self.turns.ready()
        self.addCleanup(self.turns.stopping)

    def turn(self, work: Callable[[float], None], seconds: float) -> None:
        work(seconds)
        while self.calls:
            self.calls.pop()()

    def compute_seen(self, seconds: float) -> None:
        """Compute for so long after the interruptions have begun.
        A busy machine sends them late, and leaves some out."""
        for _ in range(1000):
            if len(self.turns._stacks) < 10:
                compute(0.01)
        compute(seconds)

    def test_a_long_one(self) -> None:
        """If this failed, nobody would learn why a node stood still."""
        self.turn(self.compute_seen, 0.25)
        (turn,) = self.turns.recent()
        self.assertGreater(turn.seconds, 0.2)
        self.assertEqual(turn.doing, "words.format_count")
        self.now += RECENT_S + 1
        self.assertEqual((self.turns.recent(), self.turns.count), ([], 1))

    def test_in_a_storm(self) -> None:
        """If this failed, a storm would pass over a long turn in a node's log,
        or fail because its machine stood still."""
        with capturedLogs() as events:
            self.turn(self.compute_seen, 0.25)
        lines = [formatEvent(events[0]), "a long turn: 900 ms of processor time, seen at work 2 times, in a.b"]
        cluster = SimpleNamespace(names=["n1"], log=lambda _name: "\n".join(lines))
        self.assertEqual([each.what for each in from_logs(cluster, False)], lines[:1])

    def test_a_call_that_comes_twice(self) -> None:
        """If this failed, a signal that interrupts its own handler would be taken for a turn as long as
        the node's life."""
        self.compute_seen(0.1)
        self.turns.stopping()
        self.calls *= 2
        self.turn(compute, 0)
        self.assertEqual(self.turns.count, 1)

    def test_others_are_not(self) -> None:
        """If this failed, a node would be blamed that is busy in short turns, or that waits for a processor."""
        for _ in range(30):
            self.turn(compute, 0.004)
        self.turn(lambda seconds: (compute(0.015), time.sleep(seconds)), 0.1)
        self.assertEqual(self.turns.recent(), [])

    def test_two_interruptions_at_once(self) -> None:
        """If this failed, a turn would be said to have taken all the time since the node's start."""
        self.turns.stopping()
        self.turn(time.sleep, 0)
        self.turns._interrupted(0, None)
        self.calls *= 2
        self.turn(time.sleep, 0)
        self.assertEqual(self.turns.recent(), [])

    @in_tier("quick")
    def test_names(self) -> None:
        """If this failed, a turn would be named by where it happened to be once."""
        self.assertEqual(doing([("a", "b", "c"), ("a", "b", "d"), ("a", "e")]), "a > b")
        self.assertEqual(doing([("a",), ("b",)]), "many small tasks")

    def test_in_a_simulated_world(self) -> None:
        """If this failed, simulated nodes could compute for as long as they like, for that takes no simulated time."""
        with self.assertRaises(SimulationFailed) as failed, Scene() as scene:
            scene.members["n2"].node.reactor.callLater(0, compute, 0.4)
            scene.run_for(1)
        self.assertIn("n2 computed for more than 50 ms in one turn, in words.format_count", str(failed.exception))

    def test_in_a_simulated_node_that_starts(self) -> None:
        """If this failed, the simulator would report stalls that a real node does not, and fail on a slow machine."""
        with Scene() as scene:
            member = scene.members["n2"]
            member.machine.kill()
            member.start()
            member.node.reactor.callLater(0, compute, 0.4)
            scene.wait("n2 is ready", lambda: member.node.ready.called)
        self.assertEqual(scene.failure, "")
