"""Steady groups: a healthy Raft group costs nothing between its records.

A dormant group (`dormancy.py`) that has a leader is *steady*: it stays dormant while records
flow. It has no timers and sends no heartbeats. Appends, their acknowledgements, segment rolls and config changes do not
wake it. The nodes' own heartbeats (`presence.py`) show that its members are alive, and this module does the other jobs
of the group's timers, for many groups in one call.

Rules that must not be broken:

1. A leader becomes steady only when it streams to every voter that it reaches, and these are a majority. A follower
   becomes steady only when its leader says so, with the call `steady`. If a follower refuses that call,
   the leader wakes.
2. A rejection, a vote, a pre-vote, a snapshot, a message of another term, and a change of members,
   leader or log start wake a replica.
3. A follower that acknowledges nothing for an election timeout, while it lacks records, is probed. That wakes the
   leader, unless the follower's node is unreachable: such a node is greeted when it is back. A leader with uncommitted
   records and no majority wakes.
4. The `steady` call carries the commit that no append has carried, but never more than the follower has acknowledged.
   It also carries compaction progress. It is made within 0.4 s, or up to 5 s if the node leads hundreds of partitions
   with traffic. Followers that serve consumers get the commit at once.
5. A leader that steps down tells its followers (`resigned`), because its node's heartbeats continue.
6. A follower asks whether its leader still leads (`follows`) if it is awake and hears nothing, and when the leader's
   node is back. A steady leader sends an awake follower `steady`. So a follower that wakes alone deposes nobody.
7. Once a minute every dormant replica without traffic is audited by the same two calls; rule 3 covers the others.
   No known fault depends on the audit: it limits the damage of an unknown one.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from math import ceil
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.process.turns import SHORT_SLICE_S
from nebula.broker.replicas.activity import Activity
from nebula.broker.replicas.calls import (
    GroupTerm,
    SteadyReply,
    SteadyRow,
    announce_resignations,
    announce_steady,
    confirm_leaderships,
)
from nebula.broker.replicas.environment import CONTROLLER, ReplicaLinks
from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import GroupID, Offset, Position, Term, Voter
from nebula.raft import RaftSettings
from nebula.raft.interface import LeaderView
from nebula.raft.leader import majority_of
from nebula.rare_branches import mark_rare

MAX_ROWS = 500
"""Groups in one call: about 20 kB, and a few milliseconds on either side."""
CHECKS_PER_S = 80
"""A check may take a leader's progress from the fast path, which costs tenths of a millisecond. The more leaders have
traffic, the longer each waits for its check, to keep to this rate. By then the next append has usually
carried the commit."""
MIN_CHECKS_PER_TICK, CHECK_TICKS = 8, 16
"""Leaders whose traffic has begun together are due together. Their checks are spread over so many ticks."""
MANY_WATCHED, USUAL_TICK_S = 512, 0.1
"""With more leaders to check, the node ticks more often than usual, and each tick does its share. A tick costs as much
as fifteen checks."""
REPORT_DELAY = 0.25
"""The share of a check's delay for which routine rows are collected. A call costs as much as twenty of its rows."""
MAX_CHECK_DELAY = 2.0
"""Election timeouts that a leader waits for its check at most."""
SILENCE_BEFORE_ASKING = 0.45
"""Election timeouts of silence after which an awake follower asks its leader:
more than the longest heartbeat interval of a crowded node, and early enough for a reply before the election timeout."""
AUDIT_S = 60.0
"""Seconds between the starts of two audits."""
AUDITED_PER_TICK = 50
"""Replicas audited in one tick. An idle node ticks five times a second, so it audits 15,000 replicas a minute."""


