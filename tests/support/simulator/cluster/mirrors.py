"""A world with a mirror whose source loses its tail, compacts, deletes records and rewinds groups,
while the mirror's nodes fail.

- A promotion that succeeds is never wrong: both clusters have the same offsets, records and group offsets.
- A group that has moved to the mirror keeps its offset.
- A promotion succeeds unless the source has lost something, and never hides a loss.
- A verification of the records passes if and only if they are equal.
"""

from collections import Counter
from collections.abc import Awaitable
from contextlib import suppress
from itertools import count
from typing import Any

from nebula.broker.mirrors.comparison import ACCEPTABLE
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.mirror_source import BOOTSTRAP, REPORTED, Side, Source
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.world import WholeWorld

TABLE = {"cleanup.policy": "compact", "segment.bytes": "1024", "min.cleanable.dirty.ratio": "0.01"}
EVENTS = TopicPartition("events", 0)
GROUPS = ("billing", "shipping")
MOVED = "moved"
"""The group whose consumer leaves the source early, and commits in the mirror."""
PROMOTING_S = 25.0
FAULTS_AFTER_S = 8.0
"""The mirror's faults go on for so long after the source's clients have stopped, so that they meet the promotion."""


class WithSource(SimulatedCluster):
    """A cluster that expects the errors which mirrors log."""

    def _observe(self, event: dict[str, Any]) -> None:
        if not str(event.get("log_format")).startswith(REPORTED):
            super()._observe(event)


class MirrorScene(WithSource, Scene):
    """A `Scene` with a source. `old` and `new` are clients of the two clusters."""

    def __init__(self, size: int = 1, seed: int = 1) -> None:
        super().__init__(seed, size)
        self.source = Source(self)

    def __enter__(self) -> MirrorScene:
        self._running.enter_context(self.source.named())
        super().__enter__()
        self.source.start()
        self.old, self.new = Side(self, "old", BOOTSTRAP), Side(self, "new", self.bootstrap)
        return self

    def get(self, asked: Awaitable[Any]) -> Any:
        return self.do(asked)[0]

    def restart_mirror(self, *meanwhile: Awaitable[Any]) -> None:
        """Kill the mirror's nodes, do something, and start them again."""
        for member in self.members.values():
            member.machine.kill()
            member.node = None
        self.do(*meanwhile)
        for member in self.members.values():
            member.start()


