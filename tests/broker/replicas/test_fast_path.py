"""Whole nodes whose records go by the fast path, and the moments at which the fast path must not go on."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.broker.health.monitoring.node_report import row_of
from nebula.broker.network.peers import PeerProtocol
from nebula.broker.replicas import attached_replicas
from nebula.broker.replicas.fast_path import FastPath
from nebula.broker.replicas.steady import SteadyGroups
from nebula.records.batch import LOG_APPEND_TIME, crc_ok, read_header
from nebula.records.record import build_batch
from nebula.testing.storm.topics import OperatedTopic
from tests.native.test_functions import compiled_extension
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.files import SYNC_S
from tests.support.simulator.cluster.member import Member
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.world import BusyWorld
from tests.support.simulator.file_system import UNLIMITED

TIER = "full"
ALSO_TESTS = ("native",)


def fast_path_of(member: Member) -> FastPath:
    assert member.node is not None and member.node.peers.fast_path is not None
    return member.node.peers.fast_path


class FastPathTests(SynchronousTestCase):
    """Three nodes with the fast path, of which Python takes nothing back without a reason."""

    def setUp(self) -> None:
        self.patch(native, "EXTENSION", compiled_extension())
        self.patch(reactor, "WITH_FAST_PATH", 1.0)

    @contextmanager
    def steady(self, **configs: str) -> Iterator[tuple[Scene, OperatedTopic, Member, list[Member]]]:
        """A topic whose next publish goes by the fast path on all nodes; its leader, and its followers."""
        self.patch(reactor, "UNREST", (0.0,))
        with Scene() as scene:
            topic = scene.create("t", **configs)
            leader = scene.leader_of(topic)
            for _ in range(10):
                scene.publish(topic)
            self.assertGreater(fast_path_of(leader).produces, 3)
            self.assertTrue(all(fast_path_of(member).partitions.attached for member in scene.members.values()))
            yield scene, topic, leader, [member for member in scene.members.values() if member is not leader]

    def test_busy_worlds(self) -> None:
        """If this failed, a fast path that meets a fault, or is taken back at some moment,
        would lose or double a record."""
        for seed in range(2):
            BusyWorld(seed, 1.0).run()

    def publish_on_the_fast_path(self, scene: Scene, topic: OperatedTopic, leader: Member) -> None:
        before = fast_path_of(leader).produces
        scene.writer.publish(topic)
        scene.wait("the fast path has taken the record", lambda: fast_path_of(leader).produces > before, 1.0)

    def test_another_thread_is_refused(self) -> None:
        """If this failed, a job that reads a replica would change Raft's state and C's during the reactor's wait."""
        with self.steady() as (scene, topic, leader, _followers):
            replica = scene.replica(leader.name, topic)
            self.publish_on_the_fast_path(scene, topic, leader)
            scene.wait("the replica is stale", lambda: replica.take_progress, 1.0)
            with ThreadPoolExecutor(1) as pool, self.assertRaisesRegex(RuntimeError, "from another thread"):
                pool.submit(lambda: replica.producers).result()
            self.assertEqual(replica.end.offset, 11)

    def test_statistics_are_current_without_a_refresh(self) -> None:
        """If this failed, monitoring would show old figures, or cost a refresh of every active replica."""
        with self.steady() as (scene, topic, _leader, _followers):
            stale = set()
            for step in range(200):
                if not step % 20:
                    scene.writer.publish(topic)
                scene.run_for(0.0003)
                for replica in (scene.replica(name, topic) for name in scene.members):
                    row, traffic = row_of(replica), replica.peek_traffic()
                    if replica.take_progress is not None:
                        stale.add(replica)
                        replica.refresh()
                    self.assertEqual(row, row_of(replica))
                    self.assertEqual(traffic, (replica.produced.records, replica.fetched.records))
                    self.assertEqual((row.end, row.commit), (replica.end.offset, replica.commit.offset))
            self.assertEqual(len(stale), 3)

    def test_healthy_followers_are_checked_without_a_refresh(self) -> None:
        """If this failed, checks would cost a tenth of a node's CPU time, or followers would miss the last commit."""
        self.patch(attached_replicas, "FEW_STALE", 0)
        with self.steady() as (scene, topic, leader, followers):
            scene.run_for(1.0)
            replica, refreshed = scene.replica(leader.name, topic), []
            check = SteadyGroups._check_followers

            def watched_check(groups, checked, *times):
                was_stale = checked is replica and replica.take_progress is not None
                check(groups, checked, *times)
                refreshed.extend([replica.take_progress is None] * was_stale)

            self.patch(SteadyGroups, "_check_followers", watched_check)
            self.patch(Scene, "acknowledged", lambda *_: None)  # these checks refresh replicas too
            self.patch(Scene, "in_deleted", lambda *_: False)
            # `run_for` ends at a node's tick, so a record that is published then would be in flight at each check.
            for number in range(40):
                scene.clock.later(0.07 * number, lambda: scene.writer.publish(topic))
            scene.run_for(0.07 * 40)
            self.assertGreater(refreshed.count(False), 2 * refreshed.count(True))
            scene.run_for(0.5)
            self.assertEqual([scene.replica(each.name, topic).high_watermark for each in followers], [50, 50])

    def test_a_busy_turn_postpones_refreshes(self) -> None:
        """If this failed, refreshes would lengthen busy turns, or a busy node would never make them."""
        with self.steady() as (scene, topic, leader, _followers):
            replica, partitions = scene.replica(leader.name, topic), fast_path_of(leader).partitions
            self.publish_on_the_fast_path(scene, topic, leader)
            scene.wait("the replica is stale", lambda: replica.take_progress, 1.0)
            due = partitions._next_refresh
            partitions.attach_detached(due, is_turn_busy=True)
            self.assertIsNotNone(replica.take_progress)
            partitions.attach_detached(due + attached_replicas.MAX_POSTPONED_S, is_turn_busy=True)
            self.assertIsNone(replica.take_progress)

    def test_a_growing_log_is_left_to_the_checkpoint(self) -> None:
        """If this failed, thousands of logs would be refreshed four times as often, or would lose their priority in
        elections, or a silent log would keep an old sync mark."""
        self.patch(attached_replicas, "FEW_STALE", 0)
        with self.steady() as (scene, topic, _leader, (follower, _other)):
            replica, partitions = scene.replica(follower.name, topic), fast_path_of(follower).partitions
            self.patch(Scene, "acknowledged", lambda *_: None)  # these checks refresh replicas too
            self.patch(Scene, "in_deleted", lambda *_: False)

            def is_refreshed_when_due() -> bool:
                partitions.attach_detached(partitions._stale[replica] + attached_replicas.MAX_STALE_S + 1)
                return replica.take_progress is None

            def append() -> None:
                end = replica.statistics().end
                scene.writer.publish(topic)
                scene.wait("the follower has the record", lambda: replica.statistics().end > end, 1.0)

            for _ in range(2):
                append()
                replica.appended_at = -100.0
                self.assertFalse(is_refreshed_when_due())
                self.assertTrue(follower.node.replicas.activity.has_traffic(replica))
            self.assertTrue(is_refreshed_when_due())
            self.patch(attached_replicas, "MAX_JOURNALED_BYTES", 10)
            append()
            partitions._next_refresh = 0.0
            self.assertTrue(is_refreshed_when_due())

    def test_frames_that_are_reported_after_their_checkpoint(self) -> None:
        """If this failed, a log would not be compacted until its node gets another write."""
        with self.steady() as (scene, topic, leader, _followers):
            replica, journal = scene.replica(leader.name, topic), leader.node.drain.journal
            self.publish_on_the_fast_path(scene, topic, leader)
            scene.wait("the replica is stale", lambda: replica.take_progress, 1.0)
            leader.machine.process.later(0.0, journal.checkpoint)
            scene.wait("the journal is empty", lambda: not journal.ring.used, 1.0)
            self.assertEqual(replica.end.offset, 11)
            self.assertTrue(journal.live_segments(replica.group))
            scene.wait("the segment may be compacted", lambda: replica.log.chain.replayed_from == replica.end, 5.0)

    def submit(self, scene: Scene, topic: OperatedTopic, leader: Member, then=lambda _replica: None) -> list:
        """Let Python accept a batch of each partition in one event. Returns the list that gets the outcomes."""
        outcomes = []

        def append() -> None:
            for place, replica in leader.node.replicas.by_name.items():
                if place.topic == topic.name and replica.leads:
                    batch = build_batch([(None, b"submitted", (), int(leader.machine.process.time() * 1000))])
                    replica.append(batch, read_header(batch)).addBoth(outcomes.append)
                    then(replica)

        leader.machine.process.later(0.0, append)
        return outcomes

    def test_submitted_batches_share_one_sync_and_detach_nothing(self) -> None:
        """If this failed, markers and offset commits would take their partitions off the fast path,
        and cost syncs of their own."""
        self.patch(reactor, "UNREST", (0.0,))
        with Scene() as scene:
            scene.do(scene.admin.create_topic("t", 9, 3))
            topic, leader = SimpleNamespace(name="t"), scene.members["n1"]
            scene.run_for(1.0)
            partitions, syncs = fast_path_of(leader).partitions, leader.node.data.log_syncs
            before = partitions.attachments, syncs.rounds
            outcomes = self.submit(scene, topic, leader)
            scene.wait("the batches are committed", lambda: len(outcomes) == 3, 0.1)
            self.assertEqual((outcomes, partitions.submissions), ([0, 0, 0], 3))
            self.assertEqual((partitions.attachments, syncs.rounds), (before[0], before[1] + 1))
            led = [each for each in leader.node.replicas.by_name.values() if each.leads]
            self.assertEqual([(each.produced.records, each.raft.lead.uncommitted) for each in led], 3 * [(1, 0)])

    def test_a_submitted_batch_survives_a_detach_and_a_full_disk(self) -> None:
        """If this failed, a marker could be lost between Raft's tail and the fast path,
        and its transaction would hang."""
        self.patch(reactor, "UNREST", (0.0,))
        with Scene() as scene:
            scene.do(scene.admin.create_topic("t", 3, 3))
            topic, leader = SimpleNamespace(name="t"), scene.members["n1"]
            scene.run_for(1.0)
            detached = self.submit(scene, topic, leader, fast_path_of(leader).detach)
            scene.wait("the drain has written it", lambda: detached, 0.1)
            scene.run_for(0.1)
            leader.machine.files.capacity = leader.machine.files.used()
            unwritten = self.submit(scene, topic, leader)
            scene.run_for(0.05)
            self.assertEqual((leader.node.space.full, fast_path_of(leader).partitions.submissions), (True, 1))
            leader.machine.files.capacity = UNLIMITED
            scene.wait("it is written later", lambda: unwritten, 5.0)
            self.assertEqual((detached, unwritten), ([0], [1]))

    def test_log_append_time_is_set_in_c(self) -> None:
        """If this failed, such a topic would leave the fast path,
        or its batches would have a wrong time or checksum."""
        with self.steady(message_timestamp_type="LogAppendTime") as (scene, topic, leader, _followers):
            (chunk,) = scene.replica(leader.name, topic).read(9, 1)
            header = read_header(chunk)
            self.assertTrue(header.attributes & LOG_APPEND_TIME and crc_ok(chunk))
            self.assertLess(abs(header.max_timestamp - leader.machine.process.time() * 1000), 20)

    def test_slow_disks(self) -> None:
        """If this failed, the fast path would acknowledge what is not on a majority's disks yet,
        or go on syncing a slow disk by itself."""
        with self.steady() as (scene, topic, leader, followers):
            for slow in (followers, [leader, followers[0]], [leader]):
                for member in scene.members.values():
                    member.machine.files.sync_s = 0.05 if member in slow else SYNC_S
                before = fast_path_of(leader).produces
                for _ in range(25):
                    scene.publish(topic)
                self.assertGreater(fast_path_of(leader).produces, before + 10)
            assert leader.node is not None
            self.assertLessEqual(leader.node.data.log_syncs.in_place()[0], 0)

    def test_full_disks(self) -> None:
        """If this failed, batches that the fast path took and could not write would be lost, or stored twice,
        or end the node."""
        for leads in (True, False):
            with self.steady() as (scene, topic, leader, followers):
                full = leader if leads else followers[0]
                full.machine.files.capacity = full.machine.files.used() + 30
                scene.writer.publish(topic)
                scene.run_for(0.02)
                self.assertTrue(
                    full.node is not None and full.node.space.full and not fast_path_of(full).partitions.attached
                )
                scene.run_for(1.0)
                full.machine.files.capacity = UNLIMITED
                scene.publish(topic, 5)
                self.assertEqual(scene.writer.failed, {})

    def test_failing_disks(self) -> None:
        """If this failed, the fast path would acknowledge records after a sync that failed (durability rule 3)."""
        with self.steady() as (scene, topic, leader, followers):
            for member in (leader, followers[0]):
                member.machine.files.failing = member.machine.files.excused = True
            nodes, acks = [leader.node, followers[0].node], scene.acks
            scene.writer.publish(topic)
            scene.run_for(0.05)
            self.assertEqual(([node and node.exit_code for node in nodes], scene.acks), ([5, 5], acks))

    def test_a_checkpoint_before_a_refresh(self) -> None:
        """If this failed, a checkpoint would free journal frames whose records are in no synced segment yet."""
        self.patch(reactor, "UNREST", (0.0,))
        with Scene() as scene:
            topic = scene.create("t", 12)
            nodes = [member.node for member in scene.members.values() if member.node is not None]
            journals = [node.drain.journal for node in nodes]
            for _ in range(3):
                for node in nodes:
                    for replica in node.replicas.groups.values():
                        replica.refresh()
                    node.drain.journal.checkpoint()
                scene.run_for(0.2)
                for partition in range(12):
                    scene.publish(topic, 1, partition)
            self.assertTrue(all(journal.ring.used for journal in journals))
            for journal in journals:
                journal.checkpoint()
            scene.wait("the journals are empty", lambda: not any(journal.ring.used for journal in journals))
            for member in scene.members.values():
                segments = [
                    inode for path, inode in member.machine.files.walk() if "t-" in path and path.endswith(".log")
                ]
                self.assertEqual([inode.durable == inode.seen for inode in segments], 12 * [True])
                member.cut_power()

    def test_a_leader_that_is_cut_off(self) -> None:
        """If this failed, the answers that wait on the fast path would never leave,
        or count as true by the next leader's commit."""
        with self.steady() as (scene, topic, leader, followers):
            here = leader.machine.address
            for other in (member.machine.address for member in followers):
                scene.network.cuts |= {(here, other), (other, here)}
            scene.writer.publish(topic)
            scene.run_for(0.02)
            self.assertEqual((len(fast_path_of(leader).clients), scene.writer.waiting), (1, 1))
            scene.wait(
                "the record is stored", lambda: not (scene.writer.waiting or fast_path_of(leader).partitions.led)
            )
            self.assertEqual(scene.writer.failed, {})

    def test_a_follower_that_is_away(self) -> None:
        """If this failed, a partition would leave the fast path for as long as one node is down,
        or that node would never catch up."""
        with self.steady() as (scene, topic, leader, followers):
            followers[0].kill()
            before = fast_path_of(leader).produces
            for _ in range(40):
                scene.publish(topic, 3)
            self.assertGreater(fast_path_of(leader).produces, before + 20)

    def test_idle_partitions_after_a_lost_node(self) -> None:
        """If this failed, elections would wait while thousands of idle replicas are attached again,
        or these would never return."""
        with self.steady() as (scene, _topic, leader, followers):
            idle = scene.create("idle", 12)
            scene.run_for(1.0)
            partitions = fast_path_of(leader).partitions
            replicas = [scene.replica(leader.name, idle, number) for number in range(12)]
            led = {each.group: each for each in replicas if each is not None and each.leads}
            self.assertTrue(led and led.keys() <= partitions.attached.keys())
            followers[0].kill()
            scene.run_for(0.04)
            self.assertEqual(led.keys() & partitions.attached.keys(), set())
            group, replica = led.popitem()
            scene.publish(idle, 1, replicas.index(replica))
            scene.wait("a record has attached it", lambda: group in partitions.attached, 1.0)

    def test_traffic_sums_refresh_no_replica(self) -> None:
        """If this failed, the console's graphs would refresh every replica,
        or miss what the fast path has acknowledged."""
        self.patch(attached_replicas, "FEW_STALE", 0)
        with self.steady() as (scene, topic, leader, followers):
            self.publish_on_the_fast_path(scene, topic, leader)
            for member, expected in ((leader, (11, True)), (followers[0], (0, True))):
                replica = scene.replica(member.name, topic)
                assert replica is not None
                scene.wait("it is stale", lambda replica=replica: replica.take_progress, 1.0)
                records = replica.statistics().produced.records + replica.statistics().fetched.records
                self.assertEqual((records, replica.take_progress is not None), expected)

    def test_links_that_the_fast_path_cannot_use(self) -> None:
        """If this failed, each publish would wait for a heartbeat where C can read from clients and cannot
        write to other nodes."""
        self.patch(PeerProtocol, "endpoint", lambda _self: None)
        with Scene() as scene:
            topic = scene.create("t")
            scene.publish(topic)
            began = scene.clock.now
            for _ in range(20):
                scene.publish(topic)
            self.assertLess(scene.clock.now - began, 0.5)

    def test_configs(self) -> None:
        """If this failed, topics as production has them would go the slow way,
        or what a page cache has would never be synced."""
        with self.steady(min_insync_replicas="2"):
            pass
        self.patch(Scene, "acknowledged", lambda *_: None)  # it promises no disk
        with self.steady(write_caching="true") as (scene, topic, _leader, _followers):
            scene.run_for(2.0)
            logs = [replica.log for name in scene.members if (replica := scene.replica(name, topic))]
            self.assertEqual([log.persisted.offset for log in logs], [10] * 3)
