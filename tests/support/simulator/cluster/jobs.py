"""A world that checks the contract of docs/jobs.md: workers of one kind on two queues, while they and the nodes fail.

The workers use the real client. For Celery, `CeleryWorker` stands in for the pool, and uses the transport's real
readers. The checks bear the numbers of its guarantees.
"""

from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise, starmap
from typing import Any, ClassVar

from twisted.internet.defer import Deferred

from nebula.client.core.jobs.job import JobOutcome
from nebula.errors.client import ClientError
from nebula.records.retries import retry_topic
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.faults import heal
from tests.support.simulator.cluster.settled import unsettled
from tests.support.simulator.cluster.users import User

QUEUES = ("mails", "reports")
"""Each is a topic and its group."""
LIMIT = 5
"""The default of share.delivery.count.limit."""
TIME_LIMIT_S = 3.0
RETRY_FOR_S = 45.0
ACKNOWLEDGEMENT_S = 0.05
SHORT_S = 0.005
START_S = 0.03
"""Seconds from the confirmation of a publish in which an idle worker must start the job."""
FINISH_S = 90.0
"""Seconds in which all jobs must end."""


class JobFailed(Exception):
    """A job's own failure."""


@dataclass
class Run:
    """One start of a job."""

    job: str
    worker: JobWorker
    began: float
    delivery: int
    ended: float = float("inf")
    outcome: str = "running"
    """Later "finished", "failed", "cancelled", "crashed" (by a poison job) or "killed"."""


class JobWorker(User):
    """A worker's process. A job is named KIND-NUMBER, and its value has the seconds that it takes."""

    cluster: JobCluster
    settings: ClassVar[dict[str, Any]] = {}

    def __init__(self, cluster: JobCluster, concurrency: int, queues: tuple[str, ...] = QUEUES) -> None:
        super().__init__(cluster, f"worker{len(cluster.users)}", **self.settings)
        self.concurrency, self.queues = concurrency, queues
        self.stopping = False
        self.killed_at = float("inf")
        cluster.workers.append(self)
        self._pauses: list[Deferred[None]] = []
        self.process.later(0.0, lambda: self.begin(self._live(self.work())))

    def pause(self, seconds: float) -> Deferred[None]:
        self._pauses = [*(each for each in self._pauses if not each.called), super().pause(seconds)]
        return self._pauses[-1]

    async def _live(self, program: Any) -> None:
        try:
            await program
        except Exception:
            if self.process.alive:
                raise

    async def work(self) -> None:
        raise NotImplementedError

    async def handle(self, record: Any) -> None:
        cluster, (job, seconds) = self.cluster, self.cluster.job_in(record)
        earlier = cluster.runs_of(job)
        if earlier and not record.redelivered:
            cluster.fail(f"guarantee 3: {job} has run before, and does not say so")
        cluster.runs.append(run := Run(job, self, cluster.clock.now, record.deliveries))
        cluster.note(f"{self.name} starts {job}, delivery {record.deliveries}")
        outcome = "cancelled"
        try:
            await self.pause(1e6 if job.startswith("hung") and not earlier else float(seconds))
            if job.startswith("poison"):
                cluster.clock.later(0.0, lambda: self.kill("crashed"))
                await self.pause(1e6)
            failures = sum(each.outcome == "failed" for each in earlier)
            is_flaky = job.startswith("flaky") and failures < LIMIT - 1
            is_cut_off = job.startswith("dependent") and cluster.clock.now < cluster.dependency_down_until
            outcome = "failed" if is_flaky or is_cut_off or job.startswith("failing") else "finished"
        finally:
            if run.outcome == "running":
                run.ended, run.outcome = cluster.clock.now, outcome
        if outcome == "failed":
            raise JobFailed(job)

    def kill(self, outcome: str = "killed") -> None:
        """End the process at once. Its supervisor starts another, unless it was being replaced."""
        if self in self.cluster.workers:
            self.cluster.note(f"{self.name} has {outcome}")
            self.killed_at = self.cluster.clock.now if outcome == "killed" else self.killed_at
            if not self.stopping:
                self.cluster.clock.later(self.rng.uniform(0.1, 0.5), self._succeed)
            self.exit(outcome)

    def deploy(self) -> None:
        """Start a successor, and stop in order."""
        if not self.stopping:
            self.cluster.note(f"{self.name} is replaced")
            self.stopping = True
            self._succeed()

    def is_set(self) -> bool:
        """The worker is its own `stop` event."""
        return self.stopping

    def _succeed(self) -> None:
        type(self)(self.cluster, self.concurrency, self.queues)

    def _end(self) -> None:
        self.cluster.clock.later(0.0, self.exit)

    def exit(self, outcome: str = "cancelled") -> None:
        """End the process for good."""
        if self in self.cluster.workers:
            self.cluster.workers.remove(self)
            self.process.machine.kill()
            for run in self.cluster.runs:
                if run.worker is self and run.outcome == "running":
                    run.ended, run.outcome = self.cluster.clock.now, outcome
            self._unwind()

    def _unwind(self) -> None:
        """End the coroutines of the dead process now. The garbage collector would end them during a later test."""
        self.stopping, host = True, self.client._host
        host.core.close()
        for _ in range(3):
            host.turn()
            for waiting in self._pauses:
                waiting.cancel()


