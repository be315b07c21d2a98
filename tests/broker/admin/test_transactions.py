"""The list of open transactions, and which of them the console aborts."""

from __future__ import annotations

from unittest.mock import Mock

from twisted.internet.defer import succeed

from nebula.broker.admin import transactions
from nebula.broker.admin.transaction_actions import TransactionAborter
from nebula.broker.health.monitoring.health_checks import HANGING_TRANSACTION_S
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS_TOPIC
from nebula.levels import CHECKED_ABORTS
from tests.broker.admin.reported import ReportedCase, responses
from tests.broker.http.nodes import ROOT

TIER = "quick"


class ScriptedCalls:
    """`InternalCalls` to a coordinator that has one of `states` before each attempt to fence a producer."""

    def __init__(self):
        self.states = ["Ongoing", "PrepareAbort"]
        self.fenced, self.markers = [], []
        self.routes = set()
        """Each request's API, the path of its errors, and what determined its receiver."""

    async def coordinator(self, *key):
        return key

    led_group = coordinator

    async def run(self, api, body, _user, rows, find_coordinator):
        if api != "InitProducerId":
            self.routes.add((api, rows, *await find_coordinator()))
        if api == "DescribeTransactions":
            return {"transaction_states": [{"transaction_state": self._state}]}
        if api == "DescribeProducers":
            start = -1 if body["topics"][0]["name"] == "ended" else 0
            row = {"producer_epoch": 4, "coordinator_epoch": -1, "current_txn_start_offset": start}
            return {"topics": [{"partitions": [{"active_producers": [row | {"producer_id": n} for n in (7, 8)]}]}]}
        if api == "InitProducerId":
            for state in self.states:
                self._state = state
                await find_coordinator()
            self.fenced.append(body["transactional_id"])
        else:
            self.markers += body["markers"]
        return {}


