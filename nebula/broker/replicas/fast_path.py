"""Lanes: partitions and connections that are lent to the kernel, which carries out their everyday traffic while Python waits for events.

`nebula/native/lanes.c` has the invariants. This half lends before each wait (`prepare`), notes afterwards what has happened, and takes
back. Without lanes everything works the same, in Python: that way is the reference.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from twisted.logger import Logger

from nebula import native
from nebula.broker.disk.commit import GroupCommit
from nebula.broker.disk.files import RealFile
from nebula.broker.process.counters import Histogram
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import CROWD_BEAT, Replicas
from nebula.model import GroupID, InvariantBroken, NodeName, Offset, Position, Term, Voter
from nebula.raft.leader import Leader, Progress, majority
from nebula.raft.runs import entries_of
from nebula.records.batch import walk
from nebula.records.entries import Run
from nebula.storage.disk import is_full
from nebula.storage.segment import LastBatch

CLIENT, INLET, OUTLET = range(3)
"""Kinds of connections. The kernel reads an inlet from another node, and writes an outlet to one."""
RETURNED, UNSENT, SEALED, FRAME = range(4)
"""What the kernel leaves to Python: a whole connection, bytes to send, bytes to send that TLS has sealed already, a node's frame."""
NEVER = (1 << 63) - 1
Grants = dict[bytes, dict[int, GroupID]]
"""What a client calls a topic -> the groups of its partitions."""


class AttachableConnection(Protocol):
    """What can be lent: a `FramedProtocol`."""

    take_back: Callable[[], None] | None

    @property
    def is_free(self) -> bool: ...
    @property
    def is_attachable(self) -> bool: ...
    def wires(self) -> tuple[int, int, int, int] | None: ...
    def hand_over(self) -> bytes: ...
    def take_up(self, begun: bytes) -> None: ...
    def returned(self, rest: bytes) -> None: ...
    def passed_on(self, frame: bytearray) -> None: ...
    def send_rest(self, rest: bytearray, sealed: bool) -> None: ...


class Outlets(Protocol):
    """What lanes need of `Peers`."""

    heard: dict[NodeName, float]

    def outlet(self, to: Voter, bulk: bool) -> AttachableConnection | None: ...


class PendingAck(NamedTuple):
    """A batch whose commit a client waits for. The last one of a request has the answer."""

    group: GroupID
    term: Term
    end: Offset
    committed: bool
    header: bytearray
    version: int
    answer: bytearray


class Released(NamedTuple):
    """What comes back with a connection."""

    rest: bytes
    """What was read and not taken."""
    owed: list[Any]
    """The fields of an `PendingAck` for each batch."""
    publishes: int
    allowance: int
    """Bytes that were left of it."""
    asks: bytes | None
    """The client id and the transactional id of the first request in `rest`, if that lacks a grant."""


class Moved(NamedTuple):
    """How far a lane has come. Offsets are of its term; counts are those since the last report."""

    group: GroupID
    end: Offset
    nbytes: int
    batches: int
    newest_ms: int
    last_at: int
    last_crc: int
    syncs: int
    marks: list[tuple[int, Offset, int]]
    grown: int
    persisted: Offset
    commit: Offset
    replies: list[tuple[int, Offset, int]]
    """Sender, how much it has on disk, heartbeat round."""
    errno: int
    """Of a write that has failed."""
    unwritten: bytearray | None
    """The batches that a leader took and sent on, and could not write."""
    unnoted: bytes
    """See `ReplicaProducers.followed`."""


class AttachedReplica:
    """A replica while it is lent."""

    __slots__ = ("fed", "file", "replica")

    def __init__(self, replica: Replica, file: RealFile, fed: dict[int, Progress]) -> None:
        self.replica, self.file = replica, file
        self.fed = fed
        """The followers that the kernel sends to, by their numbers as senders."""


