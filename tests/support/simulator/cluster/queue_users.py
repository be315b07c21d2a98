"""Programs that share a simulated queue, as in storms (`nebula.testing.storm.queue_users`):
some write tasks, some work on them."""

from typing import TYPE_CHECKING

from nebula.errors.client import ClientError
from nebula.testing.history.tasks import RecordedTasks
from nebula.testing.storm.queue_work import GROUP, TOPIC, GivesUp, drain_queue, work_on_tasks
from tests.support.simulator.cluster.users import User

if TYPE_CHECKING:
    from tests.support.simulator.cluster.cluster import SimulatedCluster

FINISH_S = 60.0
"""Seconds in which the workers finish what is left."""
PATIENCE_S = 60.0
"""Seconds in which the last worker gets all that is left."""


class TaskWriter(User):
    """Writes tasks, one after the other."""

    def __init__(self, cluster: SimulatedCluster, name: str, tasks: RecordedTasks) -> None:
        super().__init__(cluster, name)
        self._tasks = tasks

    async def write(self) -> None:
        """Write until time is up."""
        number = 0
        while self.cluster.clock.now < self.cluster.end:
            number += 1
            task = b"%s.%d" % (self.name.encode(), number)
            self._tasks.sent([task])
            try:
                await self.client.publish(TOPIC, task, "", timestamp_ms=int(self.process.time() * 1000))
                self._tasks.stored([task])
            except ClientError as error:
                self._tasks.given_up([task])
                self.cluster.note(f"{self.name} does not know of {task!r}: {type(error).__name__}")
            await self.pause(self.rng.expovariate(1 / 0.03))


class Worker(User):
    """Takes tasks, and accepts what it has done.
    Now and then it gives up in the middle, and comes back as another member."""

    def __init__(self, cluster: SimulatedCluster, name: str, tasks: RecordedTasks) -> None:
        super().__init__(cluster, name, session_timeout=6.0, heartbeat_interval=0.5)
        self._tasks = tasks

    async def work(self) -> None:
        """Work until time is up and nothing is left."""
        while self._goes_on():
            try:
                async with await self.client.consume(TOPIC, group=GROUP, protocol="share", timeout=5.0) as records:
                    await work_on_tasks(records, self._tasks, self._goes_on, self._gives_up)
            except (ClientError, GivesUp) as error:
                self.cluster.note(f"{self.name} leaves the queue: {type(error).__name__}")
            await self.pause(self.rng.uniform(0.05, 0.5))

    def _goes_on(self) -> bool:
        late = self.cluster.clock.now - self.cluster.end
        return late < 0 or (self._tasks.open and late < FINISH_S)

    def _gives_up(self) -> bool:
        return self.cluster.clock.now < self.cluster.end and self.rng.random() < 0.15


class Inspector(User):
    """The last worker, when all is over."""

    def __init__(self, cluster: SimulatedCluster, tasks: RecordedTasks) -> None:
        super().__init__(cluster, "the inspector")
        self._tasks = tasks

    async def inspect(self) -> None:
        """Every record ends, and nothing that was done comes again."""
        until = self.cluster.clock.now + PATIENCE_S
        async with await self.client.consume(TOPIC, group=GROUP, protocol="share", timeout=5.0) as records:
            found = await drain_queue(self.client, records, self._tasks, lambda: self.cluster.clock.now < until)
        for wrong in found:
            self.cluster.fail(f"{wrong.rule}: {wrong.what}")
