"""The leader's state and work: sending to peers, committing, confirming, handing over. Exists only while leading."""

from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Protocol

from nebula.model import InvariantBroken, Offset, Position, Voter
from nebula.raft import messages as m
from nebula.raft.progress import EMPTY_PROBE_DUE, Progress
from nebula.rare_branches import mark_rare
from nebula.records.entries import Entry, Run

if TYPE_CHECKING:
    from nebula.raft.node import RaftNode

MAX_UNCOMMITTED = 128 << 20
"""Bytes that a leader accepts beyond the commit: a group that lost its majority must not grow (scenario 38).
A group that commits stays below it, because the node's commit budget and the largest batch are smaller together."""
REELECTION_TIMEOUTS = 5
"""Election timeouts for which a leader waits for its re-election. Unlike a heartbeat, it needs two syncs in a row."""


class ReadBudget(Protocol):
    """Limits the committed entries that are read for followers, and all entries for one whose queue is full.
    After a refusal, its owner must call `ready` again."""

    def allows(self, follower: Voter, position: Position, max_bytes: int) -> bool: ...
    def is_queue_full(self, follower: Voter) -> bool: ...
    def spend(self, nbytes: int) -> None: ...


class Leader:
    """Leader of one term, and of those that follow it by re-election."""

    def __init__(self, raft: RaftNode, now: float) -> None:
        self.raft = raft
        self.first_term = raft.term
        """No other node has led since this term."""
        self.term = raft.term
        """The term of new entries. While this leader stands for re-election, its ballot is one term ahead."""
        self.peers: dict[Voter, Progress] = {}
        self.round = 0
        self.beat_at = now
        self.check_at = now + raft.settings.election_timeout
        self.target: Voter | None = None
        self.give_up_at = 0.0
        self._first_offset = raft.end().offset
        self.beat_now = True
        self.feed_now = False
        """Whether a peer that has not been sent everything has responded, so that more may be sent now."""
        self.uncommitted = 0
        """Bytes proposed in this term that no majority has yet."""
        self.max_uncommitted = MAX_UNCOMMITTED
        """The maximum uncommitted bytes, beyond which no appends are accepted."""
        self._proposed: deque[tuple[Position, int]] = deque()
        self.config_changed()

    def config_changed(self) -> None:
        """The membership changed: keep a `Progress` for exactly its members."""
        raft = self.raft
        wanted = (set(raft.members.voters) | set(raft.members.learners)) - {raft.me}
        self.peers = {v: p for v, p in self.peers.items() if v in wanted}
        for voter in sorted(wanted - set(self.peers)):
            self.peers[voter] = Progress(raft.end(), raft.now)

    @property
    def is_standing(self) -> bool:
        """Whether this leader stands for re-election. Meanwhile it accepts entries, but sends and commits none."""
        return self.term != self.raft.ballot.term

    def await_reelection(self) -> None:
        """The requests for votes are about to leave."""
        self.check_at = self.raft.now + REELECTION_TIMEOUTS * self.raft.settings.election_timeout

    def reelected(self) -> None:
        """Continue in the next term. Peers that have voted have rejected the appends that were still in flight."""
        self.term = self.raft.term
        self.beat_now = True
        self.check_at = self.raft.now + self.raft.settings.election_timeout
        for progress in self.peers.values():
            progress.probe(progress.next)

    @property
    def unused(self) -> bool:
        """Whether this leader has appended nothing but its term marker."""
        return self.raft.end().offset == self._first_offset

    def append_run(self, start: Position, entry: Entry) -> None:
        """Append batches that were stamped in this term as if they had been proposed one by one, from `start` on."""
        tail = self.raft.tail
        if entry.end.term != self.raft.term or start != tail.end():
            raise InvariantBroken(f"group {self.raft.group}: batches for {start} in a log that ends at {tail.end()}")
        self.track_uncommitted(entry.end, len(entry.data))
        tail.append(entry)

    def track_uncommitted(self, end: Position, size: int) -> None:
        """A batch of `size` bytes was proposed up to `end`."""
        self.uncommitted += size
        self._proposed.append((end, size))

    def withdraw(self, position: Position) -> None:
        """Forget the batches that were proposed after `position`."""
        proposed = self._proposed
        while proposed and proposed[-1][0] > position:
            self.uncommitted -= proposed.pop()[1]

    def committed(self, position: Position) -> None:
        """Record that the entries up to `position` are committed."""
        proposed = self._proposed
        while proposed and proposed[0][0] <= position:
            self.uncommitted -= proposed.popleft()[1]

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def tick(self, now: float) -> None:
        raft = self.raft
        for progress in self.peers.values():
            progress.tick(now, raft.settings.heartbeat, raft.settings.election_timeout, raft.tail.start())
        if now >= self.beat_at:
            self.beat_at = now + raft.settings.heartbeat
            self.beat_now = True
        if now >= self.check_at:
            self._check_quorum(now)
        if self.target is not None and now > self.give_up_at:
            self.target = None

    def resume(self, now: float) -> None:
        """Ticks were left out by agreement: count the silence from now on (see `RaftNode.resume`)."""
        self.beat_now = True
        self.beat_at = now
        self.check_at = now + self.raft.settings.election_timeout
        for progress in self.peers.values():
            progress.heard = progress.moved = now

    def _check_quorum(self, now: float) -> None:
        """A leader that hears no majority steps down (dissertation §6.2)."""
        raft = self.raft
        self.check_at = now + raft.settings.election_timeout
        if self.is_standing or self.reachable() < majority_of(len(raft.members.voters)):
            mark_rare("check quorum deposes a leader")
            raft.become_follower(raft.term, None)

    def reachable(self) -> int:
        """The number of voters that responded within the last election timeout, including this node."""
        raft = self.raft
        since = raft.now - raft.settings.election_timeout
        return sum(1 for v in raft.members.voters if v == raft.me or self.peers[v].heard >= since)

    def silence(self, voter: Voter) -> float:
        """The time since a member last responded, in election timeouts."""
        return (self.raft.now - self.peers[voter].heard) / self.raft.settings.election_timeout

    def streams_to(self, voter: Voter) -> bool:
        """Return whether a member has acknowledged this leader's marker, and was sent everything that is written."""
        progress = self.peers[voter]
        return not progress.probing and progress.match.term == self.raft.term and progress.next >= self.raft.tail.base

    def lagging(self) -> list[Voter]:
        """Return the members that have not acknowledged everything that is written."""
        end = self.raft.tail.base
        return [voter for voter, progress in self.peers.items() if progress.match < end]

    def durable(self, count: int) -> Position:
        """The position up to which at least `count` voters have the log on disk;
        the start of all logs if there are fewer voters."""
        raft = self.raft
        matches = [raft.persisted_end if v == raft.me else self.peers[v].match for v in raft.members.voters]
        return sorted(matches)[-count] if count <= len(matches) else Position(0, 0)

    # ── answers ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def replied(self, sender: Voter, message: m.AppendReply | m.HeartbeatReply) -> None:
        raft, progress = self.raft, self.peers.get(sender)
        if progress is None or message.match > raft.tail.end():  # no correct peer acknowledges what it was never sent
            return
        progress.heard = raft.now
        if message.round > progress.round:
            progress.round = message.round
        if isinstance(message, m.HeartbeatReply):
            progress.start = max(progress.start, message.start)
            progress.compacted = message.compacted
            raft.follow_start(message.start)
        if isinstance(message, m.AppendReply) or message.match > progress.match:
            if raft.announce_to_stragglers and progress.match < min(raft.commit, message.match):
                self.beat_now = True  # a heartbeat announces the commit only as far as the follower has acknowledged
            progress.acknowledged(message.match, raft.now)
            if message.match > raft.commit:
                self.count()
            if progress.next < raft.tail.end():
                self.feed_now = True
        elif message.match < progress.match and not progress.probing and not progress.unacked:
            # The peer has less than it had, and no append is on its way that it could reject. In an idle group nothing
            # else would ever find out. So send one append without entries: its rejection says where to continue.
            mark_rare("an idle follower reports less than it had")
            progress.probe(progress.match)
        if self.target is not None:
            self.hand_over()

    def rejected(self, sender: Voter, message: m.AppendReject) -> None:
        progress = self.peers.get(sender)
        if progress is None:
            return
        progress.heard = self.raft.now
        # One without a position answers an earlier term of this leader, which counted other rounds.
        latest = message.prev != m.NO_POSITION and message.round >= progress.round
        if latest:
            progress.round = message.round
        if progress.probing and message.prev not in (progress.next, m.NO_POSITION):
            # After one lost append, the follower rejects all later ones that were in flight. The first rejection
            # started a probe. If each of the others started another, and each response a new stream, they would
            # multiply.
            return
        position, tail = message.last_common, self.raft.tail
        # The peer refused the run: check whether the local copy is corrupt.
        if position == message.prev and position >= tail.start():
            tail.check(position, self.raft.settings.run_bytes)
            return progress.refused(position, self.raft.now)
        # Before our start: its log may agree with ours only where ours is gone, and `_feed` installs the start.
        if position >= tail.start() and not tail.contains(position):
            mark_rare("a rejection names a position that the leader lacks")
            position = tail.last_in_term(position.term) if position.term < self.raft.term else tail.start()
        if latest:
            # This may be less than the peer had on its disk, after bit rot or a lost page cache: then it is sent again.
            # An outdated answer would be of an earlier round.
            progress.match = min(progress.match, position)
        progress.probe(position)

    def count(self) -> None:
        """Commit what a majority has on disk, if it is of this term (acknowledgement rule 1; §5.4.2)."""
        raft = self.raft
        if not raft.members.voters:
            return
        matches = [raft.persisted_end if v == raft.me else self.peers[v].match for v in raft.members.voters]
        position = agreed(matches)
        if position.term == raft.ballot.term and position > raft.commit:
            raft.set_commit(position)
            if raft.announce_commits:
                self.beat_now = True

    @property
    def confirmed(self) -> int:
        """The newest heartbeat round that a majority has acknowledged."""
        raft = self.raft
        if not raft.members.voters:
            return 0
        return int(agreed([self.round if v == raft.me else self.peers[v].round for v in raft.members.voters]))

    @property
    def settled(self) -> Offset:
        """Every replica, learners included, is known to have compacted everything before this offset.

        So no replica has a key's older records there, and none can send them to another. Then a deletion can be
        forgotten: the records that it deleted cannot come back, not even when a replica joins or is
        repaired after bit rot.
        """
        return min([self.raft.tail.log.compacted, *(peer.compacted for peer in self.peers.values())])

    @property
    def agreed_start(self) -> Offset:
        """The log start offset for consumers that a majority has durably reached."""
        raft = self.raft
        own = raft.tail.log.log_start
        return int(agreed([own if v == raft.me else self.peers[v].start for v in raft.voters])) if raft.voters else 0

    # ── handing over ────────────────────────────────────────────────────────────────────────────────────────────────

    def successor(self) -> Voter | None:
        """The recently responsive voter with the most complete log, which is the most likely to win an election."""
        since = self.raft.now - self.raft.settings.election_timeout
        others = [v for v in self.raft.members.voters if v in self.peers and self.peers[v].heard >= since]
        return max(others, key=self.raft.progress, default=None)

    def transfer(self, target: Voter) -> None:
        if target in self.raft.members.voters and target != self.raft.me:
            self.target, self.give_up_at = target, self.raft.now + self.raft.settings.election_timeout
            self.hand_over()

    def hand_over(self) -> None:
        """Ask the target of a transfer to stand, once it has everything and everything is committed.

        Then no client that waits for a commit is left without a response.
        """
        if self.target is not None and self.target in self.peers and not self.is_standing:
            end = self.raft.end()
            if self.peers[self.target].match >= end and self.raft.commit >= end:
                self.raft.promise(self.target, m.TimeoutNow(self.raft.term))

    # ── sending ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def send(self, budget: ReadBudget | None = None) -> None:
        """Send the heartbeats that are due, and as many appends as the windows and the `budget` allow."""
        if self.term != self.raft.ballot.term:
            return self._send_while_standing()
        if self.beat_now:
            self.beat_now = False
            raft, start, settled = self.raft, self.raft.tail.log.log_start, self.settled
            for voter, progress in self.peers.items():
                commit = min(raft.commit, progress.match)
                raft.promise(voter, m.Heartbeat(raft.term, commit, self.round, start, settled))
        self.feed_now = False
        end, latest = self.raft.tail.end(), None
        for voter, progress in self.peers.items():
            if progress.next < end or progress.is_probe_due:
                latest = self._feed(voter, progress, end, latest, budget)

    def _send_while_standing(self) -> None:
        """Keep the voters from campaigning: with heartbeats until the requests for their votes may leave, and then by
        repeating those."""
        raft, is_due = self.raft, self.beat_now
        self.beat_now = self.feed_now = False
        if is_due and raft.is_settled(raft.term):
            raft.elector.request_votes()
        elif is_due:
            for voter, progress in self.peers.items():
                commit = min(raft.commit, progress.match)
                raft.send(voter, m.Heartbeat(self.term, commit, self.round, raft.tail.log.log_start, self.settled))

    def _feed(
        self, voter: Voter, progress: Progress, end: Position, latest: m.Append | None, budget: ReadBudget | None
    ) -> m.Append | None:
        """Send as much as the window allows. `latest` was sent to another peer just now.
        Most peers are equally far, and get the same."""
        raft = self.raft
        while progress.next < end or progress.is_probe_due:
            room = progress.room()
            if room <= 0:
                return latest
            if progress.next < raft.tail.start():
                mark_rare("a follower is behind the start of the leader's log")
                progress.sent_start_record(raft.now)
                raft.promise(voter, m.Install(raft.term, raft.tail.log.start_record()))
                return latest
            is_empty = progress.state is EMPTY_PROBE_DUE
            if budget is not None and not is_empty and budget.is_queue_full(voter):
                return latest
            if latest is None or latest.prev != progress.next or is_empty or not 0 < latest.run.size <= room:
                paced_by = budget if progress.next < raft.commit and not is_empty else None
                limit = min(room, raft.settings.run_bytes)
                if paced_by is not None and not paced_by.allows(voter, progress.next, limit):
                    return latest
                run = Run((), progress.next, 0) if is_empty else raft.tail.run(progress.next, limit)
                if paced_by is not None:
                    paced_by.spend(run.size)
                latest = m.Append(raft.term, progress.next, run, raft.commit, self.round)
            raft.promise(voter, latest)
            progress.sent(latest.run.end, latest.run.size, raft.now)
        return latest


def majority_of(size: int) -> int:
    """How many of `size` voters decide."""
    return size // 2 + 1


def agreed(values: Iterable[Any]) -> Any:
    """The largest value that a majority has reached."""
    ordered = sorted(values, reverse=True)
    return ordered[majority_of(len(ordered)) - 1]
