"""The commands of the controller's log and their JSON form.

The JSON is on disk, and other versions of Nebula read it.
So a field may be added with a default, but never renamed or given a new meaning.
"""

import dataclasses
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import get_args

from nebula.cluster.access.register import AccessCommand
from nebula.cluster.json_forms import from_json
from nebula.cluster.mirrors import MirrorCommand
from nebula.levels import NEWEST, Level
from nebula.model import DecodeError, GroupID, NodeName

ReplicaAssignment = tuple[GroupID, tuple[NodeName, ...]]
"""One partition: its Raft group (0 until `ClusterState.carry_out` numbers it) and its replicas,
preferred leader first."""


@dataclass(frozen=True, slots=True)
class CreateTopic:
    """Create a topic with the placement its proposer chose."""

    name: str
    topic_id: str
    """32 hex digits, drawn by the proposer. Clients use it from Fetch v13 on."""
    partitions: tuple[ReplicaAssignment, ...]
    configs: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class DeleteTopic:
    """Delete a topic and every record in it."""

    name: str
    topic_id: str = ""
    """Delete the topic only if it has this id, because another one may have the name by now. Empty: delete any."""
    term: int = 0
    """The highest term of its partitions, as far as the proposer knows."""


@dataclass(frozen=True, slots=True)
class ForgetTier:
    """Record that tiered storage has no more objects of a deleted topic, or of one in `ClusterState.tier_purges`."""

    topic_id: str


@dataclass(frozen=True, slots=True)
class RecordTierStore:
    """Record the cluster's object store, the only one that nodes upload to and delete from.
    `store_id` is the content of the store's ID object."""

    store_id: str
    url: str
    replaces: str = ""
    """The id that the proposer knew; empty if there was none."""


@dataclass(frozen=True, slots=True)
class RecordBackup:
    """Record the time at which a complete backup has ended."""

    time_ms: int


@dataclass(frozen=True, slots=True)
class RegisterNode:
    """Register a node under its name, or update its disk (incarnation) or address."""

    name: NodeName
    incarnation: str
    host: str
    port: int
    """The gossip port."""
    clients: tuple[tuple[str, int], ...] = ()
    """Where clients reach it: one address for each of its listeners. Empty stands for (host, port + 2000)."""
    wish: int = 0
    """The preferred node ID, such as 2 for n2; 0 for any. The node gets another if that ID was ever used."""
    raft: tuple[str, int] | None = None
    """Where Raft listens. None, as in old commands, stands for (host, port + 1000)."""
    founded: Level = 0
    """The level at which the cluster was founded, if this node was one of the founders.
    Only that of the cluster's first registration takes effect."""
    rack: str = ""
    """The node's rack; empty if none is set."""


@dataclass(frozen=True, slots=True)
class UnregisterNode:
    """Forget a node that has no replicas any more and will not come back."""

    name: NodeName


@dataclass(frozen=True, slots=True)
class SetDrained:
    """Mark a node as drained, or remove that mark.
    A drained node gets no new replicas and does not vote for the controller."""

    name: NodeName
    drained: bool


@dataclass(frozen=True, slots=True)
class RecreatePartition:
    """Replace the Raft group of a partition whose replicas are all lost with a new, empty one."""

    group: GroupID
    hosts: tuple[NodeName, ...]
    """The nodes that the proposer found empty. The command is refused if the partition has others by now."""
    term: int
    """The new group's terms begin above this one, because clients ignore a leader epoch below one
    that they have seen."""


@dataclass(frozen=True, slots=True)
class FinalizeLevel:
    """Finalize a level (`nebula.levels`) that all nodes support. Releases without it can no longer read the log."""

    level: Level
    time_ms: int = 0


@dataclass(frozen=True, slots=True)
class AllocateProducerIds:
    """Allocate an exclusive block of `count` producer IDs to `node`."""

    node: NodeName
    count: int


@dataclass(frozen=True, slots=True)
class AllocateProducerIdsFrom:
    """Like `AllocateProducerIds`, for a block that begins at `floor` or later."""

    node: NodeName
    count: int
    floor: int


@dataclass(frozen=True, slots=True)
class SetConfigs:
    """Replace the configs of a topic."""

    topic: str
    configs: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class EditConfigs:
    """Change individual configs.
    Lists are edited when the command is applied, so that two concurrent changes are both kept."""

    scope: str
    """One of "topic", "cluster" (defaults of all topics), "broker" or "group"."""
    name: str
    """The topic, the broker's node id, the consumer group, or nothing for the cluster."""
    edits: tuple[tuple[str, str, str | None], ...]
    """The name, the operation (`config_edits.OPERATIONS`) and the value of each edit."""
    replace: bool = False
    """Whether to replace the existing configs instead of editing them."""


@dataclass(frozen=True, slots=True)
class AddPartitions:
    """Give a topic more partitions, with the placement the proposer chose."""

    topic: str
    before: int
    """How many partitions the proposer saw.
    If the number has changed, the command is refused, because its placement would be for other partitions."""
    partitions: tuple[ReplicaAssignment, ...]


@dataclass(frozen=True, slots=True)
class Reassign:
    """Move a partition to other replicas. An empty list cancels the reassignment in progress."""

    topic: str
    index: int
    replicas: tuple[NodeName, ...]


@dataclass(frozen=True, slots=True)
class FinishReassign:
    """Finish a reassignment: the group's members are the nodes of `goal`, and no other node has files of it."""

    group: GroupID
    goal: tuple[NodeName, ...]


Command = (
    CreateTopic
    | DeleteTopic
    | RegisterNode
    | AllocateProducerIds
    | SetConfigs
    | EditConfigs
    | AddPartitions
    | Reassign
    | AllocateProducerIdsFrom
    | FinishReassign
    | UnregisterNode
    | FinalizeLevel
    | AccessCommand
    | SetDrained
    | RecreatePartition
    | ForgetTier
    | RecordTierStore
    | RecordBackup
    | MirrorCommand
)
_KINDS: dict[str, type[Command]] = {kind.__name__: kind for kind in get_args(Command)}


def encode(command: Command) -> bytes:
    """The command as compact JSON with sorted keys: equal commands have equal bytes."""
    fields = {name: getattr(command, name) for name in command.__dataclass_fields__}
    return json.dumps({"kind": type(command).__name__, **fields}, sort_keys=True, separators=(",", ":")).encode()


def decode(encoded: bytes) -> Command:
    """Decode the result of `encode`.

    :raises DecodeError: the command is unknown, or a field is missing or has the wrong type.
    """
    try:
        fields = json.loads(encoded)
        command = from_json(_KINDS[fields["kind"]], fields)
        level = command.level if isinstance(command, FinalizeLevel) else getattr(command, "founded", 0)
        if level > NEWEST:
            raise ValueError(
                f"the cluster uses level {level}, but this release of Nebula supports at most level {NEWEST}"
            )
        return command
    except (ValueError, KeyError, TypeError, AttributeError) as bad:
        raise DecodeError(f"not a controller command: {describe_command(encoded)} ({bad!r})") from bad


def describe_command(encoded: bytes) -> str:
    """A command for display, without credentials or other fields that its class hides."""
    try:
        fields = json.loads(encoded)
        kind = _KINDS[fields["kind"]]
        public = {each.name for each in dataclasses.fields(kind) if each.repr} | {"kind"}
        return json.dumps({name: value if name in public else "***" for name, value in fields.items()})
    except ValueError, KeyError, TypeError, AttributeError:
        return f"{len(encoded)} bytes of an unknown kind"