class TransactionTests(ReportedCase):
    """n2 coordinates `pay`, of producer 7. Producer 8 has a hanging transaction, and producer 9 a younger one."""

    def setUp(self):
        super().setUp()
        self.create(TRANSACTIONS_TOPIC, "n1", "n2")
        held = [
            (HANGING_TRANSACTION_S, 7, "a", 0),
            (HANGING_TRANSACTION_S, 7, OFFSETS_TOPIC, 0),
            (HANGING_TRANSACTION_S, 8, "a", 1),
            (1, 8, "ended", 0),
            (HANGING_TRANSACTION_S - 1, 9, "a", 0),
        ]
        self.reports = {
            "n1": {"coordinated": [], "held": held},
            "n2": {"coordinated": [(5, 7, "pay", "Ongoing", 60)], "held": []},
            "n3": {"coordinated": [], "held": []},
        }
        self.calls, self.required = ScriptedCalls(), []

    def abort(self, name, doing=True):
        aborter = TransactionAborter(
            self.snapshot,
            self.calls,
            responses(self.reports),
            lambda _user, *permission: self.required.append(permission),
        )
        return aborter.abort({"transaction": name}, ROOT, doing)

    def listed(self, is_visible=bool):
        groups = succeed({"a": [{"group": "billing"}]})
        return self.successResultOf(
            transactions.transactions(self.snapshot, responses(self.reports), groups, is_visible, {})
        )

    def test_the_list(self):
        """If this failed, a working transaction would be called hanging, or a partial list would look complete."""
        self.assertEqual(
            [(row["transaction"], row["state"], row["holds_up"], *row["groups"]) for row in self.listed()["rows"]],
            [
                ("8", "Hanging", ["a-1", "ended-0"], "billing"),
                ("9", "Unknown", ["a-0"], "billing"),
                ("pay", "Ongoing", ["a-0"], "billing"),
            ],
        )
        self.assertEqual((self.listed("pay".__eq__)["total"], self.listed()["incomplete"]), (1, None))
        del self.reports["n2"], self.snapshot.nodes["n3"].gauges["troubles"]
        self.assertEqual(self.listed()["incomplete"], "n2 and n3 did not report open transactions.")
        self.patch(transactions, "MAX_REPORTED_ROWS", 5)
        self.assertIn("only its oldest 5", self.listed()["incomplete"])

    def test_an_open_transaction_is_aborted_by_its_coordinator(self):
        """If this failed, a preview would fence a producer, or a user could who may not write its transactional ID."""
        for doing in False, True:
            self.successResultOf(self.abort("pay", doing))
            self.assertEqual((self.calls.fenced, self.calls.markers), (["pay"] * doing, []))
        self.assertEqual(
            self.required,
            [(operation, Resource.TRANSACTIONAL_ID, "pay") for operation in (Operation.DESCRIBE, Operation.WRITE)] * 2,
        )

    def test_a_commit_is_never_reported_as_an_abort(self):
        """If this failed, an operator would believe that records are discarded which consumers receive."""
        for states, fenced in (["CompleteCommit"], []), (["Ongoing", "PrepareCommit"], []), (["Ongoing"], ["pay"]):
            self.calls.states = states
            self.assertEqual((self.refusal(self.abort("pay")).status, self.calls.fenced), (409, fenced))
        for level, states in (CHECKED_ABORTS, ["Ongoing", "CompleteAbort", "Empty"]), (CHECKED_ABORTS - 1, ["Ongoing"]):
            self.state.level, self.calls.states = level, states
            self.assertIn("was aborted", self.successResultOf(self.abort("pay")).text)
        self.reports["n2"]["coordinated"] = [(5, 7, "pay", "PrepareCommit", 60)]
        self.assertEqual(self.refusal(self.abort("pay", doing=False)).status, 409)

    def test_a_hanging_transaction_gets_an_abort_marker(self):
        """If this failed, a hanging transaction would be committed, or another producer's would be aborted."""
        del self.reports["n3"]
        marker = {
            "producer_id": 8,
            "producer_epoch": 4,
            "transaction_result": False,
            "coordinator_epoch": 0,
            "topics": [{"name": "a", "partition_indexes": [1]}],
        }
        for doing in False, True:
            self.successResultOf(self.abort("8", doing))
            self.assertEqual(self.calls.markers, [marker] * doing)
        self.assertIn((Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME), self.required)

    def test_no_marker_while_a_coordinator_may_commit(self):
        """If this failed, a transaction could be aborted in one partition and committed in the others."""
        self.assertEqual([self.refusal(self.abort(name)).status for name in ("7", "9", "10")], [404] * 3)
        del self.reports["n2"]
        self.assertEqual((self.refusal(self.abort("7")).status, self.calls.markers), (503, []))

    def test_a_node_also_reports_transactions_that_are_ending(self):
        """If this failed, a transaction that is being committed would look abandoned, and could be aborted."""
        rows = {
            name: Mock(started_ms=1000 * number, producer_id=number, status=Mock(label=state), timeout_ms=60_000)
            for number, name, state in ((1, "a", "Ongoing"), (2, "b", "PrepareCommit"))
        }
        shard, held = Mock(wall_ms=lambda: 5000, ongoing=["a"], ending=["b"], rows=rows), []
        checks = Mock(
            open_transactions=lambda: held,
            scan_open_transactions=lambda: succeed(held.append((Mock(producer_id=1, tp=("t", 0)), 4))),
        )
        self.assertEqual(
            self.successResultOf(transactions.open_here(Mock(shards=lambda: [shard]), checks)),
            {"coordinated": [(4, 1, "a", "Ongoing", 60), (3, 2, "b", "PrepareCommit", 60)], "held": [(4, 1, "t", 0)]},
        )

    def test_all_partitions_of_exactly_that_producer_get_a_marker(self):
        """If this failed, a partition would stay blocked, or a producer with a similar number would be aborted."""
        self.reports["n3"]["held"] = [(HANGING_TRANSACTION_S, 88, "other", 0), (1, 8, "b", 2)]
        self.assertEqual([self.refusal(self.abort(name)).status for name in ("", "pa", "pay2")], [404] * 3)
        self.successResultOf(self.abort("8"))
        self.assertEqual(
            self.calls.routes,
            {("DescribeProducers", "topics.partitions", *tp) for tp in (("a", 1), ("b", 2), ("ended", 0))}
            | {("WriteTxnMarkers", "markers.topics.partitions", *tp) for tp in (("a", 1), ("b", 2))},
        )

    def test_only_an_observed_abort_counts(self):
        """If this failed, an ended transaction would be reported as aborted, or another one's commit would matter."""
        self.state.level = CHECKED_ABORTS
        self.reports["n3"]["coordinated"] = [(5, 6, "pay2", "PrepareCommit", 60)]
        self.successResultOf(self.abort("pay"))
        self.calls.states = ["Empty"]
        self.assertEqual((self.refusal(self.abort("pay")).status, self.calls.fenced), (409, ["pay"]))
        self.assertEqual(self.calls.routes, {("DescribeTransactions", "transaction_states", "pay", TRANSACTIONS_TOPIC)})

    def test_no_marker_while_a_coordinator_is_down(self):
        """If this failed, a transaction would be aborted that the next coordinator commits."""
        self.stop("n2")
        self.assertEqual((self.refusal(self.abort("7")).status, self.calls.markers), (503, []))
        self.assertEqual(self.listed()["incomplete"], "n2 did not report open transactions.")
