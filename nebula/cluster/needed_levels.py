"""Which level must be finalized before a command may enter the controller's log.

A node that does not know a command stops, and one that knows fewer configs refuses what the others carry out: then they have different
clusters. So whoever submits a command asks here first.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from nebula.cluster.access.register import AccessCommand
from nebula.cluster.access.tokens import JoinTokenCommand
from nebula.cluster.access.users import SetCredential
from nebula.cluster.commands import (
    Command,
    CreateTopic,
    EditConfigs,
    ForgetTier,
    RecreatePartition,
    RegisterNode,
    SetConfigs,
    SetDrained,
)
from nebula.cluster.configs import DEFINITIONS
from nebula.cluster.group_configs import GROUPS, SHARE_DEFAULTS
from nebula.cluster.mirrors import MirrorCommand
from nebula.levels import CONSUMER_PROTOCOL, FIFTH, FIRST, FOURTH, SECOND, THIRD, TIERS, Level
from nebula.wire.scram import USUAL_SALT

NEWER_CONFIGS: Mapping[str, Mapping[str, Level]] = {
    "topic": {name: definition.since for name, definition in DEFINITIONS.items()},
    "broker": {"log.cleaner.backoff.ms": SECOND},
    "cluster": {"errors.deadletterqueue.auto.create.topics.enable": THIRD} | dict.fromkeys(SHARE_DEFAULTS, FOURTH) | dict.fromkeys((
        "compression.gzip.level", "compression.lz4.level", "compression.zstd.level", "follower.replication.throttled.rate",
        "leader.replication.throttled.rate", "log.cleaner.backoff.ms", "log.flush.interval.messages", "log.flush.interval.ms",
        "log.index.interval.bytes", "log.index.size.max.bytes", "log.preallocate", "log.segment.delete.delay.ms",
        "producer.id.expiration.ms", "replica.alter.log.dirs.io.max.bytes.per.second",
    ), SECOND),
}  # fmt: skip
"""The configs added after the first release, by resource type, each with the level that introduced it."""


def needed_level(command: Command) -> Level:
    """The lowest level at which all nodes carry out this command in the same way."""
    if isinstance(command, SetDrained | RecreatePartition | JoinTokenCommand | MirrorCommand):
        return FIFTH
    if isinstance(command, ForgetTier) or _enables_tiering(command):
        return TIERS
    if isinstance(command, SetCredential) and len(command.salt) < 2 * USUAL_SALT:
        return FOURTH
    if _keeps_for_ever(command):
        return FOURTH
    if isinstance(command, AccessCommand):
        return SECOND
    if isinstance(command, CreateTopic | SetConfigs):
        return level_of_configs("topic", command.configs)
    if isinstance(command, EditConfigs):
        if command.scope == "group":
            return max(
                (GROUPS[name].since for name, *_edit in command.edits if name in GROUPS), default=CONSUMER_PROTOCOL
            )
        return level_of_configs(command.scope, (name for name, _operation, _value in command.edits))
    if isinstance(command, RegisterNode) and command.rack:
        return THIRD
    return FIRST


def _enables_tiering(command: Command) -> bool:
    """Whether the command sets remote.storage.enable to a value other than false, the only one that earlier releases accept."""
    name = "remote.storage.enable"
    if isinstance(command, EditConfigs):
        values = [value for edited, _operation, value in command.edits if edited == name and value is not None]
    else:
        values = [command.configs.get(name, "false")] if isinstance(command, CreateTopic | SetConfigs) else []
    return any(value.strip().lower() != "false" for value in values)


def _keeps_for_ever(command: Command) -> bool:
    """Whether the command sets an empty cleanup.policy."""
    if isinstance(command, CreateTopic | SetConfigs):
        return not command.configs.get("cleanup.policy", "delete").strip()
    return isinstance(command, EditConfigs) and any(
        name.endswith("cleanup.policy") and operation == "set" and not (value or "").strip()
        for name, operation, value in command.edits
    )


def level_of_configs(scope: str, names: Iterable[str]) -> Level:
    """The lowest level at which all nodes know these configs. `scope` is that of `EditConfigs`."""
    newer = NEWER_CONFIGS.get(scope, {})
    return max((newer.get(name, FIRST) for name in names), default=FIRST)
