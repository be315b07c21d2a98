"""Restores of topics: their records and configs, reruns, and what must not be overwritten."""

from functools import partial
from random import Random

from nebula.backup import making
from nebula.backup.catalog import BackupFailed
from nebula.backup.cluster_access import StoredOffset
from nebula.backup.making import TIERED
from nebula.backup.restore_notes import restore_notes
from nebula.backup.restore_points import prune, stored_restore_points
from nebula.backup.restoring import CONFIGS_WHILE_FILLING, Restorer, TopicToRestore
from nebula.backup.schema_ids import is_reservation, schemas_in_batch
from nebula.client import Node
from nebula.client.core.administration.acls import Acl
from nebula.cluster.config_edits import GRACE_PERIOD
from nebula.cluster.configs import FENCED, RESTORING
from nebula.cluster.equality import named_schemas
from nebula.cluster.mirrors import MIRROR
from nebula.errors.client import (
    InvalidConfig,
    NotAuthorised,
    NotLeader,
    PolicyViolation,
    TimedOut,
)
from nebula.model import TopicPartition
from nebula.records.batch import read_header
from nebula.records.record import build_batch, read_records
from tests.backup.memory_cluster import COMPACTED, NOW_MS, T0, T1, MemoryCase, MemoryCluster, before
from tests.backup.test_registry_merge import schema

TIER = "quick"


