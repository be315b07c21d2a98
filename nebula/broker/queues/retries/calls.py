"""The calls with which a coordinator examines the records of a retry topic."""

from __future__ import annotations

from typing import NamedTuple

from nebula.broker.calls.declaration import READ_ONLY, peer_call
from nebula.levels import OWNED_RETRIES
from nebula.model import GroupID, NotLeading, Offset
from nebula.records.job_selection import JobRange


class RetryScan(NamedTuple):
    """The contents of some batches. Tombstones of schedules, and transaction markers, are in neither list."""

    selected: list[Offset]
    """The retries of the jobs that were asked for."""
    others: list[Offset]
    next_offset: Offset
    end: Offset
    """The end of the partition."""


@peer_call("scan_retries", READ_ONLY, NotLeading, since=OWNED_RETRIES, timeout_s=5.0)
def scan_retries(group: GroupID, first: Offset, jobs: list[JobRange] | None, /) -> RetryScan:
    """Read some batches of a retry topic or of its schedule topic. None selects the retries of all jobs."""
