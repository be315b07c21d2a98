"""Keeps the groups' positions in tiered topics in the bucket, for a restore without a backup."""

from collections.abc import Callable, Iterable, Mapping

from attrs import define

from nebula.broker.control.identity import Identity
from nebula.broker.process.turns import Pace
from nebula.broker.tiers.partition import TierContext
from nebula.cluster.groups.records import RESET_WRITERS, Committed
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.records.tier_metadata import PositionsSnapshot, SnapshotPositions, positions_path

GroupOffsetsSource = Callable[[], Iterable[tuple[str, Mapping[tuple[str, int], Committed]]]]
"""Returns the name and the offsets of each group that this node coordinates."""
ShareStatesSource = Callable[[], Iterable[Mapping[ShareKey, ShareState]]]
"""Returns the states of share groups that this node stores."""


@define(eq=False, repr=False, slots=False)
class PositionUpload:
    """Uploads one object for each tiered topic, with the positions of the groups that this node coordinates."""

    _identity: Identity
    _context: TierContext
    _group_offsets: GroupOffsetsSource
    _share_states: ShareStatesSource

    def __attrs_post_init__(self) -> None:
        self._previous: dict[str, SnapshotPositions] = {}
        """The previous round's positions.

        They are kept for one more round, so that a group's next coordinator has time to upload them.
        """
        self._uploaded: dict[str, PositionsSnapshot] = {}

    async def upload(self) -> None:
        """Replace the objects that have changed. :raises StoreError: the store fails."""
        view, current = self._context.view, await self._read()
        previous, self._previous = self._previous, current
        for topic_id in sorted({*current, *previous, *self._uploaded}):
            if topic_id not in view.state.topics.by_id or topic_id in view.state.tier_purges:
                self._uploaded.pop(topic_id, None)  # the object of a deleted topic keeps its last positions
                continue
            positions = previous.get(topic_id, {}) | current.get(topic_id, {})
            group_configs = view.state.group_configs
            configs = {group: group_configs[group] for _kind, group, _partition in positions if group in group_configs}
            snapshot = PositionsSnapshot(positions, configs, self._context.clock.wall_ms())
            if snapshot != self._uploaded.get(topic_id):
                path = positions_path(self._identity.cluster, topic_id, view.my_id or 0)
                await self._context.id_object.put(path, snapshot.encode)
                self._uploaded[topic_id] = snapshot

    async def _read(self) -> dict[str, SnapshotPositions]:
        view, pace = self._context.view, Pace(self._context.turns)
        positions: dict[str, SnapshotPositions] = {}
        async for group, offsets in pace.through(self._group_offsets(), 1):
            async for (name, partition), commit in pace.through(offsets.items(), 2):
                topic = view.topic(name)
                is_tiered = topic is not None and topic.topic_id in view.state.tiered
                if topic is not None and is_tiered and commit.offset >= 0 and view.is_current_topic(name, commit):
                    origin = (-1, commit.writer) if commit.writer in RESET_WRITERS else ()
                    position = commit.offset, commit.metadata, *origin
                    positions.setdefault(topic.topic_id, {})["group", group, partition] = position
        for states in self._share_states():
            async for key, state in pace.through(states.items(), 2):
                if key.topic_id in view.state.tiered and state.start != UNKNOWN:
                    positions.setdefault(key.topic_id, {})["share", key.group, key.partition] = (
                        state.start,
                        *state.without_pages().spans,
                    )
        return positions
