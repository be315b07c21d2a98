"""Work that runs once while many callers wait for it."""

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.repeated import Repeated
from nebula.broker.process.turns import (
    MAX_POSTPONED_S,
    OVERDUE_S,
    Once,
    Pace,
    PostponedTasks,
    TimedPace,
    Turns,
    WaitList,
    pause_for_own_turn,
)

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


class TurnClock(Clock):
    """A clock whose turns take as long as the test says. A call that is scheduled in a turn runs in a later one."""

    def __init__(self):
        super().__init__()
        self.began, self.postponed_tasks = 0.0, PostponedTasks()

    def turn_seconds(self):
        return self.seconds() - self.began

    def work(self, seconds):
        self.rightNow += seconds

    def turn(self, busy_s=0.0):
        self.began = self.seconds()
        self.postponed_tasks.begin_turn()
        self.work(busy_s)
        for call in [call for call in self.calls if call.getTime() <= self.seconds()]:
            self.calls.remove(call)
            call.called = 1
            call.func(*call.args)


class ShortTurnTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.done = TurnClock(), 0

    def work(self, seconds):
        self.done += 1
        self.clock.work(seconds)

    def done_in_turn(self, busy_s):
        self.done = 0
        self.clock.turn(busy_s)
        return self.done

    def start_tasks(self):
        def task(_argument):
            self.work(0.001)

        Turns(self.clock).next().addCallback(task)
        Repeated(self.clock, task, [60, 0].pop).start()
        Deferred.fromCoroutine(pause_for_own_turn(self.clock)).addCallback(task)

    def test_tasks_that_are_due_together(self):
        """If this failed, short tasks would add up to a long turn."""
        self.start_tasks()
        self.assertEqual(list(map(self.done_in_turn, [0.001, 0, 0, 0])), [0, 1, 1, 1])

    def test_busy_turns_take_one_task_each(self):
        """If this failed, the postponed tasks of a busy node would all run in the same turn."""
        self.start_tasks()
        self.assertEqual(list(map(self.done_in_turn, [OVERDUE_S] * 3)), [1, 1, 1])

    def test_the_oldest_task_comes_first(self):
        """If this failed, a scrape would delay every heartbeat until its limit."""
        self.start_paced(100)
        waited = Deferred.fromCoroutine(pause_for_own_turn(self.clock))
        self.assertEqual([self.done_in_turn(0), self.done_in_turn(0)], [4, 0])
        self.successResultOf(waited)

    def test_long_turns_postpone_nothing(self):
        """If this failed, an overloaded node would send no heartbeats."""
        self.start_tasks()
        self.assertEqual(self.done_in_turn(MAX_POSTPONED_S), 3)

    def start_paced(self, count):
        async def run():
            async for _ in TimedPace(Turns(self.clock)).through(range(count), 100):
                self.work(0.0003)

        return Deferred.fromCoroutine(run())

    def test_slices_end_by_the_clock_unless_turns_are_few(self):
        """If this failed, cold caches would triple a slice, or the reports of an overloaded node would expire."""
        self.start_paced(200)
        self.assertEqual([self.done, *map(self.done_in_turn, [0, 0.02, 0])], [4, 4, 14, 4])
        self.clock.work(0.025)
        self.assertEqual(self.done_in_turn(0), 17)
        self.assertEqual(self.done_in_turn(0.1), 27)

    def test_little_work_takes_one_turn(self):
        """If this failed, small offset commits would queue behind scrapes and reports."""
        self.clock.work(0.002)
        self.successResultOf(self.start_paced(2))
