"""The source of a simulated cluster's mirror: a cluster of one node, and the client and the operator on each side."""

import copy
import json
import random
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import count
from typing import Any

from nebula.broker.settings import NodeSettings
from nebula.client.core.membership.commits import CommittedOffset, NonMemberCoordinator, commit
from nebula.client.deferred import Client
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from tests.support.simulator.cluster.cluster import PORT, SimulatedCluster
from tests.support.simulator.cluster.files import SimulatedFiles
from tests.support.simulator.cluster.machine import Machine
from tests.support.simulator.cluster.member import DATA, NEVER, Member
from tests.support.simulator.cluster.users import User

ADDRESS = "127.0.2.1"
BOOTSTRAP = f"{ADDRESS}:{PORT + 2000}"
NAME = "old"
PATIENCE_S = 60.0
REPORTED = ("{place} of mirror", "{place}: {count} offsets expired")
"""The errors that a mirror logs about its source."""


class Source(Member):
    """The source's node. It runs only when it is told to."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        settings = NodeSettings(
            node="n1",
            host=ADDRESS,
            port=PORT,
            data_dir=DATA,
            offsets_partitions=1,
            group_initial_delay=0.0,
            retention_check=1.0,
            auto_create=False,
        )
        machine = Machine(cluster.network, ADDRESS, random.Random(cluster.rng.random()))
        super().__init__(cluster, "the source", machine, settings)
        self.away_s = NEVER

    @contextmanager
    def named(self) -> Iterator[None]:
        """Give the cluster's nodes a sources file with this source."""
        with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
            file.write(f'[{NAME}]\nbrokers = "{BOOTSTRAP}"\n')
            file.flush()
            for member in self.cluster.members.values():
                member.settings = replace(member.settings, sources_file=file.name)
            yield

    def disk_image(self) -> SimulatedFiles:
        """Kill the node, copy its disk, and start it again."""
        self.kill()
        image = copy.deepcopy(self.machine.files, {id(self.machine): self.machine})
        self.start()
        return image

    def restore(self, image: SimulatedFiles) -> None:
        """Start again from a disk image.
        All that was written since is lost, and the leader epochs since then are used again."""
        self.kill()
        self.machine.files = copy.deepcopy(image, {id(self.machine): self.machine})
        self.start()

    def epochs(self) -> dict[TopicPartition, int]:
        """The leader epoch of each partition; 0 while it has no leader."""
        return {place: each.term * each.serving for place, each in self.node.replicas.by_name.items()}

    def cut_off(self, is_cut: bool) -> None:
        """Cut the links to the mirror's nodes, or mend them."""
        there = [member.machine.address for member in self.cluster.members.values()]
        cuts = {pair for each in there for pair in ((ADDRESS, each), (each, ADDRESS))}
        (self.cluster.network.cuts.update if is_cut else self.cluster.network.cuts.difference_update)(cuts)


class Side(User):
    """A client of the source, or of the mirror."""

    def __init__(self, cluster: SimulatedCluster, name: str, bootstrap: str) -> None:
        super().__init__(cluster, name)
        self._bootstrap = bootstrap
        self._jobs = count()
        self.client = self.connect()

    def connect(self, **settings: Any) -> Client:
        return Client(self.process.reactor, self._bootstrap, client_id=self.name, timeout=PATIENCE_S, **settings)

    async def commit(self, group: str, place: TopicPartition, offset: int) -> None:
        """Commit as a consumer that assigns its partitions itself."""
        nodes = self.client._core.cluster
        coordinator, offsets = NonMemberCoordinator(nodes, group), {place: CommittedOffset(offset)}
        await self.client._ask(
            lambda deadline: nodes.retried("committing", lambda: commit(coordinator, offsets, deadline), deadline), None
        )

    async def transact(self, topic: str, records: list[tuple[str, str | None]], commits: bool = True) -> None:
        """Write one transaction into a topic's first partition."""
        writer = self.connect(transactional_id=self.name)
        with suppress(KeyError):
            async with writer.transaction():
                for key, value in records:
                    await writer.publish(topic, key, value, partition=0)
                if not commits:
                    raise KeyError
        await writer.close()

    async def records(self, topic: str) -> dict[tuple[int, int], tuple[Any, ...]]:
        """The committed records, by partition and offset."""
        reader = await self.client.consume(topic, until_end=True)
        return {(each.partition, each.offset): (each.key, each.value, each.timestamp) async for each in reader}

    async def order(self, order: str, **fields: Any) -> None:
        """Send one of the orders of `nebula mirror` to some node."""
        node = self.rng.choice(await self.client.nodes())
        await self.client.order(node.id, f"mirror-{order}", json.dumps({"name": NAME, **fields}), timeout=10.0)

    async def status(self) -> dict[str, Any]:
        """The mirror's status, from a node that knows it."""
        while not (found := (await self.client.report("mirrors")).get("mirrors")):
            await self.pause(0.1)
        return found[0]

    async def promote(self, seconds: float, *accept: str) -> dict[str, Any]:
        """Request the promotion for so long, and return the last status."""
        until = self.cluster.clock.now + seconds
        while True:
            with suppress(ClientError):
                await self.order("promote", accept=accept, again=True)
                await self.pause(0.5)
                status = await self.status()
                if status["state"] == "promoted" or self.cluster.clock.now > until:
                    return status
            await self.pause(0.1)

    async def verify(self, *accept: str, records: bool = False) -> dict[str, Any]:
        """The result of a verification, or its error."""
        request = json.dumps({"name": NAME, "job": next(self._jobs), "accept": accept, "records": records})
        while True:
            report = await self.client.report(f"mirror/verify/{request}")
            if result := report.get("error") or report["verification"]:
                return result
