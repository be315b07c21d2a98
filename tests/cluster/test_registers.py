"""Controller commands that remove something: of mirrors, tiered topics, nodes, users and tokens."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import levels
from nebula.cluster.access import acls, tokens
from nebula.cluster.access.acls import (
    AddRules,
    Filter,
    Operation,
    Pattern,
    RemoveRules,
    Requester,
    Resource,
    Rule,
)
from nebula.cluster.access.quotas import CLIENT, CONNECTIONS, FETCHED, IP, PRODUCED, USER, AlterQuotas
from nebula.cluster.access.users import DropCredential, SetCredential
from nebula.cluster.commands import (
    AllocateProducerIdsFrom,
    CreateTopic,
    DeleteTopic,
    EditConfigs,
    FinalizeLevel,
    FinishReassign,
    ForgetTier,
    Reassign,
    RecordTierStore,
    RecreatePartition,
    RegisterNode,
    SetConfigs,
    SetDrained,
    UnregisterNode,
)
from nebula.cluster.configs import ORDINARY
from nebula.cluster.mirrors import (
    MIRROR,
    PROMOTED,
    CopyMirrorAcls,
    MarkMirrorCopies,
    MirroredLog,
    MirrorLosses,
    PromoteMirror,
    RecordPromotion,
    ReportMirrorLoss,
    SetMirror,
    is_same_topic,
)
from nebula.cluster.state import ClusterState
from nebula.records.schedules import PREFIX as SCHEDULES_OF

TIER = "quick"

TIERED, COMPACTED = {"remote.storage.enable": "true"}, {"cleanup.policy": "compact"}


def acl(name, allow=True, pattern=Pattern.LITERAL):
    return Rule("User:u", "*", Operation.WRITE, Resource.TOPIC, pattern, name, allow)


def token(name, owner="User:u", made_ms=0):
    return tokens.MakeToken(
        tokens.DelegationToken(name, owner, "User:u", (), made_ms, made_ms + 200, made_ms + 100, "s")
    )


class StateTestCase(SynchronousTestCase):
    def setUp(self):
        self.state = ClusterState()
        self.apply(*(RegisterNode(name, "disk", "host", 1, founded=levels.NEWEST) for name in ("n1", "n2")))

    def apply(self, *commands):
        """Apply commands that must succeed, and continue from a snapshot, which must therefore have their effects."""
        for command in commands:
            self.assertNotIn("error", self.state.carry_out(command))
        self.state = ClusterState.decode(self.state.encode())

    def assert_refused(self, *commands):
        for command in commands:
            self.assertIn("error", self.state.carry_out(command), command)

    def create(self, name, configs=()):
        """Create a topic whose ID is its name."""
        self.apply(CreateTopic(name, name, ((0, ("n1",)),), dict(configs)))


class TierTests(StateTestCase):
    def test_objects_are_purged_only_after_compaction_without_tiering(self):
        """If this failed, a topic's only copy would be purged, or deleted keys would return from old objects."""
        self.create("t", TIERED)
        self.create("never", COMPACTED)
        self.apply(SetConfigs("t", TIERED | COMPACTED), SetConfigs("t", {}), ForgetTier("t"))
        self.assertEqual((self.state.tiered, self.state.tier_purges), ({"t"}, set()))
        for compact in (
            EditConfigs("topic", "t", (("cleanup.policy", "set", "compact"),)),
            EditConfigs("cluster", "", (("log.cleanup.policy", "set", "compact"),)),
        ):
            self.apply(
                SetConfigs("t", TIERED), SetConfigs("t", {}), compact, SetConfigs("t", {"cleanup.policy": "delete"})
            )
            self.assertEqual(self.state.tier_purges, {"t"})
            self.assert_refused(
                SetConfigs("t", TIERED), EditConfigs("topic", "t", (("remote.storage.enable", "set", "true"),))
            )
            self.apply(ForgetTier("t"))
            self.assertEqual((self.state.tiered, self.state.tier_purges), (set(), set()))

    def test_the_store_is_replaced_only_knowingly(self):
        """If this failed, nodes would upload to different buckets, or forget the one that has the records."""
        for name in "tu":
            self.create(name, TIERED)
        self.apply(RecordTierStore("a", "url"), RecordTierStore("a", "new url"))
        self.assert_refused(RecordTierStore("b", "url"))
        self.apply(RecordTierStore("b", "url", "a"), DeleteTopic("t"), ForgetTier("t"))
        self.assertEqual(self.state.tier_store.store_id, "b")
        self.apply(DeleteTopic("u"), ForgetTier("u"))
        self.assertIsNone(self.state.tier_store)

    def test_only_an_upgraded_cluster_has_no_grace_period(self):
        """If this failed, a repeated `nebula upgrade` would remove the grace period of deleted records."""
        self.apply(FinalizeLevel(levels.NEWEST))
        self.assertEqual(self.state.tier_grace_ms, 86_400_000)
        self.state.level = 6
        self.apply(FinalizeLevel(levels.OLDEST))
        self.assertEqual(self.state.tier_grace_ms, 0)


