"""The calls between nodes that Kafka's APIs and the schema topic need."""

from typing import Any

from nebula.broker.calls.declaration import CALL_NUMBER, LEADER_TERM, READ_ONLY, peer_call
from nebula.broker.calls.json_types import CheckedOffset
from nebula.broker.replicas.appends import ReplicasLost, ReplicasUnreachable, TooManyWaits
from nebula.cluster.admission import TopicNotWritable
from nebula.cluster.topics import BadTopicName
from nebula.levels import ELEVENTH
from nebula.model import DiskFailed, DiskFull, GroupID, InvalidBatch, NotLeading, Offset
from nebula.raft import Overloaded
from nebula.storage import NotLocal

APPEND_ERRORS = (
    NotLeading,
    InvalidBatch,
    Overloaded,
    TopicNotWritable,
    ReplicasUnreachable,
    ReplicasLost,
    TooManyWaits,
    DiskFull,
    DiskFailed,
)
"""The errors of an append to a partition."""


@peer_call("publish", LEADER_TERM, BadTopicName, *APPEND_ERRORS)
def publish_batch(topic: str, partition: int, batch: str, /) -> dict[str, int]:
    """Append a batch, in base64, that a node publishes itself.
    Returns its partition and offset once it is committed."""


@peer_call("record_ids", LEADER_TERM, NotLocal, *APPEND_ERRORS, since=ELEVENTH)
def find_record_ids(topic: str, partition: int, count: int, asker: int, ids: list[str], /) -> list[Offset]:
    """The committed offset of each of these IDs, which are in hexadecimal; -1 if the partition's window lacks it.
    The partition `asker` is about to store the others, and knows `count` partitions."""


@peer_call("changed_keys", LEADER_TERM, NotLocal, *APPEND_ERRORS, since=ELEVENTH)
def find_changed_keys(topic: str, partition: int, count: int, since: Offset, keys: list[str], /) -> list[int]:
    """The numbers of those keys, which are in hexadecimal, that may have a record at or after an offset.
    The caller knows `count` partitions."""


@peer_call("hand_over", CALL_NUMBER)
def elect_preferred_leaders(groups: list[GroupID], /) -> None:
    """Transfer the leadership of these groups to their preferred replicas."""


@peer_call("quorum", READ_ONLY)
def describe_quorum(group: GroupID, /) -> dict[str, Any]:
    """A partition of the response to DescribeQuorum, for a group that the receiver leads."""


@peer_call("read_from", CALL_NUMBER)
def report_follower_reads(groups: list[GroupID], /) -> None:
    """Report that clients read from the caller's followers, which therefore need each commit at once."""


@peer_call("schemas_read", READ_ONLY, NotLeading, TooManyWaits, timeout_s=1.0)
def read_schema_topic(topic_id: str, offset: CheckedOffset, must_confirm: bool, /) -> tuple[str, Offset, Offset]:
    """Batches of `_schemas` from an offset on, in base64, where they end, and where the topic ends."""


@peer_call("schemas_changed", READ_ONLY, timeout_s=0.25)
def refresh_schemas() -> bool:
    """Make the receiver read the new records of `_schemas`. Returns whether it has."""


@peer_call("schemas_globalize", LEADER_TERM, *APPEND_ERRORS)
def globalize_schema_settings() -> None:
    """Store the settings that keep the registry's behavior the same when a cluster of 0.2.0 is migrated."""
