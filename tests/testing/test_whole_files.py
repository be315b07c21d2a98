"""Simulated files behave like Linux's for the calls that nodes make, and lose unsynced data in a power cut."""

import errno
import os
import random
import shutil
import tempfile
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.cluster import DATA, SimulatedCluster
from tests.support.simulator.cluster.files import SimulatedFiles
from tests.support.tiers import in_tier

TIER = "quick"

NAMES = st.sampled_from(["a", "b", "d/a", "d/b", "e/a"])
FLAGS = st.sampled_from(
    [os.O_RDWR | flags for flags in (0, os.O_CREAT, os.O_CREAT, os.O_CREAT | os.O_EXCL, os.O_CREAT | os.O_TRUNC)]
)
WHICH = st.integers(0, 3)
SIZES = st.integers(0, 2000)
CALLS = st.one_of(
    st.tuples(st.just("open"), NAMES, FLAGS),
    st.tuples(st.just("pwritev"), WHICH, SIZES, SIZES),
    st.tuples(st.just("pread"), WHICH, SIZES, SIZES),
    st.tuples(st.just("ftruncate"), WHICH, SIZES),
    st.tuples(st.just("posix_fallocate"), WHICH, st.just(0), st.integers(1, 2000)),
    st.tuples(st.sampled_from(["close", "dup", "fsync"]), WHICH),
    st.tuples(st.just("replace"), NAMES, NAMES),
    st.tuples(st.just("unlink"), NAMES),
    st.tuples(st.sampled_from(["listdir", "makedirs"]), st.sampled_from(["d", "e", "d/f"])),
)


class Caller:
    """Makes the same calls of one system: the paths are below `root`, and descriptors are counted from the first."""

    def __init__(self, system: Any, root: str) -> None:
        self._system = system
        self._root = root
        self._fds: list[int] = []

    def make(self, name: str, *args: Any) -> Any:
        """Make a call, and return its result or its error number."""
        call: Callable[..., Any] = getattr(self._system, name)
        try:
            if name in ("open", "replace", "unlink", "listdir", "makedirs"):
                paths = [f"{self._root}/{argument}" if isinstance(argument, str) else argument for argument in args]
                result = call(*paths)
            elif args[0] >= len(self._fds):
                return None
            else:
                fd = self._fds[args[0]]
                result = call(fd, [b"x" * args[1]], args[2]) if name == "pwritev" else call(fd, *args[1:])
        except OSError as error:
            return errno.errorcode[error.errno or 0]
        if name in ("open", "dup"):
            self._fds.append(result)
            return "a descriptor"
        return sorted(result) if name == "listdir" else result

    def end(self) -> None:
        """Close the open descriptors. A number may have been reused."""
        for fd in set(self._fds):
            try:
                self._system.close(fd)
            except OSError:
                continue


@in_tier("gate")
class LinuxTests(SynchronousTestCase):
    """Identical calls on Linux and on the simulated file system."""

    @settings(max_examples=150, deadline=None)
    @given(st.lists(CALLS, max_size=25))
    def test_the_same_answers(self, calls: list[tuple[Any, ...]]) -> None:
        """If this failed, the simulator would forgive a node what Linux does not, as the use of a closed file."""
        root = tempfile.mkdtemp()
        simulated = SimulatedFiles(random.Random(1))
        simulated.makedirs(root)
        local, remote = Caller(os, root), Caller(simulated, root)
        try:
            for call in calls:
                self.assertEqual(local.make(*call), remote.make(*call), call)
        finally:
            local.end()
            shutil.rmtree(root)


