"""Share partitions: a partition as one share group sees it, which many members read together like a queue (KIP-932).

The partition's leader delivers records to a member under a time-limited acquisition lock. The member acknowledges each
record, and one that it does not acknowledge in time goes to another member. The group's state coordinator stores the
outcomes in an internal topic.

- `partition`: the state machine: which member has acquired which records until when, and their outcomes.
- `spans`: the states of records. `acknowledgements`: what members report. `settings`: a group's limits.
- `records`: the records of the state's topic. `volatile`: the state that is not stored.
- `allocation`: divides a group's limits on its rate and its running jobs among the nodes.
- `tenants`: lets the keys of a fair queue take turns, with `offset_runs`. `tenant_allocation`: the limit per key.
- `positions`: the stored progress of keys with waiting jobs.

A record's states are Kafka's:

    AVAILABLE -> ACQUIRED       a member fetches or reclaims it, which raises its delivery count
    ACQUIRED  -> ACKNOWLEDGED   the member accepts it
    ACQUIRED  -> AVAILABLE      the delivery fails: the member releases it or leaves, or the lock expires
    ACQUIRED  -> ARCHIVING      it is *given up*: the member rejects it, or a delivery fails at the delivery count limit
    ARCHIVING -> ARCHIVED       the leader has stored that, and has then written its dead letter

A group without a dead letter topic skips ARCHIVING. Acknowledged and archived records are *complete*.

Rules:

1. Pure: time is an argument, and reading the log and storing the state are the caller's.
2. A record is acquired by at most one member.
3. A record ends acknowledged or archived, and only then may the start offset pass it, unless retention has deleted it.
4. Acquisitions are not stored. If the leader fails, a worker *reclaims* its running records at the next one, and the
   other acquired records are redelivered. None is lost, but a delivery may go uncounted.
5. The loss of a member gives a record up only if it was delivered alone.
6. A *worker* is a member that can run a record alone in its process, as the Python client does. Its loss counts only
   against a record that it ran alone. The records that were in several such crashes are delivered alone, and if one
   then crashes twice, all its crashes count.
7. A worker that runs records concurrently gets one alone only if it was in a crash. Other members get each last attempt
   alone.
"""

from nebula.cluster.shares.acknowledgements import AcknowledgeType
from nebula.cluster.shares.partition import SharePartition, ShareRefused
from nebula.cluster.shares.settings import ShareSettings
from nebula.cluster.shares.spans import Acquired, RecordSpan, RecordState, StoredSpan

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
