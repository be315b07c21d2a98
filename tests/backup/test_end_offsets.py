"""The end offsets of a backup divide no transaction and no delivery, or the backup says that they may."""

from functools import partial

from nebula.backup.cluster_access import StoredOffset
from nebula.backup.schedule_cut import NO_DELIVERIES
from nebula.backup.transaction_cut import MARKERS_S, OPEN_S, after_committed, topics_with_commits
from nebula.errors.client import (
    NotAuthorised,
    TimedOut,
)
from nebula.model import TopicPartition
from tests.backup.memory_cluster import COMPACTED, T0, T1, MemoryCase, before

TIER = "quick"

OWN = "__schedules.t"


class TransactionTests(MemoryCase):
    def test_what_is_behind_an_open_transaction(self):
        """If this failed, a backup would silently lack committed records, or would wait for aborted ones."""
        self.log.write("e", producer=3)
        self.log.write("f", producer=1)
        self.log.finish(3)  # only its marker is behind the open one
        self.log.write("g", producer=2)
        self.log.finish(2, committed=False)
        self.log.write("", producer=2)
        self.log.finish(2)  # its records are in other partitions
        self.assertEqual(after_committed(self.old, [T0]), ({T0: (0, 5)}, [], []))
        self.assertAlmostEqual(self.old.paused_s, MARKERS_S)
        self.log.write("h", producer=2)
        self.log.finish(2)
        self.back_up(incomplete=["'t', 'committed transactions in t-0 from offset 5 on"])
        self.assertAlmostEqual(self.old.paused_s, 2 * MARKERS_S + OPEN_S)
        self.assertEqual(self.restored(missing=["committed transactions"]), "abcde")

    def test_the_open_transaction_ends(self):
        """If this failed, a backup would not include what it has waited for, or would include aborted records."""
        self.log.write("e", producer=1)
        self.log.write("f", producer=2)
        self.log.finish(2)
        before(self.old, "pause", partial(self.log.finish, 1, False), lambda _: self.old.paused_s > 10, times=1)
        self.back_up()
        self.assertEqual((self.restored(), self.verify(), round(self.old.paused_s)), ("abcd.f..", 5, 10))

    def test_plain_records_behind_it(self):
        """If this failed, neither the backup nor its restore would say that acknowledged records are lacking."""
        self.log.write("e", producer=1)
        self.log.write("f")
        self.back_up(incomplete=["acknowledged records behind"])
        self.restore(missing=["acknowledged records behind"])

    def process_one(self):
        self.log.write("x", producer=1)
        self.log.finish(1)
        self.old.commit("g", {T0: StoredOffset(self.log.end, "")})

    def test_commits_after_the_groups_were_read(self):
        """If this failed, a backup would have a transaction's records without its offsets, and not say so."""
        before(self.old, "high_watermarks", self.process_one, times=2)
        catalog = self.back_up().catalog
        self.assertEqual((catalog.groups["g"][0].offset, catalog.records), (8, 8))
        before(self.old, "high_watermarks", self.process_one)
        self.back_up(incomplete=["the last transactions in t "])
        self.restore(missing=["the last transactions in t "], notes=None)
        self.back_up(notes=["transactions kept committing in t,"], partial_transactions=True)
        before(self.old, "fetch_uncommitted", TimedOut())
        self.back_up(incomplete=["the last transactions in t "])

    def test_which_markers_count(self):
        """If this failed, aborts, deliveries or commits outside the range would make a backup inexact."""
        own, tp = self.old.create_topic(OWN), TopicPartition(OWN, 0)
        for log, producer, committed in (self.log, 1, False), (self.log, 2, True), (own, 2, True), (self.log, 3, True):
            log.write("x", producer)
            log.finish(producer, committed)
        for first, end, topics in (4, 9, []), (9, 10, ["t"]), (10, 10, []):
            spans = {T0: (0, first), tp: (0, 0)}, {T0: (0, end), tp: (0, 2)}
            self.assertEqual(topics_with_commits(self.old, *spans, [OWN]), topics)

    def test_a_check_that_fails(self):
        """If this failed, an unchecked backup would count as complete."""
        before(self.old, "high_watermarks", TimedOut())
        self.back_up(incomplete=["a check that it has all records"])
        self.restore(missing=["a check that it has all records"])

    def test_a_marker_is_late_in_one_partition(self):
        """If this failed, a backup would have a committed transaction in only one of its partitions."""
        self.old.add_partitions("t", 2)
        for tp in (T0, T1):
            self.old.log(*tp).write("x", producer=1)
        self.log.finish(1)
        before(self.old, "pause", partial(self.old.log(*T1).finish, 1), times=1)
        self.back_up()
        self.assertEqual((self.restored(), self.new.text(*T1)), ("abcdx.", "x."))


class DeliveryTests(MemoryCase):
    def setUp(self):
        super().setUp()
        self.own = self.old.create_topic(OWN, configs=COMPACTED | {"min.compaction.lag.ms": "3600000"})
        self.own.write("abc")

    def report(self, **later):
        usual = {"term": 1, "serial": 7, "settled": True, "rows": []}
        self.old.reports |= {
            f"scheduled/deliveries/t/{NO_DELIVERIES}": usual,
            "scheduled/deliveries/t/7": usual | later,
        }

    def test_a_divided_delivery_is_left_out(self):
        """If this failed, a restore would lose or repeat a delivered record."""
        for records_end, tombstones_end, ends in (5, 3, [1, 2]), (4, 4, [1, 2]), (4, 3, [3, 4]):
            self.report(rows=[{"tombstones": [1, tombstones_end], "records": [[0, 2, records_end]]}])
            topics = self.back_up(["t"]).catalog.topics
            self.assertEqual([topics[name].partitions for name in (OWN, "t")], [[(0, end)] for end in ends])

    def test_unknown_deliveries(self):
        """If this failed, a backup would count as complete although it may divide a delivery."""
        for later in {"term": 2}, {"rows": None}, {"settled": False}, {"error": {"text": "refused"}}:
            self.report(**later)
            self.back_up(incomplete=["a common end of t and"])
        self.report()
        before(self.old, "topic_report", TimedOut(), times=2)
        self.back_up()
        self.own.write("x", producer=1)
        self.back_up(incomplete=[f"a transaction stays open in {OWN}-0"])
        before(self.old, "topic_report", NotAuthorised())
        self.assertRaises(NotAuthorised, self.back_up)

    def test_compaction_may_have_removed_schedules(self):
        """If this failed, a slow backup would silently lack schedules, or a fast one would raise a false alarm."""
        before(self.old, "fetch", partial(self.own.write, "a"), times=1)
        self.back_up()
        self.old.set_configs(OWN, {"min.compaction.lag.ms": "0"})
        before(self.old, "fetch", partial(self.own.write, "a"), times=1)
        self.back_up(incomplete=["any schedules that"])
        self.back_up()

    def test_a_target_without_a_leader(self):
        """If this failed, a partition without a leader would be reported as backed up."""
        self.report()
        self.old.available_offsets = lambda partitions: self.old.offsets(set(partitions) - {T0})
        self.back_up(incomplete=["t-0 from offset 0 on .it has no leader"])
