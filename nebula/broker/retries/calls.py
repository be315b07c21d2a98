"""The calls with which a coordinator examines the records of a retry topic, and turns them into dead letters."""

from typing import NamedTuple

from nebula.broker.calls.declaration import LEADER_TERM, READ_ONLY, peer_call
from nebula.broker.kafka.calls import APPEND_ERRORS
from nebula.broker.schedules.types import SteeringStep
from nebula.cluster.shares import StoredSpan
from nebula.levels import ELEVENTH
from nebula.model import GroupID, InvalidBatch, NotLeading, Offset
from nebula.records.job_selection import JobRange


class RetryScan(NamedTuple):
    """The contents of some batches. Tombstones of schedules, and transaction markers, are in neither list."""

    selected: list[Offset]
    """The retries of the jobs that were asked for."""
    others: list[Offset]
    next_offset: Offset
    end: Offset
    """The end of the partition."""


@peer_call("scan_retries", READ_ONLY, NotLeading, InvalidBatch, timeout_s=5.0)
def scan_retries(group: GroupID, first: Offset, jobs: list[JobRange] | None, /) -> RetryScan:
    """Read some batches of a retry topic or of its schedule topic. None selects the retries of all jobs."""


@peer_call("scan_passed_retries", READ_ONLY, NotLeading, InvalidBatch, since=ELEVENTH, timeout_s=5.0)
def scan_passed_retries(
    group: GroupID, first: Offset, jobs: list[JobRange] | None, spans: list[StoredSpan], /
) -> RetryScan:
    """Like `scan_retries`, but select no retry that is complete by these spans and their positions of keys."""


@peer_call("give_up_scheduled", LEADER_TERM, *APPEND_ERRORS)
def give_up_scheduled(group: str, jobs: list[JobRange] | None, start: Offset, end: Offset, /) -> SteeringStep:
    """Like `steer_retries` with the action "discard", but write the dead letter of each retry first."""


@peer_call("give_up_due", LEADER_TERM, *APPEND_ERRORS)
def give_up_due(group: str, partition: int, offsets: list[Offset], /) -> int:
    """Write the dead letters of the first of these records in a group's retry topic. Returns how many are done."""
