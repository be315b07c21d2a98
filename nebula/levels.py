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
`OLDEST` when its nodes start (`nebula.old_formats`).

Code that depends on a level has a named constant below, and checks `ClusterView.finalized(NAME)`,
or `ClusterState.finalized` where there is no view.

All additions to one release share its level. `NEWEST` and `OLDEST` are raised right after each release.
"""

from collections.abc import Mapping
from typing import Any

Level = int
LEVEL_FEATURE = "nebula.level"
"""The name under which clients see the finalized level, as a feature (KIP-584)."""

OLDEST: Level = 9
"""The lowest level at which this release serves, and that of the oldest release that it runs beside."""
OLDEST_VERSION = "0.7.0"
TENTH: Level = 10
"""Version 0.8.0."""
NEWEST: Level = TENTH
"""The highest level that this release supports."""

RELAYED_REQUESTS: Level = TENTH
"""Nodes execute the requests of a console user's client for their peers. Two nodes that support it use it at once."""
DEFAULT_LETTERS: Level = TENTH
"""A dead letter topic lists the topics whose records it has copies of, and the peer calls that turn retries into
letters. Below it, only the groups that ask for copies get them."""
CLUSTER_AUTH: Level = TENTH
"""The cluster's state says whether clients must authenticate, and every node follows it."""
COUNTED_JOINS: Level = TENTH
"""A join token admits a number of nodes, which the controller counts."""
UNREAD_RETENTION: Level = TENTH
"""On every node, the retention that nobody has set keeps unread records and dead letters."""
FAIR_QUEUES: Level = TENTH
"""The group configs that let keys take turns and limit their running jobs, and the peer call for that limit."""
SCHEDULE_LOOKUP: Level = TENTH
"""The peer call that finds a pending schedule by its ID."""
RETENTION_PREVIEW: Level = TENTH
"""The peer calls that find out what other retention limits would delete."""
JOB_KEYS: Level = TENTH
"""Jobs are counted and selected by their keys, and those that wait in a queue's partitions can be discarded."""

# Clients and commands also talk to clusters of older releases. From these levels on, such a cluster has a feature.
# Levels 1 to 3 are version 0.1.0, and each later one is the next minor version.

DRAIN_ORDER: Level = 5
"""The controller carries out the draining of a node."""
SCHEDULES: Level = 6
"""Schedule topics."""
TIER_GRACE: Level = 7
"""The objects of deleted records stay in the bucket for a grace period."""
BACKUP_TIME: Level = 7
"""The controller records the time of the last complete backup."""
RECURRING_SCHEDULES: Level = 8
"""The declarations and progress records of recurring schedules."""
JOB_STEERING: Level = 9
"""Jobs can be listed and steered, and selected dead letters resent."""
OWNED_RETRIES: Level = 9
"""The configs of a retry topic name its group, whose coordinator creates it and discards its retries."""
QUEUE_LIMITS: Level = 9
"""The group configs that pause and limit a queue."""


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
