"""The end offsets of a backup divide no transaction and no delivery, or the backup says that they may."""

from functools import partial

from nebula.backup import transaction_cut
from nebula.backup.catalog import Catalog
from nebula.backup.cluster_access import StoredOffset
from nebula.backup.schedule_cut import NO_DELIVERIES
from nebula.backup.transaction_cut import OPEN_S
from nebula.backup.transaction_history import MARKERS_S
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.errors.client import (
    NotAuthorised,
    TimedOut,
)
from nebula.records.schedules import DELIVERY_ID
from tests.backup.memory_cluster import COMPACTED, T0, T1, MemoryCase, before
from tests.backup.test_transaction_cut import write_offset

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
        self.assertEqual((self.back_up().catalog.records, self.old.paused_s), (5, 0))
        self.log.write("h", producer=2)
        self.log.finish(2)
        self.back_up(incomplete=["'t', 'committed transactions in t-0 from offset 5 on"])
        self.assertAlmostEqual(self.old.paused_s, OPEN_S)
        self.assertEqual(self.restored(missing=["committed transactions"]), "abcde")

    def test_the_open_transaction_ends(self):
        """If this failed, a backup would not include what it has waited for, or would include aborted records."""
        self.log.write("e", producer=1)
        self.log.write("f", producer=2)
        self.log.finish(2)
        before(self.old, "pause", partial(self.log.finish, 1, False), lambda _: self.old.paused_s > 10, times=1)
        self.back_up()
        self.assertEqual((self.restored(), self.verify(), round(self.old.paused_s)), ("abcd.f.", 5, 10))

    def test_plain_records_behind_it(self):
        """If this failed, neither the backup nor its restore would say that acknowledged records are lacking."""
        self.log.write("e", producer=1)
        self.log.write("f")
        self.back_up(incomplete=["acknowledged records behind"])
        self.restore(missing=["acknowledged records behind"])

    def process_one(self, producer=1):
        """Commit a record, and the offset after it."""
        self.log.write("x", producer)
        write_offset(self.old.log(OFFSETS_TOPIC), producer, "g", T0, self.log.end)
        self.old.commit("g", {T0: StoredOffset(self.log.end, "")})
        for log in self.log, self.old.log(OFFSETS_TOPIC):
            log.finish(producer)

    def test_commits_after_the_groups_were_read(self):
        """If this failed, a backup would have a transaction's records without its offsets."""
        self.old.create_topic(OFFSETS_TOPIC)
        before(self.old, "high_watermarks", self.process_one, times=2)
        catalog = self.back_up().catalog
        self.assertEqual((catalog.groups["g"][0].offset, catalog.records), (7, 8))

    def test_offsets_that_may_not_be_read(self):
        """If this failed, a backup would have a transaction's records without its offsets, and not say so."""
        self.old.create_topic(OFFSETS_TOPIC)
        for method, is_offsets in ("partition_count", OFFSETS_TOPIC.__eq__), ("fetch_uncommitted", T0.__ne__):
            before(self.old, method, NotAuthorised(), lambda first, *_, is_offsets=is_offsets: is_offsets(first))
            before(self.old, "all_groups", self.process_one, times=2)
            self.assertEqual(self.back_up().catalog.groups["g"][0].offset, self.log.end - 1)
            before(self.old, "all_groups", self.process_one)
            self.back_up(incomplete=[f"the last transactions in t .*`read` on the topic {OFFSETS_TOPIC}"])
            self.restore(missing=["the last transactions in t "], notes=None, keep_closed=True)
            self.back_up(notes=["transactions kept committing in t,"], partial_transactions=True)
            del self.old.all_groups
            delattr(self.old, method)

    def test_an_earlier_commit_of_the_same_offset(self):
        """If this failed, a group's offset would pass input whose output, by another worker, is left out."""
        offsets = self.old.create_topic(OFFSETS_TOPIC)
        self.log.write("x", producer=2)

        def commit_both():
            for producer in 1, 2:
                self.log.write(str(producer), producer)
                write_offset(offsets, producer, "g", T0, producer)
                for log in self.log, offsets:
                    log.finish(producer)

        before(self.old, "transaction_states", commit_both, times=1)
        self.back_up()
        self.assertEqual((self.restored(), self.new.committed["g"][T0].offset), ("abcdx1.2.", 2))

    def test_a_later_epoch_is_seen_before_a_part(self):
        """If this failed, a transaction would lack its part in a partition that was read just before the others."""
        self.old.add_partitions("t", 2)
        self.log.write("x", producer=1)
        current = self.old.high_watermarks

        def commit_twice():
            self.old.log(*T1).write("y", producer=1)
            for log in self.log, self.old.log(*T1):
                log.finish(1, epoch=1)
            self.log.write("z", producer=1)
            self.log.finish(1, epoch=2)
            self.old.high_watermarks = with_an_old_t1

        def with_an_old_t1(partitions):
            if T1 not in partitions:
                return current(partitions)
            del self.old.high_watermarks
            return current(partitions) | {T1: 0}

        before(self.old, "transaction_states", commit_twice, times=1)
        self.back_up()
        self.assertEqual((self.restored(), self.new.text(*T1)), ("abcdx.", "y."))

    def commit_to_new_partition(self, grows=False, producer=1):
        """Commit a transaction in "t" and in a partition that it creates."""
        if grows:
            self.old.add_partitions("t", len(self.old.topic("t").logs) + 1)
        new = self.old.topic("t").logs[-1] if grows else self.old.create_topic(f"new{len(self.old.known)}")
        for log in self.log, new:
            log.write("x", producer)
            if producer:
                log.finish(producer)

    def test_partitions_that_are_created_meanwhile(self):
        """If this failed, a complete backup would lack the part of a transaction in a new topic or partition."""
        for grows, tp in (False, ("new1", 0)), (True, T1):
            before(self.old, "all_groups", partial(self.commit_to_new_partition, grows), times=1)
            self.back_up()
            self.assertEqual((self.restored()[-2:], self.new.text(*tp)), ("x.", "x."))

    def test_partitions_that_keep_being_created(self):
        """If this failed, a backup would never end, would fail for unrelated topics, or would divide a transaction."""
        for create, expected in (
            (lambda: self.old.create_topic(f"empty{len(self.old.known)}"), {}),
            (partial(self.commit_to_new_partition, producer=0), {"notes": ["not copied: new4-0 "]}),
            (self.commit_to_new_partition, {"incomplete": ["new7-0 .*parts of its transactions"]}),
            (self.commit_to_new_partition, {"notes": ["not copied: new10-0 "], "partial_transactions": True}),
        ):
            before(self.old, "all_groups", create)
            self.back_up(**expected)
            del self.old.all_groups

    def test_no_boundary(self):
        """If this failed, a backup would search for ever, or would be complete without a cut."""
        self.patch(transaction_cut, "OPEN_S", 1)
        self.log.write("x", producer=1)
        self.old.states[1] = "PrepareCommit"
        self.back_up(incomplete=["the last transactions in t .*`describe` on their transactional IDs"])

    def test_an_open_transaction_that_is_not_listed(self):
        """If this failed, a user without that permission would get no backup, or would not learn of the assumption."""
        self.log.write("x", producer=1)
        self.old.states[1] = None
        self.back_up(notes=["not verified: that the open transaction in t "])
        self.assertEqual(round(self.old.paused_s), MARKERS_S)

    def test_overlapping_transactions(self):
        """If this failed, a restore would have a transaction that committed after its restore point, the next restore
        point would lack it, or an earlier release would ignore that it is left out."""
        self.log.write("e", producer=1)
        self.log.write("f", producer=2)
        self.log.finish(2)
        self.log.write("g", producer=1)
        before(self.old, "offsets_when_stable", partial(self.log.finish, 1), times=1)
        catalog = self.back_up().catalog
        self.assertEqual((self.restored(), Catalog.decode(catalog.encode())), ("abcd.f.", catalog))
        self.assertIn(b'"form": 4', catalog.encode())
        self.old.available_offsets = lambda _partitions: {}
        self.back_up(incomplete=["no leader"])
        self.assertEqual(self.restored(missing=["no leader"]), "abcd.f.")
        self.assertEqual(self.restored(keep_closed=True, missing=["no leader"]), "abcd")
        del self.old.available_offsets
        self.assertNotIn(b"left_out", self.back_up().catalog.encode())
        self.restore()
        self.assertEqual(self.new.text(), "abcdef.g.")

    def test_deliveries_need_no_cut(self):
        """If this failed, the deliveries of schedules, which have a cut of their own, would delay a backup."""
        self.log.write("x", producer=1, headers=[(DELIVERY_ID, b"1")])
        self.old.states[1] = "PrepareCommit"
        self.assertEqual((self.back_up().catalog.records, self.old.paused_s), (4, 0))

    def test_compaction_overtakes_the_cut(self):
        """If this failed, a backup that reads on to replace compacted records would divide transactions silently."""
        self.old.set_configs("t", COMPACTED)

        def replace_the_last_record():
            last = self.log.end - 2
            self.log.write("x", producer=1)
            self.log.finish(1)
            self.log.compact(last)

        self.log.write("xx")
        before(self.old, "plan_fetches", replace_the_last_record)
        before(self.old, "all_groups", partial(self.log.write, "xx"))
        self.back_up(incomplete=["later transactions have replaced them"])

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
        self.old.states[1] = "PrepareCommit"
        before(self.old, "pause", self.old.states.clear)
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
