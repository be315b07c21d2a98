"""Backups and restores of all that is not a record: positions, configs, users, ACLs, quotas and mirrors."""

import json
from unittest import mock

from nebula.backup import schedule_reconciliation
from nebula.backup.catalog import BackupFailed
from nebula.backup.cluster_access import ShareProgress, StoredOffset
from nebula.backup.restoring import Restorer, TopicToRestore
from nebula.backup.schedule_reconciliation import reconcile
from nebula.backup.schema_ids import is_reservation
from nebula.backup.state_writer import StateWriter
from nebula.client import GroupRow, Node
from nebula.client.core.administration.acls import Acl
from nebula.cluster.configs import ORDINARY, RESTORING, UNRECONCILED
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.shares.spans import StoredSpan
from nebula.errors.client import (
    AuthorizationDisabled,
    GroupNotEmpty,
    InvalidConfig,
    InvalidRequest,
    NotAuthorised,
    NotLeader,
    PolicyViolation,
    TimedOut,
    UnsupportedByBroker,
)
from nebula.levels import OLDEST
from nebula.model import TopicPartition
from nebula.records.retries import RetryOwner
from nebula.records.schedules import DELIVERED, DELIVERY_ID, Receipt, Schedule, delivery_id
from nebula.wire.errors import CLUSTER_AUTHORIZATION_FAILED, SECURITY_DISABLED
from tests.backup.memory_cluster import COMPACTED, NOW_MS, T0, T1, MemoryCase, MemoryCluster, before

TIER = "quick"

OWN = "__schedules.t"
REFUSAL = {"error": {"code": "NEB-3103", "text": "refused"}}
OPTIONS = {"name": "east", "topics": "t|_schemas", "groups": ".*", "access": False, "users": True}


