"""The intentional differences from Apache Kafka. `tests.system.judge` treats any other difference as a bug.

``python -m nebula.wire.differences docs/differences.md`` writes the table into that page.
"""

import re
import sys
from pathlib import Path
from typing import NamedTuple


class Row(NamedTuple):
    """One difference in behavior, in Markdown."""

    kafka: str
    nebula: str
    reason: str


class Difference(NamedTuple):
    """The differences in one area."""

    name: str
    """The key by which the differential tests refer to the area."""
    title: str
    calls: str
    """The affected APIs, by Kafka's names, separated by spaces."""
    rows: tuple[Row, ...]


_CONFIGS = "CreateTopics DescribeConfigs AlterConfigs IncrementalAlterConfigs"
_HEARTBEATS = "ShareGroupHeartbeat StreamsGroupHeartbeat"
_TOKENS = "CreateDelegationToken RenewDelegationToken ExpireDelegationToken DescribeDelegationToken"

DIFFERENCES = (
    Difference("acknowledgements", "Acknowledgements", "Produce DeleteRecords", (
        Row("A record is acknowledged when it is in the page cache of the in-sync replicas.",
            "It is acknowledged when a quorum has it on disk.", "No acknowledged record is lost."),
        Row("`acks=1` waits only for the leader.",
            "`acks=1` waits for the quorum too.", "No acknowledged record is lost."),
        Row("`min.insync.replicas` can be below a majority.",
            "Values below the quorum have no effect.", "A commit needs a quorum."),
        Row("An append has no conditions.",
            "The Python client can ask for [a new ID, or an unchanged key](events.md), in a tagged field of Produce.",
            "Applications need no database for that."),
    )),
    Difference("replication", "Replication",
               "Fetch ListOffsets ElectLeaders DescribeQuorum AlterPartitionReassignments", (
        Row("Followers fetch from the leader, and unclean elections can be enabled.",
            "There are no unclean elections.", "Each partition is a Raft group."),
        Row("All requested reassignments run at once.",
            "A few partitions move at a time.", "Each move is a Raft membership change."),
        Row("A reassignment uses no offsets.",
            "It does in the internal topics of coordinators.",
            "Raft writes membership changes into the log."),
        Row("Leader and coordinator epochs start at 0.",
            "They start at 1.", "They are Raft terms."),
    )),
    Difference("nodes", "Brokers", "Metadata DescribeCluster UnregisterBroker AlterReplicaLogDirs", (
        Row("A broker is listed while it is up.",
            "A node is listed until it is removed, for which it must be down and empty.",
            "Its replicas still count as voters."),
        Row("A broker can have several log directories.",
            "A node has one data directory.", "The directory is part of the voter's identity."),
    )),
    Difference("defaults", "Defaults", "CreateTopics DescribeConfigs", (
        Row("The replication factor is 1.",
            "It is 3, or the number of machines if that is lower.", "A topic survives the loss of a node."),
        Row("A topic has 1 partition.",
            "It has 3.", "A three-node cluster has a leader on each node."),
        Row("The segment size is 1 GiB.",
            "It is 8 MiB.", "Old records are deleted sooner."),
        Row("The client port is 9092.",
            "It is 7001.", "All ports are derived from one base port."),
        Row("A new group starts at `latest`.",
            "With the Python client, it starts at `earliest`.", "No record is skipped silently."),
        Row("A share group is reassigned at most once a second.",
            "It is reassigned at once, so its epochs can be higher.", "No worker waits."),
    )),
    Difference("configs", "Configs", f"{_CONFIGS} ListConfigResources AlterClientQuotas", (
        Row("There are configs for threads, loggers and client metrics.",
            "Only [these configs](configs.md) exist, some with other bounds.",
            "A config that cannot work is rejected."),
        Row("Many configs can be set for a single broker.",
            "Few can.", "Replicas must agree."),
        Row("If a topic's compaction lag contradicts a later default, none of its other configs can be changed.",
            "They can.", "A mirror's promotion changes them to fence the topic."),
    )),
    Difference("retention", "Retention", "", (
        Row("The default `retention.ms` is 7 days.", "It is -1, so [nothing is deleted](retention.md).",
            "Only a limit that somebody has set deletes records."),
        Row("A `retention.ms` or `retention.bytes` ignores the groups.",
            "A group that still reads the topic delays it, by at most 1 GiB per partition and 7 days.",
            "A slow consumer loses nothing."),
        Row("The default `delete.retention.ms` is one day.",
            "It is -1: a tombstone stays for a day, and until the topic's groups have passed it.",
            "A stopped reader misses no deletion."),
        Row("IncrementalAlterConfigs can delete any config of a topic.",
            "Kafka's tools cannot delete `nebula.deletion.protection`, but can set it to false. They neither see nor "
            "delete the configs in which the nodes keep their state.",
            "Tools that delete the configs that they do not know remove no protection."),
        Row("A record's age is that of its timestamp.", "It counts from the record's arrival, if that is later.",
            "Imported and restored records stay."),
        Row("The offsets of every idle group expire.",
            "They stay while their topic exists, unless `offsets_retention` is set. Those of `TOPIC-resent` "
            "always stay.", "A group that runs rarely neither repeats nor skips records."),
    )),
    Difference("security", "Security", f"SaslHandshake ConsumerGroupDescribe ShareGroupDescribe {_TOKENS}", (
        Row("A consumer or share group is not described to a user who may not describe one of its topics.",
            "It is described without that topic.", "Monitoring keeps a group that subscribes to another topic."),
        Row("TLS and authentication are off until configured.",
            "They are [required](security.md) if other machines can reach the node.",
            "A cluster is secure by default."),
        Row("Topics are created automatically by default.",
            "With authentication, automatic creation is off by default.", "A cluster is secure by default."),
        Row("Delegation tokens work without TLS.",
            "They require TLS.", "The response contains the token's HMAC."),
        Row("A user who may describe a token sees its HMAC.",
            "Only its owner and renewers do.", "The HMAC is enough to authenticate."),
        Row("A new connection may stay silent for ten minutes.",
            "It is closed after 10 s without a request.", "Silent connections cannot lock clients out."),
    )),
    Difference("guards", "Protected operations", "Produce DeleteTopics CreatePartitions UpdateFeatures", (
        Row("Internal topics can be deleted or given more partitions.",
            "This is rejected.", "Groups would lose their offsets."),
        Row("Feature levels can be lowered.",
            "This is rejected.", "Upgrades are controlled only by `nebula.level`."),
    )),
    Difference("mistakes", "Invalid requests", "", (
        Row("An invalid request often gets UNKNOWN_SERVER_ERROR, or no response.",
            "The error code identifies the problem.", "The client can correct the request."),
        Row("A request with two problems gets the error of the first check.",
            "It may get the error for the other problem.", "Both errors are correct."),
    )),
    Difference("errors", "Error responses", "OffsetFetch", (
        Row("Error messages have Kafka's wording.",
            "The wording differs.", "Clients act on the error code."),
        Row("Group requests get NOT_COORDINATOR until the offsets topic exists.",
            "They get COORDINATOR_NOT_AVAILABLE.", "No node is the coordinator yet."),
        Row("OffsetFetch 2 to 7 reports a group's error once.",
            "Each partition has an error too.", "aiokafka checks only the partitions, and would reset its position."),
    )),
    Difference("waiting", "Visibility of changes", f"Metadata {_HEARTBEATS} ShareAcknowledge DescribeShareGroupOffsets",
               (
        Row("New topics, groups and assignments appear in a later response.",
            "They appear in the first response.", "Clients start sooner."),
        Row("A share group's lag and deleted records are updated with a delay.",
            "They are always current.", "A lag of 0 means that the work is done."),
    )),
    Difference("queues", "Share groups", "ShareGroupHeartbeat ShareGroupDescribe ShareFetch", (
        Row("Each partition is assigned to as few members as possible.",
            "In a small group, every member reads every partition.", "No worker is idle."),
        Row("Records that fail repeatedly are redelivered in smaller portions of their own batch.",
            "The portions also shrink across batches.",
            "One bad record does not use up the delivery attempts of others."),
        Row("A record's last delivery attempt can share a response with other records.",
            "The record is delivered alone; to `run` and Celery, only if it was in a crash.",
            "One bad record does not use up the delivery attempts of others."),
        Row("A record whose lock is renewed stops its partition once share.partition.max.record.locks records "
            "have passed it.",
            "The finished records after it do not count against that limit.", "One long job does not stop a queue."),
        Row("A response has whole batches, also if the member has acquired only some of their records.",
            "If it has acquired at most half, the batch has only those, as after compaction, and may be uncompressed.",
            "A job's cost does not depend on its batch."),
        Row("Transaction markers are acquired like records.",
            "They are skipped, so acknowledgement callbacks never name their offsets.",
            "A member has nothing to process."),
        Row("After an offset reset for some partitions of a topic, the others start at the end.",
            "They start at the beginning.", "No record is skipped."),
        Row("By default, a share group receives the records of open and aborted transactions.",
            "`share.isolation.level` defaults to `read_committed`.", "No job of an aborted transaction runs."),
        Row("By default, a record that a share group gives up leaves no dead letter.",
            "The broker creates `dlq.GROUP`, and writes a [letter](dead-letters.md) with a copy of the record.",
            "No job is lost."),
        Row("A dead letter that cannot be written is dropped.",
            "The letter [waits](dead-letters.md), and its record stays unsettled.", "No record is lost."),
    )),
    Difference("streams", "Streams groups", "StreamsGroupHeartbeat StreamsGroupDescribe", (
        Row("A member can be static.",
            "A heartbeat with an instance ID is rejected.",
            "Static membership exists only in classic and consumer groups."),
        Row("A group's description has the task offsets that its members report.",
            "Task offsets are accepted and not kept.", "The assignor does not use them."),
    )),
    Difference("offsets out of range", "Offsets out of range", "Fetch", (
        Row("The error response has -1 for the log's start and end.",
            "It has both offsets.", "The client can report the valid range."),
    )),
    Difference("times", "Timestamps", "ListOffsets ListTransactions", (
        Row("ListOffsets by timestamp can return a transaction marker or a deleted record.",
            "It returns only existing records.", "A consumer can read neither."),
        Row("ListTransactions by duration also returns idle transactional IDs.",
            "It returns only open transactions.", "An idle ID has no duration."),
    )),
    Difference("producers", "Producers", "Produce InitProducerId EndTxn WriteTxnMarkers", (
        Row("A new producer's batch can be stored after its previous batch was rejected.",
            "The later batch is rejected too.", "Order is preserved."),
        Row("A batch with the sequence numbers of an earlier transaction is acknowledged as a duplicate.",
            "It [gets UNKNOWN_PRODUCER_ID](transactions.md#reused-sequence-numbers).",
            "The transaction would commit without its records."),
        Row("A fenced producer can abort its successor's transaction.",
            "The transaction continues.", "The successor did nothing wrong."),
        Row("A fenced producer can take its ID back until its successor repeats InitProducerId.",
            "It stays fenced.", "The successor would wait for as long as the old producer stays busy."),
        Row("`kafka-transactions abort` can end a live transaction in one partition.",
            "It gets INVALID_TXN_STATE.", "The producer could commit the rest."),
        Row("A tiny `max.message.bytes` can block a transaction's marker.",
            "The marker is always written.", "The transaction would hang."),
    )),
    Difference("restarts", "Restarts", "JoinGroup DescribeProducers ListGroups", (
        Row("A rebalance can wait a whole session timeout for a client that has just received a member ID.",
            "It waits for one second.", "A client that crashes as it starts does not stall its group."),
        Row("A restarted static member keeps its old subscription.",
            "The new subscription applies.", "The new topics would never be read."),
        Row("A group becomes classic at once when a static classic member replaces the last member of the "
            "consumer protocol.",
            "It does so within a session timeout, and rebalances.", "The rebalance elects the group's leader."),
        Row("A new coordinator does not repeat a member's assignment.",
            "Its first response has the assignment.", "The previous response may have been lost."),
        Row("A restarted broker can forget a producer, or a share group's start offset.",
            "Both are kept.", "No record is duplicated or skipped."),
        Row("A restarted broker can bring back a deleted topic's configs, or an empty group.",
            "Neither comes back.", "The state would be stale."),
    )),
)  # fmt: skip


def areas_of_api(call: str) -> list[str]:
    """Return the titles of the areas that affect an API."""
    return [area.title for area in DIFFERENCES if call in area.calls.split()]


def with_table(page: str) -> str:
    """Return the page with a table for each area between its two marks."""
    sections = []
    for area in DIFFERENCES:
        rows = "".join(f"| {' | '.join(row)} |\n" for row in area.rows)
        sections.append(f"### {area.title}\n\n| Kafka | Nebula | Reason |\n|---|---|---|\n{rows}\n")
    table = f"<!-- differences -->\n{''.join(sections)}<!-- end -->"
    return re.sub(r"<!-- differences -->.*?<!-- end -->", lambda _: table, page, flags=re.DOTALL)


if __name__ == "__main__":
    _page = Path(sys.argv[1])
    _page.write_text(with_table(_page.read_text()))
