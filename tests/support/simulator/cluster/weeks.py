"""Weeks in the life of a cluster with each kind of retention. All clocks jump forward together, days at a time.

Between the jumps, records arrive with current or old timestamps, groups read or are deleted, and nodes fail.
A model of arrivals and positions gives these invariants, which are checked after each step:

1. A topic without a config loses nothing, whoever has read it.
2. With `nebula.retention.consumed`, a record is deleted only when it has the minimum age, and every group of its topic
   has passed it. A topic without a group loses nothing.
3. With a limit, a record is deleted only when it is beyond it. A group that reads the topic delays that by a week.
4. Such a record is gone by the deadline of docs/erasure.md, also in a compacted topic whose other keys are updated.
5. No group loses its offsets.

At the end, all records that the groups have passed must be gone from the topics of invariant 2.
"""

from dataclasses import replace

from nebula.model import TopicPartition
from tests.support.simulator.cluster.machine import EPOCH_S
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.settled import unsettled

DAY_S = 86_400
WEEK_S = 7 * DAY_S
ORDERS = TopicPartition("orders", 0), TopicPartition("orders", 1)
LIMIT_S = 3 * DAY_S
DEADLINE_S = 3 * LIMIT_S + WEEK_S
"""The formula of docs/erasure.md, without the seconds of the checks."""
CONFIGS = {
    "orders": {"nebula.retention.consumed": WEEK_S * 1000},
    "jobs": {"nebula.retention.consumed": True},
    "unread": {"nebula.retention.consumed": True},
    "history": {},
    "limited": {"retention.ms": LIMIT_S * 1000},
    "table": {"retention.ms": LIMIT_S * 1000, "cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": 0.01},
}
JOBS, UNREAD, HISTORY, LIMITED, TABLE = (TopicPartition(name, 0) for name in list(CONFIGS)[1:])
PARTITIONS = *ORDERS, JOBS, UNREAD, HISTORY, LIMITED, TABLE
SETTLE_S = 3.0
"""Seconds in which the nodes agree on the time, and make a retention check and a sweep."""


