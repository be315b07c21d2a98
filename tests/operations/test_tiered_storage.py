"""The results and orders of the procedures for tiered storage."""

from nebula.operations.errors import OperationFailed
from nebula.operations.tiered_storage import adopt_bucket, check_tier, purge_deleted_records, skip_lost_records
from tests.cli.test_tier_commands import URL, checked, kept
from tests.operations.procedure_case import ProcedureCase

TIER = "quick"
ALSO_TESTS = ("broker/tiers",)

TIMEOUT_S = 5


class TierTests(ProcedureCase):
    def test_an_unchecked_node_is_a_problem(self):
        """If this failed, a bucket would pass, or be adopted, although one node may not reach it."""
        self.reports["tier/check"] = checked(tiered=2)
        self.stop_node(3)
        checks, problems = check_tier(self.client, TIMEOUT_S, self.feedback)
        self.assertEqual(([each.url for each in checks], problems), ([URL, URL, None], ["n3: not checked: it is down"]))
        self.assertRaises(OperationFailed, adopt_bucket, self.client, TIMEOUT_S, self.feedback)
        result = adopt_bucket(self.client, TIMEOUT_S, self.feedback, accept_missing=True)
        self.assertEqual(result, (URL, ["n3 was not checked: it is down"]))
        self.assertEqual(self.client.changes, [("order", 1, "tier-adopt", URL)])

    def test_dry_runs_change_nothing(self):
        """If this failed, a preview would delete records."""
        self.reports["tier/topics/orders"] = {"partitions": [{"partition": 0, "holes": [[10, 20, "missing"]]}]}
        self.reports["tier/kept"] = kept(("orders", "a1"))
        self.assertEqual(skip_lost_records(self.client, "orders", 0, 15, TIMEOUT_S, dry_run=True), range(10, 20))
        result = purge_deleted_records(self.client, "orders", TIMEOUT_S, self.feedback, dry_run=True)
        self.assertEqual((len(result.remaining), result.has_removed, self.client.changes), (3, False, []))