class PowerTests(SynchronousTestCase):
    """The state after a power cut."""

    def setUp(self) -> None:
        self.files = SimulatedFiles(random.Random(1))
        self.files.makedirs("/d")
        self.files.fsync(self.files.open("/", os.O_DIRECTORY))

    def write(self, path: str, data: bytes, sync: bool) -> None:
        fd = self.files.open(path, os.O_CREAT)
        self.files.pwritev(fd, [data], 0)
        if sync:
            self.files.fsync(fd)

    def left(self, path: str) -> set[bytes | None]:
        """Return a file's contents after each of several power cuts."""
        values: set[bytes | None] = set()
        for seed in range(20):
            self.setUp()
            self.files._rng = random.Random(seed)
            self.write(path, b"old", True)
            self.files.fsync(self.files.open("/d", os.O_DIRECTORY))
            self.write(path, b"new", False)
            self.write("/d/other", b"more", True)
            self.files.cut_power()
            fd = self.files.open(path, 0)
            values.add(self.files.pread(fd, 100, 0))
            values.add(None if not self.files.exists("/d/other") else b"other")
        return values

    def test_unsynced_data_may_be_lost(self) -> None:
        """If this failed, the simulator would keep unsynced data after a power cut, or lose synced data."""
        self.assertEqual(self.left("/d/a"), {b"old", b"new", b"other", None})

    def test_a_failed_sync_forgets(self) -> None:
        """If this failed, a node that tries a failed sync again would be forgiven:
        the second one succeeds and saves nothing."""
        self.write("/d/a", b"old", True)
        fd, other = self.files.open("/d/a", 0), self.files.open("/d/a", 0)
        self.files.pwritev(fd, [b"new"], 0)
        self.files.failing = True
        self.assertRaises(OSError, self.files.fsync, fd)
        self.files.failing = False
        self.files.fsync(fd)
        self.assertEqual(self.files.durable("/d"), [])
        self.files.fsync(self.files.open("/d", os.O_DIRECTORY))
        self.assertEqual(self.files.durable("/d"), [b"old"])
        self.assertRaises(OSError, self.files.fsync, other)

    def test_descriptors_run_out(self) -> None:
        """If this failed, no simulated node would ever meet EMFILE."""
        self.files.most = self.files.opened + 1
        fd = self.files.open("/d/a", os.O_CREAT)
        with self.assertRaises(OSError) as caught:
            self.files.open("/d/b", os.O_CREAT)
        self.assertEqual((caught.exception.errno, self.files.exists("/d/b")), (errno.EMFILE, False))
        self.files.close(fd)
        self.assertRaises(OSError, self.files.pread, fd, 1, 0)

    def test_only_synced_data_with_a_flipped_bit_counts_as_corrupted(self) -> None:
        """If this failed, bit rot anywhere on a disk would excuse an acknowledgement without a sync."""
        self.write("/d/a", b"first second", True)
        self.write("/d/b", b"unsynced", False)
        self.assertFalse(self.files.was_corrupted("/d", b"first"))
        self.files.flip("/d/a", 0, 0)
        self.files.flip("/d/b", 0, 0)
        corrupted = [data for data in (b"first", b"second", b"unsynced") if self.files.was_corrupted("/d", data)]
        self.assertEqual(corrupted, [b"first"])
        self.assertFalse(self.files.was_corrupted("/e", b"first"))
        self.assertEqual([self.files.has_flips(folder) for folder in ("/d", "/e")], [True, False])

    def test_synced_data_that_a_repair_sets_aside_counts_as_stored(self) -> None:
        """If this failed, a late acknowledgement of a record after a flipped bit would count as one without a sync."""
        cluster = SimpleNamespace(members={"n1": SimpleNamespace(disks={"i": self.files})})

        def has(value: bytes) -> bool:
            return SimulatedCluster._has(cluster, "n1", "i", "/d", value)

        self.write("/d/a", b"first", True)
        for folder in "/d/damaged", DATA:
            self.files.makedirs(folder, exist_ok=True)
        self.write("/d/damaged/b", b"second", True)
        self.write("/d/damaged/c", b"unsynced", False)
        for folder in "/", "/d", "/d/damaged":
            self.files.fsync(self.files.open(folder, os.O_RDONLY | os.O_DIRECTORY))
        self.assertFalse(has(b"second"))
        self.files.flip("/d/a", 0, 0)
        self.assertEqual([has(b"second"), has(b"unsynced")], [True, False])
