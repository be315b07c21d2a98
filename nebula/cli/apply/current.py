"""The state of a cluster, as far as a file can declare it. The number of requests does not grow with each topic."""

import hmac
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from nebula.backup.cluster_access import ClusterAccess, configs_set_at
from nebula.backup.state_reader import StateReader
from nebula.cli.apply.declaration import Declaration
from nebula.client import Acl
from nebula.client.core.administration.admin import CLUSTER_SOURCE, TOPIC, TOPIC_SOURCE
from nebula.cluster.access.quotas import Entity
from nebula.cluster.config_edits import topic_defaults
from nebula.errors import NotAuthorised, UnsupportedByBroker
from nebula.model import TopicPartition
from nebula.wire.scram import HASHES, derive_keys, salt_password


@dataclass(frozen=True, slots=True)
class ExistingTopic:
    replicas: list[int]
    """The replication factor of each partition, or the one that its reassignment will give it."""
    configs: dict[str, str] = field(default_factory=dict)
    """The configs that are set on the topic. Empty if they were not read."""


@dataclass(slots=True)
class CurrentState:
    """A cluster. Sections that were not read are empty."""

    topics: dict[str, ExistingTopic] = field(default_factory=dict)
    """All topics that the user may describe, except the internal ones."""
    defaults: dict[str, str] = field(default_factory=dict)
    """The configs of the whole cluster."""
    inherited: dict[str, str] = field(default_factory=dict)
    """The values that topics get from those, under the names of topic configs."""
    groups: dict[str, dict[str, str]] = field(default_factory=dict)
    users: set[str] = field(default_factory=set)
    other_passwords: set[str] = field(default_factory=set)
    """The users whose passwords differ from the declared ones."""
    acls: Collection[Acl] | None = ()
    """None if authorization is disabled."""
    quotas: dict[Entity, dict[str, float]] = field(default_factory=dict)


def read_declared(cluster: ClusterAccess, file: Declaration, prune: bool) -> CurrentState:
    """Read what a plan for `file` needs, and no more, so that a file of topics needs only permissions on topics.

    :raises ClientError: a request has failed or was refused. An unknown state is never taken for an empty one.
    """
    state, reader = CurrentState(), StateReader(cluster)
    if file.defaults is not None or (prune and file.topics):
        state.defaults = cluster.defaults()
    if file.defaults is not None or file.topics:
        # A default may delete the records of any topic.
        _read_topics(cluster, state, None if file.defaults is not None else file.topics)
    state.groups = reader.group_configs(file.groups)
    if file.users:
        state.users = set(reader.user_names())
        state.other_passwords = _other_passwords(reader, file.users, state.users)
    if file.acls is not None:
        state.acls = reader.acls()
    if file.quotas is not None:
        state.quotas = reader.quotas()
    return state


def read_all(cluster: ClusterAccess) -> CurrentState:
    """Read all that a file can declare, except passwords. :raises ClientError: a request has failed or was refused."""
    reader = StateReader(cluster)
    state = CurrentState(defaults=cluster.defaults(), acls=reader.acls(), quotas=reader.quotas())
    _read_topics(cluster, state, None)
    state.groups = reader.group_configs()
    state.users = set(reader.user_names())
    return state


def _read_topics(cluster: ClusterAccess, state: CurrentState, configured: Collection[str] | None) -> None:
    """Read all topics, and the configs of those in `configured`, or of all."""
    moving = {}
    with suppress(NotAuthorised):  # a partition that moves then counts its old and its new replicas
        moving = cluster.client.moving()
    for topic in cluster.client.describe_topics(offsets=False):
        moves = ((each, moving.get(TopicPartition(topic.name, each.partition))) for each in topic.partitions)
        state.topics[topic.name] = ExistingTopic([len(move.goal if move else each.replicas) for each, move in moves])
    names = [name for name in state.topics if configured is None or name in configured]
    state.inherited = topic_defaults(state.defaults)
    for name, configs in cluster.changed_configs(TOPIC, names).items():
        state.topics[name].configs.update(configs_set_at(configs, TOPIC_SOURCE))
        state.inherited |= configs_set_at(configs, CLUSTER_SOURCE)


def _other_passwords(reader: StateReader, declared: Mapping[str, str | None], users: Collection[str]) -> set[str]:
    """Compare passwords with the stored credentials. Trying to authenticate with them could lock a user out."""
    passwords = {name: password for name, password in declared.items() if password is not None and name in users}
    if not passwords:
        return set()
    rows = reader.credentials()
    if rows is None:
        raise UnsupportedByBroker("the passwords of existing users cannot be compared, because this is not Nebula")
    matching = {(row[0], row[1]) for row in rows if row[0] in passwords and _is_credential_of(passwords[row[0]], row)}
    return {name for name in passwords if any((name, mechanism) not in matching for mechanism in HASHES)}


def _is_credential_of(password: str, row: Sequence[Any]) -> bool:
    _user, mechanism, iterations, salt, stored_key, _server_key = row
    salted = salt_password(mechanism, password, bytes.fromhex(salt), iterations)
    return hmac.compare_digest(derive_keys(mechanism, salted).stored.hex(), stored_key)
