"""The console of a node that is a cluster by itself. Its responses have the types that the manual tells of."""

import base64
import json
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from generators.admin_operations import operations_by_name
from nebula import wire
from nebula.broker.admin import partition_search, search
from nebula.broker.admin.chaos import Chaos
from nebula.broker.admin.console import Console
from nebula.broker.admin.console_users import ConsoleUsers, CredentialsRequired
from nebula.broker.admin.event_archive import EventArchive, led_by
from nebula.broker.admin.groups import GroupDetails, GroupHandlers
from nebula.broker.admin.partition_search import PartitionSearcher
from nebula.broker.admin.relay import KafkaRelay
from nebula.broker.admin.responses.changes import ActionResponse
from nebula.broker.admin.responses.records import SearchLine
from nebula.broker.admin.retention_preview import RetentionPreview
from nebula.broker.admin.tables import BadRequest
from nebula.broker.control.calls import ControllerUnreachable
from nebula.broker.coordinators.consumed_offsets import ConsumedRounds
from nebula.broker.coordinators.lag import LagWatch
from nebula.broker.health.failures.service import FailureCounts
from nebula.broker.health.monitoring import node_report
from nebula.broker.health.monitoring.event_log import EventLog
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.health.monitoring.lag_history import series, trend
from nebula.broker.health.monitoring.node_report import NodeReporter
from nebula.broker.health.monitoring.node_status import constant_facts
from nebula.broker.health.monitoring.traffic_history import TrafficHistory, TrafficSample, sum_traffic
from nebula.broker.process.turns import Pace
from nebula.broker.schedules.service import Schedules
from nebula.broker.schedules.transactions import TransactionCalls
from nebula.broker.security.clients.authentication import EACH, PERIOD_S
from nebula.broker.security.clients.passwords import credential
from nebula.cluster.access.acls import CLUSTER_NAME, AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.model import TopicPartition
from nebula.records.batch import read_header
from nebula.records.compaction import filler_batch
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.record import build_batch
from nebula.storage.background import ImmediateBackground
from tests.broker.http.responses import misfits, unlike
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.threads import JobsAtOnce
from tests.support.tiers import in_tier

TIER = "quick"


class ConsoleCase(SynchronousTestCase):
    """One node, n1, with the topic orders."""

    settings: dict[str, Any] = {}

    def setUp(self) -> None:
        self.patch(partition_search, "installed_decoders", dict)
        self.node = node = ManualBroker(group_initial_delay=0.0, **self.settings)
        self.events = EventLog("n1")
        lag = LagWatch(node.groups, node.shares.states, node.cluster, node.replicas, node, node.clock)
        group_reports = GroupReports(node.groups, lag, node.clock.wall_ms)
        self.traffic = TrafficHistory(node.replicas, node.server.timings[wire.NUMBERS["Produce"]], node.clock)
        gauges = {
            "at": 1.0, "ready": True, "clients": 1, "stall_ms": 1.0, "disk_free": 50, "disk_size": 100,
            "disk_full": False, "memory": 1, "histograms": {"sync": [0, 9], "ack": [0, 9]}, "links": {},
        }  # fmt: skip
        reporter = NodeReporter(
            node.replicas,
            node.clock,
            node.broker.turns,
            self.events,
            constant_facts(node.settings, ["127.0.0.1:7001"]),
            lambda: gauges,
            group_reports.rows,
            self.traffic,
        )
        self.memory = EventArchive(
            self.mktemp(), self.events, ImmediateBackground(), JobsAtOnce(), partial(led_by, node.replicas), time.time
        )
        searcher = PartitionSearcher(node.replicas, JobsAtOnce(), hide=not node.settings.console_values)
        readers = ConsoleUsers(node.broker.authorizer, node.broker.authenticator)
        broker = node.broker
        delivery = TransactionCalls(
            cluster=node.cluster,
            clock=node.clock,
            replicas=node.replicas,
            topics=broker.topics,
            transactions=broker.transactions,
            schemas=broker.schemas,
            memory=broker.decoded,
        )
        self.schedules = schedules = Schedules(
            delivery, node.replicas, broker.authorizer, node.peer_calls, broker.turns
        )
        schedules.serve_peers()
        self.failures = FailureCounts(
            cluster=node.cluster,
            replicas=node.replicas,
            groups=node.groups,
            lag=lag,
            calls=node.peer_calls,
            jobs=JobsAtOnce(),
            turns=broker.turns,
        )
        self.failures.serve_peers()
        consumed = ConsumedRounds(node.groups, node.shares.states, node.cluster, node, node.clock)
        retention = RetentionPreview(
            node.cluster, node.replicas, node.peer_calls, node.clock, consumed, broker.authorizer
        )
        retention.serve_peers()
        self.console = Console(
            reporter,
            group_reports,
            searcher,
            readers,
            node,
            node.calls,
            KafkaRelay(
                node.cluster, lambda *request: node.calls.dispatch(*request), node.peer_calls, node.broker.budget
            ),
            cluster=node.cluster,
            identity=node.broker.identity,
            settings=node.settings,
            authorizer=node.broker.authorizer,
            turns=node.broker.turns,
            wall_ms=lambda: node.clock.wall_ms(),
            hand_over=node.replicas.hand_over,
            past=self.memory.past,
            chaos=Chaos(str),
            tell=lambda what, text: self.events.emit("console", what, cause=text),
            tier_url="",
            tier_status=lambda _topic: {"url": "", "partitions": []},
            mirror_statuses=lambda: succeed([]),
            schedules=schedules,
            failures=self.failures,
            retention=retention,
        )
        if "auth" not in self.settings:
            self.me = self.console.reader("", "127.0.0.1")
        node.create("orders", 3)
        node.create("__consumer_offsets")
        self.wait(node.cluster.wait_until(lambda: bool(node.groups.shards()), 9))

    def wait(self, outcome: Deferred[Any]) -> Any:
        return self.successResultOf(self.settled(outcome))

    def settled(self, outcome: Deferred[Any]) -> Deferred[Any]:
        """Let time pass until it fires."""
        for _ in range(300):
            if outcome.called:
                break
            self.node.step_on(0.01)
        return outcome

    def get(self, *path: str, **query: str) -> Any:
        response = self.console.answer([*path], {name: [value] for name, value in query.items()}, self.me)
        return json.loads(json.dumps(self.wait(Deferred.fromCoroutine(response))))

    def fired(self, *path: str) -> Deferred[Any]:
        pending = Deferred.fromCoroutine(self.console.answer([*path], {}, self.me))
        return self.settled(pending)

    def act(self, name: str, /, **body: Any) -> Any:
        return self.wait(Deferred.fromCoroutine(self.console.act(name, body, self.me)))

    def refused(self, name: str, /, **body: Any) -> BadRequest:
        acted = Deferred.fromCoroutine(self.console.act(name, body, self.me))
        return self.failureResultOf(self.settled(acted), BadRequest).value