class RunWorker(JobWorker):
    """Calls `run` for each queue. A stop does not wait for slow handlers."""

    retries: ClassVar[dict[str, Any]] = {"pause": 0.05, "tries": LIMIT}
    prefetch = 0

    async def work(self) -> None:
        options = {"concurrency": self.concurrency, "stop": self, "stop_timeout": 0.2, **self.retries}
        options |= {"protocol": "share", "time_limit": TIME_LIMIT_S, "prefetch": self.prefetch}
        for running in [self.client.run(self.handle, queue, group=queue, **options) for queue in self.queues]:
            await running


class PrefetchingWorker(RunWorker):
    """Fetches ahead while its jobs are short."""

    prefetch = 20


class RetryingWorker(RunWorker):
    """Lets its failed jobs wait in the retry topic."""

    retries: ClassVar[dict[str, Any]] = {"retry_for": RETRY_FOR_S, "pause": 0.5, "max_pause": 8.0}


class LoopWorker(JobWorker):
    """The queue loop, on the first queue."""

    async def work(self) -> None:
        queue = self.queues[0]
        async with await self.client.consume(queue, group=queue, protocol="share") as jobs:
            async for job in jobs:
                try:
                    await self.handle(job)
                except JobFailed:
                    await jobs.release(job).addErrback(lambda failure: failure.trap(ClientError))
                if self.stopping:
                    await jobs.commit().addErrback(lambda failure: failure.trap(ClientError))
                    break


