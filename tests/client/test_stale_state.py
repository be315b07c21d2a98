"""Responses and records that a seek, a rebalance or an election has made obsolete."""

from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.connections import apis
from nebula.client.core.connections.cluster import Metadata
from nebula.client.core.jobs.queue.session import ACCEPT, RELEASE
from nebula.errors import ClientClosed
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.assigning_coordinator import AssigningCoordinator
from tests.client.coordinator import Coordinator
from tests.client.scripted import ScriptedCase, one_partition
from tests.client.scripted_queue import ManualHandler, QueueCase

TIER = "quick"

STARS = TopicPartition("stars", 0)
REMOVED = {"error_code": errors.UNKNOWN_MEMBER_ID, "assignment": None}


class LeaderEpochTests(SynchronousTestCase):
    def take(self, metadata, leader, epoch, topic_id):
        rows = [
            {"partition_index": 0, "leader_id": leader, "leader_epoch": epoch, "replica_nodes": [], "isr_nodes": []}
        ]
        topics = [{"name": "stars", "topic_id": topic_id, "error_code": 0, "partitions": rows}]
        metadata.take({"brokers": [{"node_id": n, "host": "node", "port": n} for n in (1, 2)], "topics": topics})

    def test_older_leader_of_the_same_topic_is_ignored(self):
        """If this failed, a lagging node would send the client to a former leader, or a new topic would have none."""
        for ids, is_lost, epoch, expected in (
            ((b"a", b"a"), False, 4, 1),
            ((b"a", b"a"), True, 4, -1),
            ((b"a", b"a"), True, 5, 2),
            ((b"a", b"b"), False, 4, 2),
            ((b"", b""), False, 4, 1),
            ((b"", b""), True, 4, 2),
        ):
            self.take(metadata := Metadata(), 1, 5, ids[0])
            if is_lost:
                metadata.lost(STARS)
            self.take(metadata, 2, epoch, ids[1])
            self.assertEqual(metadata.leader(STARS), expected)

    def test_hint_needs_a_newer_epoch_and_a_known_node(self):
        """If this failed, two nodes could send the client back and forth without a pause."""
        self.take(metadata := Metadata(), 1, 5, b"a")
        for leader, epoch, expected in ((2, 5, 1), (3, 6, 1), (2, 6, 2)):
            is_new = metadata.hint(STARS, {"current_leader": {"leader_id": leader, "leader_epoch": epoch}})
            self.assertEqual((is_new, metadata.leader(STARS)), (expected == 2, expected))


class SeekTests(ScriptedCase):
    def test_response_from_before_a_seek_is_dropped(self):
        """If this failed, a late response would make the consumer skip the records that it has gone back to."""
        for api_key, offset in ((apis.FETCH, 2), (apis.LIST_OFFSETS, "latest"), (apis.LIST_OFFSETS, 9)):
            self.begin()
            for value in (b"0", b"1", b"2"):
                self.append(value)
            records = self.result(self.client.consume("stars", offset=offset, reset="latest"))
            self.run_until(lambda: self.sent(api_key))
            records.seek("stars", 0, "earliest")
            self.assertEqual(self.result(records.poll(timeout=1))[0].offset, 0)


