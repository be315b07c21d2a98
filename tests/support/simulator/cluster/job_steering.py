"""A world of jobs whose operator also lists, runs, discards and resends them at random, during failovers.

A failover may repeat any job, so the world checks the retry topic: each failure and each dead letter returns at most
once, and not after its discard.
"""

from collections import Counter
from contextlib import suppress
from typing import Any

from nebula.broker.admin.jobs.calls import exchange_worker_orders, post_worker_order
from nebula.client import GiveUp
from nebula.errors.client import ClientError
from nebula.records.retries import RetryState, retry_topic
from tests.support.simulator.cluster.faults import heal
from tests.support.simulator.cluster.job_limits import LimitedWorld
from tests.support.simulator.cluster.jobs import QUEUES, JobCluster, JobFailed, JobWorker, RetryingWorker
from tests.support.simulator.cluster.late_calls import WithChosenLateCalls
from tests.support.simulator.cluster.users import User

QUEUE = QUEUES[0]
UNWANTED, REJECTED = "dependent-unwanted", "rejected"
"""The kinds of job that the operator discards, and that give up until they are resent."""


class SteeredWorker(RetryingWorker):
    async def handle(self, record: Any) -> None:
        job = record.key.decode()
        if job.startswith(REJECTED) and job not in self.cluster.rejected:
            self.cluster.rejected.add(job)
            raise GiveUp(job)
        await super().handle(record)


class SteeredWorld(LimitedWorld):
    """Two operators act at the same time, and do not wait for the cluster to settle."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, SteeredWorker)
        self._rate, self._running = self.rng.choice([(None, 8), (40, None)])
        self.rejected: set[str] = set()
        self.steered = Counter[str]()
        """The number of jobs that each action has reported."""
        self._discards: dict[str, int] = {}
        """The confirmed discards of each job that an operator has tried to discard."""
        self._operators, self._is_over = 0, False

    def _begin(self) -> None:
        super()._begin()
        for name in "ada", "bob":
            user = User(self, name)
            user.begin(self._steer(user))

    def _job_kinds(self) -> list[str]:
        kinds = ["healthy", "flaky", "dependent", "dependent", UNWANTED, REJECTED] * 4 + ["failing"]
        return self.rng.sample(kinds, len(kinds))

    def _duration(self, kind: str) -> float:
        return super()._duration(kind) / 5

    async def _steer(self, user: User) -> None:
        self._operators += 1
        while not self._is_over:
            await user.pause(self.rng.uniform(0.0, 1.0))
            with suppress(ClientError):
                await self.rng.choice([self._act, self._act, self._discard_by_key])(user.client)
        self._operators -= 1

    async def _discard_by_key(self, client: Any) -> None:
        """Discard an unwanted job in any state, also before its first attempt. No other job may be lost."""
        if unwanted := [job for job in self.jobs if job.startswith(UNWANTED)]:
            self._discards.setdefault(job := self.rng.choice(unwanted[-3:]), 0)
            self.steered["discard"] += await client.discard_jobs(QUEUE, key=job)

    async def _act(self, client: Any) -> None:
        page = await client.list_jobs(QUEUE, state=self.rng.choice(["retrying", "retrying", "dead", None]), limit=8)
        if not (failed := [each for each in page.jobs if each.error]):
            return
        found = self.rng.choice(failed)
        job, single = (
            found.error.rpartition(" ")[2],
            [{"jobs": [found.id]}, {"error": f"={found.error}"}, {"key": found.key}],
        )
        self.note(f"an operator steers {job}, which is {found.state}")
        if job.startswith(REJECTED):
            resent = await client.resend_jobs(QUEUE, **self.rng.choice([*single, {"error": REJECTED}]))
            self.steered["resend"] += sum(resent.topics.values())
        elif job.startswith(UNWANTED):
            self._discards.setdefault(job, 0)
            selection = self.rng.choice([*single, {"key": found.key, "state": "retrying"}])
            count = await client.discard_jobs(QUEUE, **selection)
            if "error" in selection or "state" in selection:  # the others also take a retry that has returned
                self._discards[job] += count
            self.steered["discard"] += count
        else:
            selection = self.rng.choice([*single, {"error": "dependent-#"}, {"all": True}])
            self.steered.update(retry=await client.retry_jobs(QUEUE, **selection))

    def drain(self, queues: tuple[str, ...] = QUEUES) -> None:
        self._is_over = True
        self.wait("the operators have ended", lambda: not self._operators)
        super().drain(queues)
        self.do(self.admin.resend_jobs(QUEUE, error=REJECTED))
        super().drain(queues)

    async def _records(self, *topics: str) -> list[Any]:
        return [each async for each in await self.admin.consume(topics, until_end=True)]

    def _check_contract(self, letters: dict[str, str]) -> None:
        retries, copies = Counter(self._discards), Counter[str]()
        for each in self.do(self._records(QUEUE, retry_topic(QUEUE))):
            state = RetryState.of(each.headers)
            (retries if state and state.error else copies)[each.key.decode()] += 1
        copies.subtract(each.key.decode() for each in self.do(self._records(f"{QUEUE}-dead")))
        for job in self.jobs:
            failures = sum(run.outcome == "failed" for run in self.runs_of(job))
            if retries[job] > failures:
                self.fail(f"{job} has failed {failures} times, but was retried or discarded {retries[job]} times")
            if copies[job] > 1:
                self.fail(f"a dead letter of {job} was resent twice")
        self.jobs = {job: value for job, value in self.jobs.items() if job not in self._discards}
        super()._check_contract({job: value for job, value in letters.items() if job not in self.rejected})


class OrderedWorker(JobWorker):
    """A consumer group's worker, in which the records with the value "bad" always fail."""

    async def work(self) -> None:
        await self.client.run(self.handle, QUEUE, group=QUEUE, buffer=10, stop=self)

    async def handle(self, record: Any) -> None:
        if record.value == b"bad":
            raise JobFailed(record.offset)
        self.cluster.handled.append(record.offset)


class OrderWorld(JobCluster):
    """An operator retries and skips the records that hold a key, while the worker runs."""

    partitions = (1,)

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: another record was skipped."""
        self.handled: list[int] = []
        with self.running():
            values = self.rng.choices(["bad", "good"], [1, 7], k=60)
            self.do(self.admin.publish_many(QUEUE, [("key", value) for value in values]))
            OrderedWorker(self, 1)
            deadline = self.clock.now + 300.0
            while not self._is_empty(QUEUE):
                if self.clock.now > deadline:
                    self.fail("the operator cannot free the key")
                self.run_for(1.5)
                action = self.rng.choice([self.admin.retry_jobs, self.admin.discard_jobs])
                self.do(action(QUEUE, all=True).addErrback(lambda failure: failure.trap(ClientError)))
            heal(self)
            if self.handled != [offset for offset, value in enumerate(values) if value == "good"]:
                self.fail(f"the worker has handled {self.handled} of {values}")
        return self.trace.hexdigest()


class LateOrderWorld(WithChosenLateCalls, OrderWorld):
    """Only failed records are skipped, although orders and their results are late."""

    CHOSEN = post_worker_order, exchange_worker_orders
