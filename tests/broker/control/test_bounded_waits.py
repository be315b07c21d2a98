"""Waiting a bounded time for the cluster to settle."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control import view
from nebula.broker.control.view import DECISION_S, NOTICE_S, WAITS_PER_TURN, BoundedWaits, PeerCheck
from tests.support.simulator.calls import calls_through

TIER = "quick"


class BoundedWaitsTests(SynchronousTestCase):
    """A clock, no network."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.waits = BoundedWaits(self.clock)
        self.is_met = False

    def test_fires_on_the_change_that_makes_it_true(self) -> None:
        """If this fails, a response waits its whole time although the leader is known."""
        done = self.waits.wait(lambda: self.is_met, 5)
        self.waits.changed()
        self.clock.advance(0)
        self.assertNoResult(done)
        self.is_met = True
        self.waits.changed()
        self.clock.advance(0)
        self.successResultOf(done)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_fires_when_time_is_over(self) -> None:
        """If this fails, a client that asks about a group without leader never gets a response."""
        done = self.waits.wait(lambda: False, 5)
        self.clock.advance(4.9)
        self.assertNoResult(done)
        self.clock.advance(0.2)
        self.successResultOf(done)

    def test_thousands_wait_and_are_checked_in_turns(self) -> None:
        """If this failed, clients that reconnect together would be answered from an old cluster state,
        or each leader change would stall the node."""
        turns, checks = [], []
        self.patch(view, "at_turn_end", lambda _clock, call: turns.append(call))
        waits = BoundedWaits(self.clock)
        waiting = [waits.wait(lambda: checks.append(1) or self.is_met, 5) for _ in range(8 * WAITS_PER_TURN)]
        self.assertFalse(any(pending.called for pending in waiting))
        self.patch(self.clock, "callLater", lambda _seconds, call: turns.append(call))
        waits.changed()
        while turns:
            checks.clear()
            turns.pop(0)()
            self.assertLessEqual(len(checks), WAITS_PER_TURN)
            if not self.is_met:  # a change during a pass concerns the waits that it has already checked
                self.is_met = True
                waits.changed()
        self.assertTrue(all(pending.called for pending in waiting))


class PeerCheckTests(SynchronousTestCase):
    """Two peers."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.calls: list[Deferred[Any]] = []
        self.peer_calls = calls_through(self.call)
        self.peer_check = PeerCheck(self.clock, self, lambda: "n3")  # type: ignore[arg-type]

    def hellos(self) -> dict[str, Any]:
        return {"n2": {}, "n3": {}}

    def call(self, _name: str, _method: str, _params: Any) -> Deferred[Any]:
        self.calls.append(Deferred())
        return self.calls[-1]

    def test_all_live(self) -> None:
        """If this fails, every client that starts waits for a death that nobody died."""
        done = self.peer_check.wait()
        self.calls[0].callback(None)
        self.assertNoResult(done)
        self.calls[1].callback(None)
        self.successResultOf(done)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_later_request_gets_its_own_response(self) -> None:
        """If this fails, a client is sent back to a node that died after another client had asked."""
        first, second, third = (self.peer_check.wait() for _ in range(3))
        for call in self.calls[:]:
            call.callback(None)
        self.successResultOf(first)
        self.assertNoResult(second)
        self.assertEqual(len(self.calls), 4)
        for call in self.calls[2:]:
            call.callback(None)
        self.successResultOf(second)
        self.successResultOf(third)

    def test_one_hangs(self) -> None:
        """If this fails, one frozen node keeps every client from hearing who leads."""
        done = self.peer_check.wait()
        self.calls[1].callback(7)
        self.clock.advance(NOTICE_S)
        self.successResultOf(done)
        self.calls[0].callback("too late")
        self.assertEqual((self.peer_check.decided, self.clock.getDelayedCalls()), (7, []))

    def test_the_controller_is_slow(self) -> None:
        """If this failed, clients on a busy machine would see fewer partitions than before,
        or get no response while the controller hangs."""
        done = self.peer_check.wait()
        self.calls[0].callback(5)
        self.clock.advance(NOTICE_S)
        self.assertNoResult(done)
        self.clock.advance(DECISION_S)
        self.successResultOf(done)

    def test_the_highest_offset_counts(self):
        """If this failed, a lagging peer's response would hide a topic that a client has already seen."""
        self.peer_check.wait()
        for call, offset in zip(self.calls, (7, 5), strict=True):
            call.callback(offset)
        self.assertEqual(self.peer_check.decided, 7)