class CeleryWorker(JobWorker):
    """Takes tasks as Celery does: it prefetches some for each slot of its pool, and acknowledges each when it ends."""

    acks_late = True
    multiplier = 4
    strict = False
    """Whether the queues are read in strict order."""
    may_block = False
    """Whether the pool runs tasks in the worker's own process."""

    @property
    def settings(self) -> dict[str, Any]:
        from nebula.celery.namespace import FETCH_MAX_WAIT_S  # the other worlds need not import Celery

        return {"fetch_max_wait": FETCH_MAX_WAIT_S}

    async def work(self) -> None:
        from nebula.celery.task_queues import PrefetchSlots, TaskReader

        host = self.client._host
        self._reserved: deque[tuple[Any, Any]] = deque()
        self._unacknowledged = self._running = 0
        slots = PrefetchSlots(lambda: self.concurrency * self.multiplier - self._unacknowledged, self._wake)
        slots.may_block = self.may_block
        self._readers = [
            TaskReader(host, queue, slots, (index if self.strict else 0,)) for index, queue in enumerate(self.queues)
        ]
        for reader in self._readers:
            await host.run(reader.join, None)
        while not self.stopping:
            await self.pause(0.1)
        for reader in self._readers:
            reader.cancel()
        while self._running:
            await self.pause(0.05)
        for reader, item in self._reserved:
            reader.settle(item, JobOutcome.RETURNED)
        for reader in self._readers:
            await host.run(reader.ended, 60.0)

    def _wake(self) -> None:
        self.process.reactor.callLater(0, self._drain)

    def _drain(self) -> None:
        for reader in sorted(self._readers, key=lambda each: each.rank):
            if not self.stopping and (item := reader.take()):
                self._readers.append(self._readers.pop(self._readers.index(reader)))
                self._reserved.append((reader, item))
                self._unacknowledged += 1
                self._wake()
                break
        while self._reserved and self._running < self.concurrency and not self.stopping:
            reader, item = self._reserved.popleft()
            if reader.start(item):
                self._running += 1
                Deferred.fromCoroutine(self._live(self._execute(reader, item)))
            else:
                self._settle(reader, item, JobOutcome.RETURNED)

    async def _execute(self, reader: Any, item: Any) -> None:
        if not self.acks_late:
            self._settle(reader, item, JobOutcome.FINISHED)
        outcome = JobOutcome.FINISHED
        try:
            await self.handle(item.record)
        except JobFailed:
            outcome = JobOutcome.RELEASED
        if self.acks_late:
            self._settle(reader, item, outcome)
        self._running -= 1
        self._wake()

    def _settle(self, reader: Any, item: Any, outcome: JobOutcome) -> None:
        self._unacknowledged -= 1
        reader.settle(item, outcome)
        self._wake()


class ThreadsCeleryWorker(CeleryWorker):
    """Has the long locks of a pool that runs tasks in the worker's own process."""

    may_block = True


class EarlyCeleryWorker(CeleryWorker):
    """Acknowledges each task when it starts, which is Celery's default."""

    acks_late = False


