"""A world of long jobs, whose workers stay alive while the nodes and the network fail. No job may start twice."""

from collections import Counter
from collections.abc import Callable

from nebula.model import TopicPartition
from nebula.wire.queue_restrictions import MAX_RUNNING
from tests.support.simulator.cluster.faults import heal
from tests.support.simulator.cluster.job_limits import most_running
from tests.support.simulator.cluster.jobs import QUEUES, CeleryWorker, JobCluster, JobWorker, ThreadsCeleryWorker
from tests.support.simulator.cluster.member import Member
from tests.support.simulator.cluster.network import PATIENCE_S
from tests.support.simulator.cluster.settled import unsettled

QUEUE = QUEUES[0]


class LongJobWorker(JobWorker):
    """Calls `run_jobs` with its defaults."""

    async def work(self) -> None:
        await self.client.run_jobs(self.handle, QUEUE, group=QUEUE, concurrency=self.concurrency, stop=self)


class LongJobCluster(JobCluster):
    """A cluster with the faults through which a running job keeps its lock. Each returns when it is over."""

    def second_starts(self) -> list[str]:
        """The jobs that have started more than once."""
        return [job for job, starts in Counter(run.job for run in self.runs).items() if starts > 1]

    def leading(self) -> Member:
        """The node that leads the first partition of the queue."""
        self.wait("the queue has a leader", lambda: self.leader(QUEUE), every=100)
        leader = self.leader(QUEUE)
        return next(
            each for each in self.members.values() if each.node and leader in each.node.replicas.groups.values()
        )

    def settle(self) -> None:
        self.run_for(0.5)
        self.wait("the cluster has settled", lambda: not unsettled(self), every=100)

    def restart_leader(self) -> None:
        self._restart(self.leading())

    def restart_in_turn(self) -> None:
        for member in self.members.values():
            self._restart(member)

    def _restart(self, member: Member) -> None:
        process = member.machine.process
        member.restart()
        self.wait("the node has ended", lambda: not process.alive)
        self.settle()

    def kill_leader(self) -> None:
        self.leading().kill()

    def cut_power_of_leader(self) -> None:
        self.leading().cut_power()

    def stop_all(self, seconds: float = 3.0, how: Callable[[Member], None] = Member.restart) -> None:
        """Stop all nodes, and start each within two seconds after this time."""
        usual, processes = self.leading().away_s, [each.machine.process for each in self.members.values()]
        for member in self.members.values():
            member.away_s = seconds, seconds + 2.0
            how(member)
        self.wait("the nodes have ended", lambda: not any(each.alive for each in processes))
        for member in self.members.values():
            member.away_s = usual
        self.run_for(seconds)

    def cut_all_power(self) -> None:
        self.stop_all(how=Member.cut_power)

    def move_leader(self) -> None:
        """Move the first partition to one other node, and then replicate it to all again."""
        leader = self.leading()
        view = leader.node.broker.cluster
        others = [view.node_id(name) for name in self.members if name != leader.name]
        for replicas in (others[:1], [*others, view.node_id(leader.name)]):
            self.do(self.admin.move_replicas({TopicPartition(QUEUE, 0): replicas}))
            while self.do(self.admin.moving()):
                self.run_for(0.5)

    def stall_leader(self, seconds: float = 0.0) -> None:
        process = self.leading().machine.process
        process.stand_still()
        self.run_for(seconds or self.rng.choice([1.5, 3.0, 8.0]))
        process.go_on()

    def isolate_leader(self, seconds: float = 0.0) -> None:
        """Cut the leader off from the other nodes, but not from the workers."""
        self._cut(self.leading().machine.address, seconds or self.rng.uniform(1.0, 6.0))

    def cut_off_worker(self) -> None:
        """Cut a busy worker off for less time than the simulated network keeps its connections."""
        worker = self.rng.choice([run.worker for run in self.runs if run.outcome == "running"] or self.workers)
        self._cut(worker.process.machine.address, self.rng.uniform(1.0, PATIENCE_S - 1.0))

    def _cut(self, here: str, seconds: float) -> None:
        for there in {each.machine.address for each in self.members.values()} - {here}:
            self.network.cuts |= {(here, there), (there, here)}
        self.run_for(seconds)
        self.network.repair()


FAULTS = (
    LongJobCluster.restart_leader, LongJobCluster.restart_in_turn, LongJobCluster.kill_leader,
    LongJobCluster.cut_power_of_leader, LongJobCluster.stop_all, LongJobCluster.cut_all_power,
    LongJobCluster.move_leader, LongJobCluster.stall_leader, LongJobCluster.isolate_leader,
)  # fmt: skip


class LongJobsWorld(LongJobCluster):
    """A world with faults, workers without free handlers, and an idle worker that would take any job they lose."""

    partitions = 1, 3
    RUNNING, JOB_S = 6, 12.0

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: a job has started twice."""
        kind, is_limited = self.rng.choice([LongJobWorker, LongJobWorker, CeleryWorker, ThreadsCeleryWorker]), False
        faults = self.rng.choices(FAULTS, k=3)
        with self.running():
            if kind is LongJobWorker and (is_limited := self.rng.random() < 0.5):
                self.do(self.admin.alter_group_configs(QUEUE, {MAX_RUNNING: self.RUNNING}))
            for concurrency in (2, 2, 3 * self.RUNNING):
                kind(self, concurrency, (QUEUE,))
            # A worker that is cut off cannot follow a leader, and after a node's fault leaders move for a while.
            for fault in (LongJobCluster.cut_off_worker, *faults):
                if waiting := max(0, self.RUNNING * (1 + is_limited) - len(self.jobs) + len(self.finished())):
                    self.send(QUEUE, ["long"] * waiting, self.JOB_S)
                self.run_for(self.rng.uniform(0.5, 3.0))
                self.note(f"fault: {fault.__name__}")
                fault(self)
                self.settle()
            heal(self)
            self.drain((QUEUE,))
            self._check_starts(is_limited)
        return self.trace.hexdigest()

    def _check_starts(self, is_limited: bool) -> None:
        if twice := self.second_starts():
            self.fail(f"guarantee 3: {twice} have started twice, although no worker has failed")
        if sorted(self.finished()) != sorted(self.jobs):
            self.fail(f"guarantee 1: {sorted(self.jobs.keys() - set(self.finished()))} have not finished")
        if is_limited and most_running(self.runs) > self.RUNNING:
            self.fail(f"{most_running(self.runs)} jobs have run at once, with a limit of {self.RUNNING}")
