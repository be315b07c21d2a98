"""The event loop and the promises of the client's core."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.loop import Loop, Promise
from nebula.errors.client import CancelledByCaller

TIER = "quick"


class LoopTests(SynchronousTestCase):
    """Turns, timers, coroutines."""

    def setUp(self) -> None:
        self.loop = Loop(10.0)
        self.bugs: list[BaseException] = []
        self.loop.on_error = self.bugs.append

    def test_order(self) -> None:
        """If this failed, calls of one turn would change places, and with them records."""
        seen: list[int] = []
        self.loop.soon(seen.append, 1)
        self.loop.soon(lambda: self.loop.soon(seen.append, 3))
        self.loop.soon(seen.append, 2)
        self.loop.run(10.0)
        self.assertEqual(seen, [1, 2, 3])

    def test_timers(self) -> None:
        """If this failed, a timer would come early, late, or though it was cancelled."""
        seen: list[str] = []
        self.loop.at(12.0, seen.append, "later")
        self.loop.at(11.0, seen.append, "sooner")
        self.loop.at(10.5, seen.append, "never").cancel()
        self.assertEqual(self.loop.next_time(), 11.0)
        self.loop.run(10.9)
        self.assertEqual(seen, [])
        self.loop.run(12.0)
        self.assertEqual((seen, self.loop.next_time()), (["sooner", "later"], None))

    def test_a_bug_stops_nothing_else(self) -> None:
        """If this failed, one broken call would take what is queued behind it along."""
        seen: list[int] = []
        self.loop.soon(lambda: 1 // 0)
        self.loop.soon(seen.append, 1)
        self.loop.run(10.0)
        self.assertEqual(seen, [1])
        self.assertIsInstance(self.bugs[0], ZeroDivisionError)

    def test_settled_once(self) -> None:
        """If this failed, a late answer would replace an error that was reported already, or be reported too."""
        promise: Promise[int] = self.loop.promise()
        calls: list[Any] = []
        promise.then(lambda settled: calls.append(settled.value()))
        promise.resolve(1)
        promise.resolve(2)
        promise.reject(ValueError())
        self.assertEqual(calls, [])  # never inside `resolve`
        self.loop.run(10.0)
        promise.then(lambda settled: calls.append(settled.value()))
        self.loop.run(10.0)
        self.assertEqual(calls, [1, 1])

    def test_coroutines(self) -> None:
        """If this failed, a coroutine would lose values, errors or time."""

        async def work() -> float:
            await self.loop.sleep(1.0)
            failing: Promise[None] = self.loop.promise()
            failing.reject(ValueError("told"))
            try:
                await failing
            except ValueError:
                return self.loop.now
            return 0.0

        task = self.loop.spawn(work())
        self.loop.run(10.0)
        self.loop.run(10.5)
        self.assertFalse(task.done)
        self.assertRaises(RuntimeError, task.value)
        self.loop.run(11.0)
        self.assertEqual(task.value(), 11.0)

    def test_cancel(self) -> None:
        """If this failed, a cancelled call would continue, or not clean up."""
        cleaned: list[bool] = []

        async def work() -> None:
            try:
                await self.loop.promise()
            finally:
                cleaned.append(True)

        for turns in (0, 1):  # before its first step, and while it waits
            task = self.loop.spawn(work())
            for _ in range(turns):
                self.loop.run(10.0)
            task.cancel()
            self.loop.run(10.0)
            self.assertIsInstance(task.error, CancelledByCaller)
        self.assertEqual(cleaned, [True])

    def test_background(self) -> None:
        """If this failed, a task nobody waits for would fail silently."""

        async def fails() -> None:
            raise KeyError("nobody waits")

        self.loop.background(fails())
        self.loop.run(10.0)
        self.assertIsInstance(self.bugs[0], KeyError)