class MirrorTests(StateTestCase):
    def setUp(self):
        super().setUp()
        for name in "ab":
            self.apply(SetMirror(name, "source", ".*", ".*", True, 0))
            self.create(name, {MIRROR: f"{name}/01", "retention.ms": "-1"})

    def test_a_promotion_opens_only_its_own_topics(self):
        """If this failed, a promotion would stop another mirror, or reset a topic's retention."""
        self.apply(
            ReportMirrorLoss(1, 5),
            ReportMirrorLoss(2, 5),
            RecordPromotion("a", report=("first",)),
            RecordPromotion("a"),
        )
        topics, mirrors = self.state.topics.topics, self.state.mirrors
        self.assertEqual(topics["a"].own, {"retention.ms": "-1", PROMOTED: "source"})
        self.assertIn(MIRROR, topics["b"].own)
        self.assertEqual(([*mirrors.active], [*mirrors.losses], mirrors.reports), (["b"], [2], {"a": ("first",)}))
        self.apply(PromoteMirror("a", delete=True))
        self.assert_refused(PromoteMirror("a"))

    def test_a_mirror_removes_only_what_it_has_copied(self):
        """If this failed, a change at the source would remove this cluster's own ACLs, or leave revoked ones."""
        rules = (acl("own"), acl("copied"))
        self.apply(AddRules(rules[:1]), CopyMirrorAcls("a", rules, ()), CopyMirrorAcls("b", (), rules))
        self.assertEqual(self.state.access.acls.rules, {*rules})
        self.apply(CopyMirrorAcls("a", (), rules))
        self.assertEqual(self.state.access.acls.rules, {acl("own")})
        self.apply(AddRules(rules), CopyMirrorAcls("a", (), rules))
        self.assertEqual(self.state.access.acls.rules, {*rules})
        self.apply(MarkMirrorCopies("a", ("x", "y"), ()), MarkMirrorCopies("a", ("z",), ("x",)))
        self.assertEqual(self.state.mirrors.copies, {"a": {"y", "z"}})

    def test_a_later_report_clears_no_loss(self):
        """If this failed, a mirror that has lost records would be reported as complete."""
        self.apply(
            ReportMirrorLoss(1, 1, "why", (0, 5), True), ReportMirrorLoss(1, 2, expired=(3, 8)), ReportMirrorLoss(1, 3)
        )
        self.assertEqual(self.state.mirrors.losses, {1: MirrorLosses(3, "why", 8, 8, True)})

    def test_identity_of_the_source(self):
        """If this failed, a mirror would continue from a recreated topic, or miss a truncation."""
        pairs = (("01", b"\1"), ("00", b"\1"), ("01", b"\0"), ("01", b"\2"))
        self.assertEqual(
            [is_same_topic({MIRROR: f"m/{known}"}, seen) for known, seen in pairs], [True, True, True, False]
        )
        self.assertEqual([*map(MirroredLog(1, epochs=((3, 0), (4, 10))).epoch_before, (0, 10, 11))], [-1, 3, 4])

    def test_a_mirror_that_is_created_again_owns_no_earlier_copies(self):
        """If this failed, a new mirror would delete ACLs and users that the promoted cluster has taken over."""
        self.apply(
            CopyMirrorAcls("a", (acl("t"),), ()),
            MarkMirrorCopies("a", ("user",), ()),
            RecordPromotion("a", report=("r",)),
        )
        self.apply(SetMirror("a", "source", ".*", ".*", True, 0), CopyMirrorAcls("a", (), (acl("t"),)))
        self.assertEqual(
            (self.state.access.acls.rules, self.state.mirrors.copies, self.state.mirrors.reports), ({acl("t")}, {}, {})
        )

    def test_a_refused_acl_is_not_recorded_as_copied(self):
        """If this failed, a mirror would later delete an ACL that an administrator has added."""
        self.patch(acls, "MAX_RULES", 0)
        self.assert_refused(CopyMirrorAcls("a", (acl("t"),), ()))
        self.assertFalse(self.state.mirrors.acls.get("a"))

    def test_a_promotion_spares_a_mirror_with_a_longer_name(self):
        """If this failed, promoting one mirror would open the topics of another."""
        self.apply(SetMirror("ab", "source", ".*", ".*", True, 0))
        self.create("ab", {MIRROR: "ab/01"})
        self.assertEqual(self.state.carry_out(PromoteMirror("a")), {"topics": ["a"]})


