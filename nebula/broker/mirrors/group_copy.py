"""Reads the offsets of the source's groups, and sends them to their coordinators here, which apply and compare them."""

import re
from collections.abc import Hashable, Iterable, Iterator, Mapping
from functools import partial

from attrs import define

from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.shard import coordinating_partition
from nebula.broker.mirrors.calls import (
    apply_mirrored_offsets,
    apply_mirrored_queues,
    list_mirrored_groups,
)
from nebula.broker.mirrors.comparison import Comparison, ObstacleKind, Stillness, abridge_names
from nebula.broker.mirrors.group_offsets import NOT_COPYING, OffsetFinding, SourceGroup, SourceOffset
from nebula.broker.mirrors.queue_positions import SourcePosition
from nebula.broker.mirrors.retry_copy import QueuePositions, RetryCopy
from nebula.broker.mirrors.sources import SourceClient, concurrently, describe_error
from nebula.broker.mirrors.types import MirrorPeers, MirrorRefused
from nebula.broker.process.clock import DatedClock
from nebula.broker.replicas.environment import CONTROLLER
from nebula.client.core.administration.groups import GroupRow
from nebula.client.core.membership.commits import (
    CommittedOffset,
    NonMemberCoordinator,
    committed_offsets,
    fetch_offset_rows,
)
from nebula.cluster.groups.records import RESET_WRITERS
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.mirrors import SetMirror
from nebula.cluster.shares import RecordState
from nebula.cluster.shares.records import TOPIC as STATES_TOPIC
from nebula.cluster.shares.records import unpack_spans
from nebula.errors.words import format_count
from nebula.model import GroupID, NotLeading, Offset, Term, TopicPartition
from nebula.records.retries import retry_topic
from nebula.wire.errors import TOPIC_AUTHORIZATION_FAILED

IDLE_STATES = ("Empty", "Dead")
OFFSETS_PER_CALL = 2000
DORMANT_AFTER_S, DORMANT_PER_ROUND = 60.0, 200
"""A group is dormant when it has had no members, no change and no difference for so long. A periodic round reads only
so many of those, in turns, because a source may keep 100,000 abandoned groups."""
OBSTACLES: Mapping[str, tuple[ObstacleKind, str]] = {
    "members": ("offsets", "groups have members here, so they do not get the source's offsets"),
    "unknown": ("offsets", "groups are ahead of the source, with offsets of unknown origin"),
    "deleted": ("offsets", "groups have copied offsets that the source no longer has"),
    "pending": ("commits", "groups are committing offsets here"),
    "ahead": ("offsets", "share groups are ahead of the source"),
    "failed": ("offsets", "groups are not up to date"),
}
"""The obstacle for each `OffsetOutcome` that is a difference."""
WAITING = "groups wait for records that are not copied yet"
SourceOffsets = dict[TopicPartition, CommittedOffset]


def _awaits_dead_letters(states: Iterable[tuple[Offset, bytes | None]]) -> bool:
    return any(span.state == RecordState.ARCHIVING for _start, spans in states for span in unpack_spans(spans or b""))


