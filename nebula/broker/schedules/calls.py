"""The calls between nodes that deliver and report scheduled records."""

from typing import Literal

from nebula.broker.calls.declaration import LEADER_TERM, READ_ONLY, peer_call
from nebula.broker.control.calls import ControllerUnreachable
from nebula.broker.kafka.calls import APPEND_ERRORS
from nebula.broker.schedules.types import (
    ListedSchedule,
    RecentDeliveries,
    RetryAction,
    RetryCount,
    ScheduleStatus,
    SteeringStep,
)
from nebula.cluster.producers import ProducerError
from nebula.cluster.transactions import TransactionRefused
from nebula.model import NotLeading, Offset
from nebula.records.job_selection import JobSelection, UnkeyedSelection

TransactionAction = Literal["begin", "commit", "abort"]
CALL_S = 5.0


@peer_call("schedule_transaction", LEADER_TERM, ControllerUnreachable, timeout_s=CALL_S)
def coordinate_delivery(name: str, action: TransactionAction, producer_id: int, epoch: int, /) -> tuple[int, int, int]:
    """Begin or end a scheduler's transaction.
    Returns an error code, and the ID and epoch of the producer that may write next."""


@peer_call(
    "append_scheduled",
    LEADER_TERM,
    *APPEND_ERRORS,
    ProducerError,
    TransactionRefused,
    timeout_s=CALL_S,
)
def append_scheduled(topic_id: str, partition: int, name: str, batch: str, /) -> Offset:
    """Append a batch, in base64, of a scheduler's transaction. Returns its base offset once it is committed."""


@peer_call("schedule_status", READ_ONLY, NotLeading, timeout_s=CALL_S)
def get_schedule_status(topic: str, count: int, /) -> ScheduleStatus:
    """The status of a schedule topic that the receiver leads, with its next `count` schedules."""


@peer_call("schedule_rules", READ_ONLY, NotLeading, timeout_s=CALL_S)
def get_schedule_rules(topic: str, count: int, /) -> ScheduleStatus:
    """The status of a schedule topic that the receiver leads, with its next `count` recurring schedules."""


@peer_call("find_schedule", READ_ONLY, NotLeading, timeout_s=CALL_S)
def find_schedule(topic: str, schedule_id: str, /) -> list[ListedSchedule]:
    """The pending schedule with this ID, or none, in a schedule topic that the receiver leads."""


@peer_call("schedule_deliveries", READ_ONLY, NotLeading, timeout_s=CALL_S)
def get_recent_deliveries(topic: str, after: int, /) -> RecentDeliveries:
    """The deliveries of a schedule topic after the one with this serial number."""


@peer_call("retry_errors", READ_ONLY, NotLeading, timeout_s=CALL_S)
def count_retry_errors(topic: str, /) -> list[RetryCount]:
    """The waiting retries in a schedule topic that the receiver leads, by topic and error."""


@peer_call("steer_retries", LEADER_TERM, *APPEND_ERRORS)
def steer_retries(
    topic: str, action: RetryAction, jobs: UnkeyedSelection, start: Offset, end: Offset, /
) -> SteeringStep:
    """Count, run or discard some of the selected retries between two offsets of a schedule topic.
    With a negative `end`, nothing changes, and the result has the offsets of the first step."""


@peer_call("steer_keyed_retries", LEADER_TERM, *APPEND_ERRORS)
def steer_keyed_retries(
    topic: str, action: RetryAction, jobs: JobSelection, start: Offset, end: Offset, /
) -> SteeringStep:
    """Like `steer_retries`, for a selection with a key."""
