"""A call that is made again and again."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.repeated import Repeated

TIER = "quick"


class RepeatedTests(SynchronousTestCase):
    """One call a second."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.calls: list[float] = []
        self.pause = 1.0
        self.repeated = Repeated(self.clock, self.calls.append, lambda: self.pause)
        self.repeated.start()

    def test_pace(self) -> None:
        """Broken: a node ticks too often or not at all, or believes that others were silent while it
        was late itself."""
        self.clock.advance(0.9)
        self.assertEqual(self.calls, [])
        self.clock.advance(0.35)
        self.assertEqual(self.calls, [0.25])
        self.pause = 5.0
        self.clock.advance(1.0)
        self.assertEqual(self.calls, [0.25, 0.0])
        self.clock.advance(4.9)
        self.assertEqual(len(self.calls), 2)

    def test_hurry(self) -> None:
        """Broken: each step of a partition's move waits for a whole second."""
        self.repeated.call_within(0.1)
        self.repeated.call_within(0.5)
        self.clock.advance(0.1)
        self.assertEqual(self.calls, [0.0])

    def test_stop(self) -> None:
        """Broken: a node that has ended goes on ticking over closed files."""
        self.repeated.stop()
        self.repeated.call_within(0.1)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_call_that_fails(self) -> None:
        """Broken: one error, and the node never ticks again."""

        def fail(late: float) -> None:
            self.calls.append(late)
            raise ValueError

        repeated = Repeated(self.clock, fail, lambda: 0.3)
        repeated.start()
        self.assertRaises(ValueError, self.clock.advance, 0.3)
        self.assertRaises(ValueError, self.clock.advance, 0.3)
        self.assertEqual(len(self.calls), 2)
