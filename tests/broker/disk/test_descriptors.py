"""Descriptors: more files than there are descriptors for, and nothing is lost by it."""

import errno
import gc
import os
import resource
import threading

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk import files as disk
from nebula.broker.disk.commit import GroupCommit
from nebula.broker.disk.descriptors import MIN_OPEN_FILES, Descriptors, default_open_files, max_open_files
from nebula.broker.disk.files import RealDisk, RealFile
from nebula.model import StartRefused
from nebula.storage.disk import PARKED, Directory
from tests.broker.disk.test_commit import CalledReactor, CountingFile
from tests.support.tiers import in_tier

TIER = "quick"

MANY = 3 * MIN_OPEN_FILES


class DescriptorTests(SynchronousTestCase):
    """A disk whose logs may have sixteen descriptors."""

    def setUp(self) -> None:
        self.disk = RealDisk(Descriptors(MIN_OPEN_FILES))
        self.root = self.mktemp()
        self.disk.makedirs(self.root)
        self.synced: list[int] = []
        real = os.fdatasync

        def fdatasync(fd: int) -> None:
            self.synced.append(fd)
            real(fd)

        self.patch(os, "fdatasync", fdatasync)

    def open(self, number: int) -> RealFile:
        file = self.disk.open(os.path.join(self.root, str(number)), create=True, kept=True)
        self.addCleanup(file.close)
        return file

    def settle(self, files: list[RealFile]) -> None:
        """As after a sync round over them."""
        for file in files:
            file.sync()

    def parked(self, files: list[RealFile]) -> list[RealFile]:
        return [file for file in files if file._fd == PARKED]

    def test_more_files_than_descriptors(self) -> None:
        """Broken: a node with more partitions than descriptors ends,
        or writes one partition's records to another's file."""
        files = [self.open(number) for number in range(MANY)]
        for turn in range(3):
            for number, file in enumerate(files):
                file.pwritev([b"%04d" % number], 4 * turn)
                self.assertLessEqual(len(self.disk.descriptors), MIN_OPEN_FILES)
            self.settle(files)
        self.assertEqual(len(self.parked(files)), MANY - MIN_OPEN_FILES)
        self.assertEqual([file.pread(99, 0) for file in files], [b"%04d" % number * 3 for number in range(MANY)])
        self.assertEqual([file.size() for file in files], [12] * MANY)
        self.assertGreater(self.disk.descriptors.reopened, MANY)

    def test_what_is_in_use_stays(self) -> None:
        """Broken: the file of a busy partition is closed and opened for every publish, because others are read once."""
        busy = self.open(0)
        for number in range(1, 5 * MANY):
            busy.pwritev([b"x"], 0)
            busy.sync()
            self.open(number)
        self.assertGreaterEqual(busy.fileno(), 0)
        self.assertEqual(self.disk.descriptors.reopened, 0)

    def test_no_write_is_left_unsynced(self) -> None:
        """Broken: a write's error is told to a descriptor that nobody has any more, and the write counts as durable."""
        files = [self.open(number) for number in range(MANY)]
        for file in files:
            file.pwritev([b"x"], 0)
        self.assertEqual(len(self.synced), MANY - MIN_OPEN_FILES)
        self.assertEqual([file.clean for file in self.parked(files)], [True] * (MANY - MIN_OPEN_FILES))

    def test_writes_of_the_fast_path(self) -> None:
        """If this failed, a file would lose its descriptor unsynced,
        because its writes were reported only when it was detached."""
        file = self.open(0)
        file.detach = lambda: setattr(file, "clean", False)
        for number in range(1, MANY):
            self.open(number)
        self.assertEqual((self.parked([file]), len(self.synced)), ([file], 1))

    def test_a_failed_sync_is_told(self) -> None:
        """Broken: the disk fails while a descriptor is taken away, and the node goes on as if nothing had happened."""

        def fails(fd: int) -> None:
            raise OSError(errno.EIO, "bad block")

        self.patch(os, "fdatasync", fails)
        files = [self.open(number) for number in range(MIN_OPEN_FILES)]
        for file in files:
            file.pwritev([b"x"], 0)
        self.assertRaises(OSError, self.open, MIN_OPEN_FILES)
        self.assertEqual(self.parked(files), [])

    def test_under_a_sync_round(self) -> None:
        """Broken: a file is closed while its partition's acknowledgement waits for its fdatasync,
        which fails or syncs another."""
        reactor, gate = CalledReactor(), threading.Event()
        self.addCleanup(gate.set)
        inodes: list[int] = []

        def slow(fd: int) -> None:
            gate.wait(10)
            inodes.append(os.fstat(fd).st_ino)

        group = GroupCommit(reactor, sync=slow, inline_bytes=0)
        self.addCleanup(group.stop)
        file, results = self.open(0), list[BaseException | None]()
        file.pwritev([b"x"], 0)
        group.request([file], 1, results.append)
        others = [self.open(number) for number in range(1, MANY)]
        self.assertIn(file, self.parked([file, *others]))
        gate.set()
        reactor.turn()
        self.assertEqual((results, inodes), ([None], [os.stat(file.path).st_ino]))

    def test_a_parked_file_needs_no_sync(self) -> None:
        """Broken: a round waits for a file that was synced when its descriptor was taken, or fails for want of one."""
        group = GroupCommit(CalledReactor())
        self.addCleanup(group.stop)
        files, results = [self.open(number) for number in range(MANY)], list[BaseException | None]()
        for file in files:
            file.pwritev([b"x"], 0)
        parked, before = self.parked(files), self.disk.descriptors.reopened
        os.unlink(parked[0].path)  # a segment may be gone by then
        group.request(parked, 1, results.append)
        self.assertEqual((results, self.disk.descriptors.reopened), ([None], before))

    def test_a_round_that_may_duplicate_no_more(self) -> None:
        """Broken: a round over many files uses up all descriptors, and whatever is opened next ends the node."""
        synced: list[int] = []
        group = GroupCommit(CalledReactor(), sync=lambda fd: synced.append(os.fstat(fd).st_ino), duplicates=2)
        self.addCleanup(group.stop)
        files, results = [self.open(number) for number in range(5)], list[BaseException | None]()
        gc.collect()  # what earlier tests have left open must not be closed in between
        before = len(os.listdir("/proc/self/fd"))
        group._busy = True  # another round is under way
        group.request(files, 1, results.append)
        self.assertEqual(len(os.listdir("/proc/self/fd")) - before, 2)
        group._busy = False
        group._run_rounds()
        self.assertEqual(results, [None])
        self.assertEqual(sorted(synced), sorted(os.stat(file.path).st_ino for file in files))

    def test_no_descriptor_is_left(self) -> None:
        """Broken: one moment without a free descriptor ends the node, though its files are whole."""

        def none_left(fd: int) -> int:
            raise OSError(errno.EMFILE, "too many open files")

        group = GroupCommit(CalledReactor())
        self.addCleanup(group.stop)
        file, results = self.open(0), list[BaseException | None]()
        self.patch(os, "dup", none_left)
        group.request([file], 1, results.append)
        self.assertEqual(results, [None])
        opened, tries = os.open, [errno.EMFILE, errno.ENFILE]

        def sometimes(path: str, flags: int, mode: int = 0) -> int:
            if tries:
                raise OSError(tries.pop(), "too many open files")
            return opened(path, flags, mode)

        self.open(1), self.open(2)
        self.patch(os, "open", sometimes)
        self.assertGreaterEqual(self.open(3).fileno(), 0)

    def test_files_that_are_open_for_a_moment(self) -> None:
        """If this failed, many connections could end a node: "too many open files" was taken for a dead disk."""
        self.settle([self.open(number) for number in range(4)])
        path, opened, tries = os.path.join(self.root, "small"), os.open, [0]

        def one_too_many(path: str, flags: int, mode: int = 0) -> int:
            if tries[0]:
                tries[0] -= 1
                raise OSError(errno.EMFILE, "too many open files")
            return opened(path, flags, mode)

        self.patch(os, "open", one_too_many)
        self.patch(disk, "PAUSE_S", 0)

        def work() -> None:
            for step in (
                lambda: self.disk.replace_file(path, b"content"),
                lambda: self.disk.sync_dir(self.root),
                lambda: self.disk.open(path).close(),
                lambda: self.assertEqual(self.disk.read_file(path), b"content"),
            ):
                tries[0] = 1
                step()
                self.assertEqual(tries, [0])

        work()
        self.assertEqual(len(self.disk.descriptors), 0, "each took one from a log")
        thread = threading.Thread(target=work)  # there it can only wait
        thread.start()
        thread.join()
        self.assertEqual(self.disk.read_file(path), b"content")

    def test_no_descriptor_is_left_for_the_disk(self) -> None:
        """If this failed, whoever opened many connections and then deleted a topic could end a node:
        its disk counted as failed."""
        path = os.path.join(self.root, "topic", "0")
        self.disk.makedirs(path)
        self.disk.descriptors.fill_reserve()
        self.addCleanup(self.disk.descriptors.release_reserve)
        self.use_up()
        self.assertEqual(self.disk.listdir(path), [])
        self.disk.replace_file(os.path.join(path, "start"), b"content")
        self.disk.rmtree(os.path.dirname(path))
        self.assertEqual(self.disk.listdir(self.root), [])
        self.open(0)

    @in_tier("gate")
    def test_no_descriptor_is_left_for_a_sync_round(self) -> None:
        """If this failed, a node whose first large sync round came when connections had taken all
        descriptors would end."""
        reactor, results = CalledReactor(), list[BaseException | None]()
        group = GroupCommit(reactor, inline_bytes=0)
        self.addCleanup(group.stop)
        self.use_up()
        group.request([CountingFile()], 1, results.append)
        reactor.turn()
        self.assertEqual(results, [None])

    def test_no_descriptor_is_left_for_a_directory(self) -> None:
        """Broken: where connections have taken all descriptors, a new segment ends the node,
        though nothing of it failed to sync."""
        reactor, results = CalledReactor(), list[BaseException | None]()
        group = GroupCommit(reactor)
        self.addCleanup(group.stop)
        opened, tries = os.open, [5]

        def later(path: str, flags: int, mode: int = 0) -> int:
            if tries[0]:
                tries[0] -= 1
                raise OSError(errno.EMFILE, "too many open files")
            return opened(path, flags, mode)

        self.patch(disk, "TRIES", 0)
        self.patch(os, "open", later)
        group.request([Directory(self.disk, self.root)], 1, results.append)
        self.assertEqual(results, [], "nothing was synced yet")
        reactor.turn()
        self.assertEqual((results, group.failed, tries), ([None], None, [0]))

    def use_up(self) -> None:
        """Open files until this process may open no more."""
        gc.collect()  # or a later collection makes room
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        self.addCleanup(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(map(int, os.listdir("/proc/self/fd"))) + 1, hard))
        try:
            while True:
                self.addCleanup(os.close, os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            self.assertEqual(error.errno, errno.EMFILE)

    def test_another_file_under_its_name(self) -> None:
        """Broken: a file that was replaced is written to as if it were the old one."""
        files = [self.open(number) for number in range(MANY)]
        (gone, *_) = self.parked(files)
        os.rename(self.open(MANY).path, gone.path)
        self.assertEqual(self.assertRaises(OSError, gone.pread, 1, 0).errno, errno.ESTALE)

    def test_closed_for_good(self) -> None:
        """Broken: a partition that was deleted opens its file again."""
        files = [self.open(number) for number in range(MANY)]
        for file in files:
            file.close()
            self.assertEqual(self.assertRaises(OSError, file.pwritev, [b"x"], 0).errno, errno.EBADF)
        self.assertEqual(len(self.disk.descriptors), 0)

    def test_what_may_be_asked_for(self) -> None:
        """Broken: a node starts with more files than it may open, and ends at some moment under load."""
        self.assertEqual(
            (max_open_files(0, 512), max_open_files(300, 512), default_open_files(8)), (256, 300, MIN_OPEN_FILES)
        )
        for asked in (MIN_OPEN_FILES - 1, 400):
            self.assertIn("ulimit", str(self.assertRaises(StartRefused, max_open_files, asked, 512)))
