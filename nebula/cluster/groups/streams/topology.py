"""StreamsTopology: the topology of a Kafka Streams application, as its members describe it."""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from nebula.cluster.groups.group_error import GroupError
from nebula.wire import errors

MAX_SUBTOPOLOGIES, MAX_TOPIC_NAMES = 500, 10_000
"""The maximum subtopologies, and topic names in them.
Checking that many against the cluster's topics takes tens of milliseconds."""


class InternalTopic(NamedTuple):
    """A topic that belongs to the application, and that the coordinator creates."""

    name: str
    partitions: int
    """0: as many as follow from the topics that are read."""
    replication: int
    """0: as many as new topics have."""
    configs: tuple[tuple[str, str], ...]


class Copartitioned(NamedTuple):
    """Topics that must have equally many partitions, by their places in the lists of their subtopology."""

    sources: tuple[int, ...]
    repartitions: tuple[int, ...]


class Subtopology(NamedTuple):
    """A part whose tasks run independently: one for each partition of its input."""

    subtopology_id: str
    sources: tuple[str, ...]
    """Topics of others that it reads."""
    changelogs: tuple[InternalTopic, ...]
    """The changelog topics from which the subtopology's state is restored."""
    sinks: tuple[str, ...]
    """The repartition topics that it writes."""
    repartitions: tuple[InternalTopic, ...]
    """The repartition topics that the subtopology reads."""
    copartitioned: tuple[Copartitioned, ...]

    @property
    def inputs(self) -> tuple[str, ...]:
        """All topics that it reads."""
        return *self.sources, *(topic.name for topic in self.repartitions)

    def together(self) -> Iterator[frozenset[str]]:
        """The names of topics that must have equally many partitions."""
        for group in self.copartitioned:
            repartitions = (self.repartitions[index].name for index in group.repartitions)
            yield frozenset((*(self.sources[index] for index in group.sources), *repartitions))


class StreamsTopology(NamedTuple):
    """The whole application."""

    epoch: int
    subtopologies: tuple[Subtopology, ...]

    @property
    def nbytes(self) -> int:
        """How many characters it has, about."""
        topics = [topic for part in self.subtopologies for topic in (*part.changelogs, *part.repartitions)]
        groups = [group for part in self.subtopologies for group in part.copartitioned]
        return (
            sum(len(part.subtopology_id) + sum(map(len, (*part.sources, *part.sinks))) for part in self.subtopologies)
            + sum(
                100 + len(topic.name) + sum(len(key) + len(value) for key, value in topic.configs) for topic in topics
            )
            + sum(100 + 8 * len(group.sources + group.repartitions) for group in groups)
        )

    def needed(self) -> frozenset[str]:
        """The topics that must be there before tasks can run."""
        return frozenset(
            name for part in self.subtopologies for name in (*part.inputs, *(topic.name for topic in part.changelogs))
        )

    def named(self) -> frozenset[str]:
        return self.needed().union(*(part.sinks for part in self.subtopologies))


def _internal(rows: Iterable[Mapping[str, Any]]) -> tuple[InternalTopic, ...]:
    return tuple(
        InternalTopic(
            row["name"],
            row["partitions"],
            row["replication_factor"],
            tuple((config["key"], config["value"]) for config in row["topic_configs"]),
        )
        for row in rows
    )


def read_topology(body: Mapping[str, Any]) -> StreamsTopology:
    """The topology of a request or record."""
    return StreamsTopology(
        body["epoch"],
        tuple(
            Subtopology(
                row["subtopology_id"],
                tuple(row["source_topics"]),
                _internal(row["state_changelog_topics"]),
                tuple(row["repartition_sink_topics"]),
                _internal(row["repartition_source_topics"]),
                tuple(
                    Copartitioned(tuple(group["source_topics"]), tuple(group["repartition_source_topics"]))
                    for group in row["copartition_groups"]
                ),
            )
            for row in sorted(body["subtopologies"], key=lambda row: str(row["subtopology_id"]))
        ),
    )


def internal_rows(topics: Iterable[InternalTopic], partitions: Mapping[str, int] | None = None) -> list[dict[str, Any]]:
    """Internal topics as messages and records have them. `partitions`: how many they have, where that was decided."""
    counts = partitions or {}
    return [
        {
            "name": topic.name,
            "partitions": counts.get(topic.name, topic.partitions),
            "replication_factor": topic.replication,
            "topic_configs": [{"key": key, "value": value} for key, value in topic.configs],
        }
        for topic in topics
    ]


