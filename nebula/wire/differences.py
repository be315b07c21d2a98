"""Where Nebula means to differ from Apache Kafka, and why. Any other difference is a fault, and `longtests.judge` looks for those.

``python -m nebula.wire.differences docs/differences.md`` writes the table into that page.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import NamedTuple


class Difference(NamedTuple):
    """One row of the table. Its texts are Markdown."""

    name: str
    calls: str
    """The calls that show it, by Kafka's names, with spaces between them."""
    kafka: str
    nebula: str
    reason: str


_CONFIGS = "CreateTopics DescribeConfigs AlterConfigs IncrementalAlterConfigs"
_TOKENS = "CreateDelegationToken RenewDelegationToken ExpireDelegationToken DescribeDelegationToken"

DIFFERENCES = (
    Difference(
        "acknowledgements", "Produce DeleteRecords",
        "in the page cache of the in-sync replicas, or with `acks=1` of the leader",
        "on disk on a majority, also with `acks=1`; `min.insync.replicas` can only ask for more",
        "nothing acknowledged is lost",
    ),
    Difference(
        "replication", "Fetch ListOffsets ElectLeaders DescribeQuorum AlterPartitionReassignments",
        "followers fetch; elections may be unclean",
        "never unclean; a few partitions move at a time, and a move takes offsets: librdkafka may seem one or two behind",
        "each partition is a Raft group",
    ),
    Difference(
        "nodes", "Metadata DescribeCluster UnregisterBroker AlterReplicaLogDirs",
        "are listed while they are up", "are listed until removed, which needs them down and empty; one directory each",
        "their replicas still vote",
    ),
    Difference(
        "defaults", "CreateTopics DescribeConfigs",
        "1 replica, 1 partition, segments of 1 GiB, port 9092; a new group begins at `latest`",
        "up to 3, 3, 8 MiB, 7001; with our client at `earliest`",
        "a topic survives a node, old records go sooner, and none is skipped",
    ),
    Difference(
        "configs", f"{_CONFIGS} ListConfigResources AlterClientQuotas",
        "also for threads, loggers, clients' metrics; many for one broker", "[these](configs.md), some with other bounds",
        "what cannot work is refused, and replicas must agree",
    ),
    Difference(
        "retention", "",
        "by age and size", "also keeps [what a live group has not read](retention.md)", "a slow reader loses nothing",
    ),
    Difference(
        "security", f"SaslHandshake {_TOKENS}",
        "off until configured; others' tokens are told with their HMAC",
        "[on](security.md) if other machines reach the node; then use creates no topic, and tokens need TLS; no HMAC of others",
        "no cluster is open by mistake",
    ),
    Difference(
        "guards", "Produce DeleteTopics CreatePartitions UpdateFeatures",
        "internal topics can be deleted or grown, and features switched off", "refused",
        "groups would lose their offsets; only `nebula.level` guards an upgrade",
    ),
    Difference(
        "mistakes", "",
        "often UNKNOWN_SERVER_ERROR, or no answer", "the error names the mistake, or one of two", "the client can mend it",
    ),
    Difference(
        "waiting", "Metadata ShareGroupHeartbeat StreamsGroupHeartbeat ShareAcknowledge DescribeShareGroupOffsets",
        "new topics, groups and assignments, and a queue's deletions and lag, come with a later answer", "with the first",
        "clients begin sooner, and a lag of 0 means done",
    ),
    Difference(
        "queues", "ShareGroupHeartbeat ShareGroupDescribe ShareFetch",
        "a partition has as few readers as can be; failing records are halved by batches; a topic's further partitions begin at the end",
        "in a small group all read every partition; also across batches, and a last delivery is always alone; at their start",
        "no worker is idle, and no record is skipped or given up for another",
    ),
    Difference("offsets out of range", "Fetch", "the bounds are -1", "both bounds are told", "the client can say what there is"),
    Difference(
        "times", "ListOffsets ListTransactions",
        "also a transaction's end, a deleted record and an idle id have one", "only records and open transactions",
        "the others mislead",
    ),
    Difference(
        "producers", "Produce InitProducerId EndTxn",
        "a new one's batch can pass a refused one; a fenced one, or a tiny `max.message.bytes`, can stop a transaction",
        "it is refused too; the transaction goes on", "the order holds, and who did nothing wrong goes on",
    ),
    Difference(
        "restarts", "JoinGroup DescribeProducers ListGroups",
        "a static member keeps its old subscription; a broker may forget producers and a queue's start, and revive configs and groups",
        "none of these", "no record is doubled or skipped, and nothing stale comes back",
    ),
)  # fmt: skip


def remarks(call: str) -> list[str]:
    """The names of the rows that concern a call."""
    return [row.name for row in DIFFERENCES if call in row.calls.split()]


def with_table(page: str) -> str:
    """The page with the table between its two marks."""
    rows = "".join(f"| {row.name} | {row.kafka} | {row.nebula} | {row.reason} |\n" for row in DIFFERENCES)
    table = f"<!-- differences -->\n| | Kafka | Nebula | why |\n|---|---|---|---|\n{rows}<!-- end -->"
    return re.sub(r"<!-- differences -->.*?<!-- end -->", lambda _: table, page, flags=re.DOTALL)


if __name__ == "__main__":
    _page = Path(sys.argv[1])
    _page.write_text(with_table(_page.read_text()))
