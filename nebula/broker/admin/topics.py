"""The handler of /api/topics."""

from collections.abc import Awaitable, Callable, Mapping
from typing import get_args

from nebula.broker.admin.raft import shown_health
from nebula.broker.admin.responses.topics import (
    ConfigRow,
    TopicPartitionRow,
    TopicReader,
    TopicResponse,
    TopicRow,
    TopicsResponse,
)
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import BadRequest, page_of, query_text, suggest_name, table
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.node_snapshot import Rate, per_s
from nebula.broker.health.monitoring.partition_health import PartitionHealth
from nebula.broker.health.monitoring.types import PartitionState
from nebula.broker.process.turns import Pace
from nebula.cluster.config_units import in_words
from nebula.cluster.configs import DEFINITIONS, ID_WINDOW_MS, ID_WINDOW_RECORDS, Definition, effective_config
from nebula.cluster.topics import Topic
from nebula.errors.client import NoSuchTopic
from nebula.errors.words import format_count
from nebula.levels import ELEVENTH

STATES = get_args(PartitionState)


def worst(health: list[PartitionHealth]) -> PartitionState:
    """The most urgent state."""
    return max((health.state for health in health), key=STATES.index, default="ok")


def _records(health: list[PartitionHealth]) -> int | None:
    known = [each.commit - each.start for each in health if each.commit is not None and each.start is not None]
    return sum(known) if len(known) == len(health) else None


class TopicHandlers:
    """The handlers for topics, which use the current snapshot."""

    def __init__(
        self, snapshot: ClusterSnapshot, readers: Callable[[], Awaitable[Mapping[str, list[TopicReader]]]]
    ) -> None:
        """:param readers: gives the consumer groups that read each topic."""
        self._snapshot = snapshot
        self._readers = readers

    async def rows(
        self, query: Query, may_see: Callable[[str], bool], may_see_group: Callable[[str], bool], pace: Pace
    ) -> TopicsResponse:
        """The list of topics. It has only the topics, and counts only the groups, that the reader may see."""
        internal, search_text = query_text(query, "internal"), query_text(query, "q").lower()
        readers = await self._readers()

        def row_of(name: str) -> TopicRow:
            return self._row(topics[name], [row for row in readers.get(name, []) if may_see_group(row["group"])])

        everything = pace.through(self._snapshot.state.topics.topics.items(), 3)
        topics = {
            name: topic async for name, topic in everything if (internal or not topic.is_internal) and may_see(name)
        }
        names = sorted(name for name in topics if search_text in name.lower())
        if query_text(query, "sort", "topic") == "topic":  # in this order, only the page's rows need to be built
            numbers, names = page_of(names, len(topics), query)
            return {**numbers, "rows": [row_of(name) for name in names]}
        all_rows = [row_of(name) async for name in pace.through(names, 15)]
        numbers, rows = table(all_rows, "topic", query)
        return {**numbers, "total": len(topics), "rows": rows}

    def _health(self, topic: Topic) -> list[PartitionHealth]:
        return [shown_health(self._snapshot, each) for each in self._snapshot.of_topic(topic)]

    def _rate(self, health: list[PartitionHealth]) -> Rate | None:
        """The traffic of some partitions; None if no replica of one of them is reachable."""
        is_known = all(each.leader or each.state == "leaderless" for each in health)
        return self._snapshot.rate([each.expected.group for each in health]) if is_known else None

    def _row(self, topic: Topic, readers: list[TopicReader]) -> TopicRow:
        health = self._health(topic)
        rate = self._rate(health)
        sizes = [health.nbytes for health in health if health.nbytes is not None]
        times = [health.newest_ms for health in health if health.newest_ms is not None]
        newest = max(times) if times and len(times) == len(health) else -1
        return {
            "topic": topic.name,
            "partitions": len(topic.partitions),
            "replicas": len(topic.partitions[0].goal),
            "internal": topic.is_internal,
            "state": worst(health),
            "records": _records(health),
            "bytes": sum(sizes) if len(sizes) == len(health) else None,
            "published_per_s": per_s(rate, 0),
            "published_bytes_per_s": per_s(rate, 1),
            "read_per_s": per_s(rate, 2),
            "last_record": newest / 1000 if newest >= 0 else None,
            "groups": len(readers),
            "lag": max((row["lag"] for row in readers if row["lag"] is not None), default=None),
        }

    async def one(self, name: str) -> TopicResponse:
        """A topic with its partitions, groups and configs, before the reader's permissions are applied.

        :raises BadRequest: there is none of this name.
        """
        snapshot, readers = self._snapshot, await self._readers()
        topic = existing_topic(name, snapshot)
        health = self._health(topic)
        return {
            "topic": name,
            "id": topic.topic_id,
            "internal": topic.is_internal,
            "replicas": len(topic.partitions[0].goal),
            "state": worst(health),
            "partitions": [self._partition(topic, health) for health in health],
            "groups": readers.get(name, []),
            "groups_incomplete": None,
            "configs": config_rows(DEFINITIONS, topic.configs, topic.own),
            "id_window": None if topic.is_internal or snapshot.state.level < ELEVENTH else _describe_id_window(topic),
            "may_publish": False,
            "has_schedules": snapshot.state.topics.schedules_of(name) is not None,
        }

    def _partition(self, topic: Topic, health: PartitionHealth) -> TopicPartitionRow:
        rate = self._rate([health])
        return {
            "partition": health.expected.partition,
            "state": health.state,
            "leader": health.leader,
            "replicas": list(health.expected.hosts),
            "start": health.start,
            "end": health.commit,
            "records": _records([health]),
            "bytes": health.nbytes,
            "published_per_s": per_s(rate, 0),
        }


def _describe_id_window(topic: Topic) -> str:
    ms, records = (effective_config(topic.configs, name) for name in (ID_WINDOW_MS, ID_WINDOW_RECORDS))
    duration = in_words(ID_WINDOW_MS, ms) or format_count(int(ms), "millisecond")
    return (
        f"A record with an ID is stored once if it is repeated within {duration} ({ID_WINDOW_MS}), "
        f"and within {format_count(int(records), 'record')} of its partition ({ID_WINDOW_RECORDS})."
    )


def existing_topic(name: str, snapshot: ClusterSnapshot) -> Topic:
    """:raises BadRequest: there is no such topic."""
    topic = snapshot.state.topics.topics.get(name)
    if topic is None:
        raise no_topic(name, snapshot)
    return topic


def no_topic(name: str, snapshot: ClusterSnapshot) -> BadRequest:
    """The error for a topic that does not exist."""
    return BadRequest(
        f"There is no topic {name!r}.", suggest_name(name, snapshot.state.topics.topics), 404, NoSuchTopic.code
    )


def config_rows(
    definitions: Mapping[str, Definition], in_effect: Mapping[str, str], own: Mapping[str, str]
) -> list[ConfigRow]:
    """The configs of a topic or a group, by name."""
    return [
        {
            "name": name,
            "value": in_effect.get(name, definition.default),
            "means": in_words(name, in_effect.get(name, definition.default)),
            "set": name in own,
            "about": definition.doc,
        }
        for name, definition in sorted(definitions.items())
    ]