def topology_body(topology: StreamsTopology) -> dict[str, Any]:
    return {
        "epoch": topology.epoch,
        "subtopologies": [
            {
                "subtopology_id": part.subtopology_id,
                "source_topics": part.sources,
                "source_topic_regex": (),
                "state_changelog_topics": internal_rows(part.changelogs),
                "repartition_sink_topics": part.sinks,
                "repartition_source_topics": internal_rows(part.repartitions),
                "copartition_groups": [
                    {
                        "source_topics": group.sources,
                        "source_topic_regex": (),
                        "repartition_source_topics": group.repartitions,
                    }
                    for group in part.copartitioned
                ],
            }
            for part in topology.subtopologies
        ],
    }


def check_topology(topology: StreamsTopology) -> None:
    """Validate a topology as far as possible without the topics. :raises GroupError: it is inconsistent."""
    ids = [part.subtopology_id for part in topology.subtopologies]
    if topology.epoch < 0:
        raise _invalid(f"Topology epoch must be non-negative, not {topology.epoch}.")
    if len(set(ids)) < len(ids):
        raise _invalid("Two subtopologies have the same id.")
    names = sum(len(part.inputs) + len(part.sinks) + len(part.changelogs) for part in topology.subtopologies)
    if len(ids) > MAX_SUBTOPOLOGIES or names > MAX_TOPIC_NAMES:
        text = (
            f"The topology has {len(ids)} subtopologies with {names} topics; "
            f"the maximum is {MAX_SUBTOPOLOGIES} subtopologies with "
            f"{MAX_TOPIC_NAMES} topics."
        )
        raise _invalid(text)
    for part in topology.subtopologies:
        if not part.inputs:
            raise _invalid(f"No source topics found for subtopology {part.subtopology_id}")
        for topic in part.changelogs:
            if topic.partitions != 0:
                text = (
                    f"Changelog topic {topic.name} must have an undefined partition count, but it is set to "
                    f"{topic.partitions}."
                )
                raise _invalid(text)
        for topic in part.repartitions:
            if topic.partitions < 0:
                raise _invalid(f"Repartition topic {topic.name} has {topic.partitions} partitions.")
        for group in part.copartitioned:
            if not (_inside(group.sources, part.sources) and _inside(group.repartitions, part.repartitions)):
                raise _invalid(
                    f"A copartition group of subtopology {part.subtopology_id} names topics that it does not read."
                )


def _inside(indexes: Sequence[int], rows: Sequence[object]) -> bool:
    return all(0 <= index < len(rows) for index in indexes)


def _invalid(text: str) -> GroupError:
    return GroupError(errors.STREAMS_INVALID_TOPOLOGY, text)


# Topic check: the partition counts of an application's internal topics, the resulting tasks, and the missing topics.

CountPartitions = Callable[[str], int | None]
"""How many partitions a topic has; None if it does not exist."""
NAMED = 3
"""Topics that a text names at most."""


class StreamsStatus(IntEnum):
    """The status codes that members receive about their group."""

    STALE_TOPOLOGY = 0
    MISSING_SOURCE_TOPICS = 1
    INCORRECTLY_PARTITIONED_TOPICS = 2
    MISSING_INTERNAL_TOPICS = 3
    SHUTDOWN_APPLICATION = 4
    ASSIGNMENT_DELAYED = 5


class StatusRow(NamedTuple):
    """A status with its reason, in a sentence."""

    status: StreamsStatus
    detail: str


class TopicCheck(NamedTuple):
    """The result of checking a topology's topics."""

    problem: StatusRow | None = None
    """Why no task can run yet."""
    partitions: Mapping[str, int] = {}
    """How many each internal topic has, or must have."""
    tasks: Mapping[str, int] = {}
    """How many each subtopology has. Empty until the topics fit together."""
    missing: tuple[InternalTopic, ...] = ()
    """Internal topics that have to be created."""


class _TopologyProblem(Exception):
    def __init__(self, status: StreamsStatus, text: str) -> None:
        super().__init__(text)
        self.row = StatusRow(status, text)


