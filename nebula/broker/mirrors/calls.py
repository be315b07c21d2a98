"""The calls between nodes that mirrors make."""

from collections.abc import Sequence
from typing import Any

from nebula.broker.calls.declaration import LEADER_TERM, READ_ONLY, peer_call
from nebula.broker.mirrors.group_offsets import OffsetFinding, SourceGroup
from nebula.broker.mirrors.queue_positions import SourcePosition
from nebula.broker.mirrors.types import MirrorRefused
from nebula.errors.client import ClientError
from nebula.model import GroupID, NotLeading, Offset, Term
from nebula.storage import CorruptLog, NotLocal

COMPARISON_ERRORS = MirrorRefused, NotLeading, ClientError, CorruptLog, NotLocal
"""The errors of a call that reads both the local log and the source's."""


@peer_call("mirror_probe", READ_ONLY, MirrorRefused, timeout_s=7.0)
def probe_source(name: str, /) -> str:
    """Contact a source, and return its cluster ID."""


@peer_call("mirror_status", READ_ONLY, timeout_s=3.0)
def get_mirror_statuses() -> dict[str, Any]:
    """For each active mirror, the state of the partitions that the receiver leads."""


@peer_call("mirror_promote", LEADER_TERM, MirrorRefused)
def request_promotion(name: str, is_wanted: bool, /) -> None:
    """Ask the controller's leader to promote a mirror once it is equal to its source, or withdraw that request."""


@peer_call("mirror_promote_accepting", LEADER_TERM, MirrorRefused)
def request_promotion_accepting(name: str, is_wanted: bool, accepted: list[str], /) -> None:
    """Like `mirror_promote`, with the kinds of differences that the operator accepts."""


@peer_call("mirror_check", READ_ONLY, *COMPARISON_ERRORS)
def check_continuation(name: str, group: GroupID, /) -> str:
    """Why the source does not continue a partition that the receiver leads; empty if it does."""


@peer_call("mirror_groups", READ_ONLY, NotLeading)
def list_mirrored_groups(name: str, partition: int, /) -> list[str]:
    """The groups in one partition of the offsets topic that have offsets which a mirror wrote."""


@peer_call("apply_mirrored_offsets", LEADER_TERM, NotLeading)
def apply_mirrored_offsets(
    controller_term: Term, name: str, groups: Sequence[SourceGroup], undecided: list[str], /
) -> list[OffsetFinding]:
    """Apply the source's offsets to groups, unless the controller has a later term.
    The `undecided` ones may still become share groups.
    Returns what is not equal afterwards."""


@peer_call("apply_mirrored_queues", LEADER_TERM, NotLeading)
def apply_mirrored_queues(
    controller_term: Term, name: str, group: str, rows: Sequence[SourcePosition], /
) -> list[OffsetFinding]:
    """Like `apply_mirrored_offsets`, for one share group."""


@peer_call("mirror_delivery_ids", READ_ONLY, *COMPARISON_ERRORS)
def read_delivery_ids(group: GroupID, first: Offset, since_ms: int, /) -> tuple[list[str], Offset, Offset]:
    """The delivery IDs in some records of a partition, from an offset and a time on.
    Also returns the offset after these records, and the partition's end."""


@peer_call("mirror_verify", READ_ONLY, *COMPARISON_ERRORS)
def poll_verification(name: str, job: str, accepted: list[str], with_records: bool, /) -> Any:
    """Start or poll the comparison of a mirror with its source, at the controller's leader.
    Returns null while it runs."""


@peer_call("mirror_compare", READ_ONLY, *COMPARISON_ERRORS)
def poll_record_comparison(name: str, job: str, group: GroupID, /) -> tuple[int, str] | None:
    """Start or poll the comparison of one partition's records.
    Returns the number of equal ones, and the first difference."""
