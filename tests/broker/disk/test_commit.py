"""Group commit: how many syncs, on which thread, and what a failure ends."""

import os
import threading
from collections.abc import Callable
from queue import SimpleQueue
from types import SimpleNamespace
from typing import cast

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.commit import GroupCommit
from nebula.broker.disk.sync_modes import LATEST, LOCAL_FLUSH_MEMORY, LONG_S, QUICK_S, SLOW_DISK_PENALTY_S, SLOW_FLUSH_S
from nebula.broker.disk.system import SYSTEM, System
from nebula.broker.process.jobs import WorkThread
from nebula.model import DiskFailed

TIER = "quick"


class CalledReactor:
    """As much of a reactor as GroupCommit uses."""

    def __init__(self) -> None:
        self.calls: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self.callFromThread = self.calls.put

    def turn(self) -> None:
        """Wait for a thread, as a reactor would."""
        self.calls.get(timeout=10)()


class CountingFile:
    """A file without a descriptor, as a simulated one: sync is its own."""

    def __init__(self, act: Callable[[], object] = lambda: None) -> None:
        self.syncs: list[str] = []
        self.act = act

    def fileno(self) -> int:
        return -1

    def sync(self) -> None:
        self.syncs.append(threading.current_thread().name)
        self.act()


class CommitTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = CalledReactor()
        self.commit = GroupCommit(self.reactor, inline_bytes=1000)
        self.addCleanup(self.commit.stop)
        self.results: list[BaseException | None] = []

    def test_small_round_is_inline(self) -> None:
        """Broken: every small write pays for waking a thread."""
        file = CountingFile()
        self.commit.request([file, file], 10, self.results.append)
        self.assertEqual(self.results, [None])
        self.assertEqual(file.syncs, [threading.current_thread().name])
        self.assertTrue(self.reactor.calls.empty())

    def test_large_round_on_thread(self) -> None:
        """Broken: a big fdatasync stops the reactor."""
        file = CountingFile()
        self.commit.request([file], 1000, self.results.append)
        self.assertEqual(self.results, [])
        self.reactor.turn()
        self.assertEqual((self.results, file.syncs), ([None], ["nebula-commit"]))

    def test_many_files_on_thread(self) -> None:
        """Broken: the reactor waits for as many fdatasyncs as there are partitions."""
        files = [CountingFile() for _ in range(3)]
        self.commit.request(files, 3, self.results.append)
        self.assertEqual([file.syncs for file in files], [[threading.current_thread().name]] * 3)
        many = [CountingFile() for _ in range(30)]
        self.commit.request(many, 3, self.results.append)
        self.reactor.turn()
        self.assertEqual([file.syncs for file in many], [["nebula-commit"]] * 30)

    def test_requests_meanwhile_share_the_next_round(self) -> None:
        """Broken: under load there is one fdatasync per request instead of one per round."""
        gate = threading.Event()
        self.addCleanup(gate.set)
        slow, other = CountingFile(lambda: gate.wait(10)), CountingFile()
        self.commit.request([slow], 5000, self.results.append)
        for _ in range(20):
            self.commit.request([other], 500, self.results.append)
        self.assertEqual((self.results, other.syncs), ([], []))
        gate.set()
        self.reactor.turn()
        self.assertEqual(self.results, [None])
        self.reactor.turn()
        self.assertEqual((len(self.results), len(other.syncs), self.commit.rounds), (21, 1, 2))

    def test_slow_disk_leaves_the_reactor(self) -> None:
        """Broken: small syncs on a disk that has become slow go on stopping the reactor."""
        file = CountingFile()
        for _ in range(LATEST - 2):
            self.commit.modes.observe(2 * SLOW_FLUSH_S, 1, 100)
        self.assertTrue(self.commit.modes.is_quick(1, 1), "a few slow rounds are no slow disk")
        self.commit.modes.observe(SLOW_FLUSH_S, 1, 100)
        self.commit.request([file], 1, self.results.append)
        self.reactor.turn()
        self.assertEqual(file.syncs, ["nebula-commit"])
        while not self.commit.modes.is_quick(1, 1):
            self.commit.request([file], 1, self.results.append)
            self.reactor.turn()
        self.commit.request([file], 1, self.results.append)
        self.assertNotEqual(file.syncs[-1], "nebula-commit")

    def test_a_disk_that_hesitates_now_and_then(self) -> None:
        """If this failed, the node would stand still at every hiccup of its disk,
        and lose all that it leads (scenario 22)."""
        system = SimpleNamespace(**{name: getattr(SYSTEM, name) for name in dir(SYSTEM) if name[0] != "_"})
        now = [1000.0]
        system.monotonic = lambda: now[0]
        commit = GroupCommit(self.reactor, inline_bytes=1000, system=cast(System, system))
        self.addCleanup(commit.stop)
        file = CountingFile()
        hiccup = CountingFile(lambda: now.append(now.pop() + LONG_S * 2))
        commit.request([hiccup], 1, self.results.append)
        self.assertNotEqual(hiccup.syncs, ["nebula-commit"])
        commit.request([file], 1, self.results.append)
        self.reactor.turn()
        now[0] += SLOW_DISK_PENALTY_S
        commit.request([file], 1, self.results.append)
        self.assertEqual([name == "nebula-commit" for name in file.syncs], [True, False])

    def test_a_busy_local_disk_gets_no_overlapped_syncs(self) -> None:
        """Broken: each checkpoint moves the syncs to a thread, or a disk that has become slow never does."""
        overlaps = []
        for seconds in [0.0002] + [0.002] * LOCAL_FLUSH_MEMORY:
            self.commit.synced_in_place([(seconds, 1)], None)
            overlaps.append(self.commit.in_place()[3])
        self.assertEqual(overlaps, [False] * LOCAL_FLUSH_MEMORY + [True])

    def test_slow_bulk_rounds_between_quick_flushes(self) -> None:
        """Broken: beside a light producer, the event loop waits for the bulk data of a disk with little bandwidth."""
        commit = GroupCommit(self.reactor)
        for bulk_s, is_in_place in (3 * QUICK_S, False), (QUICK_S / 3, True):
            for seconds, nbytes in [(bulk_s, 1 << 20), (0.0002, 100), (0.0002, 100)] * LATEST:
                commit.synced_in_place([(seconds, 1)], None, nbytes)
            files, max_bytes, *_others = commit.in_place()
            self.assertEqual((files > 0, max_bytes > 1 << 20), (True, is_in_place))

    def test_quick_bulk_rounds_end_the_slow_mode(self) -> None:
        """Broken: a node that has only large writes stays on the thread after its disk has recovered."""
        commit = GroupCommit(self.reactor)
        commit.synced_in_place([(SLOW_FLUSH_S, LATEST)], None)
        self.assertEqual(commit.in_place()[0], 0)
        commit.synced_in_place([(SLOW_FLUSH_S / 2, LATEST)], None, LATEST << 20)
        self.assertGreater(commit.in_place()[0], 0)

    def test_failure_is_final(self) -> None:
        """Broken: a second fdatasync after a failed one "succeeds",
        and lost bytes are acknowledged (durability rule 3)."""
        error = OSError(5, "EIO")

        def fail() -> None:
            raise error

        bad, good = CountingFile(fail), CountingFile()
        self.commit.request([bad, good], 1, self.results.append)
        self.commit.request([bad], 1, self.results.append)
        self.commit.request([good], 5000, self.results.append)
        self.assertEqual(self.results, [error] * 3)
        self.assertEqual((len(bad.syncs), good.syncs, self.commit.failed), (1, [], error))

    def test_failure_on_thread_fails_the_waiting(self) -> None:
        """Broken: requests that waited behind a failed round are synced or never answered."""
        gate = threading.Event()
        self.addCleanup(gate.set)

        def fail() -> None:
            gate.wait(10)
            raise OSError(28, "ENOSPC")

        waiting = CountingFile()
        self.commit.request([CountingFile(fail)], 5000, self.results.append)
        self.commit.request([waiting], 1, self.results.append)
        gate.set()
        self.reactor.turn()
        self.assertEqual([type(result) for result in self.results], [OSError, OSError])
        self.assertEqual(waiting.syncs, [])

    def test_request_from_done(self) -> None:
        """Broken: a request made by an answer recurses, overtakes, or is forgotten."""
        file, order = CountingFile(), []

        def again(error: BaseException | None) -> None:
            self.commit.request([file], 1, lambda _: order.append("second"))
            order.append("first")

        self.commit.request([file], 1, again)
        self.assertEqual((order, len(file.syncs)), (["first", "second"], 2))

    def test_raising_done_harms_no_other(self) -> None:
        """Broken: one partition's bug loses another's acknowledgement."""

        def bug(error: BaseException | None) -> None:
            raise ZeroDivisionError

        self.commit.request([CountingFile()], 5000, bug)
        self.reactor.turn()
        self.commit.request([CountingFile()], 1, self.results.append)
        self.assertEqual(self.results, [None])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_no_files_wait_for_the_round_before(self) -> None:
        """Broken: a request whose files are in the round under way is answered before they are on disk."""
        gate = threading.Event()
        self.addCleanup(gate.set)
        self.commit.request([CountingFile(lambda: gate.wait(10))], 5000, self.results.append)
        self.commit.request([], 0, self.results.append)
        self.assertEqual(self.results, [])
        gate.set()
        self.reactor.turn()
        self.assertEqual(self.results, [None, None])

    def test_stop_finishes_and_refuses(self) -> None:
        """Broken: stopping leaves requests unanswered, or a thread behind."""
        self.commit.request([CountingFile()], 5000, self.results.append)
        self.commit.request([CountingFile()], 5000, self.results.append)
        worker = self.commit._thread
        assert isinstance(worker, WorkThread) and worker.thread is not None
        thread = worker.thread
        self.commit.stop()
        self.assertFalse(thread.is_alive())
        self.assertEqual(self.results, [None, None])
        self.commit.request([CountingFile()], 1, self.results.append)
        self.assertIsInstance(self.results[-1], DiskFailed)

    def test_file_closed_while_it_waits(self) -> None:
        """Broken: a rolled segment closed behind its request is synced by a descriptor that is somebody else's."""
        synced: list[tuple[int, int]] = []

        def sync(fd: int) -> None:
            stat = os.fstat(fd)
            synced.append((stat.st_dev, stat.st_ino))

        commit = GroupCommit(self.reactor, sync, inline_bytes=0)
        self.addCleanup(commit.stop)
        gate = threading.Event()
        self.addCleanup(gate.set)
        path = self.mktemp()
        with open(path, "wb") as file:
            commit.request([CountingFile(lambda: gate.wait(10))], 1, self.results.append)
            commit.request([_Numbered(file.fileno())], 1, self.results.append)
            expected = os.stat(path)
        gate.set()
        self.reactor.turn()
        self.reactor.turn()
        self.assertEqual((self.results, synced), ([None, None], [(expected.st_dev, expected.st_ino)]))


class _Numbered:
    """A file that has nothing but a descriptor."""

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def fileno(self) -> int:
        return self.fd

    def sync(self) -> None:
        raise AssertionError("must be synced by its descriptor")
