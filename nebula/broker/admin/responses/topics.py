"""The response types of /api/topics and /api/topics/NAME."""

from typing import Annotated, TypedDict

from nebula.broker.admin.responses.lists import PageNumbers
from nebula.broker.health.monitoring.types import PartitionState
from nebula.model import NodeName, Offset


class TopicRow(TypedDict):
    """A topic."""

    topic: Annotated[str, "the name"]
    partitions: Annotated[int, "the number of partitions"]
    replicas: Annotated[int, "the replication factor"]
    internal: Annotated[bool, "whether it is an internal topic"]
    state: Annotated[PartitionState, "the worst state among its partitions"]
    records: Annotated[int | None, "the number of readable offsets"]
    bytes: Annotated[int | None, "the size of one replica"]
    published_per_s: Annotated[float | None, "records produced"]
    published_bytes_per_s: Annotated[float | None, "bytes of those records"]
    read_per_s: Annotated[float | None, "records fetched"]
    last_record: Annotated[float | None, "the timestamp of the newest record"]
    groups: Annotated[int | None, "the number of consumer groups that consume it; null if none is known, but some may"]
    lag: Annotated[int | None, "the highest lag among those groups, in records"]


class TopicsResponse(PageNumbers):
    """The topics that you may see."""

    rows: Annotated[list[TopicRow], "sorted by name, unless `sort` is given"]


class TopicPartitionRow(TypedDict):
    """A partition of a topic."""

    partition: Annotated[int | None, "the partition number"]
    state: Annotated[PartitionState, "as in `/api/raft`"]
    leader: Annotated[NodeName | None, "the leader"]
    replicas: Annotated[list[NodeName], "preferred leader first"]
    start: Annotated[Offset | None, "the log start offset"]
    end: Annotated[Offset | None, "the offset after the last record"]
    records: Annotated[int | None, "the number of offsets from `start` to `end`"]
    bytes: Annotated[int | None, "the size of one replica"]
    published_per_s: Annotated[float | None, "records produced"]


class TopicReader(TypedDict):
    """A consumer group that consumes a topic."""

    group: Annotated[str, "the name"]
    lag: Annotated[int | None, "its lag in this topic, in records"]
    seconds: Annotated[float | None, "the age of its oldest uncommitted record"]


class ConfigRow(TypedDict):
    """A config of a topic or a group."""

    name: Annotated[str, "the name"]
    value: Annotated[str | None, "the effective value"]
    means: Annotated[str | None, "the value in readable form, such as `7 days`"]
    set: Annotated[bool, "whether it overrides the default"]
    about: Annotated[str, "the config's description"]


class TopicResponse(TypedDict):
    """A topic with its partitions, groups and configs."""

    topic: Annotated[str, "the name"]
    id: Annotated[str, "the topic id"]
    internal: Annotated[bool, "whether it is an internal topic"]
    replicas: Annotated[int, "the replication factor"]
    state: Annotated[PartitionState, "the worst state among its partitions"]
    partitions: Annotated[list[TopicPartitionRow], "sorted by number"]
    groups: Annotated[list[TopicReader], "the groups that consume it, limited to those that you may see"]
    groups_incomplete: Annotated[str | None, "why further groups may consume it; null if none does"]
    id_window: Annotated[str | None, "for how long a repeated ID is recognized, in words; null without `configs`"]
    has_schedules: Annotated[bool, "whether it has a schedule topic"]
    may_publish: Annotated[bool, "whether you may publish to it from this console"]
    configs: Annotated[list[ConfigRow], "sorted by name; empty without `describe-configs`"]


class RetentionStatus(TypedDict):
    """What will happen to a topic's records, and why."""

    rule: Annotated[str, "a sentence that says which records are deleted, and by which config"]
    text: Annotated[str, "that sentence, and the other fields in words"]
    command: Annotated[str, "the command that limits the topic; empty if an age limit is no remedy for it"]
    bytes: Annotated[int, "the size of all replicas, except those on `silent_nodes`"]
    silent_nodes: Annotated[list[str], "the nodes with replicas that have not responded"]
    oldest_s: Annotated[float | None, "the age of the oldest record; null if none is known"]
    unknown_partitions: Annotated[int, "the partitions whose records are unknown"]
    delayed_by: Annotated[list[str] | None, "the groups without which more would be deleted now; null if unknown"]
    other_groups: Annotated[int, "further such groups, which are hidden from the user or exceed 100"]
