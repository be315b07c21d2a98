"""The contents of a cluster as its applications see them, and the differences between a source and a copy."""

import json
from collections.abc import Iterator
from typing import NamedTuple

from nebula.backup.cluster_access import ClusterAccess
from nebula.client import NebulaClient
from nebula.client.core.administration.admin import TOPIC_SOURCE
from nebula.cluster.topics import INTERNAL

GROUP, QUEUE = "billing", "mailers"
SCHEMAS = "_schemas"


class TopicContents(NamedTuple):
    starts: list[int]
    """The log start of each partition."""
    configs: dict[str, str]
    records: dict[tuple[int, int], tuple]
    """The committed records, by partition and offset."""
    positions: dict[tuple[str, int], int]
    """By group and partition."""

    @property
    def last_values(self) -> dict[tuple[int, bytes], bytes]:
        """Return the last values by partition and key, without deleted keys.
        For a schedule topic they are the pending schedules."""
        last = {(partition, row[0]): row[1] for (partition, _offset), row in sorted(self.records.items())}
        return {key: value for key, value in last.items() if value is not None}


Contents = dict[str, TopicContents]


class Difference(NamedTuple):
    kind: str
    name: str
    """The word by which a command's output can name it; empty if only a failure reports it."""
    detail: str


def copied_topics(client: NebulaClient) -> list[str]:
    """The ordinary topics, and the schedule topics."""
    return [name for name in client.topics(internal=True) if name not in INTERNAL]


def read_contents(client: NebulaClient) -> Contents:
    cluster = ClusterAccess(client)
    groups = {
        group.name: (cluster.share_starts if group.kind == "share" else client.group_offsets)(group.name)
        for group in cluster.all_groups()
    }
    contents = {}
    for topic in copied_topics(client):
        configs = client.topic_configs(topic).values()
        contents[topic] = TopicContents(
            [start for _number, (start, _end) in sorted(client.offsets(topic).items())],
            {
                config.name: config.value
                for config in configs
                if config.source == TOPIC_SOURCE and "mirror" not in config.name
            },
            {
                (record.partition, record.offset): (record.key, record.value, record.headers, record.timestamp)
                for record in client.consume(topic, until_end=True)
            },
            {
                (name, tp.partition): offset
                for name, found in groups.items()
                for tp, offset in found.items()
                if tp[0] == topic
            },
        )
    return contents


def schemas_of(contents: Contents) -> dict[int, str]:
    """The text of each schema, by its ID."""
    values = map(json.loads, contents[SCHEMAS].last_values.values() if SCHEMAS in contents else ())
    return {value["id"]: value["schema"] for value in values if "schema" in value}


def differences(before: Contents, copy: Contents, after: Contents | None = None) -> Iterator[Difference]:
    """Compare a copy with its source. If that changed from `before` to `after` meanwhile, each record and key may be as
    in either."""
    after = after or before

    def compare(kind: str, name: str, topic: str, old: dict, copied: dict, new: dict) -> Iterator[Difference]:
        if wrong := [key for key in {**old, **copied} if copied.get(key) not in (old.get(key), new.get(key))]:
            detail = f"{topic} {wrong[0]}: {copied.get(wrong[0])} for {old.get(wrong[0])}, of {len(wrong)} differences"
            yield Difference(kind, name, detail)

    yield from compare("schemas", "schema", SCHEMAS, *map(schemas_of, (before, copy, after)))
    for topic in sorted(before.keys() - {SCHEMAS}):
        if topic not in copy:
            yield Difference("topics", "", topic)
            continue
        old, copied, new = sides = before[topic], copy[topic], after[topic]
        if len(copied.starts) not in (len(old.starts), len(new.starts)):
            yield Difference("partitions", "", f"{topic}: {len(copied.starts)} for {len(old.starts)}")
        yield from compare("configs", "", topic, *(side.configs for side in sides))
        if old.configs.get("cleanup.policy") == "compact":
            yield from compare("keys", "", topic, *(side.last_values for side in sides))
        else:
            yield from compare("records", "", topic, *(side.records for side in sides))
        for group in (GROUP, QUEUE):
            own = ({key: offset for key, offset in side.positions.items() if key[0] == group} for side in sides)
            yield from compare("positions", group, topic, *own)
