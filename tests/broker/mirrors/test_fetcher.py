"""Copying records: offsets, the log start, losses, divergence, and the status for each."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred, ensureDeferred, fail, succeed

from nebula.broker.mirrors.service import LOSS_SHOWN_MS
from nebula.broker.mirrors.tail_comparison import read_committed
from nebula.broker.replicas.commit_budget import MIN_BYTES, BudgetAccount
from nebula.cluster.mirrors import ClaimMirroredLogs, PromoteMirror, ReportMirrorLoss, SetMirror, SetMirroredLogs
from nebula.errors.client import ConnectionLost
from nebula.model import NotLeading
from nebula.records.batch import CONTROL, HORIZON, TRANSACTIONAL, read_header
from nebula.records.compaction import MAX_FILLER_OFFSETS, compact_batch
from nebula.records.record import read_records
from nebula.wire import errors
from tests.broker.mirrors.manual_mirror import START_MS, ManualMirrorCase, SourceCore, batch_of

TIER = "quick"

COPIED = {0: "a=1", 1: "b=2", 2: "c=3"}


class CopyTests(ManualMirrorCase):
    def test_records_keep_their_offsets(self):
        """If this failed, a gap or an aborted record at the source would shift the later records, or be readable
        here."""
        del self.log.batches[1]
        self.log.publish("aborted=4", attributes=TRANSACTIONAL, producer_id=7, producer_epoch=0, base_sequence=0)
        self.log.aborted = [{"producer_id": 7, "first_offset": 3}]
        self.log.publish("e=5", "f=6", producer_id=8, producer_epoch=0, base_sequence=0)
        self.log.publish("\0\0\0\1=marker", attributes=TRANSACTIONAL | CONTROL, producer_id=9, producer_epoch=0)
        self.follow()
        self.assertEqual(self.records(), {0: "a=1", 2: "c=3", 4: "e=5", 5: "f=6"})
        self.assertEqual((self.partition()["end"], self.partition()["state"], self.problems()), (7, "copying", ""))
        self.assert_obstacles()

    def test_copies_wait_for_the_commit_budget(self):
        """If this failed, a mirror's first copy would delay the producers of the cluster's own topics."""
        self.follow()
        budget = self.node.broker.budget
        others = budget.reserve(BudgetAccount(), MIN_BYTES)
        self.log.publish("d=" + "4" * 50_000)
        self.run_for(1)
        self.assertEqual((self.records(), budget.waiting), (COPIED, 1))
        budget.release(others)
        self.run_for(1)
        self.assertEqual((len(self.records()), budget.uncommitted), (4, 0))

    def test_copying_resumes_after_a_restart(self):
        """If this failed, a restart would repeat records, drop some or stop the partition."""
        self.follow()
        self.restart()
        self.log.epoch += 1
        self.log.publish("d=4")
        self.run_for(2)
        self.assertEqual(self.records(), COPIED | {3: "d=4"})
        self.assertEqual(self.state.mirrors.logs[self.replica().group].epochs, ((3, 0), (4, 3)))

    def test_the_log_start_follows_the_source(self):
        """If this failed, the mirror would delete records that the source has, or keep those that it has deleted."""
        self.follow()
        for start in (0, 1, 3):
            self.log.start = start
            self.run_for(1)
            self.assertEqual(self.replica().log_start, start)
        self.assertEqual(self.status()["skipped_records"], 0)

    def test_a_corrupt_batch_is_not_copied(self):
        """If this failed, corruption at the source would be stored, or would stop the partition permanently."""
        self.follow()
        self.log.publish("d=4")
        self.log.batches[3][-2] ^= 1
        self.run_for(1)
        self.assertEqual((self.records(), self.partition()["state"]), (COPIED, "failing"))
        self.log.batches[3][-2] ^= 1
        self.run_for(1.5)
        self.assertEqual((self.records()[3], self.partition()["state"]), ("d=4", "copying"))

    def test_a_replaced_leader_appends_nothing(self):
        """If this failed, a former leader could append records of an epoch that the controller does not know."""
        self.follow()
        self.node.submit(ClaimMirroredLogs(((self.replica().group, self.replica().term + 1),)))
        self.log.epoch += 1
        self.log.publish("d=4")
        self.run_for(4)
        self.assertEqual(self.records(), COPIED)

    def test_new_epochs_are_committed_before_their_records(self):
        """If this failed, the next leader could not check the log's last epoch with the source."""
        self.follow()
        submit = self.node.cluster.submit
        self.node.cluster.submit = lambda command: (
            fail(NotLeading()) if isinstance(command, SetMirroredLogs) else submit(command)
        )
        self.log.epoch += 1
        self.log.publish("d=4")
        self.run_for(3)
        self.assertEqual(self.records(), COPIED)
        self.node.cluster.submit = submit
        self.run_for(3)
        self.assertEqual(self.records()[3], "d=4")

    def test_nothing_is_appended_after_a_promotion(self):
        """If this failed, a fetch in flight would append the source's records to an open topic."""
        self.follow()
        read = self.log.read

        def promote_and_read(offset):
            self.node.submit(PromoteMirror("old"))
            return read(offset)

        self.log.read = promote_and_read
        self.log.publish("d=4")
        self.run_for(1)
        self.assertEqual((self.status()["state"], self.records()), ("promoted", COPIED))

    def test_the_topics_of_another_mirror_are_left_alone(self):
        """If this failed, a mirror would append its records to another source's topic of the same name."""
        self.node.submit(SetMirror("second", "id", "", "", False, 0))
        self.node.create("orders", nebula_mirror="second/")
        self.follow()
        self.assertEqual(self.records(), {})

    def test_tombstones_get_a_new_delete_horizon(self):
        """If this failed, compaction here would remove a tombstone before consumers have had the time to read it."""
        log = self.source.create("table", cleanup_policy="compact", delete_retention_ms="90000")
        log.publish("a", attributes=HORIZON)
        self.follow()
        ((header, batch),), _offsets = self.result(read_committed(self.replica("table"), 0, 1))
        self.assertGreaterEqual(header.base_timestamp, START_MS + 90_000)
        self.assertEqual([record.timestamp for record in read_records(batch)], [START_MS])

    def test_an_uncommitted_append_is_not_counted(self):
        """If this failed, a mirror would be promoted with records that a crash can still take."""
        self.follow()
        self.log.publish("d=4")
        self.node.clock.advance(0.5)
        (row,) = self.successResultOf(self.mirrors.status())[0]["partitions"]
        self.assertEqual((self.replica().end.offset, row["end"], row["lag_records"]), (4, 3, 1))

    def test_a_loss_is_recorded_before_it_is_skipped(self):
        """If this failed, an error of the controller would hide that records have expired uncopied."""
        self.follow()
        self.node.cluster.submit = lambda _command: fail(NotLeading())
        self.log.publish("d=4", "e=5")
        self.log.start = 4
        self.run_for(3)
        self.assertEqual((self.records(), self.partition()["state"]), (COPIED, "failing"))

    def test_a_gap_wider_than_one_filler(self):
        """If this failed, a source whose log starts beyond two billion could not be mirrored."""
        self.log.truncate(0)
        self.log.start = self.log.end = MAX_FILLER_OFFSETS + 5
        self.log.aborted = None  # as Kafka sends it
        self.log.publish("a=1")
        self.follow()
        self.assertEqual(self.records(), {MAX_FILLER_OFFSETS + 5: "a=1"})

    def test_copying_waits_for_the_last_batch(self):
        """If this failed, records would be appended unchecked while the last batch is downloaded from the tier."""
        self.follow()
        self.restart()
        read, download = self.replica().await_batches, Deferred()
        slow = self.patch(
            type(self.replica()),
            "await_batches",
            lambda _replica, *args: download.addCallback(lambda _none: ensureDeferred(read(*args))),
        )
        self.log.publish("d=4")
        self.run_for(2)
        self.assertEqual((self.partition()["state"], self.partition()["end"]), ("checking", 3))
        slow.restore()
        download.callback(None)
        self.run_for(1)
        self.assertEqual(self.records()[3], "d=4")

    def test_a_local_log_that_cannot_be_read(self):
        """If this failed, copying would resume without a comparison, or the disk error would go unreported."""
        self.follow()
        self.restart()
        replica, reported = self.replica(), []
        replica.await_batches, replica.read_failed = lambda *_: fail(OSError("bad sector")), reported.append
        self.log.publish("d=4")
        self.run_for(2)
        self.assertEqual((self.partition()["state"], replica.end.offset, bool(reported)), ("failing", 3, True))


