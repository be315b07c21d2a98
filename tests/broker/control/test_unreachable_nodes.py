"""The nodes that Metadata responses omit because they have been unreachable for some time."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.view import UNREACHABLE_S, UnreachableNodes

TIER = "quick"


class UnreachableNodesTests(SynchronousTestCase):
    """`UnreachableNodes` with a manual clock."""

    def test_a_node_is_unreachable_only_after_a_delay(self) -> None:
        """If this fails, tools that ask every node wait for dead ones;
        or a restart takes a node from clients' lists."""
        now, connected = 100.0, {"n1", "n2", "n3"}
        unreachable = UnreachableNodes(lambda: now, lambda name: name in connected)

        def after(seconds: float) -> list[str]:
            nonlocal now
            now += seconds
            unreachable.tick(("n1", "n2", "n3"))
            return [name for name in ("n1", "n2", "n3") if name in unreachable]

        self.assertEqual(after(0), [])
        connected.remove("n3")
        self.assertEqual((after(1), after(UNREACHABLE_S - 1)), ([], []))
        self.assertEqual(after(1), ["n3"])
        connected.add("n3")
        self.assertEqual(after(1), [])
        connected.remove("n3")
        self.assertEqual((after(1), after(UNREACHABLE_S)), ([], ["n3"]))

    def test_half_of_the_nodes_hide_nobody(self):
        """If this failed, a node without a majority would hide the working nodes from its clients."""
        for registered, expected in (("abcd", False), ("abcde", True)):
            clock = Clock()
            unreachable = UnreachableNodes(clock.seconds, lambda name: name not in "ab")
            unreachable.tick(registered)
            clock.advance(UNREACHABLE_S)
            self.assertEqual("a" in unreachable, expected)