class AccessTests(StateTestCase):
    def test_tokens_end_with_their_owners_last_credential(self):
        """If this failed, a deleted user's tokens would stay valid, or those of others would end."""
        self.apply(*(SetCredential("u", each, 1, "", "", "") for each in "ab"), token("own"), token("other", "User:v"))
        for mechanism, left in (("a", {"own", "other"}), ("b", {"other"})):
            self.apply(DropCredential("u", mechanism))
            self.assertEqual({*self.state.access.tokens.rows}, left)

    def test_token_limits_and_expiry(self):
        """If this failed, tokens would be unbounded in number or lifetime, or a valid one would be dropped."""
        self.patch(tokens, "MAX_TOKENS_PER_OWNER", 1)
        self.patch(tokens, "MAX_TOKENS", 2)
        self.apply(token("a"))
        self.assert_refused(token("b", made_ms=99))
        self.apply(token("b", made_ms=100), token("c", "User:v"), tokens.EndToken("c", 999, 0))
        self.assert_refused(token("d", "User:w"), tokens.EndToken("a", 999, 0))
        self.apply(tokens.EndToken("b", 150, 150))
        self.assertEqual([(token.id, token.ends_ms) for token in self.state.access.tokens.rows.values()], [("c", 200)])

    def test_an_ended_token_makes_room(self):
        """If this failed, an owner's count would keep tokens that have ended, and nodes could disagree on a refusal."""
        self.patch(tokens, "MAX_TOKENS_PER_OWNER", 1)
        self.apply(token("a"), tokens.EndToken("a", 10, 0), token("b", made_ms=10), tokens.EndToken("b", 0, 0))
        self.apply(token("c"), SetCredential("u", "a", 1, "", "", ""), DropCredential("u", "a"), token("d"))
        self.apply(tokens.EndToken("d", 150, 0))
        self.assert_refused(token("e", made_ms=149))
        self.apply(token("e", made_ms=150))

    def test_join_tokens_are_revoked_and_displaced(self):
        """If this failed, a revoked token would still hand out the cluster's secret."""
        self.patch(tokens, "MAX_JOIN_TOKENS", 2)
        self.apply(*(tokens.AddJoinToken(name, "digest", "s", 1) for name in "abc"), tokens.RevokeJoinToken("c"))
        self.assertEqual([*self.state.access.join_tokens.rows], ["b"])

    def test_a_permission_on_any_topic_respects_denials(self):
        """If this failed, a user who may write nowhere would get producer IDs, or one who may would not."""
        prefix = {"pattern": Pattern.PREFIXED}
        for allowed, denied, expected in (
            (acl("ab"), acl("*", False), False),
            (acl("ab"), acl("ab", False), False),
            (acl("ab"), acl("ab", False, **prefix), False),
            (acl("ab", **prefix), acl("a", False, **prefix), False),
            (acl("ab", **prefix), acl("ab", False), True),
            (acl("ab"), acl("abc", False, **prefix), True),
            (acl("*"), acl("*", False, **prefix), True),
        ):
            self.apply(RemoveRules((Filter(),)), AddRules((allowed, denied)))
            self.assertEqual(
                self.state.access.acls.somewhere(Requester("User:u", "h"), Operation.WRITE, Resource.TOPIC),
                expected,
                denied,
            )

    def test_the_operations_of_each_acl(self):
        """If this failed, an ACL would grant or deny other operations than Kafka's."""
        implied = dict.fromkeys(("READ", "WRITE", "DELETE", "ALTER"), "DESCRIBE") | {
            "ALTER_CONFIGS": "DESCRIBE_CONFIGS"
        }
        operations = {*Operation} - {Operation.ANY, Operation.ALL}
        for operation in operations:
            for allow, extra in ((True, implied.get(operation.name, operation.name)), (False, operation.name)):
                rule = acl("t", allow)._replace(operation=operation)
                self.assertEqual({each.name for each in operations if rule.is_about(each)}, {operation.name, extra})

    def test_a_prefix_outlasts_the_removal_of_another(self):
        """If this failed, removing one ACL would disable a denial whose prefix has the same length."""
        self.apply(AddRules((acl("*"), *(acl(name, False, Pattern.PREFIXED) for name in ("ab", "cd")))))
        self.state.carry_out(RemoveRules((Filter(name="cd"),)))
        for name, expected in (("ab", False), ("abc", False), ("a", True), ("xab", True), ("cd", True)):
            self.assertEqual(
                self.state.access.acls.verdict(Requester("User:u", "h"), Operation.WRITE, Resource.TOPIC, name).allowed,
                expected,
            )

    def test_only_a_real_schedule_topic_belongs_to_its_target(self):
        """If this failed, an ordinary topic would get another topic's ACLs, and be deleted with it."""
        real, ordinary = SCHEDULES_OF + "a", SCHEDULES_OF + "b"
        self.create(real, COMPACTED)
        self.create(ordinary, {ORDINARY: "true"})
        topics = self.state.topics
        self.assertEqual([*map(topics.acl_name, (real, ordinary, SCHEDULES_OF + "c"))], ["a", ordinary, "c"])
        self.assertEqual((topics.schedules_of("a").name, topics.schedules_of("b")), (real, None))

    def test_the_principals_of_a_token(self):
        """If this failed, a stranger could renew a token, or one of its principals could not."""
        token = tokens.DelegationToken("t", "owner", "requester", ("a", "b"), 0, 1, 1, "s")
        self.assertEqual([*map(token.concerns, ("owner", "requester", "a", "b", "own"))], [True] * 4 + [False])

    def test_a_new_password_replaces_the_old_one(self):
        """If this failed, a changed password would stay valid, or removing an unknown one would delete the user."""
        self.apply(*(SetCredential("u", "a", 1, "", key, "") for key in ("old", "new")))
        self.assert_refused(DropCredential("u", "b"), SetCredential("v", "a", 1, "", "", "", first=True))
        self.assertEqual(self.state.access.users.credentials["u"]["a"].stored_key, "new")

    def test_the_most_specific_quota_applies(self):
        """If this failed, quotas would have another precedence than in Kafka, or one removal would remove two."""
        users, clients = ([((kind, name),), ((kind, None),)] for kind, name in ((USER, "u"), (CLIENT, "c")))
        entities = [client + user for user in (*users, ()) for client in (*clients, ())][:-1]
        self.apply(*(AlterQuotas(each, ((PRODUCED, rank), (FETCHED, rank))) for rank, each in enumerate(entities, 1)))
        for rank, entity in enumerate(entities, 1):
            self.assertEqual(
                [self.state.access.quotas.find(key, "u", "c")[0] for key in (PRODUCED, FETCHED)], [rank, 1]
            )
            self.apply(AlterQuotas(entity, ((PRODUCED, None),)))
        self.apply(
            *(AlterQuotas(((IP, name),), ((CONNECTIONS, rate),)) for name, rate in ((None, 1), ("127.0.0.2", 2)))
        )
        self.assertEqual([*map(self.state.access.quotas.of_address, ("127.0.0.1", "::ffff:127.0.0.2"))], [1, 2])
        self.assert_refused(
            *(AlterQuotas(users[0], (quota,)) for quota in ((PRODUCED, 0), (PRODUCED, float("inf")), (CONNECTIONS, 1)))
        )

    def test_an_upgrade_keeps_ordinary_topics_ordinary(self):
        """If this failed, a topic of an earlier release would get the ACLs of another, and be deleted with it."""
        self.state.level = 6
        self.apply()
        real, uncompacted, wide = (SCHEDULES_OF + name for name in "abc")
        self.create(real, COMPACTED)
        self.create(uncompacted)
        self.apply(CreateTopic(wide, wide, ((0, ("n1",)),) * 2, COMPACTED))
        for level in (6, levels.OLDEST):
            self.apply(FinalizeLevel(level))
            self.assertEqual([*map(self.state.topics.acl_name, (real, uncompacted, wide))], ["a", uncompacted, wide])


