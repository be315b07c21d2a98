"""The pages of a cluster in which a node is down or does not respond: nothing unknown is shown as known."""

from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from nebula.broker.admin import permissions
from nebula.broker.admin.cluster import ClusterHandlers
from nebula.broker.admin.event_archive import ArchivedPeriod
from nebula.broker.admin.groups import GroupHandlers
from nebula.broker.admin.path_handlers import HistoryHandlers, mirrored, mirrors
from nebula.broker.admin.raft import RaftHandlers
from nebula.broker.admin.tiers import TierHandlers
from nebula.broker.admin.topics import TopicHandlers
from nebula.broker.health.monitoring.calls import describe_group, describe_group_now
from nebula.broker.health.monitoring.verdict import NodeAssessment
from nebula.cluster.access.acls import AddRules
from nebula.cluster.commands import Reassign
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from tests.broker.admin.reported import NODES, ReportedCase, pace, query, responses
from tests.broker.http.nodes import acl

TIER = "quick"


def columns(rows, *names):
    return [tuple(row[name] for name in names) for row in rows]


class PartitionTests(ReportedCase):
    def setUp(self):
        super().setUp()
        self.create("a", "n1 n2 n3", "n3 n1 n2")
        self.create("b", "n2")
        self.create(OFFSETS_TOPIC, "n1 n2 n3")

    def test_nodes(self):
        """If this failed, the only replica's node would look safe to stop, or a drain would look finished."""
        nodes = [NodeAssessment(name, "up") for name in NODES]
        handlers = ClusterHandlers(self.snapshot, Mock(assess_nodes=lambda: nodes))
        for name, value in ("n2", "1"), ("n3", "2"):
            self.snapshot.nodes[name].facts["all"]["other"] = value
        self.snapshot.nodes["n3"].gauges |= {"ready": False, "disk_full": True}
        self.state.carry_out(Reassign("b", 0, ("n1",)))
        response = handlers.nodes()
        self.assertEqual(
            columns(response["nodes"], "may_stop", "ready", "disk_full", "leads", "replicas", "partitions", "leaving"),
            [(True, True, False, 1, 2, 4, 0), (False, True, False, 1, 3, 3, 1), (True, False, True, 1, 2, 3, 0)],
        )
        self.assertEqual(response["differ"], [{"setting": "other", "values": {"n2": "1", "n3": "2"}}])
        self.stop("n3")
        nodes[2] = NodeAssessment("n3", "away")
        self.assertEqual(
            columns(handlers.nodes()["nodes"], "may_stop", "ready", "address")[::2],
            [(False, True, "n1"), (None, None, None)],
        )
        self.assertEqual(handlers.cluster()["partitions"], {"total": 3, "leaderless": 1, "behind": 1, "moving": 1})

    def test_without_a_quorum(self):
        """If this failed, the last node would seem to lead, and a lost partition to be only under-replicated."""
        handlers = ClusterHandlers(self.snapshot, Mock(assess_nodes=lambda: [NodeAssessment("n1", "up")]))
        self.stop("n2")
        self.assertEqual(handlers.cluster()["partitions"], {"total": 3, "leaderless": 1, "behind": 2, "moving": 0})
        self.stop("n3")
        self.assertEqual(handlers.cluster()["partitions"], {"total": 3, "leaderless": 3, "behind": 0, "moving": 0})
        self.assertEqual(handlers.cluster()["nodes"][0]["leads"], 0)
        raft = RaftHandlers(self.snapshot)
        self.assertEqual(columns(raft.rows(query(topic="a"), bool)["rows"], "leader"), [(None,)] * 2)
        self.assertEqual(self.successResultOf(raft.map({}, bool, pace()))["topics"]["a"]["leaders"], "!!")

    def test_topics(self):
        """If this failed, a topic would look healthy or smaller while one of its partitions has no leader."""
        handlers = TopicHandlers(
            self.snapshot, lambda: succeed({"a": [{"group": "g", "lag": lag} for lag in (3, None, 7)]})
        )

        def rows(**parameters):
            return self.successResultOf(handlers.rows(query(**parameters), bool, bool, pace()))["rows"]

        names = "state", "records", "bytes", "last_record", "lag"
        self.assertEqual(columns(rows(), *names), [("ok", 16, 200, 5.0, 7), ("ok", 8, 100, 5.0, None)])
        self.assertEqual(
            [rows(**query)[0]["topic"] for query in ({"sort": "records"}, {"q": "B"}, {"internal": "1"})],
            ["b", "b", OFFSETS_TOPIC],
        )
        self.stop("n3")
        self.assertEqual(columns(rows(), *names)[0], ("leaderless", None, None, None, 7))
        self.snapshot.nodes["n1"].rates = {}
        self.stop("n2")
        self.assertEqual(columns(rows(), "published_per_s"), [(0,), (None,)])

    def test_replicas(self):
        """If this failed, the last report of an unreachable node would be shown as current, or two leaders as one."""
        handlers = RaftHandlers(self.snapshot)
        self.stop("n2")
        self.report("n3", "a", 1, role="follower", follows="")
        (row,) = handlers.rows(query(topic="a", partition="0"), bool)["rows"]
        self.assertEqual(
            columns(row["replicas"], "heard", "role", "match"),
            [(True, "leader", 10), (False, None, None), (True, "follower", 10)],
        )
        self.assertEqual(
            (row["in_sync"], [bool(replica["last"]) for replica in row["replicas"]]),
            (["n1", "n3"], [False, True, False]),
        )
        for parameters, names in (
            ({"topic": "a", "partition": "2"}, []),
            ({"topic": "b"}, ["b-0"]),
            ({"q": "-0", "sort": "-name"}, ["b-0", "a-0"]),
        ):
            self.assertEqual([row["name"] for row in handlers.rows(query(**parameters), bool)["rows"]], names)
        self.report("n3", "a", role="leader", term=2)
        self.assertEqual(
            self.successResultOf(handlers.map({}, bool, pace()))["topics"],
            {"a": {"leaders": "x!", "states": "x!"}, "b": {"leaders": "?", "states": "-"}},
        )

    def test_history(self):
        """If this failed, a missing archive would look like a partition without a leader."""
        archives = {
            "n1": ArchivedPeriod({"a": [0]}, [{"ts": 99}], [], 20),
            "n2": ArchivedPeriod({"a": [0], "b": [0]}, [{"ts": 95}], [], 10),
        }
        readers = SimpleNamespace(sees=lambda *_: True, sees_event=lambda *_: True)
        handlers = HistoryHandlers(self.snapshot, SimpleNamespace(ask=responses(archives)), readers, lambda: 100)
        response = self.successResultOf(handlers.history(query(at="-10"), None, pace()))
        self.assertEqual(columns(response["map"]["topics"].values(), "leaders", "states"), [("x?", "x-"), ("2", "+")])
        self.assertEqual(
            (response["kept_from"], response["events"], response["gaps"]),
            (10, [{"ts": 95}, {"ts": 99}], [{"node": "n3", "from": 90, "until": 100}]),
        )
        archives["n3"] = ArchivedPeriod({}, [], [], 10)
        self.assertEqual(
            self.successResultOf(handlers.history({}, None, pace()))["map"]["topics"]["a"]["leaders"], "x!"
        )