class RebalanceTests(ScriptedCase):
    def test_removed_worker_starts_no_more_records(self):
        """If this failed, a worker would go through its backlog beside the partition's next reader."""
        self.begin(heartbeat_interval=0.2)
        Coordinator(self.world)
        self.append(b"0", b"1")
        self.client.run(handler := ManualHandler(), "stars", group="g")
        self.world.run(0.1)
        self.always(apis.HEARTBEAT, REMOVED)
        self.always(apis.JOIN_GROUP, {"error_code": errors.COORDINATOR_NOT_AVAILABLE})
        self.world.run(0.3)
        handler.finish(0)
        self.result(self.client.close())
        self.assertEqual((handler.started, self.warnings("lost its"), self.sent(apis.OFFSET_COMMIT)), ([0], 1, []))

    def test_partition_that_is_revoked_while_its_offset_is_fetched(self):
        """If this failed, a member would begin a partition that another one has by now."""
        self.begin(retry_max=0.1)
        AssigningCoordinator(self.world)
        self.always(apis.OFFSET_FETCH, one_partition(errors.UNSTABLE_OFFSET_COMMIT))
        changes = []
        self.client.consume("stars", group="g", protocol="consumer", listener=lambda *change: changes.append(change))
        self.world.run(0.5)
        self.always(apis.GROUP_HEARTBEAT, {"member_epoch": 9, "heartbeat_interval_ms": 1000, "assignment": {}})
        self.world.run(1)
        self.respond(apis.OFFSET_FETCH)
        self.world.run(0.5)
        self.assertEqual((changes, self.sent(apis.OFFSET_FETCH)[0]["require_stable"]), ([], True))

    def test_closed_consumer_gives_no_fetched_records(self):
        """If this failed, a loop would continue with records that the next member gets too."""
        Coordinator(self.world)
        self.append(b"0", b"1")
        records = self.result(self.client.consume("stars", group="g"))
        self.result(anext(records))
        self.result(records.close())
        self.fails(ClientClosed, anext(records))


class ShareGroupTests(QueueCase):
    def setUp(self):
        self.begin()
        self.records = self.result(self.client.consume("stars", group="g", protocol="share"))
        self.offer(0, 1, 2)
        self.assertEqual([self.result(anext(self.records)).offset for _ in range(2)], [0, 1])
        self.assertEqual(self.acknowledged(0), [(0, ACCEPT, {})])

    def test_removed_member(self):
        """If this failed, a loop's running job would be repeated because the group has removed its member."""
        self.respond(apis.SHARE_HEARTBEAT, REMOVED)
        self.world.run(1)
        self.result(self.records.commit())
        self.assertEqual(self.acknowledged(0), [(1, ACCEPT, {})])

    def test_lost_session(self):
        """If this failed, a finished job would run again, or the loop would get jobs without their locks."""
        self.leaders.link.end()
        self.world.run(0.5)
        self.result(self.records.commit())
        self.assertEqual(self.acknowledged(0), [(1, ACCEPT, {"lock_lost": True})])
        self.assertEqual(self.result(self.records.poll(timeout=0.5)), [])

    def test_paused_partition(self):
        """If this failed, the fetched jobs of a paused partition would run, or be accepted without running."""
        self.records.pause()
        self.assertEqual(self.result(self.records.poll(timeout=1.0)), [])
        self.assertEqual(self.acknowledged(), [(1, ACCEPT, {}), (2, RELEASE, {"not_started": True})])
        self.offer(3)
        self.assertEqual(self.leaders.offered, [(3, 1)])
        self.records.resume()
        self.assertEqual([job.offset for job in self.result(self.records.poll(timeout=1.0))], [3])

    def test_next_job_needs_no_lock(self):
        """If this failed, a signal handler that closes the client could wait for the loop that it has interrupted."""
        self.patch(self.core.group_members()[0]._source.backlog, "_lock", None)
        self.assertEqual(self.successResultOf(ensureDeferred(anext(self.records))).offset, 2)

    def test_release_that_is_not_awaited(self):
        """If this failed, a job would be accepted because the loop has gone on before the core has run its release."""
        job = self.core.group_members()[0].positions[STARS].given
        released, following = self.records.release(job), ensureDeferred(anext(self.records))
        self.assertEqual((self.acknowledged(), self.successResultOf(following).offset), ([(1, RELEASE, {})], 2))
        self.successResultOf(released)

    def test_second_loop_does_not_accept_the_job_of_the_first(self):
        """If this failed, a job would be accepted while it runs."""
        self.core.group_members()[0].poll(mark=False)
        self.result(self.records.close())
        self.assertNotIn((1, ACCEPT, {}), self.acknowledged())
