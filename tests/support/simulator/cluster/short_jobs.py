"""A world in which one fault meets workers whose jobs are so short that their acknowledgements are stored later."""

from collections import Counter
from typing import Any, ClassVar

from nebula.client.core.jobs.queue.next_jobs import MAX_UNSTORED_S
from tests.support.simulator.cluster.jobs import QUEUES, JobCluster, RunWorker

FAULTS = "kill node", "restart node", "kill worker", "deploy", "power cut"
JOBS, JOB_S = 300, 0.0001


class SyncingWorker(RunWorker):
    """Uses no NextJobs."""

    settings: ClassVar[dict[str, Any]] = {"sync_each_job": True}


class ShortJobsWorld(JobCluster):
    """Checks which finished jobs run again. `JobWorker` checks that they say so."""

    partitions = 1, 3

    def __init__(self, seed: int, kind: type[RunWorker] = RunWorker) -> None:
        super().__init__(seed, size=1 + seed % 2 * 2)
        self.fault, self._kind = FAULTS[seed % len(FAULTS)], kind
        self.repeated: list[str] = []

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: a guarantee was broken."""
        with self.running():
            self.send(QUEUES[0], ["short"] * JOBS, JOB_S)
            concurrency, before = self.rng.choice([1, 1, 4]), self.rng.randrange(JOBS // 6, JOBS // 2)
            workers = [self._kind(self, concurrency, QUEUES[:1]) for _ in range(self.rng.choice([1, 2]))]
            self.wait("jobs have run", lambda: len(self.runs) >= before)
            self.run_for(self.rng.uniform(0.0, 0.002))
            self._strike()
            self.drain(QUEUES[:1])
            finished = Counter(self.finished())
            if lost := self.jobs.keys() - finished.keys():
                self.fail(f"guarantee 1: {sorted(lost)} have not finished")
            self.repeated = [job for job, count in finished.items() if count > 1]
            for worker in workers:
                self._check_repeated(worker)
        return self.trace.hexdigest()

    def _strike(self) -> None:
        self.note(self.fault)
        member = self.rng.choice(list(self.members.values()))
        if self.fault == "power cut":
            for each in self.members.values():
                each.cut_power()
            for worker in list(self.workers):
                worker.kill()
        else:
            worker = self.runs[-1].worker
            (member.kill, member.restart, worker.kill, worker.deploy)[FAULTS.index(self.fault)]()

    def _check_repeated(self, worker: RunWorker) -> None:
        """A killed worker can have a request in flight to each leader, and a finished job in each handler."""
        firsts = sorted((self.runs_of(job)[0] for job in self.repeated), key=lambda run: run.began)
        runs = [run for run in firsts if run.worker is worker]
        if self.fault in ("kill worker", "power cut"):
            runs = runs[: -worker.concurrency * len(self.members)]
        may_repeat = self.fault == "power cut" and not isinstance(worker, SyncingWorker)
        if runs and not (may_repeat and runs[-1].began - runs[0].began <= MAX_UNSTORED_S):
            self.fail(f"after '{self.fault}', too many jobs have run again: {[(run.job, run.began) for run in firsts]}")
