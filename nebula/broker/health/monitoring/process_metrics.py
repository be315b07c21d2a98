"""The standard metrics of a process, as Prometheus' client library defines them.

The library's `ProcessCollector` lists all file descriptors to count them, which stalls a node with 10,000 for 30 ms.
A test compares its metrics with these.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from nebula.broker.disk.system import descriptor_limit

USER_TIME, SYSTEM_TIME, START_TIME, VIRTUAL_BYTES, RESIDENT_PAGES = 11, 12, 19, 20, 21
"""Positions among the fields that follow the command's name in proc_pid_stat(5)."""


class ProcessMetrics(Collector):
    """Collects the `process_*` metrics. Without /proc there are none."""

    def collect(self) -> Iterator[Metric]:
        with suppress(OSError):
            fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
            tick_rate = os.sysconf("SC_CLK_TCK")
            resident_bytes = int(fields[RESIDENT_PAGES]) * os.sysconf("SC_PAGE_SIZE")
            started_at = _boot_time() + int(fields[START_TIME]) / tick_rate
            cpu_s = (int(fields[USER_TIME]) + int(fields[SYSTEM_TIME])) / tick_rate
            yield _gauge("virtual_memory_bytes", "Virtual memory size in bytes.", int(fields[VIRTUAL_BYTES]))
            yield _gauge("resident_memory_bytes", "Resident memory size in bytes.", resident_bytes)
            yield _gauge("start_time_seconds", "Start time of the process since unix epoch in seconds.", started_at)
            yield CounterMetricFamily(
                "process_cpu_seconds_total", "Total user and system CPU time spent in seconds.", cpu_s
            )
            yield _gauge("open_fds", "Number of open file descriptors.", _count_descriptors())
            yield _gauge("max_fds", "Maximum number of open file descriptors.", descriptor_limit())


def _gauge(name: str, description: str, value: float) -> Metric:
    return GaugeMetricFamily(f"process_{name}", description, value)


@cache
def _boot_time() -> int:
    return int(Path("/proc/stat").read_text().partition("\nbtime ")[2].partition("\n")[0] or 0)


def _count_descriptors() -> int:
    """Since Linux 6.2, the number of descriptors is the size of their directory. Before, that size is 0."""
    return os.stat("/proc/self/fd").st_size or len(os.listdir("/proc/self/fd"))