class JobCluster(SimulatedCluster):
    """A cluster with the two queues, which knows each job and its runs."""

    partitions: tuple[int, ...] = 1, 1, 2
    """The numbers of partitions that a queue may get."""

    def __init__(self, seed: int = 1, size: int = 3) -> None:
        super().__init__(seed, size)
        self.workers: list[JobWorker] = []
        """The workers whose processes run."""
        self.jobs: dict[str, str] = {}
        """The value of each job, by its name."""
        self.runs: list[Run] = []
        self.dependency_down_until = 0.0
        """Until then the jobs of the kind "dependent" fail."""

    @contextmanager
    def running(self) -> Iterator[None]:
        with super().running():
            try:
                self._begin()
                yield
                self.run_for(0.1)
            finally:
                for worker in list(self.workers):
                    worker.exit()

    def _begin(self) -> None:
        """Start the nodes, and create the queues."""
        for member in self.members.values():
            member.start()
        self.wait("the cluster is born", lambda: not unsettled(self), every=100)
        self.operator = User(self, "operator")
        self.admin: Any = self.operator.client
        for queue in QUEUES:
            self.do(self.admin.create_topic(queue, self.rng.choice(self.partitions)))

    def do(self, call: Any) -> Any:
        """Let time pass until a call of the operator is done, and return its result."""
        results = []

        async def wait() -> None:
            results.append(await call)

        self.operator.begin(wait())
        self.wait("the operator's call is done", lambda: results)
        return results[0]

    def send(self, queue: str, kinds: list[str], seconds: float | None = None) -> None:
        """Publish a job of each of these kinds."""
        jobs = {
            f"{kind}-{len(self.jobs) + number}": str(seconds or self._duration(kind))
            for number, kind in enumerate(kinds)
        }
        self.jobs |= jobs
        self._publish(queue, jobs)

    def _publish(self, queue: str, jobs: dict[str, str]) -> None:
        self.do(self.admin.publish_many(queue, list(jobs.items())))

    def job_in(self, record: Any) -> tuple[str, str]:
        """The name and the value of a record's job."""
        return (record.key or b"").decode(), record.text()

    def _duration(self, kind: str) -> float:
        return SHORT_S if kind == "short" else round(self.rng.uniform(0.01, 0.5), 3)

    def runs_of(self, job: str) -> list[Run]:
        return [run for run in self.runs if run.job == job]

    def finished(self) -> list[str]:
        return [run.job for run in self.runs if run.outcome == "finished"]

    def drain(self, queues: tuple[str, ...] = QUEUES) -> None:
        """Wait until the queues have no unsettled job, and no job runs."""
        deadline = self.clock.now + FINISH_S
        # A task with early acknowledgement can start, and leave its queue, while the lag is being asked for.
        while self._has_running_jobs() or not all(map(self._is_empty, queues)) or self._has_running_jobs():
            if self.clock.now > deadline:
                self.fail(f"guarantees 4 and 5: jobs still wait: {sorted(self.jobs.keys() - set(self.finished()))}")
            self.run_for(0.5)

    def _has_running_jobs(self) -> bool:
        return any(run.outcome == "running" for run in self.runs)

    def _is_empty(self, queue: str) -> bool:
        """If the lag omitted a waiting retry, the check of guarantee 1 would come too early, and fail."""
        rows = self._lag(queue)
        return bool(rows) and not any(row.lag for row in rows)

    def _lag(self, queue: str) -> list[Any]:
        return self.do(self.admin.group_lag(queue).addErrback(lambda failure: failure.trap(ClientError) and []))

    def waiting(self, group: str) -> int | None:
        """The number of a group's jobs that wait for a retry in the broker; None while that is unknown."""
        asked = self.admin.schedules(retry_topic(group), limit=0)
        rows = self.do(asked.addErrback(lambda failure: failure.trap(ClientError) and []))
        return rows[0].pending if rows else None

    async def dead_letters(self) -> dict[str, str]:
        """The value of each dead letter, by its job's name."""
        topics = [name for name in await self.admin.topics() if name.endswith("-dead") or name.startswith("dlq.")]
        letters = [each for name in topics async for each in await self.admin.consume(name, until_end=True)]
        return dict(map(self.job_in, letters))


