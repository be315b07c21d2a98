"""One node of the model: a real `RaftNode` over a `MemoryLog`, and a disk that knows what is synced.

The methods that begin with `do_` are the commands of the same names in `tests/raft/script.py`,
without the node's own name.
"""

from itertools import pairwise
from math import inf
from typing import NamedTuple

from nebula.model import START, InvariantBroken, Position, Voter
from nebula.raft import Ballot, RaftNode, RaftSettings, codec
from nebula.raft import messages as m
from nebula.raft.invariants import SeenState, check_state, check_step
from nebula.raft.runs import entries_of
from nebula.records.entries import Entry, Run, StartRecord
from nebula.records.record import build_batch
from nebula.storage import MemoryLog
from tests.raft.script import members_in, position, voter
from tests.raft.steady_call import SteadyCall, make_call, serve_call

GROUP = 1


class Envelope(NamedTuple):
    sender: str
    to: str
    kind: str
    message: bytes | SteadyCall


class Link(NamedTuple):
    """An entry of a log, with the position that it continues."""

    before: Position
    end: Position
    data: bytes


class Facts(NamedTuple):
    """The part of a node's state that the properties read."""

    name: str
    term: int
    leads: bool
    start: Position
    log: tuple[Link, ...]
    synced: Position
    commit: Position
    voters: tuple[str, ...]
    lost: int | None
    """The number of synced offsets that damage has destroyed; None without damage."""
    is_quarantined: bool
    read: str
    """A read that must be current is "waiting" or "confirmed"; empty if there is none."""

    @property
    def end(self) -> Position:
        return self.log[-1].end if self.log else self.start


class NoRandomness:
    """The model decides when a timer expires, so no wait is drawn."""

    def uniform(self, least, most):
        return least