class LagTests(ManualMirrorCase):
    def lag(self):
        status, samples = self.status(), {name: value for name, _labels, value in self.mirrors.samples()}
        return status["lag_known"], status["lag_records"], samples.get("nebula_mirror_lag_records")

    def test_a_partition_that_is_not_followed_has_no_lag_in_seconds(self):
        """If this failed, a dashboard would show a mirror that copies nothing as up to date."""
        self.follow()
        self.assertIn("nebula_mirror_lag_seconds", [name for name, *_ in self.mirrors.samples()])
        here = self.mirrors._rows_here(self.status()["name"])
        rows = [(replica, row | {"lag_seconds": None}) for replica, row in here]
        self.patch(self.mirrors, "_rows_here", lambda _name: rows)
        self.assertNotIn("nebula_mirror_lag_seconds", [name for name, *_ in self.mirrors.samples()])

    def test_an_open_transaction_holds_the_mirror_back(self):
        """If this failed, a mirror that is behind would report no lag, or no health problem after five minutes."""
        self.follow()
        self.assertEqual(self.lag(), (True, 0, 0))
        self.log.open_from = 3
        self.log.publish("d=4", "e=5")
        self.run_for(1)
        self.next_round(280)
        self.next_round()
        self.assertEqual((self.lag(), self.records(), self.problems()), ((True, 2, 2), COPIED, ""))
        self.assert_obstacles(r"transactions are open.*\[producers\]", r"behind the source.*\[lag\]")
        self.next_round(15)
        self.assertIn("orders-0 has been behind for 5 minutes", self.problems())
        self.assertGreater(self.status()["lag_seconds"], 300)

    def test_a_failing_fetch_makes_the_lag_unknown(self):
        """If this failed, a partition that cannot be read would look up to date."""
        self.follow()
        self.log.fetch_error = errors.TOPIC_AUTHORIZATION_FAILED
        self.run_for(1)
        self.next_round(20)
        self.assertEqual((self.lag(), self.problems()), ((False, 0, None), ""))
        self.assert_obstacles(r"copying fails: orders-0 \[failing\]")
        self.next_round(10)
        self.assertIn("orders-0 has been behind", self.problems())

    def test_a_silent_source_makes_the_lag_unknown(self):
        """If this failed, a fetch that hangs would leave the lag at zero."""
        self.follow()
        self.patch(SourceCore, "call", lambda *_request: Deferred())
        self.node.step_on(14)
        self.assertEqual(self.lag(), (True, 0, 0))
        self.node.step_on(2)
        self.assertEqual(self.lag(), (False, 0, None))

    def test_a_failing_round_makes_the_lag_unknown(self):
        """If this failed, topics that the mirror has not seen would count as copied, with no health problem."""
        self.follow()
        self.source.failures["refresh"] = ConnectionLost("reset")
        self.next_round(20)
        self.assertEqual((self.lag()[0], self.problems()), (False, ""))
        self.next_round(10)
        self.assertIn("topics and groups are not being copied", self.problems())
        self.source.failures.clear()
        self.next_round()
        self.assertEqual((self.lag()[0], self.problems()), (True, ""))

    def test_a_partition_without_a_leader_at_the_source(self):
        """If this failed, a partition whose end is unknown would not block a promotion."""
        self.log.leader = -1
        self.follow()
        self.assertEqual(self.partition()["reason"], "the partition has no leader at the source")
        self.assert_obstacles(r"without a leader at the source: orders-0 \[failing\]")

    def test_a_partition_that_is_up_to_date(self):
        """If this failed, an idle partition, which a fetch session leaves out, would seem to fall behind."""
        self.follow()
        self.assertEqual(self.status()["lag_seconds"], 0)
        self.patch(SourceCore, "call", lambda *_request: succeed(SimpleNamespace(body={"responses": [], "topics": []})))
        self.node.step_on(20)
        self.assertEqual((self.lag(), self.status()["lag_seconds"]), ((True, 0, 0), 0))

    def test_the_lag_of_several_partitions(self):
        """If this failed, one healthy partition would hide the lag or the failure of another."""
        second = self.add_partition("a=1", "b=2")
        self.log.open_from, second.open_from = 2, 0
        self.follow()
        self.assertEqual(self.lag(), (True, 3, 3))
        self.log.open_from, second.fetch_error = None, errors.TOPIC_AUTHORIZATION_FAILED
        self.run_for(1.5)
        self.assertEqual((self.lag(), self.status()["lag_seconds"] > 5), ((False, 0, None), True))


