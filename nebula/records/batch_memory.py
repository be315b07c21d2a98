"""The largest batch that this process handles whole. A node sets it from `max_memory`; a client has no such limit.

Decoding a batch takes several copies of its uncompressed records, so each use gets a fixed part of the memory.
A node accepts less than it opens. So it can deliver and compact what a node with more memory has accepted, and
from 512 MiB on, every batch.
"""

from dataclasses import dataclass

from nebula.records.batch import RefusedBatch

STORED, RELAYED, PROCESSED = 8, 16, 32
"""The divisors of the memory: for any batch that a node stores or opens, for one that it may send in a call to another
node, and for a new one that it will have to rewrite or convert."""
ALWAYS_FITS_BYTES = 8 << 20
"""A batch of this size is within all limits of the smallest node."""


@dataclass(slots=True)
class ProcessMemory:
    nbytes: int = 1 << 60


PROCESS_MEMORY = ProcessMemory()


class BatchExceedsMemory(RefusedBatch):
    """A batch is valid, but too large for this node. Code that must not skip such a batch raises this again."""

    def __init__(self, divisor: int) -> None:
        super().__init__(
            "too_large",
            f"a batch has more than {max_batch_bytes(divisor) >> 20} MiB without compression, which is too much for a "
            f"node with {PROCESS_MEMORY.nbytes >> 20} MiB. Raise the setting max_memory",
        )


def max_batch_bytes(divisor: int) -> int:
    return PROCESS_MEMORY.nbytes // divisor


def check_batch_size(nbytes: int, divisor: int = STORED) -> None:
    """:raises BatchExceedsMemory: a batch of this size exceeds that part of the memory."""
    if nbytes > max_batch_bytes(divisor):
        raise BatchExceedsMemory(divisor)
