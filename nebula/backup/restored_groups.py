"""Sets the positions that a backup has of consumer groups and share groups in the restored topics."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import astuple
from itertools import compress
from typing import Any

from attrs import define

from nebula.backup.catalog import BackupFailed, Catalog
from nebula.backup.checking import join_abridged
from nebula.backup.cluster_access import ClusterAccess, ShareProgress, StoredOffset, send_concurrently
from nebula.backup.state_reader import StateReader
from nebula.backup.state_writer import StateWriter
from nebula.cluster.equality import copied_queue_position
from nebula.cluster.shares.spans import StoredSpan
from nebula.model import Offset, TopicPartition
from nebula.records.committed_progress import commit_before

WITHOUT_MEMBERS = ("Empty", "Dead")
"""The states of a group whose offsets can be set."""


@define
class RestoredGroups:
    """The groups of one restore."""

    _cluster: ClusterAccess
    _catalog: Catalog
    _writer: StateWriter

    def check_stopped(self, topics: Collection[str], only_missing: bool) -> None:
        """Check that the groups' positions in these closed topics can be set.

        :param only_missing: a group keeps the positions that it has.
        :raises BackupFailed: some of these groups have members, which would process the records again.
        """
        catalog = self._catalog
        wanted = {name: {(row.topic, row.partition) for row in rows} for name, rows in catalog.groups.items()}
        wanted |= {name: {(row[0], row[1]) for row in rows} for name, rows in catalog.share_groups.items()}
        wanted = {name: found for name, rows in wanted.items() if (found := {tp for tp in rows if tp[0] in topics})}

        def is_blocking(name: str) -> bool:
            read = self._cluster.share_positions if name in catalog.share_groups else self._cluster.commits
            return not only_missing or not wanted[name].issubset(read(name))

        listed = self._cluster.all_groups() if wanted else ()
        active = sorted(each.name for each in listed if each.name in wanted and each.state not in WITHOUT_MEMBERS)
        if blocking := list(compress(active, send_concurrently(is_blocking, active))):
            raise BackupFailed(
                "the positions of these groups cannot be restored while they have members: "
                f"{join_abridged(blocking, ', ')}. Stop their consumers, and rerun the command"
            )

    def readers_of(self, topics: Collection[str]) -> list[str]:
        """The groups that have a position in one of these topics."""
        catalog = self._catalog
        groups = [name for name, rows in catalog.groups.items() if any(row.topic in topics for row in rows)]
        return groups + [name for name, rows in catalog.share_groups.items() if any(row[0] in topics for row in rows)]

    def set_missing_configs(self, topics: Collection[str]) -> None:
        """Set the configs of these topics' groups, except for those that the cluster has a value for."""

        def configure(group: str) -> None:
            with self._writer.unless_refused(f"the configs of group {group}"):
                known = StateReader(self._cluster).group_configs([group]).get(group, {})
                saved = self._catalog.group_configs[group]
                self._writer.group_configs(group, {name: saved[name] for name in saved if name not in known})

        send_concurrently(configure, [name for name in self.readers_of(topics) if name in self._catalog.group_configs])

    def set_positions(self, topics: Collection[str], only_missing: bool) -> list[str]:
        """Set the groups' positions in these topics. Return the groups that ACLs have refused."""

        def commit(group: str) -> None:
            rows = self._in_restored_partitions(map(astuple, self._catalog.groups[group]), topics)
            offsets = {tp: StoredOffset(*commit_before((at, text), end), *rest) for tp, end, (at, text, *rest) in rows}
            self._writer.commit(group, offsets, only_missing)

        def position(group: str) -> None:
            positions = {
                tp: ShareProgress(*copied_queue_position(start, (StoredSpan(*span) for span in spans), end))
                for tp, end, (start, *spans) in self._in_restored_partitions(self._catalog.share_groups[group], topics)
            }
            self._writer.position(group, positions, only_missing)

        self._writer.denied.clear()
        send_concurrently(commit, self._catalog.groups)
        send_concurrently(position, self._catalog.share_groups)
        return sorted(self._writer.denied)

    def _in_restored_partitions(
        self, rows: Iterable[Sequence[Any]], topics: Collection[str]
    ) -> Iterator[tuple[TopicPartition, Offset, Sequence[Any]]]:
        """Filter rows that begin with topic and partition to the restored partitions.
        Each is returned with the partition's end, and its other fields."""
        for topic, number, *rest in rows:
            saved = self._catalog.topics[topic] if topic in topics else None
            if saved is not None and number < len(saved.partitions):
                yield TopicPartition(topic, number), saved.partitions[number][1], rest
