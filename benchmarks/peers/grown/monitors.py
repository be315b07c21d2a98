"""Observes a run: the CPU time and memory of its processes, and the backlogs in the nodes' metrics."""

import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from threading import Event, Lock
from typing import NamedTuple
from urllib.request import ProxyHandler, build_opener

from peers.loads import TICKS, cpu_s, memory_mb

SCRAPE_TIMEOUT_S = 10.0
"""Prometheus' default."""
BACKLOGS = (
    "nebula_backlog",
    "nebula_compaction_delay_seconds",
    "nebula_partitions_without_leader",
    "nebula_raft_match_lag",
    "nebula_publishes_waiting",
    "nebula_uncommitted_bytes",
    "nebula_journal_used_bytes",
    "nebula_buffer_bytes",
    "nebula_group_lag_records",
    "nebula_group_lag_seconds",
)
"""The metrics of work that waits. A release that lacks one has no figure for it."""
BACKLOG_SERIES = re.compile(rf"^({'|'.join(BACKLOGS)})(?:{{work=\"(\w+)\"}}|{{.*}})? (\S+)$", re.MULTILINE)


class Usage(NamedTuple):
    """CPU times are totals, in seconds."""

    at: float
    """Seconds since 1970."""
    nodes_cpu_s: float
    clients_cpu_s: float
    idle_s: float
    """That of the whole machine."""
    memory_mb: float
    """Resident memory of the largest node."""


class Scrape(NamedTuple):
    at: float
    seconds: float
    backlogs: dict[str, float] | None
    """The largest series of each metric and kind of `work`; None if the node did not respond."""


class UsageMonitor:
    """Samples processes that come and go. One that has ended keeps the CPU time of its last sample."""

    def __init__(self, nodes: Callable[[], list[int]]) -> None:
        self._nodes = nodes
        self._lock = Lock()
        self._node_times: dict[int, float] = {}
        self._client_times: dict[int, float] = {}
        self.clients: list[int] = []
        self.samples: list[Usage] = []

    def sample(self) -> Usage:
        with self._lock:
            memory = 0.0
            with suppress(OSError, ValueError):  # a node has just ended
                for pid in self._nodes():
                    self._node_times[pid], memory = cpu_s([pid]), max(memory, memory_mb([pid]))
            for pid in self.clients:
                with suppress(OSError):
                    self._client_times[pid] = cpu_s([pid])
            idle_s = sum(map(int, Path("/proc/stat").read_text().split()[4:6])) / TICKS  # with the waits for I/O
            times = sum(self._node_times.values()), sum(self._client_times.values())
            self.samples.append(Usage(time.time(), *times, idle_s, memory))
            return self.samples[-1]


def scrape(url: str) -> Scrape:
    at, began = time.time(), time.monotonic()
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=SCRAPE_TIMEOUT_S) as response:
            text = response.read().decode()
    except OSError, HTTPException:
        return Scrape(at, time.monotonic() - began, None)
    seconds = time.monotonic() - began
    backlogs = {"nebula_partitions_without_leader": 0.0}  # a topic has no series while its partitions have leaders
    for metric, work, value in BACKLOG_SERIES.findall(text):
        name = f"{metric}: {work}" if work else metric
        backlogs[name] = max(backlogs.get(name, 0.0), float(value))
    return Scrape(at, seconds, backlogs)


@contextmanager
def repeating(call: Callable[[], object], interval_s: float, first_s: float = 0.0) -> Iterator[None]:
    """Call a function on a thread at intervals, beginning after `first_s`. Its exception is raised at the end."""
    is_over = Event()

    def repeat() -> None:
        due = time.monotonic() + first_s
        while not is_over.wait(max(0.0, due - time.monotonic())):
            call()
            due = max(due + interval_s, time.monotonic())

    with ThreadPoolExecutor(1) as thread:
        outcome = thread.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        outcome.result()