class ConsoleTests(ConsoleCase):
    """The responses that are not streamed."""

    settings = {"console": "write"}

    def join(self) -> None:
        """A member that reads orders-0, and has committed an offset."""
        subscription = b"\0\0\0\0\0\1\0\6orders\xff\xff\xff\xff"
        ask = {
            "group_id": "billing",
            "session_timeout_ms": 45000,
            "rebalance_timeout_ms": 60000,
            "member_id": "",
            "protocol_type": "consumer",
            "protocols": [{"name": "range", "metadata": subscription}],
        }
        joined = self.wait(self.node.ask("JoinGroup", 2, ask))
        generation = joined["generation_id"]
        identity = {"group_id": "billing", "generation_id": generation, "member_id": joined["member_id"]}
        assignment = b"\0\0\0\0\0\1\0\6orders\0\0\0\1\0\0\0\0\xff\xff\xff\xff"
        self.wait(
            self.node.ask(
                "SyncGroup",
                1,
                identity | {"assignments": [{"member_id": joined["member_id"], "assignment": assignment}]},
            )
        )
        row = {"partition_index": 0, "committed_offset": 0, "committed_leader_epoch": -1, "committed_metadata": ""}
        topics = [{"name": "orders", "partitions": [row]}]
        self.wait(
            self.node.ask(
                "OffsetCommit",
                2,
                identity | {"generation_id_or_member_epoch": generation, "retention_time_ms": -1, "topics": topics},
            )
        )

    def test_the_manual(self) -> None:
        """If this fails, scripts and pages that were written by the manual find other names in the responses."""
        self.join()
        self.traffic.take_sample()
        self.events.emit("raft", "elected", group="orders-0", to="n1", term=5, offset=850)
        differences = list[str]()
        for path, names in {
            "cluster": {},
            "me": {},
            "stop": {"node": "n1"},
            "map": {},
            "raft": {"topic": "orders"},
            "topics": {},
            "topics/NAME": {},
            "groups": {},
            "groups/NAME": {},
            "failures": {},
            "transactions": {},
            "nodes": {},
            "history": {},
            "events": {},
            "chaos": {},
            "rights": {},
            "users": {},
            "may": {"user": "a", "name": "b"},
        }.items():
            name = {"topics/NAME": "orders", "groups/NAME": "billing"}.get(path)
            response = self.get(path.split("/")[0], *([name] if name else []), **names)
            self.assertTrue(response["last_event"])
            differences += unlike(path, response)
        self.assertEqual(differences, [])

    def test_reported_numbers(self) -> None:
        """If this fails, the numbers are those of another topic or group, or of another moment."""
        self.join()
        self.assertEqual(self.get("cluster")["cluster"], self.node.broker.identity.cluster)
        self.assertEqual(
            self.get("cluster")["verdict"]["text"],
            "Everything works. With 1 node, the cluster cannot tolerate a failure.",
        )
        visible = sum(row["partitions"] for row in self.get("topics")["rows"])
        self.assertEqual(self.get("cluster")["partitions"]["total"], visible, "the map shows no others")
        self.assertEqual(self.get("map")["topics"], {"orders": {"leaders": "111", "states": "+++"}})
        group = self.get("groups", "billing")
        self.assertEqual((group["state"], group["lag"], group["topics"]), ("Stable", 0, ["orders"]))
        (member,) = group["members"]
        self.assertEqual((member["reads"], member["connected"]), ([{"topic": "orders", "partitions": [0]}], True))
        self.node.client.open = False
        self.assertEqual(self.get("groups", "billing")["members"][0]["connected"], False)
        self.assertEqual(self.get("topics", "orders")["groups"], [{"group": "billing", "lag": 0, "seconds": 0.0}])
        self.assertEqual(self.get("stop", node="n1")["ok"], False)

    def test_one_lag(self) -> None:
        """If this fails, a group is behind at the top of its page, and in none of its partitions."""
        self.join()
        batch = build_batch([(b"k", b"v", [], 1000)] * 3)
        self.node.replicas.by_name[TopicPartition("orders", 0)].append(batch, read_header(batch))
        self.node.step_on(11)
        self.get("groups")
        self.node.step_on(1)
        self.assertEqual(self.get("groups", "billing")["lag"], 3)
        group = next(group for shard in self.node.groups.shards() for group in shard.groups.values())
        tp = ("orders", 0)
        group.offsets[tp] = group.offsets[tp]._replace(offset=2)
        self.node.step_on(1)
        response = self.get("groups", "billing")
        lags = (
            response["lag"],
            response["partitions"][0]["lag"],
            response["members"][0]["lag"],
            self.get("groups")["rows"][0]["lag"],
        )
        self.assertEqual(lags, (1, 1, 1, 1))

    def test_a_group_that_is_newer_than_the_snapshot(self) -> None:
        """If this fails, a program that commits offsets, and asks for its group at once, learns that there is none."""
        self.assertEqual(self.get("groups")["rows"], [])
        topics = [
            {"name": "orders", "partitions": [{"partition_index": 0, "committed_offset": 0, "committed_metadata": ""}]}
        ]
        body = {"group_id": "new", "member_id": "", "generation_id_or_member_epoch": -1, "topics": topics}
        self.wait(self.node.ask("OffsetCommit", 7, body))
        self.assertEqual((self.get("groups")["rows"], self.get("groups", "new")["coordinator"]), ([], "n1"))

    def test_many_groups(self) -> None:
        """If this fails, for seconds the list has some of the groups, or none, and looks as if it were whole."""
        for number in range(5):
            self.act("group-reset", group=f"g{number}", topic="orders", to="latest")
        with mock.patch.object(node_report, "PART_ROWS", 2):
            response = self.get("groups")
        self.assertEqual((response["total"], response["incomplete"]), (5, None))
        snapshot = self.console._snapshot
        snapshot.nodes["n1"].is_complete = False  # it still tells
        answers = GroupHandlers(snapshot, mock.Mock(), mock.Mock())
        self.assertEqual(answers.incomplete(), "n1 has not reported all groups yet.")
        snapshot.reporting = frozenset()
        listed = Deferred.fromCoroutine(answers.rows({}, lambda _name: True, Pace(self.node.broker.turns), len))
        self.assertEqual(self.wait(listed)["incomplete"], "n1 has not reported all groups yet.")
        snapshot.health = {}  # the first round is over, and nobody has told of a replica
        self.assertEqual(answers.incomplete(), "Not all nodes have reported their groups yet.")

    def test_a_lag_that_is_not_measured(self) -> None:
        """If this fails, during a fail-over the overview says that no group is behind."""
        self.join()
        with mock.patch.object(LagWatch, "here", lambda _self, asks: [None] * len(asks)):
            self.assertEqual(self.get("cluster")["groups_incomplete"], "The lag of billing has not been measured yet.")
            self.assertEqual(
                self.get("topics", "orders")["groups"], [{"group": "billing", "lag": None, "seconds": None}]
            )
        for _ in range(12):
            self.node.step_on(1)
            response = self.get("cluster")
        self.assertEqual((response["groups_incomplete"], response["worst_lag"]), (None, None))

    def test_groups_that_are_equally_late(self) -> None:
        """If this fails, the overview names another group each time that one of the coordinators has measured."""
        for seconds in ((100, 105, 50), (110, 105, 60)):
            rows = {
                name: {"group": name, "lag": lag, "seconds": late}
                for name, lag, late in zip("abc", (7, 5, 9), seconds, strict=True)
            }
            answers = GroupHandlers(
                mock.Mock(reporting={"n1"}, nodes={"n1": mock.Mock(groups=rows)}), mock.Mock(), mock.Mock()
            )
            self.assertEqual(answers.worst(bool)["group"], "a")

    def test_unknown_names(self) -> None:
        """If this fails, a misspelt name causes a traceback, or an empty page without a hint."""
        for path, hint in ((("xyz",), "lists"), (("topics", "ordres"), "'orders'"), (("groups", "x"), "")):
            failure = self.failureResultOf(self.fired(*path), BadRequest)
            self.assertEqual((failure.value.status, hint in failure.value.remedy), (404, True))

    def test_no_work_without_viewers(self) -> None:
        """If this fails, a cluster that nobody looks at is gone through every second indefinitely."""
        self.get("cluster")
        calls = [call for call in self.node.clock.getDelayedCalls() if call.active()]
        for _ in range(20):
            self.node.step_on(0.5)
        self.assertLess(len([call for call in self.node.clock.getDelayedCalls() if call.active()]), len(calls))

    def test_events_are_listed_and_resumed(self) -> None:
        """If this failed, pages would lack recent events, or a stream that reconnects would repeat them."""
        for name in "first", "second":
            self.events.emit("node", name)
        self.assertEqual([event["type"] for _, event in self.get("events")["entries"]], ["first", "second"])
        self.assertEqual(self.get("history")["gaps"], [])
        sent = list[str]()
        self.addCleanup(self.console.follow({}, "n1.1", self.me)(lambda _name, _id, event: sent.append(event["type"])))
        self.node.step_on(1)
        self.assertEqual(sent, ["second"])

    def test_the_overview_and_topics_show_restrictions(self) -> None:
        """If this failed, the overview would hide that groups are missing, or offer to publish to a mirror's copy."""
        self.patch(GroupHandlers, "incomplete", lambda _self: "Some are missing.")
        self.assertEqual(self.get("cluster")["groups_incomplete"], "Some are missing.")
        self.assertEqual(self.get("topics", "orders")["groups_incomplete"], "Some are missing.")
        self.assertIsNone(self.get("topics")["rows"][0]["groups"])
        with mock.patch.dict(self.node.cluster.topic("orders").own, {"nebula.mirror": "dc1"}):
            self.assertFalse(self.get("topics", "orders")["may_publish"])


