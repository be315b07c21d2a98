"""The text of a scrape."""

from math import inf
from types import SimpleNamespace

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.exposition import LINE_COST_US, SAMPLE_COST_US, MetricsSnapshot
from nebula.broker.health.monitoring.metrics import METRICS
from nebula.broker.process.counters import Histogram
from nebula.broker.process.turns import Pace

TIER = "quick"
FAMILIES = {"counter": CounterMetricFamily, "gauge": GaugeMetricFamily, "histogram": HistogramMetricFamily}


class ExpositionTests(SynchronousTestCase):
    def scrape(self, samples, by="partition"):
        """Return the text, and count the pauses of taking and of rendering in `self.pauses`."""
        self.pauses = []
        snapshot = MetricsSnapshot(by)
        self.successResultOf(snapshot.take(SimpleNamespace(samples=lambda: samples), self.pace("take")))
        return self.successResultOf(snapshot.render(self.pace("render"))).decode()

    def pace(self, step):
        return Pace(SimpleNamespace(next=lambda: succeed(self.pauses.append(step))))

    def test_the_text_is_that_of_the_client_library(self):
        """If this failed, Prometheus could reject a scrape, or a script would read other text than before."""
        durations = Histogram()
        durations.observe(0.003, 5)
        values = {"": 0, 'a"b\\c\nd': 0.25, "{0} ü": 12_345_678_901, "x": -inf}
        samples, families = [], []
        for name, info in METRICS.items():
            families.append(FAMILIES[info.kind](name, info.help, labels=info.labels))
            for text in values if info.labels else ["x"]:
                labels = tuple(text + label for label in info.labels)
                if info.kind == "histogram":
                    samples.append((name, labels, durations))
                    families[-1].add_metric(labels, durations.cumulative(), durations.total_s)
                else:
                    samples.append((name, labels, values[text]))
                    families[-1].add_metric(labels, values[text])
        families.sort(key=lambda family: family.type == "histogram")
        expected = generate_latest(SimpleNamespace(collect=lambda: families)).decode()
        own, separator, _rest = self.scrape(samples).partition("# HELP process_")
        self.assertEqual((own, separator), (expected, "# HELP process_"))

    def test_by_topic(self):
        """If this failed, `metrics_by=topic` would report wrong sums, or add up values that cannot be added."""
        samples = [
            ("nebula_log_bytes", ("my-topic-0",), 5),
            ("nebula_log_bytes", ("my-topic-11",), 7),
            ("nebula_log_bytes", ("controller",), 1),
            ("nebula_raft_match_lag", ("a-0", "n2"), 3),
            ("nebula_raft_match_lag", ("a-1", "n2"), 2),
            ("nebula_raft_term", ("a-0",), 9),
            ("nebula_group_lag_records", ("g", "a", "0"), 3),
            ("nebula_group_lag_records", ("g", "a", "1"), 4),
            ("nebula_group_stalled_seconds", ("g", "a", "0"), 3),
            ("nebula_group_stalled_seconds", ("g", "a", "1"), 2),
            ("nebula_group_stalled_offset", ("g", "a", "0"), 3),
            ("nebula_ready", (), 1),
        ]
        self.assertEqual(
            [line for line in self.scrape(samples, "topic").splitlines() if line.startswith("nebula_")],
            [
                'nebula_raft_match_lag{group="a",peer="n2"} 3.0',
                'nebula_log_bytes{group="my-topic"} 12.0',
                'nebula_log_bytes{group="controller"} 1.0',
                'nebula_group_lag_records{group="g",partition="",topic="a"} 7.0',
                'nebula_group_stalled_seconds{group="g",partition="",topic="a"} 3.0',
                "nebula_ready 1.0",
            ],
        )

    def test_many_series_take_many_turns(self):
        """If this failed, a node with ten thousand partitions would stall at each scrape."""
        count = 2 * Pace.SLICE // LINE_COST_US + 10
        text = self.scrape([("nebula_log_bytes", (f"a-{number}",), 1) for number in range(count)])
        self.assertEqual(text.count("\nnebula_log_bytes{"), count)
        self.assertEqual(self.pauses, ["take"] * (count * SAMPLE_COST_US // Pace.SLICE) + ["render"] * 2)