class Node:
    """A Raft node and its shell. No time passes: `now` is always 0."""

    def __init__(self, name, voters, learners, settings: RaftSettings, in_markers: bool) -> None:
        self.in_markers = in_markers
        self.ballot = Ballot(0, None)
        """The ballot on disk."""
        self.synced = START
        self.quarantine = None, False
        """The `quarantine` file: a position, and whether the former end is unknown."""
        self.lost = None
        self.sent = []
        self._start(voter(name), MemoryLog(StartRecord(START, (), voters, learners, b"", b"")), settings)
        self._drain()

    def _start(self, me: Voter, log: MemoryLog, settings: RaftSettings) -> None:
        self.raft = RaftNode(me, GROUP, log, self.ballot, NoRandomness(), 0.0, settings, *self.quarantine)
        self.slow = False
        self.unsynced: list[Ballot | Position] = []
        self.read = None
        """The leader's first term and the heartbeat round of a read."""

    @property
    def log(self) -> MemoryLog:
        return self.raft.tail.log

    def handle(self, verb: str, *arguments) -> list[Envelope]:
        """Carry out a command, and return the messages that leave.

        :raises NebulaError: it is refused, or breaks an invariant.
        """
        raft, before = self.raft, SeenState.of(self.raft)
        lead, end = raft.lead, raft.end()
        getattr(self, f"do_{verb}")(*arguments)
        self._drain()
        check_state(self.raft)
        self._check_members()
        if self.raft is raft:
            check_step(before, raft)
        if lead is not None and self.raft.lead is lead:
            self._check_leader(end, verb)
        sent, self.sent = self.sent, []
        return sent

    def _check_leader(self, end_before: Position, verb: str) -> None:
        """Check a step of a node that has led throughout it. Its clients wait for the positions of their entries."""
        name, raft = self.raft.me.node, self.raft
        if end_before >= raft.tail.start() and not raft.tail.contains(end_before):
            raise InvariantBroken(f"leader append-only: {name} has lost {end_before} (§5.3)")
        if self.in_markers and verb != "propose" and raft.end().offset != end_before.offset:
            raise InvariantBroken(f"membership rule 4: a change of {name} takes an offset")

    def _check_members(self) -> None:
        name, logged = self.raft.me.node, [voters for _, voters, _ in self.log.configs()]
        if self.raft.voters != logged[-1]:
            raise InvariantBroken(f"membership rule 2: the voters of {name} are not the latest in its log")
        if any(len(set(old) ^ set(new)) > 1 for old, new in pairwise(logged)):
            raise InvariantBroken(f"membership rule 3: the log of {name} changes several voters at once")

    def _drain(self) -> None:
        """Carry out Raft's effects in the order of `broker/replicas/drain.py`."""
        raft = self.raft
        while True:
            ready = raft.ready()
            for to, message in ready.messages:
                encoded = b"".join(codec.encode(GROUP, message))
                self.sent.append(Envelope(raft.me.node, to.node, type(message).__name__, encoded))
            if ready.ballot is not None:
                self.unsynced.append(ready.ballot)
            if ready.reset is not None:
                self.log.reset(ready.reset)
                self._forget_writes(ready.reset.position)
                raft.installed(ready.reset)
            if ready.truncate is not None:
                self.log.truncate(ready.truncate)
                self._forget_writes(min(self.synced, ready.truncate))
            if ready.entries:
                self.log.append(_single_batches(self.log.end(), ready.entries))
                self.unsynced.append(self.log.end())
            raft.applied(ready.commit)
            if self.unsynced and not self.slow:
                self.do_sync()
            elif ready.reset is None:
                break
        if raft.quarantine is None:
            self.quarantine = None, False
        if self.read is not None and (raft.lead is None or raft.lead.first_term != self.read[0]):
            self.read = None
        # Neither the count of cuts nor the time of the last message may tell two states apart. All timers have expired.
        raft.cuts = 0
        raft.elector.allow_for_delay(-inf)

    def _forget_writes(self, synced: Position) -> None:
        """Discard the syncs in progress, because the log was truncated (`Replica.persisted`)."""
        self.synced = synced
        self.unsynced = [write for write in self.unsynced if isinstance(write, Ballot)]

    def facts(self) -> Facts:
        raft, log = self.raft, self.log
        entries = entries_of(log.read(log.start(), 1 << 30), log.start())
        befores = [log.start(), *(entry.end for entry in entries)]
        links = tuple(
            Link(before, entry.end, bytes(entry.data)) for before, entry in zip(befores, entries, strict=False)
        )
        read = "" if self.read is None else "confirmed" if raft.confirmed_round >= self.read[1] else "waiting"
        return Facts(
            raft.me.node,
            raft.leader_epoch,
            raft.lead is not None,
            log.start(),
            links,
            self.synced,
            raft.commit,
            tuple(voter.node for voter in raft.voters),
            self.lost,
            raft.quarantine is not None,
            read,
        )

    # ── commands ────────────────────────────────────────────────────────────────────────────────────────────────────

    def do_receive(self, sender: str, message: bytes | SteadyCall) -> None:
        raft = self.raft
        if not isinstance(message, SteadyCall):
            raft.step(voter(sender), codec.decode(memoryview(message))[1])
        elif serve_call(raft, voter(sender), message):
            if self.ballot.term != message.term or raft.term != message.term:
                raise InvariantBroken(f"{raft.me.node} confirms the reads of term {message.term}, which is not its own")
            if raft.commit < message.commit:
                raise InvariantBroken(f"{raft.me.node} becomes steady without {message.commit}, which is committed")

    def do_stand(self) -> None:
        self.raft.tick(0.0)

    def do_campaign(self) -> None:
        self.raft.step(self.raft.me, m.TimeoutNow(self.raft.term))

    def do_propose(self, text: str) -> None:
        self.raft.propose(build_batch([(None, text.encode(), (), 0)]), 1)

    def do_change(self, _voters: str, *words: str) -> None:
        self.raft.change(*members_in(words), self.in_markers, START)  # a new voter may lag by any amount

    def do_markers(self) -> None:
        self.in_markers = True

    def do_transfer(self, target: str) -> None:
        self.raft.transfer(voter(target))

    def do_beat(self) -> None:
        self.raft.beat_soon()

    def do_probe(self, peer: str) -> None:
        self.raft.probe(voter(peer))

    def do_steady(self, peer: str) -> None:
        self.sent.append(Envelope(self.raft.me.node, peer, "SteadyCall", make_call(self.raft, voter(peer))))

    def do_read(self) -> None:
        self.read = self.raft.lead.first_term, self.raft.confirm()

    def do_compact(self) -> None:
        position = self.raft.commit
        self.log.delete_before(self.log.record_at(position, position.offset, b""))
        self.raft.log_starts(position)

    def do_slow(self) -> None:
        self.slow = True

    def do_sync(self, what: str = "") -> None:
        """Finish the oldest write of a ballot or of the log. Without `what`, finish all writes and be fast again."""
        kind = {"ballot": Ballot, "log": Position, "": object}[what]
        writes = [write for write in self.unsynced if isinstance(write, kind)]
        self.slow = self.slow and bool(what)
        for write in writes[:1] if what else writes:
            self.unsynced.remove(write)
            if isinstance(write, Ballot):
                self.ballot = write
                self.raft.ballot_persisted(write)
            else:
                self.synced = write
                self.raft.persisted(write)

    def do_reboot(self) -> None:
        self.log.truncate(self.synced)
        self._start(self.raft.me, self.log, self.raft.settings)

    def do_damage(self, keep: str, former_end: str) -> None:
        self.quarantine = (START, True) if former_end == "unknown" else (self.synced, False)
        self.synced, self.lost = position(keep), self.synced.offset - position(keep).offset
        self.do_reboot()


def _single_batches(start: Position, entries: list[Entry]) -> list[Entry]:
    """One immutable entry for each batch, so that equal logs are equal however their batches arrived."""
    chunks = tuple(entry.data for entry in entries)
    batches = entries_of(Run(chunks, entries[-1].end, sum(map(len, chunks))), start)
    return [Entry(batch.end, bytes(batch.data), batch.kind) for batch in batches]
