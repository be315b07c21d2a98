"""Groups the batches of a backup into the produce requests of a restore."""

from collections.abc import Callable, Iterable, Iterator

from nebula.client.core.records.committed_batches import batch_for_restore
from nebula.cluster.equality import (
    readable_records,
)
from nebula.model import Buffer, Offset
from nebula.records.compaction import filler_batch
from nebula.records.record import build_batch

REQUEST_BYTES = 1 << 20
"""Bytes of one request, unless its first batch is larger."""
LARGE_REQUEST_BYTES, LARGE_REQUEST_BATCHES = 3 << 20, 500
"""The limits of a request beyond `REQUEST_BYTES`. Each request waits for a sync, so large ones are faster.
Many batches would stall the node."""


def group_into_requests(
    batches: Iterable[tuple[Buffer, Offset, Offset]], at: Offset, end: Offset, is_link_fast: Callable[[], bool]
) -> Iterator[tuple[bytes, Offset]]:
    """Yield the batches of each request from offset `at` on, with the log end offset after them."""
    parts: list[bytearray] = []
    size = 0
    for batch, base, after in _from_offset(batches, at):
        limit = LARGE_REQUEST_BYTES if is_link_fast() and len(parts) < LARGE_REQUEST_BATCHES else REQUEST_BYTES
        if parts and size + len(batch) > limit:
            yield b"".join(parts), at
            parts, size = [], 0
        parts.append(batch_for_restore(batch, base))
        size += len(batch)
        at = after
    if at < end or not parts:  # the last records were removed: an empty batch covers their offsets
        parts.append(batch_for_restore(filler_batch(end - 1, end, 0), end - 1))
    yield b"".join(parts), end


def _from_offset(
    batches: Iterable[tuple[Buffer, Offset, Offset]], at: Offset
) -> Iterator[tuple[Buffer, Offset, Offset]]:
    """Yield the batches from offset `at` on, each with its first offset and its end.
    Of a batch that begins before `at`, each later record becomes a batch."""
    for batch, base, end in batches:
        if base >= at:
            yield batch, base, end
            continue
        for each in readable_records(batch):
            if each.offset >= at:
                yield build_batch([(each.key, each.value, each.headers, each.timestamp)]), each.offset, each.offset + 1
