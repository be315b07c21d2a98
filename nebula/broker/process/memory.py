"""MemoryLimits: divides the setting `max_memory` among a node's buffers and caches.

They get about half of it. The other half is for the interpreter, the allocator's free blocks, and the state of
partitions, groups and producers. Stored state is always loaded, because another node has accepted it already.
`nebula.records.batch_memory` limits the size of a single batch.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import product
from pathlib import Path, PurePosixPath

from nebula.broker.settings import MIN_MEMORY_MIB, NodeSettings

DEFAULT_BYTES = 2 << 30
"""The memory of a node outside of a container, unless its machine has less."""


@dataclass(frozen=True, slots=True)
class MemoryLimits:
    """The bytes for each use."""

    total: int = DEFAULT_BYTES

    @classmethod
    def of(cls, settings: NodeSettings) -> MemoryLimits:
        """Return the limits for these settings. The worker nodes of a machine share its cgroup."""
        if settings.max_memory:
            return cls(settings.max_memory << 20)
        physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        limit = min([physical, *cgroup_limits()])
        share = limit // settings.workers
        return cls(max(MIN_MEMORY_MIB << 20, share if limit < physical else min(share, DEFAULT_BYTES)))

    @property
    def requests(self) -> int:
        """For large requests that Python has begun to read (`RequestMemory`)."""
        return self.total // 8

    @property
    def receive_buffers(self) -> int:
        """For the clients on the fast path."""
        return self.total // 16

    @property
    def responses(self) -> int:
        """For responses that are being built or sent (`ResponseMemory`)."""
        return self.total // 8

    @property
    def replication(self) -> int:
        """For the appends that are queued for all peers (`BulkQueues`)."""
        return self.total // 16

    @property
    def journal_replay(self) -> int:
        """For the journal's entries after a crash, before any other use. The maximum bounds the time of that start."""
        return min(self.total, DEFAULT_BYTES) // 8

    def tier_cache(self, settings: NodeSettings) -> int:
        """For downloaded objects. An operator's own `tier_cache` holds, whatever the total."""
        wanted = settings.tier_cache << 20
        is_default = "tier_cache" not in settings.given and wanted == DEFAULT_BYTES // 8
        return min(wanted, self.total // 8) if is_default else wanted

    @property
    def indexed_batches(self) -> int:
        """For the batches from which queues hand out single jobs."""
        return self.total // 32

    @property
    def job_keys(self) -> int:
        """For the keys that fair queues have read ahead (`KeyReader`)."""
        return self.total // 16

    @property
    def record_ids(self) -> int:
        """For the IDs of recent records (`IdTables`)."""
        return self.total // 8

    @property
    def decoded_records(self) -> int:
        """For the records that become deliveries of schedules or dead letters. Each takes a few copies."""
        return self.total // 32

    @property
    def groups(self) -> int:
        """For the groups of all shards that a node may come to lead. Beyond it, new groups are refused."""
        return self.total // 4

    @property
    def compaction_keys(self) -> int:
        """For the keys of the largest compaction pass."""
        return self.total // 16


def cgroup_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yield the memory limits of this process's cgroup and its ancestors, of version 1 or 2 (cgroups(7))."""
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for _id, controllers, name in (line.split(":", 2) for line in lines):
        if controllers and "memory" not in controllers.split(","):
            continue
        own = PurePosixPath(name.lstrip("/"))
        files = ("memory.limit_in_bytes", "memory.stat") if controllers else ("memory.max", "memory.high")
        for cgroup, file in product((own, *own.parents), files):  # a container may see its own cgroup as the root
            with suppress(OSError, ValueError):  # it is not mounted here, or its limit is "max"
                text = (root / "sys/fs/cgroup" / controllers / cgroup / file).read_text()
                # Only this line has the limit of a parent that a container cannot see.
                inherited = re.search(r"^hierarchical_memory_limit (\d+)$", text, re.M)
                yield int(inherited[1] if inherited else text)
