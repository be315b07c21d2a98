"""Nodes that have been away for a while, and those that come back."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.view import UNREACHABLE_S, UnreachableNodes

TIER = "quick"


class AwayNodesTests(SynchronousTestCase):
    """A clock that only the test moves."""

    def test_who_is_left_out(self) -> None:
        """Broken: tools that ask every node wait for dead ones; or a restart takes a node from clients' lists."""
        now, there = 100.0, {"n1", "n2", "n3"}
        absence = UnreachableNodes(lambda: now, lambda name: name in there)

        def after(seconds: float) -> list[str]:
            nonlocal now
            now += seconds
            absence.tick(("n1", "n2", "n3"))
            return [name for name in ("n1", "n2", "n3") if name in absence]

        self.assertEqual(after(0), [])
        there.remove("n3")
        self.assertEqual((after(1), after(UNREACHABLE_S - 1)), ([], []))
        self.assertEqual(after(1), ["n3"])
        there.add("n3")
        self.assertEqual(after(1), [])
        there.remove("n3")
        self.assertEqual((after(1), after(UNREACHABLE_S)), ([], ["n3"]))

    def test_half_of_the_nodes_hide_nobody(self):
        """If this failed, a node without a majority would hide the working nodes from its clients."""
        for registered, expected in (("abcd", False), ("abcde", True)):
            clock = Clock()
            absence = UnreachableNodes(clock.seconds, lambda name: name not in "ab")
            absence.tick(registered)
            clock.advance(UNREACHABLE_S)
            self.assertEqual("a" in absence, expected)
