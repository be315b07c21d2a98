"""One I/O error at each step of a node's ordinary work."""

import contextlib
import errno
from functools import partial
from itertools import count

from twisted.trial.unittest import SynchronousTestCase

from nebula.storage.journal import JournalSettings
from tests.broker.replicas.test_acknowledgement import append
from tests.storage.world import StoppableDisk
from tests.support.simulator.host import ManualHost

TIER = "quick"


class FailingDiskTests(SynchronousTestCase):
    def steps(self, node):
        """Yields after each step of an election, writes with and without the journal, checkpoints and a deletion."""
        replica = node.open(1, 200)
        for sequence in range(3):
            for step in (
                partial(append, replica, sequence),
                node.run,
                node.drain.tick,
                partial(node.replicas.checkpoint, 0),
            ):
                yield
                step()
                node.now += 0.3
        yield
        node.replicas.delete(1)

    def test_no_error_of_a_write_or_sync_is_ignored(self):
        """If this failed, a node would go on acknowledging records on a disk that has failed."""
        for number in count():
            disk, kinds = StoppableDisk(), []
            node = ManualHost(disk, journal=JournalSettings(initial_bytes=32 << 10, min_age_s=0.0, age_per_log_s=0.0))

            def fail_once(kind, kinds=kinds, number=number):
                if "read" not in kind:
                    kinds.append(kind)
                    if len(kinds) == number + 1:
                        raise OSError(errno.EIO, "failed")

            disk.fail = fail_once
            with contextlib.suppress(OSError):  # `ManualHost` raises the errors that end a node
                for _ in self.steps(node):
                    if node.failures:
                        break
                if len(kinds) <= number:
                    break
                self.assertTrue(node.failures, kinds[: number + 1])
        self.assertGreater(number, 20)
