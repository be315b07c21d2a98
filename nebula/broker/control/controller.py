"""The controller: group 0's committed records applied to ClusterState, and commands submitted from any node.

Every node has group 0's log, as voter or learner, and applies it; so every node answers Metadata from its own state. A
command is submitted at group 0's leader: a node that is not it forwards over the control link. Its result is known
when it is committed *and* applied.

The log does not grow forever: once enough was applied since the log's start, the state becomes the snapshot in a new
start record, and what lies before it is deleted. Each node does so by itself, at a quiet moment; a node that lies
before its leader's start is sent that record. What a crash leaves is either the old start with all of the
log, or the new one.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

from attrs import define
from twisted.internet.defer import Deferred, fail, gatherResults, succeed
from twisted.logger import Logger

from nebula.broker.calls.errors import OtherTerm
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.calls.transport_calls import call_in_term
from nebula.broker.control.calls import (
    ControllerUnreachable,
    find_controller,
    find_departed_replicas,
    get_read_point,
    submit_command,
    submit_through_peer,
    wait_until_applied,
)
from nebula.broker.process.clock import Clock, with_timeout
from nebula.broker.process.turns import WaitList
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.cluster import commands
from nebula.cluster.access.register import AccessCommand
from nebula.cluster.commands import Command, EditConfigs, RegisterNode, SetConfigs, SetDrained
from nebula.cluster.mirrors import PromoteMirror, SetMirror
from nebula.cluster.needed_levels import needed_level
from nebula.cluster.results import Result, refused_result
from nebula.cluster.state import ClusterState
from nebula.model import (
    Buffer,
    DecodeError,
    GroupID,
    InvariantBroken,
    NebulaError,
    NodeName,
    NotLeading,
    Offset,
    Position,
    Term,
)
from nebula.records.batch import crc_ok, read_header
from nebula.records.entries import StartRecord
from nebula.records.record import build_batch, read_records

CONTROLLER_TOPIC = "controller"
"""Directory name of group 0; it is no topic, clients cannot name it."""
APPLY_BYTES = 1 << 13
"""Bytes of the controller's log applied per reactor turn: about thirty commands, or one large one."""

SEGMENT_BYTES = 1 << 20
"""The segment size of group 0's log: small, so that what a snapshot covers can be deleted soon."""
SNAPSHOT_BYTES = 1 << 20
"""Bytes applied between snapshots: a few thousand commands, which keeps the log at about three segments. If the
snapshot is larger, its size is used instead, so that writing snapshots costs no more than writing the log.
"""
SNAPSHOT_PARTS_AT_ONCE = 2
"""Parts of a snapshot that are encoded at a time. A small one has only one."""


NO_CONTROLLER = "the cluster has no controller right now; try again"
OLDER_NODES = refused_result(
    "OlderNodes",
    "NEB-1111 The cluster's level is too low for this change. Upgrade all nodes, then run `nebula upgrade`.",
)