class MirrorWorld(WithSource, WholeWorld):
    """One seed's world."""

    def __init__(self, seed: int, seconds: float = 16.0) -> None:
        super().__init__(seed, seconds)
        self.source = Source(self)
        self.seen: Counter[str] = Counter()
        self._values = count()
        self._loses_tail = self.rng.random() < 0.5
        self._reuses_epochs = self._loses_tail and self.rng.random() < 0.3
        """Then nothing but the records shows a divergence, so the source does not compact them."""
        self._moved_to: int | None = None
        """Whether the promotion was requested before the mirror's cluster had recovered from its faults."""

    def run(self) -> str:
        with self.source.named():
            return super().run()

    def _begin_users(self) -> None:
        self.source.start()
        self.old, self.new = Side(self, "old", BOOTSTRAP), Side(self, "new", self.bootstrap)
        self.old.begin(self._prepare())
        self.wait("the mirror is created", lambda: not self.old.works)
        self._quiet_at = self.clock.now + self._seconds
        self.end = self._quiet_at + FAULTS_AFTER_S
        self.old.begin(self._use_source())
        self.new.begin(self._use_mirror())

    async def _prepare(self) -> None:
        await self.old.client.create_topic("events", 2, 1)
        await self.old.client.create_topic("table", 1, 1, {} if self._reuses_epochs else TABLE)
        await self._publish()
        await self.old.commit(MOVED, EVENTS, 0)
        await self._take_image()
        await self.new.order("create")

    async def _use_source(self) -> None:
        actions = [self._publish, self._publish, self._transact, self._transact, self._commit, self._commit]
        actions += [self._take_image, self._cut_off, self._trim] + [self._lose_tail] * self._loses_tail
        while self.clock.now < self._quiet_at:
            action = self.rng.choice(actions)
            self.note(f"source: {action.__name__}")
            await action()
            await self.old.pause(self.rng.expovariate(1 / 0.3))
        self.source.cut_off(False)

    def _rows(self) -> list[tuple[str, str]]:
        return [(f"k{self.rng.randrange(4)}", f"{next(self._values):0200}") for _ in range(self.rng.choice([1, 2, 5]))]

    async def _publish(self) -> None:
        for topic in ("events", "table"):
            await self.old.client.publish_many(topic, self._rows())

    async def _transact(self) -> None:
        rows = [(key, value if self.rng.random() < 0.8 else None) for key, value in self._rows()]
        await self.old.transact(self.rng.choice(["events", "table"]), rows, commits=self.rng.random() < 0.7)

    async def _commit(self) -> None:
        """Move a group forward or back."""
        number = self.rng.randrange(2)
        start, end = (await self.old.client.offsets("events"))[number]
        await self.old.commit(self.rng.choice(GROUPS), TopicPartition("events", number), self.rng.randint(start, end))

    async def _trim(self) -> None:
        await self.old.client.delete_records(
            "events", 1, self.rng.randint(*(await self.old.client.offsets("events"))[1])
        )
        self.seen["trims"] += 1

    async def _cut_off(self) -> None:
        self.source.cut_off(True)
        self.clock.later(self.rng.uniform(0.5, 6.0), lambda: self.source.cut_off(False))

    async def _take_image(self) -> None:
        self._image = self.source.disk_image()
        await self._reconnect()

    async def _lose_tail(self) -> None:
        """As after an unclean election, the next records get a higher epoch, unless this source reuses epochs."""
        before = self.source.epochs()
        self.source.restore(self._image)
        await self._reconnect()
        while not self._reuses_epochs and any(
            now <= before.get(place, 0) for place, now in self.source.epochs().items()
        ):
            self.source.kill()
            self.source.start()
            await self._reconnect()
        self.seen["lost tails"] += 1

    async def _reconnect(self) -> None:
        """Wait for the source's leaders, and replace its client,
        whose producer id and epochs the source may have lost."""
        while not (self.source.node.view.caught_up and self.source.epochs() and all(self.source.epochs().values())):
            await self.old.pause(0.05)
        await self.old.client.close()
        self.old.client = self.old.connect()

    async def _use_mirror(self) -> None:
        """Move a group here, and request the promotion when the source's clients have stopped."""
        while self.old.works:
            with suppress(ClientError):
                if (
                    await self.new.client.group_offsets(MOVED)
                    and (end := (await self.new.client.offsets("events"))[0][1]) > 0
                ):
                    await self._commit_here(self.rng.randint(1, end))
            await self.new.pause(2.0)
        if self.rng.random() < 0.5:
            await self.new.promote(self.end - self.clock.now, "losses:events")

    async def _commit_here(self, offset: int) -> None:
        while self._moved_to != offset:
            with suppress(ClientError):
                await self.new.commit(MOVED, EVENTS, offset)
                self._moved_to = offset

    def judge(self) -> None:
        self.new.begin(self._judge())
        self.wait("the promotion is judged", lambda: not self.new.works, 200.0, every=10)
        super().judge()

    async def _judge(self) -> None:
        if (await self.new.status())["state"] == "active":
            await self._judge_verification()
        status = await self.new.promote(PROMOTING_S, "losses:events")
        self.note(f"{status['state']}: {status['obstacles'] or status['report']}")
        self.seen[status["state"]] += 1
        self.seen.update(line.rpartition("[")[2][:-1] for line in status["obstacles"] + status["report"] if "[" in line)
        if status["state"] == "promoted":
            if wrong := await self._differing_records() or await self._differing_offsets():
                self.fail(f"promoted, although {wrong}")
        elif not self.seen["lost tails"]:
            self.fail(f"not promoted, although the source has lost nothing: {status['obstacles']}")

    async def _judge_verification(self) -> None:
        await self.new.pause(10.0)
        result = await self.new.verify(*ACCEPTABLE, records=True)
        if "obstacles" not in result or await self._differing_ranges():
            return  # the controller has moved, or the records cannot be equal
        wrong = await self._differing_records()
        if bool(wrong) != any(line.startswith("records differ") for line in result["obstacles"]):
            self.fail(f"the verification found {result}, although {wrong or 'the records are equal'}")
        self.seen["verifications"] += 1

    async def _differing_ranges(self) -> str:
        for topic in ("events", "table"):
            old, new = await self.old.client.offsets(topic), await self.new.client.offsets(topic)
            if old != new:
                return f"{topic} has the offsets {old} at the source, and {new} here"
        return ""

    async def _differing_records(self) -> str:
        for topic in ("events", "table"):
            old, new = await self.old.records(topic), await self.new.records(topic)
            if topic == "table" and not self._reuses_epochs:
                self.seen["compactions"] += old != new
                old, new = _live(old), _live(new)
            if old != new:
                return f"{topic} differs at {sorted(key for key in {*old, *new} if old.get(key) != new.get(key))}"
        return await self._differing_ranges()

    async def _differing_offsets(self) -> str:
        for group in (*GROUPS, MOVED):
            old, new = await self.old.client.group_offsets(group), await self.new.client.group_offsets(group)
            if group == MOVED and self._moved_to is not None:
                old = {EVENTS: self._moved_to}
                self.seen["moved groups"] += 1
            if old != new:
                return f"group {group} must have {old}, and has {new}"
        return ""


def _live(records: dict[tuple[int, int], tuple[Any, ...]]) -> dict[tuple[int, int], tuple[Any, ...]]:
    """The records that every compaction keeps: the last of each key, unless it is a tombstone."""
    last = {record[0]: place for place, record in sorted(records.items())}
    return {place: records[place] for place in last.values() if records[place][1] is not None}
