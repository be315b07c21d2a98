"""The limits and default configs of each type of group, from the node's settings."""

from nebula.broker.settings import NodeSettings
from nebula.cluster.groups import (
    GroupSettings,
)
from nebula.cluster.groups.consumer import ConsumerGroupSettings
from nebula.cluster.groups.streams import StreamsGroupSettings


def classic_limits(settings: NodeSettings) -> GroupSettings:
    """Convert a node's settings to those of classic groups."""
    return GroupSettings(
        session_min_ms=round(settings.group_session_min * 1000),
        session_max_ms=round(settings.group_session_max * 1000),
        initial_delay_s=settings.group_initial_delay,
        max_size=settings.group_max_size,
        metadata_max=settings.offset_metadata_max,
        retention_ms=round(settings.offsets_retention * 1000),
        is_retention_set=settings.is_given("offsets_retention"),
        sweep_s=settings.offsets_retention_check,
    )


def consumer_limits(settings: NodeSettings) -> ConsumerGroupSettings:
    """Convert a node's settings to those of groups with the consumer protocol."""
    return ConsumerGroupSettings(
        session_s=settings.group_consumer_session,
        heartbeat_s=settings.group_consumer_heartbeat,
        max_size=settings.group_max_size,
    )


def streams_limits(settings: NodeSettings) -> StreamsGroupSettings:
    """Convert a node's settings to those of Kafka Streams groups, which share the settings of other groups."""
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
