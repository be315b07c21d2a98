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
        "replication", "Fetch ElectLeaders DescribeQuorum AlterPartitionReassignments",
        "followers fetch; elections may be unclean",
        "never unclean; each partition has a quorum; a few move at a time",
        "each partition is a Raft group",
    ),
    Difference(
        "offsets without a record", "Fetch ListOffsets",
        "transactions", "also changes of replicas: librdkafka may seem one or two behind", "Raft writes them into the log",
    ),
    Difference(
        "defaults", "CreateTopics DescribeConfigs",
        "1 replica, 1 partition, segments of 1 GiB, port 9092", "up to 3, 3, 8 MiB, 7001",
        "a topic survives a node, and old records go sooner",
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
        "off until configured",
        "[on](security.md) if other machines reach the node; then use creates no topic, and tokens need TLS",
        "no cluster is open by mistake",
    ),
    Difference(
        "others' tokens", "DescribeDelegationToken", "are told with their HMAC", "without it", "whoever has it can log in",
    ),
    Difference(
        "internal topics", "Produce DeleteTopics CreatePartitions",
        "can be deleted or grown", "refused", "groups would lose their offsets",
    ),
    Difference(
        "waiting", "Metadata ShareGroupHeartbeat StreamsGroupHeartbeat",
        "a new topic or assignment comes with a later answer", "with the first", "clients begin sooner",
    ),
    Difference(
        "queues", "ShareGroupHeartbeat ShareGroupDescribe ShareFetch",
        "a partition has as few readers as can be; a record's last delivery is alone in its partition, from a limit of 3 on",
        "in a small group all read every partition; the last delivery is always alone in its answer",
        "no worker is idle, and no record is given up for another",
    ),
    Difference(
        "offsets out of range", "Fetch", "the bounds are -1", "both bounds are told", "the client can say what there is",
    ),
    Difference(
        "nodes", "Metadata DescribeCluster UnregisterBroker AlterReplicaLogDirs",
        "are listed while they are up", "are listed until removed, which needs them down and empty; one directory each",
        "their replicas still vote",
    ),
    Difference(
        "features", "UpdateFeatures ApiVersions",
        "can be switched off", "Kafka's keep their levels", "only `nebula.level` guards an upgrade",
    ),
    Difference(
        "malformed requests", "",
        "often UNKNOWN_SERVER_ERROR, or no answer", "the error names the mistake, or one of two", "the client can mend it",
    ),
    Difference(
        "a queue's state", "ShareFetch ShareAcknowledge DescribeShareGroupOffsets",
        "lags behind deletions and answers; counts ends of transactions", "is current, and counts records only", "a lag of 0 means done",
    ),
    Difference(
        "times", "Produce ListOffsets ListTransactions",
        "also a transaction's end, a deleted record, a repeated batch and an idle id have one", "only records and open transactions",
        "the others mislead",
    ),
    Difference(
        "groups", "DeleteGroups JoinGroup",
        "can be deleted inside a transaction; stay without members and offsets; a static member keeps its old subscription",
        "the deletion is refused; one that never had a member goes; the new subscription counts",
        "nothing stale comes back",
    ),
    Difference(
        "producers", "Produce InitProducerId EndTxn",
        "a transaction's first sequence must be 0; a fenced producer or a tiny `max.message.bytes` can stop a transaction",
        "any first sequence, unless a refused batch is before it; neither stops one",
        "a producer that did nothing wrong goes on, in order",
    ),
    Difference(
        "zstd", "Fetch", "kept from old clients by the topic's config", "by the batch", "they cannot read it",
    ),
    Difference(
        "a new group of our own client", "", "begins at `latest`", "at `earliest`", "no record is skipped silently",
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