class NodeTests(StateTestCase):
    def test_a_node_keeps_the_replicas_that_it_may_need(self):
        """If this failed, a node would delete the controller's log, or a replica that is new or being moved."""
        for name in ("deleted", "elsewhere", "moving"):
            self.create(name)
        for command in (DeleteTopic("deleted"), Reassign("moving", 0, ("n2",))):
            self.apply(command)
        self.assertEqual([self.state.departed(name, [0, 1, 2, 3, 4]) for name in ("n1", "n2")], [[1], [1, 2]])
        self.assert_refused(UnregisterNode("n2"))
        self.apply(Reassign("moving", 0, ()))
        self.assert_refused(UnregisterNode("n2"))

    def test_producer_ids_never_go_back(self):
        """If this failed, two producers would share an ID after a clock was set back, and lose records."""
        self.assertEqual(
            [self.state.carry_out(AllocateProducerIdsFrom("n1", 10, floor))["first"] for floor in (100, 50)], [100, 110]
        )

    def test_which_groups_change_their_members_in_markers(self):
        """If this failed, a reassignment would take offsets or reload coordinators."""
        self.apply(SetDrained("n2", True))
        self.create("ordinary")
        self.create("copy", {"nebula.restoring": "true"})
        self.create("__consumer_offsets")
        self.assertEqual([*filter(self.state.changes_members_in_markers, range(5))], [1, 2])

    def test_one_replica_of_a_topic_keeps_its_node(self):
        """If this failed, a node that holds only some partitions of a topic would be removed, or lose them."""
        self.apply(CreateTopic("t", "t", ((0, ("n1",)), (0, ("n2",)))))
        self.assert_refused(UnregisterNode("n1"), UnregisterNode("n2"))
        self.assertEqual([self.state.departed(name, [1, 2]) for name in ("n1", "n2")], [[2], [1]])

    def test_a_cancelled_target_stays_until_the_move_is_finished(self):
        """If this failed, a node that may be a voter would delete its replica, or its partition be recreated."""
        self.create("t")
        self.apply(Reassign("t", 0, ("n1", "n2")))
        self.assert_refused(FinishReassign(1, ("n2",)))
        for replicas in (("n1",), ("n1",), ()):
            self.apply(Reassign("t", 0, replicas))
            self.assertEqual(
                (self.state.departed("n2", [1]), self.state.topics.topics["t"].partitions[0].goal), ([], ("n1",))
            )
            self.assert_refused(RecreatePartition(1, ("n1",), 1), FinishReassign(1, ("n1", "n2")))
        self.apply(FinishReassign(1, ("n1",)))
        self.assertEqual(self.state.departed("n2", [1]), [1])

    def test_the_first_term_of_new_partitions_never_falls(self):
        """If this failed, clients would ignore the leader of a recreated topic, because its epoch is lower."""
        for name in "abc":
            self.create(name)
        self.apply(DeleteTopic("a", term=9), DeleteTopic("b", term=2), RecreatePartition(3, ("n1",), 3))
        self.assertEqual(self.state.topics.topics["c"].partitions[0].term, 9)

    def test_edits_change_only_their_configs_in_each_scope(self):
        """If this failed, setting one config would reset the others, or replacing all would keep them."""
        rates = "leader.replication.throttled.rate", "follower.replication.throttled.rate"
        for scope, name, keys, read in (
            ("broker", "1", rates, lambda: self.state.configs_of("n1")),
            ("cluster", "", rates, lambda: self.state.configs_of("n2")),
            (
                "group",
                "g",
                ("share.session.timeout.ms", "share.record.lock.duration.ms"),
                lambda: self.state.group_configs.get("g", {}),
            ),
        ):
            self.apply(*(EditConfigs(scope, name, ((key, "set", "9000"),)) for key in keys))
            self.assertEqual(read(), dict.fromkeys(keys, "9000"))
            self.state.level = 4
            self.apply(EditConfigs(scope, name, (), replace=True))
            self.assertEqual(read(), {})