class LossTests(ManualMirrorCase):
    def test_records_from_before_the_first_copy_are_no_loss(self):
        """If this failed, every topic with retention would block a promotion."""
        self.log.start = 2
        self.source.create("empty", "a=1").start = 1
        self.follow()
        self.next_round()
        self.assertEqual(
            (self.records(), self.partition("empty")["end"], self.status()["skipped_records"]), ({2: "c=3"}, 1, 0)
        )
        self.assert_obstacles()

    def test_expired_records_are_counted(self):
        """If this failed, records that were never copied would be lost without a trace."""
        self.follow()
        self.log.publish("d=4", "e=5", "f=6")
        self.log.start = 5
        self.next_round()
        self.next_round()
        self.assertEqual((self.records(), self.status()["skipped_records"]), ({5: "f=6"}, 2))
        self.assertIn(("nebula_mirror_skipped_records", ("old", "orders"), 2), list(self.mirrors.samples()))
        self.assertIn("2 offsets of orders-0 expired", self.problems())
        self.node.clock.wall_ms = lambda: START_MS + LOSS_SHOWN_MS + 60_000
        self.assertEqual(self.problems(), "")
        self.assert_obstacles(r"orders-0 \(2 offsets\) \[losses\]")

    def test_a_gap_after_a_long_pause_may_hide_tombstones(self):
        """If this failed, deleted keys would remain unnoticed, or every gap would be a loss."""
        settings = {
            "lost": ("compact", "20000"),
            "kept": ("compact", "90000"),
            "plain": ("delete", "20000"),
            "whole": ("compact", "20000"),
        }
        logs = {
            name: self.source.create(name, "a=1", cleanup_policy=policy, delete_retention_ms=ms)
            for name, (policy, ms) in settings.items()
        }
        self.follow()
        for name, log in logs.items():
            log.publish("a", "b=2")
            if name != "whole":
                del log.batches[0], log.batches[1]
        self.next_round(30)
        self.assertEqual(self.status()["lost_tombstones"], ["lost-0"])
        self.assertIn("lost-0 may keep deleted keys", self.problems())
        self.next_round()
        self.assertFalse(self.promote())
        self.assert_obstacles(r"lost-0 \(only the mirror has the record at offset 0\) \[losses\]")
        self.assertTrue(self.promote("losses:lost"))

    def test_equal_records_clear_a_possible_loss(self):
        """If this failed, a possible loss would be no obstacle, or would stay one although the records are equal."""
        self.follow()
        self.node.submit(ReportMirrorLoss(self.replica().group, START_MS, tombstones=True))
        self.next_round()
        self.assert_obstacles(r"orders-0 \[losses\]")
        self.assertTrue(self.promote())

    def test_a_failed_comparison_clears_no_possible_loss(self):
        """If this failed, an error would count as proof that the records are equal."""
        self.follow()
        self.node.submit(ReportMirrorLoss(self.replica().group, START_MS, tombstones=True))
        self.source.failures["fetch_batches"] = ConnectionLost("reset")
        self.assertFalse(self.promote())

    def test_a_gap_inside_a_batch_may_hide_tombstones(self):
        """If this failed, a tombstone that compaction took out of a batch would be lost without a report."""
        self.source.topics["orders"].configs = {"cleanup.policy": "compact", "delete.retention.ms": "20000"}
        self.follow()
        batch = batch_of("a", "d=4")
        rest = compact_batch(
            batch, read_header(batch), {b"a": 9}.get, below=9, settled=9, now_ms=0, delete_after_ms=0, needed=False
        )
        self.log.append(bytearray(rest))
        self.next_round(30)
        self.assertEqual((self.status()["lost_tombstones"], self.records()[4]), (["orders-0"], "d=4"))