class SearchTests(ConsoleCase):
    """Searches through the records of orders."""

    def setUp(self) -> None:
        super().setUp()
        self.sequences: Counter[int] = Counter()
        for number in range(60):
            value = f'{{"order": {number}, "status": "{"failed" if number % 10 == 3 else "paid"}"}}'
            rows = [(f"k{number % 7}".encode(), value.encode(), [("trace", b"\x00\xff")], 1000 * number)]
            replica = self.node.replicas.by_name[TopicPartition("orders", number % 3)]
            batch = build_batch(rows, codec=number % 2)
            replica.append(batch, read_header(batch))
        self.node.step_on(0.001)

    def find(self, **query: str) -> tuple[list[int], dict[str, Any]]:
        """The numbers of the orders that were found, and the last line."""

        async def search() -> list[dict[str, Any]]:
            arguments = {"topic": ["orders"], **{name.rstrip("_"): [value] for name, value in query.items()}}
            return [line async for line in self.console.records(arguments, self.me)]

        lines = json.loads(json.dumps(self.wait(Deferred.fromCoroutine(search()))))
        self.rows = [line["record"] for line in lines if "record" in line]
        return [round(row["ts"]) for row in self.rows], lines[-1]["searched"]

    def test_order(self) -> None:
        """If this fails, the newest record is not on top, or partitions come one after the other."""
        offsets, last = self.find(limit="5")
        self.assertEqual((offsets, last["done"], last["why"]), ([59, 58, 57, 56, 55], True, "limit"))
        offsets, last = self.find()
        self.assertEqual((offsets, last["why"], last["records"]), (list(range(59, -1, -1)), "end", 60))
        self.assertEqual(self.find(order="oldest", limit="3")[0], [0, 1, 2])
        self.assertEqual(self.find(offset="19")[0], [57, 58, 59])

    def test_order_with_gaps(self) -> None:
        """If this fails, the records before a gap, as in a mirrored or compacted topic,
        are missing from the newest ones."""
        self.append(100)
        gap = bytearray(filler_batch(0, 3, 0))
        self.node.replicas.by_name[TopicPartition("orders", 0)].append(gap, read_header(gap))
        self.append(101)
        with mock.patch.object(search, "PIECE_BYTES", 1):
            self.assertEqual(self.find(limit="4")[0], [101, 100, 59, 58])

    def test_filters(self) -> None:
        """If this fails, a record is there, and nobody finds it."""
        for query, expected in (
            ({"value": "status=failed"}, [53, 43, 33, 23, 13, 3]),
            ({"value": "order=13"}, [13]),
            ({"value": "failed", "key": "=k3"}, [3]),
            ({"key": "k3", "partition": "0"}, [45, 24, 3]),
            ({"header": "trace"}, None),
            ({"header": "other"}, []),
            ({"from_": "50", "to": "53"}, [52, 51, 50]),
            ({"value": "=paid"}, []),
        ):
            self.assertEqual(self.find(**query)[0], list(range(59, -1, -1)) if expected is None else expected, query)

    def test_form(self) -> None:
        """If this fails, the page shows other fields than the manual, or bytes as broken text."""
        self.find(value="order=13")
        self.assertEqual(misfits(SearchLine, {"record": self.rows[0]}, "line"), [])
        self.assertEqual(self.rows[0]["headers"][0]["value"]["kind"], "hex")

    def append(self, second: int, producer_id: int = -1, count: int = 1) -> None:
        """Records of this time in orders-0; with a producer, in its transaction."""
        rows = [(b"late", b"v", [], 1000 * second)] * count
        self.sequences[producer_id] += count
        extra = {
            "producer_id": producer_id,
            "producer_epoch": 0,
            "base_sequence": self.sequences[producer_id] - count,
            "attributes": 0x10,
        }
        batch = build_batch(rows, **(extra if producer_id > 0 else {}))
        self.node.replicas.by_name[TopicPartition("orders", 0)].append(batch, read_header(batch))
        self.node.step_on(0.001)

    def end(self, producer_id: int, committed: bool) -> None:
        batch = end_batch(producer_id, 0, TransactionEnd(committed, 0), 0)
        self.node.replicas.by_name[TopicPartition("orders", 0)].appends.end_transaction(batch, lambda *_done: None)
        self.node.step_on(0.001)

    def test_transactions(self) -> None:
        """If this fails, a search or its download shows records as valid that no reader of committed records gets."""
        for second, producer_id, committed in (
            (100, 1, True),
            (101, 1, False),
            (102, 1, True),
            (103, 2, None),
            (104, -1, None),
        ):
            self.append(second, producer_id)
            if committed is not None:
                self.end(producer_id, committed)
        self.assertEqual(self.find(key="late")[0], [104, 102, 100])
        self.assertEqual(self.find(key="late", download="1", uncommitted="1")[0], [100, 102, 104])
        self.find(key="late", uncommitted="1")
        self.assertEqual([row["transaction"] for row in self.rows], [None, "open", None, "aborted", None])

    def test_a_time_range_has_backfilled_records(self) -> None:
        """If this failed, `to` would hide a record that was published after a newer one."""
        self.append(100)
        self.append(51)
        for order in "newest", "oldest":
            self.assertCountEqual(self.find(from_="50", to="53", order=order)[0], [50, 51, 51, 52])

    def test_only_records_are_counted(self) -> None:
        """If this failed, "Searched all N records" would count markers or aborted records."""
        self.append(100, 1, count=5)
        self.end(1, False)
        self.assertEqual([self.find(uncommitted=flag)[1]["records"] for flag in "01"], [60, 65])

    def test_records_behind_an_open_transaction(self) -> None:
        """If this fails, a search or a download ends at an open transaction, and looks complete."""
        self.append(100, 1)
        self.append(101)
        self.append(102, 2)
        self.end(2, True)
        self.append(103)
        for piece_bytes in (search.PIECE_BYTES, 1):
            self.patch(search, "PIECE_BYTES", piece_bytes)
            for query in ({}, {"download": "1"}, {"download": "1", "from_": "101", "to": "104"}):
                found, last = self.find(key="late", **query)
                self.assertEqual((sorted(found), last["why"]), ([101, 102, 103], "end"), query)

    def test_live_with_transactions(self) -> None:
        """If this fails, a live search never shows records whose transaction was open when it passed them."""
        self.append(100, 1)
        self.append(101, 2)
        lines, found = (
            self.console.records({"topic": ["orders"], "key": ["late"], "live": ["1"], "limit": ["2"]}, self.me),
            [],
        )

        async def follow() -> None:
            found.extend([line["record"]["ts"] async for line in lines if "record" in line])

        following = Deferred.fromCoroutine(follow())
        for step in (partial(self.append, 102), partial(self.end, 1, False), partial(self.end, 2, True)):
            step()
            for _ in range(8):
                self.node.step_on(0.25)
        self.wait(following)
        self.assertEqual(found, [102, 101])

    @in_tier("gate")
    def test_many_small_records(self) -> None:
        """If this fails, a download lacks records silently, where a piece of the log has very many."""
        for second in range(5):
            self.append(100 + second, count=700)
        for query in ({"download": "1"}, {"limit": "10000"}):
            _found, last = self.find(key="late", partition="0", **query)
            self.assertEqual(sorted(row["offset"] for row in self.rows), list(range(20, 3520)))
            self.assertEqual(last["records"], last["of_records"])

    def test_a_piece_that_ends_inside_a_batch(self) -> None:
        """If this fails, a search or a download silently omits records of the batch in which one of its pieces ends."""
        self.patch(search, "PIECE_BYTES", 1)
        self.append(100, count=7)
        for order in ("newest", "oldest"):
            self.assertEqual(self.find(key="late", order=order, from_="55")[0], [100] * 7, order)

    def test_bad_questions(self) -> None:
        """If this fails, a mistake in a filter looks like a topic without such records."""
        for query in ({"topic": "x"}, {"from_": "x"}, {"partition": "3"}, {"limit": "0"}, {"order": "x"}):
            arguments = {"topic": ["orders"], **{name.rstrip("_"): [value] for name, value in query.items()}}
            self.assertRaises(BadRequest, self.console.records, arguments, self.me)

    def test_which_node_is_searched(self) -> None:
        """If this failed, a search would fail without a local replica, or cross the network although there is one."""
        ask, receivers = self.node.peer_calls.ask, set[tuple[str, int]]()
        self.patch(self.node.peer_calls, "ask", lambda node, *call: receivers.add((node, call[2])) or ask("n1", *call))
        self.patch(self.node.cluster, "live_leader", lambda _group: ("n2", 1))
        self.patch(PartitionSearcher, "has", lambda _self, _topic, partition, _end: partition == 0)
        self.assertEqual(self.find(limit="1")[0], [59])
        self.assertEqual(receivers, {("n1", 0), ("n2", 0), ("n2", 1), ("n2", 2)})

    def test_a_follower_that_lacks_the_newest_record(self) -> None:
        """If this failed, a record that was just published could be missing from the list."""
        ask, read_from = self.node.peer_calls.ask, set[str]()

        def ask_a_leader_that_is_ahead(node: str, call: Any, *arguments: Any) -> Any:
            if call is search.find_time_range:
                return succeed((0, 21 if node == "n2" else 20, 50))
            read_from.add(node)
            return ask("n1", call, *arguments)

        self.patch(self.node.peer_calls, "ask", ask_a_leader_that_is_ahead)
        self.patch(self.node.cluster, "live_leader", lambda _group: ("n2", 1))
        self.assertEqual((self.find(partition="0")[1]["of_records"], read_from), (21, {"n2"}))

    def test_a_partition_without_a_leader(self) -> None:
        """If this failed, the records of a node that is down would seem not to exist, or would hide the others."""
        lost = self.node.cluster.topic("orders").partitions[1].group
        self.patch(self.node.cluster, "live_leader", lambda group: (None if group == lost else "n1", 1))
        found, last = self.find()
        why = "The records of 1 partition are unknown: orders-1 has no leader. Its replicas are on n1."
        self.assertEqual((len(found), last["why"]), (40, why))
        self.assertEqual(self.find(download="1")[0], [])

    def test_deleted_records(self) -> None:
        """If this failed, a topic that retention has emptied would seem never to have had records."""
        self.assertEqual([self.find(**query)[1]["has_deleted"] for query in ({}, {"from_": "50"})], [False] * 2)
        self.patch(type(self.node.replicas.by_name[TopicPartition("orders", 0)]), "log_start", 20)
        found, last = self.find()
        self.assertEqual((found, last["why"], last["has_deleted"]), ([], "end", True))

    def test_a_live_search_sends_each_record_once(self) -> None:
        """If this failed, a commit would repeat the records between those of its transaction, or lose later ones."""
        self.patch(partition_search, "MAX_MATCHES", 1)
        for second, producer_id in (100, 1), (101, -1), (102, 1):
            self.append(second, producer_id)
        lines = self.console.records({"topic": ["orders"], "from": ["100"], "live": ["1"], "limit": ["3"]}, self.me)

        async def follow() -> list[float]:
            return [line["record"]["ts"] async for line in lines if "record" in line]

        following = Deferred.fromCoroutine(follow())
        for _ in range(3):
            self.node.step_on(search.LIVE_POLL_S)
        self.end(1, True)
        self.node.step_on(search.LIVE_POLL_S)
        self.assertEqual(self.wait(following), [101, 100, 102])


