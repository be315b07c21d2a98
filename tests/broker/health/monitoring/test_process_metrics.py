"""The standard metrics of a process."""

import os
from types import SimpleNamespace

from prometheus_client import ProcessCollector
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring import process_metrics
from nebula.broker.health.monitoring.process_metrics import ProcessMetrics

TIER = "quick"
TOLERANCES = {"virtual_memory_bytes": 8 << 20, "resident_memory_bytes": 8 << 20, "cpu_seconds": 0.2, "open_fds": 1}


class ProcessMetricsTests(SynchronousTestCase):
    def test_the_metrics_are_those_of_the_client_library(self):
        """If this failed, dashboards for any Python process would show wrong figures for a node, or none."""
        pairs = zip(list(ProcessMetrics().collect()), ProcessCollector(registry=None).collect(), strict=True)
        for own, expected in pairs:
            self.assertEqual(
                (own.samples[0].name, own.type, own.documentation),
                (expected.samples[0].name, expected.type, expected.documentation),
            )
            tolerance = TOLERANCES.get(own.name.removeprefix("process_"), 0.001)
            self.assertApproximates(own.samples[0].value, expected.samples[0].value, tolerance, own.name)

    def test_descriptors_are_listed_only_on_old_kernels(self):
        """If this failed, a scrape would stall a node with many connections, or report that it has no descriptors."""
        for size, expected in ((10_000, 10_000), (0, 3)):
            system = SimpleNamespace(
                sysconf=os.sysconf,
                stat=lambda _path, size=size: SimpleNamespace(st_size=size),
                listdir=lambda _path: ["0", "1", "2"],
            )
            self.patch(process_metrics, "os", system)
            values = {each.name: each.samples[0].value for each in ProcessMetrics().collect()}
            self.assertEqual(values["process_open_fds"], expected)
