"""What is done once, and for whom many wait."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.turns import Once, Pace, Turns, WaitList

TIER = "quick"


class TurnTests(SynchronousTestCase):
    def test_once(self) -> None:
        """If this failed, work would be done for each message of a turn,
        or what is asked for during the work would be forgotten."""
        later: list[Callable[[], None]] = []
        once: Once = Once(later.append, lambda: once())
        once()
        once()
        self.assertEqual(len(later), 1)
        later.pop()()
        self.assertEqual(len(later), 1)

    def test_waiting_anew(self) -> None:
        """If this failed, somebody who asks again when answered would get the old answer, again and again."""
        waiting, again = WaitList[int](), []
        waiting.add().addCallback(lambda _first: again.append(waiting.add()))
        other = waiting.add()
        waiting.fire(1)
        self.assertEqual(self.successResultOf(other), 1)
        self.assertNoResult(again[0])
        waiting.fire(2)
        self.assertEqual(self.successResultOf(again[0]), 2)

    def test_paced_work_misses_no_item(self):
        """If this failed, long jobs would skip items, stall the event loop or never resume."""
        turns, seen = Turns(Clock()), []

        async def work(items):
            async for item in Pace(turns).through(items, Pace.SLICE // 2):
                seen.append(item)

        for items in ("abcde", "ABC"):
            Deferred.fromCoroutine(work(items))
        turns.clock.advance(0)
        self.assertEqual("".join(seen), "abABcdCe")
