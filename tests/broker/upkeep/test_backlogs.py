"""Which backlogs of background work are a health problem."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.upkeep.backlogs import BACKLOGS, Backlogs
from tests.broker.upkeep.node import UpkeepNode

TIER = "quick"


def reported_minutes(sizes, work="segment_removal"):
    """The minutes in which a backlog with these sizes, one for each minute, is reported."""
    minute, found = 0, []
    backlogs = Backlogs("n1", lambda: 60 * minute, lambda: {work: sizes[minute]}, lambda: 0)
    for minute in range(len(sizes)):
        backlogs.tick()
        found += [minute for _problem in backlogs.problems()]
    return found


class BacklogTests(SynchronousTestCase):
    def test_growth_is_reported_until_it_ends(self):
        """If this failed, a disk would fill up unnoticed, or `doctor` would name a backlog that is gone."""
        for work in BACKLOGS:
            self.assertEqual(reported_minutes([*range(18), 0, 50], work), [15, 16, 17])

    def test_work_that_keeps_up_is_not_reported(self):
        """If this failed, a deleted topic or the rounds of retention would raise an alert."""
        burst = [0] * 5 + list(range(5000, 0, -100))
        rounds = [size * minute for minute in range(20) for size in (100, 50, 0)]
        for sizes in burst, rounds, [500] * 60, [minute // 5 for minute in range(45)]:
            self.assertEqual(reported_minutes(sizes), [])

    def test_a_node_measures_each_backlog(self):
        """If this failed, a backlog would have no metric, or no words for `doctor`."""
        samples = UpkeepNode().upkeep.samples()
        self.assertEqual(
            {labels[0]: size for name, labels, size in samples if name == "nebula_backlog"}, dict.fromkeys(BACKLOGS, 0)
        )
