"""Share partitions: a partition as one share group sees it, which many members read together like a queue (KIP-932).

The partition's leader gives records out for a while. A member answers for each of them, and what it does not answer for in time goes to
another one. What has been answered is kept by the group's state coordinator, on a topic of its own.

- `partition`: the state machine: what is out, to whom, until when, and what came of it.
- `records`: the records of the state's topic.

Rules:

1. Pure: time is an argument, and reading the log and storing the state are the caller's.
2. A record is out to one member at most.
3. A record ends acknowledged or archived, and only then may the start of the partition pass it; or retention has passed it.
4. What is out is never stored: where its leader dies, others get it again. Nothing is lost, though a record may come once too often.
5. A record is given up for failing only after it has failed alone.
"""

from nebula.cluster.shares.partition import (
    AcknowledgeType,
    Acquired,
    RecordSpan,
    RecordState,
    SharePartition,
    ShareRefused,
    ShareSettings,
    StoredSpan,
)

__all__ = [
    "AcknowledgeType",
    "Acquired",
    "RecordSpan",
    "RecordState",
    "SharePartition",
    "ShareRefused",
    "ShareSettings",
    "StoredSpan",
]