@define(eq=False, repr=False, slots=False)
class Controller:
    """Applies group 0 and submits to it."""

    log = Logger()

    replica: Replica
    _calls: PeerCalls
    _any_peer: Callable[[], NodeName | None]
    _later: Callable[[Callable[[], None]], object]
    """Schedules a call for a later reactor turn."""
    _on_applied: Callable[[Command, Result], None] = lambda _command, _outcome: None
    """Called with each applied command and its result."""
    _on_restored: Callable[[ClusterState], None] = lambda _before: None
    """Called with the previous state when a leader's snapshot replaces it."""

    def __attrs_post_init__(self) -> None:
        self._resting = False
        """Whether applying is paused until an already scheduled reactor turn."""
        self.state = ClusterState()
        self.applied: Offset = 0
        self._bytes_since_snapshot = 0
        """Bytes of the log that were applied since its start."""
        self._snapshot_size = 0
        self._encoding: tuple[Position, int, Iterator[bytes], list[bytes]] | None = None
        """The snapshot being encoded: its position, how much of `_bytes_since_snapshot` it covers, the remaining parts,
        and the finished parts."""
        self._results: dict[Offset, Deferred[Result]] = {}
        self._asked: dict[Deferred[Any], NodeName] = {}
        """Pending requests that were forwarded to a leader, with that node's name."""
        self._late: set[Deferred[Any]] = set()
        """The pending requests whose node was no longer the leader at the last tick."""
        self.propagation: Propagation | None = None
        """Delays the results of access and config changes until the other nodes have applied them."""
        self.replica.drive(self)
        self._begin_with(self.replica.log.start_record())

    @property
    def leader(self) -> NodeName | None:
        leader = self.replica.leader
        return leader.node if leader is not None else None

    @property
    def knows_all(self) -> bool:
        """Whether this node is the leader and has applied all committed commands."""
        return self.replica.serving and self.applied >= self.replica.high_watermark

    def submit(self, command: Command) -> Deferred[Result]:
        """Fires with what `ClusterState.carry_out` returned, here or at the leader.

        :raises ControllerUnreachable: (as failure) no leader, or it went away;
            whether the command took effect is unknown.
        """
        if self.replica.leads:
            return self.submit_here(commands.encode(command))
        if not self.state.finalized(needed_level(command)):
            return succeed(OLDER_NODES)  # the leader may be of an older release, and not ask
        may_pass_on = isinstance(command, RegisterNode)  # a node that is not registered may have no link to the leader
        return Deferred.fromCoroutine(self._submit_elsewhere(commands.encode(command).decode(), may_pass_on))

    async def _submit_elsewhere(self, encoded: str, may_pass_on: bool) -> Result:
        """Send a command to the leader. If this node does not know the present one, a peer may."""
        calls, peer = self._calls, self.leader or self._any_peer()
        if peer is None:
            raise ControllerUnreachable(NO_CONTROLLER)
        if self.leader is not None:
            with suppress(OtherTerm):
                return await self._submit_in_term(self.leader, self.replica.term, encoded)
        leader, term = await calls.ask(peer, find_controller)
        if leader is None or not may_pass_on or calls.is_served_by(leader, call_in_term):
            return await self._submit_once(leader, term, encoded)
        return await self._watch(peer, calls.ask(peer, submit_through_peer, encoded))

    async def _submit_once(self, leader: NodeName | None, term: Term, encoded: str) -> Result:
        if leader is None:
            raise ControllerUnreachable(NO_CONTROLLER)
        try:
            return await self._submit_in_term(leader, term, encoded)
        except OtherTerm:
            raise ControllerUnreachable("the controller changed; try again") from None

    def _submit_in_term(self, leader: NodeName, term: Term, encoded: str) -> Deferred[Result]:
        return self._watch(leader, self._calls.ask_in_term(leader, CONTROLLER, term, submit_command, encoded))

    def _watch[T](self, name: NodeName, call: Deferred[T]) -> Deferred[T]:
        """The result of a call to `name`.
        It fails early if that node was the leader, and has been replaced (`tick`)."""
        response: Deferred[Any] = Deferred()
        if name == self.leader:
            self._asked[response] = name

        def finished(outcome: Any) -> None:
            self._asked.pop(response, None)
            self._late.discard(response)
            if not response.called:
                response.callback(outcome)  # a Failure too

        call.addBoth(finished)
        return response

    def tick(self) -> None:
        """Periodically detect forwarded requests whose node hangs:
        it is no longer the leader, and has had time to say so."""
        for response, name in list(self._asked.items()):
            if self.leader is None or self.leader == name:
                self._late.discard(response)
            elif response not in self._late:
                self._late.add(response)
            else:
                del self._asked[response]
                response.errback(ControllerUnreachable(f"the controller {name} did not respond; try again"))

    def submit_here(self, encoded: bytes) -> Deferred[Result]:
        """As the leader, append a command. The result fires when it is applied.

        Only decodable commands are accepted: any other would permanently stop the state machine of every node.
        """
        result: Deferred[Result] = Deferred()
        batch = build_batch([(None, encoded, (), 0)])
        try:
            if not self.state.finalized(needed_level(commands.decode(encoded))):
                return succeed(OLDER_NODES)
            done = self.replica.append(batch, read_header(batch))
        except DecodeError as unreadable:
            result.errback(unreadable)
            return result
        except NotLeading:
            result.errback(ControllerUnreachable("the controller changed; try again"))
            return result
        except NebulaError as error:  # a full disk, or no majority that writes: nothing was appended
            result.errback(ControllerUnreachable(f"the controller is not accepting commands: {error}"))
            return result
        # The batch is already placed; register before anything can be applied.
        offset = self.replica.end.offset - 1
        self._results[offset] = result

        def lost(_failure: object) -> None:
            waiting = self._results.pop(offset, None)
            if waiting is not None:
                waiting.errback(ControllerUnreachable("the controller changed before the command was committed"))

        done.addErrback(lost)
        return result

    # ── what other nodes ask ────────────────────────────────────────────────────────────────────────────────────────

    def serve_peers(self) -> None:
        submit_command.serve(self._calls, lambda encoded: self.submit_here(encoded.encode()))
        submit_through_peer.serve(
            self._calls, lambda encoded: self._submit_once(self.leader, self.replica.term, encoded)
        )
        find_controller.serve(self._calls, lambda: (self.leader, self.replica.term))
        get_read_point.serve(self._calls, self.read_point_here)
        find_departed_replicas.serve(self._calls, self._departed_groups)

    def _departed_groups(self, name: NodeName, groups: list[GroupID]) -> list[GroupID]:
        """As the leader, whose state is current, return those of `groups` that the node `name` no
        longer needs to store."""
        if not self.knows_all:
            raise ControllerUnreachable("the controller changed; try again")
        return self.state.departed(name, groups)

    # ── reading ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def read_point(self) -> Deferred[Offset]:
        """Fire with an offset that covers all commands committed before this call.

        :raises ControllerUnreachable, NotLeading, PeerGone: (as failure) the leader cannot be asked now.
        """
        if self.replica.leads:
            return self.read_point_here()
        if self.leader is None:
            return fail(ControllerUnreachable(NO_CONTROLLER))
        return self._watch(self.leader, self._calls.ask(self.leader, get_read_point))

    def read_point_here(self) -> Deferred[Offset]:
        """As the leader, return the commit offset once a heartbeat round has confirmed the leadership."""
        try:
            return self.replica.confirmed().addCallback(lambda _none: self.replica.high_watermark)
        except NotLeading as lost:
            return fail(lost)

    # ── snapshots ───────────────────────────────────────────────────────────────────────────────────────────────────

    def compact(self, at_least: int = SNAPSHOT_BYTES) -> bool:
        """Snapshot the state and trim the log, if the log has grown enough. Return True when done. Call this at a quiet
        moment.

        A state with thousands of topics takes several calls, between which commands are applied as usual. So does a
        snapshot for which the disk has no space.
        """
        if self._encoding is None:
            position = self.replica.applied
            if self._bytes_since_snapshot < max(at_least, self._snapshot_size) or position.offset != self.applied:
                return False
            self._encoding = position, self._bytes_since_snapshot, self.state.encoded_parts(), []
        position, covered, parts, made = self._encoding
        made += (new := list(islice(parts, SNAPSHOT_PARTS_AT_ONCE)))
        if len(new) == SNAPSHOT_PARTS_AT_ONCE:
            return False
        snapshot = b"".join(made)
        if not self.replica.begin_at(position, position.offset, b"", snapshot):
            return False
        self._encoding, self._bytes_since_snapshot, self._snapshot_size = (
            None,
            self._bytes_since_snapshot - covered,
            len(snapshot),
        )
        return True

    def installed(self, start: StartRecord) -> None:
        """Replace the state with the snapshot in `start`, which the leader sent."""
        before = self.state
        self._begin_with(start)
        self._on_restored(before)

    def _begin_with(self, start: StartRecord) -> None:
        self.state = ClusterState.decode(start.snapshot) if start.snapshot else ClusterState()
        self._encoding = None
        self.applied, self._bytes_since_snapshot, self._snapshot_size = start.position.offset, 0, len(start.snapshot)

    # ── applying ────────────────────────────────────────────────────────────────────────────────────────────────────

    def committed(self, commit: Position) -> None:
        """Apply committed commands. A large backlog is spread over several reactor turns."""
        until = self._bytes_since_snapshot + APPLY_BYTES
        while self.applied < commit.offset:
            if self._resting:
                return
            if self._bytes_since_snapshot >= until:
                self._resting = True
                self._later(self._resume)
                return
            chunks = self.replica.log.read_records_at(self.applied, APPLY_BYTES, commit.offset)
            if not chunks:
                return
            for chunk in chunks:
                self._apply_chunk(chunk)
        self.replica.applied_to(commit)

    def _resume(self) -> None:
        self._resting = False
        self.replica.touch()

    def _apply_chunk(self, chunk: Buffer) -> None:
        at = 0
        while at < len(chunk):
            header = read_header(chunk, at)
            if not crc_ok(chunk, at):  # otherwise this node's state would diverge from all others
                self.replica.log.report_corruption(f"the batch at offset {header.base_offset} has a wrong checksum")
            if not header.is_control and header.end_offset > self.applied:
                for record in read_records(chunk, at):
                    if record.offset >= self.applied and record.value is not None:
                        self._apply(record.offset, bytes(record.value))
            self.applied = max(self.applied, header.end_offset)
            self._bytes_since_snapshot += header.size
            at += header.size

    def _apply(self, offset: Offset, encoded: bytes) -> None:
        try:
            command = commands.decode(encoded)
        except DecodeError as newer:
            raise InvariantBroken(f"this release of Nebula is too old for the cluster: {newer}") from newer
        outcome = self.state.carry_out(command)
        self._on_applied(command, outcome)
        waiting = self._results.pop(offset, None)
        if waiting is None:
            return
        if self.propagation is not None and isinstance(command, ENFORCED_BY_EVERY_NODE):
            self.propagation.wait(offset + 1).addCallback(lambda _none: waiting.callback(outcome))
        else:
            waiting.callback(outcome)


