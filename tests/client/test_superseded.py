"""The occurrences of a recurring schedule that a worker with `skip_superseded` runs."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Message
from nebula.client.workers.superseded import SupersededOccurrences
from nebula.records.schedules import DELIVERY_ID, NEXT

TIER = "quick"

START_MS = 1_800_000_000_000


class SupersededTests(SynchronousTestCase):
    def setUp(self):
        self.minute = 60
        self.occurrences = SupersededOccurrences(lambda: START_MS + 60_000 * self.minute)

    def is_skipped(self, *headers):
        return self.occurrences.should_skip(Message("t", 0, 0, 0, None, b"", headers))

    def runs(self, minute, rule=b"rule"):
        due_ms = START_MS + 60_000 * minute
        return not self.is_skipped((DELIVERY_ID, b"%s.%d" % (rule, due_ms)), (NEXT, b"%d" % (due_ms + 60_000)))

    def test_only_the_current_occurrence_runs(self):
        """If this failed, an outage would end in sixty runs, or in none if partitions change the order."""
        for minutes in (range(61), range(60, -1, -1)):
            self.assertEqual(list(filter(self.runs, minutes)), [60])

    def test_a_worker_that_stays_behind_still_runs_each_rule(self):
        """If this failed, a queue with a lasting backlog would never run a recurring job."""
        runs = []
        for self.minute in range(3, 11):
            runs += [(self.minute, rule) for rule in (b"a", b"b") if self.runs(self.minute - 3, rule)]
        self.assertEqual(runs, [(6, b"a"), (6, b"b"), (10, b"a"), (10, b"b")])

    def test_other_records_run(self):
        """If this failed, a job that nothing supersedes would be lost."""
        past = NEXT, b"%d" % START_MS
        for headers in ((), (past,), ((DELIVERY_ID, b"once"), past), ((DELIVERY_ID, b"a.1"), (NEXT, None))):
            self.assertFalse(self.is_skipped(*headers))
