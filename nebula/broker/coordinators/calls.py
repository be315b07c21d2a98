"""The calls between nodes that concern transactions, share states and the positions of groups."""

from collections.abc import Sequence
from typing import Any, NamedTuple, NotRequired, TypedDict

from nebula.broker.calls.declaration import CALL_NUMBER, LEADER_CALL_S, READ_ONLY, ReceiverChecks, peer_call
from nebula.broker.upkeep.retention import Arrival, GroupNeedsQuery
from nebula.cluster.shares import ShareRefused
from nebula.cluster.shares.allocation import LimitDemand, LimitGrant
from nebula.cluster.shares.records import ShareKey
from nebula.cluster.shares.tenant_allocation import TenantCounts, TenantDemand
from nebula.cluster.transactions import TransactionPartition, TransactionRefused
from nebula.levels import ELEVENTH
from nebula.model import GroupID, NodeName, Offset, Term

# ── transactions ──────────────────────────────────────────────────────────────────────────────────────────────────────

MarkerRow = tuple[str, int, int, int, bool, int]
"""Topic, partition, producer id, epoch, whether the transaction is committed, and the coordinator's epoch."""
AddressedMarker = tuple[str, int, int, int, bool, int, Term]
"""The fields of a `MarkerRow`, and the only term of its partition in which it may be written."""
PartitionList = list[TransactionPartition]
PRODUCER_EPOCH = ReceiverChecks("the producer's epoch")
BOTH_TERMS = ReceiverChecks("its own term as leader, and that of the sending coordinator")
RECALL_S = 1.0
"""The timeout of a recall. Without a response, all delegated partitions get markers."""


@peer_call("write_markers", BOTH_TERMS, timeout_s=LEADER_CALL_S)
def write_markers(rows: Sequence[AddressedMarker], /) -> list[int]:
    """End transactions in partitions that the receiver leads. Returns an error code for each marker."""


@peer_call("enter_transaction", PRODUCER_EPOCH, timeout_s=LEADER_CALL_S)
def enter_transaction(name: str, producer_id: int, epoch: int, partitions: PartitionList, add: bool, /) -> int:
    """Add partitions to a transaction, or verify that it has them. Returns an error code."""


@peer_call("verify_transaction", PRODUCER_EPOCH, timeout_s=LEADER_CALL_S)
def verify_transaction(
    name: str, producer_id: int, epoch: int, partitions: PartitionList, /
) -> tuple[int, PartitionList]:
    """Verify that a transaction has these partitions. Returns an error code, and all of its partitions."""


@peer_call("delegate_transaction", PRODUCER_EPOCH, timeout_s=LEADER_CALL_S)
def delegate_transaction(
    name: str, producer_id: int, epoch: int, partitions: PartitionList, node: NodeName, /
) -> tuple[int, PartitionList]:
    """Add partitions to a transaction. Returns an error code, and the partitions of a permit for `node`."""


@peer_call("recall_transaction", PRODUCER_EPOCH, timeout_s=RECALL_S)
def recall_permit(name: str, producer_id: int, epoch: int, /) -> PartitionList | None:
    """Drop a producer's permit. Returns the partitions that have used it, if they are known."""


@peer_call("open_partitions", READ_ONLY, TransactionRefused, timeout_s=LEADER_CALL_S)
def list_open_partitions(shard: int, producer_ids: list[int], /) -> list[tuple[str, int, int]]:
    """The topic, partition and producer ID of each marker that a coordinator has yet to send for these producers."""


# ── share states ──────────────────────────────────────────────────────────────────────────────────────────────────────

StateRow = Sequence[Any]
"""The three fields of a state's key, and the arguments of the operation."""
StateResult = tuple[int, Any]
"""Kafka's error code, and the fields of the state."""


@peer_call(
    "share_states",
    ReceiverChecks("the epochs of the state and of its leader, and the write's serial number"),
    timeout_s=LEADER_CALL_S,
)
def access_share_states(operation: str, rows: Sequence[StateRow], /) -> list[StateResult]:
    """Read, write or describe share states that the receiver owns."""


