"""Worlds of jobs whose keys are tenants. They check the promises of docs/tenants.md beside the job guarantees."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any
from unittest.mock import patch

from nebula.broker.coordinators.calls import allocate_tenant_tickets
from nebula.client.core.jobs.queue.loop import WORK_S
from nebula.cluster.shares import positions, tenants
from nebula.cluster.shares.allocation import GRACE_S
from nebula.cluster.shares.tenant_allocation import HANDOVER_S
from nebula.wire.queue_restrictions import FAIR_KEYS, MAX_RUNNING_PER_KEY
from tests.support.simulator.cluster.faults import heal
from tests.support.simulator.cluster.job_limits import most_running
from tests.support.simulator.cluster.jobs import (
    QUEUES,
    CeleryWorker,
    JobCluster,
    JobWorld,
    LoopWorker,
    PrefetchingWorker,
    RetryingWorker,
    Run,
    RunWorker,
)
from tests.support.simulator.cluster.late_calls import WithChosenLateCalls
from tests.support.simulator.cluster.long_jobs import FAULTS, LongJobCluster, LongJobWorker
from tests.support.simulator.cluster.settled import unsettled

QUEUE = QUEUES[0]
LIMIT = 2
TENANTS = ("flood", "flood", "flood", "second", "third")
TURN_S = 1.0
"""Seconds in which a quiet tenant's job must start beside a flood of short ones."""
HELD_S = 60.0
"""Seconds for which a slow tenant stays at its limit."""


class TenantCluster(JobCluster):
    """A cluster whose jobs have their tenant as the key. Each publish goes to any partition."""

    tenants: Sequence[str] = TENANTS
    """The tenants among which the next jobs are divided."""

    def _begin(self) -> None:
        super()._begin()
        self.tenant_of: dict[str, str] = {}

    def _publish(self, queue: str, jobs: dict[str, str]) -> None:
        self.tenant_of |= {job: self.rng.choice(self.tenants) for job in jobs}
        records = [(self.tenant_of[job], f"{job} {value}") for job, value in jobs.items()]
        partition = self.rng.choice(list(self.do(self.admin.offsets(queue))))
        self.do(self.admin.publish_many(queue, records, partition=partition))

    def job_in(self, record: Any) -> tuple[str, str]:
        job, value = record.text().split()
        return job, value

    def most_per_tenant(self) -> int:
        """The most runs of one tenant at any one time."""
        by_tenant = defaultdict[str, list[Run]](list)
        for run in self.runs:
            by_tenant[self.tenant_of[run.job]].append(run)
        return max(map(most_running, by_tenant.values()))

    def check_turns(self) -> None:
        """Publish a flood of ten seconds or more, and quiet tenants' jobs behind it."""
        self.tenants = ("flood",)
        self.send(QUEUE, ["healthy"] * 200 * sum(each.concurrency for each in self.workers), 0.05)
        # A loop runs the rest of its fetch, and then the next fetch in the order of the offsets.
        turn_s = 2 * WORK_S if any(isinstance(each, LoopWorker) for each in self.workers) else TURN_S
        for number in range(4):
            self.tenants = (f"quiet{number}",)
            self.send(QUEUE, ["short"])
            self.run_for(turn_s)
            if not self.runs_of(job := list(self.jobs)[-1]):
                self.fail(f"{job} waits behind another tenant's jobs")


class TenantWorld(TenantCluster, JobWorld):
    """Workers of each kind, with failing jobs and crashes. Every other seed has a limit per key."""

    KINDS = RunWorker, RetryingWorker, PrefetchingWorker, CeleryWorker, LoopWorker
    partitions = 1, 3

    def __init__(self, seed: int) -> None:
        super().__init__(seed, self.KINDS[seed % len(self.KINDS)])
        self._queues, self._is_limited = (QUEUE,), seed % 2 == 1

    def _begin(self) -> None:
        super()._begin()
        configs = {MAX_RUNNING_PER_KEY: LIMIT} if self._is_limited else {FAIR_KEYS: True}
        self.do(self.admin.alter_group_configs(QUEUE, configs))

    def _fault(self) -> None:
        if not unsettled(self):
            self.send(QUEUE, ["healthy"] * 6)
        super()._fault()

    def _check_contract(self, letters: dict[str, str]) -> None:
        super()._check_contract(letters)
        if self._is_limited and self.most_per_tenant() > LIMIT:
            self.fail(f"{self.most_per_tenant()} jobs of a tenant have run at once, with a limit of {LIMIT}")
        self.wait("the cluster has settled", lambda: not unsettled(self), every=100)
        self.run_for(10.0)
        self.check_turns()


