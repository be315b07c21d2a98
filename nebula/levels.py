"""Levels: what all nodes of a cluster must know before one of them uses it.

A release that adds a format, a call between nodes or a controller's command has a level of its own. Nodes of several releases work together
while a cluster is upgraded one node at a time:

1. A cluster has a *finalized* level, which is part of its state. A new cluster has the highest one that all its founders know.
2. Until a higher level is finalized, nothing is written or sent that the finalized one does not have. So each node can go back to the
   release that it ran before, with the data that was written meanwhile.
3. A level is finalized when every registered node knows it, and somebody has asked for it (`nebula upgrade`). There is no way back then.

Whoever needs everybody asks `ClusterView.finalized(LEVEL)`, or `ClusterState.finalized` where there is no view.

All additions to one release share its level. The first addition after that release raises `NEWEST`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

Level = int

FIRST: Level = 1
"""Topics, groups, reassignments."""
SECOND: Level = 2
"""Users, ACLs, quotas, tokens and secured links. Packed producer state. Followers report how far their logs are compacted."""
THIRD: Level = 3
"""The controller's log says which level is finalized, and in which racks nodes stand."""
FOURTH: Level = 4
"""Version 0.2.0; the three before it are all 0.1.0. Nodes compare their clocks, and there are further configs."""
FIFTH: Level = 5
"""Version 0.3.0."""
NEWEST: Level = FIFTH
"""The highest level that this release knows."""
CONSUMER_PROTOCOL: Level = THIRD
"""Groups whose coordinator assigns (KIP-848, KIP-1071), and configs of single groups."""
SHARE_GROUPS: Level = THIRD
"""Groups that read a partition together like a queue (KIP-932), and the topic with their states."""
SEGMENT_LISTS: Level = FOURTH
"""Checkpoints of long logs have the rows of older segments in a file of their own."""
JOURNAL: Level = FIFTH
"""Acknowledged records may be only in the node's journal, which earlier releases do not replay."""
TIERS: Level = FIFTH
"""Tiered storage: start records whose log begins in the bucket, and the cluster's list of tiered topics."""
STEADY_GROUPS: Level = FIFTH
"""Raft groups send no heartbeats while records flow, and the calls between nodes that replace them."""
MEMBERS_IN_MARKERS: Level = FIFTH
"""A term marker may carry a membership change, which earlier releases would overlook."""


class FinalizedLevel:
    """The level that is finalized now, for parts of a node that know no cluster state and write files."""

    def __init__(self, now: Level = NEWEST) -> None:
        self.now = now


def level_of(hello: Mapping[str, Any]) -> Level:
    """The highest level that a node knows, by what it says of itself. The first two releases do not say it, but the second one names the
    run of its process."""
    level = hello.get("level")
    if isinstance(level, int) and level > 0:
        return level
    return SECOND if "run" in hello else FIRST
