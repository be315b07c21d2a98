"""Whether the cluster requires authentication, which follows from what each node reports."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum

from nebula.model import NodeName


class AuthMode(IntEnum):
    """A node's own position on authentication."""

    OPEN = 0
    LOCAL = 1
    """The node requires authentication only because it has joined with a secret. That must not close a cluster whose
    clients are still migrating."""
    DEMANDED = 2
    """The node requires authentication of the whole cluster."""


@dataclass(frozen=True, slots=True)
class SetAuthMode:
    """Record a node's mode. A node that has never reported one is open."""

    node: NodeName
    mode: AuthMode


def requires_auth(modes: Mapping[NodeName, AuthMode], nodes: Iterable[NodeName]) -> bool:
    """Whether every one of the registered `nodes` must require authentication: one demands it, or none is open."""
    found = {modes.get(name, AuthMode.OPEN) for name in nodes}
    return AuthMode.DEMANDED in found or found == {AuthMode.LOCAL}