class ActionTests(ConsoleCase):
    """Changes."""

    settings = {"console": "write"}

    def test_topics(self) -> None:
        """If this fails, a preview already changes something, or the command beside an action does another thing."""
        result = self.act("topic-create", topic="new", partitions=2, configs={"retention.ms": 5}, preview=True)
        self.assertEqual((result["done"], result["text"]), (False, "The topic new would be created."))
        self.assertEqual(result["command"], "nebula topic create new -p 2 -c retention.ms=5")
        self.assertNotIn("new", self.node.cluster.state.topics.topics)
        self.act("topic-create", topic="new", partitions=2)
        changed = self.act("topic-configure", topic="new", configs={"retention.ms": "7ms"})
        self.assertEqual(
            changed["changes"], [{"what": "retention.ms", "from": "-1", "to": "7", "means": ["no limit", ""]}]
        )
        self.assertEqual(self.node.cluster.state.topics.topics["new"].own, {"retention.ms": "7"})
        self.act("topic-delete", topic="new", preview=True, id=self.node.cluster.state.topics.topics["new"].topic_id)
        self.assertEqual(self.refused("topic-delete", topic="new", id="0" * 32).status, 409)
        self.assertEqual(self.act("topic-delete", topic="new")["command"], "nebula topic delete new")
        self.assertNotIn("new", self.node.cluster.state.topics.topics)
        types = [event["type"] for event in self.events.recent]
        self.assertEqual(types, ["topic-create", "topic-configure", "topic-delete"])

    def test_the_window_of_ids(self) -> None:
        """If this failed, a topic's page would promise another window than its configs have."""
        self.assertRegex(self.get("topics", "orders")["id_window"], "within 1 day .* within 250,000 records")
        changed = self.act("topic-configure", topic="orders", configs={"nebula.id.window.ms": "2h"})
        self.assertEqual(changed["changes"][0]["means"], ["1 day", "2 hours"])
        self.assertIn("within 2 hours", self.get("topics", "orders")["id_window"])

    def test_configs_that_delete(self) -> None:
        """If this fails, a config deletes records without a warning,
        or harmless changes warn so that nobody reads the warnings."""
        self.act("publish", topic="orders", key="k", value="v")
        self.patch(self.node.clock, "wall_ms", lambda: 60_000)

        def warning(**configs: object) -> str:
            configs_by_name = {name.replace("_", "."): value for name, value in configs.items()}
            return self.act("topic-configure", topic="orders", configs=configs_by_name, preview=True)["warning"] or ""

        self.assertIn("1 second. Right now, retention would delete at most 1 record", warning(retention_ms="1s"))
        self.assertIn("have passed them", warning(nebula_retention_consumed="true"))
        self.assertIn("oldest segments", warning(nebula_retention_segments=2))
        self.assertIn("exceeds 1 GiB", warning(retention_bytes="1g"))
        self.assertIn("whose key has a newer record", warning(cleanup_policy="compact"))
        self.assertIn("older than 30 days", warning(retention_ms="30d"))
        self.assertEqual([warning(retention_ms=-1), warning(segment_ms="1h")], [""] * 2)
        self.act("topic-configure", topic="orders", configs={"retention.ms": "7d"})
        self.assertIn("has not consumed them", warning(nebula_retention_groups="false"))
        self.assertEqual(warning(retention_ms=None), "")

    def test_reset_one_partition(self) -> None:
        """If this fails, a reset of one partition moves the others too."""
        for partition in (0, 1):
            self.act("publish", topic="orders", value="v", partition=partition)
        self.act("group-reset", group="g", topic="orders", to="earliest")
        result = self.act("group-reset", group="g", topic="orders", to="latest", partition=1)
        self.assertEqual(result["command"], "nebula group reset g -t orders -p 1 --to latest --yes")
        self.assertEqual([row["committed"] for row in self.get("groups", "g")["partitions"]], [0, 1, 0])
        self.assertEqual(self.refused("group-reset", group="g", topic="orders", to="latest", partition=3).status, 400)

    def test_publish_and_reset(self) -> None:
        """If this fails, a record goes elsewhere than somebody said,
        or a group jumps to another place than the preview showed."""
        for value in ("a", "b", None):
            result = self.act(
                "publish", topic="orders", key="k", value=value, partition=1, headers=[{"name": "h", "value": "x y"}]
            )
        self.assertEqual(result["text"], "Published to orders-1 at offset 2.")
        self.assertEqual(result["command"], "echo '' | nebula topic produce orders -k k -p 1 -H 'h=x y' -Z")
        self.act("group-reset", group="g", topic="orders", to={"1": 3})
        for preview in (True, False):
            reset = self.act("group-reset", group="g", topic="orders", to="earliest", preview=preview)
            self.assertEqual(reset["changes"][1], {"what": "orders-1", "from": 3, "to": 0})
        self.assertEqual(reset["text"], "g reads 3 records of orders again.")
        self.assertEqual({row["committed"] for row in self.get("groups", "g")["partitions"]}, {0})
        self.assertEqual(
            self.act("group-reset", group="g", topic="orders", to="latest", preview=True)["changes"][1]["to"], 3
        )
        beyond = self.act("group-reset", group="g", topic="orders", to={"0": 77, "1": 500})
        self.assertEqual([row["to"] for row in beyond["changes"]], [0, 3])
        self.assertIn(
            "g skips 3 records of orders. Some offsets are out of range, so the nearest valid ones are used.",
            beyond["text"],
        )
        self.act("group-delete", group="g")
        self.assertEqual(self.get("groups")["rows"], [])

    def test_the_manual(self) -> None:
        """If this fails, an action that the manual lists is not there, or answers otherwise."""
        for name in operations_by_name("action"):
            self.assertNotIn("There is no action", str(self.refused(name)))
        answer = self.act("topic-configure", topic="orders", configs={"retention.ms": "3d"}, preview=True)
        self.assertEqual(misfits(ActionResponse, json.loads(json.dumps(answer)), "action"), [])

    def test_refused(self) -> None:
        """If this fails, a mistake causes a traceback, or an error without a remedy."""
        for name, body in (
            ("topic-creat", {}),
            ("topic-create", {"topic": 5}),
            ("topic-create", {"topic": "orders"}),
            ("topic-create", {"topic": "a/b"}),
            ("topic-configure", {"topic": "orders", "configs": {"retention": "1"}}),
            ("topic-configure", {"topic": "orders", "configs": 3}),
            ("topic-delete", {"topic": "x"}),
            ("publish", {"topic": "orders", "value": 1}),
            ("publish", {"topic": "orders", "partition": 3}),
            ("group-reset", {"group": "g", "topic": "orders", "to": "noon"}),
            ("group-delete", {"group": "x"}),
            ("node-drain", {"node": "n1"}),
            ("node-remove", {"node": "n1"}),
            ("node-yield", {"node": "n7"}),
            ("chaos", {"node": "n1", "do": "kill"}),
        ):
            self.assertTrue(str(self.refused(name, **body)), name)
        self.assertEqual(list(self.events.recent), [])

    def test_parameters_of_the_wrong_kind(self) -> None:
        """If this fails, a mistake in a script is answered with a traceback, or with "done" though nothing was."""
        for to in ({"x": 1}, {"3": 1}, {}, {"0": None}, {"0": "1"}, 1e300, -5, [1]):
            self.assertEqual(self.refused("group-reset", group="g", topic="orders", to=to).status, 400, to)
        for extra in ({"headers": "a"}, {"headers": ["a"]}, {"headers": 1}, {"partition": 1.0}, {"partition": True}):
            self.assertEqual(self.refused("publish", topic="orders", value="v", **extra).status, 400, extra)
        for extra in ({"partitions": 1 << 40}, {"replicas": 1 << 15}):
            self.assertEqual(self.refused("topic-create", topic="new", **extra).status, 400, extra)

    def test_a_controller_that_moves(self) -> None:
        """If this failed, an action during the move would be refused, or would report that the topic which it has
        created already exists."""
        submit, faults = self.node.cluster.submit, list[str]()

        def unsteady(command: Any) -> Deferred[Any]:
            fault = faults.pop() if faults else ""
            done = submit(command) if fault != "nothing was done" else succeed(None)
            return done.addCallback(lambda result: Failure(ControllerUnreachable(fault)) if fault else result)

        self.patch(self.node.cluster, "submit", unsteady)
        for name, body in (
            ("topic-create", {"topic": "new"}),
            ("topic-configure", {"topic": "new", "configs": {"retention.ms": "1d"}}),
            ("topic-delete", {"topic": "new"}),
        ):
            faults += ["it was done, and nobody heard", "nothing was done"]
            self.assertTrue(self.act(name, **body)["done"])
        self.assertEqual((faults, "new" in self.node.cluster.state.topics.topics), ([], False))

    def test_read_only(self) -> None:
        """If this fails, a console that may only read deletes topics."""
        self.settings = {"console": "read"}
        self.setUp()
        self.assertEqual(self.refused("topic-delete", topic="orders").status, 403)


