"""The effects of the console's actions. Their previews and refusals change nothing."""

from functools import partial
from unittest import mock

from nebula.broker.admin.tables import BadRequest
from nebula.client.core.administration import record_counts
from nebula.client.core.administration.authorized_operations import require_on_topic
from nebula.client.core.membership.commits import CommittedOffset
from nebula.cluster.access.acls import AddRules, Operation, Pattern, Resource
from nebula.errors import NotLeader, RecordRefused, RecordTooLarge, TopicProtected
from nebula.model import TopicPartition
from nebula.records.committed_progress import metadata_of
from nebula.records.schedules import schedule_topic
from tests.broker.admin.test_console import ConsoleCase
from tests.broker.http.nodes import (
    ALICE,
    ROOT,
    SECURED,
    InterceptedCalls,
    acl,
    allow_all_but,
    append,
    end_transaction,
    finish,
    stored,
)

TIER = "quick"
TWO_DAYS_MS = 2 * 86_400_000
LIMIT = "share.delivery.count.limit"
READ = {"user": "alice", "do": "read", "kind": "topic", "name": "orders"}


class EffectTests(ConsoleCase):
    """Partition 0 of `orders` has records of the seconds 1, 2 and 3, and the group g has committed offset 1."""

    settings = {**SECURED, "console": "write"}
    me = ROOT

    def setUp(self):
        super().setUp()
        for second in 1, 2, 3:
            append(self.node, "orders", b"v", time_ms=1000 * second)
        self.act("group-reset", group="g", topic="orders", to={"0": 1})
        self.state = self.node.cluster.state

    def offsets(self):
        groups = (group for shard in self.node.groups.shards() for group in shard.groups.values())
        return {
            partition: committed.offset for group in groups for (_topic, partition), committed in group.offsets.items()
        }

    def test_a_preview_changes_nothing(self):
        """If this failed, opening a dialog would make its change, or confirming it would not."""
        topics = self.state.topics.topics
        for name, body, observe, expected in (
            ("publish", {"topic": "orders", "partition": 0}, lambda: len(stored(self.node, "orders")), 4),
            (
                "topic-configure",
                {"topic": "orders", "configs": {"retention.ms": -1}},
                lambda: topics["orders"].own,
                {"retention.ms": "-1"},
            ),
            (
                "group-configure",
                {"group": "g", "configs": {LIMIT: 3}},
                lambda: self.state.group_configs.get("g"),
                {LIMIT: "3"},
            ),
            ("group-reset", {"group": "g", "topic": "orders", "to": 2.5, "partition": 0}, self.offsets, {0: 2}),
            ("topic-create", {"topic": "new"}, lambda: "new" in topics, True),
            ("group-delete", {"group": "g"}, self.offsets, {}),
            ("right-add", READ, lambda: set(self.state.access.acls.rules), {acl("read topic orders")}),
            ("right-remove", READ, lambda: set(self.state.access.acls.rules), set()),
            ("topic-delete", {"topic": "orders"}, lambda: "orders" in topics, False),
        ):
            before = observe()
            preview = self.act(name, **body, preview=True)
            self.assertEqual((preview["done"], "would" in preview["text"], observe()), (False, True, before), name)
            result = self.act(name, **body)
            self.assertEqual((result["done"], "would" in result["text"], observe()), (True, False, expected), name)
            self.assertEqual(self.events.recent[-1]["cause"], f"root: {result['text']}")

    def test_a_misspelt_name_is_refused(self):
        """If this failed, a typing error would turn a preview into a deletion, or reset all partitions."""
        for name, body in (
            ("topic-delete", {"topic": "orders", "previev": True}),
            ("group-reset", {"group": "g", "topic": "orders", "to": "latest", "partitions": 1}),
            ("topic-configure", {"topic": "orders", "configs": {"retention.mss": None}}),
            ("group-configure", {"group": "g", "configs": {f"{LIMIT}s": None}}),
        ):
            self.assertIn("Did you mean", self.refused(name, **body).remedy, name)
        for name, body in (
            ("topic-configure", {"topic": "orders", "configs": {"cleanup.policy": "never"}}),
            ("group-configure", {"group": "g", "configs": {LIMIT: 0}}),
            ("group-reset", {"group": "g", "topic": "orders", "to": True}),
            ("group-reset", {"group": "g", "topic": "orders", "to": "latest", "partition": -1}),
            ("group-reset", {"group": "g", "topic": "orders", "to": "latest", "partition": True}),
            ("publish", {"topic": "orders", "value": {"base64": "!"}}),
            ("right-add", READ | {"name": ""}),
            ("right-add", READ | {"do": "any"}),
            ("right-add", READ | {"user": ""}),
        ):
            self.assertIn(self.refused(name, **body, preview=True).status, (400, 409), body)
        self.assertTrue(self.act("group-delete", group="g", zzz=1)["done"])

    def test_counts_and_offsets_after_a_deletion(self):
        """If this failed, a dialog would understate what is deleted, or a group be reset to a deleted offset."""
        append(self.node, "orders", b"new", time_ms=TWO_DAYS_MS)
        self.patch(self.node.clock, "wall_ms", lambda: TWO_DAYS_MS)
        topics = [{"name": "orders", "partitions": [{"partition_index": 0, "offset": 2}]}]
        self.wait(self.node.ask("DeleteRecords", 1, {"topics": topics, "timeout_ms": 1000}, ROOT.principal))
        self.node.step_on(2)
        self.assertIn("its 2 records would", self.act("topic-delete", topic="orders", preview=True)["text"])
        self.assertIn(
            "would delete at most 1 record.",
            self.act("topic-configure", topic="orders", configs={"retention.ms": "1d"}, preview=True)["warning"],
        )
        for to, offset in ({"0": 0}, 2), (1, 2), (1 << 39, 4), ("earliest", 2):
            self.act("group-reset", group="g", topic="orders", to=to, partition=0)
            self.assertEqual(self.offsets(), {0: offset}, to)

    def test_only_the_named_acl_is_removed(self):
        """If this failed, removing one ACL would remove similar ones, or a new one would apply to all hosts."""
        rule = acl("read topic orders")
        differences = {
            "principal": "User:bob",
            "operation": Operation.WRITE,
            "resource": Resource.GROUP,
            "pattern": Pattern.PREFIXED,
            "name": "*",
            "allow": False,
        }
        others = {rule._replace(**{name: value}) for name, value in differences.items()}
        self.node.submit(AddRules((rule, *others)))
        self.act("right-add", **READ, host="127.0.0.9", prefix=True)
        self.act("right-add", **READ, host="127.0.0.9")
        self.act("right-remove", **READ)
        others |= {rule._replace(host="127.0.0.9", pattern=pattern) for pattern in (Pattern.LITERAL, Pattern.PREFIXED)}
        self.assertEqual(self.state.access.acls.rules, others)
        self.node.submit(AddRules((rule,)))
        for difference in {"allow": False}, {"host": "127.0.0.9"}, {"name": "*"}:
            self.act("right-remove", **READ | difference)
            others.remove(rule._replace(**difference))
            self.assertEqual(self.state.access.acls.rules, {rule, *others})

    def test_a_published_record_keeps_its_bytes(self):
        """If this failed, an empty value would become a tombstone, or binary data would be stored as text."""
        for value in None, "", {"base64": "AP8="}:
            result = self.act(
                "publish", topic="orders", partition=1, key="k", value=value, headers=[{"name": "h", "value": value}]
            )
        self.assertEqual(
            [(record.key, record.value) for record in stored(self.node, "orders", 1)],
            [(b"k", None), (b"k", b""), (b"k", b"\0\xff")],
        )
        for stored_record in stored(self.node, "orders", 1):
            self.assertEqual(list(stored_record.headers), [("h", stored_record.value)])
        self.assertIn('"value": "base64:AP8="', result["command"])

    def test_a_confirmation_applies_its_plan_or_nothing(self):
        """If this failed, a reset would skip records that its preview has not shown, or undo another user's change."""
        reset = {"group": "g", "topic": "orders", "to": "latest", "partition": 0}
        configure = {"topic": "orders", "configs": {"retention.bytes": 5}}
        plan = self.act("group-reset", **reset, preview=True)["plan"]
        append(self.node, "orders", b"unseen")
        self.assertEqual(self.act("group-reset", **reset, plan=plan)["text"], "g skips 2 records of orders.")
        self.assertEqual((self.refused("group-reset", **reset, plan=plan).status, self.offsets()), (412, {0: 3}))
        plan = self.act("topic-configure", **configure, preview=True)["plan"]
        self.act("topic-configure", topic="orders", configs={"retention.bytes": 7})
        self.assertEqual(self.refused("topic-configure", **configure, plan=plan).status, 412)
        for plan in "", {}, {"offsets": {"orders-0": -1}}, {"offsets": {"orders-0": "1"}}:
            self.assertEqual(self.refused("group-reset", **reset, plan=plan).status, 400)

    def test_a_confirmation_does_not_delete_many_more_records_than_it_has_shown(self):
        """If this failed, "would delete 0 records" could be confirmed when it has become all of them,
        or a topic that gets records could not be changed."""
        for action, more in ("topic-configure", {"configs": {"cleanup.policy": "compact"}}), ("topic-delete", {}):
            body = {"topic": "orders", **more}
            plan = self.act(action, **body, preview=True)["plan"]
            append(self.node, "orders", *[b"unseen"] * 20)
            self.assertEqual(self.refused(action, **body, plan=plan).status, 412)
            plan = self.act(action, **body, preview=True)["plan"]
            append(self.node, "orders", b"one more")
            self.assertTrue(self.act(action, **body, plan=plan)["done"])

    def test_skipping_one_record(self):
        """If this failed, "Skip one record" would skip a marker, and the consumer would crash again."""
        for producer, is_committed in (1, False), (2, True):
            append(self.node, "orders", b"v", producer=producer)
            end_transaction(self.node, "orders", producer, is_committed)
        skip = {"topic": "orders", "to": "next", "partition": 0}
        self.act("group-reset", group="g", topic="orders", to={"0": 3})
        for group, offset in ("g", 6), ("new", 1):
            done = self.act("group-reset", group=group, **skip)
            self.assertEqual((done["text"], done["changes"][0]["to"]), (f"{group} skips 1 record of orders.", offset))
        self.assertEqual(self.refused("group-reset", group="g", **skip).status, 409)

    def test_a_refused_record_has_the_error_of_the_client(self):
        """If this failed, a refused publish would be an internal error, with its reason only in the node's log."""
        self.node.create("strict", cleanup_policy="compact", max_message_bytes="200")
        for body, error in ({"value": "v"}, RecordRefused), ({"key": "k", "value": "v" * 300}, RecordTooLarge):
            refused = self.refused("publish", topic="strict", **body)
            self.assertEqual((refused.status, refused.code, refused.remedy), (409, error.code, error().remedy))

    def test_a_preview_refuses_what_its_action_would(self):
        """If this failed, a dialog would announce a deletion that then fails, or hide that all schemas go."""
        self.act("topic-configure", topic="orders", configs={"nebula.deletion.protection": "true"})
        self.assertEqual(self.refused("topic-delete", topic="orders", preview=True).code, TopicProtected.code)
        self.assertEqual(self.refused("group-delete", group="nobody", preview=True).status, 404)
        self.assertEqual(self.refused("topic-grow", topic="orders", partitions=2, preview=True).status, 409)
        self.node.create("_schemas", cleanup_policy="compact")
        self.assertIn("all schemas", self.act("topic-delete", topic="_schemas", preview=True)["warning"])

    def test_a_preview_counts_the_records_that_a_config_deletes(self):
        """If this failed, a dialog would hide that compaction deletes records without keys, or count markers."""
        append(self.node, "orders", b"v", b"v", key=b"k")
        append(self.node, "orders", b"aborted", producer=1)
        end_transaction(self.node, "orders", 1, committed=False)
        self.patch(self.node.clock, "wall_ms", lambda: TWO_DAYS_MS)
        append(self.node, "orders", b"new", key=b"k", time_ms=TWO_DAYS_MS)
        for configs, expected in (
            ({"cleanup.policy": "compact"}, "all records without a key: 3 records."),
            ({"retention.ms": "1d"}, "retention would delete at most 5 records. A record is deleted once all records"),
        ):
            self.assertIn(
                expected, self.act("topic-configure", topic="orders", configs=configs, preview=True)["warning"]
            )

    def test_a_refusal_names_the_acl_that_denies(self):
        """If this failed, a user whom an ACL denies would be advised to get one that allows."""
        self.me = ALICE
        for action, body, permission in (
            ("topic-delete", {"topic": "orders"}, "delete topic orders"),
            ("group-reset", {"group": "g", "topic": "orders", "to": 0}, "read topic orders"),
            ("group-delete", {"group": "g"}, "delete group g"),
            ("publish", {"topic": "orders", "value": "v"}, "write topic orders"),
        ):
            allow_all_but(self.node, permission)
            self.assertIn(f"remove this ACL: alice may not {permission}", str(self.refused(action, **body)))
        allow_all_but(self.node, "read topic orders")
        reading = self.console.clients.run(
            ALICE, lambda core, end: require_on_topic(core.cluster, "READ", "orders", end)
        )
        self.assertIn("remove this ACL", str(self.assertRaises(BadRequest, finish, self.node, reading)))

    def test_a_refused_number_of_partitions_has_its_reason(self):
        """If this failed, a dialog would refer to a reason that it does not show."""
        for name, topic in ("topic-create", "wide"), ("topic-grow", "orders"):
            self.assertRegex(str(self.refused(name, topic=topic, partitions=30_000, preview=True)), r": .*10,?000")

    def test_a_forward_reset_keeps_finished_records(self):
        """If this failed, "Skip one record" would run finished records again, or a preview would not count them."""
        append(self.node, "orders", *[b"v"] * 7)
        tp, run = TopicPartition("orders", 0), partial(self.console.clients.run, ROOT)
        offsets = {tp: CommittedOffset(1, metadata_of([1, 4], 9))}
        finish(self.node, run(lambda core, deadline: core.groups.commit_offsets("g", offsets, deadline)))
        reset = partial(self.act, "group-reset", group="g", topic="orders")
        self.assertEqual(reset(to={"0": 1}, preview=True)["text"], "g would read 6 records of orders again.")
        done = reset(to={"0": 2})
        self.assertEqual(done["text"], "g skips 1 record of orders. It keeps 6 later records that it has finished.")
        self.assertEqual(done["changes"], [{"what": "orders-0", "from": 1, "to": 4}])
        committed = finish(self.node, run(lambda core, deadline: core.groups.offsets("g", deadline)))
        self.assertEqual(committed, {tp: (4, metadata_of([4], 9))})

    def test_the_response_says_what_happens(self):
        """If this failed, a preview would read like a change, or the command beside it would do something else."""
        self.node.create(schedule_topic("orders"), cleanup_policy="compact")
        reset = {"group": "g", "topic": "orders"}
        for name, body, expected in (
            ("topic-delete", {"topic": "orders"}, "and pending schedules would be deleted"),
            ("topic-create", {"topic": "new", "replicas": 1}, "create new -r 1"),
            ("publish", {"topic": "orders", "value": "v"}, "echo v | nebula topic produce orders"),
            ("publish", {"topic": "orders", "value": ""}, " -J "),
            ("publish", {"topic": "orders", "key": "-k"}, " -J "),
            ("publish", {"topic": "orders", "headers": [{"name": "a=b", "value": "c"}]}, " -J "),
            (
                "group-configure",
                {"group": "g", "configs": {LIMIT: None}},
                "would be changed. nebula group alter g --unset",
            ),
            (
                "group-reset",
                reset | {"to": {"0": 3}},
                "would skip 2 records of orders. nebula group reset g -t orders --to 0:3",
            ),
            ("group-reset", reset | {"to": 1, "partition": 0}, "again. nebula group reset g -t orders -p 0 --to @1000"),
            ("right-add", READ | {"host": "127.0.0.9"}, "read topic orders --host 127.0.0.9"),
        ):
            self.assertIn(expected, "{text} {command}".format(**self.act(name, **body, preview=True)))
        self.assertIn("n1 transfers", self.act("node-yield", node="n1")["text"])
        self.assertIn("orders", str(self.refused("topic-create", topic="orders")))
        self.assertEqual(
            self.failureResultOf(self.console.act("topic-delete", None, ROOT), BadRequest).value.status, 400
        )

    def test_a_group_without_a_coordinator_is_not_changed(self):
        """If this failed, an outage would look like a group without offsets, or like a finished deletion."""
        self.patch(self.node.cluster, "live_leader", lambda _group: (None, 1))
        refused = self.assertRaises(
            BadRequest, finish, self.node, self.console.act("group-delete", {"group": "g"}, ROOT)
        )
        self.assertEqual(refused.status, 503)

    def test_requests_carry_the_identity_of_their_user(self):
        """If this failed, an action would escape its user's ACLs and quotas, or be audited under another name."""
        kafka = InterceptedCalls(self.node)
        self.patch(self.node.calls, "dispatch", kafka.dispatch)
        self.act("publish", topic="orders", value="v")
        self.act("group-delete", group="g")
        self.assertEqual(kafka.callers(), {("User:root", "/127.0.0.1", "console")})
        self.assertEqual([len(kafka.bodies(api)) for api in ("Produce", "DeleteGroups")], [1, 1])

    def test_a_topic_gets_exactly_the_requested_configs(self):
        """If this failed, a topic would get the default retention, or lose one config when another is changed."""
        self.act("topic-create", topic="new", partitions=2, configs={"retention.ms": -1, "retention.bytes": 9})
        self.act("topic-configure", topic="new", configs={"retention.bytes": None, "delete.retention.ms": 0})
        topic = self.node.cluster.topic("new")
        self.assertEqual((len(topic.partitions), topic.own), (2, {"retention.ms": "-1", "delete.retention.ms": "0"}))
        self.assertEqual(self.refused("topic-create", topic="wide", replicas=3).status, 409)

    def test_warnings_cover_all_partitions_and_the_clusters_defaults(self):
        """If this failed, a dialog would understate a deletion, or not warn when a cluster default takes effect."""
        append(self.node, "orders", b"v", partition=2)
        self.act("topic-configure", topic="orders", configs={"retention.ms": "2d"})
        self.patch(self.node.clock, "wall_ms", lambda: TWO_DAYS_MS)
        self.patch(self.state.topics, "defaults", {"retention.ms": "1000"})

        def previews():
            unset = self.act("topic-configure", topic="orders", configs={"retention.ms": None}, preview=True)
            return unset["warning"] + self.act("topic-delete", topic="orders", preview=True)["text"]

        self.assertRegex(previews(), "1 second.* at most 4 records.* its 4 records")
        self.patch(record_counts, "list_offsets", mock.AsyncMock(side_effect=NotLeader()))
        self.assertRegex(previews(), "would delete an unknown number.* and an unknown number of records")

    def test_a_reset_moves_only_the_named_partitions(self):
        """If this failed, a group would skip or repeat the records of a partition that was not named."""
        append(self.node, "orders", b"a", b"b", partition=2)
        for to, expected in ({"2": 1}, {0: 1, 2: 1}), ("latest", {0: 3, 1: 0, 2: 2}), ({"0": 0}, {0: 0, 1: 0, 2: 2}):
            self.act("group-reset", group="g", topic="orders", to=to)
            self.assertEqual(self.offsets(), expected, to)
        self.assertEqual(self.refused("group-reset", group="g", topic="orders", to={"0": 1, "3": 1}).status, 400)
