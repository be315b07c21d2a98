"""The handlers of /api/tiers.

Each leader reports its tiered partitions on request, so nothing is gathered while the page is unused.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.admin.responses.tiers import (
    TieredPartitionRow,
    TieredTopicResponse,
    TieredTopicRow,
    TiersResponse,
    TierTotals,
)
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import BadRequest, table
from nebula.broker.admin.topics import existing_topic
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.process.turns import Pace
from nebula.broker.tiers.partition import PartitionTierStatus
from nebula.cluster.configs import effective_config, is_tiered
from nebula.cluster.topics import Topic
from nebula.model import NebulaError, NodeName

Reports = Mapping[tuple[NodeName | None, str, int], PartitionTierStatus]
"""The tier status of each partition, by reporting node, topic and partition."""


class TierHandlers:
    """Joins the leaders' reports with the console's snapshot of the cluster."""

    def __init__(
        self, snapshot: ClusterSnapshot, url: str, ask: Callable[[NodeName, str], Awaitable[list[PartitionTierStatus]]]
    ) -> None:
        """:param url: this node's bucket, or empty. :param ask: asks a node for the status of a topic, or of all."""
        self._snapshot = snapshot
        self._url = url
        self._ask = ask

    async def rows(self, query: Query, may_see: Callable[[str], bool], pace: Pace) -> TiersResponse:
        """The list of tiered topics."""
        state = self._snapshot.state
        used = (state.topics.by_id.get(topic_id) for topic_id in state.tiered)
        topics = [topic for topic in used if topic is not None and is_tiered(topic.configs) and may_see(topic.name)]
        reports = await self._gather(topics, "")
        summaries: list[TieredTopicRow] = []
        all_partitions: list[TieredPartitionRow] = []
        async for topic in pace.through(topics, 15):
            partitions = self._partitions(topic, reports)
            summaries.append(_summary(topic, partitions))
            all_partitions += partitions
        numbers, rows = table(summaries, "topic", query)
        return {**numbers, "url": self._url or None, "totals": _totals(all_partitions), "rows": rows}

    async def one(self, name: str) -> TieredTopicResponse:
        """A topic's partitions. :raises BadRequest: there is no such topic, or it is not tiered."""
        topic = existing_topic(name, self._snapshot)
        if not is_tiered(topic.configs):
            raise BadRequest(f"{name} does not use tiered storage.", "Set remote.storage.enable=true to use it.", 404)
        partitions = self._partitions(topic, await self._gather([topic], name))
        return {**_summary(topic, partitions), "rows": partitions}

    async def _gather(self, topics: Iterable[Topic], name: str) -> Reports:
        """Ask the leaders of these topics. The partitions of one that does not respond are left out."""
        reports: dict[tuple[NodeName | None, str, int], PartitionTierStatus] = {}

        async def ask(node: NodeName) -> None:
            with suppress(NebulaError):
                for row in await self._ask(node, name):
                    reports[node, row["topic"], row["partition"]] = row

        leaders = {health.leader for topic in topics for health in self._snapshot.of_topic(topic)}
        await gatherResults([Deferred.fromCoroutine(ask(node)) for node in sorted(filter(None, leaders))])
        return reports

    def _partitions(self, topic: Topic, reports: Reports) -> list[TieredPartitionRow]:
        rows: list[TieredPartitionRow] = []
        for number, health in enumerate(self._snapshot.of_topic(topic)):
            report = reports.get((health.leader, topic.name, number))
            listed = report if report is not None and report["uploaded"] >= 0 else None
            rows.append(
                {
                    "partition": number,
                    "leader": health.leader,
                    "start": health.start,
                    "local_start": report["local_start"] if report else None,
                    "uploaded": listed["uploaded"] if listed else None,
                    "end": health.commit,
                    "local_bytes": health.nbytes,
                    "stored_bytes": listed["stored_bytes"] if listed else None,
                    "pending_bytes": listed["pending_bytes"] if listed else None,
                }
            )
        return rows


def _sum(values: Iterable[int | None]) -> int | None:
    known = [value for value in values if value is not None]
    return sum(known) if known else None


def _totals(partitions: Sequence[TieredPartitionRow]) -> TierTotals:
    return {
        "partitions": len(partitions),
        "unreported": sum(row["uploaded"] is None for row in partitions),
        "stored_bytes": _sum(row["stored_bytes"] for row in partitions),
        "pending_bytes": _sum(row["pending_bytes"] for row in partitions),
    }


def _summary(topic: Topic, partitions: Sequence[TieredPartitionRow]) -> TieredTopicRow:
    sizes = [row["local_bytes"] for row in partitions]
    return {
        **_totals(partitions),
        "topic": topic.name,
        "uploads": effective_config(topic.configs, "remote.log.copy.disable") != "true",
        "local_bytes": None if None in sizes else _sum(sizes),
    }
