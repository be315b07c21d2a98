"""Confirms that this node still leads its groups: after a pause,
and for reads of dormant groups (durability rule 6)."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred

from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import GroupID, NotLeading, Term, Voter
from nebula.raft.leader import majority_of

MAX_GROUPS_PER_TICK = 500
"""Groups asked about, or given up, in one tick: some milliseconds."""


class UnconfirmedLeaders:
    """Groups that this node leads, but may have lost without noticing it.

    After a pause of the process, or without a reachable majority, another node may have taken over. These replicas
    serve no reads until a majority has confirmed their leadership. Dormant ones stay dormant: waking or re-electing
    thousands at once would cause the next pause.
    """

    def __init__(
        self,
        presence: Presence,
        confirmed: Callable[[Replica], Deferred[None]],
        given_up: Callable[[Replica], None],
        clock: Callable[[], float],
        patience_s: float,
    ) -> None:
        """Create an empty queue.

        :param confirmed: see `DormantReads.confirmed`.
        :param given_up: called for dormant leaders that step down after reaching no majority for `patience_s`.
        """
        self._presence = presence
        self._confirmed = confirmed
        self._given_up = given_up
        self._clock = clock
        self._patience_s = patience_s
        self._line: dict[Replica, float] = {}
        """Since when each is doubted, the first one first."""
        self._asked = 0

    def __len__(self) -> int:
        return len(self._line)

    def doubt(self, replicas: Iterable[Replica]) -> None:
        """Mark the leaders among `replicas` as unconfirmed. A group's only voter cannot lose its leadership."""
        now = self._clock()
        for replica in replicas:
            if replica.leads and len(replica.raft.voters) > 1:
                replica.doubted = True
                self._line.setdefault(replica, now)

    def tick(self) -> None:
        """Request the next confirmations, and depose the leaders that have waited too long for a majority."""
        if not self._line or self._asked:
            return
        now = self._clock()
        for replica, since in list(islice(self._line.items(), MAX_GROUPS_PER_TICK)):
            del self._line[replica]
            if not replica.doubted or not replica.leads:
                replica.doubted = False
            elif self._presence.reaches_majority(replica.raft.me, replica.raft.voters):
                self._ask(replica)
            elif now - since < self._patience_s:
                self._line[replica] = since
            else:
                replica.step_down()
                if replica.dormant:
                    self._given_up(replica)

    def _ask(self, replica: Replica) -> None:
        self._asked += 1

        def answered(_outcome: Any) -> None:
            self._asked -= 1
            replica.doubted = False  # if it was refused, it leads no more

        self._confirmed(replica).addBoth(answered)


CONFIRM_TIMEOUT_S = 0.3
"""A node that has not responded by then may be hung, so the groups wake to find out."""


@dataclass(eq=False)
class Confirmation:
    """The progress of one group's leadership confirmation."""

    replica: Replica
    term: Term
    missing: int
    """The number of voters that must still agree."""
    waits: list[Deferred[None]]
    until: float


class DormantReads:
    """Confirms that this node still leads dormant groups, without waking them. Monitoring tools ask this of all
    partitions, repeatedly.

    A follower that agrees that a group may sleep (`dormancy.py`) thereby confirms its leader and term. If a majority
    does so after the request, no other leader had been elected, which is what a round of heartbeats shows (durability
    rule 6). All groups requested in one reactor turn share one call to each node. If the responses are not enough, the
    group wakes and is confirmed by heartbeats.
    """

    def __init__(
        self,
        replicas: Replicas,
        presence: Presence,
        clock: Callable[[], float],
        at_turn_end: Callable[[Callable[[], None]], None],
        ask_follower: Callable[[Voter, Sequence[Replica]], Deferred[list[GroupID]]],
    ) -> None:
        """:param ask_follower: see `Dormancy.ask_follower`."""
        self._replicas = replicas
        self._presence = presence
        self._clock = clock
        self._at_turn_end = at_turn_end
        self._ask_follower = ask_follower
        self._new: dict[Replica, list[Deferred[None]]] = {}
        """The confirmations requested in this reactor turn."""
        self._open: set[Confirmation] = set()

    def confirmed(self, replica: Replica) -> Deferred[None]:
        """Like `Replica.confirmed`, for a dormant replica."""
        if not self._new:
            self._at_turn_end(self._ask)
        done: Deferred[None] = Deferred()
        self._new.setdefault(replica, []).append(done)
        return done

    def tick(self) -> None:
        """Stop waiting for nodes that have not responded within `CONFIRM_TIMEOUT_S`."""
        if self._open:
            now = self._clock()
            for late in [each for each in self._open if each.until <= now]:
                self._wake(late)

    def _ask(self) -> None:
        new, self._new = self._new, {}
        asked: dict[Voter, list[Confirmation]] = {}
        me, until = self._replicas.me, self._clock() + CONFIRM_TIMEOUT_S
        for replica, waits in new.items():
            voters = replica.raft.voters
            others = [voter for voter in voters if voter != me and self._presence.reached(voter)]
            each = Confirmation(replica, replica.term, majority_of(len(voters)) - (me in voters), waits, until)
            self._open.add(each)
            if not (replica.dormant and replica.leads) or len(others) < each.missing:
                self._wake(each)
            elif not each.missing:
                self._agreed(each)
            else:
                for voter in others:
                    asked.setdefault(voter, []).append(each)
        for voter, rows in asked.items():
            for first in range(0, len(rows), MAX_GROUPS_PER_TICK):
                self._ask_node(voter, rows[first : first + MAX_GROUPS_PER_TICK])

    def _ask_node(self, voter: Voter, rows: list[Confirmation]) -> None:
        def answered(refused: list[GroupID]) -> None:
            disagree = set(refused)
            for each in rows:
                if each.replica.group in disagree:
                    self._wake(each)
                else:
                    each.missing -= 1
                    if each.missing == 0:
                        self._agreed(each)

        def failed(_gone: Any) -> None:
            for each in rows:
                self._wake(each)

        self._ask_follower(voter, [each.replica for each in rows]).addCallbacks(answered, failed)

    def _agreed(self, each: Confirmation) -> None:
        if each not in self._open:
            return
        if not each.replica.elected or each.replica.term != each.term:
            self._wake(each)
            return
        self._open.discard(each)
        _fire(each.waits)

    def _wake(self, each: Confirmation) -> None:
        """Let heartbeats say it."""
        if each in self._open:
            self._open.discard(each)
            each.replica.wake()
            asked = maybeDeferred(each.replica.confirmed)
            asked.addCallbacks(lambda _none: _fire(each.waits), lambda gone: _fail(each.waits, gone.value))


def _fire(waits: Iterable[Deferred[None]]) -> None:
    for done in waits:
        done.callback(None)


def _fail(waits: Iterable[Deferred[None]], error: BaseException) -> None:
    for done in waits:
        done.errback(error if isinstance(error, NotLeading) else NotLeading(str(error)))
