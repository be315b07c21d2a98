"""Cluster levels, which hold back new formats and features until every node supports them.

A release that adds a stored format, a peer call or a controller command gets a new level.
Nodes of several releases work together while a cluster is upgraded one node at a time:

1. A cluster has a *finalized* level, which is part of its state.
   A new cluster starts at the highest level that all its nodes support.
2. Until a higher level is finalized, nodes write and send only what the finalized level defines.
   So each node can be rolled back to the release that it ran before, and keep the data written since.
3. A level is finalized when every registered node supports it and an operator runs `nebula upgrade`.
   This cannot be undone.

Code that depends on a level has a named constant below, and checks `ClusterView.finalized(NAME)`,
or `ClusterState.finalized` where there is no view.

All additions to one release share its level. `NEWEST` is raised right after each release.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

Level = int
LEVEL_FEATURE = "nebula.level"
"""The name under which clients see the finalized level, as a feature (KIP-584)."""

FIRST: Level = 1
"""Topics, groups, reassignments."""
SECOND: Level = 2
"""Users, ACLs, quotas, tokens and secured links. Packed producer state.
Followers report how far their logs are compacted."""
THIRD: Level = 3
"""The controller's log records the finalized level and the nodes' racks."""
FOURTH: Level = 4
"""Version 0.2.0; levels 1 to 3 are all version 0.1.0. Clock comparison between nodes, and more configs."""
FIFTH: Level = 5
"""Version 0.3.0."""
SIXTH: Level = 6
"""Version 0.4.0."""
SEVENTH: Level = 7
"""Version 0.5.0."""
EIGHTH: Level = 8
"""Version 0.6.0."""
NINTH: Level = 9
"""Version 0.7.0."""
TENTH: Level = 10
"""Version 0.8.0."""
OLDEST: Level = 9
"""The lowest level at which this release serves, and the oldest release that it runs beside."""
OLDEST_VERSION = "0.7.0"
NEWEST: Level = TENTH
"""The highest level that this release supports."""
CONSUMER_PROTOCOL: Level = THIRD
"""Groups with server-side assignment (KIP-848, KIP-1071), and per-group configs."""
SHARE_GROUPS: Level = THIRD
"""Share groups (KIP-932), and the internal topic that stores their state."""
TRANSACTIONS: Level = THIRD
"""Transaction coordinators, markers, and the transaction state of partitions."""
RACKS: Level = THIRD
"""A node's registration has its rack."""
STORED_LEVEL: Level = THIRD
"""The controller's snapshot and a node's identity are stored in forms that releases without levels refuse."""
CLOCK_CHECKS: Level = FOURTH
"""The peer call with which nodes compare their clocks."""
GROUP_CONFIG_RESET: Level = FOURTH
"""Replacing a group's configs with none removes them. Earlier releases keep them."""
HTTP_DATA: Level = FOURTH
"""Records over HTTP, and the schema registry."""
DELAYED_RELEASES: Level = FOURTH
"""A share group's member may release a record with a delay."""
SEGMENT_LISTS: Level = FOURTH
"""The checkpoint of a long log keeps the rows of older segments in a separate file."""
JOURNAL: Level = FIFTH
"""Acknowledged records may be only in the node's journal, which earlier releases do not replay."""
TIERS: Level = FIFTH
"""Tiered storage: start records whose log begins in the bucket, and the cluster's list of tiered topics."""
TIER_METADATA: Level = SIXTH
"""The cluster records its store, the bucket describes its topics,
and start records have the largest timestamp in the bucket."""
STEADY_GROUPS: Level = FIFTH
"""Raft groups send no heartbeats while records flow; per-node peer calls replace them."""
CONTEXT_SETTINGS: Level = FIFTH
"""The schema registry's config and mode without a subject apply only to the default context.
Before, they applied to all."""
MEMBERS_IN_MARKERS: Level = FIFTH
"""A term marker may carry a membership change, which earlier releases would overlook."""
MIRRORS: Level = FIFTH
"""Mirrors of another cluster's topics."""
HTTP_DATA_OPT_IN: Level = FIFTH
"""With `--insecure`, records and schemas on an HTTP port that is more exposed than the client port need
`--http-data on`."""
TAGGED_EVENT_IDS: Level = FIFTH
"""The ID of a server-sent event identifies its topic."""
STORED_DOWNGRADES: Level = FIFTH
"""A group that returns to the classic protocol is stored at once."""
SHARE_SPANS: Level = FIFTH
"""The state of a share group's records after its start offset can be described and restored."""
QUEUE_REPORTS: Level = FIFTH
"""The peer call that lists a share group's records for the console."""
DRAIN_ORDER: Level = FIFTH
"""The controller carries out the draining of a node."""
PROPAGATION: Level = FIFTH
"""A change that every node enforces is acknowledged once the nodes have applied it."""
BLANK_REPLICA_CHECK: Level = FIFTH
"""The peer call that asks whether a node's replica is empty."""
JOIN_TOKEN_COMMANDS: Level = FIFTH
"""Join tokens are controller commands."""
TRANSACTION_PARTITIONS: Level = SIXTH
"""The peer calls that return a permit for all partitions of a transaction, and that recall it."""
NODE_STATUS: Level = SIXTH
"""Nodes probe their links, exchange their fitness, and relay calls.
Nothing is stored, so two nodes that support it use it at once."""
CHECKED_MIRRORS: Level = SIXTH
"""Mirrors store the source's leader epochs, who wrote each group offset, and their promotions."""
CURRENT_LAG: Level = SIXTH
"""The peer call that makes a coordinator measure the lag of one group at once."""
BALLOT_COPY: Level = SIXTH
"""A node keeps its terms and votes in two files. Earlier releases would leave the second one outdated."""
JOURNAL_SIZE: Level = SIXTH
"""A file beside the journal records its size, so that a start notices a truncated or missing journal."""
SCHEDULES: Level = SIXTH
"""Schedule topics, and the peer calls that deliver their records."""
SHARE_NOTICES: Level = SIXTH
"""The peer call that tells a partition's leader that a share group's state was replaced,
or has dead letters to write."""
CHECKED_ABORTS: Level = SIXTH
"""The console forwards DescribeTransactions to a coordinator."""
SHARE_STATES_BY_GROUP: Level = SEVENTH
"""A share group's states for new topics are in one partition of the state topic."""
NUMBERED_CALLS: Level = SEVENTH
"""Peer calls have numbers, and those of coordinators name terms.
Nothing is stored, so two nodes that support it use it at once."""
ORDINARY_TOPICS: Level = SEVENTH
"""The controller's snapshot lists the topics of earlier releases that only have the names of schedule topics."""
PRODUCER_ID_FLOOR: Level = SEVENTH
"""Blocks of producer IDs begin at a number that is derived from the clock."""
CHECKED_MARKERS: Level = SEVENTH
"""The peer call that asks a coordinator for open transactions before an operator's marker. Two nodes that support it
use it at once.
"""
TIERED_SCHEMAS: Level = SEVENTH
"""The bucket of tiered storage has a snapshot of the schema registry."""
TIERED_POSITIONS: Level = SEVENTH
"""The bucket has the groups' positions in tiered topics."""
TIER_GRACE: Level = SEVENTH
"""The objects of deleted records stay for a grace period, whose beginning the bucket records.
It also records where the partitions of a deleted topic ended."""
TIER_LEASE: Level = SEVENTH
"""The controller renews a lease in the bucket."""
BACKUP_TIME: Level = SEVENTH
"""The controller records the time of the last complete backup."""
STANDBY: Level = SEVENTH
"""Mirrors copy share groups, group configs and users. The nodes finish a promotion, and can fence its source."""
FIRST_POSITIONS: Level = SEVENTH
"""The offsets with which a reset creates a group are marked, so that it can still become a share group."""
INTERNAL_REPLICATION: Level = EIGHTH
"""The controller gives internal topics three replicas once the cluster has three machines."""
FAILURE_COUNTS: Level = EIGHTH
"""The peer calls that count dead letters and waiting retries. Two nodes that support them use them at once."""
RECURRING_SCHEDULES: Level = EIGHTH
"""The declarations and progress records of recurring schedules."""
CONSOLE_POSITIONS: Level = NINTH
"""The console forwards the requests for a group's position to its coordinator.
Two nodes that support them use them at once."""
RELAYED_REQUESTS: Level = TENTH
"""Nodes execute the requests of a console user's client for their peers. Two nodes that support it use it at once."""
JOB_STEERING: Level = NINTH
"""The peer calls that list and steer jobs, and resends of selected dead letters."""
NEXT_JOBS_REQUEST: Level = NINTH
"""Workers may send NextJobs, whose acknowledgements a later response confirms."""
MOVES_WITHOUT_OFFSETS: Level = NINTH
"""Term markers carry the membership changes of all topics but the internal ones."""
OWNED_RETRIES: Level = NINTH
"""The configs of a retry topic name its group, whose coordinator creates it and discards its retries."""
RULE_LISTS: Level = NINTH
"""The peer call that lists only recurring schedules. Two nodes that support it use it at once."""
QUEUE_LIMITS: Level = NINTH
"""The group configs that pause and limit a queue, and the peer calls that divide a limit among the nodes."""
DEFAULT_LETTERS: Level = TENTH
"""A dead letter topic lists the topics whose records it has copies of, and the peer calls that turn retries into
letters. Below it, only the groups that ask for copies get them."""
CLUSTER_AUTH: Level = TENTH
"""The cluster's state says whether clients must authenticate, and every node follows it."""
COUNTED_JOINS: Level = TENTH
"""A join token admits a number of nodes, which the controller counts."""


class FinalizedLevel:
    """The current finalized level, for components that write files but have no access to the cluster state."""

    def __init__(self, now: Level = NEWEST) -> None:
        self.now = now


def level_of(hello: Mapping[str, Any]) -> Level:
    """The highest level that a node supports, according to its hello message.

    The first two releases do not send a level. Only the second of them sends the field "run".
    """
    level = hello.get("level")
    if isinstance(level, int) and level > 0:
        return level
    return SECOND if "run" in hello else FIRST


def is_too_old(hello: Mapping[str, Any]) -> bool:
    """Whether the node that sent `hello` runs a release before `OLDEST`, or could still be rolled back to one."""
    return level_of(hello) < OLDEST or (bool(hello["cluster"]) and hello.get("finalized", 0) < OLDEST)


def supports_level(hello: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    """Whether the node that sent `hello` supports the finalized level that `other` reports.
    Releases before level 6 report none."""
    finalized = other.get("finalized")
    return not isinstance(finalized, int) or level_of(hello) >= finalized
