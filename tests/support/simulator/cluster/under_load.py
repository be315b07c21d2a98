"""Worlds that check progress while the load continues, on links with a bandwidth and on unequal nodes.

The other worlds stop their users before they wait for the cluster to settle, so they cannot see work that ends only
when the traffic does. Nothing is broken here. So in each of these worlds, no node may fail a fitness check, and the
steady writer never waits longer than the world allows.
"""

import math
from collections.abc import Callable
from itertools import combinations

from twisted.internet.defer import gatherResults

from nebula.broker.process.counters import Histogram
from nebula.model import TopicPartition
from nebula.testing.storm.topics import OperatedTopic
from tests.support.apis import Api
from tests.support.simulator.cluster.member import NEVER, Member
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.settled import unsettled
from tests.support.simulator.cluster.users import User

BULK, HEALTHY, OFFSETS = "bulk", "healthy", "__consumer_offsets"
CHECK_EVERY_S = 0.1
RECORD_BYTES = 50_000
"""The size of a record of a bulk load."""
UNEQUAL_STEP_S = 10.0
"""The time for a reassignment, or for the return of a leader: `leader_return`, `BACK_FOR_S` and a few ticks."""
MAX_COMMIT_S = 0.08
MAX_SENT_PER_STORED = 1.1
MIN_UTILIZATION = 0.85
"""The share of the bottleneck's rate that a bulk load must reach."""


class LoadedScene(Scene):
    """A scene whose writer publishes at fixed intervals until the scene ends. A subclass implements `play`."""

    max_wait_s = 1.0
    """The longest time for which the steady writer may get no acknowledgement."""

    def __init__(self, seed: int, size: int = 3) -> None:
        super().__init__(seed, size)
        self._acknowledged = 0, 0.0
        """The number of acknowledgements, and when it was first seen."""

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: something did not hold."""
        with self:
            self.play()
        return self.trace.hexdigest()

    def play(self) -> None:
        raise NotImplementedError

    def create_bulk_topic(self, partitions: int) -> None:
        """Create the topic of `BulkWriter`, with n1 as its leader. The judge does not read it."""
        self.do(self.admin.create_topic(BULK, partitions, 3))
        self.do(self.admin.move_replicas({TopicPartition(BULK, each): [1, 2, 3] for each in range(partitions)}))
        self.wait("n1 leads", lambda: not unsettled(self) and self._leads_all("n1"), every=100)

    def _leads_all(self, name: str) -> bool:
        replicas = self.members[name].node.replicas.by_name
        return all(each.serving for tp, each in replicas.items() if tp.topic in (BULK, HEALTHY, "orders"))

    def begin_load(self, topic: OperatedTopic, interval_s: float) -> None:
        async def write() -> None:
            while self.clock.now < self.end:
                self.writer.publish(topic)
                await self.writer.pause(interval_s)

        self.writer.begin(write())
        self._acknowledged = self.acks, self.clock.now

    def wait_under_load(self, what: str, reached: Callable[[], object], seconds: float) -> None:
        """Like `wait`, and check meanwhile that the steady writer makes progress and that all nodes are fit."""
        deadline = self.clock.now + seconds
        while not reached():
            if self.clock.now > deadline:
                self.fail(f"not in {seconds:.0f} s while the load continues: {what}")
            self._check_progress()
            self.run_for(CHECK_EVERY_S)
        self.note(what)

    def _check_progress(self) -> None:
        if self.acks > self._acknowledged[0]:
            self._acknowledged = self.acks, self.clock.now
        elif self.clock.now > self._acknowledged[1] + self.max_wait_s:
            self.fail(f"the steady writer has had no acknowledgement for {self.max_wait_s:g} s")
        for member in self.members.values():
            for finding in member.node.fitness.findings() if member.node is not None else ():
                if not self.is_true_alarm(finding):
                    self.fail(f"a false alarm: {finding}")

    def is_true_alarm(self, finding: str) -> bool:
        """Whether a node's finding describes a fault that the scene has caused."""
        return False

    def require(self, holds: bool, text: str) -> None:
        if not holds:
            self.fail(text)
            self.run_for(CHECK_EVERY_S)

    def stop(self, member: Member) -> None:
        member.away_s = NEVER
        member.kill()