class AclMatchTests(StateTestCase):
    def test_each_field_of_an_acl_decides_whether_it_applies(self):
        """If this failed, an ACL would allow or deny for another user, address or resource."""
        matching = [
            {},
            {"principal": "User:*"},
            {"host": "h"},
            {"name": "*"},
            {"operation": Operation.ALL},
            {"name": "a", "pattern": Pattern.PREFIXED},
        ]
        other = [
            {"principal": "User:v"},
            {"host": "i"},
            {"name": "a"},
            {"operation": Operation.READ},
            {"resource": Resource.GROUP},
            {"name": "*", "pattern": Pattern.PREFIXED},
        ]
        for fields in (*matching, *other):
            for allow, extra in ((True, ()), (False, (acl("ab"),))):
                self.apply(RemoveRules((Filter(),)), AddRules((acl("ab", allow)._replace(**fields), *extra)))
                decision = self.state.access.acls.verdict(
                    Requester("User:u", "h"), Operation.WRITE, Resource.TOPIC, "ab"
                )
                self.assertEqual(decision.allowed, allow if fields in matching else not allow, fields)

    def test_each_field_of_a_filter_limits_what_is_removed(self):
        """If this failed, DeleteAcls would also remove ACLs that differ from its filter in one field."""
        rule = acl("ab")
        changes = {
            "principal": "User:*",
            "host": "h",
            "operation": Operation.ALL,
            "resource": Resource.GROUP,
            "pattern": Pattern.PREFIXED,
            "name": "abc",
            "allow": False,
        }
        rules = (rule, acl("*"), *(rule._replace(**{name: value}) for name, value in changes.items()))
        for removed in rules:
            self.apply(AddRules(rules), RemoveRules((Filter(*removed),)))
            self.assertEqual({*rules} - self.state.access.acls.rules, {removed})
        for name, expected in (("abc", True), ("xab", False), ("a", False)):
            self.assertEqual(Filter(pattern=Pattern.MATCH, name=name).fits(acl("ab", True, Pattern.PREFIXED)), expected)

    def test_a_removed_acl_grants_nothing(self):
        """If this failed, a removed ACL would stay in force until the next restart."""
        acls, question = self.state.access.acls, (Requester("User:u", "h"), Operation.WRITE, Resource.TOPIC)
        for command, allowed in ((AddRules((acl("t"),)), True), (RemoveRules((Filter(),)), False)):
            acls.apply(command)
            self.assertEqual((acls.somewhere(*question), acls.verdict(*question, "t").allowed), (allowed, allowed))

    def test_which_acls_give_a_permission_on_any_topic(self):
        """If this failed, the check for any topic would follow other rules than the check for one."""
        for rules, expected in (
            ([acl("t")._replace(host="other")], False),
            ([acl("t")._replace(principal="User:*", operation=Operation.ALL)], True),
            ([acl("t"), acl("t", False)], True),
            ([acl("t"), acl("t", False)._replace(principal="User:*", operation=Operation.ALL)], False),
            ([acl("t"), acl("u"), acl("t", False)._replace(operation=Operation.DESCRIBE)], True),
        ):
            self.apply(RemoveRules((Filter(),)), AddRules(tuple(rules)))
            self.assertEqual(
                self.state.access.acls.somewhere(Requester("User:u", "h"), Operation.DESCRIBE, Resource.TOPIC),
                expected,
                rules,
            )
