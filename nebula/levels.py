"""Cluster levels, which hold back new formats and features until every node supports them.

A release that adds a stored format, a peer call or a controller command gets a new level.
Nodes of several releases work together while a cluster is upgraded one node at a time:

1. A cluster has a *finalized* level, which is part of its state.
   A new cluster starts at the highest level that all its nodes support.
2. Until a higher level is finalized, nodes write and send only what the finalized level defines.
   So each node can be rolled back to the release that it ran before, and keep the data written since.
3. A level is finalized when every registered node supports it and an operator runs `nebula upgrade`.
   This cannot be undone.

A release runs only beside those from `OLDEST` on, and has no branch for lower levels. An older cluster is raised to
`OLDEST` when its nodes start (`nebula.old_formats`). Clients and commands refuse older nodes too. Only a backup and
a mirror read from them, as they do from Kafka.

Code that depends on a level has a named constant below, and checks `ClusterView.finalized(NAME)`,
or `ClusterState.finalized` where there is no view.

All additions to one release share its level. `NEWEST` and `OLDEST` are raised right after each release.
"""

from collections.abc import Mapping
from typing import Any

Level = int
LEVEL_FEATURE = "nebula.level"
"""The name under which clients see the finalized level, as a feature (KIP-584)."""

OLDEST: Level = 10
"""The lowest level at which this release serves, and that of the oldest release whose nodes it works with."""
OLDEST_VERSION = "0.8.0"
ELEVENTH: Level = 11
"""Version 0.9.0."""
NEWEST: Level = ELEVENTH
"""The highest level that this release supports."""


def level_of(hello: Mapping[str, Any]) -> Level:
    """The highest level that a node supports, according to its hello message.

    The first two releases do not send a level. Only the second of them sends the field "run".
    """
    level = hello.get("level")
    if isinstance(level, int) and level > 0:
        return level
    return 2 if "run" in hello else 1


def is_too_old(hello: Mapping[str, Any]) -> bool:
    """Whether the node that sent `hello` runs a release before `OLDEST`, or could still be rolled back to one."""
    return level_of(hello) < OLDEST or (bool(hello["cluster"]) and hello.get("finalized", 0) < OLDEST)


def supports_level(hello: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    """Whether the node that sent `hello` supports the finalized level that `other` reports.
    Releases before level 6 report none."""
    finalized = other.get("finalized")
    return not isinstance(finalized, int) or level_of(hello) >= finalized
