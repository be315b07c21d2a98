"""`pytest --nebula-faults`: how faults are drawn, shrunk and repeated."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.faults.kinds import KINDS, FaultTarget, RequestFault
from nebula.testing.faults.search import SLOW, FaultDraw, parse_faults

ORDERS, BILLING = FaultTarget("topic", "orders"), FaultTarget("group", "billing")
SEEN = {
    ORDERS: ["Produce"] * 3,
    BILLING: ["OffsetCommit", "TxnOffsetCommit"],
    FaultTarget("group", 'it\'s a "queue"'): ["ShareAcknowledge"],
    FaultTarget("transactional_id", "w"): ["EndTxn"],
}


class DrawTests(SynchronousTestCase):
    def drawn(self, seed, runs=20):
        draw = FaultDraw(seed, SEEN, KINDS)
        return [draw.next() for _ in range(runs)]

    def test_twenty_runs_cover_everything(self):
        """Broken: a bug that needs one particular fault would be found only with luck, or runs would be slow."""
        for seed in map(str, range(50)):
            runs = self.drawn(seed)
            self.assertEqual(len({fault[:2] for run in runs for fault in run}), 5 + 6 + 4 + 5)
            self.assertTrue(all(1 <= len(run) <= 3 and sum(each.kind in SLOW for each in run) <= 1 for run in runs))
        self.assertEqual(self.drawn("1"), self.drawn("1"))
        self.assertNotEqual(self.drawn("1"), self.drawn("2"))

    def test_delayed_requests(self):
        """Broken: reordering would not be found, or a late commit would fail a correct application."""
        delays = {fault for run in self.drawn("1", 100) for fault in run if fault.kind == "delay_request"}
        self.assertEqual({(each.nth, each.overtaken_by) for each in delays if each.target == ORDERS}, {(1, 2), (2, 1)})
        self.assertEqual({each.overtaken_by for each in delays if each.target != ORDERS}, {0})

    def test_printed_faults_are_parsed(self):
        """Broken: the printed command would inject other faults, or execute what it is given."""
        faults = [*(fault for run in self.drawn("1") for fault in run), RequestFault("delay_request", BILLING, 2, 1.5)]
        self.assertEqual(parse_faults("; ".join(fault.call() for fault in faults)), faults)
        for wrong in ("lose_ack(", "stop()", "restart()", "lose_ack(str(1))", "lose_ack('t', times=2)", "x = 1"):
            self.assertRaises(ValueError, parse_faults, wrong)
        self.assertIn("a name in quotes", str(self.assertRaises(ValueError, parse_faults, "lose_ack(t)")))
