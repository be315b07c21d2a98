"""Searches a topic's records, newest or oldest first, with the partitions merged by time.

Partitions are scanned piece by piece, always continuing with the one that is furthest behind in time. A match is sent
once no partition can have an earlier one in the search order.
"""

import math
from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from heapq import heappop, heappush
from typing import NamedTuple

from nebula.broker.admin.calls import find_time_range, search_records
from nebula.broker.admin.partition_search import PART_BYTES, RecordFilter, SearchedPiece
from nebula.broker.admin.responses.records import RecordRow, SearchLine
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import BadRequest, number, query_text, query_time
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.process.clock import pause
from nebula.broker.process.turns import Turns
from nebula.errors.words import format_count
from nebula.model import NebulaError, NodeName, Offset

BYTES_PER_S = 16 << 20
"""The maximum read rate of one search, which leaves the disk and most of a CPU to clients."""
PROGRESS_INTERVAL_S = 0.25
"""Seconds between two progress lines."""
LIVE_POLL_S = 0.5
"""Seconds between two polls for new records in a live search."""
PIECE_BYTES = PART_BYTES // 2
"""The target size of a piece. It is half of one read, because the sizes of records vary."""
PARTITIONS_PER_TURN = 100
"""The number of partitions whose ends are requested per reactor turn."""
NO_END_MS = 1 << 62
MAX_DOWNLOAD_RECORDS = 1 << 62
"""A download is streamed, so it has all matches unless `limit` says otherwise."""
FindReplica = Callable[[int, Offset | None], NodeName]
"""Returns a node that has the partition with this number up to an offset or, for None, its leader.

:raises BadRequest: the reader may no longer read it. :raises NotHere: no such node is known.
"""


