"""The effects of the console's actions. Their previews and refusals change nothing."""

from __future__ import annotations

import time
from functools import partial
from types import SimpleNamespace

from twisted.internet.defer import Deferred, succeed

from nebula.broker.admin import actions, internal_calls
from nebula.broker.admin.internal_calls import InternalCalls
from nebula.broker.admin.tables import BadRequest
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.cluster.access.acls import AddRules, Operation, Pattern, Resource
from nebula.levels import NEWEST
from nebula.records.committed_progress import metadata_of
from nebula.records.schedules import schedule_topic
from nebula.wire import errors
from tests.broker.admin.test_console import ConsoleCase
from tests.broker.http.nodes import ROOT, SECURED, InterceptedCalls, acl, append, finish, stored

TIER = "quick"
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
        append(self.node, "orders", b"new", time_ms=int(time.time() * 1000))
        topics = [{"name": "orders", "partitions": [{"partition_index": 0, "offset": 2}]}]
        self.wait(self.node.ask("DeleteRecords", 1, {"topics": topics, "timeout_ms": 1000}, ROOT.principal))
        self.node.step_on(2)
        self.assertIn("its 2 records would", self.act("topic-delete", topic="orders", preview=True)["text"])
        self.assertIn(
            ": 1 record right now",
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

    def test_resetting_a_share_group(self):
        """If this failed, a preview would skip a queue's jobs, or a refused reset would be reported as done."""
        kafka = InterceptedCalls(self.node)
        self.patch(self.node.calls, "dispatch", kafka.dispatch)
        self.patch(InternalCalls, "group", lambda *_, **__: succeed({"protocol": "share", "partitions": []}))
        refusal = {"responses": [{"partitions": [{"error_code": errors.NON_EMPTY_GROUP}]}]}
        kafka.handlers["AlterShareGroupOffsets"] = lambda *_: refusal
        reset = {"group": "jobs", "topic": "orders", "to": "latest", "partition": 0}
        self.act("group-reset", **reset, preview=True)
        self.assertEqual(self.refused("group-reset", **reset).status, 409)
        topics = [
            {
                "topic_name": "orders",
                "partitions": [{"partition_index": 0, "start_offset": 3, "skips_before": 3, "spans": b""}],
            }
        ]
        self.assertEqual(kafka.bodies("AlterShareGroupOffsets"), [{"group_id": "jobs", "topics": topics}])

    def test_a_forward_reset_keeps_finished_records(self):
        """If this failed, "Skip one record" would run finished records again, or a preview would not count them."""
        append(self.node, "orders", *[b"v"] * 7)
        calls = InternalCalls(self.node.cluster, self.node.clock, self.node.calls)
        self.wait(Deferred.fromCoroutine(calls.commit("g", "orders", {0: (1, metadata_of([1, 4], 9))}, ROOT)))
        reset = partial(self.act, "group-reset", group="g", topic="orders")
        self.assertEqual(reset(to={"0": 1}, preview=True)["text"], "g would read 6 records of orders again.")
        done = reset(to={"0": 2})
        self.assertEqual(done["text"], "g skips 1 record of orders. It keeps 6 later records that it has finished.")
        self.assertEqual(done["changes"], [{"what": "orders-0", "from": 1, "to": 4}])
        committed = self.wait(Deferred.fromCoroutine(calls.committed("g", "orders", [0], ROOT)))
        self.assertEqual(committed, {0: (4, metadata_of([4], 9))})

    def test_a_reset_with_an_earlier_coordinator(self):
        """If this failed, a reset during an upgrade would fail, or repeat finished records without a warning."""
        self.patch(internal_calls, "VERSIONS", {"OffsetCommit": 6})
        self.patch(actions, "CONSOLE_POSITIONS", NEWEST + 1)
        result = self.act("group-reset", group="g", topic="orders", to={"0": 2})
        self.assertEqual((result["warning"], self.offsets()), (actions.OLDER_COORDINATOR, {0: 2}))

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
                "would skip 2 records of orders. nebula group reset g -t orders -p 0 --to 3",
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
        self.assertEqual((refused.status, str(refused)), (503, "g has no coordinator right now."))

    def test_an_error_in_the_response_fails_the_action(self):
        """If this failed, a change that the cluster refuses after the console's checks would be reported as done."""
        kafka, rows = (
            InterceptedCalls(self.node),
            [{"error_code": code} for code in (errors.INVALID_REQUEST, errors.NONE)],
        )
        self.patch(self.node.calls, "dispatch", kafka.dispatch)
        self.node.submit(AddRules((acl("read topic orders"),)))
        orders, group = {"topic": "orders"}, {"group": "g"}
        for name, body, api, response in (
            ("topic-delete", orders, "DeleteTopics", {"responses": rows}),
            ("topic-configure", orders, "IncrementalAlterConfigs", {"responses": rows}),
            ("group-configure", group, "IncrementalAlterConfigs", {"responses": rows}),
            ("group-reset", group | orders | {"to": "latest"}, "OffsetCommit", {"topics": [{"partitions": rows}]}),
            ("topic-resend", orders, "OffsetCommit", {"topics": [{"partitions": rows}]}),
            ("right-add", READ | {"user": "bob"}, "CreateAcls", {"results": rows}),
            ("right-remove", READ, "DeleteAcls", {"filter_results": rows}),
        ):
            kafka.handlers[api] = lambda request, execute: execute() if request.get("validate_only") else response
            self.assertEqual(self.refused(name, **body).status, 409, name)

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
        self.patch(self.state.topics, "defaults", {"retention.ms": "1000"})

        def previews():
            unset = self.act("topic-configure", topic="orders", configs={"retention.ms": None}, preview=True)
            return unset["warning"] + self.act("topic-delete", topic="orders", preview=True)["text"]

        self.assertRegex(previews(), "1 second: 4 records right now.* its 4 records")
        of_topic, leaderless = ClusterSnapshot.of_topic, SimpleNamespace(leader=None, commit=None, start=None)
        self.patch(ClusterSnapshot, "of_topic", lambda *arguments: [*of_topic(*arguments)[:2], leaderless])
        self.assertRegex(previews(), "1 second[^:].* an unknown number of records")

    def test_a_reset_moves_only_the_named_partitions(self):
        """If this failed, a group would skip or repeat the records of a partition that was not named."""
        append(self.node, "orders", b"a", b"b", partition=2)
        for to, expected in ({"2": 1}, {0: 1, 2: 1}), ("latest", {0: 3, 1: 0, 2: 2}), ({"0": 0}, {0: 0, 1: 0, 2: 2}):
            self.act("group-reset", group="g", topic="orders", to=to)
            self.assertEqual(self.offsets(), expected, to)
        self.assertEqual(self.refused("group-reset", group="g", topic="orders", to={"0": 1, "3": 1}).status, 400)