@peer_call("reset_share_states", BOTH_TERMS, timeout_s=LEADER_CALL_S)
def reset_share_states(
    operation: str, coordinator: tuple[GroupID, Term], rows: Sequence[tuple[Term, StateRow]], /
) -> list[StateResult]:
    """Initialize or delete share states for a group coordinator. Each row has the term of the state's owner."""


@peer_call("share_notices", CALL_NUMBER, timeout_s=LEADER_CALL_S)
def notify_share_leader(kind: str, keys: Sequence[ShareKey], /) -> None:
    """Tell a partition's leader that a share state was replaced, or has dead letters to write."""


@peer_call("allocate_queue_limits", CALL_NUMBER, ShareRefused, timeout_s=1.0)
def allocate_queue_limits(group: str, node: NodeName, demand: LimitDemand, /) -> LimitGrant:
    """Report what a node holds and wants of a queue's limits, and get its part of them."""


@peer_call("allocate_tenant_tickets", CALL_NUMBER, ShareRefused, timeout_s=1.0)
def allocate_tenant_tickets(group: str, node: NodeName, demand: TenantDemand, /) -> TenantCounts:
    """Report what a node holds and wants of a queue's limit per key, and get further tickets."""


@peer_call("request_queue_demand", READ_ONLY, timeout_s=1.0)
def request_queue_demand(group: str, /) -> None:
    """Have the receiver report to a queue's allocators before its next tick, because its part has changed."""


# ── the positions of groups ───────────────────────────────────────────────────────────────────────────────────────────

LagQuestion = Sequence[tuple[str, int, Offset]]
"""The topic, partition and committed offset of each position whose lag is requested."""
LagResult = list[tuple[Offset, float, Offset] | None]
"""For each row: (end, seconds since the first unconsumed record was appended, start),
or None if another node leads the partition."""
FloorRow = tuple[int, str, int, Offset | None, Offset]
"""(idle ms, topic, partition, smallest offset of live groups, of all groups); see `Floors`."""
QueueRow = tuple[str, int, str, Offset, int]
"""(topic, partition, share group, its first unfinished job, the finished jobs after it)."""


class ConsumedResponse(TypedDict):
    covered: list[int]
    """The partitions of the offsets topic that the response covers. Those of the share state topic are negative: -1 is
    its partition 0.
    """
    rows: list[FloorRow]
    arrivals: NotRequired[list[Arrival]]
    """The knowledge of the node's replicas about the age of their records."""
    queues: NotRequired[list[QueueRow]]
    """The positions of the share groups whose states the node has."""


@peer_call("lags", READ_ONLY)
def measure_lags(rows: LagQuestion, /) -> LagResult:
    """The end and the start of partitions that the receiver leads, and the age of the record at each offset."""


@peer_call("floors", READ_ONLY, timeout_s=5.0)
def find_consumed_offsets(question: GroupNeedsQuery, /) -> ConsumedResponse:
    """How far the groups that the receiver coordinates have read these topics."""


@peer_call("floors_without", READ_ONLY, since=ELEVENTH, timeout_s=5.0)
def find_offsets_without(question: GroupNeedsQuery, without: list[str], /) -> ConsumedResponse:
    """Like `floors`, as if these groups were deleted."""


class FoundGroups(NamedTuple):
    covered: list[int]
    """As in `ConsumedResponse`."""
    names: list[str]


@peer_call("delaying_groups", READ_ONLY, since=ELEVENTH, timeout_s=5.0)
def find_delaying_groups(topic: str, idle_ms: int, limits: list[tuple[int, Offset, Offset]], /) -> FoundGroups:
    """The receiver's groups that are behind in a topic. Each row has a partition, and the offsets before which a live
    group and any group count as behind."""


@peer_call("idle_groups", READ_ONLY, since=ELEVENTH, timeout_s=5.0)
def find_idle_groups(idle_ms: int, /) -> FoundGroups:
    """The receiver's groups that have had neither a member nor a commit for so long."""