@define(eq=False, repr=False, slots=False)
class GroupCopy:
    """The part of a round that copies groups."""

    _mirror: SetMirror
    _client: SourceClient
    _cluster: ClusterView
    _clock: DatedClock
    _topics: TopicCreation
    _peers: MirrorPeers

    def __attrs_post_init__(self) -> None:
        self._matches = re.compile(self._mirror.groups, re.DOTALL).fullmatch
        self._coordinators: dict[str, NonMemberCoordinator] = {}
        self._offsets: dict[str, SourceOffsets] = {}
        """The source's offsets in mirrored topics, as last read."""
        self._queues: dict[str, QueuePositions] = {}
        """The positions of the source's share groups in mirrored topics, as last read."""
        self._ready: dict[str, QueuePositions] = {}
        """The newest positions whose retries are copied."""
        self.retries = RetryCopy(self._client)
        self._undecided: set[str] = set()
        """The groups that may still become share groups at the source, as last read."""
        self._capped: list[str] = []
        """The groups that the latest copy has left at the mirror's end, before their offsets at the source."""
        self._quiet_since: dict[str, float] = {}
        """When each group without members last changed or differed, in the order in which the groups were read."""
        self._partitions: set[TopicPartition] = set()
        """The mirrored partitions, as of the last round."""
        self._stillness = Stillness("commits", "groups have committed offsets at the source")

    async def copy(self, ends: Mapping[TopicPartition, Offset], taken_over: set[str], comparison: Comparison) -> None:
        """Copy and compare the offsets in the partitions of `ends`, which has each one's end here, or `NOT_COPYING`.

        :param taken_over: the topics that the source has promoted from a mirror of this cluster.
        """
        await self._topics.ensure(OFFSETS_TOPIC)
        leader, term = self._cluster.leader(CONTROLLER)  # before the source is read: a later leader reads later offsets
        if leader != self._cluster.me.node:
            raise NotLeading("the controller of this cluster has changed")
        self._capped = []
        unread = await self._read(ends, comparison)
        rows = {
            name: [SourceOffset(*tp, *each, ends[tp], tp.topic in taken_over) for tp, each in offsets.items()]
            for name, offsets in self._offsets.items()
            if name not in unread
        }
        count = sum(row.end != NOT_COPYING for each in rows.values() for row in each)
        total = f"{format_count(count, 'offset')} of {format_count(len(rows), 'group')}"
        moved = []
        # Until the offsets are applied, no group that was read counts as quiet.
        quiet = {name: self._quiet_since.pop(name) for name in rows if name in self._quiet_since}
        findings = [*await self._apply(rows, unread, term), *await self._apply_queues(ends, term)]
        differing = {name for name, _outcome, _example in findings}
        self._quiet_since |= {name: since for name, since in quiet.items() if name not in differing}
        for name, outcome, example in findings:
            if outcome == "moved":
                moved.append(name)
            elif outcome == "capped":
                self._capped.append(name)
            else:
                comparison.add(*OBSTACLES[outcome], name, f"{name} ({example})")
        if moved:
            comparison.notes.append(f"groups have committed here, and keep their offsets: {abridge_names(moved)}")
        comparison.compared.append(total)
        if self._queues:
            comparison.compared.append(f"the positions of {format_count(len(self._queues), 'share group')}")

    def compare_ends(self, source_ends: Mapping[TopicPartition, Offset], comparison: Comparison) -> None:
        """Find the offsets beyond the source's own ends, which no mirror ever reaches.
        The ends must be newer than the offsets."""
        capped = set(self._capped)
        for name, offsets in self._offsets.items():
            if beyond := [tp for tp, each in offsets.items() if each.offset > source_ends.get(tp, each.offset)]:
                detail = f"{name} ({beyond[0]}: {offsets[beyond[0]].offset:,})"
                comparison.add("offsets", "groups are beyond the end of a partition at the source", name, detail)
            elif name in capped:
                comparison.add("lag", WAITING, name)
        for name in capped.intersection(self._queues):
            comparison.add("lag", WAITING, name)

    async def _read(self, ends: Mapping[TopicPartition, Offset], comparison: Comparison) -> set[str]:
        """Read the offsets of the matching groups, and find the active ones.
        Return the groups that were skipped, or could not be read."""
        listing = await self._client.call(self._client.core.groups.of_all_coordinators)
        self._check_listing(comparison)
        matching = [group for group in listing if self._matches(group.name)]
        if others := {group.name for group in listing}.difference(group.name for group in matching):
            text = "groups do not match --groups, so their positions here are missing or outdated"
            comparison.notes.append(f"{text}: {abridge_names(others)}")
        await self._read_queues([group for group in matching if group.kind == "share"], ends, comparison)
        groups = [group for group in matching if group.kind != "share"]
        unread = self._skipped(groups, ends, comparison)
        current = {name: self._offsets[name] for name in unread if name in self._offsets}
        groups = [group for group in groups if group.name not in unread]
        self._coordinators = {
            group.name: self._coordinators.get(group.name) or NonMemberCoordinator(self._client.cluster, group.name)
            for group in groups
        }
        self._undecided = set()
        outcomes = await concurrently([partial(self._read_group, group, comparison.is_complete) for group in groups])
        before, now = self._quiet_since, self._clock.seconds()
        self._quiet_since = {name: since for name, since in before.items() if name in unread}
        for (name, *_rest), outcome in zip(groups, outcomes, strict=True):
            if isinstance(outcome, Exception):
                comparison.add(*OBSTACLES["failed"], name, f"{name} ({describe_error(outcome)})")
                unread.add(name)
                current[name] = self._offsets.get(name, {})
                continue
            if offsets := {tp: each for tp, each in outcome[1].items() if tp in ends and each.offset >= 0}:
                current[name] = offsets
                if outcome[0] not in IDLE_STATES:
                    comparison.add("members", "groups have members at the source", name)
            if outcome[0] in IDLE_STATES and offsets == self._offsets.get(name, {}):
                self._quiet_since[name] = before.get(name, now)
        self._offsets = current
        values: dict[str, Hashable] = {name: frozenset(offsets.items()) for name, offsets in current.items()}
        values |= {name: frozenset(states.items()) for name, states in self._queues.items()}
        self._stillness.observe(values, self._clock.seconds(), comparison)
        return unread

    def _skipped(
        self, groups: list[GroupRow], ends: Mapping[TopicPartition, Offset], comparison: Comparison
    ) -> set[str]:
        """The dormant groups that this round does not read."""
        partitions, self._partitions = self._partitions, {tp for tp, end in ends.items() if end != NOT_COPYING}
        if not self._partitions <= partitions:
            self._quiet_since = {}
        if comparison.is_complete:
            return set()
        empty = {group.name for group in groups if group.state in IDLE_STATES}
        limit = self._clock.seconds() - DORMANT_AFTER_S
        dormant = [name for name, since in self._quiet_since.items() if since <= limit and name in empty]
        return set(dormant[DORMANT_PER_ROUND:])

    async def _read_queues(
        self, groups: list[GroupRow], ends: Mapping[TopicPartition, Offset], comparison: Comparison
    ) -> None:
        """Read the positions of share groups, and find the active ones."""
        self._queues, self._ready = {}, {}
        read, retrying = self._client.core.groups.share_states, list[str]()
        outcomes = await concurrently([partial(self._client.call, partial(read, group.name)) for group in groups])
        for group, outcome in zip(groups, outcomes, strict=True):
            if isinstance(outcome, Exception):
                comparison.add(*OBSTACLES["failed"], group.name, f"{group.name} ({describe_error(outcome)})")
            elif states := {tp: state for tp, state in outcome.items() if tp in ends}:
                self._queues[group.name] = states
                if group.state not in IDLE_STATES:
                    comparison.add("members", "groups have members at the source", group.name)
                if TopicPartition(retry_topic(group.name), 0) in outcome:
                    retrying.append(group.name)
                if any(spans is None for _start, spans in states.values()):
                    text = "share groups would repeat the finished jobs after their first unfinished one"
                    comparison.add("offsets", text, group.name)
        self._ready = await self.retries.ready_positions(self._queues, retrying, ends, comparison)
        if waiting := [name for name, states in self._queues.items() if _awaits_dead_letters(states.values())]:
            text = "given-up jobs whose dead letters the source has not written will run again here"
            comparison.notes.append(f"{text}: {abridge_names(waiting)}")

    async def _apply_queues(self, ends: Mapping[TopicPartition, Offset], term: Term) -> list[OffsetFinding]:
        """Send the positions of share groups to their coordinators."""

        async def apply(name: str) -> list[OffsetFinding]:
            rows = [
                SourcePosition(*tp, start, unpack_spans(spans or b""), ends[tp])
                for tp, (start, spans) in self._ready[name].items()
                if ends.get(tp, NOT_COPYING) != NOT_COPYING
            ]
            shard = shards[coordinating_partition(name, len(shards))]
            return await self._peers.ask_leader(shard, apply_mirrored_queues, term, self._mirror.name, name, rows)

        if not self._ready:
            return []
        await self._topics.ensure(STATES_TOPIC)
        shards = self._shards()
        findings: list[OffsetFinding] = []
        outcomes = await concurrently([partial(apply, name) for name in self._ready])
        for name, outcome in zip(self._ready, outcomes, strict=True):
            findings += [(name, "failed", describe_error(outcome))] if isinstance(outcome, Exception) else outcome
        return findings

    def _check_listing(self, comparison: Comparison) -> None:
        """Report that groups may be missing.
        A broker that is down lists none, and only the offsets topic shows whether it has any."""
        metadata = self._client.cluster.metadata
        known = metadata.topics.get(OFFSETS_TOPIC)
        if known is None or known.error != TOPIC_AUTHORIZATION_FAILED:
            return
        reason = f"the source's user lacks `describe` on {OFFSETS_TOPIC}"
        holders = {node for topic in metadata.topics.values() for row in topic.replicas for node in row}
        if down := holders - metadata.nodes.keys():
            text = f"groups may be missing, because {reason}, and brokers are down there"
            comparison.add("offsets", text, OFFSETS_TOPIC, abridge_names(down))
        else:
            comparison.notes.append(f"groups without a coordinator would not be noticed, because {reason}")

    async def _read_group(self, group: GroupRow, stable: bool) -> tuple[str, SourceOffsets]:
        """A group's state, and its offsets.
        The state is read first, so that the offsets include the last commit of a member."""
        state = group.state
        # Kafka before 2.6 does not list the state. A new group needs none, because it counts as active anyway.
        if not state:
            describe = partial(self._client.core.groups.describe, group.name)
            state = (await self._client.call(describe)).state if group.name and group.name in self._offsets else "Empty"
        coordinator = self._coordinators[group.name]
        rows = await self._client.call(lambda deadline: fetch_offset_rows(coordinator, None, deadline, stable))
        if all(row.get("writer") in RESET_WRITERS for row in rows.values()):
            self._undecided.add(group.name)
        return state, committed_offsets(rows)

    def _shards(self) -> list[GroupID]:
        """The Raft groups of the offsets topic's partitions."""
        topic = self._cluster.topic(OFFSETS_TOPIC)
        if topic is None:
            raise MirrorRefused(f"{OFFSETS_TOPIC} does not exist yet")
        return [partition.group for partition in topic.partitions]

    async def _apply(self, rows: Mapping[str, list[SourceOffset]], unread: set[str], term: Term) -> list[OffsetFinding]:
        """Send the offsets to their coordinators. :raises NebulaError: one does not respond."""
        shards = self._shards()
        by_shard: list[dict[str, list[SourceOffset]]] = [{} for _ in shards]
        for name, offsets in rows.items():
            by_shard[coordinating_partition(name, len(shards))][name] = offsets
        findings: list[OffsetFinding] = []

        async def apply(index: int) -> None:
            ask, group, mirror = self._peers.ask_leader, shards[index], self._mirror.name
            copied = await ask(group, list_mirrored_groups, mirror, index)
            deleted: dict[str, list[SourceOffset]] = {
                name: [] for name in copied if self._matches(name) and name not in unread
            }
            for chunk in _chunks(deleted | by_shard[index]):
                undecided = [name for name, _offsets in chunk if name in self._undecided]
                found = await ask(group, apply_mirrored_offsets, term, mirror, chunk, undecided)
                findings.extend(found)

        for outcome in await concurrently([partial(apply, index) for index in range(len(shards))]):
            if outcome is not None:
                raise outcome
        return findings


def _chunks(groups: Mapping[str, list[SourceOffset]]) -> Iterator[list[SourceGroup]]:
    """Whole groups as the parameters of peer calls, with about `OFFSETS_PER_CALL` offsets in each."""
    chunk: list[SourceGroup] = []
    size = 0
    for name, rows in groups.items():
        chunk.append((name, rows))
        size += 1 + len(rows)
        if size >= OFFSETS_PER_CALL:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk
