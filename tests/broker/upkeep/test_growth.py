"""The prediction of when a disk will be full."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.upkeep.growth import DAY_S, DiskGrowth
from tests.broker.upkeep.node import DatedNode

TIER = "quick"

GIB = 1 << 30


class GrowthTests(SynchronousTestCase):
    def setUp(self):
        self.node, self.now, self.free = DatedNode(), 0.0, 20 * GIB
        self.growth = DiskGrowth("n1", lambda: self.now, lambda: self.node.cluster.state, lambda: self.free)
        for name in "logs", "orders":
            self.node.create(name)

    def watch(self, days, **size_on_day):
        """Report the size of each topic once an hour."""
        for _ in range(int(24 * days)):
            self.now += 3600
            self.growth.add({name: int(size(self.now / DAY_S) * GIB) for name, size in size_on_day.items()})

    def test_a_warning_comes_weeks_ahead(self):
        """If this failed, a disk would fill unannounced, or the advice would not name a command for each topic."""
        self.watch(3, logs=lambda day: 0.75 * day, orders=lambda day: 0.24 * day)
        (problem,) = self.growth.problems()
        self.assertIn("will be full in 20 days. Each day, these topics grow: logs by 768", problem["text"])
        for name in "logs", "orders":
            self.assertIn(f"`nebula topic alter {name} -c retention.ms=", problem["todo"])
        self.assertIn(("nebula_disk_full_seconds", (), 20 * DAY_S), self.growth.samples())
        self.free = 40 * GIB
        self.assertEqual(([*self.growth.problems()], self.growth.days_left()), ([], 40))

    def test_a_new_node_does_not_guess(self):
        """If this failed, the first hours of a node would raise an alert."""
        self.watch(0.4, logs=lambda day: 100 * day)
        self.assertEqual((self.growth.days_left(), [*self.growth.samples()]), (None, []))

    def test_an_import_is_no_growth(self):
        """If this failed, one large write or a moved replica would raise an alert."""
        for _ in range(24):
            self.watch(0.25, logs=lambda day: 15 * (day > 2.1))
            self.assertIsNone(self.growth.days_left(), self.now)

    def test_a_limit_ends_the_growth(self):
        """If this failed, a topic that is still filling up to its limit would be said to fill the disk."""
        for configs, days in (
            ({"retention_ms": str(7 * DAY_S * 1000)}, None),
            ({"retention_ms": str(90 * DAY_S * 1000)}, 20),
            ({"retention_bytes": str(10 * GIB)}, None),
        ):
            self.node.configure("logs", **configs)
            self.watch(1, logs=lambda day: 0.99 * day)
            self.assertEqual(self.growth.days_left(), days, configs)
