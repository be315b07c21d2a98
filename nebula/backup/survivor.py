"""Reads the files of a stopped node for a rescue: its partitions, the cluster's state and the positions of groups.
No file is changed."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from glob import escape, glob

from nebula.backup.catalog import Catalog
from nebula.backup.cluster_access import ShareProgress, StoredOffset
from nebula.broker.disk.offline import (
    CONTROLLER,
    NotALog,
    PartitionFiles,
    classified_records,
    find_partitions,
)
from nebula.client.core.administration.acls import KINDS, OPERATIONS, Acl
from nebula.client.core.administration.groups import GROUP_TOPICS
from nebula.cluster.access.acls import Pattern, Rule
from nebula.cluster.groups import records as group_records
from nebula.cluster.shares import records as share_records
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL
from nebula.model import DecodeError, InvalidBatch, TopicPartition


def _topic_partition(files: PartitionFiles) -> TopicPartition | None:
    """The partition of a directory; None for the controller's."""
    match = re.fullmatch(r"\d+-(.+)-(\d+)", files.name)
    return None if match is None else TopicPartition(match[1], int(match[2]))


class Survivor:
    """A node's data directory, or one partition's directory in it."""

    def __init__(self, directory: str) -> None:
        """:raises NotALog: it is neither."""
        found = find_partitions(directory)
        self.whole = found[0].directory != os.path.abspath(directory)
        """False for one partition's directory."""
        self.partitions = [(tp, files) for files in found if (tp := _topic_partition(files)) is not None]
        self.state: ClusterState | None = None
        """The cluster's state as far as this node had it; None if it cannot be read."""
        root = escape(os.path.dirname(found[0].directory))
        for path in glob(os.path.join(root, CONTROLLER + "*")):
            with suppress(NotALog, DecodeError, InvalidBatch):
                self.state = _replayed(PartitionFiles.open(path))
        self.internal = [(tp, files) for tp, files in self.partitions if tp.topic in INTERNAL]
        """The node's replicas of the internal topics."""
        for path in () if self.whole else glob(os.path.join(root, "*-__*")):
            with suppress(NotALog):
                files = PartitionFiles.open(path)
                if (tp := _topic_partition(files)) is not None and tp.topic in INTERNAL:
                    self.internal.append((tp, files))

    @property
    def has_all_groups(self) -> bool:
        """Whether the node has a replica of every partition that stores group positions."""
        known = self.state.topics.topics if self.state is not None else {}
        wanted = {
            (name, number) for name in GROUP_TOPICS if name in known for number in range(len(known[name].partitions))
        }
        return wanted <= {tp for tp, _files in self.internal}

    def _newest_values(self, topic: str) -> Iterator[tuple[bytes, bytes]]:
        """The last committed value of each key in an internal topic."""
        for files in (files for tp, files in self.internal if tp.topic == topic):
            newest = {
                bytes(record.key or b""): record.value
                for record, state in classified_records(files, files.start.log_start)
                if not state
            }
            yield from ((key, bytes(value)) for key, value in newest.items() if value is not None)

    def commits(self) -> dict[TopicPartition, dict[str, StoredOffset]]:
        """Committed offsets by partition and group. Left out: the unknown offset -1, and offsets in deleted topics."""
        found: dict[TopicPartition, dict[str, StoredOffset]] = {}
        for key, value in self._newest_values(group_records.TOPIC):
            with suppress(DecodeError):
                if isinstance(name := group_records.read_key(key), group_records.OffsetKey):
                    at = group_records.read_offset(value)
                    identified = self.state is not None and at.topic_id != group_records.NO_ID
                    if at.offset >= 0 and not (identified and self._topic_name(at.topic_id.hex()) is None):
                        tp = TopicPartition(name.topic, name.partition)
                        found.setdefault(tp, {})[name.group] = StoredOffset(at.offset, at.metadata, writer=at.writer)
        return found

    def share_positions(self) -> dict[TopicPartition, dict[str, ShareProgress]]:
        """The positions of share groups, by partition and group."""
        found: dict[TopicPartition, dict[str, ShareProgress]] = {}
        for key, value in self._newest_values(share_records.TOPIC):
            with suppress(DecodeError):
                name = share_records.read_key(key)
                state = share_records.read_value(value)
                if state.start != share_records.UNKNOWN and (topic := self._topic_name(name.topic_id)):
                    tp = TopicPartition(topic, name.partition)
                    found.setdefault(tp, {})[name.group] = ShareProgress(state.start, state.spans)
        return found

    def _topic_name(self, topic_id: str) -> str | None:
        topic = self.state.topics.by_id.get(topic_id) if self.state is not None else None
        return topic.name if topic is not None else None


def _replayed(files: PartitionFiles) -> ClusterState | None:
    """The state that the controller's log leads to; None if a command in it is lost."""
    state = ClusterState.decode(files.start.snapshot) if files.start.snapshot else ClusterState()
    for record, _state in classified_records(files, files.start.position.offset):
        state.apply(bytes(record.value or b""))
    return None if files.corruptions or files.quarantined else state


def read_catalog(state: ClusterState) -> Catalog:
    """The cluster's configs, users, ACLs and quotas, as a backup has them."""
    return Catalog(
        "",
        state.cluster_id,
        defaults=state.cluster_configs,
        group_configs=state.group_configs,
        node_configs={node: configs for node, configs in state.broker_configs.items() if configs},
        users=state.access.users.to_json()["rows"],
        rules=[_acl(rule)._asdict() for rule in sorted(state.access.acls.rules)],
        quotas=[{"entity": dict(entity), "values": values} for entity, values in state.access.quotas.rows.items()],
    )


def _acl(rule: Rule) -> Acl:
    operation = next(word for word, number in OPERATIONS.items() if number == rule.operation)
    kind = next(word for word, number in KINDS.items() if number == rule.resource)
    return Acl(rule.principal, operation, kind, rule.name, rule.pattern == Pattern.PREFIXED, rule.allow, rule.host)