class StateTests(MemoryCase):
    def setUp(self):
        super().setUp()
        old = self.old
        old.commit("g", {T0: StoredOffset(2, "m", 7, 1)})
        old.set_share_offsets("q", {T0: 1}, {T0: [StoredSpan(2, 3, 2, 1)]})
        old.set_configs(None, {"producer.id.expiration.ms": "9", "group.share.max.size": "9"})
        old.set_node_configs(1, {"log.cleaner.backoff.ms": "9"})
        old.alter_group_configs("q", {"share.isolation.level": "read_committed"})
        old.credentials.append(["ada", "hash"])
        old.add_acls([Acl("User:ada", "read", "topic", "t"), Acl("User:eve", "all", "group", "g", allow=False)])
        old.alter_quota({"user": "ada"}, {"producer_byte_rate": 9})

    def state(self, cluster):
        return [
            getattr(cluster, name)
            for name in (
                "committed",
                "shares",
                "cluster_configs",
                "of_nodes",
                "of_groups",
                "credentials",
                "rules",
                "limits",
            )
        ]

    def test_a_whole_restore(self):
        """If this failed, some state would be lost, or producers could write before the ACLs are set."""
        self.back_up()
        self.new.commit("g", {T0: StoredOffset(0, "")})
        before(self.new, "add_acls", lambda: self.assertIn(RESTORING, self.new.own_configs("t")))
        before(self.new, "alter_group_configs", lambda: self.assertNotIn("group.share.max.size", self.new.defaults()))
        self.restore()
        self.assertEqual(self.state(self.new), self.state(self.old))

    def test_positions_stay_within_the_copy(self):
        """If this failed, groups would skip the first records that are produced after a restore."""
        self.old.commit("g", {T0: StoredOffset(5, ""), T1: StoredOffset(1, "")})
        self.old.set_share_offsets("q", {T0: 5}, {T0: [StoredSpan(6, 7, 2, 1)]})
        self.back_up()
        self.restore()
        self.assertEqual(self.state(self.new)[:2], [{"g": {T0: StoredOffset(4, "")}}, {"q": {T0: (4, [])}}])

    def test_a_restore_of_one_topic(self):
        """If this failed, -t would change users or running groups, or a deleted topic would return without groups."""
        self.back_up()
        for self.new.id in ("new", "old"):
            self.restore("t=copy", notes=["no positions of g, q"])
            self.assertFalse(any(self.state(self.new)))
            self.new.known.clear()
        self.new.set_share_offsets("q", {T0: 3}, {})
        self.restore("t")
        self.assertEqual((self.new.committed, self.new.shares["q"][T0].start), (self.old.committed, 3))

    def test_a_backup_of_one_topic(self):
        """If this failed, it would contain credentials, or the groups of other topics."""
        self.old.commit("other", {TopicPartition("u", 0): StoredOffset(1, "")})
        catalog = self.back_up(["t"]).catalog
        self.assertEqual(
            (catalog.users, catalog.rules, [*catalog.groups, *catalog.group_configs]), (None, None, ["g", "q"])
        )

    def test_unavailable_state_is_carried_over(self):
        """If this failed, an outage would silently drop groups or configs, or deleted groups would stay for ever."""
        self.back_up()
        for method, reported in (
            ("stored_offsets", {"incomplete": ["group g"]}),
            ("share_positions", {"incomplete": ["group q"]}),
            ("node_configs", {"incomplete": ["configs of node 1"]}),
            ("all_groups", {"incomplete": ["some groups"]}),
        ):
            before(self.old, method, NotAuthorised(), times=1)
            self.assertRaises(NotAuthorised, self.back_up)
            before(self.old, method, TimedOut(), times=1)
            self.back_up(**reported)
            self.restored(missing=reported.get("incomplete", ()))
            self.assertEqual(self.state(self.new), self.state(self.old))
        self.old.committed, self.old.shares = {}, {}
        before(self.old, "all_groups", TimedOut(), times=1)
        for incomplete, groups in (["some groups"], ["g", "q"]), ([], []):
            catalog = self.back_up(incomplete=incomplete).catalog
            self.assertEqual([*catalog.groups, *catalog.share_groups], groups)

    def test_current_positions_take_precedence(self):
        """If this failed, one unavailable coordinator would rewind the groups of all others."""
        self.back_up()
        self.old.commit("g", {T0: StoredOffset(3, "")})
        self.old.set_share_offsets("q", {T0: 3}, {})
        before(self.old, "all_groups", TimedOut())
        catalog = self.back_up(incomplete=["some groups"]).catalog
        self.assertEqual((catalog.groups["g"][0].offset, catalog.share_groups["q"]), (3, [["t", 0, 3]]))

    def test_state_that_is_not_given_out(self):
        """If this failed, a backup would seem to have state that it lacks."""
        self.old.add_acls([Acl("User:ada", "all", "topic", "hidden", allow=False)])
        self.back_up(incomplete=["topics that this user cannot see"])
        self.old.reports |= {"credentials": REFUSAL, "mirrors": REFUSAL}
        self.old.shares["q"][T0] = ShareProgress(1, None)
        for method in ("acls", "group_configs"):
            before(self.old, method, NotAuthorised(kafka_code=CLUSTER_AUTHORIZATION_FAILED))
        self.patch(self.old, "may_hide_groups", lambda: True)
        lacking = ["configs of groups", "the ACLs", "passwords", "the mirrors", "groups that this user cannot see"]
        self.back_up(incomplete=lacking, notes=["users: ada", "share group q"])
        self.restore(missing=lacking, notes=["no credentials for these users.*: ada"])

    def test_refusals_and_outages(self):
        """If this failed, refused state would count as restored, or an outage would open the topics without it."""
        self.back_up()
        for method, *missing in (
            ("commit", "^group g"),
            ("set_share_offsets", "^share group q"),
            ("set_node_configs", "of node 1"),
            ("alter_group_configs", "of group q"),
            ("order", "the user ada"),
            ("users", "the users"),
            ("add_acls", "ACL User:ada", "ACL User:eve"),
            ("alter_quota", "quotas of user ada"),
        ):
            self.new = MemoryCluster("new")
            before(self.new, method, NotLeader(), times=1)
            self.assertRaises(NotLeader, self.restore)
            before(self.new, method, PolicyViolation())
            self.restore(missing=missing, notes=None)
            self.assertEqual(self.new.own_configs("t"), {})

    def test_positions_that_acls_refuse(self):
        """If this failed, a topic would open without its groups' positions, and they would repeat all records."""
        self.back_up()
        before(self.new, "commit", NotAuthorised())
        self.assertRaisesRegex(BackupFailed, "the topics stay closed.* group g", self.restore)
        self.assertIn(RESTORING, self.new.own_configs("t"))

    def test_a_cluster_with_other_nodes_and_users(self):
        """If this failed, a restore would reset a password, or would fail because one node is down."""
        self.old.credentials.append(["bob", "hash"])
        self.back_up()
        self.new.credentials.append(["ada", "newer"])
        self.new.members = [Node(1, "", 1, False), Node(2, "", 2)]
        before(self.new, "order", NotLeader(), lambda node, *_: node == 1)
        before(self.new, "add_acls", AuthorizationDisabled(kafka_code=SECURITY_DISABLED))
        self.restore(notes=["no running node 1", "keep their passwords: ada$"], missing=["the ACLs"])
        self.assertEqual(self.new.credentials, [["ada", "newer"], ["bob", "hash"]])

    def test_a_refused_config_of_a_topic(self):
        """If this failed, a refused retention would fall back to a shorter default, or keep the topic closed."""
        self.old.set_configs("t", {"retention.ms": "9" * 12, "flush.ms": "9" * 12, "segment.ms": "9"})
        self.back_up()
        for method in ("create_topic", "set_configs"):
            before(self.new, method, InvalidConfig(), lambda *arguments: "9" * 12 in arguments[-1].values())
        self.restore(missing=["flush.ms=9+ of topic t", "retention.ms=9+ of topic t"])
        self.assertEqual(self.new.own_configs("t"), {"retention.ms": "-1", "segment.ms": "9"})

    def test_the_time_of_the_backup_is_recorded(self):
        """If this failed, monitoring would miss a backup, or the refusal of all nodes would pass for success."""
        self.old.members = [Node(number, "", 1, number > 1) for number in (1, 2, 3, 4)]
        before(self.old, "order", TimedOut(), times=4)
        self.assertRaises(TimedOut, self.old.record_backup, "now")
        for self.old.reports["levels"]["finalized"] in (OLDEST - 1, OLDEST):
            self.old.record_backup("now")
        self.assertEqual(self.old.orders, [(3, "backup-done", "now")])

    def test_a_share_group_with_members(self):
        """If this failed, a restore would succeed although a running group has kept its own position."""
        self.back_up()
        before(self.new, "set_share_offsets", GroupNotEmpty())
        self.restore(missing=["share group q .it has members"])

    def test_groups_with_members_stop_a_restore(self):
        """If this failed, running consumers would process a restored topic again."""
        self.back_up()
        for name in (*self.old.committed, *self.old.shares):
            self.new = MemoryCluster("old")
            self.new.groups = lambda name=name: [GroupRow(name, "Stable", ""), GroupRow("other", "Stable", "")]
            for topics in ((), ("t",)):
                self.assertRaisesRegex(BackupFailed, f"have members: {name}. Stop", self.restore, *topics)
            self.assertEqual(self.new.topics(), [])
            self.restore("t=copy", notes=None)

    def test_members_that_join_during_a_restore(self):
        """If this failed, the topic would open without its groups' positions."""
        self.back_up()
        before(
            self.new, "restore_batches", lambda: setattr(self.new, "groups", lambda: [GroupRow("q", "Stable", "share")])
        )
        self.assertRaisesRegex(BackupFailed, "have members: q", self.restore)
        self.assertIn(RESTORING, self.new.topic().configs)
        del self.new.groups, self.new.restore_batches
        self.restore(notes=None)
        self.assertEqual(self.new.share_starts("q"), self.old.share_starts("q"))

    def test_a_dry_run_without_a_tier(self):
        """If this failed, a dry run would pass, and the restore would fail after hours."""
        catalog = self.back_up().catalog
        for value, tier, missing in (("true", "", 1), ("false", "", 0), ("true", "s3://b/p", 0)):
            self.new.set_node_configs(1, {"nebula.tier": tier})
            restorer = Restorer(self.new, self.place, catalog, {"remote.storage.enable": value})
            restorer.check_tier([TopicToRestore("t", "t")])
            self.assertEqual(len(restorer.missing), missing)

    def test_a_config_that_needs_another_one(self):
        """If this failed, a valid config would be reported as refused because of the order of its requests."""
        self.back_up()
        before(self.new, "alter_group_configs", InvalidConfig(), times=2)
        self.restore()
        self.assertEqual(self.new.of_groups, self.old.of_groups)

    def test_a_source_without_a_quota_api(self):
        """If this failed, a backup of an old Kafka would fail, or lose its ACLs with the quotas."""
        before(self.old, "quotas", UnsupportedByBroker())
        self.assertEqual(len(self.back_up(notes=["quotas are not backed up"]).catalog.rules), 2)

    def test_a_group_that_has_some_of_its_positions(self):
        """If this failed, a rerun would move a group back, leave out its other partitions, or hide the difference."""
        writer = StateWriter(self.old)
        self.assertTrue(writer.commit("g", dict.fromkeys((T0, T1), StoredOffset(0, "")), only_missing=True))
        self.assertEqual([each.offset for each in self.old.committed["g"].values()], [2, 0])
        self.assertTrue(writer.position("q", dict.fromkeys((T0, T1), ShareProgress(1, [])), only_missing=True))
        self.assertEqual([len(each.spans) for each in self.old.shares["q"].values()], [1, 0])

    def test_deleted_groups_are_not_carried_over(self):
        """If this failed, one unreadable group would bring back the deleted ones."""
        self.old.commit("gone", {T0: StoredOffset(1, "")})
        self.back_up()
        del self.old.committed["gone"], self.old.shares["q"]
        before(self.old, "stored_offsets", TimedOut())
        catalog = self.back_up(incomplete=["group g"]).catalog
        self.assertEqual([*catalog.groups, *catalog.share_groups], ["g"])

    def test_share_positions_that_acls_refuse(self):
        """If this failed, topics would open without a share group's position, so that its jobs run again."""
        self.back_up()
        before(self.new, "set_share_offsets", NotAuthorised())
        self.assertRaisesRegex(BackupFailed, "the topics stay closed.* share group q", self.restore)
        self.new.id = "old"
        self.restore("t", missing=["share group q"])

    def test_one_refused_acl(self):
        """If this failed, a refused ACL would keep a later denial from being restored."""
        self.back_up()
        before(self.new, "add_acls", PolicyViolation(), lambda acls: acls[0].allow)
        self.restore(missing=["ACL User:ada"])
        self.assertEqual(self.new.rules, self.old.rules[1:])