class RightsTests(ConsoleCase):
    """A cluster whose clients log in. Alice may read orders, and nothing else."""

    settings = {"auth": "on", "super_users": "User:root", "console": "write"}

    def setUp(self) -> None:
        super().setUp()
        rule = Rule("User:alice", "*", Operation.READ, Resource.TOPIC, Pattern.LITERAL, "orders", True)
        self.node.submit(credential("alice", "secret"), credential("root", "a:b"), AddRules((rule,)))
        self.node.create("salaries")

    def enter(self, name: str, password: str) -> None:
        self.said = f"Basic {base64.b64encode(f'{name}:{password}'.encode()).decode()}"
        self.console.prove(self.said, "127.0.0.1")
        self.me = self.console.reader(self.said, "127.0.0.1")

    def test_logins(self) -> None:
        """If this fails, a user who reaches the port reads everything, though clients have to log in."""
        for name, password in (("alice", "wrong"), ("nobody", "secret"), ("", "")):
            self.assertRaises(CredentialsRequired, self.enter, name, password)
        for header in ("", "Basic", "Basic !", "Bearer YTpi"):
            self.assertRaises(CredentialsRequired, self.console.reader, header, "127.0.0.1")
        self.enter("root", "a:b")
        self.assertEqual(self.get("cluster")["console"]["user"], "root")

    def test_passwords_are_computed_elsewhere(self) -> None:
        """If this fails, each login in a browser stops the node for some milliseconds; or a user who has logged in does
        so again for each page."""
        held = list[Callable[[], object]]()
        run = JobsAtOnce.run
        with mock.patch.object(JobsAtOnce, "run", lambda jobs, *job: held.append(partial(run, jobs, *job))):
            self.assertRaises(CredentialsRequired, self.enter, "alice", "secret")
            held.pop()()
            self.enter("alice", "secret")
            self.node.submit(credential("bob", "other"))
            self.enter("alice", "secret")
            self.assertEqual(held, [])
            self.node.submit(credential("alice", "new"))
            self.assertRaises(CredentialsRequired, self.enter, "alice", "secret")

    def test_the_console_allows_no_more_than_clients(self) -> None:
        """If this fails, a user reads in the browser what their programs may not read."""
        self.enter("alice", "secret")
        self.assertEqual([row["topic"] for row in self.get("topics")["rows"]], ["orders"])
        for path in (("cluster",), ("raft",), ("topics", "salaries"), ("groups", "x")):
            failure = self.failureResultOf(self.fired(*path), BadRequest)
            self.assertEqual(failure.value.status, 403)
            self.assertIn("nebula acl add alice", str(failure.value))
        self.assertRaises(BadRequest, self.console.records, {"topic": ["salaries"]}, self.me)
        self.console.records({"topic": ["orders"]}, self.me)
        self.assertRaises(BadRequest, self.console.admit, self.said, "127.0.0.1", True)
        self.assertIn("nebula acl add alice", str(self.refused("chaos", node="n1", do="kill")))

    def test_pages_of_a_user_with_few_rights(self) -> None:
        """If this fails, whoever may not see the cluster cannot learn how to connect,
        or is offered to publish what would be refused."""
        self.enter("alice", "secret")
        identity = self.get("me")
        self.assertEqual(unlike("me", identity), [])
        self.assertEqual(
            (identity["user"], identity["open"], identity["addresses"], identity["tls"]),
            ("alice", False, ["127.0.0.1:7001"], False),
        )
        self.assertEqual(self.get("topics", "orders")["may_publish"], False)
        rule = Rule("User:alice", "*", Operation.WRITE, Resource.TOPIC, Pattern.LITERAL, "orders", True)
        self.node.submit(AddRules((rule,)))
        self.assertEqual(self.get("topics", "orders")["may_publish"], True)

    def test_names(self) -> None:
        """If this fails, a user learns the names of topics and groups that they may not see, from hints and lists."""
        self.enter("root", "a:b")
        self.act("group-reset", group="billing", topic="orders", to={"0": 0})
        self.node.step_on(5)
        self.assertEqual([row["group"] for row in self.get("topics", "orders")["groups"]], ["billing"])
        self.assertIn("salaries", self.refused("topic-delete", topic="salarie").remedy)
        rule = Rule("User:alice", "*", Operation.ALL, Resource.TOPIC, Pattern.LITERAL, "salarie", True)
        self.node.submit(AddRules((rule,)))
        self.enter("alice", "secret")
        topic = self.get("topics", "orders")
        self.assertEqual((topic["groups"], topic["groups_incomplete"]), ([], "You may not describe every group."))
        self.assertEqual([(row["groups"], row["lag"]) for row in self.get("topics")["rows"]], [(None, None)])
        self.assertEqual(self.refused("topic-delete", topic="salarie").remedy, "")
        self.assertEqual(self.failureResultOf(self.fired("topics", "salarie"), BadRequest).value.remedy, "")
        for name in ("salaries", "nothing"):
            self.assertEqual(self.refused("topic-configure", topic=name, preview=True).status, 403, name)

    def test_no_page_names_a_hidden_topic(self) -> None:
        """If this failed, the permission to describe the cluster would reveal a topic, and who has published to it."""
        self.enter("root", "a:b")
        self.act("publish", topic="salaries", value="v")
        for topic in "salaries", "orders":
            self.events.emit("raft", "elected", group=f"{topic}-0", from_="n2", to="n1")
        self.events.emit("group", "rebalanced", group="salaries-readers", cause="a member has joined")
        self.node.step_on(5)

        def rule(resource: Resource, name: str, allow: bool = True) -> Rule:
            return Rule("User:alice", "*", Operation.DESCRIBE, resource, Pattern.LITERAL, name, allow)

        def pages_with(name: str) -> set[str]:
            streamed = list[Any]()
            stop = self.console.follow({}, "", self.me)(lambda _name, _place, data: streamed.append(data))
            self.node.step_on(1), stop()
            paths = {name for name in operations_by_name("page") if not name.endswith("/")}
            paths -= {"stop", "may", "timeline", "mirrored", "rights", "users"}
            responses = {path: self.get(path) for path in paths} | {"stream": streamed}
            return {path for path, response in responses.items() if name in json.dumps(response)}

        self.assertLessEqual({"raft", "map", "events", "history", "cluster", "stream"}, pages_with("salaries"))
        for rules in (
            (rule(Resource.CLUSTER, CLUSTER_NAME),),
            (rule(Resource.TOPIC, "*"), rule(Resource.TOPIC, "salaries", allow=False)),
        ):
            self.node.submit(AddRules(rules))
            self.enter("alice", "secret")
            self.assertEqual(pages_with("salaries"), set())
            self.assertLessEqual({"raft", "map", "events", "history", "stream"}, pages_with("orders"))

    def test_configs_need_their_permission(self) -> None:
        """If this failed, the console would show configs that DescribeConfigs refuses."""
        self.enter("root", "a:b")
        self.act("group-reset", group="g", topic="orders", to={"0": 0})
        self.node.step_on(5)
        configs = GroupDetails.configs
        self.patch(GroupDetails, "configs", lambda details, name, _protocol: configs(details, name, "share"))
        self.enter("alice", "secret")
        for operation, is_shown in (Operation.DESCRIBE, False), (Operation.DESCRIBE_CONFIGS, True):
            for path, resource, name in ("topics", Resource.TOPIC, "orders"), ("groups", Resource.GROUP, "g"):
                self.node.submit(AddRules((Rule("User:alice", "*", operation, resource, Pattern.LITERAL, name, True),)))
                self.assertEqual(bool(self.get(path, name)["configs"]), is_shown, path)
            self.assertEqual(bool(self.get("topics", "orders")["id_window"]), is_shown)

    def test_guesses(self) -> None:
        """If this failed, passwords could be guessed here without limit or report,
        although clients must wait after ten failures."""
        for _ in range(EACH):
            self.assertRaises(CredentialsRequired, self.enter, "alice", "wrong")
        self.assertRaises(CredentialsRequired, self.enter, "alice", "secret")
        self.node.step_on(PERIOD_S)
        self.enter("alice", "secret")

    def test_a_revoked_permission(self) -> None:
        """If this fails, a user continues to see new records and events after losing the permission,
        for as long as the page is open."""
        rule = Rule("User:alice", "*", Operation.DESCRIBE, Resource.CLUSTER, Pattern.LITERAL, CLUSTER_NAME, True)
        self.node.submit(AddRules((rule,)))
        self.enter("alice", "secret")

        async def search() -> list[dict[str, Any]]:
            return [line async for line in self.console.records({"topic": ["orders"], "live": ["1"]}, self.me)]

        search_task, sent = Deferred.fromCoroutine(search()), list[Any]()
        self.console.follow({}, "", self.me)(lambda _name, _place, data: sent.append(data["type"]))
        for event in ("ready", "stopping"):
            self.events.emit("node", event)
            for _ in range(10):
                self.node.step_on(0.5)
            self.assertEqual(sent, ["ready"])
            self.node.submit(RemoveRules((Filter(),)))
        self.assertIn("nebula acl add alice", self.successResultOf(search_task)[-1]["searched"]["why"])