class FillingTests(MemoryCase):
    def test_a_topic_is_closed_until_the_end(self):
        """If this failed, retention or producers would change a half-restored topic, or it would stay closed."""
        self.old.set_configs("t", {"retention.bytes": "9", "segment.ms": "9", FENCED: "true"})
        self.old.topic().replicas, self.log.start = 3, 1
        self.back_up()
        self.assertEqual(self.restore(keep_closed=True), (3, 3))
        closed = self.new.own_configs("t")
        self.assertEqual(
            [closed[key] for key in ("retention.ms", "retention.bytes", "cleanup.policy", RESTORING)],
            ["-1", "-1", "delete", "true"],
        )
        self.assertEqual(self.restore(configs={"segment.ms": "7"}), (3, 3))
        self.assertEqual(self.new.own_configs("t"), {"retention.bytes": "9", "segment.ms": "7"})
        self.assertEqual((self.new.text(), self.new.log().start, self.new.topic().replicas), (".bcd", 1, 1))

    def test_corrupt_chunks(self):
        """If this failed, a check or a restore would pass over corruption, or give up the intact records."""
        self.back_up()
        (name,) = self.chunks()
        data = self.bucket.objects[name]
        size = len(data) // 4
        for changed, text, offsets in (
            (data[: 2 * size - 2] + b"?" + data[2 * size - 1 :], "a.cd", "1 to 1"),
            (data[:7] + b"\1" + data[8:], ".bcd", "0 to 0"),
            (data[: 3 * size], "abc.", "3 to 3"),
            (data[: 2 * size + 9], "ab..", "2 to 3"),
            (b"", "....", "0 to 3"),
        ):
            self.bucket.put(name, changed)
            self.assertRaises(BackupFailed, self.verify)
            self.assertEqual(self.restored(missing=[f"offsets {offsets} of t-0"]), text)

    def test_a_rerun_repeats_what_is_missing(self):
        """If this failed, the second run of a restore would report success despite a missing chunk."""
        self.patch(making, "CHUNK_BYTES", 1)
        self.back_up()
        self.bucket.delete(self.chunks()[:1])
        self.assertRaisesRegex(BackupFailed, "lacks offsets 0 to 1", self.verify)
        for keep_closed in (True, False):
            self.restore(keep_closed=keep_closed, missing=["offsets 0 to 1"])

    def test_requests_that_fail(self):
        """If this failed, a restore would succeed without its records, or repeat those whose response was lost."""
        self.old.add_partitions("t", 2)
        self.back_up()
        for error, raised in (NotAuthorised(), NotAuthorised), (NotLeader(), BackupFailed):
            before(self.new, "restore_batches", error)
            self.assertRaises(raised, self.restore)
            del self.new.restore_batches
        before(self.new, "restore_batches", partial(self.new.log().write, "ab"), times=1)
        self.restore()
        self.assertEqual(self.new.text(), "abcd")

    def test_an_offset_that_a_replica_change_has_taken(self):
        """If this failed, its record would be lacking silently, or the rest of its batch with it."""
        self.back_up()
        self.restore(keep_closed=True)
        self.new.log().write("?")
        self.new.log().compact(4)
        self.log.append(build_batch([(None, value, (), NOW_MS) for value in (b"e", b"f", b"g")]))
        self.back_up()
        self.restore(missing=["offset 4 of t-0"])
        self.assertEqual(self.new.text(), "abcd.fg")

    def test_a_refused_topic(self):
        """If this failed, one topic would stop the others, or its refusal would pass for success."""
        self.old.create_topic("u")
        self.old.commit("g", {TopicPartition("u", 0): StoredOffset(0, "")})
        self.back_up()
        before(self.new, "create_topic", InvalidConfig(), times=4)
        self.assertRaises(InvalidConfig, self.restore)
        del self.new.create_topic
        before(self.new, "create_topic", PolicyViolation(), lambda name, *_: name == "u")
        self.assertRaises(PolicyViolation, self.restore, "u")
        self.restore(missing=["topic u"])
        self.assertEqual((self.new.text(), self.new.committed), ("abcd", {}))

    def test_only_the_losses_of_selected_topics(self):
        """If this failed, the restore of a complete topic would fail because of another one."""
        self.old.create_topic("u")
        before(self.old, "fetch", TimedOut())
        before(self.old, "all_groups", TimedOut())
        self.back_up(incomplete=["some groups", "t-0"])
        self.assertRaisesRegex(BackupFailed, "under one name", self.restore, "t=u", "u")
        self.restore("u=copy")
        self.restore("u", missing=["some groups"])
        self.restore("t=other", missing=["t-0"])

    def test_given_configs_that_would_delete_keys(self):
        """If this failed, -c would let retention delete schemas, or the last values of a compacted topic."""
        for name in ("_schemas", "table"):
            self.old.create_topic(name, configs=COMPACTED)
        self.back_up()
        self.restored(configs={TIERED: "true"}, notes=["not applied to compacted topics: _schemas, table$"])
        self.assertEqual([TIERED in self.new.own_configs(name) for name in ("t", "table")], [True, False])
        self.restored(configs={"cleanup.policy": "delete"}, notes=["schemas and schedules: _schemas$"])
        self.assertEqual(self.new.own_configs("_schemas"), COMPACTED)

    def test_a_failover_to_another_cluster(self):
        """If this failed, a restore would write records or positions into a cluster that it was not meant for."""
        self.old.commit("g", {T0: StoredOffset(1, "")})
        self.back_up()
        for topics in (), ("t",):
            for method, when, text in ("offsets", lambda *_: True, ""), ("topics", lambda: self.new.known, "abcd"):
                self.new = MemoryCluster("old")
                before(self.new, method, partial(setattr, self.new, "id", "other"), when)
                self.assertRaisesRegex(BackupFailed, "belongs to the cluster other", self.restore, *topics)
                self.assertEqual((self.new.text(), self.new.committed), (text, {}))

    def test_every_step_checks_the_cluster(self):
        """If this failed, a step of a restore would change another cluster that has taken over the address."""
        restorer, selected = Restorer(self.new, self.place, self.back_up().catalog), [TopicToRestore("t", "t")]
        self.new.id = "other"
        for step in (
            partial(restorer.fill_topics, selected, int),
            partial(restorer.open, selected),
            partial(restorer.groups_of, selected),
            restorer.groups,
            restorer.access,
            restorer.mirrors,
            restorer.reconcile_schedules,
        ):
            self.assertRaisesRegex(BackupFailed, "belongs to the cluster other", step)
        self.assertEqual(self.new.topics(), [])

    def test_each_partition_gets_its_own_range(self):
        """If this failed, a partition would be trimmed at another's log start, or a group capped at its end."""
        self.old.set_configs("t", {"min.insync.replicas": "2"})
        self.old.add_partitions("t", 2)
        self.old.log(*T1).write("xy")
        self.old.log(*T1).start = 2
        self.old.commit("g", dict.fromkeys((T0, T1), StoredOffset(3, "")))
        self.back_up()
        before(
            self.new, "restore_batches", lambda: self.assertEqual(self.new.own_configs("t")["min.insync.replicas"], "1")
        )
        self.restore()
        self.assertEqual(self.new.offsets("t"), {0: (0, 4), 1: (2, 2)})
        self.assertEqual([each.offset for each in self.new.committed["g"].values()], [3, 2])


