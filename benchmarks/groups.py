"""Consumer groups, measured: rebalances of 2, 20 and 200 members, a thousand groups, and the death of a coordinator.

    python benchmarks/groups.py [--runs 20] [--only rebalance|thousand|death]

Three nodes on this machine, raw protocol clients of this file's own, one connection each. A rebalance is timed from a
new member's JoinGroup to the last member's assignment; members hear of it with a heartbeat, so HEARTBEAT_S is part of
it. The death of a coordinator is timed from kill -9 to the moment when every member has committed at the next one.
"""

import argparse
import asyncio
import statistics
import struct
import time
from itertools import count
from typing import Any

from nebula import wire
from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient

HEARTBEAT_S = 0.25
"""Kafka's clients: 3 s. Short, so that it hides little of what the server does."""
TOPIC, PARTITIONS = "t", 12
SUBSCRIPTION = struct.pack(">hih", 0, 1, len(TOPIC)) + TOPIC.encode() + struct.pack(">i", 0)
SERIAL = count(1)


class Link:
    """One connection, one request at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    @classmethod
    async def open(cls, address: tuple[str, int]) -> Link:
        return cls(*await asyncio.wait_for(asyncio.open_connection(*address), 1))

    async def call(self, api: int, version: int, body: dict[str, Any], seconds: float = 60) -> dict[str, Any]:
        self._writer.write(b"".join(wire.encode_request(api, version, next(SERIAL), "bench", body)))
        size = struct.unpack(">i", await asyncio.wait_for(self._reader.readexactly(4), seconds))[0]
        frame = await self._reader.readexactly(size)
        return wire.decode_response(api, version, memoryview(frame))[1]

    def close(self) -> None:
        self._writer.close()


class Member:
    """A consumer of one group that reads nothing: what is measured is the group."""

    def __init__(self, cluster: WatchedCluster, group: str) -> None:
        self.cluster, self.group = cluster, group
        self.member_id, self.generation = "", -1
        self.assigned_at = self.committed_at = 0.0
        self.link: Link | None = None
        self.task: asyncio.Task[None] | None = None

    async def connect(self) -> None:
        """To the coordinator, whoever that is now."""
        for name in self.cluster.names * 1000:
            link = None
            try:
                link = await Link.open(self.cluster.client_address(name))
                found = await link.call(10, 3, {"key": self.group, "key_type": 0}, 5)
                link.close()
                if not found["error_code"]:
                    self.link = await Link.open((found["host"], found["port"]))
                    return
            except TimeoutError, OSError, asyncio.IncompleteReadError:
                if link is not None:
                    link.close()
            await asyncio.sleep(0.01)
        raise SystemExit("no coordinator found")

    async def call(self, api: int, version: int, **body: Any) -> dict[str, Any]:
        """Ask the coordinator; another one if it dies or is none any more."""
        while True:
            try:
                if self.link is None:
                    await self.connect()
                assert self.link is not None
                answer = await self.link.call(api, version, {"group_id": self.group, **body})
                code = answer.get("error_code", 0) or (
                    answer["topics"][0]["partitions"][0]["error_code"] if api == 8 else 0
                )
                if code not in (14, 15, 16):
                    return {**answer, "code": code}
            except TimeoutError, OSError, asyncio.IncompleteReadError:
                pass
            if self.link is not None:
                self.link.close()
            self.link = None
            await asyncio.sleep(0.01)

    async def join(self) -> None:
        """Until there is an assignment."""
        while True:
            body = {
                "session_timeout_ms": 30_000,
                "rebalance_timeout_ms": 60_000,
                "member_id": self.member_id,
                "protocol_type": "consumer",
                "protocols": [{"name": "range", "metadata": SUBSCRIPTION}],
            }
            joined = await self.call(11, 5, **body)
            self.member_id = joined["member_id"]
            if joined["code"]:
                self.member_id = "" if joined["code"] == 25 else self.member_id
                continue
            self.generation = joined["generation_id"]
            rows = [{"member_id": row["member_id"], "assignment": b"a" * 60} for row in joined["members"]]
            own = {"member_id": self.member_id, "generation_id": self.generation}
            synced = await self.call(14, 3, **own, assignments=rows)
            if not synced["code"]:
                self.assigned_at = time.monotonic()
                return

    async def live(self, commits: bool, every: float) -> None:
        """Heartbeats, commits if wanted, and joining again when told to."""
        while True:
            await asyncio.sleep(every)
            if (await self.call(12, 3, member_id=self.member_id, generation_id=self.generation))["code"]:
                await self.join()
            elif commits and not await self.commit():
                self.committed_at = time.monotonic()

    async def commit(self, partitions: int = 1) -> int:
        rows = [{"partition_index": p, "committed_offset": 7, "committed_metadata": ""} for p in range(partitions)]
        body = {
            "member_id": self.member_id,
            "generation_id_or_member_epoch": self.generation,
            "topics": [{"name": TOPIC, "partitions": rows}],
        }
        return int((await self.call(8, 7, **body))["code"])

    async def start(self, commits: bool = False, every: float = HEARTBEAT_S) -> Member:
        await self.join()
        self.task = asyncio.create_task(self.live(commits, every))
        return self

    async def stop(self) -> None:
        if self.task is not None:
            self.task.cancel()
            await asyncio.wait([self.task])
        if self.link is not None:
            self.link.close()


async def formed(cluster: WatchedCluster, group: str, size: int, **how: Any) -> list[Member]:
    """A group of so many, all in one generation."""
    members = [Member(cluster, group) for _ in range(size)]
    await asyncio.gather(*(member.start(**how) for member in members))
    while len({member.generation for member in members}) > 1:
        await asyncio.sleep(0.01)
    return members


async def rebalance(cluster: WatchedCluster, size: int, runs: int) -> None:
    """The last of `size` members joins and leaves again, several times."""
    group = f"rebalance{size}"
    began = time.monotonic()
    members = await formed(cluster, group, size - 1)
    print(f"{size:4d} members: {size - 1} joined together in {time.monotonic() - began:.2f} s", flush=True)
    seconds = []
    for _ in range(runs):
        generation = members[0].generation
        new, began = Member(cluster, group), time.monotonic()
        await new.start()
        while min(m.generation for m in members) <= generation or len({m.generation for m in [new, *members]}) > 1:
            await asyncio.sleep(0.002)
        seconds.append(max(member.assigned_at for member in [new, *members]) - began)
        last = new.generation
        await new.stop()
        leaving = Member(cluster, group)
        await leaving.call(13, 1, member_id=new.member_id)
        await leaving.stop()
        while min(m.generation for m in members) <= last or len({m.generation for m in members}) > 1:
            await asyncio.sleep(0.002)
    print(
        f"{size:4d} members: one more joins, {runs} runs: median {statistics.median(seconds):.3f} s,"
        f" worst {max(seconds):.3f} s, heartbeats every {HEARTBEAT_S} s",
        flush=True,
    )
    await asyncio.gather(*(member.stop() for member in members))


def resident_mb(cluster: WatchedCluster) -> list[float]:
    """Memory of each node."""
    return [cluster.rss_bytes(name) / (1 << 20) for name in cluster.names]


def busy_s(cluster: WatchedCluster) -> float:
    """Processor time of all nodes so far."""
    total = 0
    for process in cluster.processes.values():
        with open(f"/proc/{process.pid}/stat") as stat:
            fields = stat.read().rpartition(")")[2].split()
            total += int(fields[11]) + int(fields[12])
    return total / 100


async def thousand(cluster: WatchedCluster, number: int = 1000) -> None:
    """So many groups of one member each, which commit twelve partitions and then only send heartbeats."""
    before, began = resident_mb(cluster), time.monotonic()
    members = [Member(cluster, f"many{index}") for index in range(number)]

    async def begin(part: list[Member]) -> None:
        for member in part:
            await member.start(every=3.0)
            await member.commit(PARTITIONS)

    await asyncio.gather(*(begin(members[lane::50]) for lane in range(50)))
    print(
        f"{number} groups: joined, assigned and committed {PARTITIONS} partitions each in"
        f" {time.monotonic() - began:.1f} s, 50 at a time",
        flush=True,
    )
    after = resident_mb(cluster)
    print(
        f"{number} groups: memory of the nodes "
        f"{', '.join(f'{b:.0f} to {a:.0f} MB' for b, a in zip(before, after, strict=True))}"
    )
    busy, began = busy_s(cluster), time.monotonic()
    await asyncio.sleep(10)
    share = (busy_s(cluster) - busy) / (time.monotonic() - began)
    print(f"{number} groups, heartbeats every 3 s: {share * 100:.0f} % of one processor, all three nodes together")
    await asyncio.gather(*(member.stop() for member in members))


async def death(cluster: WatchedCluster, runs: int) -> None:
    """The coordinator of a group of three is killed, again and again."""
    members = await formed(cluster, "death", 3, commits=True, every=0.02)
    seconds = []
    for _ in range(runs):
        await asyncio.sleep(1)
        with cluster.any_client() as client:
            victim = cluster.node_of(client.call(10, 3, {"key": "death", "key_type": 0})["node_id"])
        generation, began = members[0].generation, time.monotonic()
        cluster.kill(victim)
        while min(member.committed_at for member in members) < began:
            await asyncio.sleep(0.002)
        seconds.append(max(member.committed_at for member in members) - began)
        if {member.generation for member in members} != {generation}:
            raise SystemExit("the group rebalanced: its next coordinator did not know it")
        await asyncio.to_thread(cluster.restart, victim)
    print(
        f"kill -9 of the coordinator, {runs} runs: all three members commit again after"
        f" {statistics.median(seconds):.3f} s (median), {max(seconds):.3f} s (worst)",
        flush=True,
    )
    await asyncio.gather(*(member.stop() for member in members))


def main() -> None:
    """Run and report."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--runs", type=int, default=20)
    options.add_argument("--only", choices=("rebalance", "thousand", "death"))
    given = options.parse_args()
    with WatchedCluster(3, settings={"GROUP_INITIAL_DELAY": "0", "PARTITIONS": str(PARTITIONS)}) as cluster:
        with WireClient(cluster.client_address("n1"), 30) as client:
            client.metadata([TOPIC])

        async def all_of_them() -> None:
            for size in (2, 20, 200):
                if given.only in (None, "rebalance"):
                    await rebalance(cluster, size, given.runs)
            if given.only in (None, "thousand"):
                await thousand(cluster)
            if given.only in (None, "death"):
                await death(cluster, given.runs)

        asyncio.run(all_of_them())


if __name__ == "__main__":
    main()
