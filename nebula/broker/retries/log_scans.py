"""Scans a retry topic's partition for a coordinator, and separates the selected retries from other records."""

from collections.abc import Sequence

from nebula.broker.process.turns import Pace, Turns
from nebula.broker.queues.key_reader import tenant_of
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.retries.calls import RetryScan
from nebula.cluster.equality import records_between
from nebula.cluster.shares import RecordState, SharePartition, StoredSpan
from nebula.model import GroupID, NotLeading, Offset
from nebula.records.batch import walk
from nebula.records.job_selection import JobId, JobRange, JobSelection
from nebula.records.retries import RetryState
from nebula.records.schedules import target_of
from nebula.storage import CorruptLog

READ_BYTES = 128 << 10
RECORD_UNITS = 15
"""The cost of decoding and examining one record, in units of `Pace`."""


async def scan_partition(
    replicas: Replicas,
    turns: Turns,
    group: GroupID,
    first: Offset,
    jobs: list[JobRange] | None,
    spans: Sequence[StoredSpan] = (),
) -> RetryScan:
    """Handle the peer calls "scan_retries" and "scan_passed_retries"."""
    replica = replicas.groups.get(group)
    if replica is None or replica.tp is None or not replica.serving:
        raise NotLeading("an election is in progress")
    first, end = max(first, replica.log_start), replica.records_end
    if first >= end:
        return RetryScan([], [], first, end)
    try:
        read = await replica.await_batches(first, READ_BYTES, end)
    except (CorruptLog, OSError) as error:
        replica.read_failed(error)
        raise NotLeading(f"{replica.name} cannot be read: {error}") from error
    if not read.chunks:
        raise NotLeading(f"{replica.name} has no batch at offset {first}")
    scan, data, pace = RetryScan([], [], read.end, end), memoryview(b"".join(read.chunks)), Pace(turns)
    batches = (data[position : position + header.size] for position, header in walk(data) if not header.is_control)
    selection, holds_schedules = JobSelection(jobs), target_of(replica.tp.topic)
    machine = SharePartition(0, spans)
    for record in records_between(batches, first, end):
        if record.value is not None or not holds_schedules:
            state = RetryState.of(record.headers)
            is_selected = state is not None and selection.has(JobId(*state[:3]), state.error)
            if is_selected and spans:
                delivery, tenant = machine.span_at(record.offset).state, tenant_of(record.key)
                is_passed = delivery is RecordState.PASSED
                is_selected = not delivery.is_terminal and machine.keys.is_waiting(tenant, record.offset, is_passed)
            (scan.selected if is_selected else scan.others).append(record.offset)
        if pace.spend(RECORD_UNITS + len(jobs or ()) // 10):
            await pace.rest()
    return scan