class JobWorld(JobCluster):
    """One seed's workers, jobs and faults."""

    def __init__(self, seed: int, kind: type[JobWorker], size: int = 3, seconds: float = 8.0) -> None:
        super().__init__(seed, size)
        self._kind, self._seconds = kind, seconds
        self._queues = QUEUES[:1] if kind is LoopWorker else QUEUES
        self._orderly = kind is EarlyCeleryWorker
        """With early acknowledgement a crash loses tasks, so nothing crashes. In return, no task may run twice."""

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: the contract was broken."""
        with self.running():
            for queue in self._queues:
                self.send(queue, self._job_kinds())
            for _ in range(self.rng.choice([1, 2, 3])):
                self._kind(self, self.rng.choice([1, 2, 4]))
            end = self.clock.now + self._seconds
            self.dependency_down_until = end + 5.0
            while self.clock.now < end:
                self.run_for(self.rng.uniform(0.3, 1.5))
                self._fault()
            heal(self)
            self.drain(self._queues)
            self._check_contract(self.do(self.dead_letters()))
        return self.trace.hexdigest()

    def _job_kinds(self) -> list[str]:
        if self._orderly:
            return ["healthy"] * 60
        kinds = ["healthy"] * 12 + ["poison", "flaky", "flaky"] + ["hung"] * issubclass(self._kind, RunWorker)
        kinds += ["failing", *["dependent"] * 4] * (self._kind is RetryingWorker)
        kinds += ["short"] * 80 * (self._kind is PrefetchingWorker)
        return self.rng.sample(kinds, len(kinds))

    def _fault(self) -> None:
        fault = self.rng.choice(["deploy", "restart"] + ([] if self._orderly else ["kill", "kill node"]))
        if fault == "deploy" and self.workers:
            self.rng.choice(self.workers).deploy()
        elif fault == "kill" and self.workers:
            self.rng.choice(self.workers).kill()
        elif fault in ("restart", "kill node") and not unsettled(self):
            member = self.rng.choice(list(self.members.values()))
            self.note(f"{fault}: {member.name}")
            (member.restart if fault == "restart" else member.kill)()

    def _check_contract(self, letters: dict[str, str]) -> None:
        finished = Counter(self.finished())
        for job, value in self.jobs.items():
            if not finished[job] and letters.get(job) != value:
                self.fail(f"guarantee 1: {job} has neither finished nor become a dead letter with its key and value")
            if job in letters:
                self._check_letter(job)
            if self._orderly and finished[job] > 1:
                self.fail(f"guarantee 3: {job} has run twice, although nothing crashed")

    def _check_letter(self, job: str) -> None:
        """A kill of a worker that runs only this job cannot be told from a crash that the job has caused."""
        runs = self.runs_of(job)
        own = [run for run in runs if run.outcome == "failed" or (run.outcome != "finished" and self._ran_alone(run))]
        was_killed = any(map(self._was_killed_alone, runs)) or any(starmap(self._was_killed_between, pairwise(runs)))
        if job.startswith("failing") and not was_killed:
            failures = [run.ended for run in runs if run.outcome == "failed"]
            if not failures or failures[-1] - failures[0] < RETRY_FOR_S - 1.0:  # the clocks of the machines differ
                self.fail(f"guarantee 2: {job} is a dead letter before retry_for, after failures at {failures}")
        elif not own or not (job.startswith("poison") or was_killed):
            self.fail(f"guarantee 2: {job} is a dead letter after {[run.outcome for run in runs]}")
        elif runs[-1].outcome != "failed" and not self._ran_alone(runs[-1]):
            self.fail(f"guarantee 2: {job} was given up for a crash in which it did not run alone")

    def _was_killed_alone(self, run: Run) -> bool:
        """That includes a kill before the job's acknowledgement has arrived."""
        return run.worker.killed_at <= run.ended + ACKNOWLEDGEMENT_S and self._ran_alone(run)

    def _was_killed_between(self, run: Run, later: Run) -> bool:
        """Whether a delivery between two runs may have been on its way to an idle worker that was killed."""
        killed = (each for each in self.users if run.ended < getattr(each, "killed_at", 0.0) < later.began)
        busy = {each.worker for each in self.runs if each.outcome == "killed"}
        return later.delivery > run.delivery + 1 and any(each not in busy for each in killed)

    def _ran_alone(self, run: Run) -> bool:
        others = (each for each in self.runs if each.worker is run.worker and each is not run)
        return not any(each.began < run.ended and run.began < each.ended for each in others)


class TrickleWorld(JobWorld):
    """Workers that are mostly idle, and get jobs from several leaders at once, so that they must return some."""

    partitions = (3,)

    def _job_kinds(self) -> list[str]:
        return ["healthy"]

    def _fault(self) -> None:
        if not unsettled(self):
            self.send(self.rng.choice(QUEUES), self.rng.choices(["short", "healthy", "flaky"], [4, 4, 1], k=6))
        super()._fault()

    def _check_contract(self, letters: dict[str, str]) -> None:
        super()._check_contract(letters)
        self.wait("the cluster has settled", lambda: not unsettled(self), every=100)
        self.run_for(10.0)
        for queue in QUEUES * 4:
            self.send(queue, ["short"])
            self.run_for(START_S)
            if not self.runs_of(job := list(self.jobs)[-1]):
                self.fail(f"guarantee 4: {job} waits, although all workers are idle")
            self.run_for(self.rng.uniform(0.05, 0.3))
