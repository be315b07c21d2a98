"""Collects this node's status and metrics on demand. Implements the `NodeSource` protocol of `nebula.broker.http`.

Each package provides its own samples, and they are merged here. `metrics.py` defines the metrics and their
labels. Client-chosen label values (topics, groups) are bounded by the limits of the cluster state.
"""

from collections.abc import Callable, Iterable, Iterator
from time import monotonic

from twisted.internet.defer import Deferred

from nebula.broker.health.monitoring.event_log import EventLog
from nebula.broker.health.monitoring.health import Health
from nebula.broker.health.monitoring.types import Event
from nebula.broker.process.counters import Sample
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.cluster.groups import Rebalance
from nebula.errors.words import format_count
from nebula.model import NodeName, Term, Voter

FIRST_PUBLISH_WINDOW_S = 30.0


class Observer(ReplicaListener):
    """One node's events, health and metrics."""

    def __init__(
        self,
        node: NodeName,
        silence: Callable[[NodeName], float | None],
        health: Callable[[], Health],
        parts: Callable[[], Iterable[Callable[[], Iterable[Sample]]]],
    ) -> None:
        """The observer is attached before the node starts, so `health` and `parts` are evaluated on demand.

        :param silence: seconds since the last message from a node.
        :param parts: the sources of samples. The node keeps running between two samples, so each source iterates over
        copies.
        """
        self.events = EventLog(node)
        self._silence = silence
        self._health = health
        self._parts = parts

    # ── events ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        _old_term, old = before
        term, leader = replica.term, replica.leader
        kind_with_leader = "elected" if replica.leads else "follows"
        kind = "leaderless" if leader is None else kind_with_leader
        silence = self._silence(old.node) if old is not None and leader is None else None
        self.events.emit(
            "raft",
            kind,
            group=replica.name,
            from_=old.node if old is not None else None,
            to=leader.node if leader is not None else None,
            term=term,
            offset=replica.end.offset,
            cause=self._describe_silence(old.node, silence) if old is not None else None,
            silence_s=silence,
        )
        if replica.leads and replica.tp is not None:
            replica.watch(FirstPublish(replica, self.events))

    def _describe_silence(self, name: NodeName, silence: float | None) -> str | None:
        if silence == float("inf"):
            return f"the process of {name} has ended"
        return None if silence is None else f"{silence:.3f} s since {name} was heard"

    def gossiped(self, name: NodeName, change: str) -> None:
        """Emit the event for a change of a gossip member."""
        self.events.emit("gossip", change, to=name)

    def rebalanced(self, rebalance: Rebalance) -> None:
        """Emit the event for the start or the end of a consumer group's rebalance."""
        is_finished, generation = rebalance.over is not None, rebalance.generation
        self.events.emit(
            "group",
            "rebalanced" if is_finished else "rebalance",
            group=rebalance.group,
            from_=format_count(rebalance.members, "member"),
            to=format_count(rebalance.ended_with, "member") if is_finished else None,
            term=generation + is_finished,
            cause=rebalance.text,
        )

    # ── queries ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def alive(self) -> str:
        return self._health().alive()

    def ready(self) -> Deferred[list[str]]:
        """Fire with the reasons why the node is not ready; empty if it is."""
        return self._health().ready()

    @property
    def recent(self) -> list[Event]:
        return list(self.events.recent)

    def listen(self, listener: Callable[[Event], None]) -> Callable[[], None]:
        return self.events.listen(listener)

    def samples(self) -> Iterator[Sample]:
        """All metrics, as they are now."""
        for part in self._parts():
            yield from part()


class FirstPublish:
    """Reports a new leader's first committed record, if it comes soon:
    for clients, that marks the end of the failover."""

    __slots__ = ("_began", "_end", "_events", "_replica", "_term")

    def __init__(self, replica: Replica, events: EventLog) -> None:
        self._replica, self._events = replica, events
        self._term, self._began = replica.term, monotonic()
        self._end = max(replica.log.epoch_end(self._term - 1)[1], replica.log_start)
        """The first offset of the term. A record may have been appended in the same reactor turn as the election."""

    def __call__(self) -> None:
        replica = self._replica
        has_expired = (
            monotonic() - self._began > FIRST_PUBLISH_WINDOW_S or not replica.leads or replica.term != self._term
        )
        if has_expired or replica.high_watermark > self._end:
            replica.unwatch(self)
            if not has_expired:
                self._events.emit("node", "publishes", group=replica.name, term=self._term, offset=self._end)
