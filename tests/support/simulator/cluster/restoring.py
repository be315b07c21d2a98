"""A world in which a topic is restored while its replicas move and disks are lost.
No offset may go to anything but its record."""

from contextlib import suppress

from nebula.client.core.connections.apis import PRODUCE
from nebula.client.core.records.committed_batches import batch_for_restore
from nebula.errors.client import ClientError
from nebula.model import Offset, TopicPartition
from nebula.records.batch import walk
from nebula.records.record import build_batch, read_records
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.operator import Operator
from tests.support.simulator.cluster.world import WholeWorld
from tests.support.simulator.invariants import SimulationFailed

PLACE = TopicPartition("copy", 0)
MOVE_EVERY_S = 1.5
RESTORE_EVERY_S = 0.05


class Restorer(Operator):
    """Restores records whose values are their offsets.
    After an error it resumes at the log's end, as `nebula backup restore` does."""

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        super().__init__(cluster, name)
        self.acknowledged: Offset = 0

    async def create(self, replicas: int) -> None:
        configs = {"nebula.restoring": "true", "retention.ms": "-1", "segment.bytes": "2048"}
        await self.admin.create_topic(PLACE.topic, 1, replicas, configs)

    async def restore(self) -> None:
        """Restore until time is up."""
        while self.cluster.clock.now < self.cluster.end:
            with suppress(ClientError):
                await self._put_back((await self.admin.offsets(PLACE.topic))[0][1])
            await self.pause(self.rng.expovariate(1 / RESTORE_EVERY_S))

    async def _put_back(self, offset: Offset) -> None:
        end = offset + self.rng.choice([1, 3])
        batch = build_batch([(None, b"%d" % each, (), 0) for each in range(offset, end)])
        topic = {
            "name": PLACE.topic,
            "partition_data": [{"index": 0, "records": bytes(batch_for_restore(batch, offset))}],
        }
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 2000, "topic_data": [topic]}
        nodes = self.client._core.cluster

        async def send(deadline: float) -> int:
            leader = await nodes.leader(PLACE, deadline)
            response = await nodes.node(leader).call(PRODUCE, body, 3.0)
            return int(response.body["responses"][0]["partition_responses"][0]["error_code"])

        if not await self.client._ask(send, None):
            self.acknowledged = end

    async def move(self) -> None:
        """Move the partition again and again, until time is up."""
        while self.cluster.clock.now < self.cluster.end:
            with suppress(ClientError):
                ids = sorted(node.id for node in await self.admin.nodes())
                count = min(len(ids), self.rng.choice(self.copies))
                await self.admin.move_replicas({PLACE: self.rng.sample(ids, count)})
            await self.pause(self.rng.expovariate(1 / MOVE_EVERY_S))

    def check(self) -> None:
        """Check every replica of the settled cluster. :raises SimulationFailed: an offset lacks its record."""
        for name, member in self.cluster.members.items():
            replica = member.node and member.node.replicas.by_name.get(PLACE)
            if replica is None:
                continue
            end = replica.end.offset
            found: list[tuple[Offset, bytes]] = []
            offset = 0
            while data := b"".join(replica.read(offset, 1 << 20)):
                for at, header in walk(data):
                    found += [(record.offset, bytes(record.value or b"")) for record in read_records(data, at)]
                    offset = header.end_offset
            missing = {(each, b"%d" % each) for each in range(max(end, self.acknowledged))} - set(found)
            if missing or replica.records_end != end:
                raise SimulationFailed(f"seed {self.cluster.seed}: {name} ends at {end} and lacks {sorted(missing)}")


class RestoringWorld(WholeWorld):
    """The faults of a `WholeWorld`, with one topic that is restored and moved."""

    def __init__(self, seed: int, seconds: float = 8.0) -> None:
        super().__init__(seed, seconds)

    def _begin_users(self) -> None:
        self.restorer = Restorer(self, "restorer")
        self.restorer.begin(self.restorer.create(3))
        self.wait("there is a topic", lambda: not self.restorer.works)
        self.end = self.clock.now + self._seconds
        self.restorer.begin(self.restorer.restore())
        mover = Restorer(self, "mover")
        mover.begin(mover.move())

    def judge(self) -> None:
        super().judge()
        self.restorer.check()
