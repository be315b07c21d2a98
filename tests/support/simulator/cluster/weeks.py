"""Weeks in the life of a cluster whose retention nobody has set. All clocks jump forward together, days at a time.

Between the jumps, records arrive with current or old timestamps, groups read or are deleted, and nodes fail.
A model of arrivals and positions gives these invariants, which are checked on all replicas after each step:

1. A record is deleted only when a week has passed since its arrival, and every group of its topic has finished it.
2. A topic without a group, and a dead letter topic, lose nothing.
3. A group loses its offsets only after a week without use, and only when its topic was empty.

At the end, all that is old and finished must be gone, and each topic that is kept must be reported.
"""

from dataclasses import replace

from nebula.model import TopicPartition
from tests.support.simulator.cluster.machine import EPOCH_S
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.settled import unsettled

DAY_S = 86_400
WEEK_S = 7 * DAY_S
ORDERS = TopicPartition("orders", 0), TopicPartition("orders", 1)
JOBS, UNREAD, LETTERS = (TopicPartition(name, 0) for name in ("jobs", "unread", "orders-dead"))
PARTITIONS = *ORDERS, JOBS, UNREAD, LETTERS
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
        self.used_s: dict[str, float] = {}
        self.finished_jobs: set[int] = set()
        self.allowed = dict.fromkeys(PARTITIONS, 0)
        """The highest log start that the invariants have allowed so far."""

    @property
    def now_s(self) -> float:
        return EPOCH_S + self.clock.now + self.clock.skipped_s

    def live(self, steps: int) -> None:
        for name in {tp.topic: None for tp in PARTITIONS}:
            self.do(self.admin.create_topic(name, sum(tp.topic == name for tp in PARTITIONS), 3))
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
            (stored,) = self.do(self.admin.publish(tp.topic, None, b"v", partition=tp.partition, timestamp_ms=stamp_ms))
            self.arrivals[tp] += [arrival_s] * (stored["offset"] + 1 - len(self.arrivals[tp]))

    def read(self) -> None:
        tp = self.rng.choice(ORDERS)
        self.commit(self.rng.choice("ab"), tp, self.rng.choice((len(self.arrivals[tp]), self.log_starts()[tp])))
        self.do(self.admin.reset_group("viewer", LETTERS.topic, "latest"))

    def commit(self, group: str, tp: TopicPartition, offset: int) -> None:
        self.used_s[group] = self.now_s
        self.do(self.admin.reset_group(group, tp.topic, offset, [tp.partition]))
        (self.positions[group],) = self.do(self.admin.group_offsets(group))

    def work(self, count: int = 2) -> None:
        """A worker of the queue finishes some jobs, and stops."""

        async def run() -> None:
            async with await self.admin.consume(JOBS.topic, group="workers", protocol="share") as jobs:
                left, until = count, self.clock.now + 2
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
        self.rng.choice((member.kill, member.cut_power, member.wipe, member.restart))()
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

    def check(self) -> None:
        listed = {each.name for each in self.do(self.admin.groups())[0]} if self.positions else set()
        starts = self.log_starts()
        finished = {tp: min((each.get(tp, 0) for each in self.positions.values()), default=0) for tp in ORDERS}
        finished[JOBS] = min({*range(len(self.arrivals[JOBS]) + 1)} - self.finished_jobs)
        for tp in PARTITIONS:
            old = sum(arrival_s < self.now_s - WEEK_S for arrival_s in self.arrivals[tp])
            self.allowed[tp] = max(self.allowed[tp], min(old, finished.get(tp, 0)))
            if starts[tp] > self.allowed[tp]:
                self.fail(f"{tp} begins at {starts[tp]}; {old} records are old, and {finished.get(tp, 0)} finished")
        for group in sorted(self.positions.keys() - listed):
            del self.positions[group]
            if self.used_s[group] > self.now_s - WEEK_S or any(starts[tp] < len(self.arrivals[tp]) for tp in ORDERS):
                self.fail(f"the group {group} has lost its offsets")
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
        ends = {tp: len(self.arrivals[tp]) * (tp not in (UNREAD, LETTERS)) for tp in PARTITIONS}
        self.wait("finished records are deleted", lambda: self.log_starts() == ends, 10, every=50)
        self.wait("the kept topics are reported", lambda: self.reported() == {UNREAD[0], LETTERS[0]}, 10, every=50)

    def reported(self) -> set[str]:
        problems = (each for member in self.members.values() for each in member.node.health_checks.all())
        return {each["about"] for each in problems if each["kind"] == "retention"}
