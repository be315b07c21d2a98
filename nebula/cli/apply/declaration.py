"""The content of a file for `nebula apply`, with every value in the form in which the cluster stores it."""

from dataclasses import dataclass, field

from nebula.client import Acl
from nebula.cluster.access.quotas import Entity

KeyPath = tuple[str | int, ...]
"""The keys and array indexes that lead to a value of a TOML document."""
ENTITY_KEYS = {"user": "user", "client": "client-id", "ip": "ip"}
"""Kafka's entity types of quotas, by their keys in a file."""
DEFAULT_ENTITY = "*"
"""The name that stands for all users, clients or addresses without a quota of their own."""


class Mistake(Exception):
    """A value of the file is invalid, or the cluster cannot have it."""

    def __init__(self, path: KeyPath, text: str) -> None:
        super().__init__(text)
        self.path = path
        self.text = text


@dataclass(frozen=True, slots=True)
class DeclaredTopic:
    """A topic. A count that is None has the cluster's default in a new topic, and stays in an existing one."""

    partitions: int | None = None
    replicas: int | None = None
    configs: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class DeclaredQuota:
    values: dict[str, float]
    path: KeyPath


@dataclass(frozen=True, slots=True)
class Declaration:
    """A whole file. A section that it lacks is None or empty, and is then neither read from the cluster nor pruned."""

    defaults: dict[str, str] | None = None
    """The configs of the whole cluster."""
    topics: dict[str, DeclaredTopic] = field(default_factory=dict)
    groups: dict[str, dict[str, str]] = field(default_factory=dict)
    """The configs of each group."""
    users: dict[str, str | None] = field(default_factory=dict, repr=False)
    """The password of each user; None if it is managed elsewhere."""
    acls: dict[Acl, KeyPath] | None = None
    quotas: dict[Entity, DeclaredQuota] | None = None