class RerunTests(MemoryCase):
    def test_closed_topics_that_differ(self):
        """If this failed, a restore would continue a topic that is no copy of the backup's."""
        self.old.set_configs("t", COMPACTED)
        self.back_up()
        for letters, start, partitions, configs, reason in (
            ("xbc", 0, 1, {}, "a record at offset 0"),
            ("abcde", 0, 1, {}, "a record at offset 4"),
            ("ab", 1, 1, {}, "starts at offset 1"),
            ("", 0, 2, {}, "has 2 partitions"),
            ("", 0, 1, {TIERED: "true"}, "is tiered here"),
        ):
            self.new.known.clear()
            self.new.create_topic("t", partitions, configs=CONFIGS_WHILE_FILLING | configs).write(letters)
            self.new.log().start = start
            self.assertRaisesRegex(BackupFailed, reason, self.restore)

    def test_a_difference_far_from_the_end(self):
        """If this failed, a topic that only ends like the backup's would be continued, or pass for a restored one."""
        self.old.create_topic("u")
        self.log.write(150 * "x")
        self.back_up()
        self.new.create_topic("u", configs=CONFIGS_WHILE_FILLING)
        self.new.create_topic("t", configs=CONFIGS_WHILE_FILLING).write("a?cd" + 150 * "x")
        self.assertRaisesRegex(BackupFailed, "a record at offset 1 ", self.restore)
        self.new.topic().configs.clear()
        self.assertRaisesRegex(BackupFailed, "already has a topic 't'", self.restore)

    def test_the_backup_has_lost_what_was_copied(self):
        """If this failed, a standby could not be opened after the loss of a file whose records it has."""
        self.back_up()
        self.restore(keep_closed=True)
        self.bucket.delete(self.chunks())
        self.restore(missing=["offsets 0 to 3"])
        self.assertEqual((self.new.text(), self.new.own_configs("t")), ("abcd", {}))

    def test_a_newer_backup(self):
        """If this failed, a standby would keep outdated configs, lose the operator's, or lack new partitions."""
        self.old.set_configs("t", {"segment.ms": "9", TIERED: "true"})
        self.back_up()
        self.restore(keep_closed=True)
        self.new.set_configs("t", {"flush.ms": "1"})
        self.old.topic().configs.clear()
        self.old.add_partitions("t", 2)
        self.old.log(*T1).write("x")
        self.back_up()
        self.restore(notes=[f"t keeps flush.ms=1, {TIERED}=true,"])
        self.assertEqual((self.new.own_configs("t"), self.new.text(*T1)), ({"flush.ms": "1", TIERED: "true"}, "x"))

    def test_a_backup_that_switches_tiering_off(self):
        """If this failed, opening a topic would delete the restored records that are only in its bucket."""
        self.new.create_topic("t", configs=CONFIGS_WHILE_FILLING | {TIERED: "true"})
        self.old.set_configs("t", {TIERED: "false", "remote.log.delete.on.disable": "true"})
        self.back_up()
        self.assertRaisesRegex(BackupFailed, "switches tiered storage off", self.restore)
        self.restore(configs={TIERED: "false"})

    def test_open_topics(self):
        """If this failed, someone else's topic would pass for a restored one, or a rerun would rewind groups."""
        self.old.create_topic("u").write("x")
        self.old.set_configs("t", {"segment.ms": "9"})
        self.old.commit("g", {T0: StoredOffset(1, "")})
        self.back_up()
        for letters, of_closed in ("abcx", "x"), ("abc", "x"), ("abcd", None), ("abcde", ""):
            self.new.known.clear()
            self.new.create_topic("t").write(letters)
            if of_closed is not None:
                self.new.create_topic("u", configs=CONFIGS_WHILE_FILLING).write(of_closed)
            self.assertRaisesRegex(BackupFailed, "already has a topic 't'", self.restore)
        self.new.log("u").write("x")
        self.new.commit("g", {T0: StoredOffset(5, "")})
        self.restore(missing=["segment.ms=9 of topic t"])
        self.assertEqual(
            (self.new.own_configs("t"), self.new.own_configs("u"), self.new.committed["g"][T0].offset), ({}, {}, 5)
        )
        self.assertRaisesRegex(BackupFailed, "already has a topic", self.restore)

    def test_leftovers_of_an_earlier_restore(self):
        """If this failed, removed users and ACLs would stay in force, or topics closed, without a word."""
        self.back_up()
        for name, configs in ("t", CONFIGS_WHILE_FILLING), ("closed", CONFIGS_WHILE_FILLING), ("open", {}):
            self.new.create_topic(name, configs=configs)
        self.new.credentials.append(["eve"])
        self.new.add_acls([Acl("User:eve", "all", "cluster")])
        before(self.new, "groups", TimedOut())
        self.restore(notes=[r"to producers: closed\.", "not verified: .* groups", "the ACL User:eve .*; user eve"])

    def test_a_registry_that_has_its_reservation(self):
        """If this failed, a restore that was interrupted just before its end could not be rerun."""
        self.old.create_topic("_schemas", configs=COMPACTED).write("a")
        self.back_up()
        before(self.new, "set_configs", TimedOut(), times=1)
        self.assertRaises(TimedOut, self.restore, "_schemas")
        self.restore("_schemas")
        self.assertEqual(self.new.own_configs("_schemas"), COMPACTED)

    def test_an_open_topic_that_differs_in_one_partition(self):
        """If this failed, a restore would take an unrelated topic for its own work, and report success."""
        self.old.create_topic("u")
        self.old.add_partitions("t", 2)
        self.old.log(*T1).write("xy")
        self.back_up()
        for contents in ["abcd"], ["abcd", "x"], ["abcd", "?y"]:
            self.new.known.clear()
            self.new.create_topic("u", configs=CONFIGS_WHILE_FILLING)
            self.new.create_topic("t", len(contents))
            for number, letters in enumerate(contents):
                self.new.log("t", number).write(letters)
            self.assertRaisesRegex(BackupFailed, "already has a topic 't'", self.restore)

    def test_a_closed_topic_without_compaction_is_compared(self):
        """If this failed, a restore would continue the records of another backup, or take over an opened topic."""
        self.back_up()
        self.new.create_topic("t", configs=CONFIGS_WHILE_FILLING).write("xb")
        self.assertRaisesRegex(BackupFailed, "a record at offset 0", self.restore)
        self.new.set_configs("t", {RESTORING: "false"})
        self.assertRaisesRegex(BackupFailed, "already has a topic", self.restore)

    def test_tiering_is_switched_off_with_a_config_of_the_topic(self):
        """If this failed, a config that only the closed topic has would delete restored records in the bucket."""
        self.new.create_topic(
            "t", configs=CONFIGS_WHILE_FILLING | {TIERED: "true", "remote.log.delete.on.disable": "true"}
        )
        self.old.set_configs("t", {TIERED: "false"})
        self.back_up()
        self.assertRaisesRegex(BackupFailed, "switches tiered storage off", self.restore)


