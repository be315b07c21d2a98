"""FailureCounts: the dead letters and waiting retries of all nodes, and this node's metrics."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.coordinators.lag import ROUND_S, LagWatch
from nebula.broker.health.failures.calls import (
    LetterCount,
    count_committed_retries,
    count_dead_letters,
    count_waiting_retries,
    get_resent_offsets,
)
from nebula.broker.health.failures.letters import LedLetters, letter_topics
from nebula.broker.health.failures.retries import WaitingRetries
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.counters import Sample
from nebula.broker.process.jobs import JobRunner
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.topics import Topic
from nebula.model import NebulaError, NodeName


class ClusterLetters(NamedTuple):
    """The dead letters in all partitions."""

    counts: list[LetterCount]
    uncounted: int
    """The partitions whose letters may be missing from `counts`."""
    topics: list[Topic]
    """All dead letter topics."""


class FailureCounts(NodeService):
    """Counts this node's dead letters and waiting retries, and collects the counts of the other nodes."""

    def __init__(
        self,
        *,
        cluster: ClusterView,
        replicas: Replicas,
        groups: Coordinators,
        lag: LagWatch,
        calls: PeerCalls,
        jobs: JobRunner,
        turns: Turns,
    ) -> None:
        self._cluster, self._calls, self._turns = cluster, calls, turns
        self._letters = LedLetters(cluster, replicas, groups, calls, jobs, turns)
        self._retries = WaitingRetries(cluster, groups, lag, turns)
        self.scheduled_retries = self._retries.scheduled
        self.retry_errors = self._retries.errors
        self.committed_retries = self._retries.committed

    def serve_peers(self) -> None:
        count_dead_letters.serve(self._calls, self._count_local_letters)
        count_waiting_retries.serve(self._calls, self._count_local_retries)
        count_committed_retries.serve(self._calls, self._retries.committed_here)
        get_resent_offsets.serve(self._calls, self._letters.resent_offsets)

    def stopping(self) -> None:
        self._letters.measurement.stop()
        self._retries.measurement.stop()

    def samples(self) -> Iterator[Sample]:
        """The last counts. Like lag, they are renewed for the next scrape."""
        self._letters.measurement.start(ROUND_S)
        self._retries.measurement.start(ROUND_S)
        for labels, letters in self._letter_sums().items():
            yield "nebula_group_dead_letters", labels, letters
        for group, retries in self._retries.counts.items():
            if retries is not None:
                yield "nebula_group_waiting_retries", (group,), retries

    def _letter_sums(self) -> Counter[tuple[str, str]]:
        """The letters of this node's partitions, by group and topic."""
        sums = Counter[tuple[str, str]]()
        for each in self._letters.counts():
            sums[each.group, each.topic] += each.letters
        return sums

    async def _count_local_letters(
        self, group: str | None, max_age_s: float
    ) -> tuple[list[LetterCount], list[tuple[str, int]]]:
        is_current = await self._letters.measurement.wait(max_age_s)
        if group is None:
            sums = self._letter_sums().items()
            counts = [LetterCount(topic, name, "", letters, 0, "") for (name, topic), letters in sums]
        else:
            counts = list(self._letters.counts(group))
        return counts, [*self._letters.complete_partitions()] if is_current else []

    async def _count_local_retries(self, max_age_s: float) -> list[tuple[str, int | None]]:
        await self._retries.measurement.wait(max_age_s)
        return list(self._retries.counts.items())

    def _leaders(self, topics: list[Topic]) -> list[NodeName]:
        """The nodes that lead partitions of these topics."""
        leaders = {self._cluster.live_leader(each.group)[0] for topic in topics for each in topic.partitions}
        return sorted(node for node in leaders if node)

    async def dead_letters(self, group: str | None, max_age_s: float) -> ClusterLetters:
        """One group's letters by topic and error, or those of all groups by topic."""
        topics = await letter_topics(self._cluster, Pace(self._turns))
        uncounted = {(topic.name, index) for topic in topics for index in range(len(topic.partitions))}
        counts: list[LetterCount] = []

        async def ask(node: NodeName) -> None:
            with suppress(NebulaError):
                found, complete = await self._calls.ask(node, count_dead_letters, group, max_age_s)
                counts.extend(found)
                uncounted.difference_update(map(tuple, complete))

        await gatherResults([Deferred.fromCoroutine(ask(node)) for node in self._leaders(topics)])
        return ClusterLetters(counts, len(uncounted), topics)

    async def waiting_retries(self, max_age_s: float) -> dict[str, int | None]:
        """The waiting retries of the groups whose coordinators respond."""
        offsets, counts = self._cluster.topic(OFFSETS_TOPIC), dict[str, int | None]()

        async def ask(node: NodeName) -> None:
            with suppress(NebulaError):
                found = await self._calls.ask(node, count_waiting_retries, max_age_s)
                counts.update(found)

        await gatherResults([Deferred.fromCoroutine(ask(node)) for node in self._leaders([offsets] if offsets else [])])
        return counts