class BulkWriter(User):
    """Publishes large records as fast as its client accepts them."""

    longest_wait_s = 0.0

    async def keep_writing(self, topic: str, records: int, interval_s: float) -> None:
        """Publish so many records at a time until time is up. Each round waits for the previous one."""
        clock, value = self.cluster.clock, bytes(RECORD_BYTES)
        while (began := clock.now) < self.cluster.end:
            await gatherResults([self.client.publish(topic, None, value) for _ in range(records)], consumeErrors=True)
            self.longest_wait_s = max(self.longest_wait_s, clock.now - began)
            await self.pause(max(0.0, began + interval_s - clock.now))

    async def write(self, partitions: int, records: int) -> None:
        value = bytes(RECORD_BYTES)
        await gatherResults(
            [self.client.publish(BULK, None, value, partition=number % partitions) for number in range(records)],
            consumeErrors=True,
        )


class UnequalWorld(LoadedScene):
    """One node is farther away than the others, or has a slower disk. It becomes a voter and a partition's leader, and
    gets that leadership back after a restart."""

    max_wait_s = 3.0
    """Enough for the election after the leader is killed."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, size=4)

    def play(self) -> None:
        topic = self.create("orders", on=("n1", "n2", "n3"))
        slow = self.members["n4"]
        lag_s = self.rng.choice([0.03, 0.06, 0.2])
        if self.seed % 2:
            slow.machine.files.latency_s = lag_s / 2
        else:
            for name in "n1", "n2", "n3":
                self.network.set_link(self.members[name].machine.address, slow.machine.address, rtt_s=lag_s)
        self.note(f"n4 has {'a slower disk' if self.seed % 2 else 'a longer distance'}, and lags by {lag_s} s")
        self.begin_load(topic, interval_s=0.015)

        def has_arrived() -> bool:
            return self.leads(topic, voters=3) == "n4" and not self.moves(topic)

        self.move(topic, "n4", "n2", "n3")
        self.wait_under_load("the partition has moved to n4", has_arrived, UNEQUAL_STEP_S)
        self.stop(slow)
        self.wait_under_load("another node leads", lambda: self.leads(topic), UNEQUAL_STEP_S)
        slow.start()
        self.wait_under_load("n4 leads again", has_arrived, UNEQUAL_STEP_S)


class ThinLinkWorld(LoadedScene):
    """A node catches up over healthy links whose queues hold many seconds. Each byte crosses them once."""

    def play(self) -> None:
        partitions, bytes_per_s = self.rng.choice([2, 6]), self.rng.choice([200_000, 400_000])
        records = 16 * bytes_per_s // RECORD_BYTES
        topic = self.create("orders", on=("n1", "n2", "n3"))
        self.create_bulk_topic(partitions)
        behind = self.members["n3"]
        self.stop(behind)
        self.do(BulkWriter(self, "bulk").write(partitions, records))
        self.run_for(2.0)  # until the leader has noticed that its appends were lost with the connection
        for name in "n1", "n2":
            self.network.set_link(self.members[name].machine.address, behind.machine.address, 0.02, bytes_per_s)
        self.begin_load(topic, interval_s=0.3)
        behind.start()

        def has_caught_up() -> bool:
            ends = [each.end.offset for tp, each in behind.node.replicas.by_name.items() if tp.topic == BULK]
            return sum(ends) == sum(self.leader(BULK, each).end.offset for each in range(partitions))

        stored = records * RECORD_BYTES
        self.wait_under_load("n3 has caught up", has_caught_up, 5 + stored / bytes_per_s / MIN_UTILIZATION)
        done_at = self.clock.now
        self.wait_under_load("the queues are empty", lambda: self.clock.now > done_at + 3, 5)
        sent = sum(link.sent_bytes for (_, to), link in self.network.links.items() if to == behind.machine.address)
        self.require(sent < MAX_SENT_PER_STORED * stored, f"{sent:,} bytes were sent for {stored:,} that are stored")


class BulkLoadWorld(LoadedScene):
    """Producers send faster than the links between the nodes replicate, or than the disks write. Only they slow down,
    and no leadership moves."""

    producers, partitions, bytes_per_s, seconds = 3, 6, 2_500_000, 10
    """A request of the Python client has up to 1 MiB, and takes 0.4 s at this rate."""

    def play(self) -> None:
        topic = self.create("orders", on=("n1", "n2", "n3"))
        self.create_bulk_topic(self.partitions)
        self.do(self.admin.reset_group("light", BULK, 0, [0]))
        for nodes in [1], [1, 2, 3]:  # n1 becomes the coordinator
            self.do(self.admin.move_replicas({TopicPartition(OFFSETS, 0): nodes}))
            self.run_for(1.0)
            self.wait("the offsets have moved", lambda: not unsettled(self), every=100)
        machines = [member.machine for member in self.members.values()]
        if self.seed % 2:
            for machine in machines:
                machine.files.bytes_per_s = self.bytes_per_s
        else:
            for one, other in combinations(machines, 2):
                self.network.set_link(one.address, other.address, 0.002, self.bytes_per_s)
        self.note(f"the bottleneck is the {'disks' if self.seed % 2 else 'links'}")
        self.begin_load(topic, interval_s=0.1)
        terms = self._terms()
        records = self.seconds * self.bytes_per_s // RECORD_BYTES // self.producers
        writers = [BulkWriter(self, f"bulk{number}") for number in range(self.producers)]
        for writer in writers:
            writer.begin(writer.write(self.partitions, records))
        began = self.clock.now
        self.wait_under_load("the load is steady", lambda: self.clock.now > began + 7, 8)
        found = self.members["n1"].node.getServiceNamed("load").bottleneck()
        self.require(found == ("disk" if self.seed % 2 else "network"), f"n1 is saturated by {found}")
        if not self.seed % 2:
            self._commit_offsets()
        limit_s = began + self.seconds / MIN_UTILIZATION - self.clock.now
        self.wait_under_load("the bulk load has ended", lambda: not any(each.works for each in writers), limit_s)
        self.require(self._terms() == terms, "the bulk load has caused an election")
        stored = sum(self.leader(BULK, each).end.offset for each in range(self.partitions))
        self.require(stored == records * self.producers, f"{stored} records are stored")

    def _commit_offsets(self) -> None:
        """Check that offset commits do not wait in the queues of the links."""
        timings = self.members["n1"].node.server.timings
        timing = timings[Api.OffsetCommit] = Histogram()
        for offset in range(6):
            self.do(self.admin.reset_group("light", BULK, offset, [0]))
        mean_s = timing.total_s / sum(timing.counts)
        self.require(mean_s < MAX_COMMIT_S, f"offset commits have taken {mean_s:.2f} s")

    def _terms(self) -> dict[str, int]:
        node = self.members["n1"].node
        assert node is not None
        return {replica.name: replica.term for replica in node.replicas.groups.values()}


class SlowFollowerWorld(LoadedScene):
    """Producers overload a partition whose quorum needs a slow follower. Another topic has the same leader, and a heavy
    producer of its own, which must keep its rate."""

    slow_bytes_per_s, healthy_bytes_per_s, seconds = 400_000, 2_000_000, 8

    def play(self) -> None:
        topic = self.create("orders", on=("n1", "n2"))
        is_strict = self.seed % 4 >= 2
        for name, nodes in (BULK, [1, 2, 3] if is_strict else [1, 3]), (HEALTHY, [1, 2, 3] if is_strict else [1, 2]):
            configs = {"min.insync.replicas": "3"} if is_strict and name == BULK else {}
            self.do(self.admin.create_topic(name, 1, len(nodes), configs))
            self.do(self.admin.move_replicas({TopicPartition(name, 0): nodes}))
        self.wait("n1 leads", lambda: not unsettled(self) and self._leads_all("n1"), every=100)
        leader, slow = self.members["n1"].machine, self.members["n3"].machine
        if self.seed % 2 or is_strict:
            slow.files.bytes_per_s = self.slow_bytes_per_s * (8 if is_strict else 1)
        else:
            self.network.set_link(leader.address, slow.address, 0.002, self.slow_bytes_per_s)
        self.begin_load(topic, interval_s=0.1)
        self.end = self.clock.now + self.seconds
        healthy, loaders = BulkWriter(self, "healthy"), [BulkWriter(self, f"bulk{number}") for number in range(3)]
        loads = [([healthy], HEALTHY, 4 * RECORD_BYTES / self.healthy_bytes_per_s), (loaders, BULK, 0.0)]
        for writers, name, interval_s in loads if self.seed % 8 >= 4 else reversed(loads):
            for writer in writers:
                writer.begin(writer.keep_writing(name, 4, interval_s))
            self.run_for(2.0)
        began, before = self.clock.now, {name: self.leader(name).high_watermark for name in (BULK, HEALTHY)}
        self.wait_under_load("the load has ended", lambda: self.clock.now > self.end, self.seconds)
        # So slow a disk gets one batch at a time, which the journal takes. It then writes each byte twice.
        bulk_share = MIN_UTILIZATION / 2 if self._has_slowest_disk else 0.5
        for name, wanted in (HEALTHY, 0.9 * self.healthy_bytes_per_s), (BULK, bulk_share * self.slow_bytes_per_s):
            rate = (self.leader(name).high_watermark - before[name]) * RECORD_BYTES / (self.clock.now - began)
            self.note(f"{name} has taken {rate:,.0f} bytes/s")
            self.require(rate >= wanted, f"{name} has taken {rate:,.0f} bytes/s")
        self.require(healthy.longest_wait_s < 1, f"the healthy topic has waited for {healthy.longest_wait_s:.1f} s")
        slow.files.bytes_per_s = math.inf

    @property
    def _has_slowest_disk(self) -> bool:
        return self.members["n3"].machine.files.bytes_per_s == self.slow_bytes_per_s

    def is_true_alarm(self, finding: str) -> bool:
        return self._has_slowest_disk and finding.startswith("The disk of n3 is slow")


class SlowMajorityWorld(LoadedScene):
    """The disks of two nodes of three, or of all, take seconds for a sync. Writes are slow and never stop, also if a
    partition needs an election meanwhile."""

    def play(self) -> None:
        topic = self.create("orders", on=("n1", "n2", "n3"))
        sync_s = (2.0, 1.0, 0.6)[self.seed // 6 % 3]
        slow = (("n1", "n2"), ("n2", "n3"), ("n1", "n2", "n3"))[self.seed // 2 % 3]
        self.begin_load(topic, interval_s=0.3)
        self.run_for(self.rng.uniform(1, 2))
        for name in slow:
            self.members[name].machine.files.latency_s = sync_s
        self.note(f"# each sync of {slow} takes {sync_s} s")
        self._require_commits(topic, 4, 5 * sync_s)
        leader = self.leader_of(topic)
        if self.seed % 2:
            self.stop(leader)
        else:
            leader.node.replicas.by_name[TopicPartition("orders", 0)].step_down()
        self.note(f"# {leader.name} leads no more")
        self._require_commits(topic, 1, 10 + 20 * sync_s)
        self.note("# again")
        self._require_commits(topic, 4, 10 + 5 * sync_s)
        for member in self.members.values():
            member.machine.files.latency_s = 0.0
        if self.seed % 2:
            leader.start()

    def _require_commits(self, topic: OperatedTopic, count: int, seconds: float) -> None:
        def committed() -> int:
            leader = self.leader(topic.name)
            return leader.high_watermark if leader is not None and leader.serving else -1

        for _ in range(count):
            before = max(each.high_watermark for name in self.members if (each := self.replica(name, topic)))
            self.wait("records are committed", lambda: committed() > before, seconds, every=20)
