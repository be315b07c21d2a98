"""NodeClock: the clock that coordinators get in the place of the reactor."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.clock import NodeClock
from nebula.broker.process.turns import TurnEndHooks, turn_end

TIER = "quick"


class HookedClock(TurnEndHooks, Clock):
    pass


class NodeClockTests(SynchronousTestCase):
    def test_the_end_of_a_turn_needs_no_timer(self):
        """If this failed, each step of a queue's acknowledgement or of a transaction would wait for another
        turn and its sync."""
        reactor = HookedClock()
        ended = turn_end(NodeClock(reactor))
        self.assertEqual(reactor.getDelayedCalls(), [])
        reactor._run_turn_end()
        self.successResultOf(ended)

    def test_another_reactor_uses_a_timer(self):
        reactor = Clock()
        ended = turn_end(NodeClock(reactor))
        reactor.advance(0)
        self.successResultOf(ended)