class DefaultTests(MemoryCase):
    def test_defaults_of_the_new_cluster(self):
        """If this failed, the new cluster's defaults would delete restored records."""
        self.back_up()
        for name, value, own in (
            ("retention.ms", "604799999", {"retention.ms": "-1"}),
            ("retention.ms", "604800001", {"retention.ms": "-1"}),
            ("retention.ms", "-1", {}),
            ("retention.bytes", "0", {"retention.bytes": "-1"}),
            ("cleanup.policy", "compact,delete", {"cleanup.policy": "delete"}),
        ):
            self.new.known, self.new.cluster_configs = {}, {f"log.{name}": value}
            self.restore(notes=["could delete restored records"] if own else [])
            self.assertEqual(self.new.own_configs("t"), own)

    def test_defaults_of_the_backup(self):
        """If this failed, a restore would delete the records of other topics, or lose an inherited retention."""
        self.old.set_configs(None, {"log.retention.bytes": "9"})
        self.back_up()
        for name, configs in ("plain", {}), ("own", {"retention.bytes": "-1"}), ("table", COMPACTED):
            self.new.create_topic(name, configs=configs)
        self.assertRaisesRegex(BackupFailed, r"could delete records of plain\.", self.restore)
        self.restore("t=copy")
        self.assertEqual((self.new.own_configs("copy"), self.new.defaults()), ({"retention.bytes": "9"}, {}))
        del self.new.known["plain"]
        self.restore()
        self.assertEqual((self.new.own_configs("t"), self.new.defaults()), ({}, self.old.defaults()))
        self.assertEqual(self.back_up(["t"]).catalog.topics["t"].configs, {"retention.bytes": "9"})

    def test_defaults_that_cannot_be_read(self):
        """If this failed, unknown defaults would count as harmless."""
        self.back_up()
        before(self.new, "defaults", NotAuthorised())
        self.assertRaises(NotAuthorised, self.restore, "t")
        self.restore(notes=["not verified: the defaults"])

    def test_the_grace_period(self):
        """If this failed, a restore would shorten the grace period, and so delete the last copy of records."""
        self.old.set_configs(None, {GRACE_PERIOD.name: "5000"})
        self.back_up()
        for tier, own, is_kept in ("s3://tier", "5001", True), ("s3://tier", "4999", False), ("", "5001", False):
            self.new.known, self.new.cluster_configs = {}, {GRACE_PERIOD.name: own}
            self.new.set_node_configs(1, {"nebula.tier": tier})
            self.restore(notes=["keeps its grace period"] * is_kept)
            self.assertEqual(self.new.defaults()[GRACE_PERIOD.name], own if is_kept else "5000")

    def test_a_default_policy_that_would_compact_other_topics(self):
        """If this failed, a restore would switch compaction on for topics that it does not restore."""
        self.old.set_configs(None, {"log.cleanup.policy": "compact"})
        self.back_up()
        for name, configs in ("plain", {}), ("own", {"cleanup.policy": "delete"}), ("__consumer_offsets", {}):
            self.new.create_topic(name, configs=configs)
        self.assertRaisesRegex(BackupFailed, r"could delete records of plain\.", self.restore)

    def test_one_node_with_a_bucket_keeps_the_grace_period(self):
        """If this failed, a restore would end the grace period because one node has no --tier."""
        self.old.set_configs(None, {GRACE_PERIOD.name: "0"})
        self.back_up()
        self.new.members.append(Node(2, "127.0.0.1", 2))
        self.new.set_node_configs(2, {"nebula.tier": "s3://tier"})
        self.new.reports["levels"]["finalized"] = GRACE_PERIOD.since
        self.new.set_configs(None, {GRACE_PERIOD.name: "1000"})
        self.restore(notes=["keeps its grace period"])
        self.assertEqual(self.new.defaults(), {GRACE_PERIOD.name: "1000"})


