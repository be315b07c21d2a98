"""Uploads of records, schemas and positions, and the deletion of local files after them."""

from types import SimpleNamespace
from unittest import mock

from twisted.internet.defer import Deferred

from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.tiers import partition
from nebula.broker.tiers.calls import announce_local_goals
from nebula.cluster.cleaning import NeededOffsets
from nebula.cluster.commands import DeleteTopic
from nebula.cluster.groups.records import Committed
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.model import Voter
from nebula.records.record import build_batch
from nebula.records.tier_metadata import (
    DESCRIBE_UPLOADS_S,
    PositionsSnapshot,
    RegistrySnapshot,
    positions_path,
    registry_path,
)
from tests.broker.replicas.test_transactions import finish, record
from tests.broker.tiers.node import TierCase
from tests.broker.upkeep.node import START_MS, records_in

TIER = "quick"


class UploadTests(TierCase):
    def test_the_active_segment_waits(self):
        """If this failed, each record would become an object, or a quiet partition would never be uploaded."""
        self.node.configure(nebula_tier_upload_ms="20000")
        self.upload(0)
        for end in (3, 4):
            self.node.write(build_batch([(b"k", b"v", (), START_MS)]))
            self.tick(1, 19.5)
            self.assertEqual((self.replica.tier.uploaded, self.metric("pending_bytes") > 0), (end - 1, True))
            self.tick(1)
        self.assertEqual((self.stored(), self.metric("pending_bytes")), ([(0, 2), (2, 3), (3, 4)], 0))
        self.assertEqual(self.metric("stored_bytes"), sum(len(self.bucket.objects[path]) for path in self.paths()))

    def test_full_objects(self):
        """If this failed, objects would exceed their size, or lose a batch between them."""
        self.patch(partition, "OBJECT_BYTES", 2500)
        for _ in range(6):
            self.node.write(build_batch([(b"k", bytes(1000), (), START_MS)]))
        self.tick()
        self.assertEqual(self.stored(), [(0, 2), (2, 4)])

    def test_an_open_transaction(self):
        """If this failed, consumers would get aborted records from the bucket."""
        self.node.segments(0)
        self.node.write(record(7, 0))
        self.upload(0)
        self.assertEqual((self.stored(), self.replica.tier.error), ([(0, 2)], ""))
        finish(self.replica, 7, committed=False)
        self.upload(0)
        self.assertEqual(self.release(), 8)
        batches = self.node.result(self.replica.await_batches, 2, 1000, 8)
        self.assertEqual([transaction[:2] for transaction in batches.aborted.between(2, 8)], [(7, 2)])

    def test_paused_uploads(self):
        """If this failed, remote.log.copy.disable would be ignored."""
        self.node.configure(remote_log_copy_disable="true")
        self.upload(0)
        self.assertEqual((self.stored(), self.metric("pending_bytes")), ([], 0))

    def test_a_leader_that_may_be_deposed(self):
        """If this failed, a former leader would change the bucket, or judge the objects of its successor."""
        self.tick()
        self.node.segments(0)
        self.replica.doubted = True
        self.replica.tier.list_now()
        self.tick()
        self.assertEqual(self.stored(), [])
        self.restart(self.bucket)
        self.replica.doubted, self.replica.confirmed = False, Deferred
        self.tick()
        self.assertIsNone(self.replica.tier.uploaded)
        self.node.result(self.replica.step_down)
        self.assertEqual((self.replica.tier, self.tiers.status()["partitions"]), (None, []))

    def test_objects_of_another_log(self):
        """If this failed, records would be deleted although the bucket has other ones at their offsets."""
        self.upload(0)
        self.node.segments(0)
        for end in (4, 5):
            path = self.add_foreign(2, end)
            self.trim(2)
            self.assertEqual((self.stored(), self.release()), ([(0, 2), (2, end)], 2))
            self.assertIn(f"{path} is not from the log of t-0", self.problems())
            report = self.report("tier/check")
            self.assertEqual((report["missing"], report["partitions"][0]["uploaded"]), (["t-0"], -1))
            del self.bucket.objects[path]
        self.probe()
        self.assertEqual((self.stored(), self.problems()), ([(2, 4)], ""))

    def test_the_description(self):
        """If this failed, a restore from the bucket would get wrong configs, or overlook lost objects."""
        self.node.configure("", log_retention_bytes="99999")
        self.upload()
        self.tick(DESCRIBE_UPLOADS_S)
        self.assertEqual(self.description().uploaded, 6)
        self.trim(3)
        description = self.description()
        self.assertEqual(
            (description.topic, description.partitions, description.replicas, description.log_start), ("t", 1, 1, 3)
        )
        self.assertEqual(
            description.configs, {"remote.storage.enable": "true", "retention.ms": "-1", "retention.bytes": "99999"}
        )

    def test_a_local_log_that_cannot_be_read(self):
        """If this failed, uploads would stop silently, or the problem would outlast its cause."""
        self.replica.read_failed = reported = mock.Mock()
        with mock.patch.object(self.replica, "batches_at", side_effect=OSError("bad sector")):
            self.upload(0)
        self.assertEqual(("local log cannot be read: bad sector" in self.problems(), reported.called), (True, True))
        self.probe()
        self.assertEqual((self.stored(), self.problems()), ([(0, 2)], ""))

    def test_the_leader_changes_while_an_object_is_assembled(self):
        """If this failed, a former leader would upload from a log that may have been replaced meanwhile."""
        read = self.replica.batches_at
        self.replica.batches_at = lambda *args: self.tiers.closing(self.replica) or read(*args)
        self.upload(0)
        self.assertEqual(self.stored(), [])

    def test_an_object_ends_with_its_term(self):
        """If this failed, uploads would stop at a change of the leader, or wait although the term is over."""
        self.tick()
        self.node.write(build_batch([(b"k", b"v", (), START_MS)]))
        self.node.result(self.replica.step_down)
        self.replica.touch()
        for _ in range(6):
            self.node.step_on(0.5)
        self.upload(0)
        self.assertEqual(self.stored(), [(0, 1), (1, 3)])

    def test_a_waiting_upload_checks_the_bucket_again(self):
        """If this failed, an upload that waited for its turn would go to a bucket that is in doubt by then."""
        self.upload(0)
        self.node.segments(0)
        self.tiers.tick()
        self.hellos["n2"] = {}
        self.tick()
        self.assertEqual(self.stored(), [(0, 2)])

    def test_bit_rot_is_not_uploaded(self):
        """If this failed, a corrupt batch would replace the intact copies on the other replicas."""
        read, self.replica.read_failed = self.replica.batches_at, mock.Mock()
        self.replica.batches_at = lambda *args: read(*args)._replace(chunks=[b"".join(read(*args).chunks)[:-1] + b"?"])
        self.upload(0)
        self.assertEqual((self.stored(), self.replica.read_failed.called), ([], True))


class LocalFileTests(TierCase):
    """The offsets 0 to 5 are uploaded, and 6 and 7 are not."""

    def setUp(self):
        super().setUp()
        self.upload()
        self.node.segments(40)

    def test_only_uploaded_files_are_deleted(self):
        """If this failed, the only copy of records would be deleted."""
        self.assertEqual([self.release(before) for before in (3, 100, 0)], [2, 6, 6])
        self.assertEqual((self.replica.log_start, self.replica.local_goal), (0, 6))

    def test_a_failed_upload(self):
        """If this failed, a failed upload would count as done, or would not be repeated."""
        self.bucket.failing = {"put": "tiers"}
        self.tick()
        self.assertEqual((self.release(), self.metric("pending_seconds")), (6, 1))
        self.bucket.failing = {}
        self.tick(5)
        self.assertEqual((self.release(), self.metric("pending_seconds")), (8, 0))

    def test_a_node_with_another_bucket(self):
        """If this failed, files would be deleted whose objects the next leader cannot find."""
        for self.hellos["n2"] in ({}, {"tier": "s3://other"}):
            self.trim(2)
            self.assertEqual((self.release(), self.stored()), (2, [(0, 2), (2, 4), (4, 6)]))
            self.assertIn("is not that of n2", self.problems())
        self.hellos["n2"] = {"tier": self.bucket.url}
        self.assertEqual((self.release(), self.problems()), (6, ""))

    def test_a_bucket_that_has_lost_records(self):
        """If this failed, more records would be entrusted to a bucket that loses them."""
        self.release(2)
        del self.bucket.objects[self.paths()[0]]
        self.relist()
        self.assertEqual(self.release(), 2)

    def test_an_object_is_lost_before_its_file_is_deleted(self):
        """If this failed, a file would be deleted although the latest listing shows its object as empty."""
        self.replica.tier.release_local(6)
        self.bucket.objects[self.paths()[1]], self.bucket.failing = b"", {"put": ""}
        self.relist()
        self.assertEqual(self.release(), 2)

    def test_a_log_start_that_is_not_durable(self):
        """If this failed, followers would delete records that were never uploaded, and that the next leader offers."""
        self.node.upkeep.cleaner.move = lambda _replica: None
        self.replica.follow_start(8)
        self.upload(50)
        self.release()
        self.assertEqual(self.replica.local_goal, 0)

    def test_local_and_total_retention(self):
        """If this failed, one of the two retentions would be applied in place of the other."""
        self.node.configure(retention_ms="1000", local_retention_ms="100")
        for later_ms, starts in (110, (0, 0)), (111, (0, 2)), (1010, (0, 6)), (1011, (2, 6)):
            self.node.now_ms = START_MS + later_ms
            self.node.maintain()
            self.assertEqual((self.replica.log_start, self.replica.log.start().offset), starts)

    def test_retention_waits_for_the_listing(self):
        """If this failed, a new leader would take its local start for the log start, and delete the history."""
        self.release(4)
        for bucket in (None, self.bucket):
            self.restart(bucket)
            self.node.maintain()
            self.assertEqual(self.replica.log_start, 0)
        self.assertEqual(self.release(), 4)

    def test_a_log_far_above_its_local_size(self):
        """If this failed, a restore would fill the disk between two retention checks."""
        self.patch(partition, "OBJECT_BYTES", 150)
        for size, is_trimmed in ("-1", False), ("500", False), ("0", True):
            self.node.configure(local_retention_bytes=size)
            self.upload(0)
            self.assertEqual(self.replica.log.start().offset > 0, is_trimmed, size)

    def announce(self, goal):
        rows = [(group, goal) for group in (self.replica.group, CONTROLLER, 999)]
        self.node.result(self.calls.ask, "n1", announce_local_goals, rows)
        return self.replica.local_goal, self.replica.log.start().offset

    def test_a_follower_takes_the_leaders_goal(self):
        """If this failed, followers would keep all files, or would later delete records that were never uploaded."""
        self.assertEqual(self.announce(4), (0, 0), "a leader decides by itself")
        self.replica.step_down()
        self.assertEqual([self.announce(goal) for goal in (4, 2, 100)], [(4, 4), (4, 4), (8, 8)])

    def test_a_follower_without_a_verified_store(self):
        """If this failed, a follower would delete records that it could not read as the leader."""
        self.replica.step_down()
        for bucket in (None, self.bucket):
            self.restart(bucket)
            self.assertEqual(self.announce(4), (0, 0))

    def test_followers_receive_the_goal(self):
        """If this failed, followers would keep their files, or delete more than is uploaded."""
        self.peer_response = mock.Mock(return_value=None)
        members = SimpleNamespace(voters=[Voter("n1", "i"), Voter("n2", "i")], learners=[Voter("n3", "i")])
        self.release()
        with mock.patch.object(self.replica, "members", members):
            self.node.clock.advance(1)
        expected = [mock.call(name, announce_local_goals.name, [(self.replica.group, 6)]) for name in ("n2", "n3")]
        self.assertEqual(self.peer_response.mock_calls, expected)

    def test_local_retention_of_a_quiet_partition(self):
        """If this failed, its last file would stay, or a leader that may be deposed would release files."""
        self.node.configure(local_retention_ms="100")
        self.node.write(build_batch([(b"k", b"v", (), START_MS)]))
        self.node.now_ms += 1000
        for self.replica.doubted, start in (True, 0), (False, 9):
            self.tick()
            self.node.maintain()
            self.assertEqual(self.replica.log.start().offset, start)

    def test_total_retention_counts_cold_records_once(self):
        """If this failed, retention.bytes would ignore the bucket, or delete cold records that a group needs."""
        self.release(4)
        self.node.configure(
            retention_bytes=str(self.replica.log.size_bytes + len(self.bucket.objects[self.paths()[1]]))
        )
        self.node.maintain()
        self.assertEqual(self.replica.log_start, 2)
        self.node.configure(retention_bytes="-1", retention_ms="1000")
        self.node.now_ms, self.node.needed = START_MS + 5000, NeededOffsets(True, 3, 3)
        self.node.maintain()
        self.assertEqual(self.replica.log_start, 2)


class SnapshotTests(TierCase):
    def test_schemas(self):
        """If this failed, the bucket would lack schemas, or a half-restored registry would replace a whole one."""
        path = registry_path(self.cluster_id)
        self.node.create("_schemas", nebula_restoring="true")
        self.tick()
        self.node.configure("_schemas", nebula_restoring=None)
        self.hellos["n2"] = {}
        self.probe()
        self.assertNotIn(path, self.bucket.objects)
        self.hellos.clear()
        for end in (2, 4):
            self.node.segments(0, topic="_schemas")
            for self.bucket.failing in ({"put": path}, {}, {}):
                self.tick(DESCRIBE_UPLOADS_S + 1)
            snapshot = RegistrySnapshot.decode(self.bucket.objects[path])
            self.assertEqual((snapshot.start, snapshot.end, len(records_in([snapshot.batches]))), (0, end, end))
        self.assertEqual(self.bucket.requests.count(("put", path)), 4)

    def positions(self):
        self.probe()
        return PositionsSnapshot.decode(
            self.bucket.objects[positions_path(self.cluster_id, self.topic_id, 1)]
        ).positions

    def commit(self, group, offset, topic="t", topic_id=None):
        topic_id = bytes.fromhex(topic_id or self.node.cluster.topic(topic).topic_id)
        self.offsets[group] = {
            (topic, 0): Committed(offset=offset, leader_epoch=0, metadata="m", time_ms=0, topic_id=topic_id)
        }

    def test_positions(self):
        """If this failed, a restore from the bucket would lack positions, or set some that mean nothing."""
        self.node.create("plain")
        self.commit("g", 0)
        self.commit("unknown", -1)
        self.commit("of a namesake", 5, topic_id="f" * 32)
        self.commit("not tiered", 5, "plain")
        for group, start in ("queue", 3), ("new", UNKNOWN):
            self.shares[ShareKey(group, self.topic_id, 0)] = ShareState(0, start=start)
        self.assertEqual(self.positions(), {("group", "g", 0): (0, "m"), ("share", "queue", 0): (3,)})
        self.assertEqual(sum("positions" in name for name in self.bucket.objects), 1)
        self.commit("g", 2)
        self.shares.clear()
        self.assertEqual(self.positions(), {("group", "g", 0): (2, "m"), ("share", "queue", 0): (3,)})
        self.assertEqual(self.positions(), {("group", "g", 0): (2, "m")})

    def test_positions_of_a_deleted_topic(self):
        """If this failed, a topic that is restored in its grace period would have lost its groups."""
        self.set_grace(1000)
        self.commit("g", 2)
        self.probe()
        self.node.submit(DeleteTopic("t"))
        self.probe()
        self.assertEqual(self.positions(), {("group", "g", 0): (2, "m")})
