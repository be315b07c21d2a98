"""Each log passes the one contract."""

from typing import Any

from nebula.records.entries import StartRecord
from nebula.storage import MemoryLog
from tests.storage import log_contract
from tests.storage.world import ByHand, StoppableDisk, create, mark_on, reopen, settle, start_at

TIER = "quick"


class MemoryLogTests(log_contract.LogContract):
    """In memory; there is no restart."""

    def make(self, segment_bytes: int = 600, start: StartRecord | None = None) -> MemoryLog:
        return MemoryLog(start or start_at(), segment_bytes)


class NebulaLogTests(log_contract.LogContract):
    """On a disk, by itself; a restart reads all that is there."""

    def make(self, segment_bytes: int = 600, start: StartRecord | None = None) -> Any:
        self.disk = StoppableDisk()
        self.segment_bytes = segment_bytes
        return create(self.disk, segment_bytes, start)

    def again(self, log: Any) -> Any:
        settle(log)
        return reopen(self.disk, self.segment_bytes)


class ClosedLogTests(NebulaLogTests):
    """After a clean stop: from the checkpoint."""

    def again(self, log: Any) -> Any:
        settle(log)
        log.close()
        return reopen(self.disk, self.segment_bytes)


class EquippedLogTests(NebulaLogTests):
    """With a mark, and a background that does nothing before the restart."""

    def make(self, segment_bytes: int = 600, start: StartRecord | None = None) -> Any:
        self.disk = StoppableDisk()
        self.segment_bytes = segment_bytes
        self.background = ByHand()
        return create(self.disk, segment_bytes, start, self.background, mark_on(self.disk))

    def again(self, log: Any) -> Any:
        settle(log)
        self.background.run()
        found = reopen(self.disk, self.segment_bytes, mark=mark_on(self.disk))
        self.assertIsNone(found.quarantine)
        return found
