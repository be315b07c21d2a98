"""One run: a bystander is measured alone, and then while its cluster grows and is changed."""

import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from subprocess import TimeoutExpired
from typing import Any, NamedTuple

from nebula.testing.processes import ClusterFailed
from peers.grown.changes import Administrator, Change
from peers.grown.clients import Clients, CrowdCounts, Timing
from peers.grown.monitors import Scrape, Usage, UsageMonitor, repeating, scrape
from peers.grown.population import (
    BYSTANDER,
    COMPACTED,
    LARGE,
    PARTITIONS_PER_TOPIC,
    PREFIX,
    PRODUCER_INTERVAL_S,
    Population,
)
from peers.grown.servers import GrownServers
from peers.loads import NoFigure
from peers.sync_control import SyncControl
from peers.traffic.turns import Turn, read_turns

ALONE, RESTART = "alone", "restart"
GROWN_PHASES = ("steady", "changes", "deletion")
BYSTANDER_RATE = 100
"""Records per second."""
USAGE_INTERVAL_S, SCRAPE_INTERVAL_S = 0.5, 15.0
JOIN_TIMEOUT_S = 120.0
"""How long the crowd may make no progress while it joins, or need to recover from the restart."""
RECOVERED_S, RECOVERED_SHARE = 5.0, 0.6
"""The crowd has recovered when it has had no errors for so long, and this share of its usual rates."""
FILL_S_PER_MB = 1.0
BEFORE_RESTART_S = 2.0
"""A pause in which the last records of the previous phase arrive."""


class Phase(NamedTuple):
    name: str
    begin: Usage
    end: Usage


@dataclass
class Run:
    """All observations of a run. Times are seconds since 1970, also those of turns."""

    phases: list[Phase] = field(default_factory=list)
    timings: list[Timing] = field(default_factory=list)
    crowd: list[CrowdCounts] = field(default_factory=list)
    usage: list[Usage] = field(default_factory=list)
    scrapes: list[Scrape] = field(default_factory=list)
    changes: list[Change] = field(default_factory=list)
    turns: list[Turn] | None = None
    """None if they were not recorded."""
    control: SyncControl = field(default_factory=SyncControl)
    failure: str = ""
    """The description of a failure in the restart."""


