"""The data directory itself."""

import errno
import os
import stat
from random import Random
from typing import Any, cast

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.disk.system import FileCalls
from nebula.broker.node import NebulaNode
from nebula.broker.settings import NodeSettings
from nebula.model import StartRefused
from tests.broker.disk.test_commit import CalledReactor
from tests.support.simulator.clock import SimulatedClock
from tests.support.simulator.cluster.files import SimulatedFiles
from tests.support.simulator.cluster.machine import Machine
from tests.support.simulator.cluster.network import SimulatedNetwork

TIER = "quick"


class FailingFiles:
    """Files of which one call fails, as on a disk with a bad block."""

    def __init__(self, files: SimulatedFiles, calls: int) -> None:
        self._files = files
        self.left = calls
        """Calls that go well before."""

    def __getattr__(self, name: str) -> Any:
        call = getattr(self._files, name)

        def tried(*args: Any, **more: Any) -> Any:
            self.left -= 1
            if self.left == -1:
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            return call(*args, **more)

        return tried


class FailingStartTests(SynchronousTestCase):
    """A node on a simulated machine, whose disk fails."""

    def start(self, calls: int) -> tuple[int, str]:
        """Start and kill the node. Returns how many calls were left, and why it did not start."""
        process = self.machine.boot()
        files = FailingFiles(self.machine.files, calls)
        process.files = cast(FileCalls, files)
        try:
            NebulaNode(NodeSettings(node="n1", data_dir="/d"), process.reactor, process).begin()
        except StartRefused as refused:
            return files.left, str(refused)
        finally:
            self.machine.kill()
        return files.left, ""

    def test_each_call(self) -> None:
        """If this failed, a node on a failing disk would end with a traceback, and not say what to look at."""
        self.machine = Machine(SimulatedNetwork(SimulatedClock(), Random(1)), "127.0.0.1", Random(1))
        many = 1 << 20
        calls = many - self.start(many)[0]
        said = [self.start(number)[1] for number in range(calls)]
        self.assertGreater(sum("NEB-1301" in text and "Input/output error" in text for text in said), 5)
        self.assertEqual([text for text in said if text and not text.startswith("NEB-")], [])


class DataDirectoryTests(SynchronousTestCase):
    """One that does not exist yet."""

    def test_nobody_else_may_look(self) -> None:
        """If this failed, other users of the machine could list the names of topics."""
        path = self.mktemp()
        data = DataDirectory(path, 0, CalledReactor(), self.fail)
        self.addCleanup(data.release)
        self.addCleanup(data.stop)
        self.assertEqual(stat.S_IMODE(os.stat(path).st_mode), 0o700)
