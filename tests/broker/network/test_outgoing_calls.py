"""Which responses show that the link to a peer works."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.outgoing_calls import LARGE_PROBE, SMALL_PROBE, OutgoingCalls
from nebula.platforms import SendProgress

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


class QueuedProbeTests(SynchronousTestCase):
    """A probe waits behind a megabyte. The test is the connection."""

    def setUp(self):
        self.progress = SendProgress(0, 0, 1_000_000)
        self.calls = OutgoingCalls("n2", Clock(), lambda: self)

    def send(self, _chunks):
        """Nothing responds."""

    def send_progress(self):
        return self.progress

    def missed_after_rounds(self, *acknowledged):
        missed = []
        for nbytes in acknowledged:
            self.calls.probe()
            self.progress = self.progress and self.progress._replace(acknowledged=nbytes)
            self.calls.excuse_queued_probes()
            missed.append(self.calls.missed_probes)
        return missed

    def test_a_moving_queue_misses_no_probe(self):
        """If this failed, a slow link would be reported as cut, or a link that stops would not."""
        self.assertEqual(self.missed_after_rounds(100_000, 200_000, 200_000, 200_100, 300_000), [0, 0, 1, 2, 0])

    def test_bytes_behind_the_probe_do_not_count(self):
        """If this failed, a proxy that discards everything would count as a working link."""
        self.assertEqual(self.missed_after_rounds(2_000_000, 3_000_000, 4_000_000), [0, 1, 2])

    def test_a_system_that_reports_no_progress(self):
        """If this failed, cut links would not be found on other systems than Linux."""
        self.progress = None
        self.assertEqual(self.missed_after_rounds(0, 0), [1, 2])
