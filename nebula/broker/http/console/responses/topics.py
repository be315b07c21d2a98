"""The response types of /api/topics and /api/topics/NAME."""

from __future__ import annotations

from typing import Annotated, TypedDict

from nebula.broker.http.console.responses.lists import PageNumbers
from nebula.broker.http.console.responses.partitions import PartitionState
from nebula.model import NodeName, Offset


class TopicRow(TypedDict):
    """A topic."""

    topic: Annotated[str, "its name"]
    partitions: Annotated[int, "how many it has"]
    replicas: Annotated[int, "how many each partition has"]
    internal: Annotated[bool, "is it one of the cluster's own?"]
    state: Annotated[PartitionState, "the worst of its partitions"]
    records: Annotated[int | None, "offsets that can be read"]
    bytes: Annotated[int | None, "their size, on one node"]
    published_per_s: Annotated[float | None, "records"]
    published_bytes_per_s: Annotated[float | None, "their bytes"]
    read_per_s: Annotated[float | None, "records"]
    last_record: Annotated[float | None, "the time of the newest record"]
    groups: Annotated[int, "consumer groups that read it"]
    lag: Annotated[int | None, "records that the last of these groups is behind"]


class TopicsResponse(PageNumbers):
    """The topics that you may see."""

    rows: Annotated[list[TopicRow], "by name, unless `sort` says otherwise"]


class TopicPartitionRow(TypedDict):
    """A partition of a topic."""

    partition: Annotated[int | None, "its number"]
    state: Annotated[PartitionState, "as in `/api/raft`"]
    leader: Annotated[NodeName | None, "who leads"]
    replicas: Annotated[list[NodeName], "the preferred leader first"]
    start: Annotated[Offset | None, "the first offset that can be read"]
    end: Annotated[Offset | None, "the offset behind the last one"]
    records: Annotated[int | None, "offsets between them"]
    bytes: Annotated[int | None, "their size, on one node"]
    published_per_s: Annotated[float | None, "records"]


class TopicReader(TypedDict):
    """A consumer group that reads a topic."""

    group: Annotated[str, "its name"]
    lag: Annotated[int | None, "records that it is behind here"]
    seconds: Annotated[float | None, "the age of the oldest of them"]


class ConfigRow(TypedDict):
    """A config of a topic or a group."""

    name: Annotated[str, "its name"]
    value: Annotated[str | None, "the value in effect"]
    means: Annotated[str | None, "the value in words: `7 days`"]
    set: Annotated[bool, "whether it overrides the default"]
    about: Annotated[str, "what it does"]


class TopicResponse(TypedDict):
    """A topic with its partitions, groups and configs."""

    topic: Annotated[str, "its name"]
    id: Annotated[str, "its id"]
    internal: Annotated[bool, "is it one of the cluster's own?"]
    replicas: Annotated[int, "how many each partition has"]
    state: Annotated[PartitionState, "the worst of its partitions"]
    partitions: Annotated[list[TopicPartitionRow], "in their order"]
    groups: Annotated[list[TopicReader], "who reads it, as far as you may see"]
    may_publish: Annotated[bool, "may you publish to it from here?"]
    configs: Annotated[list[ConfigRow], "by name"]
