"""Writes a cluster's state for a restore or a rescue: configs, positions of groups, users, ACLs and quotas.

A retry would not help after a refusal, so a refused item is reported and skipped. An outage raises an error.
"""

import json
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from nebula.backup.catalog import Catalog
from nebula.backup.cluster_access import ClusterAccess, ShareProgress, StoredOffset, is_transient, send_concurrently
from nebula.backup.cluster_defaults import defaults_to_set
from nebula.backup.state_reader import StateReader
from nebula.client import Node
from nebula.client.core.administration.acls import Acl
from nebula.client.core.membership.commits import CommittedOffset
from nebula.errors.client import ClientError, GroupNotEmpty, NotAuthorised
from nebula.model import TopicPartition
from nebula.wire.errors import SECURITY_DISABLED

SHARE_BOUND_PREFIXES = ("group.share.min.", "group.share.max.")
"""Prefixes of the cluster's bounds for share groups. A group may have a value from before a bound was narrowed."""


def _refusal(request: Callable[[], object]) -> ClientError | None:
    """Make a request, and return the cluster's refusal, or None after a success.

    :raises ClientError: there is an outage.
    """
    try:
        request()
    except ClientError as error:
        if is_transient(error):
            raise
        return error
    return None


class StateWriter:
    """Writes a backup's users, ACLs, configs and group positions to a cluster.
    `notes` collects warnings, and `missing` what was rejected."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster
        self._client = cluster.client
        self.notes: list[str] = []
        self.missing: dict[str, None] = {}
        self.denied: dict[str, str] = {}
        """The entries of `missing` that ACLs have caused, by their subjects."""

    @contextmanager
    def unless_refused(self, what: str) -> Iterator[None]:
        """Name `what` as missing if the block is refused."""
        try:
            yield
        except GroupNotEmpty:
            self.missing[f"{what} (it has members, and keeps its own offsets)"] = None
        except ClientError as refused:
            if is_transient(refused):
                raise
            self.missing[entry := f"{what} ({refused.text or refused.what})"] = None
            if isinstance(refused, NotAuthorised):
                self.denied[what] = entry

    def _set_configs(
        self, owner: str, write: Callable[[dict[str, str]], object], configs: Mapping[str, str]
    ) -> set[str]:
        """Set as many of the configs as the cluster accepts. Return the names of the others."""
        if not configs or _refusal(partial(write, dict(configs))) is None:
            return set()
        # One config may be valid only after another one is set, so each gets a second try.
        rejected = {name for name, value in configs.items() if _refusal(partial(write, {name: value}))}
        for name in sorted(rejected):
            with self.unless_refused(f"{name}={configs[name]} of {owner}"):
                write({name: configs[name]})
                rejected.remove(name)
        return rejected

    # ── topics ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def create_topic(
        self, name: str, partitions: int, replicas: int, own: Mapping[str, str], required: Mapping[str, str]
    ) -> None:
        """Create a topic with the `required` configs, and those of its `own` that the cluster accepts.

        :raises ClientError: it is refused.
        """
        create = partial(self._client.create_topic, name, partitions, replicas)
        if _refusal(partial(create, {**own, **required})):
            create(required)
            others = {key: value for key, value in own.items() if key not in required}
            self._set_configs(f"topic {name}", partial(self._cluster.set_configs, name), others)

    def open_topic(self, name: str, own: Mapping[str, str], temporary: Mapping[str, str]) -> None:
        """Replace a topic's `temporary` configs by its `own`.
        Where an own value is refused, the temporary one stays."""
        write = partial(self._cluster.set_configs, name)
        if _refusal(partial(write, {**dict.fromkeys(temporary), **own})):
            self._set_configs(f"topic {name}", write, own)
            write({key: None for key in temporary if key not in own})

    # ── groups ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def commit(
        self, group: str, offsets: Mapping[TopicPartition, CommittedOffset | StoredOffset], only_missing: bool
    ) -> bool:
        """Set the offsets of a group without members. `only_missing`: it keeps those that it has.
        Return whether it has kept one that differs."""
        differs = False
        with self.unless_refused(f"group {group}"):
            known = self._cluster.commits(group) if offsets and only_missing else {}
            differs = any(tp in known and known[tp].offset != at.offset for tp, at in offsets.items())
            if offsets := {tp: at for tp, at in offsets.items() if tp not in known}:
                self._cluster.commit(group, offsets)
        return differs

    def position(self, group: str, positions: Mapping[TopicPartition, ShareProgress], only_missing: bool) -> bool:
        """Like `commit`, for a share group's start offsets and the states of its later jobs."""
        differs = False
        with self.unless_refused(f"share group {group}"):
            known = self._cluster.share_positions(group) if positions and only_missing else {}
            differs = any(
                tp in known and (known[tp].start, known[tp].spans or []) != (at.start, at.spans or [])
                for tp, at in positions.items()
            )
            if not (positions := {tp: at for tp, at in positions.items() if tp not in known}):
                return differs
            spans = {tp: at.spans for tp, at in positions.items() if at.spans}
            self._cluster.set_share_offsets(group, {tp: at.start for tp, at in positions.items()}, spans)
        return differs

    # ── the cluster ─────────────────────────────────────────────────────────────────────────────────────────────────

    def configs(self, catalog: Catalog) -> None:
        """Set the configs of the cluster, of groups and of nodes. Others that the cluster has stay."""
        set_cluster_configs = partial(self._set_configs, "the cluster", partial(self._cluster.set_configs, None))
        defaults = defaults_to_set(self._cluster, catalog, self.notes)
        bounds = {name: value for name, value in defaults.items() if name.startswith(SHARE_BOUND_PREFIXES)}
        set_cluster_configs({name: value for name, value in defaults.items() if name not in bounds})
        send_concurrently(lambda group: self.group_configs(group, catalog.group_configs[group]), catalog.group_configs)
        set_cluster_configs(bounds)
        running = {str(node.id) for node in self._client.nodes() if node.running}
        for node, configs in catalog.node_configs.items():
            if node in running:
                self._set_configs(f"node {node}", partial(self._cluster.set_node_configs, int(node)), configs)
            else:
                self.notes.append(
                    f"there is no running node {node} in this cluster, so its configs are skipped: {', '.join(configs)}"
                )

    def group_configs(self, group: str, configs: Mapping[str, str]) -> None:
        self._set_configs(f"group {group}", partial(self._cluster.alter_group_configs, group), configs)

    def access(self, catalog: Catalog) -> None:
        """Add users, ACLs and quotas. Others that the cluster has stay."""
        if catalog.users:
            with self.unless_refused("the users"):
                self._add_users(catalog.users)
        if catalog.users_without_credentials:
            names = ", ".join(catalog.users_without_credentials)
            self.notes.append(
                f"the backup has no credentials for these users; create them with `nebula user add`: {names}"
            )
        if catalog.rules:
            self._add_acls([Acl(**rule) for rule in catalog.rules])
        for quota in catalog.quotas:
            entity = ", ".join(f"{kind} {'*' if name is None else name}" for kind, name in quota["entity"].items())
            with self.unless_refused(f"the quotas of {entity}"):
                self._client.alter_quota(quota["entity"], quota["values"])

    def mirror(self, options: Mapping[str, Any]) -> bool:
        """Create a mirror, and return whether it exists."""
        node = next(node for node in self._client.nodes() if node.running)
        refused = _refusal(partial(self._client.order, node.id, "mirror-create", json.dumps(options)))
        if refused is not None:
            selection = ["--topics", options["topics"], "--groups", options["groups"]]
            words = ["nebula", "mirror", "create", options["name"], *selection]
            command = shlex.join([*words, *(f"--{flag}" for flag in ("access", "users") if options.get(flag))])
            why = refused.text.rstrip(".")
            self.missing[
                f"mirror {options['name']}, whose topics accept records ({why}. To resume it, run: {command})"
            ] = None
        return refused is None

    def _add_acls(self, acls: Sequence[Acl]) -> None:
        refused = _refusal(partial(self._client.add_acls, acls))
        if refused is not None and refused.kafka_code == SECURITY_DISABLED:
            self.missing["the ACLs (this cluster does not authenticate clients)"] = None
        elif refused is not None:
            for acl in acls:
                with self.unless_refused(f"the ACL {' '.join(map(str, acl))}"):
                    self._client.add_acls([acl])

    def _add_users(self, rows: list[list[Any]]) -> None:
        existing = set(StateReader(self._cluster).user_names())
        nodes = self._client.nodes()
        send_concurrently(partial(self._set_credential, nodes), [row for row in rows if row[0] not in existing])
        kept = sorted(existing.intersection(row[0] for row in rows))
        if kept:
            self.notes.append(f"existing users keep their passwords: {', '.join(kept)}")

    def _set_credential(self, nodes: list[Node], row: list[Any]) -> None:
        """Set a credential through any node, because some may be down."""
        with self.unless_refused(f"the user {row[0]}"):
            for node in nodes:
                try:
                    return self._client.order(node.id, "credentials", json.dumps(row))
                except ClientError as error:
                    if not error.retriable or node is nodes[-1]:
                        raise
