"""Operators of a simulated cluster. They carry out the operations of storms (`nebula.testing.storm.operations`)."""

from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.errors.client import TimedOut
from nebula.model import TopicPartition
from nebula.testing.storm.operations import OPERATIONS, create, create_kept
from tests.support.simulator.cluster.users import User

if TYPE_CHECKING:
    from tests.support.simulator.cluster.cluster import SimulatedCluster

PATIENCE_S = 60.0
"""No operation takes longer than this while nothing is broken."""
PAUSE_S = 0.4
"""Between two operations, on average."""


BUSY = {"segment.bytes": "1024", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "100"}


class Operator(User):
    """Somebody who changes topics all the time: an `OperatedCluster`."""

    max_partitions, size_divisor = 6, 48
    kept_partitions = 3
    operations = OPERATIONS

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        super().__init__(cluster, name, timeout=PATIENCE_S)
        self.admin: Any = self.client
        self.topics, self.timeline, self.history = cluster.topics, cluster.timeline, cluster.history
        self.copies, self.max_replicas = cluster.copies, min(4, len(cluster.members))
        self.done: Counter[str] = Counter()

    async def prepare(self) -> None:
        """Create the first topics. The one with groups' offsets is compacted all the time,
        as in a cluster with years behind it."""
        for make in (create_kept, create):
            await make(self, self.rng)
        await self.admin.reset_group("nobody", self.topics.live()[0].name, "earliest")
        await self.admin.alter_topic_configs(OFFSETS, BUSY)

    async def work(self) -> None:
        """Do one thing after the other until time is up."""
        kinds, weights = list(self.operations), list(self.operations.values())
        while self.cluster.clock.now < self.cluster.end:
            (kind,) = self.rng.choices(kinds, weights)
            await kind(self, self.rng)
            self.done[kind.__name__] += 1
            await self.pause(self.rng.expovariate(1 / PAUSE_S))

    async def reassign(self, goals: dict[TopicPartition, list[int]]) -> None:
        await self.admin.move_replicas(goals)

    async def give_up_moves(self) -> None:
        """Cancel the moves that stand still, as those do whose new disk was lost half-way."""
        await self.admin.move_replicas(dict.fromkeys(await self.admin.moving()))

    async def call(self, api_key: int, version: int, body: dict[str, Any]) -> dict[str, Any]:
        """A call that the client has no method for."""
        core = self.client._core
        asked: Deferred[Any] = self.client._ask(
            lambda deadline: core.cluster.any_node(api_key, body, deadline, version), None
        )
        return dict((await asked).body)

    async def until(self, what: str, reached: Callable[[], object], seconds: float) -> None:
        """:raises TimedOut: it is not reached in time."""
        end = self.cluster.clock.now + seconds
        while not reached():
            if self.cluster.clock.now > end:
                raise TimedOut(f"not within {seconds:g} s: {what}")
            await self.pause(0.1)
