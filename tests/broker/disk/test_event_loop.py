"""The event loop waits for the disk only in the places that are listed here."""

import sys
from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.deleted_files import LARGE_BYTES
from nebula.broker.disk.sync_modes import LATEST, SLOW_FLUSH_S
from nebula.broker.disk.system import FileCalls
from nebula.broker.process.stalls import stack_of
from nebula.testing.history.transactions import RecordedTransactions
from tests.broker.coordinators.test_transaction_costs import WIDE, Producer
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.files import SimulatedFiles
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.transactors import TOPIC
from tests.support.simulator.file_system import Inode
from tests.support.simulator.kinds import WORLDS
from tests.support.tiers import in_tier

TIER = "quick"
ALSO_TESTS = ("storage", "broker/replicas")

STARTS_AND_STOPS = {
    "NebulaNode.begin": "the node serves nothing yet",
    "NebulaNode._stop": "the node has handed over its leaderships",
    "ClusterMembership._open_controller": "the node leads nothing yet",
    "ClusterMembership._reopen": "a start opens its replicas in slices",
}
"""The only places that may sync the whole file system."""
SYNC_ROUNDS = {
    "GroupCommit.request": "small rounds run in place while the disk is quick",
    "GroupCommit._synced": "the next of these rounds",
    "FastPath._run": "the fast path's rounds, within the group commit's limits",
}
SMALL_AND_RARE = {
    "Identity.save": "when the node joins, or the cluster's level rises",
    "BallotJournal.add_copy": "once, when the cluster's level allows the second file",
    "BallotJournal.compact": "after thousands of elections",
    "Controller.compact": "the controller's snapshot, after many commands",
    "NebulaLog.reset": "a follower is behind the start of the leader's log",
    "NebulaLog.truncate": "the conflicting tail begins in an earlier segment",
    "NebulaLog.note_corruption": "the quarantine must be durable before anything else",
    "NebulaLog._release_quarantine": "a repaired or returning replica has caught up",
    "NebulaLog.open": "a repaired, returning or half-made replica is recovered",
    "ReplicaFiles.open": "the mark of a returning replica is cleared",
    "Replicas.give_up": "a corrupt replica is closed",
    "Descriptors._park_one": "the process has no descriptors left",
    "Space._release": "a full disk needs the ballast's space at once, for the next ballot",
    "Space.hold": "the ballast returns after a full disk",
}
BOUNDED_CALLS = {
    "open": "a new segment, or a file without a descriptor",
    "close": "frees no large file; see `DeletedFiles`",
    "unlink": "likewise",
    "replace": "likewise",
    "ftruncate": "gives up reserved space or a failed write, but no large amount of records",
    "posix_fallocate": "reserves one segment, and writes no data",
    "pwritev": "into the page cache",
    "pread": "from the page cache; see `ReadAhead`",
    **dict.fromkeys(("dup", "fstat", "stat", "statvfs", "exists", "isdir"), "one inode or the superblock"),
}
"""The calls that the event loop may make anywhere."""
DIRECTORY_WORK = {
    "NebulaNode.__init__": "the node serves nothing yet",
    "NodeLayout.replicas": "a start lists its replicas",
    "ReplicaFiles.groups": "one listing after a start, a reassignment or a snapshot of the controller",
}
"""The places beside those above that may list, create or remove directories."""
FILE_TIMES = {
    "keeping_modified_time": "an election, new voters or a roll; in a thread it could backdate a later append",
}
"""The only place that may set a file's time. It changes one inode, and never for records or transaction markers."""
CALLS = [name for name in vars(FileCalls) if name[0] != "_" and "sync" not in name] + ["exists", "isdir", "rmtree"]


def loop_stack(files):
    """The running functions of Nebula; None unless the reactor's thread calls."""
    process = files._spend.__self__.process
    if process is not None and process._thread is None:
        return tuple(name.partition(".")[2] for name in stack_of(sys._getframe()))


def freed_bytes(files, call, args):
    """The bytes of a file whose pages and blocks this call is about to free."""
    if call == "ftruncate":
        return len(files._inode(args[0]).seen[args[1] :].rstrip(b"\0"))
    if call not in ("close", "unlink", "replace"):
        return 0
    entry = files._opened(args[0]).entry if call == "close" else files._find(args[-1])
    if not isinstance(entry, Inode) or len(entry.seen) < LARGE_BYTES:
        return 0
    return len(entry.seen) if entry.links + sum(each.entry is entry for each in files._open.values()) == 1 else 0


