"""Reads a stopped node's partitions, cluster state and group positions for a rescue. No file is changed."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from glob import escape, glob

from nebula.backup.catalog import Catalog
from nebula.backup.cluster_access import ShareProgress, StoredOffset
from nebula.broker.disk.offline import (
    NotALog,
    PartitionFiles,
    classified_records,
    find_partitions,
    read_cluster_state,
)
from nebula.client.core.administration.acls import KINDS, OPERATIONS, Acl
from nebula.client.core.administration.groups import GROUP_TOPICS
from nebula.cluster.access.acls import Pattern, Rule
from nebula.cluster.groups import records as group_records
from nebula.cluster.shares import records as share_records
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL
from nebula.model import DecodeError, TopicPartition
from nebula.records.record import Record
from nebula.schemas.store import SCHEMAS_TOPIC


def _topic_partition(files: PartitionFiles) -> TopicPartition | None:
    """The partition of a directory; None for the controller's."""
    match = re.fullmatch(r"\d+-(.+)-(\d+)", files.name)
    return None if match is None else TopicPartition(match[1], int(match[2]))


class Survivor:
    """A node's data directory, or one partition's directory in it."""

    def __init__(self, directory: str) -> None:
        """:raises NotALog: it is neither."""
        all_files = find_partitions(directory)
        self.is_data_directory = all_files[0].directory != os.path.abspath(directory)
        """Whether the directory is a whole data directory, and not that of one partition."""
        self.partitions = [(tp, files) for files in all_files if (tp := _topic_partition(files)) is not None]
        self.state = read_cluster_state(os.path.dirname(all_files[0].directory))
        """The cluster's state as far as this node had it; None if it cannot be read."""
        root = escape(os.path.dirname(all_files[0].directory))
        self.internal = [(tp, files) for tp, files in self.partitions if tp.topic in INTERNAL]
        """The node's replicas of the internal topics."""
        self._has_undecodable = False
        for path in () if self.is_data_directory else glob(os.path.join(root, "*-__*")):
            with suppress(NotALog):
                files = PartitionFiles.open(path)
                if (tp := _topic_partition(files)) is not None and tp.topic in INTERNAL:
                    self.internal.append((tp, files))

    @property
    def has_all_groups(self) -> bool:
        """Whether the node has a replica of every partition that stores group positions,
        and `commits` and `share_positions` have decoded all their records."""
        known = self.state.topics.topics if self.state is not None else {}
        wanted = {
            (name, number) for name in GROUP_TOPICS if name in known for number in range(len(known[name].partitions))
        }
        return wanted <= {tp for tp, _files in self.internal} and not self._has_undecodable

    @contextmanager
    def _decoding(self) -> Iterator[None]:
        try:
            yield
        except DecodeError:
            self._has_undecodable = True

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
        commits: dict[TopicPartition, dict[str, StoredOffset]] = {}
        for key, value in self._newest_values(group_records.TOPIC):
            with self._decoding():
                if isinstance(offset_key := group_records.read_key(key), group_records.OffsetKey):
                    stored = group_records.read_offset(value)
                    has_topic_id = self.state is not None and stored.topic_id != group_records.NO_ID
                    if stored.offset >= 0 and not (has_topic_id and self._topic_name(stored.topic_id.hex()) is None):
                        tp = TopicPartition(offset_key.topic, offset_key.partition)
                        commits.setdefault(tp, {})[offset_key.group] = StoredOffset(
                            stored.offset, stored.metadata, writer=stored.writer
                        )
        return commits

    def share_positions(self) -> dict[TopicPartition, dict[str, ShareProgress]]:
        """The positions of share groups, by partition and group."""
        positions: dict[TopicPartition, dict[str, ShareProgress]] = {}
        states: dict[share_records.ShareKey, share_records.ShareState] = {}
        for key, value in self._newest_values(share_records.TOPIC):
            with self._decoding():
                states.update([share_records.read_record(states, key, value)])
        for (group, topic_id, partition), state in states.items():
            if state.start != share_records.UNKNOWN and (topic := self._topic_name(topic_id)):
                progress = ShareProgress(state.start, state.without_pages().spans)
                positions.setdefault(TopicPartition(topic, partition), {})[group] = progress
        return positions

    def schemas(self) -> Iterator[Record]:
        """The committed records of the registry, if the node has a replica of it."""
        for files in (files for tp, files in self.partitions if tp.topic == SCHEMAS_TOPIC):
            yield from (record for record, state in classified_records(files, files.start.log_start) if not state)

    def _topic_name(self, topic_id: str) -> str | None:
        topic = self.state.topics.by_id.get(topic_id) if self.state is not None else None
        return topic.name if topic is not None else None


def catalog_of_state(state: ClusterState) -> Catalog:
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
    is_prefix = rule.pattern == Pattern.PREFIXED
    return Acl(rule.principal, operation, kind, rule.name, prefix=is_prefix, allow=rule.allow, host=rule.host)
