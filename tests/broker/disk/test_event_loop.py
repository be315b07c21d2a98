"""The event loop waits for the disk only in the places that are listed here."""

import sys
from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.commit import LATEST, SLOW_FLUSH_S
from nebula.broker.process.stalls import stack_of
from tests.support.simulator.cluster.files import SimulatedFiles
from tests.support.simulator.cluster.scene import Scene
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
    "Space.hold": "the ballast returns after a full disk",
}


class EventLoopTests(SynchronousTestCase):
    def setUp(self):
        self.syncs, sync = Counter(), SimulatedFiles._sync

        def recorded(files, opened):
            process = files._spend.__self__.process
            if process is not None and process._thread is None:
                stack = tuple(name.partition(".")[2] for name in stack_of(sys._getframe()))
                self.syncs[stack, sys._getframe(1).f_code.co_name == "_sync_all"] += 1
            sync(files, opened)

        self.patch(SimulatedFiles, "_sync", recorded)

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

    @in_tier("gate")
    def test_faults_reach_only_the_listed_syncs(self):
        """If this failed, some ordinary event would make all partitions of a node wait for the disk."""
        for kind, seed in ("whole nodes", 1), ("queues of whole nodes", 3), ("busy nodes with slow disks", 2):
            WORLDS[kind](seed).run()
        for stack, is_whole in self.syncs:
            allowed = STARTS_AND_STOPS if is_whole else STARTS_AND_STOPS | SYNC_ROUNDS | SMALL_AND_RARE
            self.assertTrue(allowed.keys() & stack, " > ".join(stack))
        self.assertTrue(any(SYNC_ROUNDS.keys() & stack for stack, _is_whole in self.syncs))
