"""Disks that fail under real nodes: libfiu makes fdatasync return EIO (Debian: fiu-utils)."""

import os
import subprocess
from typing import Any

from confluent_kafka import Producer
from twisted.trial.unittest import SynchronousTestCase

from nebula.storage.journal_format import RING_START
from nebula.storage.layout import NodeLayout
from nebula.testing.processes import ProcessCluster, eventually
from tests.support.tools import need

TIER = "full"
NEEDS = ("fiu-run",)


class FailingSyncTests(SynchronousTestCase):
    """Three nodes."""

    def test_nobody_acknowledges_what_two_disks_did_not_take(self) -> None:
        """Broken: records are acknowledged that are in the page cache of two nodes and on the disk of one."""
        need("fiu-run")
        cluster = ProcessCluster(3)
        cluster.wrapper = ["fiu-run", "-x"]
        self.addCleanup(cluster.close)
        cluster.start()
        acked: list[bytes] = []
        failed: list[bytes] = []

        def delivered(error: Any, message: Any) -> None:
            (acked if error is None else failed).append(message.value())

        producer = Producer(
            {"bootstrap.servers": cluster.bootstrap, "message.timeout.ms": 6000, "linger.ms": 0, "log_level": 0}
        )
        producer.produce("t", b"before", partition=0, on_delivery=delivered)
        self.assertEqual((producer.flush(20), acked), (0, [b"before"]))
        victims = [cluster.leader_of("t", 0)]
        victims.append(next(name for name in cluster.names if name not in victims))
        journal = NodeLayout(cluster.data_dir(victims[0])).journal
        eventually("the journal is in use", lambda: os.path.exists(journal) and os.path.getsize(journal) > RING_START)
        for name in victims:
            pid = str(cluster.processes[name].pid)
            argv = ["fiu-ctrl", "-c", "enable name=posix/io/sync/fdatasync", pid]
            done = subprocess.run(argv, check=True, timeout=30, capture_output=True)
            self.assertEqual(done.stdout, b"")  # it complains there, and ends with 0 all the same
        for number in range(20):
            producer.produce("t", b"after %d" % number, partition=0, on_delivery=delivered)
        producer.flush(20)
        self.assertEqual((acked, len(failed)), ([b"before"], 20))
        for name in victims:
            eventually(f"the end of {name}", lambda: cluster.processes[name].poll() is not None)
            self.assertEqual(cluster.processes[name].returncode, 5)
            self.assertIn("NEB-1301", cluster.log(name))
        # Started again while the disk still fails: the replay cannot sync what lies in the page cache,
        # so the start is refused.
        cluster.wrapper = ["fiu-run", "-x", "-c", "enable name=posix/io/sync/fdatasync"]
        cluster.spawn(victims[0])
        self.assertEqual(cluster.processes[victims[0]].wait(60), 1)
        self.assertEqual(cluster.log(victims[0]).count("NEB-1301 "), 2)