class FastPath:
    log = Logger()

    def __init__(
        self, replicas: Replicas, drain: Drain, links: Outlets, syncs: GroupCommit, wall_ms: Callable[[], int]
    ) -> None:
        self._replicas, self._drain, self._links, self._syncs, self._wall_ms = replicas, drain, links, syncs, wall_ms
        self._c: Any = native.IN_C
        self._all = self._c.new_lanes()
        self.loans: dict[GroupID, AttachedReplica] = {}
        self._back: dict[GroupID, Replica] = {}
        """Replicas that have changed since the last wait. One that cannot be lent then is tried after its next change."""
        self._commit_changed: dict[GroupID, Replica] = {}
        """Those whose commit has moved, or who waits for it."""
        self.led: dict[GroupID, Replica] = {}
        """Those for whose commits answers may wait in the kernel."""
        self.wanted: dict[str, tuple[Mapping[str, str], dict[int, GroupID]]] = {}
        """The topics that clients were granted: their configs, and the groups of their partitions."""
        self.is_auth_required: Callable[[], bool] = bool
        self.rules: object = None
        """How far the cluster's state was applied, and whether rights were checked, when grants were last withdrawn."""
        self.clients: dict[int, AttachableConnection] = {}
        self._lent: dict[int, tuple[AttachableConnection, Callable[[Released], None]]] = {}
        self._offered: dict[AttachableConnection, Callable[[], object]] = {}
        self._outlets: dict[AttachableConnection, int] = {}
        self._busy: dict[int, AttachableConnection] = {}
        """Connections to which the kernel may not write."""
        self._senders: dict[Voter, int] = {}
        self._names: list[NodeName] = []
        self.timings = Histogram()
        """How long publishes have taken."""
        self.answered = 0
        self.stopped = False
        drain.lanes = self

    # ── replicas ────────────────────────────────────────────────────────────────────────────────────────────────────

    def recall(self, replica: Replica) -> None:
        """Python changes `replica` (invariant 3)."""
        self._back[replica.group] = replica
        loan = self.loans.pop(replica.group, None)
        if loan is not None:
            loan.file.recall = None
            self._c.recall(self._all, replica.group)

    def report_progress(self) -> None:
        """Nothing is left to report: `_note` has done that after the last wait."""

    def detach_all(self) -> None:
        for loan in list(self.loans.values()):
            self.recall(loan.replica)

    def commit_changed(self, replica: Replica) -> None:
        """The commit of `replica` has moved, or somebody waits for that."""
        if replica.group in self.loans or replica.group in self.led:
            self._commit_changed[replica.group] = replica

    def leadership_lost(self, replica: Replica) -> None:
        """`replica` leads no more. The answers that wait for it come back to Python, which refuses them."""
        self.recall(replica)
        if replica.group in self.led:
            self.take_clients_back()
            del self.led[replica.group]

    def _lend(self, replica: Replica) -> None:
        """Lend it, if nothing unusual happens there."""
        raft, chain = replica.raft, replica.log.chain
        end, term, (file, index), segment = raft.tail.base, raft.term, chain.active, chain.rows[-1]
        if replica.stopped or replica.group in self._drain.dirty or raft.quarantine is not None:
            return
        if not (raft.tail.idle and raft.is_settled(term) and end.term == term and isinstance(file, RealFile)):
            return
        if not (replica.caching or self._drain.is_sync_assured(replica)):
            return  # a sync of this one file would not cover all that is written
        room, fed, lead = chain.segment_bytes - segment.size, dict[int, Progress](), raft.lead
        peers: list[tuple[int, ...]] | None
        if lead is not None:
            rules = self._leads(replica, lead)
            peers = self._followers(replica, lead, fed) if rules is not None else None
            room = min(room, lead.most - lead.uncommitted)
        else:
            rules, peers = (0,) * 7, self._leader(replica)
        if rules is None or peers is None or file.descriptor < 0:
            return
        if self._c.lend(
            self._all, replica.group, term, end.offset, file.descriptor, segment.size, room, segment.newest_ms, index.marks[-1].at,
            _offset(raft.persisted_end, term), replica.caching, *rules, replica.producers.state.rows, peers,
        ):  # fmt: skip
            file.recall = partial(self.recall, replica)
            self.loans[replica.group] = AttachedReplica(replica, file, fed)
            self._commit_changed[replica.group] = replica
            if lead is not None:
                self.led[replica.group] = replica

    def _leads(self, replica: Replica, lead: Leader) -> tuple[int, ...] | None:
        """What the lane of a leader takes from clients; None if it is to take nothing."""
        raft, wanted = replica.raft, self.wanted.get(replica.place.topic) if replica.place is not None else None
        if wanted is None or lead.target is not None or not raft.serving or raft.members.since > raft.commit:
            return None
        if raft.me not in raft.voters or replica.min_durable > majority(len(raft.voters)):
            return None
        admission = replica.admission if replica.admission.configs is wanted[0] else replica.admit(wanted[0])
        now_ms = self._wall_ms()
        oldest, latest = max(now_ms - admission.before_ms, -NEVER), min(now_ms + admission.after_ms, NEVER)
        longest_s = raft.settings.election_timeout + CROWD_BEAT * raft.settings.heartbeat  # a heartbeat ends a loan
        oldest += int(1000 * longest_s)
        return True, lead.round, replica.log_start, admission.max_bytes, oldest, latest, admission.compacted

    def _followers(self, replica: Replica, lead: Leader, fed: dict[int, Progress]) -> list[tuple[int, ...]] | None:
        """The others of a group that is led here. Those that were sent everything get into `fed`; Python feeds the rest."""
        raft, rows = replica.raft, list[tuple[int, ...]]()
        for voter, progress in lead.peers.items():
            keeps_up = not progress.probing and progress.next == raft.tail.base and progress.room() > 0
            sender, outlet = self.number(voter), self._outlet(voter, True) if keeps_up else -1
            if outlet >= 0:
                fed[sender] = progress
            elif (
                keeps_up and (connection := self._links.outlet(voter, True)) is not None and connection.wires() is None
            ):
                return None  # it would get its batches only with the next heartbeat
            rows.append((sender, outlet, voter in raft.voters, _offset(progress.match, raft.term), progress.round))
        return rows

    def _leader(self, replica: Replica) -> list[tuple[int, ...]] | None:
        """Whom a follower's lane listens to and answers; None if its log is not known to equal that one's."""
        following = replica.raft.following
        if following is None or following.leader is None or following.verified != replica.raft.tail.base:
            return None
        outlet = self._outlet(following.leader, False)
        return [(self.number(following.leader), outlet, 0, 0, 0)] if outlet >= 0 else None

    # ── connections ─────────────────────────────────────────────────────────────────────────────────────────────────

    def number(self, voter: Voter) -> int:
        """What the kernel calls another node."""
        if voter not in self._senders:
            self._senders[voter] = len(self._names)
            self._names.append(voter.node)
        return self._senders[voter]

    def offer(self, connection: AttachableConnection, lend: Callable[[], object]) -> None:
        """Have `lend` called before the next wait, unless the connection cannot be lent then. It calls `watch`."""
        self._offered[connection] = lend

    def watch(
        self,
        connection: AttachableConnection,
        kind: int,
        back: Callable[[Released], None] = lambda _released: None,
        sender: int = 0,
        grants: Grants | None = None,
        who: bytes = b"",
    ) -> int:
        """Lend a connection, until its `take_back` is called or the kernel returns it. Returns its number, or -1 if it has none."""
        wires = connection.wires()
        if wires is None:
            return -1
        number = wires[0]
        self._c.watch(
            self._all, number, kind, sender, *wires[1:], grants, who, b"" if kind == OUTLET else connection.hand_over()
        )
        self._lent[number] = connection, back
        connection.take_back = partial(self._take_back, number)
        if kind != INLET:
            self._busy[number] = connection
        if kind == CLIENT:
            self.clients[number] = connection
        return number

    def _outlet(self, to: Voter, bulk: bool) -> int:
        connection = self._links.outlet(to, bulk)
        if connection is None or not connection.is_attachable:
            return -1
        if connection not in self._outlets and (number := self.watch(connection, OUTLET)) >= 0:
            self._outlets[connection] = number
        return self._outlets.get(connection, -1)

    def _release(self, number: int) -> bytes:
        """The kernel forgets a connection. Returns what it had read and not taken."""
        connection, back = self._lent.pop(number)
        connection.take_back = None
        self._busy.pop(number, None)
        self.clients.pop(number, None)
        if self._outlets.pop(connection, None) is not None:
            self.detach_all()  # they know its number (invariant 6)
        released = Released(*self._c.release(self._all, number))
        back(released)
        return released.rest

    def _take_back(self, number: int) -> None:
        connection = self._lent[number][0]
        begun = self._release(number)
        if begun:
            connection.take_up(begun)

    def take_clients_back(self) -> None:
        while self.clients:
            self._take_back(next(reversed(self.clients)))

    def reads(self, number: int) -> bool:
        """Does the kernel read this descriptor?"""
        return number in self._lent and self._lent[number][0] not in self._outlets

    def allow(self, number: int, nbytes: int) -> None:
        """The kernel takes no more bytes of a client's batches than these."""
        self._c.allow(self._all, number, nbytes)

    def publishes(self, number: int) -> int:
        """How many the kernel has taken of a client since it was lent."""
        return int(self._c.publishes(self._all, number))

    def stop(self) -> None:
        """Python does everything from now on."""
        self.stopped = True
        self.detach_all()
        while self._lent:
            self._take_back(next(reversed(self._lent)))

    # ── before a wait ───────────────────────────────────────────────────────────────────────────────────────────────

    def prepare(self) -> None:
        """Lend what can be lent, and tell the kernel what Python has done since the last wait."""
        controller = self._replicas.groups.get(CONTROLLER)
        rules = controller and controller.applied, self.is_auth_required()
        if rules != self.rules:  # rights, quotas, topics and configs may be others
            self.rules = rules
            self.wanted.clear()
            self.take_clients_back()
            for replica in self.led.values():
                self.recall(replica)
        if self._drain.space.full:
            self.detach_all()
            self._back.clear()
        if self._back:
            back, self._back = self._back, {}
            for replica in back.values():
                if not replica.unusual and self._replicas.activity.expects_records(replica):
                    self._lend(replica)
        if self._offered:
            offered, self._offered = self._offered, {}
            for connection, lend in offered.items():
                if connection.take_back is None and connection.is_attachable:
                    lend()
        self._tell()

    def _tell(self) -> None:
        for connection, number in self._outlets.items():
            if number not in self._busy and not connection.is_free:
                self._busy[number] = connection
                self._c.set_free(self._all, number, False)
        for number, connection in list(self._busy.items()) if self._busy else ():
            if not connection.is_attachable:
                self._take_back(number)
            elif connection.is_free:
                del self._busy[number]
                self._c.set_free(self._all, number, True)
        while self._commit_changed:
            group, replica = self._commit_changed.popitem()
            self._c.tell(self._all, group, *replica.applied, min(replica.awaited, NEVER))

    # ── a wait, and after it ────────────────────────────────────────────────────────────────────────────────────────

    def wait(self, epoll: int, seconds: float) -> list[tuple[int, int]]:
        """Wait for events as epoll's poll does, and return those that are for Python."""
        events: list[tuple[int, int]] = []
        stale = self._replicas.paused_after
        self._turns(self._c.wait_for_python, epoll, int(seconds * 1e6), int(stale * 1e6), events)
        self._replicas.step_down_after_pause()
        return events

    def play(self, hands: Any, turns: Iterator[dict[int, bytes]]) -> None:
        """The same for a simulator: `hands` write, sync, send and tell the time, and each turn has what came on some connections. The
        turns that are left when Python is wanted stay in the iterator."""
        if not self._replicas.step_down_after_pause() and not self.stopped:
            self._turns(self._c.play, hands, turns)

    def _turns(self, call: Callable[..., Any], *args: Any) -> None:
        try:
            self._note(*call(self._all, *self._syncs.in_place(), *args))
        except Exception as error:  # nobody knows what was done, and the logs on disk will say
            self.log.failure("the lanes have failed")
            self._drain.disk_failed(error)

    def _note(
        self,
        rows: list[Any],
        left: list[tuple[int, int, Any]],
        heard: list[tuple[int, float]],
        answered: list[tuple[float, int]],
        synced: list[tuple[float, int]],
        _cut_at: int,
        errno: int,
    ) -> None:
        """Make Python's state true again (invariant 1). Only then do what the kernel has left."""
        moved = [self._moved(Moved(*row)) for row in rows]
        for sender, at in heard:
            self._links.heard[self._names[sender]] = at
        for seconds, count in answered:
            self.timings.observe(seconds, count)
            self.answered += count
        if not (rows or left or errno):
            return
        error = OSError(errno, os.strerror(errno)) if errno else None
        self._syncs.synced_in_place(synced, error)
        found = [(what, number, self._lent[number][0], data) for what, number, data in left]
        rests = [(connection, self._release(number)) for what, number, connection, _ in found if what == RETURNED]
        for what, number, connection, data in found:
            if what in (UNSENT, SEALED):
                if number in self._lent:
                    self._busy[number] = connection
                connection.send_rest(data, what == SEALED)
        if error is not None:
            self._drain.disk_failed(error)
        for loan, row in moved:
            try:
                self._drain.guard(loan.replica, self._go_on, loan, row)
            except Exception:
                self.log.failure("somebody who waited for a commit has failed")
        for what, _, connection, data in found:
            if what == FRAME:
                connection.passed_on(data)
        for connection, rest in rests:
            connection.returned(rest)

    def _moved(self, row: Moved) -> tuple[AttachedReplica, Moved]:
        """Note what has happened in a lane. This calls nobody."""
        loan = self.loans[row.group]
        replica, raft = loan.replica, loan.replica.raft
        term, lead, before = raft.term, raft.lead, raft.tail.base
        if row.grown:
            replica.producers.state.grow(row.grown)
        if row.unnoted:
            replica.producers.followed(row.unnoted)
        if row.nbytes:
            end = replica.producers.end = Position(term, row.end)
            durable = row.persisted == row.end and not replica.caching
            last = LastBatch(row.last_at, row.last_crc)
            replica.log.chain.grew(end, row.nbytes, row.newest_ms, last, row.marks, durable)
            loan.file.used, loan.file.clean = True, loan.file.clean and durable
            raft.tail.wrote(end)
            replica.appended()
            if not (durable or replica.caching):
                self._drain.written(replica, end, row.nbytes)
                self._drain.soon()
            if lead is not None:
                lead.placed(end, row.nbytes)
                replica.produced.add(row.end - before.offset, row.nbytes, row.batches)
                for progress in loan.fed.values():
                    progress.sent(end, row.nbytes, raft.now)
            elif raft.following is not None:
                raft.following.verified = end
                raft.elector.heard()
        for sender, match, round_ in row.replies:
            progress = loan.fed[sender]
            progress.heard, progress.round = raft.now, max(progress.round, round_)
            progress.acknowledged(Position(term, match), raft.now)
        synced = row.persisted > _offset(raft.persisted_end, term)
        if synced:
            raft.persisted_end = Position(term, row.persisted)
        if lead is not None:
            lead.count()
        elif row.commit > max(0, _offset(raft.commit, term)):
            raft.set_commit(Position(term, row.commit))
        if synced and not replica.caching:
            replica.log.synced(raft.persisted_end, raft.commit)
        if row.errno:
            self._failed_write(loan, row.unwritten)
        return loan, row

    def _failed_write(self, loan: AttachedReplica, unwritten: bytearray | None) -> None:
        """Leave nothing behind the log's end. What a leader has taken waits in memory, as Raft's entries do that find no room."""
        replica, raft = loan.replica, loan.replica.raft
        with suppress(OSError):
            loan.file.truncate(replica.log.chain.rows[-1].size)
        if unwritten and raft.lead is not None:
            end = replica.producers.end = Position(raft.term, max(header.end_offset for _at, header in walk(unwritten)))
            for entry in entries_of(Run((unwritten,), end, len(unwritten)), raft.end()):
                raft.lead.append_run(raft.end(), entry)
            for progress in loan.fed.values():
                progress.sent(end, len(unwritten), raft.now)
            replica.short = True
        self._drain.mark(replica)

    def _go_on(self, loan: AttachedReplica, row: Moved) -> None:
        """Tell those who wait for a lane's replica."""
        replica, raft, drain = loan.replica, loan.replica.raft, self._drain
        if row.commit > raft.commit.offset:
            raise InvariantBroken(f"{replica.name}: its lane has committed {row.commit}, and Raft only {raft.commit}")
        if row.nbytes and replica.caching:
            drain.cached(replica, replica.log.end(), row.nbytes)
        if row.errno:
            error = OSError(row.errno, os.strerror(row.errno), loan.file.path)
            if not is_full(error):
                raise error
            drain.space.ran_out(error)
        elif replica.unusual or (raft.lead is not None and raft.lead.beat_now):
            drain.mark(replica)
        elif raft.commit is not raft.applied_end:
            replica.advance(raft.commit)
        if any(progress.room() <= 0 for progress in loan.fed.values()):
            self.recall(replica)  # Python feeds a follower whose window is full


def _offset(place: Position, term: Term) -> Offset:
    """A place as a lane of `term` has it; one of an earlier term is before all of its own."""
    return place.offset if place.term == term else -1
