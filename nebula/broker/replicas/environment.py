"""The dependencies of replicas: real in a node, simulated in a test."""

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NotRequired, Protocol, TypedDict

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.disk.space import DiskSpace, Unlimited
from nebula.broker.replicas.catch_up import CatchUpPacer
from nebula.broker.replicas.read_ahead import ReadAhead
from nebula.model import GroupID, NodeName, Position, Voter
from nebula.records.entries import StartRecord
from nebula.storage.background import Background, ImmediateBackground
from nebula.storage.disk import Disk
from nebula.storage.journal import JournalSettings
from nebula.storage.spread_sync import Timers

CONTROLLER: GroupID = 0
"""The group whose log is the cluster's state."""


class Hello(TypedDict):
    """The greeting that a node sends on every connection to a peer."""

    node: NodeName
    incarnation: str
    """The incarnation of the node's disk."""
    cluster: str
    """The cluster ID; empty until the node belongs to one."""
    voters: list[list[str]]
    """The controller's first voters, as (node, incarnation), if the node was one of them."""
    members: list[NodeName]
    """The names that it was started with, its own among them."""
    host: str
    port: int
    """Gossip's."""
    raft: NotRequired[int]
    """Raft's port, on the same host."""
    run: NotRequired[str]
    """The ID of the node's process, which changes at each start."""
    said: NotRequired[int]
    """The sequence number of this hello within the process."""
    twin: NotRequired[str]
    """Sent to a refused process: the address of the accepted one with the same name."""
    full: NotRequired[bool]
    """Whether the node's disk is full, so that it should not lead."""
    opening: NotRequired[bool]
    """Whether the node has just started and is still opening its replicas."""
    secured: NotRequired[int]
    """The node's `SecurityStage`, while an open cluster is being secured."""
    level: NotRequired[int]
    """The highest level that it knows (`nebula.levels`)."""
    finalized: NotRequired[int]
    """The highest level that its cluster is known to have finalized."""
    tier: NotRequired[str]
    """The URL of its bucket for tiered storage; empty if it has none."""
    founded: NotRequired[int]
    """The level at which its cluster was founded, if the node was one of the founders."""


def founders_in_hello(hello: Hello) -> list[NodeName]:
    """The nodes that founded the sender's cluster; empty if the sender joined it later."""
    return [str(voter[0]) for voter in hello["voters"] if isinstance(voter, list) and voter]


def counts_as_member(hello: Hello, name: NodeName) -> bool:
    """Whether a hello shows that `name` belongs to the sender's cluster:
    as a founder, or as a peer through which the sender joined."""
    names = founders_in_hello(hello) or hello.get("members")
    return bool(hello["cluster"]) and name != hello["node"] and isinstance(names, list) and name in names


class ReplicaLinks(Protocol):
    """A replica's interface to the other nodes: Raft messages, calls and liveness."""

    heard: dict[NodeName, float]
    """The time of the last message from each node, by the environment's clock."""
    peer_calls: PeerCalls

    def send(self, to: Voter, group: GroupID, message: Any) -> None: ...
    def flush(self) -> None:
        """Flush everything that was sent since the last call."""

    def connected(self, voter: Voter) -> bool:
        """Whether the voter's node is connected and has the voter's disk."""

    def beat(self) -> None:
        """Send a node-level heartbeat to every peer."""


class Syncer(Protocol):
    """Group commit: make `files` durable, then call `done` with None or the error."""

    def request(self, files: Iterable[Any], nbytes: int, done: Callable[[BaseException | None], None]) -> None: ...


@dataclass(frozen=True, kw_only=True)
class ReplicaEnvironment:
    """The dependencies of a replica host, real or simulated."""

    disk: Disk
    directory: str
    peers: ReplicaLinks
    log_syncs: Syncer
    """Sync rounds of the replicas' logs."""
    ballot_syncs: Syncer
    """Separate sync rounds for terms and votes, so that a vote never waits for a large write."""
    at_turn_end: Callable[[Callable[[], None]], None]
    clock: Callable[[], float]
    """Seconds on a monotonic clock."""
    rng: random.Random
    stirred: Callable[[], None] = lambda: None
    """Called when something needs ticks, so that the next one comes sooner than on an idle node."""
    space: DiskSpace = field(default_factory=Unlimited)
    background: Background = field(default_factory=ImmediateBackground)
    """Writes the files that no request waits for."""
    removals: Background | None = None
    """Deletes segments and logs. Without it `background` does."""
    journal: JournalSettings = field(default_factory=JournalSettings)
    timers: Timers | None = None
    """Pace the journal's checkpoints. Without them each syncs all its segments at once."""
    catch_up: CatchUpPacer | None = None
    read_ahead: ReadAhead | None = None
    """Loads old records for queues and followers. Without it the reactor reads them from the disk."""
    verify: bool = False
    """Read every byte of a log at a start, instead of believing its checkpoint."""


class StateMachine(Protocol):
    """A state machine that follows a group's committed records. `Replica.drive` attaches it."""

    def committed(self, commit: Position) -> None:
        """All records before `commit` are committed.
        The machine reports what it has applied by `Replica.applied_to`."""

    def installed(self, start: StartRecord) -> None:
        """The log was replaced by one that begins here, with the machine's state in it."""
