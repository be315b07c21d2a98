"""The state of a share group's jobs.
Each partition's leader counts them, and the console's node adds the counts to the group's page."""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.admin.calls import JobCounts, count_jobs, describe_queue_limits
from nebula.broker.admin.responses.groups import QueuePartition, QueueReport
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.health.monitoring.types import GroupPartition
from nebula.broker.process.clock import DatedClock
from nebula.broker.queues.letter_topics import default_letter_topic
from nebula.broker.queues.partition_manager import LedSharePartitions
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.group_configs import LETTERS_TO
from nebula.cluster.shares import RecordState, SharePartition, ShareRefused
from nebula.cluster.shares.records import UNKNOWN, ShareKey
from nebula.cluster.shares.spans import GIVEN_UP_STATES
from nebula.model import NebulaError, NodeName, TopicPartition

MAX_PARTITIONS = 500
"""Partitions of one group that are counted. A page that is open asks once a second."""


class QueueCounter:
    """Answers the peer call for the partitions that this node leads."""

    def __init__(self, shares: LedSharePartitions, replicas: Replicas, clock: DatedClock) -> None:
        self._shares = shares
        self._replicas = replicas
        self._clock = clock

    async def count(self, group: str, topic: str, topic_id: str, partitions: list[int]) -> tuple[list[JobCounts], int]:
        """The counts of each partition that is led here, and the number of jobs that are known to be given up."""
        rows: list[JobCounts] = []
        stored_given_up = 0
        for partition in partitions[:MAX_PARTITIONS]:
            key = ShareKey(group, topic_id, partition)
            replica = self._replicas.by_name.get(TopicPartition(topic, partition))
            if replica is None or not replica.serving or (state := await self.state(key, replica)) is None:
                continue
            rows.append(self._counts(partition, state, replica))
            stored_given_up += sum(
                span.size for span in state.spans if span.state in GIVEN_UP_STATES and span.delivery_count
            )
        return rows, max(stored_given_up, self._shares.given_up(group, topic_id))

    async def state(self, key: ShareKey, replica: Replica) -> SharePartition | None:
        """The live state if members are reading, or else the stored one.

        This call does not keep an idle partition loaded.
        """
        led = self._shares.known(key)
        if led is not None and led.alive and not (led.used_at < 0 and led.is_quiescent):
            return led.machine
        with suppress(ShareRefused):
            stored = await self._shares.states.read(key, replica.first_led_term)
            if stored.start != UNKNOWN:
                state = SharePartition(stored.start, stored.spans, None, self._clock.seconds(), self._clock.wall_ms())
                state.trim(replica.log_start)
                return state
        return None

    def _counts(self, partition: int, state: SharePartition, replica: Replica) -> JobCounts:
        delayed = [span for span in state.spans if span.delayed]
        released = sum(span.size for span in state.spans if span.state is RecordState.AVAILABLE and not span.delayed)
        unread = max(0, replica.high_watermark - max(state.end, replica.log_start))
        ready = released + unread + state.keys.count_waiting(state.spans)
        due_s = min((round(max(0.0, span.until - self._clock.seconds()), 1) for span in delayed), default=None)
        return JobCounts(partition, ready, state.acquired_count, sum(span.size for span in delayed), due_s)


async def queue_report(
    cluster: ClusterView,
    calls: PeerCalls,
    group: str,
    partitions: Sequence[GroupPartition],
) -> QueueReport:
    """The jobs of a share group in these partitions."""
    by_leader: dict[tuple[NodeName, str, str], list[int]] = {}
    for row in partitions[:MAX_PARTITIONS]:
        topic = cluster.topic(row["topic"])
        if topic is not None and row["partition"] < len(topic.partitions):
            leader = cluster.live_leader(topic.partitions[row["partition"]].group)[0]
            if leader is not None:
                by_leader.setdefault((leader, topic.name, topic.topic_id), []).append(row["partition"])
    rows: list[QueuePartition] = []
    totals, limits = Counter[str](), list[str]()

    async def ask_leader(leader: NodeName, topic: str, topic_id: str) -> None:
        with suppress(NebulaError):
            counts, given_up = await calls.ask(
                leader, count_jobs, group, topic, topic_id, by_leader[leader, topic, topic_id]
            )
            for partition, ready, running, delayed, next_due_s in counts:
                rows.append(
                    QueuePartition(
                        topic=topic,
                        partition=partition,
                        ready=ready,
                        running=running,
                        delayed=delayed,
                        next_due_s=next_due_s,
                    )
                )
                totals.update(ready=ready, running=running, delayed=delayed)
            totals.update(given_up=given_up)

    async def ask_for_limits(leader: NodeName) -> None:
        with suppress(NebulaError):
            found = await calls.ask(leader, describe_queue_limits, group)
            limits.extend(found)

    leaders = sorted({leader for leader, *_topic in by_leader})
    requests = [*(ask_leader(*each) for each in by_leader), *map(ask_for_limits, leaders)]
    await gatherResults([Deferred.fromCoroutine(each) for each in requests])
    own = cluster.state.group_configs.get(group, {})
    return {
        "ready": totals["ready"],
        "ready_is_exact": False,
        "running": totals["running"],
        "delayed": totals["delayed"],
        "given_up": totals["given_up"],
        "next_due_s": min((row["next_due_s"] for row in rows if row["next_due_s"] is not None), default=None),
        "partitions": sorted(rows, key=lambda row: (row["topic"], row["partition"])),
        "limits": sorted(limits),
        "uncounted": len(partitions) - len(rows),
        "dead_letter_topic": own.get(LETTERS_TO.name, default_letter_topic(group, cluster)) or None,
    }