class MirrorTests(MemoryCase):
    def setUp(self):
        super().setUp()
        self.old.create_topic(OWN, configs=COMPACTED)
        self.old.create_topic("_schemas", configs=COMPACTED)
        for topic in self.old.known.values():
            topic.configs[MIRROR] = f"east/{topic.id.hex()}"
        active = OPTIONS | {"state": "active", "lost_tombstones": ["t-0"]}
        self.old.reports["mirrors"] = {"mirrors": [active, OPTIONS | {"state": "promoted"}]}

    def is_independent(self):
        """Whether the registry has reserved IDs, and whether the schedules are delivered."""
        return any(map(is_reservation, self.new.consume("_schemas"))), UNRECONCILED not in self.new.own_configs(OWN)

    def test_an_active_mirror_is_created_again(self):
        """If this failed, a restored standby would stop following, deliver schedules, or diverge in its schemas."""
        self.assert_texts(self.back_up().catalog.topics["t"].doubts, "lost tombstones")
        self.restore(notes=["may not be exact"])
        self.assertEqual(
            (self.new.orders, self.is_independent()), ([(1, "mirror-create", json.dumps(OPTIONS))], (False, False))
        )

    def test_a_mirror_that_is_refused(self):
        """If this failed, the cluster would reuse schema IDs, or never deliver its schedules."""
        self.back_up()
        before(self.new, "order", InvalidRequest("no source"))
        self.restore(
            missing=[r"mirror east.* --users\)$"],
            notes=[
                "may not be exact",
                f"part of a transaction: {OWN}, _schemas, t",
            ],
        )
        self.assertEqual(self.is_independent(), (True, True))

    def back_up_retries(self):
        """Back up a mirrored queue of "t", whose retry topic the mirror's pattern does not match."""
        self.old.create_topic("retry.q", configs={MIRROR: "east/", **RetryOwner("q", ("t",)).configs()})
        self.old.create_topic("__schedules.retry.q", configs={MIRROR: "east/", **COMPACTED})
        self.old.set_share_offsets("q", {T0: 1, TopicPartition("retry.q", 0): 0}, {})
        self.back_up()

    def test_retries_wait_for_their_mirror(self):
        """If this failed, a restored standby would deliver retries, and its mirror could not adopt their topic."""
        self.back_up_retries()
        self.restore(notes=["may not be exact"])
        self.assertIn(UNRECONCILED, self.new.own_configs("__schedules.retry.q"))

    def test_retries_without_their_mirror(self):
        """If this failed, the restored retries would never be delivered."""
        self.back_up_retries()
        before(self.new, "order", InvalidRequest("no source"))
        self.restore(missing=["mirror east"], notes=["may not be exact", "part of a transaction"])
        self.assertNotIn(UNRECONCILED, self.new.own_configs("__schedules.retry.q"))

    def test_topics_that_were_not_mirrored(self):
        """If this failed, a cluster's own topics would count as mirrors because of their names."""
        for topic in self.old.known.values():
            del topic.configs[MIRROR]
        self.back_up()
        self.restore()
        self.assertEqual(self.is_independent(), (True, True))

    def test_patterns_of_several_mirrors(self):
        """If this failed, a topic would wait for a mirror that matches only a part of its name, or miss its own."""
        self.old.reports["mirrors"]["mirrors"] = [
            OPTIONS | {"state": "active", "topics": each} for each in ("_sch", "t")
        ]
        self.back_up()
        self.restore(notes=["part of a transaction: _schemas$"])
        self.assertEqual(self.is_independent(), (True, False))