def check_topics(topology: StreamsTopology, count: CountPartitions) -> TopicCheck:
    """Compare the topics that an application needs with the existing ones.

    :raises GroupError: the topology determines no partition count, whichever topics exist.
    """
    missing = sorted({name for part in topology.subtopologies for name in part.sources if count(name) is None})
    if missing:
        return TopicCheck(
            StatusRow(StreamsStatus.MISSING_SOURCE_TOPICS, f"Source topics {_some(missing)} are missing.")
        )
    try:
        partitions = _repartition_counts(topology, count)
        _enforce_copartitioning(topology, count, partitions)
        tasks = {part.subtopology_id: _width(part, count, partitions) for part in topology.subtopologies}
        for part in topology.subtopologies:
            partitions |= {topic.name: tasks[part.subtopology_id] for topic in part.changelogs}
        internal = {
            topic.name: topic for part in topology.subtopologies for topic in (*part.repartitions, *part.changelogs)
        }
        for name in sorted(internal):
            found = count(name)
            if found not in (None, partitions[name]):
                text = (
                    f"Existing topic {name} has different number of partitions: "
                    f"expected {partitions[name]}, found {found}"
                )
                raise _TopologyProblem(StreamsStatus.INCORRECTLY_PARTITIONED_TOPICS, text)
    except _TopologyProblem as problem:
        return TopicCheck(problem.row)
    absent = tuple(topic for name, topic in sorted(internal.items()) if count(name) is None)
    if absent:
        text = f"Internal topics are missing: {_some([topic.name for topic in absent])}"
        return TopicCheck(StatusRow(StreamsStatus.MISSING_INTERNAL_TOPICS, text), partitions, tasks, absent)
    return TopicCheck(None, partitions, tasks)


def _some(names: Collection[str]) -> str:
    more = f" and {len(names) - NAMED} additional topics" if len(names) > NAMED else ""
    return ", ".join(list(names)[:NAMED]) + more


def _repartition_counts(topology: StreamsTopology, count: CountPartitions) -> dict[str, int]:
    """The partition count of each repartition topic: as the topology specifies,
    or else that of its writer's widest input."""
    counts = {
        topic.name: topic.partitions
        for part in topology.subtopologies
        for topic in part.repartitions
        if topic.partitions
    }
    readers: dict[str, list[Subtopology]] = {}
    for part in topology.subtopologies:
        for topic in part.repartitions:
            readers.setdefault(topic.name, []).append(part)
    ready = deque(
        part for part in topology.subtopologies if part.sources or any(row.name in counts for row in part.repartitions)
    )
    done = set[str]()
    while ready:
        part = ready.popleft()
        if part.subtopology_id not in done:
            done.add(part.subtopology_id)
            widest = max(
                (*(count(name) or 0 for name in part.sources), *(counts.get(row.name, 0) for row in part.repartitions))
            )
            for sink in [sink for sink in part.sinks if sink not in counts]:
                counts[sink] = widest
                ready.extend(readers.get(sink, ()))
    if any(sink not in counts for part in topology.subtopologies for sink in part.sinks):
        raise _unknown("There may be loops in the topology that cannot be resolved.")
    if any(topic.name not in counts for part in topology.subtopologies for topic in part.repartitions):
        raise _unknown("A repartition source topic is never used as a sink topic.")
    return counts


def _unknown(why: str) -> GroupError:
    text = f"Failed to compute number of partitions for all repartition topics. {why}"
    return GroupError(errors.STREAMS_INVALID_TOPOLOGY, text)


def _enforce_copartitioning(topology: StreamsTopology, count: CountPartitions, counts: dict[str, int]) -> None:
    """Topics that are joined must have equally many partitions.
    Repartition topics follow the others, where the topology lets them."""
    internal = {topic.name: topic for part in topology.subtopologies for topic in part.repartitions}
    for part in topology.subtopologies:
        for names in part.together():
            given = {name: count(name) or 0 for name in names if name not in internal}
            fixed = {
                name: internal[name].partitions for name in names if name in internal and internal[name].partitions
            }
            own = [name for name in names if name in internal]
            leading = given or fixed
            if len(set(leading.values())) > 1:
                listing = ", ".join(f"{name}={leading[name]}" for name in sorted(leading))
                text = f"Following topics do not have the same number of partitions: [{{{listing}}}]"
                raise _TopologyProblem(StreamsStatus.INCORRECTLY_PARTITIONED_TOPICS, text)
            number = next(iter(leading.values()), 0) or max((counts[name] for name in own), default=0)
            for name in sorted(fixed):
                if fixed[name] != number:
                    text = (
                        f"Number of partitions [{fixed[name]}] of repartition topic [{name}] doesn't match number "
                        "of partitions"
                        f" [{number}] of the source topic."
                    )
                    raise _TopologyProblem(StreamsStatus.INCORRECTLY_PARTITIONED_TOPICS, text)
            counts.update(dict.fromkeys(own, number))


def _width(part: Subtopology, count: CountPartitions, counts: Mapping[str, int]) -> int:
    """How many tasks it has: one for each partition of its widest input."""
    return max((*(count(name) or 0 for name in part.sources), *(counts[topic.name] for topic in part.repartitions)))
