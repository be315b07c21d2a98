"""The order of the steps of a promotion."""

from nebula.operations.errors import OperationFailed
from nebula.operations.promotion import promote_mirror
from nebula.records.schedules import schedule_topic
from tests.cli.test_mirror_commands import MirrorCase, row
from tests.operations.procedure_case import ProcedureCase

TIER = "quick"
ALSO_TESTS = ("broker/mirrors",)


class PromotionTests(MirrorCase, ProcedureCase):
    def promote(self, wait):
        promote_mirror(self.client, "old", self.feedback, now=False, wait=wait, fence=True, accept=())

    def test_the_steps_of_a_promotion(self):
        """If this failed, both clusters could accept records, or deliver the same schedules."""
        schedules = schedule_topic("orders")
        self.mirror["partitions"] = [row(), row(schedules)]
        self.configs[schedules] = {"nebula.mirror": ""}
        self.promote(wait=10)
        self.assertEqual(self.steps, ["fence", "promote", "promote again"])
        self.assertIn("promoted old: 2 topics open to producers", self.feedback.notes[-1])

    def test_a_timeout_withdraws_the_request_and_the_fence(self):
        """If this failed, neither cluster would accept records after a failed promotion."""
        self.effects = {}
        self.assertRaises(OperationFailed, self.promote, wait=0)
        self.assertEqual(self.steps, ["fence", "promote", "promote withdraw", "fence withdraw"])
