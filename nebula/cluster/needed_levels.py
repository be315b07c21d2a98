"""The level that must be finalized before a command may enter the controller's log.

A node that does not know a command stops. One that knows fewer configs refuses a command that the others apply, and
their states then differ. So a command's level is checked before it is proposed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import assert_never

from nebula.cluster.access.auth_modes import SetAuthMode
from nebula.cluster.access.register import AccessCommand
from nebula.cluster.access.tokens import AddCountedJoinToken, JoinTokenCommand, UseJoinToken
from nebula.cluster.access.users import SetCredential
from nebula.cluster.commands import (
    AddPartitions,
    AllocateProducerIds,
    AllocateProducerIdsFrom,
    Command,
    CreateTopic,
    DeleteTopic,
    EditConfigs,
    FinalizeLevel,
    FinishReassign,
    ForgetTier,
    Reassign,
    RecordBackup,
    RecordTierStore,
    RecreatePartition,
    RegisterNode,
    SetConfigs,
    SetDrained,
    UnregisterNode,
)
from nebula.cluster.config_edits import BROKER, CLUSTER
from nebula.cluster.configs import DEFINITIONS
from nebula.cluster.group_configs import GROUPS
from nebula.cluster.mirrors import CheckedMirrorCommand, MarkMirrorCopies, MirrorCommand, SetMirror
from nebula.levels import (
    BACKUP_TIME,
    CHECKED_MIRRORS,
    CLUSTER_AUTH,
    CONSUMER_PROTOCOL,
    COUNTED_JOINS,
    FIFTH,
    FIRST,
    FOURTH,
    PRODUCER_ID_FLOOR,
    RACKS,
    SECOND,
    STANDBY,
    TIER_METADATA,
    TIERS,
    Level,
)
from nebula.wire.scram import USUAL_SALT

SCOPES = {"topic": DEFINITIONS, "broker": BROKER, "cluster": CLUSTER}
"""The configs of each resource type other than groups."""
AnyLevelCommand = (
    DeleteTopic | UnregisterNode | AllocateProducerIds | AddPartitions | Reassign | FinishReassign | FinalizeLevel
)
"""The commands that wait for no level. The proposer of `FinalizeLevel` checks that all nodes support it."""


def needed_level(command: Command) -> Level:
    """The lowest level at which all nodes carry out this command in the same way."""
    if isinstance(command, SetAuthMode):
        return CLUSTER_AUTH
    if isinstance(command, AddCountedJoinToken | UseJoinToken):
        return COUNTED_JOINS
    if isinstance(command, AllocateProducerIdsFrom):
        return PRODUCER_ID_FLOOR
    if isinstance(command, MarkMirrorCopies) or (isinstance(command, SetMirror) and command.users):
        return STANDBY
    if isinstance(command, CheckedMirrorCommand):
        return CHECKED_MIRRORS
    if isinstance(command, SetDrained | RecreatePartition | JoinTokenCommand | MirrorCommand):
        return FIFTH
    if isinstance(command, RecordBackup):
        return BACKUP_TIME
    if isinstance(command, RecordTierStore):
        return TIER_METADATA
    if isinstance(command, ForgetTier) or _enables_tiering(command):
        return TIERS
    if isinstance(command, SetCredential) and len(command.salt) < 2 * USUAL_SALT:
        return FOURTH
    if _sets_empty_policy(command):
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
    if isinstance(command, RegisterNode):
        return RACKS if command.rack else FIRST
    if isinstance(command, AnyLevelCommand):
        return FIRST
    assert_never(command)  # a default level would let a new command stop the nodes of earlier releases


def _enables_tiering(command: Command) -> bool:
    """Whether the command sets remote.storage.enable to a value other than false,
    the only one that earlier releases accept."""
    name = "remote.storage.enable"
    if isinstance(command, EditConfigs):
        values = [value for edited, _operation, value in command.edits if edited == name and value is not None]
    else:
        values = [command.configs.get(name, "false")] if isinstance(command, CreateTopic | SetConfigs) else []
    return any(value.strip().lower() != "false" for value in values)


def _sets_empty_policy(command: Command) -> bool:
    """Whether the command sets an empty cleanup.policy."""
    if isinstance(command, CreateTopic | SetConfigs):
        return not command.configs.get("cleanup.policy", "delete").strip()
    return isinstance(command, EditConfigs) and any(
        name.endswith("cleanup.policy") and operation == "set" and not (value or "").strip()
        for name, operation, value in command.edits
    )


def level_of_configs(scope: str, names: Iterable[str]) -> Level:
    """The lowest level at which all nodes know these configs. `scope` is that of `EditConfigs`."""
    known = SCOPES.get(scope, {})
    return max((known[name].since for name in names if name in known), default=FIRST)
