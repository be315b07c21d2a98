"""Reads a cluster's state into a catalog: groups' positions, configs, users, ACLs, quotas and mirrors."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, NotRequired, TypedDict

from nebula.backup.catalog import WHOLE_CLUSTER, Catalog, CatalogOffset
from nebula.backup.cluster_access import (
    SHORT_TIMEOUT_S,
    ClusterAccess,
    ShareProgress,
    StoredOffset,
    configs_set_at,
    is_transient,
    send_concurrently,
)
from nebula.backup.state_reader import StateReader
from nebula.client import GroupRow, Node
from nebula.client.core.administration.acls import Acl
from nebula.client.core.administration.admin import NODE_SOURCE
from nebula.client.reports import UnknownReport, require_report
from nebula.cluster.groups.records import OffsetKey
from nebula.errors.client import (
    ClientError,
    InvalidRequest,
    NotAuthorised,
    UnsupportedByBroker,
)
from nebula.model import TopicPartition

SHARE = "share"
"""The kind of groups that commit no offsets."""


class ReportedMirror(TypedDict):
    """The fields of a mirror in the report `mirrors` that a backup uses."""

    name: str
    state: str
    topics: str
    groups: str
    access: bool
    users: NotRequired[bool]
    lost_tombstones: NotRequired[list[str]]
    """The names of the partitions that may differ from their sources, as TOPIC-PARTITION."""


def _mirror_options(mirror: ReportedMirror) -> dict[str, Any]:
    """Build an entry of `Catalog.mirrors`."""
    options: dict[str, Any] = {
        "name": mirror["name"],
        "topics": mirror["topics"],
        "groups": mirror["groups"],
        "access": mirror["access"],
    }
    if mirror.get("users"):
        options["users"] = mirror["users"]
    return options


def _share_row(tp: TopicPartition, position: ShareProgress) -> list[Any]:
    """Build a row of `Catalog.share_groups`."""
    return [tp.topic, tp.partition, position.start, *(position.spans or ())]


def _partition_of(share_row: list[Any]) -> TopicPartition:
    topic, partition, *_position = share_row
    return TopicPartition(topic, partition)


class CatalogState:
    """Adds to `catalog` and to `notes`. The state that cannot be read now is taken from the `previous` catalog."""

    def __init__(self, cluster: ClusterAccess, catalog: Catalog, previous: Catalog, notes: list[str]) -> None:
        self._cluster = cluster
        self._client = cluster.client
        self._reader = StateReader(cluster)
        self._previous = previous
        self.catalog = catalog
        self.notes = notes

    def read(self, topics: Collection[str] | None) -> Catalog:
        """Return the catalog with the state of the whole cluster, unless topics are named. It has no positions yet."""
        if topics is None:
            self._read_configs()
            self._read_access()
            self._read_mirrors()
        return self.catalog

    def read_positions(self, topics: Collection[str] | None) -> None:
        """Replace the groups' positions in the catalog by the current ones, in these topics or in all."""
        self.catalog.groups.clear()
        self.catalog.share_groups.clear()
        self._read_groups(None if topics is None else set(topics))
        if topics is not None:
            self._read_group_configs([*self.catalog.groups, *self.catalog.share_groups])

    def replace_offsets(self, offsets: Mapping[OffsetKey, StoredOffset]) -> None:
        """Give groups these offsets in place of those that `read_positions` has found."""
        for group in {key.group for key in offsets}:
            rows = {(row.topic, row.partition): row for row in self.catalog.groups.get(group, ())}
            for key in (key for key in offsets if key.group == group):
                rows[key.topic, key.partition] = CatalogOffset(key.topic, key.partition, *offsets[key])
            self.catalog.groups[group] = [rows[key] for key in sorted(rows)]

    def _read_groups(self, topics: Collection[str] | None) -> None:
        """Groups that cannot be read keep the positions of the previous backup."""
        is_list_incomplete = False
        try:
            groups = self._cluster.all_groups()
        except ClientError as error:
            if not is_transient(error):
                raise
            is_list_incomplete = True
            groups = self._client.groups()
            self._note_incomplete("some groups", error)
        if self._cluster.may_hide_groups():
            self._note_incomplete("any groups that this user cannot see", "grant it `describe` on all groups")
        were_read = send_concurrently(lambda group: self._read_group(group, topics), groups)
        stale = {group.name for group, was_read in zip(groups, were_read, strict=True) if not was_read}
        for name, commits in self._previous.groups.items():
            if is_list_incomplete or name in stale:
                self.catalog.groups.setdefault(name, commits)
        for name, rows in self._previous.share_groups.items():
            if is_list_incomplete or name in stale:
                current_rows = self.catalog.share_groups.setdefault(name, [])
                known = {_partition_of(row) for row in current_rows}
                current_rows.extend(row for row in rows if _partition_of(row) not in known)

    def _note_incomplete(self, what: str, why: ClientError | str, concerns: str = "") -> None:
        """Record in the catalog that some state, which belongs to no topic, could not be read."""
        self.catalog.incomplete.append([concerns, f"{what} ({why if isinstance(why, str) else why.text or why.what})"])

    def _read_group(self, group: GroupRow, topics: Collection[str] | None) -> bool:
        """Add a group's positions to the catalog. Return False if its coordinator does not respond."""

        def selected[T](positions: Mapping[TopicPartition, T]) -> list[tuple[TopicPartition, T]]:
            return [(tp, positions[tp]) for tp in sorted(positions) if topics is None or tp.topic in topics]

        try:
            if group.kind != SHARE:
                if commits := selected(self._cluster.stored_offsets(group.name)):
                    self.catalog.groups[group.name] = [
                        CatalogOffset(tp.topic, tp.partition, *position) for tp, position in commits
                    ]
            elif positions := selected(self._cluster.share_positions(group.name)):
                self.catalog.share_groups[group.name] = [_share_row(tp, position) for tp, position in positions]
                if any(position.spans is None for _tp, position in positions):
                    self.notes.append(
                        f"share group {group.name}: this cluster reports only the first unsettled job of each"
                        " partition. After a restore all later jobs are delivered at once, also those that are"
                        " finished or delayed"
                    )
        except ClientError as error:
            if not is_transient(error):
                raise
            self._note_incomplete(f"group {group.name}", error)
            return False
        return True

    def _read_group_configs(self, groups: Collection[str] | None) -> None:
        """Add the configs of these groups or, with None, of all groups that have any."""
        try:
            self.catalog.group_configs.update(self._reader.group_configs(groups))
        except NotAuthorised as error:
            self._note_incomplete("the configs of groups", error)
        except InvalidRequest:
            pass  # groups have no configs in this release

    def _read_configs(self) -> None:
        def read(node: Node) -> None:
            try:
                configs = configs_set_at(self._client.node_configs(node.id, timeout=SHORT_TIMEOUT_S), NODE_SOURCE)
            except ClientError as error:
                if not is_transient(error):
                    raise
                configs = self._previous.node_configs.get(str(node.id), {})
                self._note_incomplete(f"the present configs of node {node.id}", "it does not respond", WHOLE_CLUSTER)
            if configs:
                self.catalog.node_configs[str(node.id)] = configs

        self.catalog.defaults.update(self._cluster.defaults())
        send_concurrently(read, self._client.nodes())
        self._read_group_configs(None)

    def _read_access(self) -> None:
        try:
            for entity, values in self._reader.quotas().items():
                self.catalog.quotas.append({"entity": dict(entity), "values": values})
        except UnsupportedByBroker:
            self.notes.append("quotas are not backed up, because Kafka before 2.6 cannot list them")
        users, rules = None, self._read_acls()
        try:
            users = self._reader.credentials()
        except InvalidRequest as error:
            self._note_incomplete("users and their passwords", error, WHOLE_CLUSTER)
        if users is None:
            try:
                self.catalog.users_without_credentials.extend(self._reader.user_names())
            except ClientError as error:
                if isinstance(error, NotAuthorised) or is_transient(error):  # otherwise the cluster has no such users
                    self.notes.append(f"not verified: whether the cluster has users ({error.text or error.what})")
        if self.catalog.users_without_credentials:
            names = ", ".join(self.catalog.users_without_credentials)
            self.notes.append(f"the cluster does not export the credentials of these users: {names}")
        if self._reader.hides_topics(rules):
            why = "grant it `read` on all topics, or name the topics with -t"
            self._note_incomplete("any topics that this user cannot see", why, WHOLE_CLUSTER)
        listed = None if rules is None else [rule._asdict() for rule in rules]
        self.catalog = replace(self.catalog, users=users, rules=listed)

    def _reported_mirrors(self) -> list[ReportedMirror]:
        """Request the report `mirrors`. Kafka has none. :raises ClientError: the report is refused."""
        report = require_report(self._client, "mirrors") or {}
        return list(report.get("mirrors", ()))

    def _read_mirrors(self) -> None:
        """The options of the active mirrors. Kafka and earlier releases report none."""
        try:
            mirrors = self._reported_mirrors()
        except UnknownReport:
            return
        except InvalidRequest as error:
            self._note_incomplete("the mirrors", error, WHOLE_CLUSTER)
            return
        self.catalog.mirrors.extend(_mirror_options(mirror) for mirror in mirrors if mirror["state"] == "active")

    def mirror_losses(self) -> dict[str, list[str]]:
        """By topic, what the mirrors know to differ from their sources. A restored mirror could not find that out.

        The report is requested again, because it must be at least as recent as the end offsets of the backup.
        """
        losses: dict[str, list[str]] = {}
        mirrors: list[ReportedMirror] = []
        try:
            mirrors = self._reported_mirrors()
        except UnknownReport:
            pass
        except (InvalidRequest, NotAuthorised) as error:  # a backup of some topics needs no permission on the cluster
            self.notes.append(f"not verified: whether mirrors have lost tombstones ({error.text or error.what})")
        for partition in (each for mirror in mirrors for each in mirror.get("lost_tombstones", ())):
            text = f"the mirror may differ or have lost tombstones, so that deleted keys remain: {partition}"
            topic, _, _number = partition.rpartition("-")
            losses.setdefault(topic, []).append(text)
        return losses

    def _read_acls(self) -> list[Acl] | None:
        """The ACLs; None if authorization is disabled, or this user may not describe them."""
        try:
            return self._reader.acls()
        except (InvalidRequest, NotAuthorised) as error:
            self._note_incomplete("the ACLs", error, WHOLE_CLUSTER)
            return None