class UnverifiedTests(MemoryCase):
    def test_users_and_mirrors_that_cannot_be_listed(self):
        """If this failed, a backup would take a refused listing for an empty one."""
        self.old.reports["credentials"] = None
        before(self.old, "users", NotAuthorised(), times=1)
        self.back_up(notes=["not verified: whether the cluster has users"])
        self.old.set_configs("t", {MIRROR: "source"})
        before(self.old, "report", NotAuthorised(), lambda path: path == "mirrors")
        self.back_up(["t"], notes=["not verified: whether mirrors have lost tombstones"])

    def test_a_history_that_cannot_be_compared(self):
        """If this failed, a backup would silently continue the records of a cluster that may have been rolled back."""
        self.back_up()
        self.log.write("e")
        before(self.old, "_fetch", TimedOut(), lambda _tp, offset, *_: offset < 4)
        self.back_up(notes=["not verified: that t still has the records"])


class IncompletePointTests(MemoryCase):
    def fail_to_back_up(self):
        self.old.set_configs("t", {RESTORING: "true"})
        return self.back_up(incomplete=["topic t"]).catalog.made

    def test_the_newest_complete_one_stays(self):
        """If this failed, failing backups would delete the last copy of a topic, or --keep would delete nothing."""
        self.back_up()
        complete = self.back_up().catalog.made
        for _ in range(3):
            incomplete = self.fail_to_back_up()
            prune(self.place, 1)
            self.assertEqual(stored_restore_points(self.place), [complete, incomplete])
        self.restore("t", notes=[f"{incomplete} is not used, because it is incomplete"])
        self.assertEqual(self.new.text(), "abcd")
        self.assertRaisesRegex(BackupFailed, "has no topic 't'", self.restore, "t", restore_point=incomplete)
        self.old.topic().configs.clear()
        complete = self.back_up().catalog.made
        prune(self.place, 1)
        self.assertEqual(stored_restore_points(self.place), [complete])

    def test_a_selection_does_not_replace_it(self):
        """If this failed, a complete backup of one topic would end the protection of the whole cluster's."""
        self.old.create_topic("u")
        made = [self.back_up().catalog.made, self.fail_to_back_up(), self.back_up(["u"]).catalog.made]
        prune(self.place, 1)
        self.assertEqual(stored_restore_points(self.place), made)


