"""A world in which one queue's jobs keep failing while nodes fail, until an operator resets or deletes its group."""

from collections import Counter
from collections.abc import Callable
from typing import Any

from nebula.broker.retries.calls import give_up_due, give_up_scheduled
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.errors.client import ClientError, InvalidGroup
from nebula.records.retries import retry_topic
from nebula.records.schedules import schedule_topic
from tests.support.simulator.cluster.faults import heal
from tests.support.simulator.cluster.jobs import QUEUES, JobCluster, JobWorker
from tests.support.simulator.cluster.late_calls import DELAYS_S, WithChosenLateCalls
from tests.support.simulator.cluster.settled import unsettled

GROUP = QUEUES[0]
JOBS = 6
"""The jobs of each topic."""


class TopicWorker(JobWorker):
    """Reads some of the group's topics."""

    async def work(self) -> None:
        await self.client.run_jobs(self.handle, list(self.queues), group=GROUP, max_pause=4, stop=self)

    def _succeed(self) -> None:
        """The world starts the next worker."""


class RetryResetWorld(JobCluster):
    """The lag is never 0 while jobs wait. After a reset, no skipped job runs, and each repeated one runs once."""

    partitions = (1,)

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: a check has failed."""
        with self.running():
            self.dependency_down_until = float("inf")
            for topic in QUEUES:
                self.send(topic, ["dependent"] * JOBS, 0.01)
            self._start_workers()
            self.wait("each job has failed", lambda: len({run.job for run in self.runs}) == len(self.jobs))
            self.run_for(1.0)
            if any(row.lag for row in self._lag(GROUP) if row.topic in QUEUES):
                self.fail("a worker does without the retry topic")
            for _ in range(8):
                self._fail_a_node(0.2)
                self.run_for(self.rng.uniform(0.05, 0.8))
                if (rows := self._lag(GROUP)) and not any(row.lag for row in rows):
                    self.fail(f"the lag is 0, although no job has finished: {rows}")
            self._settle()
            for worker in list(self.workers):
                worker.deploy()
            self.wait("the workers have stopped", lambda: not self.workers)
            self.run_for(self.rng.uniform(0.0, 3.0))
            skipped, repeated = self._operate()
            self._settle()
            self._check_runs(skipped, repeated)
        return self.trace.hexdigest()

    def _start_workers(self) -> None:
        for topics in self.rng.choice([[QUEUES], [QUEUES[:1], QUEUES[1:]], [QUEUES, QUEUES[1:]]]):
            TopicWorker(self, 1, topics)

    def _fail_a_node(self, chance: float) -> None:
        if self.rng.random() < chance and not unsettled(self):
            member = self.rng.choice(list(self.members.values()))
            self.note(f"kill node: {member.name}")
            member.kill()

    def _settle(self) -> None:
        heal(self)
        self.wait("the cluster has settled", lambda: not unsettled(self), every=100)

    def _operate(self) -> tuple[list[str], list[str]]:
        """Reset or delete the group while a node may fail. Return the jobs that are skipped, and those to repeat."""
        target = self.rng.randint(-1, JOBS)
        self.clock.later(self.rng.uniform(0.0, 0.05), lambda: self._fail_a_node(0.7))
        if target < 0:
            return self._delete_group()
        if self.rng.random() < 0.5:
            return self._skip_jobs()
        self._repeat(lambda: self.admin.reset_group(GROUP, QUEUES[0], target))  # a replay, which skips nothing
        return [], list(self.jobs)[target:JOBS]

    def _delete_group(self) -> tuple[list[str], list[str]]:
        self._repeat(lambda: self.admin.delete_group(GROUP).addErrback(lambda failure: failure.trap(InvalidGroup)))
        return [], list(self.jobs)

    def _skip_jobs(self) -> tuple[list[str], list[str]]:
        self._repeat(lambda: self.admin.reset_group(GROUP, QUEUES[0], "latest"))
        return list(self.jobs)[:JOBS], []

    def _repeat(self, call: Callable[[], Any]) -> None:
        for _ in range(60):
            if self.do(call().addCallbacks(lambda _result: True, lambda failure: not failure.trap(ClientError))):
                return self.run_for(0.1)
            self.run_for(1.0)
        self.fail("the operator's command keeps failing")

    def _resume(self) -> None:
        """Let the jobs succeed from now on."""
        self.dependency_down_until = 0.0
        self._start_workers()

    def _check_runs(self, skipped: list[str], repeated: list[str]) -> None:
        self.runs.clear()
        self._resume()
        self.wait("the other jobs have finished", lambda: {*self.finished(), *skipped} == self.jobs.keys())
        self.drain((GROUP,))
        runs = Counter(self.finished())
        if any(runs[job] for job in skipped) or any(runs[job] != 1 for job in repeated):
            self.fail(f"a retry has survived: {skipped} were skipped and {repeated} repeated, but the runs are {runs}")


class LateRetryLetterWorld(WithChosenLateCalls, RetryResetWorld):
    """A reset or a deletion gives up scheduled and due retries. Each becomes a dead letter, and no later one does."""

    CHOSEN = give_up_scheduled, give_up_due

    def _operate(self) -> tuple[list[str], list[str]]:
        while self.waiting(GROUP) > JOBS - 1:  # so a retry of each topic is due
            self.run_for(0.1)
        self._is_operating = True
        self._keep_coordinator_from_retries()
        self.run_for(0.1)
        skipped, repeated = self._delete_group() if self.seed % 2 else self._skip_jobs()
        self._is_operating = False
        if (letters := self.do(self.dead_letters())).keys() != {*skipped, *repeated}:
            self.fail(f"the retries of {skipped + repeated} were given up, but the dead letters are {letters}")
        return skipped, repeated

    def _keep_coordinator_from_retries(self) -> None:
        """A coordinator makes no call for a partition that it leads itself."""
        *others, own = map(self.leader, (retry_topic(GROUP), schedule_topic(retry_topic(GROUP)), OFFSETS_TOPIC))
        nodes = {each.raft.me.node for each in others if each}
        if own and own.raft.me.node in nodes:
            heir = next(voter for voter in own.members.voters if voter.node not in nodes)
            self.members[own.raft.me.node].machine.process.later(0.0, lambda: own.members.transfer(heir))
        if self._is_operating:
            self.clock.later(0.2, self._keep_coordinator_from_retries)

    def _resume(self) -> None:
        """Let old and new jobs fail first, so that the last late calls meet new retries."""
        before = self.do(self.dead_letters())
        self.send(QUEUES[0], ["dependent"] * JOBS, 0.01)
        self._start_workers()
        self.run_for(2 * max(DELAYS_S))
        self.dependency_down_until = 0.0
        if (letters := self.do(self.dead_letters())) != before:
            self.fail(f"a late call has given up {sorted(letters.keys() - before.keys())}")