class ScheduleTests(MemoryCase):
    """The target has the record of the pending schedule a, and lacks that of the delivered schedule b."""

    def setUp(self):
        super().setUp()
        self.patch(schedule_reconciliation, "ClusterAccess", lambda client: client)
        old = self.old
        old.create_topic(OWN, configs=COMPACTED)
        for name in (b"a", b"b", b"c"):
            old.publish_later(OWN, name, name, headers=Schedule(NOW_MS, None, name, ()).stored()[1])
        old.publish_later("t", None, b"a", headers=[(DELIVERY_ID, delivery_id("t", b"a", 0, NOW_MS))])
        old.publish_later(OWN, b"b", None, headers=[(DELIVERED, b"0")])
        key, _, headers = Receipt(old.topic().id.hex(), old.topic(OWN).id.hex(), 3, 1, {0: 6}).stored()
        old.publish_later(OWN, key, None, headers=headers)

    def pending(self, topic=OWN):
        return sorted(filter(None, {each.key: each.value for each in self.new.consume(topic)}.values()))

    def test_both_kinds_of_difference(self):
        """If this failed, a restore would repeat or lose a record, or deliver it to another topic."""
        self.back_up()
        self.assertRaisesRegex(BackupFailed, "would be delivered to t", self.restore, "t=u", OWN)
        self.restore("t=u", f"{OWN}=__schedules.u", notes=[r"\bu\b"])
        self.assertEqual(
            (self.pending("__schedules.u"), self.new.own_configs("__schedules.u")), ([b"b", b"c"], COMPACTED)
        )
        self.restore("t=v", notes=[f"not restored without -t {OWN}=__schedules.v$"])
        self.restore("t", notes=[r"\bt\b"])
        self.assertEqual(self.pending(OWN), [b"b", b"c"])

    def test_a_record_that_neither_topic_has(self):
        """If this failed, its loss would go unreported."""
        self.old.log(OWN).compact(1)
        self.back_up()
        self.restore(missing=["has compacted: 'b'"], notes=None)

    def test_corrections_that_fail(self):
        """If this failed, uncorrected schedules would be delivered."""
        self.back_up()
        self.new.publish_later = lambda *_, **_options: mock.Mock(**{"result.side_effect": TimedOut()})
        self.restore(missing=["nebula schedule reconcile t"])
        del self.new.publish_later
        self.assertEqual((reconcile(self.new, ["t"]).failures, self.pending()), ([], [b"b", b"c"]))
        self.new.set_configs(OWN, {UNRECONCILED: "true"})
        self.assert_texts(reconcile(self.new, ["t"]).failures, "was not set by a restore")

    def test_an_ordinary_topic_with_such_a_name(self):
        """If this failed, the records of a user's topic would be delivered as schedules after a restore."""
        self.old.topics = lambda internal=False: list(self.old.known)
        self.back_up()
        self.restore()
        self.assertEqual((self.new.own_configs(OWN).get(ORDINARY), self.pending()), ("true", [b"a", b"c"]))

    def test_a_delivery_in_another_partition(self):
        """If this failed, a record in a later partition would be delivered again after a restore."""
        self.old.add_partitions("t", 2)
        self.old.publish_later("t", None, b"c", 1, [(DELIVERY_ID, delivery_id("t", b"c", 2, NOW_MS))])
        self.back_up()
        self.restore(notes=["removed 2 schedules"])
        self.assertEqual(self.pending(), [b"b"])