ENFORCED_BY_EVERY_NODE = EditConfigs | SetConfigs | AccessCommand | SetDrained | SetMirror | PromoteMirror
PROPAGATION_TIMEOUT_S = 0.25
"""How long the result of such a command waits for the slowest node.
A healthy one needs an fsync and two round trips."""


class Propagation:
    """Lets the controller's leader wait until every live node has applied its log up to an offset.

    One round of requests is in flight at a time. A node that misses a round's timeout is not waited for until it has
    responded, so a slow node delays a long series of commands once, and not every command of it.
    """

    def __init__(self, clock: Clock, calls: PeerCalls, live_peers: Callable[[], Iterable[NodeName]]) -> None:
        self._clock = clock
        self._calls = calls
        self._live_peers = live_peers
        self._next_round = WaitList[None]()
        self._offset: Offset = 0
        self._in_flight = False
        self._asked: set[NodeName] = set()
        """The nodes that have not responded yet, to this round or an earlier one."""

    def wait(self, offset: Offset) -> Deferred[None]:
        """Fire once the live nodes have applied everything before `offset`, or have timed out. Never fails."""
        self._offset = max(self._offset, offset)
        done = self._next_round.add()
        if not self._in_flight:
            self._begin_round()
        return done

    def _begin_round(self) -> None:
        waiting = self._next_round
        self._next_round = WaitList()
        self._in_flight = True

        def end(_outcome: object) -> None:
            self._in_flight = False
            if self._next_round:
                self._begin_round()
            waiting.fire(None)

        requests = [self._ask(name) for name in self._live_peers() if name not in self._asked]
        responded: Deferred[Any] = Deferred(lambda _cancelled: None)  # the timeout must not cancel the requests
        gatherResults(requests).addCallback(lambda _all: None if responded.called else responded.callback(None))
        with_timeout(self._clock, PROPAGATION_TIMEOUT_S, responded).addBoth(end)

    def _ask(self, name: NodeName) -> Deferred[None]:
        self._asked.add(name)
        applied = self._calls.ask(name, wait_until_applied, self._offset)
        return applied.addBoth(lambda _outcome: self._asked.discard(name))