class NoteTests(MemoryCase):
    def test_differences_from_the_original(self):
        """If this failed, a user would not learn of lacking schemas, topics or replicas."""
        self.old.create_topic("_schemas", replicas=3)
        whole, selected = self.back_up().catalog, self.back_up(["t"]).catalog
        for arguments, *notes in (
            ((whole, (), "new", 2),),
            ((whole, ["t"], "old", 1),),
            ((whole, ["t"], "old", 3), "fewer than 3 replicas"),
            ((whole, ["_schemas"], "new", 3),),
            ((whole, (), "new", 3), r"fewer than 3 replicas.*: t\."),
            ((whole, ["t"], "new", 1), "without -t _schemas"),
            ((selected, (), "new", 1), "no other topics and no schemas"),
            ((selected, (), "old", 1), "no other topics$"),
        ):
            self.assert_texts(restore_notes(*arguments), *notes)


class OmittedSchemaTests(MemoryCase):
    """The first record of "u" names the schema with the ID 1, and the restore leaves out the registry."""

    def setUp(self):
        super().setUp()
        self.register(self.old, '"int"')
        self.old.create_topic("u")
        self.old.publish_later("u", None, b"\0\0\0\0\1value")

    def register(self, cluster, text, subject="a"):
        cluster.create_topic("_schemas", configs=COMPACTED)
        cluster.publish_later("_schemas", *schema(subject, 1, text)[2:4])

    def reservations(self):
        return list(map(is_reservation, self.new.consume("_schemas")))

    def test_unknown_ids_are_reserved(self):
        """If this failed, the next schema would get the ID 1, or plain records would make a registry."""
        self.back_up()
        self.restore("t", notes=None)
        self.assertEqual(self.new.topics(), ["t"])
        self.restore("u", notes=None)
        self.assertEqual(self.reservations(), [True])

    def test_a_backup_of_some_topics(self):
        """If this failed, a backup that was created with -t would let the IDs begin again."""
        self.back_up(["u"])
        self.restore(notes=None)
        self.assertEqual(self.reservations(), [True])

    def test_the_cluster_has_the_id(self):
        """If this failed, topics whose records decode wrongly would be opened, or equal schemas would be refused."""
        self.old.log("u").write(200 * "x")
        self.old.commit("g", {TopicPartition("u", 0): StoredOffset(1, "")})
        self.back_up()
        self.register(self.new, '"int"')
        self.restore("u", notes=None)
        self.new = MemoryCluster("new")
        self.register(self.new, '"long"')
        for _ in range(2):  # the second run copies nothing
            self.assertRaisesRegex(BackupFailed, "stay closed.* schemas with the IDs 1 ", self.restore, "u")
            self.assertEqual((self.new.own_configs("u")[RESTORING], self.new.committed), ("true", {}))
        self.restore("u", ignore_schema_ids=True, notes=["without -t _schemas", "not restored: .* IDs 1 "])
        self.assertEqual((self.new.own_configs("u"), self.reservations()), ({}, [False]))

    def test_the_source_s_schema_is_unknown(self):
        """If this failed, a backup without the registry would be decoded with any schema that has its ID."""
        self.back_up(["u"])
        self.register(self.new, '"long"', "rooms-value")
        self.assertRaisesRegex(BackupFailed, "stay closed.* schemas with the IDs 1 ", self.restore)
        self.new = MemoryCluster("new")
        self.register(self.new, '"long"', "u-value")
        self.restore(notes=["created with -t", "not verified: that the schemas with the IDs 1 "])

    def test_every_record_of_a_batch_is_examined(self):
        """If this failed, the fast search would miss an ID, or find one that no record names."""
        random, guid = Random(1), ("__value_schema_id", b"\1" + bytes(range(16)))
        cells = [None, b"", b"\0", b"\0\0\0\1", b"text", b"a\0\0\0\0\1", bytes(8)]

        def cell():
            return b"\0" + random.randbytes(random.randint(4, 6)) if random.random() < 0.1 else random.choice(cells)

        for _ in range(300):
            rows = [(cell(), cell(), [guid] * (random.random() < 0.05), NOW_MS) for _ in range(random.randint(1, 6))]
            batch = build_batch(rows, codec=random.randint(0, 1))
            self.assertEqual(schemas_in_batch(batch, read_header(batch)), named_schemas(read_records(batch)))

    def test_a_registry_that_is_being_restored(self):
        """If this failed, the restore would wait to write to a closed topic."""
        self.back_up()
        self.new.create_topic("_schemas", configs={RESTORING: "true"})
        self.restore("u", notes=None)
        self.assertEqual(self.reservations(), [])
