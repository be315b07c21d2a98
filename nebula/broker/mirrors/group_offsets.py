"""Applies the source's offsets to the groups that this node coordinates.

Consumers may move here before the promotion, so an offset can have two writers.
Each offset of a mirrored topic stores who wrote it, and the source's offset at that time. The rules:

1. An offset that the mirror wrote follows the source, in both directions.
2. An offset that was committed here moves forward to the source's. It moves back only if the source's has changed.
3. An offset that was here before the mirror knew the group is treated alike. But while it is ahead of the source's, it
   is an obstacle to a promotion, because nobody knows which of the two is right. It is replaced if the source has taken
   the topic over from this cluster.
4. No offset changes while members here read its topic.
"""

from collections.abc import Collection, Sequence
from typing import Any, Literal, NamedTuple

from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators, GroupShard
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.environment import CONTROLLER
from nebula.cluster.groups.records import MIRROR_WRITERS, Committed, OffsetWriter
from nebula.cluster.mirrors import SetMirror, mirror_origin
from nebula.cluster.topics import Topic
from nebula.model import NebulaError, NotLeading, Offset, Term
from nebula.records.committed_progress import commit_before

OFFSET_UNITS = 30
"""The cost of comparing and encoding one offset, in units of `Pace`."""
NOT_COPYING = -1
OffsetOutcome = Literal["equal", "moved", "capped", "members", "unknown", "deleted", "pending", "failed", "ahead"]
"""The result of copying a group's offset. `moved`: the group continues here. `capped`: the source's offset is beyond
the mirror's end. `members`: rule 4. `unknown`: rule 3. `deleted`: the source no longer has the offset. `pending`: a
commit is in progress here. `ahead`: a share group has finished more jobs here."""
OffsetFinding = tuple[str, OffsetOutcome, str]
"""A group, the outcome for some of its offsets, and an example."""


class SourceOffset(NamedTuple):
    """One offset of a group at the source."""

    topic: str
    partition: int
    offset: Offset
    metadata: str
    end: Offset
    """The partition's end here, or `NOT_COPYING`."""
    has_taken_over: bool
    """Whether the source's topic was promoted from a mirror of this cluster."""


SourceGroup = tuple[str, Sequence[SourceOffset]]
"""A group, and all its offsets at the source in a mirror's topics."""


def next_offset(
    old: Committed | None, copy: Committed, is_read: bool, is_outdated: bool
) -> tuple[Committed | None, OffsetOutcome]:
    """The offset that a group must have, and how it relates to the source's.

    :param copy: the source's offset, as the mirror would store it. :param is_read: whether members here read the topic.
    :param is_outdated: whether `old` is from before the source took the topic over.
    """
    copied: OffsetOutcome = "equal" if copy.offset == copy.source_offset else "capped"
    if old is None or old.writer in MIRROR_WRITERS or old.offset < copy.offset:
        follows = True
    elif old.source_offset < 0:
        follows = is_outdated or old.offset == copy.offset
    else:  # members that have passed the source's last commit have read those records
        has_passed = is_read and old.source_offset < copy.source_offset <= old.offset
        follows = old.source_offset != copy.source_offset and not has_passed
    if old is not None and not follows:
        kept = old._replace(source_offset=copy.source_offset)
        if old.offset == copy.source_offset:
            writer = OffsetWriter.CLIENT if old.writer == OffsetWriter.UNKNOWN else old.writer
            return kept._replace(writer=writer), "equal"
        if old.source_offset < 0 or old.writer == OffsetWriter.UNKNOWN:
            return kept._replace(writer=OffsetWriter.UNKNOWN), "unknown"
        return kept, "moved" if old.offset >= copy.source_offset else "capped"
    if old is not None and old.offset == copy.offset and (is_read or old.metadata == copy.metadata):
        return old._replace(source_offset=copy.source_offset, writer=copy.writer), copied
    return (old, "members") if is_read else (copy, copied)


