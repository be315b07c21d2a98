"""Which responses show that the link to a peer works."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.outgoing_calls import LARGE_PROBE, SMALL_PROBE, OutgoingCalls

TIER = "quick"

ORDINARY_CALL = 1


class ProbeTests(SynchronousTestCase):
    def missed_probes(self, large, response_id):
        calls = OutgoingCalls("n2", Clock(), lambda: None)
        calls.probe(large)
        calls.answered({"id": response_id})
        return calls.missed_probes

    def test_any_response_answers_a_small_probe(self):
        """If this failed, a busy link would count as cut while its calls are answered."""
        for response_id in (ORDINARY_CALL, SMALL_PROBE, LARGE_PROBE):
            self.assertEqual(self.missed_probes(False, response_id), 0)

    def test_only_its_own_response_answers_a_large_probe(self):
        """If this failed, a link that loses large packets would count as working."""
        for response_id, missed in ((ORDINARY_CALL, 1), (SMALL_PROBE, 1), (LARGE_PROBE, 0)):
            self.assertEqual(self.missed_probes(True, response_id), missed)
