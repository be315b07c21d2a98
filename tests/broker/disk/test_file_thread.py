"""The background's thread: in order, off the reactor's thread, and withdrawn when somebody needs the files."""

import threading
import time
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.file_thread import FileThread
from tests.broker.disk.test_commit import CalledReactor

TIER = "quick"


class ThreadTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = CalledReactor()
        self.failures: list[BaseException] = []
        self.thread = FileThread(self.reactor, self.failures.append)
        self.addCleanup(self.thread.stop)
        self.seen: list[object] = []

    def turn_until(self, count: int) -> None:
        while len(self.seen) < count:
            self.reactor.turn()

    def test_in_order_and_elsewhere(self) -> None:
        """Broken: a checkpoint stops the reactor, or an older one is written over a newer."""
        worked: list[tuple[int, str]] = []

        def work(number: int) -> None:
            worked.append((number, threading.current_thread().name))

        for number in range(3):
            self.thread.submit(partial(work, number), self.seen.append)
        self.assertEqual(self.thread.queued, 3)
        self.turn_until(3)
        self.assertEqual(self.thread.queued, 0)
        self.assertEqual(worked, [(n, "nebula-background") for n in range(3)])
        self.assertEqual(self.seen, [None] * 3)

    def test_errors_are_told(self) -> None:
        """Broken: a failed fsync here would be nobody's."""

        def work() -> None:
            raise OSError(5, "by this test")

        def done(error: BaseException | None) -> None:
            self.seen.append(error)
            assert error is not None
            raise error

        self.thread.submit(work, done)
        self.turn_until(1)
        self.assertEqual(self.failures, self.seen)

    def test_withdrawn_before_it_began(self) -> None:
        """Broken: a log is truncated while its older checkpoint is still to be written."""
        gate = threading.Event()
        self.thread.submit(gate.wait, self.seen.append)
        job = self.thread.submit(lambda: self.seen.append("worked"), self.seen.append)
        job.withdraw()
        self.thread.submit(lambda: None, self.seen.append)
        gate.set()
        self.turn_until(2)
        self.assertEqual(self.seen, [None, None])

    def test_withdrawn_while_it_runs(self) -> None:
        """Broken: two write one file, or a result is reported that nobody expects any more."""
        begun, gate = threading.Event(), threading.Event()

        def work() -> None:
            begun.set()
            gate.wait()
            self.seen.append("worked")

        job = self.thread.submit(work, lambda _error: self.seen.append("told"))
        begun.wait()
        gate.set()
        job.withdraw()  # returns when the work is over
        self.assertEqual(self.seen, ["worked"])
        self.thread.submit(lambda: None, self.seen.append)
        self.turn_until(2)
        self.assertEqual(self.seen, ["worked", None])

    def test_after_the_stop(self) -> None:
        """Broken: a late request starts a thread that keeps the process alive."""
        self.thread.submit(lambda: self.seen.append("worked"), self.seen.append)
        self.thread.stop()
        self.assertEqual(self.seen, ["worked"])
        self.thread.submit(lambda: self.seen.append("late"), self.seen.append).withdraw()
        self.reactor.turn()
        self.assertEqual((self.seen, vars(self.thread._thread)["thread"]), (["worked"], None))

    def test_abandoned_work(self) -> None:
        """If this failed, a stop would wait for all queued removals."""
        begun = threading.Event()

        def work() -> None:
            begun.set()
            while not self.thread._stopped:
                time.sleep(0.001)
            self.seen.append("first")

        self.thread.submit(work, self.seen.append)
        self.thread.submit(lambda: self.seen.append("second"), self.seen.append)
        begun.wait()
        self.thread.abandon()
        self.assertEqual(self.seen, ["first"])
