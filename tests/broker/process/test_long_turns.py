"""Turns of the reactor that take too long are noted, with what they did."""

from __future__ import annotations

import time
from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.long_turns import LATELY_S, LongTurns, doing
from nebula.errors.words import counted


def compute(seconds: float) -> None:
    """Take so much processor time, nearly all of it in Nebula."""
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        list(map(counted, range(1000), "x" * 1000))


class LongTurnTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.calls: list[Callable[[], None]] = []
        self.now = 0.0
        self.turns = LongTurns(self.calls.append, lambda: self.now)
        self.turns.ready()
        self.addCleanup(self.turns.end)

    def turn(self, work: Callable[[float], None], seconds: float) -> None:
        work(seconds)
        while self.calls:
            self.calls.pop()()

    def test_a_long_one(self) -> None:
        """If this failed, nobody would learn why a node stood still."""
        self.turn(compute, 0.25)
        (turn,) = self.turns.lately()
        self.assertGreater(turn.seconds, 0.2)
        self.assertEqual(turn.doing, "words.counted")
        self.now += LATELY_S + 1
        self.assertEqual((self.turns.lately(), self.turns.count), ([], 1))

    def test_others_are_not(self) -> None:
        """If this failed, a node would be blamed that is busy in short turns, or that waits for a processor."""
        for _ in range(30):
            self.turn(compute, 0.004)
        self.turn(lambda seconds: (compute(0.015), time.sleep(seconds)), 0.1)
        self.assertEqual(self.turns.lately(), [])

    def test_names(self) -> None:
        """If this failed, a turn would be named by where it happened to be once."""
        self.assertEqual(doing([("a", "b", "c"), ("a", "b", "d"), ("a", "e")]), "a > b")
        self.assertEqual(doing([("a",), ("b",)]), "many small things")
