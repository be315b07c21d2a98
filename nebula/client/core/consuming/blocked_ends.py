"""Waits for the open transactions that hide committed records from a range.

A reader of committed records sees a partition only up to the first record of its oldest open transaction. A range that
ended there would look complete, although records that were acknowledged before the reading began follow.
The client and the broker's HTTP API both use this module.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.client.core.consuming.start_offsets import OffsetLookup, resolve_starts
from nebula.client.core.consuming.starts import Start
from nebula.errors.client import BlockedByTransaction
from nebula.model import Offset, TopicPartition
from nebula.records.aborted import ABORT
from nebula.records.batch import walk
from nebula.records.record import read_records

PAUSE_S = 0.05
MARKER_WAIT_S = 0.5
"""How long any open transaction is waited for: its commit may have returned before its markers are written."""


async def wait_for_transactions(
    committed: OffsetLookup,
    uncommitted: OffsetLookup,
    ends: Mapping[TopicPartition, Start],
    sleep: Callable[[float], Awaitable[Any]],
    now: Callable[[], float],
    seconds: float,
) -> None:
    """Return once no open transaction hides a committed record before these ends.

    :raises BlockedByTransaction: one still does after `seconds`.
    """
    reach = await resolve_starts(uncommitted, ends)
    hidden: dict[TopicPartition, Offset] = {}
    began = now()
    while reach:
        stable = await resolve_starts(committed, dict.fromkeys(reach, "latest"))
        reach = {tp: end for tp, end in reach.items() if stable[tp] < end}
        waited = now() - began
        if waited >= min(MARKER_WAIT_S, seconds):
            for tp, end in reach.items():
                if hidden.get(tp, -1) < stable[tp]:
                    hidden[tp] = await _first_committed(uncommitted, tp, stable[tp], end)
            reach = {tp: end for tp, end in reach.items() if hidden[tp] < end}
        if reach and waited >= seconds:
            tp = min(reach)
            raise BlockedByTransaction(f"{tp} has committed records behind the open transaction at offset {stable[tp]}")
        if reach:
            await sleep(PAUSE_S)


async def _first_committed(lookup: OffsetLookup, tp: TopicPartition, offset: Offset, end: Offset) -> Offset:
    """The offset of the first record outside of transactions, or of the first marker that commits a record of this
    range; `end` if there is none."""
    writers: set[int] = set()
    while offset < end:
        fetched, start = await lookup.fetch(tp, offset), offset
        data = fetched[0] if fetched else memoryview(b"")
        for at, header in walk(data[: measure_whole_batches(data)[0]]):
            is_committed = bool(header.count) and not header.is_control and not header.is_transactional
            if header.is_transactional and not header.is_control:
                writers.add(header.producer_id)
            elif header.is_transactional and header.count and header.producer_id in writers:
                writers.remove(header.producer_id)
                is_committed = (read_records(data, at)[0].key or b"")[2:4] != ABORT
            if is_committed:
                return max(header.base_offset, start)
            offset = header.end_offset
        if offset <= start:  # the records cannot be examined, so they may be committed
            return start
    return end
