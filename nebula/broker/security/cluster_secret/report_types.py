"""The report on a node's security, which `nebula doctor`, `nebula secret` and `nebula token` read."""

from typing import NotRequired, TypedDict

from nebula.broker.security.trust.stage import SecurityStage
from nebula.model import NodeName

TrustReport = TypedDict(
    "TrustReport",
    {
        "stage": SecurityStage,
        "secret": str | None,  # the name of the secret in use
        "accepts": list[str],  # the names of the other accepted secrets
        "number": int,  # the number of the newest secret
        "certificate": str | None,
        "authority": str | None,
        "without": list[NodeName],  # the peers that have no secret
        "guarded": bool,  # whether clients must authenticate
        "open_clients": int,  # the connections without TLS or without authentication
        "from": list[str],  # some of their addresses
        "reached_at": str,
    },
)


class JoinTokenRow(TypedDict):
    """A valid join token, with the seconds until it expires."""

    id: str
    left_s: int
    nodes_left: NotRequired[int | None]
    """How many more nodes it admits; None for any number."""


class SecurityReport(TrustReport):
    port: int
    """The gossip port."""
    tokens: list[JoinTokenRow]
    counts_joins: NotRequired[bool]
    """Always true. The commands of 0.8.0 read it."""
    waits: dict[str, str]
    """The nodes that have not finished a secret rotation, with the reasons."""
    first_login: bool
    """Whether the password of `admin` is still derived from the secret."""
