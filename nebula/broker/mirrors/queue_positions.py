"""Applies the source's positions to the share groups that this node coordinates.

A position is the start offset, and the state of the later records: finished, delayed, and how often delivered.

1. No position changes while the group has members here.
2. A start offset moves back only if this node has copied it. Otherwise workers may have finished those jobs here.
3. A record whose dead letter the source has yet to write is available here, so that the letter is not lost.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from attrs import define, field

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators, deferred_reply
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.mirrors.group_offsets import OffsetFinding, OffsetOutcome
from nebula.cluster.equality import copied_queue_position
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.share import NewState
from nebula.cluster.mirrors import mirror_origin
from nebula.cluster.shares import RecordState, SharePartition, ShareRefused, StoredSpan
from nebula.cluster.shares.positions import without_positions
from nebula.cluster.shares.records import ShareKey, ShareState
from nebula.levels import ELEVENTH
from nebula.model import Offset, Term
from nebula.wire import errors


class SourcePosition(NamedTuple):
    """The position of a share group in one partition at the source."""

    topic: str
    partition: int
    start: Offset
    spans: Sequence[StoredSpan]
    end: Offset
    """The partition's end here."""

    def copy(self) -> tuple[Offset, tuple[StoredSpan, ...]]:
        """The start offset and the spans that the mirror stores."""
        start, kept = copied_queue_position(self.start, self.spans, self.end)
        spans = tuple(
            span._replace(state=RecordState.AVAILABLE) if span.state == RecordState.ARCHIVING else span for span in kept
        )
        return SharePartition(start, spans).start, spans


@define(eq=False, repr=False)
class MirroredQueues:
    """Handles the controller's calls that copy share group positions to this node's coordinators."""

    _cluster: ClusterView
    _groups: Coordinators
    _states: ShareStates
    _check_term: Callable[[Term], None]
    _copied: dict[ShareKey, Offset] = field(factory=dict, init=False)
    """The start offsets that were last seen to be the source's."""

    async def apply(self, term: Term, mirror: str, name: str, rows: Sequence[SourcePosition]) -> list[OffsetFinding]:
        """Apply the positions of one group. Return what is not equal afterwards."""
        if not self._cluster.finalized(ELEVENTH):
            rows = [row._replace(spans=without_positions(row.spans)) for row in rows]
        keys = {key: row for row in rows if (key := self._key(mirror, name, row)) is not None}
        examples: dict[OffsetOutcome, str] = {} if len(keys) == len(rows) else {"capped": ""}
        try:
            states = await self._states.describe([(key, 0) for key in keys], with_spans=True, strict=True)
            self._check_term(term)
            changed = {
                key: row
                for (key, row), state in zip(keys.items(), states, strict=True)
                if self._key(mirror, name, row) == key and self._must_change(key, row, state, examples)
            }
            if changed:
                await self._store(name, changed)
        except (GroupError, ShareRefused) as refused:
            is_read = refused.kafka_code == errors.NON_EMPTY_GROUP
            examples["members" if is_read else "failed"] = str(refused) or f"error {refused.kafka_code}"
        return [(name, outcome, example) for outcome, example in examples.items()]

    def _key(self, mirror: str, name: str, row: SourcePosition) -> ShareKey | None:
        """Return the key of a share partition, or None unless the mirror fills its topic."""
        topic = self._cluster.topic(row.topic)
        is_mirrored = topic is not None and mirror_origin(topic.own)[0] == mirror
        return ShareKey(name, topic.topic_id, row.partition) if topic is not None and is_mirrored else None

    def _must_change(
        self, key: ShareKey, row: SourcePosition, state: ShareState | None, examples: dict[OffsetOutcome, str]
    ) -> bool:
        start, spans = row.copy()
        if row.start > row.end or any(span.end > row.end for span in row.spans):
            examples["capped"] = ""
        if state is None:
            return True
        if state.start > max(start, row.start) and state.start != self._copied.get(key):
            examples["ahead"] = f"{row.topic}-{row.partition}: {state.start:,} here, {row.start:,} at the source"
            return False
        self._copied[key] = state.start
        group = self._groups.shard(key.group).groups.get(key.group)
        is_begun = group is not None and (row.topic, row.partition) in getattr(group, "partitions", ())
        return not is_begun or (state.start, tuple(state.spans)) != (start, spans)

    async def _store(self, name: str, rows: dict[ShareKey, SourcePosition]) -> None:
        """:raises GroupError: some positions are not stored."""
        shard = self._groups.shard(name)
        group = shard.share_group(name)
        if group.live:
            raise GroupError(errors.NON_EMPTY_GROUP, "stop its workers")
        group.offsets.wanted = True
        new = [
            NewState(row.topic, TopicIdPartition(bytes.fromhex(key.topic_id), key.partition), *row.copy())
            for key, row in rows.items()
        ]
        codes = await shard.states.initialize(group, new)
        group.mark_initialized([row for row, code in zip(new, codes, strict=True) if not code])
        await deferred_reply(group.save)
        if any(codes):
            raise GroupError(max(codes))
        self._copied.update((key, row.start) for key, row in zip(rows, new, strict=True))
