"""Rescues of a node's files into a cluster in memory: what is published, refused and reported."""

import shutil
from functools import partial
from pathlib import Path

from nebula.backup import rescue
from nebula.backup.catalog import BackupFailed
from nebula.backup.cluster_access import StoredOffset
from nebula.backup.rescue import CONFIGS_WHILE_PUBLISHING, Rescue
from nebula.backup.schema_ids import is_reservation
from nebula.backup.survivor import Survivor
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.client.core.administration.acls import Acl
from nebula.cluster.access.acls import AddRules, Operation, Pattern, Resource, Rule
from nebula.cluster.commands import EditConfigs
from nebula.cluster.groups.records import Committed, offset_key, offset_value
from nebula.cluster.shares.positions import PAGE_COUNT, PAGE_ROW
from nebula.cluster.shares.records import ShareKey, ShareState, change_records, state_key, state_value
from nebula.cluster.shares.spans import StoredSpan
from nebula.errors.client import (
    TimedOut,
)
from nebula.records.batch import TRANSACTIONAL
from nebula.records.record import build_batch
from nebula.records.recurrence_rules import RecurrenceRule
from nebula.records.schedules import (
    DELIVERED,
    DELIVERY_ID,
    NEXT,
    Receipt,
    Schedule,
    ScheduleProgress,
    delivery_id,
    occurrence_id,
)
from tests.backup.memory_cluster import COMPACTED, NOW_MS, T0, MemoryCluster, TextCase, before
from tests.backup.test_registry_merge import schema
from tests.broker.replicas.test_transactions import finish, record
from tests.broker.upkeep.node import DatedNode, JobsAtTurnEnd

TIER = "quick"

OFFSETS, SHARES, OWN = "__consumer_offsets", "__share_group_state", "__schedules.t"
SUMMARY = "also in this directory"


class RescueCase(TextCase):
    """The topic "t" has the records b to d at the offsets 1 to 3."""

    def setUp(self):
        self.node, self.new = DatedNode(), MemoryCluster("new")
        self.node.create("t", retention_ms="-1")
        for letter in (b"a", b"b", b"c", b"d"):
            self.write("t", letter, letter)
        self.node.replica().begin_at(self.node.replica().log.start(), 1, self.node.replica().log.start_producers(), b"")
        self.topic_id, self.root = self.node.cluster.topic("t").topic_id, None

    def write(self, topic, key, value, headers=(), time_ms=NOW_MS):
        if self.node.cluster.topic(topic) is None:
            self.node.create(topic, cleanup_policy="compact")
        self.node.write(build_batch([(key, value, headers, time_ms)]), topic)

    def directory(self, name=""):
        """The node's data directory, or that of one partition. The first call writes the files."""
        if self.root is None:
            self.root = Path(self.mktemp())
            for replica in self.node.replicas.groups.values():
                replica.save()
            for path in self.node.disk.by_path():
                copy = self.root / path.removeprefix("/d/")
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(self.node.disk.read_file(path))
        return next(self.root.glob(f"partitions/*{name}*")) if name else self.root

    def rescue(self, *topics, partition="", notes=(), missing=(), **options):
        """Plan and run a rescue, and assert what it reports."""
        job = Rescue(Survivor(str(self.directory(partition))), topics, **options)
        job.plan(self.new)
        planned, progress = job.notes, []
        job.run(self.new, progress.append)
        if not missing:
            self.assertEqual(sum(progress), sum(job.counts))
        self.assert_texts(job.missing, *missing)
        self.assert_texts([*planned, *job.notes], *notes)
        return job

    def existing(self, letters="", configs=()):
        self.new.known.clear()
        self.new.create_topic("t", configs={"retention.ms": "-1", **dict(configs)}).write(letters)


class RecordTests(RescueCase):
    def test_only_committed_records(self):
        """If this failed, a rescue would publish deleted or aborted records, or undecided ones unasked."""
        for producer in (7, 8):
            self.node.write(record(producer, 0))
        self.node.result(partial(finish, self.node.replica(), 7, committed=False))
        job = self.rescue("t")
        self.assertEqual((self.new.text(), job.counts, job.published, job.left_out.total()), ("bcd", [3], 3, 2))
        job = self.rescue("t", undecided=True)
        self.assertEqual((self.new.text(), job.skipped, job.published, job.present(T0)), ("bcd8.0", 3, 1, 3))

    def test_an_interruption(self):
        """If this failed, a half-rescued topic would delete records, or a rerun would repeat them."""
        given = {"retention.bytes": "9", "confluent.value.schema.validation": "true"}
        self.node.configure(**given)
        before(self.new, "publish_later", TimedOut(), lambda _topic, key, _value: key == b"d", times=1)
        self.assertRaises(TimedOut, self.rescue, "t")
        self.assertEqual(self.new.own_configs("t"), CONFIGS_WHILE_PUBLISHING)
        before(self.new, "publish_later", lambda: self.assertEqual(self.new.own_configs("t"), CONFIGS_WHILE_PUBLISHING))
        self.rescue("t", configs={"retention.ms": "9" * 12}, notes=["was interrupted"])
        self.assertEqual((self.new.text(), self.new.own_configs("t")), ("bcd", given | {"retention.ms": "9" * 12}))

    def test_a_partition_with_records(self):
        """If this failed, records would be repeated or out of order, or would follow others without a warning."""
        for letters, start, text, notes in (
            ("bcdx", 0, "bcdx", []),
            ("bx", 0, "bxcd", ["follow them$"]),
            ("b", 1, ".bcd", ["publishes them again"]),
        ):
            self.existing(letters)
            self.new.log().start = start
            self.rescue("t", notes=notes)
            self.assertEqual(self.new.text(), text)
        for letters in ("c", "bd"):
            self.existing(letters)
            self.rescue("t", missing=["repeated or out of order"])
            self.assertEqual(self.new.text(), letters)

    def test_a_compacted_partition(self):
        """If this failed, old values would replace newer ones, or deleted keys would stay without a word."""
        self.node.configure(cleanup_policy="compact")
        self.existing("bc", COMPACTED)
        self.new.log().compact(1)
        self.new.publish_later("t", b"c", b"newer")
        self.rescue("t", missing=["repeated or out of order"])
        self.existing("bxy", COMPACTED)
        self.new.publish_later("t", b"y", None)
        self.rescue("t", notes=["never had: 'x'$", "replace the values"])

    def test_a_partition_that_cannot_take_them(self):
        """If this failed, a rescue would change timestamps, stop halfway, or overlook hidden records."""
        self.existing()
        self.new.log().write("b", producer=1)
        self.assertIsNone(self.rescue("t", missing=["an open transaction"]).present(T0))
        for configs, reason in (
            ({"message.timestamp.type": "LogAppendTime"}, "timestamps"),
            ({"max.message.bytes": "9"}, "would refuse"),
        ):
            self.existing("", configs)
            self.assertEqual(self.rescue("t", missing=[reason], notes=["keeps its configs"]).published, 0)
        self.rescue("t", configs={"max.message.bytes": "999"}, notes=["-c changes max.message.bytes from 9 to 999"])
        self.assertEqual((self.new.text(), self.new.own_configs("t")["max.message.bytes"]), ("bcd", "999"))

    def test_another_rescue_at_the_same_time(self):
        """If this failed, repeated records would go unreported, or those of producers would count as such."""
        for letter, missing in ("x", []), ("b", ["1 records are repeated"]):
            self.existing()
            before(self.new, "publish_later", partial(self.new.log().write, letter), times=1)
            self.rescue("t", missing=missing)

    def test_configs_that_delete_records(self):
        """If this failed, rescued records would be deleted without a warning."""
        self.write("t", b"e", b"e", time_ms=1000)
        day = {"retention.ms": "86400000"}
        self.assertRaises(BackupFailed, self.rescue, configs={"retention.ms": "soon"})
        self.rescue("t", target="a", configs=day)
        self.rescue("t", target="b", configs=day | COMPACTED, notes=["compaction will delete"])
        self.existing("", day)
        self.rescue("t", notes=["keeps its configs"])
        self.new.set_configs(None, {"log.retention.bytes": "9"})
        self.rescue("t", target="c", notes=["could delete restored records"])
        self.assertEqual(self.new.own_configs("c")["retention.bytes"], "-1")

    def test_corrupt_files(self):
        """If this failed, corruption would go unreported, or configs would be taken from a log with a hole."""
        for name in ("-t-0", "00000000-"):
            (path,) = self.directory(name).glob("*.log")
            path.write_bytes(path.read_bytes().replace(b"\2c\2c", b"\2c\2?").replace(b"disk-1", b"disk-?"))
        self.rescue(notes=["cannot be read here"], missing=["t-0 .this replica is corrupt"])
        self.assertEqual(self.new.own_configs("t"), {"retention.ms": "-1"})

    def test_partitions_of_other_nodes(self):
        """If this failed, a rescue would seem whole although the node lacks partitions."""
        for name in ("u", OFFSETS):
            self.node.create(name, 2)
        for name in ("u", OFFSETS):
            shutil.rmtree(self.directory(f"-{name}-1"))
        self.new.create_topic("u")
        self.rescue("u", missing=["partition 1 of u", "positions of some groups"], notes=["the others are added"])
        self.assertEqual((self.new.topics(), self.new.partition_count("u")), (["u"], 2))

    def test_schemas(self):
        """If this failed, one ID would name two schemas, now or later, or retention would delete schemas."""
        self.write("_schemas", *schema("a", 1)[2:4])
        self.rescue("t", notes=["without -t _schemas"])
        self.rescue("_schemas", configs={"cleanup.policy": "delete"}, notes=["is not applied"])
        self.assertEqual(
            (list(map(is_reservation, self.new.consume("_schemas"))), self.new.own_configs("_schemas")),
            ([False, True], COMPACTED),
        )
        self.new.log("_schemas").truncate(0)
        self.new.publish_later("_schemas", *schema("b", 1, '"long"')[2:4])
        self.assertEqual(self.rescue("_schemas", missing=["differs from the source's in ID 1"]).published, 0)

    def test_records_without_their_schemas(self):
        """If this failed, records that were rescued with -t would be decoded with another schema, now or later."""
        self.write("_schemas", *schema("a", 1)[2:4])
        self.write("u", b"key", b"\0\0\0\0\1value")
        self.rescue("u", notes=["without -t _schemas"])
        self.assertEqual(list(map(is_reservation, self.new.consume("_schemas"))), [True])
        self.new.known.clear()
        self.new.create_topic("_schemas", configs=COMPACTED)
        self.new.publish_later("_schemas", *schema("b", 1, '"long"')[2:4])
        self.rescue("u", notes=["without -t _schemas"], missing=["schemas with the IDs 1 "])

    def test_schedules(self):
        """If this failed, a rescue would repeat a delivery or a cancelled schedule, or lose one silently."""
        for name in (b"in target", b"lacking", b"pending", b"cancelled"):
            self.write(OWN, name, *Schedule(NOW_MS, None, name, ()).stored())
        self.write("t", None, b"x", [(DELIVERY_ID, delivery_id("t", b"in target", 0, NOW_MS))])
        self.write(OWN, b"cancelled", None)
        for name in (b"lacking", b"compacted"):
            self.write(OWN, name, None, [(DELIVERED, b"0")])
        self.write(OWN, *Receipt(self.topic_id, "", 5, 2, {0: 6}).stored())
        self.rescue("t", missing=["pending schedules of t"])
        job = self.rescue("t", OWN, missing=["has compacted: 'compacted'"])
        self.assertEqual(
            ([each.value for each in self.new.consume(OWN)], job.counts), ([b"lacking", b"pending"], [4, 2])
        )

    def test_a_recurring_schedule(self):
        """If this failed, a rescued rule would repeat a delivered occurrence, or depend on its old offsets."""
        declared = Schedule(NOW_MS, None, b"v", [], rule=RecurrenceRule(every_ms=1000))
        self.write(OWN, b"a", *declared.stored())
        self.write(OWN, *ScheduleProgress(declared.rule, 0, NOW_MS + 1000).stored(b"a"))
        identity = occurrence_id("t", b"a", declared.rule, NOW_MS + 1000)
        self.write("t", None, b"v", [(DELIVERY_ID, identity), (NEXT, b"%d" % (NOW_MS + 5000))])
        self.rescue("t", OWN)
        self.assertEqual(list(map(Schedule.of, self.new.consume(OWN))), [declared._replace(due_ms=NOW_MS + 5000)])

    def test_an_existing_registry_and_schedules(self):
        """If this failed, a rescue would be silent about replaced schemas, or about schedules that will repeat."""
        self.write("_schemas", *schema("a", 2)[2:4])
        self.write(OWN, b"other", None)
        for name in ("_schemas", OWN):
            self.new.create_topic(name, configs=COMPACTED)
        self.new.publish_later("_schemas", *schema("a", 1)[2:4])
        self.new.log(OWN).write("x")
        self.rescue(notes=[SUMMARY, "replace version 1 of a", "an existing registry", "follow them", "cancel`: 'x'"])

    def test_a_refusal_stops_only_its_partition(self):
        """If this failed, a rescue would take the wrong topics, or position groups without their records."""
        for name in ("t2", "u"):
            self.write(name, b"x", b"x")
        self.write(OFFSETS, offset_key("g", *T0), offset_value(Committed(3, 0, "", 0)))
        self.existing("bd")
        self.rescue("t", "u", missing=["records of t-0"])
        self.assertEqual((self.new.topics(), self.new.text("u"), self.new.committed), (["t", "u"], "x", {}))

    def test_every_record_is_checked_before_the_first_is_sent(self):
        """If this failed, a rescue would stop halfway at a record that the topic refuses."""
        for value in (bytes(300), b"small"):
            self.write("t", b"k", value)
        self.existing("", {"max.message.bytes": "200"})
        self.assertEqual(self.rescue("t", missing=["old offset 4"], notes=["keeps its configs"]).published, 0)

    def test_records_that_only_resemble_the_rescued_ones(self):
        """If this failed, a record would be left out because another has the same key, value or time."""
        self.patch(rescue, "MAX_RECORDS_IN_FLIGHT", 2)
        self.existing()
        self.new.log().write("b", time_ms=NOW_MS - 1)
        self.new.publish_later("t", b"b", b"b", headers=[("h", b"")])
        self.new.publish_later("t", b"b", b"x")
        self.assertEqual((self.rescue("t", notes=["follow them"]).published, self.new.text()), (3, "bbxbcd"))

    def test_a_schedule_that_both_clusters_have_delivered(self):
        """If this failed, a rescue would repeat a delivery whose copies differ only in their timestamps."""
        self.write("t", None, b"x", [(DELIVERY_ID, b"1")])
        self.existing("bcd")
        self.new.publish_later("t", None, b"x", 0, [(DELIVERY_ID, b"1")], NOW_MS + 1)
        self.assertEqual(self.rescue("t", missing=["would be repeated"]).published, 0)

    def test_records_that_are_only_in_the_tier(self):
        """If this failed, a rescue would leave out the oldest records without saying where they are."""
        replica = self.node.replica()
        replica.roll()
        self.write("t", b"e", b"e")
        replica.local_goal = 4
        cleaner = Cleaner(JobsAtTurnEnd(self.node.turns), self.node.drain.call_replica, self.node.replicas.has)
        self.node.result(cleaner.move, replica)
        self.rescue("t", missing=[f"offsets 1 to 3 of t-0 .they are only in tiered storage.* -t {self.topic_id}="])
        self.assertEqual(self.new.text(), "e")


class StateTests(RescueCase):
    def setUp(self):
        super().setUp()
        for group, offset in ("g", 1), ("g", 3), ("behind", 0), ("ahead", 9), ("unknown", -1), ("deleted", 2):
            self.write(OFFSETS, offset_key(group, *T0), offset_value(Committed(offset, 0, "", 0)))
        self.write(OFFSETS, offset_key("deleted", *T0), None)
        self.write(OFFSETS, offset_key("of a namesake", *T0), offset_value(Committed(2, 0, "", 0, b"1" * 16)))
        uncommitted = offset_key("g", *T0), offset_value(Committed(4, 0, "", 0)), (), 0
        self.node.write(
            build_batch([uncommitted], producer_id=7, producer_epoch=0, base_sequence=0, attributes=TRANSACTIONAL),
            OFFSETS,
        )
        for group, state in ("q", ShareState(0, start=1, spans=(StoredSpan(2, 3, 2, 1),))), ("new", ShareState(0)):
            self.write(SHARES, state_key(ShareKey(group, self.topic_id, 0)), state_value(state))
        self.node.configure("", log_retention_bytes="9999")
        self.node.submit(
            AddRules((Rule("User:eve", "127.0.0.2", Operation.READ, Resource.TOPIC, Pattern.PREFIXED, "t", False),)),
            EditConfigs("group", "q", (("share.isolation.level", "set", "read_committed"),)),
        )

    def offsets(self):
        return {group: offsets[T0].offset for group, offsets in self.new.committed.items()}

    def test_paged_positions(self):
        """If this failed, a rescued queue would skip the jobs of its waiting keys."""
        pages = (PAGE_ROW.pack(0, 1), *[b""] * (PAGE_COUNT - 1))
        state = ShareState(0, start=1, spans=(StoredSpan(1, 3, 5, 0, -2),), pages=pages)
        for key, value in change_records(ShareKey("q", self.topic_id, 0), None, state):
            self.write(SHARES, key, value)
        self.rescue(notes=[SUMMARY])
        self.assertEqual(self.new.shares["q"][T0].spans, [(0, 2, 5, 0, -2), (0, 2, 6, 1, -1)])

    def test_a_whole_directory(self):
        """If this failed, groups would skip or repeat records, or ACLs would change their meaning."""
        self.rescue(notes=[SUMMARY])
        self.assertEqual((self.new.topics(), self.offsets()), (["t"], {"g": 2, "behind": 0, "ahead": 3}))
        self.assertEqual(self.new.shares, {"q": {T0: (0, [StoredSpan(1, 2, 2, 1)])}})
        self.assertEqual(self.new.rules, [Acl("User:eve", "read", "topic", "t", True, False, "127.0.0.2")])
        self.assertEqual(
            (self.new.defaults(), self.new.own_configs("t")), ({"log.retention.bytes": "9999"}, {"retention.ms": "-1"})
        )
        self.rescue(notes=[SUMMARY])
        self.new.commit("g", {T0: StoredOffset(3, "")})
        self.new.set_share_offsets("q", {T0: 0}, {})
        self.rescue(notes=[SUMMARY, "keep their positions.*: g, q$"])
        self.assertEqual((self.offsets()["g"], self.new.shares["q"][T0].spans), (3, []))

    def test_parts_of_a_directory(self):
        """If this failed, the rescue of one partition would change the cluster's ACLs and defaults."""
        self.rescue(target="copy", notes=["do not get a position in copy: ahead, behind, g, q"])
        self.assertEqual((self.offsets(), self.new.text("copy")), ({}, "bcd"))
        self.rescue(partition="-t-0", notes=["replace those in the cluster: q"])
        self.assertEqual(
            (self.offsets()["g"], list(self.new.of_groups), self.new.rules, self.new.defaults()), (2, ["q"], [], {})
        )
        self.assertEqual(self.new.own_configs("t")["retention.bytes"], "9999")

    def test_no_position_passes_other_records(self):
        """If this failed, groups would skip what producers have written to the new cluster."""
        self.existing("bx", {"retention.bytes": "9999"})
        self.rescue(notes=[SUMMARY, "follow them", "Its groups start before"])
        self.assertEqual((self.offsets(), self.new.shares["q"][T0]), ({"g": 1, "behind": 0, "ahead": 1}, (0, [])))

    def test_a_selected_topic_brings_no_acls(self):
        """If this failed, the rescue of one topic would bring back revoked ACLs and old defaults."""
        self.rescue("t", notes=["replace those in the cluster: q"])
        self.assertEqual((self.offsets()["g"], self.new.rules, self.new.defaults()), (2, [], {}))