class HistoryTests(SynchronousTestCase):
    """The history that is built from periodic samples."""

    def test_trends(self) -> None:
        """If this fails, a consumer that falls behind looks as if it caught up, or a guess is shown as known."""
        nothing = {"trend": None, "caught_up_in_s": None}
        self.assertEqual([trend([]), trend([(0, 5)]), trend([(0, 5), (10, 900)])], [nothing] * 3)
        self.assertEqual(trend([(0, 900), (60, 300)]), {"trend": "falling", "caught_up_in_s": 30.0})
        self.assertEqual(trend([(0, 1), (60, 300)])["trend"], "rising")
        self.assertEqual(trend([(0, 1000), (60, 1010)])["trend"], "steady")
        self.assertEqual(series([(60, 1), (71, 2), (106, 3)]), {"step_s": 15, "lag": [2, None, None, 3]})
        self.assertEqual(series([(60, 1), (70, 2), (185, 3), (1000, 4)])["lag"][:3], [2, None, 3])

    def test_traffic(self) -> None:
        """If this fails, the traffic of three nodes is shown as that of one,
        or a time that nobody noted as one without traffic."""
        first, other = (
            [TrafficSample(5, 10.0, 1.0, 2.5), TrafficSample(7, 20.0, 2.0, None)],
            [TrafficSample(7, 5.0, 3.0, 4.5)],
        )
        self.assertEqual(
            sum_traffic([first, other, []]),
            {
                "step_s": 10,
                "published_per_s": [10.0, None, 25.0],
                "read_per_s": [1.0, None, 5.0],
                "ack_ms": [2.5, None, 4.5],
            },
        )
        self.assertEqual(sum_traffic([])["ack_ms"], [])