class Weeks(Scene):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        for member in self.members.values():
            member.settings = replace(member.settings, offsets_retention_check=1.0)
        self.arrivals: dict[TopicPartition, list[float]] = {tp: [] for tp in PARTITIONS}
        self.positions: dict[str, dict[TopicPartition, int]] = {}
        """The offsets of the consumer groups of "orders"."""
        self.stuck_at, self.stuck_s = 0, 0.0
        """The offset of the group of "limited", and the time of its latest commit there."""
        self.rebuilt_s = 0.0
        self.finished_jobs: set[int] = set()
        self.allowed = dict.fromkeys(PARTITIONS, 0)
        """The highest log start that the invariants have allowed so far."""

    @property
    def now_s(self) -> float:
        return EPOCH_S + self.clock.now + self.clock.skipped_s

    def live(self, steps: int) -> None:
        for name, configs in CONFIGS.items():
            self.do(self.admin.create_topic(name, sum(tp.topic == name for tp in PARTITIONS), 3, configs=configs))
        self.work(0)
        actions = [self.arrive, self.read, self.jump] * 3 + [self.work, self.delete_group, self.fail_a_node]
        for action in (self.arrive, *self.rng.choices(actions, k=steps)):
            self.note(action.__name__)
            action()
            self.check()
        self.finish()

    # ── what happens ────────────────────────────────────────────────────────────────────────────────────────────────

    def arrive(self) -> None:
        for tp in PARTITIONS:
            arrival_s, age_s = self.now_s, self.rng.choice((0, 30 * DAY_S))
            stamp_ms = int((arrival_s - age_s) * 1000)
            key = "updated" if self.arrivals[tp] else "first"
            (stored,) = self.do(self.admin.publish(tp.topic, key, b"v", partition=tp.partition, timestamp_ms=stamp_ms))
            self.arrivals[tp] += [arrival_s] * (stored["offset"] + 1 - len(self.arrivals[tp]))

    def read(self) -> None:
        tp = self.rng.choice(ORDERS)
        self.commit(self.rng.choice("ab"), tp, self.rng.choice((len(self.arrivals[tp]), self.log_starts()[tp])))
        self.do(self.admin.reset_group("stuck", HISTORY.topic, "latest"))
        if self.rng.random() < 0.7:  # otherwise the group seems to have moved to the other topic
            self.stuck_at, self.stuck_s = self.log_starts()[LIMITED], self.now_s
            self.do(self.admin.reset_group("stuck", LIMITED.topic, self.stuck_at))

    def commit(self, group: str, tp: TopicPartition, offset: int) -> None:
        self.do(self.admin.reset_group(group, tp.topic, offset, [tp.partition]))
        (self.positions[group],) = self.do(self.admin.group_offsets(group))

    def work(self, count: int = 2) -> None:
        """A worker of the queue finishes some jobs, and stops."""

        async def run() -> None:
            async with await self.admin.consume(JOBS.topic, group="workers", protocol="share") as jobs:
                left, until = count, self.clock.now + 4  # a new leader first waits 2 s for the holders of locks
                while self.clock.now < until:
                    for job in await jobs.poll(timeout=0.2):
                        if (left := left - 1) < 0:
                            jobs.release(job, delay=5)
                        else:
                            self.finished_jobs.add(job.offset)
                await jobs.commit()

        self.do(run())

    def delete_group(self) -> None:
        if self.positions:
            group = self.rng.choice(sorted(self.positions))
            del self.positions[group]
            self.do(self.admin.delete_group(group))

    def fail_a_node(self) -> None:
        member = self.rng.choice(list(self.members.values()))
        (fault := self.rng.choice((member.kill, member.cut_power, member.wipe, member.restart)))()
        self.rebuilt_s = self.now_s if fault == member.wipe else self.rebuilt_s
        self.run_for(SETTLE_S)
        self.heal()

    def heal(self) -> None:
        """Wait until all nodes are back. The clocks stay ahead."""
        self.wait("the cluster is whole", lambda: not unsettled(self), every=10)

    def jump(self, days: float = 0) -> None:
        self.clock.skipped_s += (days or self.rng.choice((1.3, 4.1, 9.2))) * DAY_S
        nodes = [member.node for member in self.members.values() if member.node is not None]
        self.wait("the nodes agree", lambda: all(node.wall_ms() / 1000 > self.now_s - 5 for node in nodes), every=50)
        self.run_for(SETTLE_S)

    # ── what must hold ──────────────────────────────────────────────────────────────────────────────────────────────

    def log_starts(self) -> dict[TopicPartition, int]:
        nodes = [member.node for member in self.members.values() if member.node is not None]
        return {
            tp: max(node.replicas.by_name[tp].log_start for node in nodes if tp in node.replicas.by_name)
            for tp in PARTITIONS
        }

    def count_older(self, tp: TopicPartition, age_s: float) -> int:
        return sum(arrival_s < self.now_s - age_s for arrival_s in self.arrivals[tp])

    def deletable(self) -> dict[TopicPartition, int]:
        """The log starts that invariants 1 to 3 allow now."""
        found = dict.fromkeys(PARTITIONS, 0)
        for tp in ORDERS:
            passed = min((each.get(tp, 0) for each in self.positions.values()), default=0)
            found[tp] = min(passed, self.count_older(tp, WEEK_S))
        found[JOBS] = min({*range(len(self.arrivals[JOBS]) + 1)} - self.finished_jobs)
        found[LIMITED], found[TABLE] = (self.count_older(tp, LIMIT_S) for tp in (LIMITED, TABLE))
        if self.stuck_s > self.now_s - WEEK_S:
            found[LIMITED] = min(found[LIMITED], max(self.stuck_at, self.count_older(LIMITED, LIMIT_S + WEEK_S)))
        return found

    def check(self) -> None:
        starts = self.log_starts()
        for tp, offset in self.deletable().items():
            self.allowed[tp] = max(self.allowed[tp], offset)
            if starts[tp] > self.allowed[tp]:
                self.fail(f"{tp} begins at {starts[tp]}, but only the records before {self.allowed[tp]} may be deleted")
        for tp, deadline_s in (LIMITED, DEADLINE_S), (TABLE, DEADLINE_S - WEEK_S):
            if self.rebuilt_s < self.now_s - deadline_s:
                overdue = self.count_older(tp, deadline_s)
                self.wait(f"{tp} is erased up to {overdue}", lambda: self.log_starts()[tp] >= overdue, 5, every=50)
        if self.positions and (lost := self.positions.keys() - {each.name for each in self.do(self.admin.groups())[0]}):
            self.fail(f"the groups {lost} have lost their offsets")
        self._count()

    def finish(self) -> None:
        self.heal()
        self.arrive()
        for group in sorted({"a", *self.positions}):
            for tp in ORDERS:
                self.commit(group, tp, len(self.arrivals[tp]))
        self.jump(1)
        self.work(len(self.arrivals[JOBS]))
        for _ in range(2):  # the newest replica may count from its copy
            self.jump(8)
            self.check()
        ends = {tp: len(self.arrivals[tp]) * (tp not in (UNREAD, HISTORY)) for tp in PARTITIONS}
        self.wait("finished records are deleted", lambda: self.log_starts() == ends, 10, every=50)
