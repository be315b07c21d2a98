"""Tunes the garbage collector, malloc and thread switching for a broker's process."""

import atexit
import ctypes
import gc
import sys
from types import MethodType
from weakref import proxy

from nebula.broker.process.memory import DEFAULT_BYTES
from nebula.platforms import FREE_THREADED, raise_open_files
from nebula.records.batch_memory import PROCESS_MEMORY

M_TRIM_THRESHOLD, M_TOP_PAD, M_MMAP_THRESHOLD = -1, -2, -3
"""Parameters of glibc's mallopt(3), from malloc.h."""

OLD_GLIBC_MMAP_MAX = 32 << 20
"""Older glibc refuses a higher mmap threshold (HEAP_MAX_SIZE / 2)."""

GC_THRESHOLDS = (10_000, 0, 500)
"""The arguments of `gc.set_threshold`. They are high, because the hot path creates no reference cycles.

A collection of the two young generations then examines at most 20,000 objects, in some 10 ms. A full collection takes
a second with 20,000 partitions, so it is made very rare, and `weaken_owner_references` frees objects without it.
Where `garbage.py` collects in steps, only a burst of allocations within one reactor turn reaches these thresholds.
"""

SWITCH_S = 0.0001
"""The interpreter's switch interval: how long a CPU-bound thread holds the GIL. A produce request needs it several
times: the reactor wakes, a sync round ends, its result comes back. With Python's default of 5 ms, the p99 beside a
compaction was 2.1 ms. With this value it was 1.1 ms, and with half of it no less.
"""


def tune_process(memory: int) -> bool:
    """Set malloc, the collector and threads up for a broker with `memory` bytes, once, before its node is created.
    True if malloc could be tuned."""
    PROCESS_MEMORY.nbytes = memory
    gc.collect()
    gc.freeze()
    gc.set_threshold(*(GC_THRESHOLDS[:1] if FREE_THREADED else GC_THRESHOLDS))  # there, the 0 would collect more often
    gc.enable()
    # At the end the system takes the memory back. A last full collection would take longer than the stop.
    atexit.register(gc.freeze)
    sys.setswitchinterval(SWITCH_S)
    raise_open_files()
    return _tune_malloc(memory)


def weaken_owner_references(owner: object, *parts: object) -> None:
    """Let `parts` refer to their `owner` weakly so that all are freed with the last reference to it.

    A long-lived reference cycle waits for a full garbage collection, which may not come for months.
    """
    weak = proxy(owner)
    for part in parts:
        for name in getattr(part, "__slots__", None) or list(getattr(part, "__dict__", ())):
            value = getattr(part, name, None)
            if value is owner:
                setattr(part, name, weak)
            elif type(value) is MethodType and value.__self__ is owner:
                setattr(part, name, MethodType(value.__func__, weak))


def _tune_malloc(memory: int) -> bool:
    """Keep large frames on the heap: otherwise each is mapped,
    faulted in and unmapped again (1.5 to 5 times slower).

    Each thread's heap keeps its peak, so the blocks on it, and its unused end, are limited to parts of `memory`.
    """
    try:
        libc = ctypes.CDLL(None)
        if not hasattr(libc, "gnu_get_libc_version"):
            return False  # another libc may give these numbers another meaning
        block, unused = 64 << 20 if memory >= DEFAULT_BYTES else memory // 128, min(memory // 8, 1 << 30)
        threshold = libc.mallopt(M_MMAP_THRESHOLD, block) or libc.mallopt(M_MMAP_THRESHOLD, OLD_GLIBC_MMAP_MAX)
        others = [libc.mallopt(M_TRIM_THRESHOLD, unused), libc.mallopt(M_TOP_PAD, block)]
        return bool(threshold) and all(others)
    except OSError, AttributeError:
        return False