class MirroredOffsets:
    """Handles the controller's calls that copy group offsets to this node's coordinators."""

    def __init__(self, cluster: ClusterView, groups: Coordinators, turns: Turns, clock: DatedClock) -> None:
        self._cluster, self._groups, self._turns = cluster, groups, turns
        self._clock = clock
        self._controller_term: Term = 0
        """The latest term in which the controller's leader has sent offsets."""

    def _topic(self, mirror: str, name: str) -> Topic | None:
        topic = self._cluster.topic(name)
        return topic if topic is not None and mirror_origin(topic.own)[0] == mirror else None

    def _is_copy(self, mirror: str, name: str, row: Committed) -> bool:
        is_copied = row.writer in MIRROR_WRITERS
        return is_copied and self._topic(mirror, name) is not None and self._cluster.is_current_topic(name, row)

    async def groups(self, mirror: str, index: int) -> list[str]:
        """The groups in one partition of the offsets topic that have offsets which a mirror wrote."""
        shard = next((each for each in self._groups.shards() if each.index == index), None)
        if shard is None:
            raise NotLeading("a group coordinator of this cluster is still loading")
        pace = Pace(self._turns)
        names = []
        for group in list(shard.groups.values()):
            if any(self._is_copy(mirror, tp[0], row) for tp, row in group.offsets.items()):
                names.append(group.name)
            if pace.spend(2 + len(group.offsets) // 4):
                await pace.rest()
        return names

    async def apply_for_term(
        self, term: Term, name: str, groups: Sequence[SourceGroup], undecided: list[str]
    ) -> list[OffsetFinding]:
        """Like `apply`, unless a later controller may have sent newer offsets (call rule 2)."""
        self.check_term(term)
        return await self.apply(name, groups, set(undecided))

    def check_term(self, term: Term) -> None:
        """:raises NotLeading: the controller has had a later term."""
        if term < max(self._controller_term, self._cluster.leader(CONTROLLER)[1]):
            raise NotLeading("the controller of this cluster has changed")
        self._controller_term = term

    async def apply(
        self, name: str, groups: Sequence[SourceGroup], undecided: Collection[str] = ()
    ) -> list[OffsetFinding]:
        """Apply all offsets that these groups have at the source in a mirror's topics.
        Return what is not equal afterwards."""
        pace = Pace(self._turns)
        findings: list[OffsetFinding] = []
        commits: dict[str, Deferred[Any]] = {}
        for group, rows in groups:
            mirror = self._cluster.state.mirrors.active.get(name)
            if mirror is None:
                raise NotLeading(f"the mirror {name} is not active on {self._cluster.me.node}")
            writer = OffsetWriter.MIRRORED_RESET if group in undecided else OffsetWriter.MIRROR
            commits[group] = Deferred.fromCoroutine(self._apply(mirror, group, rows, writer, findings))
            if pace.spend(OFFSET_UNITS * (2 + len(rows))):
                await pace.rest()
        outcomes = await DeferredList(commits.values(), consumeErrors=True)
        for group, (_succeeded, failure) in zip(commits, outcomes, strict=True):
            if isinstance(failure, Failure):
                failure.trap(NebulaError)
                findings.append((group, "failed", str(failure.value) or type(failure.value).__name__))
        return findings

    async def _apply(
        self, mirror: SetMirror, name: str, rows: Sequence[SourceOffset], writer: int, findings: list[OffsetFinding]
    ) -> None:
        shard: GroupShard = self._groups.shard(name, nameless=True)
        group = shard.any_group(name)
        if not group.commits:
            findings.append((name, "failed", "it is a share group here"))
            return
        now_ms = self._clock.wall_ms()
        read = group.read_since(now_ms) if group.live else frozenset()
        examples: dict[OffsetOutcome, str] = {}
        changed = {}
        for row in rows:
            tp = row.topic, row.partition
            topic = self._topic(mirror.name, row.topic)
            if row.end == NOT_COPYING:
                continue
            if topic is None or group.offsets.in_use(tp):
                examples["pending"] = f"{row.topic}-{row.partition}"
                continue
            old = group.offsets.get(tp)
            old = old if old is not None and self._cluster.is_current_topic(row.topic, old) else None
            topic_id = bytes.fromhex(topic.topic_id)
            offset, metadata = commit_before((row.offset, row.metadata), row.end)
            copy = Committed(offset, -1, metadata, now_ms, topic_id, row.offset, writer)
            is_outdated = row.has_taken_over and old is not None and old.time_ms < mirror.created_ms
            new, outcome = next_offset(old, copy, read is None or row.topic in read, is_outdated)
            if new is not None and new != old:
                changed[tp] = new._replace(topic_id=topic_id)
            if outcome != "equal" and outcome not in examples:
                local_offset = "none" if new is None else f"{new.offset:,}"
                examples[outcome] = f"{row.topic}-{row.partition}: {local_offset} here, {row.offset:,} at the source"
        for topic_name, number in group.offsets.keys() - {row[:2] for row in rows}:
            if self._is_copy(mirror.name, topic_name, group.offsets[topic_name, number]):
                examples["deleted"] = min(examples.get("deleted", "~"), f"{topic_name}-{number}")
        findings += [(name, outcome, example) for outcome, example in examples.items()]
        if changed:
            await shard.commit(group, changed)
        else:
            shard.tidy(group)
