"""The level that must be finalized before a command may enter the controller's log.

A node that does not know a command stops. One that knows fewer configs refuses a command that the others apply, and
their states then differ. So a command's level is checked before it is proposed.
"""

from collections.abc import Mapping
from typing import assert_never

from nebula.cluster.access.auth_modes import SetAuthMode
from nebula.cluster.access.register import AccessCommand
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
from nebula.cluster.mirrors import MirrorCommand
from nebula.levels import (
    OLDEST,
    Level,
)

SCOPES = {"topic": DEFINITIONS, "broker": BROKER, "cluster": CLUSTER, "group": GROUPS}
"""The configs of each resource type."""
AnyLevelCommand = (
    AccessCommand | AddPartitions | AllocateProducerIds | AllocateProducerIdsFrom | DeleteTopic | FinalizeLevel
    | FinishReassign | ForgetTier | MirrorCommand | Reassign | RecordBackup | RecordTierStore | RecreatePartition
    | RegisterNode | SetAuthMode | SetDrained | UnregisterNode
)  # fmt: skip
"""The commands that wait for no level. The proposer of `FinalizeLevel` checks that all nodes support it."""


def needed_level(command: Command) -> Level:
    """The lowest level at which all nodes carry out this command in the same way."""
    if isinstance(command, CreateTopic | SetConfigs):
        return level_of_configs("topic", command.configs)
    if isinstance(command, EditConfigs):
        return level_of_configs(command.scope, {name: value for name, _operation, value in command.edits})
    if isinstance(command, AnyLevelCommand):
        return OLDEST
    assert_never(command)  # a default level would let a new command stop the nodes of earlier releases


def level_of_configs(scope: str, configs: Mapping[str, str | None]) -> Level:
    """The lowest level at which all nodes know these configs. `scope` is that of `EditConfigs`."""
    known = SCOPES.get(scope, {})
    return max([OLDEST, *(known[name].level_for(text) for name, text in configs.items() if name in known)])
