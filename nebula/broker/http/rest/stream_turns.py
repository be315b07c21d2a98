"""The number of a node's record streams, and the memory that they use.

Most streams are idle, or get a few small records at a time, and those need little memory. A stream with more to send
needs one of a few turns. While it waits for that, it keeps no large records, but fetches them again.
"""

from typing import Any

from twisted.internet.defer import DeferredSemaphore

from nebula.broker.disk.system import descriptor_limit
from nebula.broker.http.rest.reading import MAX_BUSY_STREAMS, MAX_READERS, HttpReading
from nebula.records.batch import walk

MAX_STREAMS = 2000
SMALL_BYTES = 16 << 10
"""The fetched bytes that every stream may hold at the same time."""


class StreamTurns:
    """Admits streams, and lets `MAX_BUSY_STREAMS` of them work on large or compressed records."""

    def __init__(self) -> None:
        self.limit = min(MAX_STREAMS, max(MAX_READERS, descriptor_limit() // 5))
        """The maximum number of streams. They must leave the logs their file descriptors."""
        self.count = 0
        self._turns = DeferredSemaphore(MAX_BUSY_STREAMS)

    async def begin(self, reading: HttpReading, rows: list[dict[str, Any]]) -> None:
        """Wait until a stream may send these rows. They are removed if it has to fetch them again."""
        is_small = sum(len(row["records"]) for row in rows) <= SMALL_BYTES
        if reading.has_stream_turn or (is_small and not any(map(_is_compressed, rows))):
            return
        if not is_small and not self._turns.tokens:
            rows.clear()
        await self._turns.acquire()
        reading.has_stream_turn = True

    def end(self, reading: HttpReading) -> None:
        if reading.has_stream_turn:
            reading.has_stream_turn = False
            self._turns.release()


def _is_compressed(row: dict[str, Any]) -> bool:
    return any(header.codec for _at, header in walk(row["records"]))
