"""A world that checks that input is finished only after its work is.

Programs copy each record with `publish_later`, and never look at the result. Meanwhile the target refuses records,
times out, and loses nodes, and the programs are killed, or loop again after an exception. Twice all programs stay away
for over two weeks, with work left. In the end each input must have a copy.
"""

from typing import Any, ClassVar

from nebula.errors.client import ClientError
from tests.support.simulator.cluster.faults import heal
from tests.support.simulator.cluster.jobs import QUEUES, JobCluster, JobFailed, JobWorker
from tests.support.simulator.cluster.settled import unsettled
from tests.support.simulator.cluster.weeks import DAY_S, SETTLE_S

SOURCE, TARGET = QUEUES
PADDING = "." * 300
"""Makes a copy too large while the target refuses records."""


class Copier(JobWorker):
    """A program that copies the source to the target."""

    settings: ClassVar[dict[str, Any]] = {"delivery_timeout": 0.5, "session_timeout": 6.0, "auto_commit_interval": 0.1}
    protocol = "consumer"

    async def copy(self, record: Any) -> None:
        await self.pause(self.rng.uniform(0, 0.05))
        if self.rng.random() < 0.03:
            raise JobFailed
        self.client.publish_later(TARGET, record.key, PADDING).addErrback(self.cluster.count_lost)


class LoopCopier(Copier):
    """Loops over the same records again after any exception."""

    async def work(self) -> None:
        async with await self.client.consume(SOURCE, group=SOURCE, protocol=self.protocol) as records:
            while not self.stopping:
                try:
                    async for record in records:
                        await self.copy(record)
                        if self.stopping:
                            break
                except JobFailed, ClientError:
                    await self.pause(0.3)


class QueueLoopCopier(LoopCopier):
    protocol = "share"


class WorkerCopier(Copier):
    async def work(self) -> None:
        options = {"protocol": self.protocol, "concurrency": 4, "stop": self, "max_pause": 1.0}
        await self.client.run(self.copy, SOURCE, group=SOURCE, **options)


class QueueWorkerCopier(WorkerCopier):
    protocol = "share"


COPIERS = LoopCopier, QueueLoopCopier, WorkerCopier, QueueWorkerCopier


class OutputWorld(JobCluster):
    """One seed's programs and faults."""

    def __init__(self, seed: int, kind: type[Copier], size: int = 3) -> None:
        super().__init__(seed, size)
        self._kind = kind
        self.lost = 0
        """The copies that were not stored."""

    def count_lost(self, failure: Any) -> Any:
        self.lost += 1
        return failure

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: an input has no copy."""
        with self.running():
            for _ in range(2):
                self._kind(self, 1)
            drawn = self.rng.choices([self._refuse, self._kill_nodes, self._end_program], k=5)
            for fault in (self._refuse, self._stay_away, *drawn, self._stay_away):
                self.send(SOURCE, ["healthy"] * 40)
                self.run_for(self.rng.uniform(0.0, 0.5))
                fault()
            self.drain((SOURCE,))
            if missing := self.jobs.keys() - self.do(self._copies()) - self.do(self.dead_letters()).keys():
                self.fail(f"input was finished without its output: {sorted(missing)}")
        return self.trace.hexdigest()

    def _refuse(self) -> None:
        self.do(self.admin.alter_topic_configs(TARGET, {"max.message.bytes": "200"}))
        self.send(SOURCE, ["healthy"] * 5)
        self.run_for(self.rng.uniform(1.0, 4.0))
        self.do(self.admin.alter_topic_configs(TARGET, {"max.message.bytes": None}))

    def _kill_nodes(self) -> None:
        for member in self.rng.sample(list(self.members.values()), self.rng.randint(1, len(self.members))):
            member.kill()
        self.run_for(self.rng.uniform(0.2, 1.5))
        heal(self)
        self.wait("the cluster has settled", lambda: not unsettled(self), every=100)

    def _end_program(self) -> None:
        worker = self.rng.choice(self.workers)
        self.rng.choice([worker.kill, worker.deploy])()
        self.run_for(1.0)

    def _stay_away(self) -> None:
        """All programs die while their outputs are refused, and return after two weeks."""
        self.do(self.admin.alter_topic_configs(TARGET, {"max.message.bytes": "200"}))
        self.send(SOURCE, ["healthy"] * 5)
        self.run_for(1.0)
        for worker in list(self.workers):
            worker.exit("killed")
        for _ in range(2):  # the first jump closes the segments
            self.clock.skipped_s += 8 * DAY_S
            self.run_for(2 * SETTLE_S)
        self.do(self.admin.alter_topic_configs(TARGET, {"max.message.bytes": None}))
        for _ in range(2):
            self._kind(self, 1)

    async def _copies(self) -> set[str]:
        return {each.key.decode() async for each in await self.admin.consume(TARGET, until_end=True)}
