"""A request that waits, whichever call it is."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.long_poll import MAX_WAIT_MS, LongPoll
from nebula.broker.process.turns import TIME_SLICE_S, Turns
from tests.support.simulator.broker import TurnClock

TIER = "quick"


class Counter:
    """A partition with a number of things in it."""

    def __init__(self) -> None:
        self.watchers: list[Callable[[], None]] = []
        self.watch, self.unwatch = self.watchers.append, self.watchers.remove
        self.count = 0

    def add(self) -> None:
        self.count += 1
        for wake in list(self.watchers):
            wake()


class LongPollTests(SynchronousTestCase):
    """A long poll that waits for three items in two partitions."""

    def setUp(self) -> None:
        self.turns: list[Callable[[], None]] = []
        self.clock = TurnClock(self.turns)
        self.connection: Any = SimpleNamespace(at_close=set())
        self.partitions = Counter(), Counter()
        self.attempts: list[bool] = []
        self.finish: Callable[[int], Any] = lambda answer: answer * 10
        poll = LongPoll(Turns(self.clock), self.connection, self.attempt, lambda answer: self.finish(answer))
        self.outcome = poll.wait(self.partitions, 500)

    def attempt(self, last: bool) -> tuple[int, bool]:
        self.attempts.append(last)
        total = sum(partition.count for partition in self.partitions)
        return total, total >= 3

    def test_a_crowd_takes_several_turns(self) -> None:
        """If this failed, one record for thousands of waiting consumers would stop the node for a second,
        or miss some of them."""
        turns, partition, answers = Turns(self.clock), Counter(), []

        def attempt(_last):
            self.clock.rightNow += TIME_SLICE_S / 3.5
            return 1, True

        self.clock.turn_seconds = lambda: 2 * TIME_SLICE_S
        for is_woken in (True, False):
            answers.clear()
            for _ in range(9):
                LongPoll(turns, self.connection, attempt, int).wait([partition], 500).addCallback(answers.append)
            partition.add() if is_woken else self.clock.advance(0.5)
            for answered in (4, 8, 9):
                self.end_turn()
                self.assertEqual(len(answers), answered)
                self.clock.advance(0)

    def end_turn(self) -> None:
        while self.turns:
            self.turns.pop(0)()

    def assert_over(self) -> None:
        left = (
            [partition.watchers for partition in self.partitions],
            self.connection.at_close,
            self.clock.getDelayedCalls(),
        )
        self.assertEqual(left, ([[], []], set(), []))

    def test_enough(self) -> None:
        """If this failed, a request would be tried once for each partition that moved, or answered with too little."""
        for partition in self.partitions:
            partition.add()
        self.end_turn()
        self.assertEqual(self.attempts, [False])
        self.assertNoResult(self.outcome)
        self.partitions[0].add()
        self.end_turn()
        self.assertEqual(self.successResultOf(self.outcome), 30)
        self.assert_over()

    def test_the_time_is_over(self) -> None:
        """If this failed, a consumer of a quiet topic would never get a response."""
        self.partitions[1].add()
        self.clock.advance(0.5)
        self.assertEqual(self.successResultOf(self.outcome), 10)
        self.end_turn()
        self.assertEqual(self.attempts, [True])
        self.assert_over()

    def test_the_client_disconnects(self) -> None:
        """If this failed, clients that ask and go would leave a request behind each time."""
        for leave in list(self.connection.at_close):
            leave()
        self.partitions[0].add()
        self.end_turn()
        self.assertEqual(self.attempts, [])
        self.assert_over()

    def test_the_end_takes_a_moment(self) -> None:
        """If this failed, a response that has to be confirmed first would be given before that."""
        confirmed: Deferred[int] = Deferred()
        self.finish = lambda _answer: confirmed
        self.clock.advance(MAX_WAIT_MS / 1000)
        self.assertNoResult(self.outcome)
        confirmed.callback(7)
        self.assertEqual(self.successResultOf(self.outcome), 7)
