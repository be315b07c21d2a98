"""The list of open transactions."""

from unittest.mock import Mock

from twisted.internet.defer import succeed

from nebula.broker.admin import transactions
from nebula.broker.health.monitoring.health_checks import HANGING_TRANSACTION_S
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS_TOPIC
from tests.broker.admin.reported import ReportedCase, responses

TIER = "quick"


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

    def listed(self, is_visible=lambda _kind, _name: True):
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
        self.assertEqual(
            (self.listed(lambda _kind, name: name == "pay")["total"], self.listed()["incomplete"]), (1, None)
        )
        del self.reports["n2"]
        self.assertEqual(self.listed()["incomplete"], "n2 did not report open transactions.")
        self.patch(transactions, "MAX_REPORTED_ROWS", 5)
        self.assertIn("only its oldest 5", self.listed()["incomplete"])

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

    def test_a_coordinator_that_is_down(self):
        """If this failed, a list without a coordinator's transactions would look complete."""
        self.stop("n2")
        self.assertEqual(self.listed()["incomplete"], "n2 did not report open transactions.")
