"""Coordinators: the consumer groups that this node coordinates. They are loaded from their log before anything about them is answered."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.group_shard import GroupShard
from nebula.broker.coordinators.group_shards import GroupShards
from nebula.broker.coordinators.shard import CoordinatedTopic
from nebula.broker.process.counters import Sample
from nebula.broker.replicas.replicas import Replicas
from nebula.broker.settings import NodeSettings
from nebula.cluster.groups import Cause, GroupError, GroupSettings, describe_group
from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.consumer import ConsumerGroupSettings
from nebula.cluster.groups.description import describe_assigned_group
from nebula.cluster.groups.records import TOPIC
from nebula.cluster.groups.streams import StreamsGroupSettings
from nebula.model import TopicPartition
from nebula.wire import errors

REBALANCES = 5
"""A description has so many of the latest."""


class Coordinators(CoordinatedTopic[GroupShard]):
    """The groups' shards that are led here."""

    def __init__(self, shards: GroupShards, cluster: ClusterView, replicas: Replicas) -> None:
        super().__init__(TOPIC, GroupError, shards, cluster, replicas)
        self._shards = shards

    def shard(self, group: str, nameless: bool = False) -> GroupShard:
        """The loaded shard of a consumer group. `nameless`: a simple consumer's group may be called "", as in Kafka.

        :raises GroupError: not this node's, not loaded yet, or no name for a group.
        """
        if not group and not nameless:
            raise GroupError(errors.INVALID_GROUP_ID)
        return self.shard_of(group)

    def portrait(self, name: str) -> dict[str, Any] | None:
        """What this coordinator knows of a group, for people; None if there is no such group.

        :raises GroupError: another node coordinates it, or it is not loaded yet.
        """
        group = self.shard(name, nameless=True).groups.get(name)
        if group is None:
            return None
        latest, now, wall_s = (
            self._shards.rebalances.newest(name, REBALANCES),
            self.now(),
            self._shards.wall_ms() / 1000,
        )
        if isinstance(group, AssignedGroup):
            return describe_assigned_group(group, latest, now, wall_s)
        return describe_group(group, latest, now, wall_s)

    def new_id(self) -> str:
        """A unique id for a member."""
        return self._shards.new_id()

    def topic_deleted(self, name: str, topic_id: str) -> None:
        """Delete its offsets, too: a later topic of the same name is another one."""
        if self.shards():
            now_ms = self._shards.wall_ms() if self._cluster.caught_up else -1
            self._shards.sweeps.topic_deleted(name, bytes.fromhex(topic_id), now_ms)

    def takes_markers(self, place: TopicPartition) -> bool:
        """May a transaction end in this partition? Where offsets are committed, only once those before it are loaded."""
        return place.topic != TOPIC or self._shards.get(place.partition) is not None

    def transaction_ended(self, place: TopicPartition, producer_id: int, committed: bool) -> None:
        """A marker is committed in a partition that this node leads."""
        shard = self._shards.get(place.partition) if place.topic == TOPIC else None
        if shard is not None:
            shard.end_transaction(producer_id, committed)

    def samples(self) -> Iterator[Sample]:
        """The metrics about groups."""
        for cause in Cause:
            yield "nebula_group_rebalances", (cause.value,), self._shards.causes[cause]
        for shard in self.shards():
            for group in list(shard.groups.values()):
                yield "nebula_group_members", (group.name,), len(group.members)


def limits(settings: NodeSettings) -> GroupSettings:
    """What a node's settings say of groups, in the units that groups count in."""
    return GroupSettings(
        session_min_ms=round(settings.group_session_min * 1000),
        session_max_ms=round(settings.group_session_max * 1000),
        initial_delay_s=settings.group_initial_delay,
        max_size=settings.group_max_size,
        metadata_max=settings.offset_metadata_max,
        retention_ms=round(settings.offsets_retention * 1000),
        sweep_s=settings.offsets_retention_check,
    )


def consumer_limits(settings: NodeSettings) -> ConsumerGroupSettings:
    """What a node's settings say of groups with the consumer protocol."""
    return ConsumerGroupSettings(
        session_s=settings.group_consumer_session,
        heartbeat_s=settings.group_consumer_heartbeat,
        max_size=settings.group_max_size,
    )


def streams_limits(settings: NodeSettings) -> StreamsGroupSettings:
    """What a node's settings say of groups of Kafka Streams. They have the same settings as other groups."""
    return StreamsGroupSettings(
        session_s=settings.group_consumer_session,
        heartbeat_s=settings.group_consumer_heartbeat,
        max_size=settings.group_max_size,
        initial_delay_s=settings.group_initial_delay,
    )


def usual_configs(settings: NodeSettings) -> dict[str, str]:
    """The defaults of groups' configs that follow from a node's settings."""
    return {
        name: str(round(getattr(limits, field) * unit))
        for limits in (consumer_limits(settings), streams_limits(settings))
        for name, (field, unit) in limits.CONFIGS.items()
    }
