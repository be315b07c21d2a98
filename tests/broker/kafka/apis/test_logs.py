"""DeleteRecords, ListOffsets and the other APIs for a node's logs."""

from pathlib import Path
from unittest.mock import Mock

from nebula.broker.kafka.apis.logs import EARLIEST, EARLIEST_LOCAL, HIGH_WATERMARK, LATEST, LATEST_TIERED, MAX_TIMESTAMP
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.cluster.commands import EditConfigs
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.records.batch import TRANSACTIONAL, read_header
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.kafka.api_case import N2, ApiTestCase, values
from tests.support.simulator.threads import JobsAtOnce

TIER = "quick"


class LogTestCase(ApiTestCase):
    def setUp(self):
        self.start(data_dir=".")
        self.node.replicas.listen(
            Cleaner(JobsAtOnce(), lambda _replica, call, *extra: call(*extra), self.node.replicas.has)
        )
        for timestamp in (100, 300, 200):
            self.produce(timestamp)

    def delete(self, offset, topic="t", partition=0):
        rows = [{"partition_index": partition, "offset": offset}]
        return self.send("DeleteRecords", topics=[{"name": topic, "partitions": rows}], timeout_ms=300)


class DeleteRecordsTests(LogTestCase):
    def test_only_records_before_the_offset_are_deleted(self):
        """If this failed, DeleteRecords would delete other records than were named, or report a wrong start."""
        self.produce(1, 2, partition=1)
        for offset, start in ((0, 0), (2, 2), (1, 2), (HIGH_WATERMARK, 3), (3, 3)):
            response = self.assert_ok(self.wait(self.delete(offset)))
            self.assertEqual((values(response, "low_watermark"), self.replica().log_start), ([start], start))
        self.assertEqual(self.replica(partition=1).log_start, 0)

    def test_invalid_offsets_and_partitions_delete_nothing(self):
        """If this failed, a mistyped request would empty a partition."""
        for offset in (4, -2):
            self.assert_errors(self.wait(self.delete(offset)), errors.OFFSET_OUT_OF_RANGE)
        for tp in (("t", 2), ("t", -1), ("missing", 0)):
            self.assert_errors(self.wait(self.delete(1, *tp)), errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.assertEqual(self.replica().log_start, 0)

    def test_internal_compacted_and_mirrored_topics_are_protected(self):
        """If this failed, a client could delete committed offsets, a table's rows or a part of a mirror."""
        for name, configs, code in (
            (OFFSETS, {}, errors.INVALID_TOPIC_EXCEPTION),
            ("table", {"cleanup.policy": "compact"}, errors.POLICY_VIOLATION),
            ("both", {"cleanup.policy": "compact,delete"}, errors.NONE),
        ):
            self.node.create(name, **configs)
            self.assert_errors(self.wait(self.delete(0, name)), code)
        self.create_mirrored("copy")
        self.assert_errors(self.wait(self.delete(0, "copy")), errors.POLICY_VIOLATION)

    def test_deletion_needs_a_majority_and_committed_records(self):
        """If this failed, uncommitted records would be deleted, or deleted ones would return after a leader change."""
        replica = self.lead_replicated(serving=False)
        self.assert_errors(self.wait(self.delete(HIGH_WATERMARK, "r")), errors.NOT_LEADER_OR_FOLLOWER)
        self.replicate(replica)
        self.send_batch(build_batch([(None, b"v", (), 1)]), "r")
        self.assert_errors(self.wait(self.delete(1, "r")), errors.OFFSET_OUT_OF_RANGE)
        self.assertEqual(values(self.wait(self.delete(HIGH_WATERMARK, "r")), "low_watermark"), [0])
        self.replicate(replica)
        self.assert_errors(self.wait(self.delete(1, "r")), errors.REQUEST_TIMED_OUT)

    def test_each_partition_has_its_own_offset_and_result(self):
        """If this failed, one partition would be trimmed to another's offset, or be reported with its result."""
        self.produce(1, 2, partition=1)
        rows = [{"partition_index": 1, "offset": 1}, {"partition_index": 0, "offset": 3}]
        topics = [{"name": name, "partitions": rows} for name in ("missing", "t")]
        self.assertEqual(
            values(self.ask("DeleteRecords", topics=topics, timeout_ms=300), "low_watermark"), [-1, -1, 1, 3]
        )
        self.assertEqual([self.replica(partition=partition).log_start for partition in (0, 1)], [3, 1])

    def test_compaction_by_default_protects_a_topic_too(self):
        """If this failed, keys could be deleted from a topic that the cluster's default makes compacted."""
        self.node.submit(EditConfigs("cluster", "", (("log.cleanup.policy", "set", "compact"),)))
        self.assert_errors(self.wait(self.delete(1)), errors.POLICY_VIOLATION)


class OffsetLookupTests(LogTestCase):
    def look_up(self, timestamp, version=None, topic="t", times=1, **overrides):
        rows = [{"timestamp": timestamp, **overrides}] * times
        return self.send("ListOffsets", version, topics=[{"name": topic, "partitions": rows}])

    def epoch_end(self, epoch, topic="t", **overrides):
        return self.send(
            "OffsetForLeaderEpoch", topics=[{"topic": topic, "partitions": [{"leader_epoch": epoch, **overrides}]}]
        )

    def test_offsets_by_timestamp(self):
        """If this failed, consumers would start at a wrong offset, or at a deleted one."""
        self.wait(self.delete(1))
        cases = {LATEST: 3, EARLIEST: 1, EARLIEST_LOCAL: 1, LATEST_TIERED: -1, MAX_TIMESTAMP: 1, 0: 1, 300: 1, 301: -1}
        for timestamp, offset in cases.items():
            self.assertEqual(values(self.assert_ok(self.wait(self.look_up(timestamp))), "offset"), [offset], timestamp)

    def test_invalid_lookups(self):
        """If this failed, a client with another leader epoch or an unknown timestamp code would get an offset."""
        term = self.replica().term
        for epoch, code in (
            (term - 1, errors.FENCED_LEADER_EPOCH),
            (term, errors.NONE),
            (term + 1, errors.UNKNOWN_LEADER_EPOCH),
        ):
            self.assert_errors(self.wait(self.look_up(LATEST, current_leader_epoch=epoch)), code)
            self.assert_errors(self.wait(self.epoch_end(term, current_leader_epoch=epoch)), code)
        self.assert_errors(self.wait(self.look_up(LATEST, times=2)), errors.INVALID_REQUEST)
        self.assert_errors(self.wait(self.look_up(MAX_TIMESTAMP, 6)), errors.UNSUPPORTED_VERSION)
        self.assert_ok(self.wait(self.look_up(MAX_TIMESTAMP, 7)))
        self.assert_errors(self.wait(self.look_up(-99)), errors.UNSUPPORTED_VERSION)

    def test_offsets_need_confirmed_leadership(self):
        """If this failed, a new or a replaced leader would report an old end, and consumers would reset."""
        replica = self.lead_replicated(serving=False)
        self.assert_errors(self.wait(self.look_up(LATEST, 5, "r")), errors.OFFSET_NOT_AVAILABLE)
        self.assert_errors(self.wait(self.look_up(LATEST, 4, "r")), errors.LEADER_NOT_AVAILABLE)
        self.replicate(replica)
        pending = [self.look_up(LATEST, topic="r"), self.epoch_end(replica.term + 1, "r")]
        self.depose(replica)
        for deferred in (*pending, self.epoch_end(1, "r")):
            self.assert_errors(self.wait(deferred), errors.NOT_LEADER_OR_FOLLOWER)

    def test_end_of_a_leader_epoch(self):
        """If this failed, consumers would report a truncation that has not happened."""
        for epoch, expected in ((1, [1, 3]), (0, [0, 3]), (-1, [-1, -1]), (2, [-1, -1])):
            self.assertEqual(values(self.wait(self.epoch_end(epoch)), "leader_epoch", "end_offset"), expected)

    def test_an_open_transaction_is_hidden_from_read_committed(self):
        """If this failed, consumers would skip an open transaction, or operators would not find it."""
        batch = build_batch(
            [(None, b"v", (), 400)], producer_id=7, producer_epoch=2, base_sequence=0, attributes=TRANSACTIONAL
        )
        self.wait(self.replica().append(batch, read_header(batch)))
        for timestamp, isolation, offset in ((LATEST, 0, 4), (LATEST, 1, 3), (400, 0, 3), (400, 1, -1)):
            topics = [{"name": "t", "partitions": [{"timestamp": timestamp}]}]
            self.assertEqual(
                values(self.ask("ListOffsets", topics=topics, isolation_level=isolation), "offset"), [offset]
            )
        response = self.ask("DescribeProducers", topics=[{"name": "t", "partition_indexes": [0, 1, 2]}])
        self.assert_errors(response, errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.assertEqual(values(response, "producer_id", "producer_epoch", "current_txn_start_offset"), [7, 2, 3])

    def test_a_failed_lookup_is_an_error(self):
        """If this failed, a consumer would take an unreadable log for one without matching records."""
        self.replica().offset_for_time = Mock(side_effect=OSError())
        reported = self.replica().read_failed = Mock()
        self.assert_errors(self.wait(self.look_up(0)), errors.KAFKA_STORAGE_ERROR)
        self.assertTrue(reported.called)


class LogDirectoryTests(LogTestCase):
    def test_sizes_of_the_named_replicas(self):
        """If this failed, tools would show wrong partition sizes."""
        size = self.replica().log.size_bytes
        self.assertEqual(values(self.ask("DescribeLogDirs"), "partition_index"), [0, 1])
        response = self.ask("DescribeLogDirs", topics=[{"topic": "t", "partitions": [0]}])
        self.assertEqual(values(response, "partition_size", "offset_lag"), [size, 0])

    def test_a_replica_cannot_change_its_directory(self):
        """If this failed, an operator would believe that a replica has moved to another disk."""
        here = str(Path.cwd())
        for path, index, code in (
            (here, 1, errors.NONE),
            (here, 2, errors.UNKNOWN_TOPIC_OR_PARTITION),
            ("/x", 0, errors.LOG_DIR_NOT_FOUND),
        ):
            dirs = [{"path": path, "topics": [{"name": "t", "partitions": [index]}]}]
            self.assert_errors(self.ask("AlterReplicaLogDirs", dirs=dirs), code)


class PendingDeletionTests(ApiTestCase):
    """No cleaner runs here, so the log on disk still has the deleted records."""

    def test_a_lookup_by_time_finds_the_first_remaining_record(self):
        """If this failed, a consumer that seeks by time during a deletion would find no offset, and skip to the end."""
        for timestamps in ((900,), (100, 200), (300,)):
            self.produce(*timestamps)
        self.replica().follow_start(2)
        for timestamp, offset in {0: 2, 100: 2, 201: 3, 900: -1, MAX_TIMESTAMP: 3}.items():
            response = self.ask("ListOffsets", topics=[{"name": "t", "partitions": [{"timestamp": timestamp}]}])
            self.assertEqual(values(self.assert_ok(response), "offset"), [offset], timestamp)


class RecordsEndTests(LogTestCase):
    def test_lag_excludes_membership_changes_that_took_offsets(self):
        """If this failed, `group_lag` would disagree with the metrics, or other clients would get Nebula's tag."""
        members = self.replica().members
        members.change(set(members.voters), {N2})
        self.node.run()
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": LATEST}]}]
        for is_wanted, expected in ((True, 3), (False, -1)):
            (row,) = self.ask("ListOffsets", topics=topics, with_records_end=is_wanted)["topics"][0]["partitions"]
            self.assertEqual((row["offset"], row.get("records_end", -1)), (4, expected))