class ListTests(ReportedCase):
    def test_tiered_topics(self):
        """If this failed, a partition without a report from its leader would look fully uploaded."""
        self.create("plain", "n1")
        self.create("t", "n1", "n2", "n2", "n3", configs={"remote.storage.enable": "true"})
        status = {"topic": "t", "local_start": 2, "stored_bytes": 30, "pending_bytes": 4}
        reports = {
            "n1": [status | {"partition": 0, "uploaded": 0}, status | {"partition": 3, "uploaded": 9}],
            "n2": [status | {"partition": 1, "uploaded": 5}, status | {"partition": 2, "uploaded": -1}],
        }
        handlers = TierHandlers(self.snapshot, "", responses(reports))
        response = self.successResultOf(handlers.rows({}, bool, pace()))
        self.assertEqual(response["totals"], {"partitions": 4, "unreported": 2, "stored_bytes": 60, "pending_bytes": 8})
        self.assertEqual(columns(response["rows"], "topic", "uploads", "local_bytes"), [("t", True, 400)])
        self.assertEqual(
            columns(self.successResultOf(handlers.one("t"))["rows"], "uploaded", "local_start"),
            [(0, 2), (5, 2), (None, 2), (None, None)],
        )
        reports.clear()
        self.stop("n3")
        self.assertEqual(
            columns([self.successResultOf(handlers.one("t"))], "pending_bytes", "local_bytes"), [(None, None)]
        )

    def test_groups(self):
        """If this failed, a group without a coordinator would seem not to exist, and the list would look complete."""
        ask = Mock(side_effect=lambda *_: succeed(None))
        handlers = GroupHandlers(self.snapshot, ask, Mock())
        self.assertIsNone(handlers.incomplete())
        self.create(OFFSETS_TOPIC, "n2 n1 n3")
        self.stop("n3")
        for current, call in (True, describe_group_now), (False, describe_group):
            self.assertEqual((self.refusal(handlers.one("g", current)).status, ask.call_args.args[1]), (404, call))
        self.assertIsNone(handlers.incomplete())
        self.stop("n2")
        self.assertEqual(self.refusal(handlers.one("g")).status, 503)
        self.assertEqual(handlers.incomplete(), "Some groups have no coordinator right now.")

    def test_an_acl_is_unused_only_if_all_nodes_say_so(self):
        """If this failed, an administrator would remove an ACL that clients of another node need."""
        used, unused = acl("read topic a"), acl("read topic b")
        self.state.carry_out(AddRules((used, unused)))
        for third, names, since in ({"n3": []}, [("b",)], 3), ({"n3": None}, [], None), ({}, [], None):
            handlers = permissions.AclHandlers(
                self.snapshot, Mock(enabled=True), Clock(), responses({"n1": [], "n2": [used], **third}), Mock()
            )
            response = self.successResultOf(handlers.list_acls(query(unused="1"), pace()))
            self.assertEqual((columns(response["rows"], "name"), response["used_since"]), (names, since))
        self.patch(permissions, "MAX_REPORTED_RULES", 1)
        self.assertEqual([permissions.needed(Mock(needed=each)) for each in ({used}, {used, unused})], [[used], None])

    def test_mirrors(self):
        """If this failed, the overview would hide a partition that is no longer copied."""
        rows = [
            {"topic": "a", "partition": index, "state": state}
            for index, state in enumerate(("copying", "failing", "stopped"))
        ]

        async def statuses():
            return [{"name": "dc1", "partitions": rows}]

        for brief, expected in ("", rows), ("1", [rows[2], rows[1]]):
            self.assertEqual(
                self.successResultOf(mirrors(statuses, query(brief=brief)))["mirrors"][0]["partitions"], expected
            )
        self.assertEqual(
            self.successResultOf(mirrored(statuses, query(mirror="dc1", q="a-1")))["rows"][0]["state"], "failing"
        )
        self.assertEqual(self.refusal(mirrored(statuses, query(mirror="dc2"))).status, 404)

    def test_one_missing_coordinator_makes_the_groups_incomplete(self):
        """If this failed, the coordinators that respond would hide the one that does not."""
        handlers = GroupHandlers(self.snapshot, lambda *_: succeed(None), Mock())
        self.create(OFFSETS_TOPIC, "n1", "n2 n1 n3", "n3")
        self.stop("n3")
        self.assertEqual(handlers.incomplete(), "Not all nodes have reported their groups yet.")
        self.stop("n2")
        self.assertEqual(handlers.incomplete(), "Some groups have no coordinator right now.")
        # The keys c, a and b belong to the partitions 0, 1 and 2.
        self.assertEqual([self.refusal(handlers.one(name)).status for name in "cab"], [404, 503, 503])
        self.snapshot.nodes["n1"].groups["c"] = {"group": "c", "lag": None, "topics": {"t": (0, 0), "u": None}}
        self.assertEqual(handlers.unmeasured(), "The lag of c has not been measured yet.")

    def test_the_used_acls_of_all_nodes_are_combined(self):
        """If this failed, an ACL would look unused because another node's clients use other ones."""
        rules = {name: [acl(f"read topic {name}")] for name in (*NODES, "unused")}
        self.state.carry_out(AddRules(tuple(rule for (rule,) in rules.values())))
        handlers = permissions.AclHandlers(
            self.snapshot, Mock(enabled=True), clock := Clock(), responses(rules), Mock()
        )
        for expected in [True, True, True, False], [True, True, None, None]:
            self.assertEqual(
                [row["used"] for row in self.successResultOf(handlers.list_acls({}, pace()))["rows"]], expected
            )
            self.stop("n3")
            clock.advance(permissions.USAGE_CACHE_S)