class SearchedPartition:
    """The progress of a search through one partition."""

    def __init__(self, index: int, span: tuple[Offset, Offset, int], newest: bool) -> None:
        self.index = index
        self.low, self.high, record_bytes = span
        self.end = self.high
        """The end offset when the search began. A live search continues there."""
        self._step = max(1, PIECE_BYTES // max(1, record_bytes))
        self._newest = newest
        self.reached = float("inf") if newest else float("-inf")
        """The timestamp, in seconds, that the search has reached.
        No remaining record is newer or, if the oldest come first, older."""

    @property
    def done(self) -> bool:
        return self.low >= self.high

    async def piece(
        self, search_range: Callable[[Offset, Offset], Awaitable[SearchedPiece]]
    ) -> tuple[list[RecordRow], int, int]:
        """Search the next piece. Returns its matches in search order, and the number of records and bytes scanned."""
        low = max(self.low, self.high - self._step) if self._newest else self.low
        until, rows, count, nbytes, times = low, list[RecordRow](), 0, 0, list[float]()
        high = self.high if self._newest else min(self.high, low + self._step)
        while until < high and (self._newest or not rows):  # the rows of a download can be large
            found = SearchedPiece(*await search_range(until, high))
            rows, until = rows + found.records, max(found.until, until + 1)
            count, nbytes = count + found.number, nbytes + found.nbytes
            times += [found.oldest_ms / 1000] if found.number else []
        if self._newest:
            self.high = low
            self.reached = min([self.reached, *times])
            rows.reverse()
        else:
            self.low = until
            self.reached = max([self.reached, *times])
        return rows, count, nbytes


class SearchRequest(NamedTuple):
    wanted: RecordFilter
    partitions: list[int]
    newest: bool = True
    """Whether the newest records come first."""
    limit: int = 100
    live: bool = False
    """Whether to keep searching newly published records."""
    whole: bool = False
    """Whether keys and values are returned without truncation."""
    offset: Offset | None = None
    """Where to begin in each partition."""
    uncommitted: bool = False
    """Whether to include the records of aborted and open transactions."""


def parse_search(query: Query, partitions: int, now_ms: int) -> SearchRequest:
    """Parse the parameters of a search. :raises BadRequest: one of them is invalid."""
    since, until = (query_time(query, name, now_ms / 1000) for name in ("from", "to"))
    download = query_text(query, "download") not in ("", "0")  # `nebula.broker.http.downloads` gives them their form
    chosen = [
        number({"partition": [text]}, "partition", 0, 0, partitions - 1) for text in query.get("partition", []) if text
    ]
    offset = number(query, "offset", 0, 0, 1 << 62) if query_text(query, "offset") else None
    order = query_text(query, "order", "newest")
    if order not in ("newest", "oldest"):
        raise BadRequest(f"order is {order!r}.", "It must be newest or oldest.")
    wanted = RecordFilter(
        query_text(query, "key"),
        query_text(query, "value"),
        query_text(query, "header"),
        int((since or 0) * 1000),
        NO_END_MS if until is None else int(until * 1000),
    )
    default_limit, max_limit = (MAX_DOWNLOAD_RECORDS, MAX_DOWNLOAD_RECORDS) if download else (100, 10_000)
    return SearchRequest(
        wanted,
        partitions=sorted({*chosen}) or list(range(partitions)),
        newest=order == "newest" and offset is None and not download,
        limit=number(query, "limit", default_limit, 1, max_limit),
        live=query_text(query, "live") not in ("", "0") and not download,
        whole=download,
        offset=offset,
        uncommitted=query_text(query, "uncommitted") not in ("", "0") and not download,
    )


class Search:
    """The state of a running search of a topic's records."""

    def __init__(
        self, topic: str, calls: PeerCalls, find_replica: FindReplica, turns: Turns, request: SearchRequest
    ) -> None:
        self._topic, self._calls, self._find_replica = topic, calls, find_replica
        self._turns, self._clock = turns, turns.clock
        self._request = request
        self._wanted = request.wanted
        self._newest = request.newest
        self._limit = request.limit
        self._found: list[RecordRow] = []
        """Matches that are held until no partition can have an earlier one."""
        self._open: dict[int, set[Offset]] = {}
        """For each partition: records that a live search has passed over, because their transactions were open."""
        self._sent = self._count = self._bytes = self._total = 0
        self._unavailable: list[str] = []
        """The reason for each partition that is left out."""
        self._has_deleted = False

    async def lines(self) -> AsyncIterator[SearchLine]:
        """Yield the matching records and progress lines, until the search ends."""
        why = "end"
        try:
            async for line in self._lines():
                yield line
            if self._unavailable:
                why = f"The records of {format_count(len(self._unavailable), 'partition')} are unknown: "
                why += f"{self._unavailable[0]}."
            elif self._sent >= self._limit:
                why = "limit"
        except NebulaError as error:
            why = str(error)
        yield self._progress(why)

    def _progress(self, why: str | None = None) -> SearchLine:
        done = why is not None
        return {
            "searched": {
                "records": self._count,
                "bytes": self._bytes,
                "of_records": self._total,
                "found": self._sent,
                "has_deleted": self._has_deleted,
                "done": done,
                "why": why,
            }
        }

    async def _lines(self) -> AsyncIterator[SearchLine]:
        to_ms, indexes = self._wanted.to_ms, self._request.partitions
        parts = []
        for index in indexes:
            try:
                parts.append(await self._part(index, self._request.offset, to_ms))
            except NebulaError as error:
                if self._request.live or self._request.whole or isinstance(error, BadRequest):
                    raise
                self._unavailable.append(str(error).rstrip("."))
        self._has_deleted = not self._wanted.from_ms and not self._request.offset and any(part.low for part in parts)
        # A record that follows a newer one may be in the time range too. Few are, so they are looked for last.
        later = [await self._part(part.index, max(part.low, part.end)) for part in parts] if to_ms < NO_END_MS else []
        ends = {part.index: part.end for part in (*parts, *later)}
        self._total = sum(max(0, part.high - part.low) for part in (*parts, *later))
        for each in parts, later:
            async for line in self._scan(each):
                yield line
        self._newest = False  # new records are sent as they arrive
        while self._request.live and self._sent < self._limit:
            yield self._progress()
            for index, end in ends.items():
                if index in self._open:
                    await self._recheck_uncommitted(index)
                part = await self._part(index, end, is_poll=True)
                while not part.done:
                    await self._piece(part)
                ends[index] = part.end
            for line in self._ready(math.inf):
                yield line
            await pause(self._clock, LIVE_POLL_S)

    async def _scan(self, parts: list[SearchedPartition]) -> AsyncIterator[SearchLine]:
        began = reported_at = self._clock.seconds()
        earlier_bytes = self._bytes
        pending = [(self._order(part), part.index, part) for part in parts if not part.done]  # a heap
        while pending and self._sent < self._limit:
            part = heappop(pending)[2]
            await self._piece(part)
            if not part.done:
                heappush(pending, (self._order(part), part.index, part))
            for line in self._ready(pending[0][0] if pending else math.inf):
                yield line
            now = self._clock.seconds()
            if now - reported_at >= PROGRESS_INTERVAL_S:
                reported_at = now
                yield self._progress()
            await pause(self._clock, max(0.0, began + (self._bytes - earlier_bytes) / BYTES_PER_S - now))

    def _order(self, part: SearchedPartition) -> float:
        return -part.reached if self._newest else part.reached

    async def _part(
        self, index: int, first: Offset | None, to_ms: int = NO_END_MS, is_poll: bool = False
    ) -> SearchedPartition:
        """A partition from the beginning of the time range or from an offset on, until its first record of a time.

        :param is_poll: whether the call is repeated, so that a follower's earlier end suffices.
        """
        if index % PARTITIONS_PER_TURN == PARTITIONS_PER_TURN - 1:
            await self._turns.next()
        node = self._find_replica(index, first if is_poll else None)
        low, high, record_bytes = await self._calls.ask(
            node, find_time_range, self._topic, index, self._wanted.from_ms, to_ms
        )
        return SearchedPartition(index, (max(low, first or 0), high, record_bytes), self._newest)

    def _search_range(self, index: int, low: Offset, high: Offset) -> Awaitable[SearchedPiece]:
        wanted = {**self._wanted.said, "marked": True, "uncommitted": self._request.uncommitted}
        return self._calls.ask(
            self._find_replica(index, high), search_records, self._topic, index, low, high, wanted, self._request.whole
        )

    async def _piece(self, part: SearchedPartition) -> None:
        rows, count, nbytes = await part.piece(partial(self._search_range, part.index))
        self._collect(rows)
        self._count += count
        self._bytes += nbytes

    async def _recheck_uncommitted(self, index: int) -> None:
        """Take those records whose transactions have been committed since they were passed over."""
        waiting = self._open.pop(index)
        low, high = min(waiting), max(waiting) + 1
        while low < high:
            found = SearchedPiece(*await self._search_range(index, low, high))
            self._collect([row for row in found.records if row["offset"] in waiting])
            low = max(found.until, low + 1)
            if index in self._open:  # readers wait here, too
                self._open[index].update(offset for offset in waiting if offset >= low)
                return

    def _collect(self, rows: list[RecordRow]) -> None:
        for row in rows:
            state = row["transaction"]
            if state is None or self._request.uncommitted:
                self._found.append(row)
            elif state == "open" and self._request.live:
                self._open.setdefault(row["partition"], set()).add(row["offset"])

    def _ready(self, edge: float) -> list[SearchLine]:
        """Remove and return the matches that can be sent now. `edge`: how far the last of the partitions is, in the
        order of the search.
        """
        sign, remaining = -1 if self._newest else 1, self._limit - self._sent
        if edge == -math.inf and len(self._found) < 2 * remaining:  # a partition is still to be begun
            return []
        self._found.sort(key=lambda row: sign * row["ts"])  # stable: within a partition the order of offsets stays
        count = min(remaining, bisect_right(self._found, edge, key=lambda row: sign * row["ts"]))
        ready, self._found = self._found[:count], self._found[count:remaining]
        self._sent += count
        return [{"record": row} for row in ready]