class LongTenantJobsWorld(TenantCluster, LongJobCluster):
    """Tenants at their limit, with long jobs on all nodes and idle workers, while the nodes and the network fail."""

    partitions = (3,)

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: the limit was exceeded."""
        with self.running():
            self.do(self.admin.alter_group_configs(QUEUE, {MAX_RUNNING_PER_KEY: LIMIT}))
            for _ in range(2):
                LongJobWorker(self, 6, (QUEUE,))
            self.tenants = TENANTS[-2:]
            for fault in self.rng.choices(FAULTS, k=3):
                while len(self.jobs) - len(self.finished()) < 8 * LIMIT:
                    self.send(QUEUE, ["long"] * 2, self.rng.uniform(4.0, 12.0))
                self.run_for(self.rng.uniform(3.0, 8.0))
                self.note(f"fault: {fault.__name__}")
                fault(self)
                self.settle()
            heal(self)
            self.drain((QUEUE,))
            if self.most_per_tenant() != LIMIT:
                self.fail(f"{self.most_per_tenant()} jobs of a tenant have run at once, with a limit of {LIMIT}")
            if sorted(self.finished()) != sorted(self.jobs):
                self.fail("guarantees 1 and 3: not every job has finished exactly once")
        return self.trace.hexdigest()


class InterleavedWorld(TenantCluster, LongJobCluster):
    """The jobs of a tenant at its limit alternate with those of others, while leaders change.

    The sizes of lines and pages are lowered to that of the world.
    """

    partitions = 1, 2

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: a handler has waited."""
        with (
            patch.multiple(tenants, MAX_RUNS=30, CACHED_RUNS=16, MIN_CACHED_RUNS=16),
            patch.multiple(positions, MAX_UNPAGED=2, MIN_PAGED=2),
            self.running(),
        ):
            self.do(self.admin.alter_group_configs(QUEUE, {MAX_RUNNING_PER_KEY: LIMIT}))
            LongJobWorker(self, 3 * LIMIT, (QUEUE,))
            self.tenants = ("slow",)
            self.send(QUEUE, ["long"] * LIMIT, HELD_S)
            self.wait("the slow tenant is at its limit", lambda: len(self.runs) == LIMIT)
            self._check_free_handlers(TURN_S)
            for fault in self.rng.choices(FAULTS, k=2):
                self.note(f"fault: {fault.__name__}")
                fault(self)
                self.settle()
                self._check_free_handlers(TURN_S + HANDOVER_S + 2 * GRACE_S)  # leaderships may still return
            heal(self)
            self.wait("the slow jobs have ended", lambda: self.run_for(5.0) or not self._has_running_jobs())
            self.drain((QUEUE,))
            if sorted(self.finished()) != sorted(self.jobs) or self.most_per_tenant() > LIMIT:
                self.fail("a job has not finished exactly once, or its tenant has exceeded the limit")
        return self.trace.hexdigest()

    def _check_free_handlers(self, seconds: float) -> None:
        """Publish interleaved jobs. While one of them could run, some job must start within any `seconds`."""
        others = self.rng.choice([["second"], ["second", "third"], [f"quiet{number}" for number in range(200)]])
        self.tenants = ["slow"] * len(others) + others
        self.send(QUEUE, ["short"] * 160)
        while waiting := {job for job in self.jobs if self.tenant_of[job] != "slow"}.difference(self.finished()):
            count = len(self.runs)
            self.run_for(seconds)
            if len(self.runs) == count and not waiting <= set(self.finished()):
                self.fail(
                    f"handlers are free, but {min(waiting)} and {len(waiting) - 1} more wait behind another tenant"
                )


class LateTicketWorld(WithChosenLateCalls, LongTenantJobsWorld):
    """The limit per key holds although the nodes' reports are late."""

    CHOSEN = (allocate_tenant_tickets,)