class Scenario:
    def __init__(
        self, servers: GrownServers, program: str, population: Population, phase_s: float, slowdown: float
    ) -> None:
        self._servers, self._program, self._population, self._phase_s = servers, program, population, phase_s
        self._slowdown, self._interval_s = slowdown, slowdown * min(PRODUCER_INTERVAL_S, phase_s)
        self._monitor = UsageMonitor(lambda: servers.pids)
        self._running = ExitStack()
        self._run = Run(usage=self._monitor.samples)

    def run(self) -> Run:
        """:raises NoFigure: a client or a change has failed. :raises NodeEnded: a node has ended by itself."""
        servers, run = self._servers, self._run
        try:
            with self._running:
                self._run_phases()
        finally:
            servers.check()
        if servers.metrics_urls():
            ahead_s = time.time() - time.monotonic()
            run.turns = [turn._replace(at=turn.at + ahead_s) for turn in read_turns(servers.folder)]
        return run

    def _run_phases(self) -> None:
        servers, phase_s, run = self._servers, self._phase_s, self._run
        access = servers.add_user("app", PREFIX)
        self._running.enter_context(repeating(self._monitor.sample, USAGE_INTERVAL_S))
        plan = {"topic": BYSTANDER, "rate": BYSTANDER_RATE}
        bystander = self._start(servers.add_user(BYSTANDER, BYSTANDER), "bystander", plan)
        time.sleep(2 + 3 * servers.warm_up_s)
        with self._phase(ALONE):
            time.sleep(phase_s * 2 / 3)
        with self._phase("topics"):
            self._create_topics(access)
        self._start_scrapes()
        with self._phase("joining"):
            crowd = self._start(access, "crowd", self._population.crowd(self._interval_s, self._slowdown))
            self._await_crowd(crowd)
            time.sleep(3 * servers.warm_up_s)
        with self._phase("steady"):
            time.sleep(phase_s)
        with servers.admin() as client:
            administrator = Administrator(client, servers.size)
            with self._phase("changes"):
                administrator.keep_changing(phase_s)
            with self._phase("deletion"):
                administrator.delete_large_topic()
                administrator.keep_changing(phase_s)
        time.sleep(BEFORE_RESTART_S)
        with self._phase(RESTART):
            self._restart(crowd)
        run.changes = administrator.changes
        run.timings = [Timing(**row) for row in bystander.finish()]
        if errors := bystander.last_errors():
            run.failure += f"\nThe bystander's records were refused: {errors}"
        run.crowd = [CrowdCounts(**row) for row in crowd.finish()]

    @contextmanager
    def _phase(self, name: str) -> Iterator[None]:
        print(f"{self._servers.name}: {name}", file=sys.stderr)
        begin = self._monitor.sample()
        yield
        self._run.phases.append(Phase(name, begin, self._monitor.sample()))

    def _start(self, access: Mapping[str, Any], role: str, plan: Mapping[str, Any]) -> Clients:
        clients = Clients(self._program, self._servers.folder, access, role, plan)
        self._monitor.clients.append(clients.pid)
        return self._running.enter_context(closing(clients))

    def _create_topics(self, access: Mapping[str, Any]) -> None:
        servers, population = self._servers, self._population
        servers.add_topics([LARGE], population.large_partitions, {})
        fill = self._start(access, "fill", {"topic": LARGE, "megabytes": population.large_mb})
        fill.finish(JOIN_TIMEOUT_S + FILL_S_PER_MB * population.large_mb)
        names = population.names()
        servers.add_topics(names[: population.compacted_topics], PARTITIONS_PER_TOPIC, COMPACTED)
        servers.add_topics(names[population.compacted_topics :], PARTITIONS_PER_TOPIC, {})

    def _await_crowd(self, crowd: Clients) -> None:
        wanted, ready, progress_at = self._population.ready_count, 0, time.monotonic()
        while ready < wanted:
            if time.monotonic() > progress_at + JOIN_TIMEOUT_S:
                raise NoFigure(f"only {ready:,} of {wanted:,} clients work; try a lower --scale\n{crowd.last_errors()}")
            time.sleep(1)
            self._servers.check()
            if (count := crowd.counts().ready) > ready:
                ready, progress_at = count, time.monotonic()

    def _restart(self, crowd: Clients) -> None:
        """Restart a node, and wait until the crowd has recovered. A failure leaves the earlier phases valid."""
        try:
            self._servers.restart_node()
        except (ClusterFailed, TimeoutExpired) as error:
            self._run.failure = f"The restart failed: {error}"
            return
        began, after = time.monotonic(), crowd.counts()
        # A producer learns that its leader has changed only with its next record.
        while time.monotonic() < began + self._phase_s + self._interval_s + JOIN_TIMEOUT_S:
            time.sleep(RECOVERED_S)
            before, after = after, crowd.counts()
            if time.monotonic() >= began + self._phase_s and self._has_recovered(before, after):
                return
        self._run.failure = f"The crowd has not recovered from the restart: {crowd.last_errors()}"

    def _has_recovered(self, before: CrowdCounts, after: CrowdCounts) -> bool:
        records = RECOVERED_SHARE * self._population.partitions * RECOVERED_S / self._interval_s
        return (
            after.errors == before.errors
            and after.acked - before.acked >= records
            and after.consumed - before.consumed >= records * self._population.groups / self._population.topics
        )

    def _start_scrapes(self) -> None:
        """Scrape each node at its own times, as Prometheus does."""
        urls, interval_s = self._servers.metrics_urls(), min(SCRAPE_INTERVAL_S, self._phase_s)
        for number, url in enumerate(urls, 1):

            def scrape_node(url: str = url) -> None:
                self._run.scrapes.append(scrape(url))

            self._running.enter_context(repeating(scrape_node, interval_s, interval_s * number / (len(urls) + 1)))