class EventLoopTests(SynchronousTestCase):
    def setUp(self):
        self.syncs, sync = Counter(), SimulatedFiles._sync

        def recorded(files, opened):
            if (stack := loop_stack(files)) is not None:
                self.syncs[stack, sys._getframe(1).f_code.co_name == "_sync_all"] += 1
            sync(files, opened)

        self.patch(SimulatedFiles, "_sync", recorded)
        self.bulk_calls, self.freed_by_threads = set(), 0
        for name in CALLS:
            self.record(name, getattr(SimulatedFiles, name))

    def record(self, name, call):
        def recorded(files, *args, **options):
            is_large = freed_bytes(files, name, args) >= LARGE_BYTES
            if is_large or name not in BOUNDED_CALLS:
                if stack := loop_stack(files):
                    self.bulk_calls.add((name, stack))
                else:
                    self.freed_by_threads += is_large
            return call(files, *args, **options)

        self.patch(SimulatedFiles, name, recorded)

    def assert_bulk_calls_only_in(self, places):
        self.assertEqual(sorted(call for call in self.bulk_calls if not places.keys() & call[1]), [])

    def test_large_files_are_freed_by_threads(self):
        """If this failed, retention, compaction or the deletion of a topic would pause all partitions of a node."""
        with Scene() as scene:
            self.bulk_calls.clear()
            for name, value in ("retention.bytes", "1"), ("cleanup.policy", "compact"):
                self.freed_by_threads = 0
                scene.do(scene.admin.create_topic(name, 1, 3, {"segment.bytes": str(LARGE_BYTES), name: value}))
                for _ in range(5):
                    scene.do(scene.admin.publish(name, b"k", b"v" * LARGE_BYTES))
                scene.wait("segments are freed", lambda: self.freed_by_threads >= 9)
                scene.do(scene.admin.delete_topic(name))
                scene.run_for(3.0)
            self.assert_bulk_calls_only_in(DIRECTORY_WORK)

    def test_a_slow_disk_is_never_synced_in_place(self):
        """If this failed, a new topic, a checkpoint or a new segment would pause all partitions of a node."""
        with Scene() as scene:
            topic = scene.create("t", 2, segment_bytes="1024")
            for member in scene.members.values():
                member.machine.files.latency_s = 4 * SLOW_FLUSH_S
            for _ in range(2 * LATEST):
                scene.publish(topic, 1, 0)
            self.syncs.clear()
            scene.publish(scene.create("u", 12), 1, 0)
            scene.publish(topic, 20, 0)
            scene.run_for(3.0)
            self.assertGreater(scene.members["n1"].node.drain.journal.checkpoints, 0)
            allowed = {"Drain._sync_ballots", "Controller.compact"}
            self.assertEqual([stack for stack, _is_whole in self.syncs if allowed.isdisjoint(stack)], [])
            self.assert_bulk_calls_only_in(STARTS_AND_STOPS | DIRECTORY_WORK)

    def test_appends_set_no_file_time(self):
        """If this failed, each batch or each transaction would cost every replica two more system calls."""
        self.patch(reactor, "WITH_FAST_PATH", 0.0)
        with Scene() as scene:
            scene.do(scene.admin.create_topic(TOPIC, WIDE, 3))
            scene.heal()
            producer = Producer(scene, "p", False, RecordedTransactions())
            scene.do(producer._take_over(), producer.transact(together=False))
            self.bulk_calls.clear()
            scene.do(producer.transact(together=False))
            self.assert_bulk_calls_only_in({})

    @in_tier("gate")
    def test_faults_reach_only_the_listed_calls(self):
        """If this failed, some ordinary event would make all partitions of a node wait for the disk."""
        for kind, seed in ("whole nodes", 1), ("queues of whole nodes", 3), ("busy nodes with slow disks", 2):
            WORLDS[kind](seed).run()
        for stack, is_whole in self.syncs:
            allowed = STARTS_AND_STOPS if is_whole else STARTS_AND_STOPS | SYNC_ROUNDS | SMALL_AND_RARE
            self.assertTrue(allowed.keys() & stack, " > ".join(stack))
        self.assert_bulk_calls_only_in(STARTS_AND_STOPS | SMALL_AND_RARE | DIRECTORY_WORK | FILE_TIMES)
        self.assertTrue(any(SYNC_ROUNDS.keys() & stack for stack, _is_whole in self.syncs))
