"""The effects of the controller's commands below level 9, and a migration's steps to keep a cluster's behavior.

The controller's log is replayed at every start, and must lead to the same state as when it was written. So a command
keeps the effect that it had at the level which the state had then. `level` is always that of the state.
"""

from collections.abc import Mapping

from nebula.levels import Level


def founding_level(founded: Level, has_raft_address: bool) -> Level:
    """The level that a cluster's first registration sets. Those of levels 1 and 2 name none."""
    return founded or (2 if has_raft_address else 1)


def level_after_access_command(level: Level) -> Level:
    """Level 2 was never finalized by a command of its own. It began with the first user, ACL, quota or token."""
    return max(level, 2)


def resets_group_configs(level: Level) -> bool:
    """Whether replacing a group's configs with none removes them."""
    return level >= 4


def has_context_settings(level: Level) -> bool:
    """Whether the schema registry's config and mode without a subject apply only to the default context, not to all."""
    return level >= 5


def notes_purges(level: Level) -> bool:
    """Whether the state lists the topics that were compacted after tiered storage was switched off."""
    return level >= 6


def lists_ordinary_topics(level: Level) -> bool:
    """Whether the state lists the topics that only have the names of schedule topics. If not, see `holds_schedules`."""
    return level >= 7


def holds_schedules(level: Level, partitions: int, configs: Mapping[str, str]) -> bool:
    """Whether a topic with the name of a schedule topic is one. Level 6, the first with any, gave each this shape."""
    is_compacted = configs.get("cleanup.policy") == "compact" or configs.get("nebula.restoring") == "true"
    return level == 6 and partitions == 1 and is_compacted


def spreads_share_states(level: Level) -> bool:
    """Whether the share states of every topic are spread over the partitions of the state topic, as in Kafka."""
    return level < 7


def keeps_spread_states(level: Level, finalized: Level) -> bool:
    """Whether finalizing a level must list the existing topics, whose share states stay where they are."""
    return spreads_share_states(level) and not spreads_share_states(finalized)


def kept_configs(level: Level, finalized: Level) -> dict[str, str]:
    """The cluster configs that finalizing a level sets. Below level 7, a bucket's objects were deleted at once."""
    return {"nebula.tier.grace.ms": "0"} if level < 7 <= finalized else {}
