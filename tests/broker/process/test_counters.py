"""Counters: what is shown of durations and stalls."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.counters import SIZE, Histogram, Stalls

TIER = "quick"


class CounterTests(SynchronousTestCase):
    """Numbers only."""

    def test_histogram(self) -> None:
        """Broken: a duration is counted in a bucket that it does not belong to, or an endless one raises."""
        histogram = Histogram()
        for microseconds in (0, 1, 63, 64, 127, 128, 1_000_000):
            histogram.observe(microseconds / 1e6 + 1e-9)
        histogram.observe(1e12)
        rows = dict(histogram.cumulative())
        self.assertEqual((rows["6.4e-05"], rows["0.000128"], rows["0.000256"], rows["1.04858"]), (3, 5, 6, 7))
        self.assertEqual(rows["+Inf"], 8)
        self.assertEqual(sum(histogram.counts), 8)
        self.assertEqual(len(histogram.counts), SIZE)

    def test_stalls_are_forgotten(self) -> None:
        """Broken: one stall is shown for ever, or is gone before anybody scrapes."""
        stalls = Stalls()
        stalls.observe(3.0, 10.0)
        for now in (20.0, 69.0, 71.0, 100.0):
            stalls.observe(0.001, now)
            self.assertEqual(stalls.max_s, 3.0)
        stalls.observe(0.002, 131.0)
        self.assertEqual(stalls.max_s, 0.002)
        stalls.observe(0.001, 1000.0)
        self.assertEqual(stalls.max_s, 0.001)