class DivergenceTests(ManualMirrorCase):
    def assert_stops(self, reason):
        self.next_round()
        self.next_round()
        self.assertEqual((self.partition()["state"], self.records()), ("stopped", COPIED))
        self.assertIn(reason, self.partition()["reason"])
        self.assertIn("orders-0 is stopped", self.problems())
        self.assertFalse(self.promote())

    def test_a_shorter_source(self):
        """If this failed, a mirror would continue, or delete its records, after the source has lost its tail."""
        self.follow()
        self.log.truncate(2)
        self.assert_stops("truncated to offset 2, and the mirror ends at 3")
        self.log.publish("c=3", "d=4")
        self.log.start = 3
        self.restart()
        self.assert_stops("truncated to offset 2")

    def test_another_record_after_an_error(self):
        """If this failed, a source that was restored from an older copy would be continued."""
        self.follow()
        self.log.fetch_error = errors.NOT_LEADER_OR_FOLLOWER
        self.run_for(0.5)
        self.log.fetch_error = 0
        self.log.truncate(2)
        self.log.publish("c=other", "d=4")
        self.assert_stops("another record at offset 2")

    def test_an_epoch_that_ends_early(self):
        """If this failed, an unclean election during a restart of the mirror would go unnoticed."""
        self.follow()
        self.restart()
        self.log.epoch, self.log.epoch_end = 4, (3, 2)
        self.log.publish("d=4")
        self.assert_stops("truncated to offset 2")

    def test_the_same_record_in_another_epoch(self):
        """If this failed, a rewritten tail would be continued because its last record looks the same."""
        self.follow()
        self.log.truncate(2)
        self.log.epoch = 4
        self.log.publish("c=3", "d=4")
        self.assert_stops("offset 2 has leader epoch 4 at the source, and had 3")

    def test_another_history_behind_a_compacted_tail(self):
        """If this failed, compaction of the last record would hide that earlier ones differ."""
        self.source.topics["orders"].configs["cleanup.policy"] = "compact"
        self.follow()
        self.restart()
        self.log.truncate(1)
        self.log.publish("b=other", "c=3", "c=4")
        del self.log.batches[2]
        self.assert_stops("the records at offset 1 differ")

    def test_a_compacted_tail_is_compared_in_full(self):
        """If this failed, compaction at the source would stop a partition, or hide a missed tombstone."""
        logs = [self.source.create(name, "a=1", "b=2", cleanup_policy="compact") for name in ("replaced", "removed")]
        self.follow()
        self.restart()
        for log, record in zip(logs, ("b=3", "c=3"), strict=True):
            log.publish(record)
            del log.batches[1]
        self.run_for(3)
        self.assertEqual((self.records("replaced")[2], self.records("removed")[2]), ("b=3", "c=3"))
        self.assertEqual(self.status()["lost_tombstones"], ["removed-0"])

    def test_a_deleted_topic(self):
        """If this failed, a deletion at the source would delete the copy, or go unreported."""
        self.follow()
        del self.source.topics["orders"]
        self.assert_stops("the source no longer has the topic")
        self.assert_obstacles(r"deleted or hidden at the source: orders \[topics\]")

    def test_a_recreated_topic(self):
        """If this failed, a new topic of the same name would continue the old one."""
        self.follow()
        self.restart()
        self.source.create("orders", "a=1", "b=2", "c=3", "d=4")
        self.assert_stops("deleted and created again")
        self.assert_obstacles(r"created again at the source: orders \[topics\]")

    def test_the_log_start_of_another_history_is_not_followed(self):
        """If this failed, a source with other records would delete the mirror's only copy of the old ones."""
        self.follow()
        self.restart()
        self.log.truncate(2)
        self.log.publish("c=other")
        self.log.start = self.log.open_from = 2  # so the first responses have no record to compare
        self.run_for(2)
        self.assertEqual((self.partition()["state"], self.records()), ("checking", COPIED))
        self.log.open_from = None
        self.run_for(1)
        self.assertEqual((self.partition()["state"], self.records()), ("stopped", COPIED))