class SteadyGroups(ReplicaListener):
    """The steady groups of one node, as leader and as follower."""

    def __init__(
        self,
        replicas: Replicas,
        presence: Presence,
        links: ReplicaLinks,
        clock: Callable[[], float],
        settings: RaftSettings,
        leaderless: Callable[[Replica], None],
    ) -> None:
        """:param leaderless: queues a dormant follower for an election, because its leader is gone or has resigned."""
        self._replicas = replicas
        self._activity: Activity = replicas.activity
        self._presence = presence
        self._links = links
        self._clock = clock
        self._heartbeat = settings.heartbeat
        self._timeout = settings.election_timeout
        self._leaderless = leaderless
        self._to_announce: dict[Replica, None] = {}
        """Steady leaders whose followers get a row at the end of this tick."""
        self._to_report: dict[Replica, None] = {}
        """Steady leaders whose rows are routine: they only carry the commit or the progress of compaction."""
        self._resigned: dict[Replica, Term] = {}
        """Replicas that have stopped leading since the last tick, and the terms that they led."""
        self.stalled: dict[Replica, None] = {}
        """Leaders that were found with uncommitted records and a stalled follower.
        The fitness checks take them from here."""
        self._checked_ends: dict[Replica, Offset] = {}
        """The ends of the leaders whose latest check made no refresh."""
        self._to_audit: deque[GroupID] = deque()
        self._audit_at = clock() + AUDIT_S
        self._lonely_at = self._ticked_at = self._announced_at = 0.0
        replicas.listen(self)

    def serve_peers(self, calls: PeerCalls) -> None:
        """Register the calls that other nodes make."""
        announce_steady.serve(calls, self._on_steady)
        announce_resignations.serve(calls, self._on_resigned)
        confirm_leaderships.serve(calls, self._on_follows)

    def tick(self) -> None:
        """Do the periodic work. Its cost depends on the groups that are awake or have traffic,
        apart from a slice of the audit."""
        now = self._clock()
        watched = self._activity.watched
        share = min(1.0, (now - self._ticked_at) / USUAL_TICK_S) if watched > MANY_WATCHED else 1.0
        self._ticked_at = now
        delay = min(max(self._heartbeat, watched / CHECKS_PER_S), MAX_CHECK_DELAY * self._timeout)
        self._check_some(now, delay, ceil(share * max(watched / CHECK_TICKS, MIN_CHECKS_PER_TICK)))
        if now >= self._lonely_at:
            self._lonely_at = now + self._timeout / 5
            self.ask_leaders(filter(self._is_leader_silent, self._replicas.active.values()), awake=True)
        self._audit(now, ceil(share * AUDITED_PER_TICK))
        self._send_resignations()
        if self._to_announce or now >= self._announced_at + REPORT_DELAY * delay:
            self._announced_at = now
            self._send_announcements()

    # ── the leader ────────────────────────────────────────────────────────────────────────────────────────────────────

    def try_rest(self, replica: Replica) -> None:
        """Make an awake leader steady if its group is in sync (rule 1)."""
        if self._is_in_sync(replica) and not replica.busy:
            replica.rest()
            self._announce_and_watch(replica)

    def _announce_and_watch(self, replica: Replica) -> None:
        self._to_announce[replica] = None
        raft = replica.raft
        if any(raft.progress(voter) < raft.end() for voter in (raft.me, *self._followers(replica))):
            self._activity.watch(replica)

    def _is_in_sync(self, replica: Replica) -> bool:
        raft = replica.raft
        lead = raft.lead
        if (
            lead is None
            or lead.target is not None
            or lead.beat_now
            or lead.is_standing
            or replica.members.learners
            or replica.members.since > raft.commit
        ):
            return False
        others = self._followers(replica)
        return len(others) + 1 >= majority_of(len(raft.voters)) and all(map(lead.streams_to, others))

    def _followers(self, replica: Replica) -> list[Voter]:
        """Return the other voters that are expected to reply."""
        raft = replica.raft
        return [voter for voter in raft.voters if voter != raft.me and self._is_expected(replica, voter)]

    def _is_expected(self, replica: Replica, voter: Voter) -> bool:
        """Return whether a voter's node is reachable, and has opened this replica as far as the leader knows."""
        if not self._presence.reached(voter):
            return False
        lead = replica.raft.lead
        return voter.node not in self._presence.opening or (lead is not None and lead.streams_to(voter))

    def _check_some(self, now: float, delay: float, limit: int) -> None:
        """Check the leaders that have waited for `delay`. After a slice, continue only with those that are overdue."""
        for _ in range(limit):
            is_slice_over = self._clock() - now > SHORT_SLICE_S
            due = self._activity.take_watched(now - delay - is_slice_over * self._timeout / 2)
            if due is None:
                return
            self._check_followers(*due, now)

    def _check_followers(self, replica: Replica, queued_at: float, now: float) -> None:
        """Check a leader that was appended to. It stays queued until its followers have everything (rules 3 and 4)."""
        previous_end, end = self._checked_ends.pop(replica, None), replica.peek_replicated_end()
        if end is not None and end != previous_end:  # records flow to all followers, so no refresh is needed
            self._checked_ends[replica] = end
            replica.members.sample_commit(end)
            return self._activity.watch(replica)
        raft = replica.raft
        lead = raft.lead
        if lead is None or replica.stopped:
            return
        replica.members.sample_commit()
        lagging = lead.lagging()
        waits = bool(lagging) and self._chase(replica, lead, lagging, now)
        is_unchanged = replica.appended_at <= queued_at or raft.end().offset == previous_end
        idle = not waits and is_unchanged and raft.commit == raft.end()
        if idle or replica.log.compacted:
            self._to_report[replica] = None
        if not idle:
            self._activity.watch(replica)

    def _chase(self, replica: Replica, lead: LeaderView, lagging: list[Voter], now: float) -> bool:
        """Feed or probe the followers that lack records. Return whether any of them is still expected to catch up."""
        raft = replica.raft
        if raft.commit < raft.end() and not self._presence.reaches_majority(raft.me, raft.voters):
            replica.wake()  # check quorum makes it step down, which fails the waiting requests
        waits = False
        for voter in lagging:
            progress = lead.peers[voter]
            expected = self._is_expected(replica, voter)
            if progress.probing and not expected:
                continue
            waits = True
            if progress.is_stalled(now, self._timeout):
                if raft.commit < raft.end():
                    self.stalled[replica] = None
                if not progress.probing:
                    mark_rare("a steady leader probes a stalled follower")
                    raft.probe(voter)
                    replica.recheck()
                if expected:
                    replica.wake()
            elif progress.next < raft.tail.base and progress.room() > 0:
                replica.recheck()  # the fast path had no connection to this follower
        return waits

    def _send_announcements(self) -> None:
        by_voter: dict[Voter, list[Replica]] = {}
        for replica in self._to_announce | self._to_report:
            if replica.steady and replica.leads:
                for voter in self._followers(replica):
                    by_voter.setdefault(voter, []).append(replica)
        self._to_announce.clear()
        self._to_report.clear()
        for voter, replicas in by_voter.items():
            for lot in _chunks(replicas):
                self._announce(voter, lot)

    def _announce(self, voter: Voter, replicas: Sequence[Replica]) -> None:
        def replied(refused: list[GroupID]) -> None:
            self._replicas.wake(refused)

        def failed(_failure: Any) -> None:
            if self._presence.reached(voter):  # otherwise it is greeted when it is back
                self._replicas.wake(replica.group for replica in replicas)

        self.ask_follower(voter, replicas).addCallbacks(replied, failed)

    def ask_follower(self, voter: Voter, replicas: Sequence[Replica]) -> Deferred[list[GroupID]]:
        """Make the `steady` call for groups that are led here. Fires with those that the follower refuses.

        A follower that accepts a group is in the leader's term at that moment, so the reply also confirms reads.
        """
        rows = [_row(replica, voter) for replica in replicas]

        def replied(reply: SteadyReply) -> list[GroupID]:
            refused, compacted = reply
            for group, term, offset in compacted:
                if self._leads_in(group, term):
                    self._replicas.groups[group].raft.peer_compacted(voter, offset)
            return list(refused)

        return self._links.peer_calls.ask(voter.node, announce_steady, self._replicas.me, rows).addCallback(replied)

    def _leads_in(self, group: GroupID, term: Term) -> bool:
        """Return whether this node leads `group` in `term`."""
        replica = self._replicas.groups.get(group)
        return replica is not None and replica.term == term and replica.leads

    def closing(self, replica: Replica) -> None:
        self._checked_ends.pop(replica, None)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        term, leader = before
        if leader == self._replicas.me and replica.group != CONTROLLER:
            self._resigned[replica] = term

    def _send_resignations(self) -> None:
        """Tell the followers of groups that this node has stopped leading, unless a new leader is known (rule 5)."""
        by_voter: dict[Voter, list[GroupTerm]] = {}
        resigned = self._resigned
        self._resigned = {}
        for replica, term in resigned.items():
            if replica.leader is not None:
                continue
            for voter in replica.raft.voters:
                by_voter.setdefault(voter, []).append((replica.group, term))
        by_voter.pop(self._replicas.me, None)
        for voter, rows in by_voter.items():
            for lot in _chunks(rows):
                # If the call is lost with its connection, the follower asks when that is back.
                self._links.peer_calls.ask(voter.node, announce_resignations, self._replicas.me, lot).addErrback(
                    _ignore
                )

    def _on_follows(self, rows: Iterable[GroupTerm], awake: bool) -> list[GroupTerm]:
        """Reply with the groups that this node does not lead in the given terms (rule 6).
        `awake`: the caller's replicas are."""
        not_led = []
        for group, term in rows:
            if not self._leads_in(group, term):
                mark_rare("a follower asks a node that no longer leads")
                not_led.append((group, term))
            elif awake:
                # A call of its own stays in order with a later `resigned`. The reply travels on another connection.
                self._to_announce[self._replicas.groups[group]] = None
        return not_led

    # ── the follower ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _on_steady(self, leader: Voter, rows: Iterable[SteadyRow]) -> SteadyReply:
        refused = []
        compacted = []
        lives = self._presence.lives(leader)
        for group, term, commit_term, commit_offset, start, settled in rows:
            replica = self._replicas.groups.get(group)
            commit = Position(commit_term, commit_offset)
            if replica is None or not lives or not self._accept(replica, leader, term, commit, start):
                refused.append(group)
                continue
            replica.raft.compacted_everywhere(settled)
            if replica.log.compacted:
                compacted.append((group, term, replica.log.compacted))
        return refused, compacted

    def _accept(self, replica: Replica, leader: Voter, term: Term, commit: Position, start: Offset) -> bool:
        """Apply a leader's row, and become steady if this replica agrees with it."""
        raft = replica.raft
        if replica.group == CONTROLLER or replica.stopped:
            return False
        if term == raft.term and raft.leader == leader:
            self._learn(replica, leader, commit, start)
        elif term > raft.term or (term == raft.term and raft.leader is None):
            replica.touch()
            raft.follow(leader, term, commit, start)
        if raft.leader != leader or not raft.is_settled(term):
            return False
        if raft.commit < commit or raft.start_goal != start or replica.busy:
            return False
        replica.rest()
        return True

    def _learn(self, replica: Replica, leader: Voter, commit: Position, start: Offset) -> None:
        """Take up the commit and log start of the present leader.
        A new commit alone does not detach the replica from the fast path."""
        raft = replica.raft
        moves_start = start > raft.start_goal
        raft.follow(leader, raft.term, commit, start)
        if moves_start or replica.unusual:
            replica.recheck()
        elif raft.commit is not raft.applied_end:
            self._replicas.advance(replica)

    def _is_leader_silent(self, replica: Replica) -> bool:
        return replica.group != CONTROLLER and replica.raft.elector.silence > SILENCE_BEFORE_ASKING * self._timeout

    def ask_leaders(self, replicas: Iterable[Replica], awake: bool = False) -> None:
        """Ask the leaders of these replicas whether they still lead (rule 6).
        Replicas that follow nobody are skipped."""
        by_leader: dict[Voter, list[GroupTerm]] = {}
        for replica in replicas:
            leader = replica.leader
            if leader is not None and not replica.leads:
                by_leader.setdefault(leader, []).append((replica.group, replica.term))
        for leader, rows in by_leader.items():
            if self._presence.reached(leader):
                for lot in _chunks(rows):
                    self._ask_leader(leader, lot, awake)

    def _ask_leader(self, leader: Voter, rows: Sequence[GroupTerm], awake: bool) -> None:
        asked = self._links.peer_calls.ask(leader.node, confirm_leaderships, rows, awake)
        asked.addCallbacks(lambda not_led: self._on_resigned(leader, not_led), _ignore)

    def _on_resigned(self, leader: Voter, rows: Iterable[GroupTerm]) -> None:
        """Find other leaders for groups that `leader` no longer leads in the given terms."""
        for group, term in rows:
            replica = self._replicas.groups.get(group)
            if replica is None or replica.leads or (replica.term, replica.leader) != (term, leader):
                continue
            if replica.dormant:
                self._leaderless(replica)
            else:
                self._replicas.suspect_leader(replica)

    # ── the audit ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _audit(self, now: float, limit: int) -> None:
        """Compare the next dormant replicas with the rest of their groups (rule 7)."""
        if not self._to_audit:
            if now < self._audit_at:
                return
            self._audit_at = now + AUDIT_S
            self._to_audit.extend(self._replicas.groups)
        followers = []
        for _ in range(min(limit, len(self._to_audit))):
            replica = self._replicas.groups.get(self._to_audit.popleft())
            if replica is None or not replica.dormant or self._activity.has_traffic(replica):
                continue
            if replica.leads:
                self._audit_leader(replica)
            elif replica.leader is None or not self._presence.lives(replica.leader):
                self._leaderless(replica)
            else:
                followers.append(replica)
        self.ask_leaders(followers)

    def _audit_leader(self, replica: Replica) -> None:
        if self._is_in_sync(replica):
            self._announce_and_watch(replica)
        else:
            replica.wake()


def _row(replica: Replica, voter: Voter) -> SteadyRow:
    raft = replica.raft
    assert raft.lead is not None
    commit = min(raft.commit, raft.progress(voter))
    return replica.group, raft.leader_epoch, commit.term, commit.offset, replica.log.log_start, raft.lead.settled


def _chunks[T](rows: Sequence[T]) -> Iterator[Sequence[T]]:
    return (rows[first : first + MAX_ROWS] for first in range(0, len(rows), MAX_ROWS))


def _ignore(_failure: Any) -> None:
    """Drop the failure of a call that is repeated by other means."""
