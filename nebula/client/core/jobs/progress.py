"""A worker's finished records in one partition, and the commit that passes them to the partition's next reader.

The worker reads the partition once, and lists the offsets of its unfinished records. A key whose record fails or hangs
would fill that list, and the buffer, with its later records. So it becomes a *waiting key*: it has a position of its
own, its later records are dropped from memory, and a second reader fetches them again when it goes on::

    offset        10  11  12  13  14  15  16  17  18 | 19 ...
    waiting key    F       .       .       .         |            F failed, in memory    . dropped
    other keys         x       x       R       x   R |            x finished             R running, listed
                   ^ position      ^ unread          ^ frontier

The commit has the offset 10, the key's position 10, and the list [15, 18]. `nebula.records.committed_progress` has the
format. The rules below make it exact:

1. The *frontier* is the next record of the first reader. Each unfinished record before it is listed, or has a waiting
   key and is not before that key's position. The committed offset is the lowest of all these, so retention keeps the
   records, and a consumer that ignores the metadata only repeats some.
2. A waiting key gets its records in their order: from the second reader while some before the frontier are unread,
   and from the first one otherwise. The second reader stops at the frontier, so no record comes from both.
3. A key's records finish in their order. So its position, which is its first unfinished record, says all about it. A
   key gets no position while a later record of it is known to be finished.
4. Keys are known by their digests. Two keys with one digest share a position, which can delay and repeat the records
   of the healthy one, and skips none.
5. The worker reads ahead, and lets keys wait, only as far as a commit can describe that.
6. If the worker merges topics by time, a key that has a position in one of them gets one in the others too. Both
   readers drop its record while another topic has an earlier one that is unread (`TopicTurn`).

The waiting keys share a second buffer as large as the first. So memory and commits grow with their number, up to
`MAX_WAITING_KEYS`, and not with their records. Further keys wait in the first buffer, which stops the partition when it
is full.
"""

import math
from collections import deque
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.membership.commits import CommittedOffset
from nebula.client.core.records.building import Message
from nebula.model import Offset
from nebula.records.committed_progress import MAX_WAITING_KEYS, KeyPosition, WorkerCommit, key_digest
from nebula.records.committed_retries import WaitCause, decode_cause
from nebula.records.job_selection import key_name

MAX_BITS = 20_000
"""The offsets that the form `bits` can describe."""
MAX_GAPS = 700
"""The unfinished records that the form `gaps` can list, at four bytes each."""
GAPS_PER_KEY = 3
"""The listed records that take as much space in a commit as a key's position."""
STOPPED_S = 5.0
"""Seconds without room for the next record after which a commit says so."""
TAKE_RECORDS = 500
"""The number of records that are moved into the backlog at once, while handlers wait for its lock."""
MIN_KEY_RECORDS = 100
"""The least share of a waiting key in the buffer. Each refill can cost a fetch."""


class BufferShare(NamedTuple):
    """The maximum number of records in memory, and of their bytes. The last record may exceed the latter."""

    records: int
    nbytes: int


class TopicTurn(NamedTuple):
    """The timestamps at which a partition's records wait for those of the same partition in other topics."""

    end_ms: float = math.inf
    keys: Mapping[bytes, float] = {}
    """The end timestamp for each key that has a position in one of the other topics, by its digest."""

    def allows(self, digest: bytes, timestamp: float) -> bool:
        return timestamp < min(self.end_ms, self.keys.get(digest, math.inf))


ONLY_TOPIC = TopicTurn()


class WaitingKey:
    """A key with a position of its own."""

    def __init__(self, digest: bytes, since: Offset, count: int = 0, is_inherited: bool = False) -> None:
        self.digest = digest
        self.name: str | None = None
        """The name by which operators select the key; None until one of its records is read."""
        self.is_inherited = is_inherited
        """Whether the position is that of the previous reader's commit."""
        self.since = since
        """The key's records before this offset are finished or listed."""
        self.unfinished: dict[Offset, int] = {}
        """The size of each of its records in the backlog, by ascending offset."""
        self.nbytes = 0
        self.unread: Offset | None = since
        """The offset from which its records must be read again; None if the first reader has dropped none."""
        self.unread_ms = -math.inf
        """The timestamp of the first of these records, or that of an earlier one."""
        self.count = count
        """Its unfinished records before the frontier. This only informs: compaction can make it too high."""
        self.arrived = 0
        """The records that the first reader has added to `count`."""
        self.previewed = -1, 0
        """The frontier and `arrived` at the latest preview of a discard."""

    def has_room(self, share: BufferShare) -> bool:
        return len(self.unfinished) < share.records and self.nbytes < share.nbytes

    def may_hold(self, record: Message, share: BufferShare, turn: TopicTurn) -> bool:
        """Whether the key's next record may enter the backlog. Otherwise the key is unread from there on."""
        self.name = self.name or key_name(record.key)
        if self.has_room(share) and turn.allows(self.digest, record.timestamp):
            return True
        self.unread, self.unread_ms = record.offset, record.timestamp
        return False

    def hold(self, offset: Offset, size: int) -> None:
        self.unfinished[offset] = size
        self.nbytes += size

    def drop(self, offset: Offset) -> int:
        """Remove a record from memory, and return its size."""
        self.nbytes -= (size := self.unfinished.pop(offset))
        return size


class HandledOffsets:
    """A worker's progress in one partition, from its assignment or a seek on."""

    def __init__(self, position: ReadPosition, committed: CommittedOffset | None) -> None:
        self.position = position
        self.token = position.token
        self.committed = committed
        """The group's commit, as far as this member knows."""
        self.fetched: deque[Message] = deque()
        """Records that were taken from the position, and are not in the backlog yet."""
        self.unfinished: dict[int, int] = {}
        """The size of each listed record in the backlog, by ascending offset."""
        self.nbytes = 0
        self._finished_end = -1
        """The offset after the latest finished record."""
        inherited = WorkerCommit.decode(committed or (-1, ""))
        self._inherited, self._inherited_end = set(inherited.listed), inherited.end
        """The records before this end that the previous reader has listed."""
        self.keys = {digest: WaitingKey(digest, *each, is_inherited=True) for digest, each in inherited.keys.items()}
        """The waiting keys, by their digests."""
        self._out_of_order: dict[bytes | None, Offset] = {}
        """For the keys of the inherited list, their last finished record, such as one that an operator has skipped."""
        self.retries = {each.offset: each for each in inherited.retries}
        """The next attempts of failed records, by offset. Those of finished records are dropped at the next commit."""
        self.errors = {
            each.offset: decode_cause(committed.metadata).error for each in inherited.retries[:1] if committed
        }
        """The last errors of these records, as far as they are known."""
        self._stopped_at = -1, 0.0
        """The frontier at the previous commit, and the time since which records have waited there."""

    @property
    def frontier(self) -> Offset:
        """The first reader's next offset; negative while it is unknown."""
        return self.fetched[0].offset if self.fetched else self.position.handed

    def waiting_key(self, record: Message) -> WaitingKey | None:
        """The waiting key whose position covers a record."""
        key = None if record.key is None else self.keys.get(key_digest(record.key))
        return key if key is not None and record.offset >= key.since else None

    # The first reader.

    def refill(self) -> bool:
        """Take more records from the position if none are left. Returns whether there are any."""
        if not self.fetched and self.position.has_records:
            self.fetched += self.position.take(TAKE_RECORDS, mark=True)
        return bool(self.fetched)

    def next_timestamp(self) -> float:
        """The timestamp of the next record: infinity if the partition has none, and -infinity if that is unknown."""
        if self.refill():
            return self.fetched[0].timestamp
        position = self.position
        is_at_end = position.caught_up is not None and position.caught_up.offset == position.fetch_at
        return math.inf if is_at_end else -math.inf

    def unread_timestamps(self) -> dict[bytes, float]:
        """For each waiting key, the time from which it has dropped records; infinity if it has none."""
        frontier = self.frontier
        return {
            digest: key.unread_ms if key.unread is not None and key.unread < frontier else math.inf
            for digest, key in self.keys.items()
        }

    def admit(self, share: BufferShare, turn: TopicTurn = ONLY_TOPIC) -> list[Message]:
        """Mark fetched records as unfinished and return them, as long as the backlog stays within its share, a commit
        can describe it, and it is this topic's turn.
        """
        before_ms, elsewhere = turn
        fetched, unfinished, keys, admitted = self.fetched, self.unfinished, self.keys, []
        (max_records, max_bytes), (max_bits, max_gaps) = share, _listable(len(keys))
        key_share, first, inherited_end = self.key_share(share), next(iter(unfinished), None), self._inherited_end
        while fetched:
            record = fetched[0]
            offset = record.offset
            if record.timestamp >= before_ms:
                break
            if keys and (key := self.waiting_key(record)) is not None:
                if self._pass_to_key(key, record, key_share, turn):
                    admitted.append(record)
            elif offset >= inherited_end or offset in self._inherited:
                if elsewhere and record.key is not None and (digest := key_digest(record.key)) in elsewhere:
                    if digest not in keys and self.may_wait([record]):
                        keys[digest] = WaitingKey(digest, offset)
                        return admitted + self.admit(share, turn)
                    if not turn.allows(digest, record.timestamp):
                        break
                if len(unfinished) >= max_records or self.nbytes >= max_bytes:
                    break
                if first is None:
                    first = offset
                elif offset - first >= max_bits and len(unfinished) >= max_gaps and offset >= inherited_end:
                    break
                unfinished[offset] = size = len(record.value or b"") + len(record.key or b"")
                self.nbytes += size
                admitted.append(record)
                if offset < inherited_end:
                    self._out_of_order.setdefault(record.key, -1)
            elif record.key in self._out_of_order:
                self._out_of_order[record.key] = offset
            fetched.popleft()
        return admitted

    def _pass_to_key(self, key: WaitingKey, record: Message, share: BufferShare, turn: TopicTurn) -> bool:
        """Count a record of the first reader for its waiting key. Returns whether the key keeps it in memory."""
        if not self._was_finished(record):
            key.count += 1
            key.arrived += 1
        elif not key.is_inherited:
            return False
        if (key.unread is not None and key.unread < record.offset) or not key.may_hold(record, share, turn):
            return False
        key.unread = None
        key.hold(record.offset, _size(record))
        return True

    def _was_finished(self, record: Message) -> bool:
        """Whether the previous reader has finished a record, unless one of its positions covers it."""
        return record.offset < self._inherited_end and record.offset not in self._inherited

    def finish(self, record: Message) -> None:
        offset = record.offset
        if (size := self.unfinished.pop(offset, None)) is not None:
            self.nbytes -= size
        else:
            key = self.keys[key_digest(record.key or b"")]
            key.drop(offset)
            key.count = max(0, key.count - 1)
        if offset >= self._finished_end:
            self._finished_end = offset + 1

    # Waiting keys.

    def key_share(self, share: BufferShare) -> BufferShare:
        """The part of the partition's share that each waiting key may fill."""
        count = len(self.keys) or 1
        return BufferShare(max(share.records // count, min(share.records, MIN_KEY_RECORDS)), -(-share.nbytes // count))

    def choose_waiting(self, held: Iterable[Sequence[Message]], share: BufferShare) -> list[Sequence[Message]]:
        """Choose the keys whose later records are to be dropped, while the first reader lacks room.

        :param held: for each key that cannot go on, its records in the backlog.
        """
        is_full = len(self.unfinished) >= share.records or self.nbytes >= share.nbytes
        heads = sum(next(iter(each.unfinished.values()), 0) for each in self.keys.values())
        key_share, too_large, chosen = self.key_share(share), [], dict[bytes, Sequence[Message]]()
        for records in sorted(held, key=len, reverse=True):
            digest = key_digest(records[0].key or b"")
            if (key := self.keys.get(digest)) is not None:
                if len(records) > 1 and records[0].offset in key.unfinished and not key.has_room(key_share):
                    too_large.append(records)
            elif self._out_of_order.get(records[0].key, -1) > records[0].offset:
                continue
            elif (is_full or len(records) >= GAPS_PER_KEY) and heads < share.nbytes:
                chosen[digest], heads = records, heads + _size(records[0])
        new = list(chosen.values())[: max(0, MAX_WAITING_KEYS - len(self.keys))]
        while new and not self._can_describe(new):
            del new[len(new) // 2 :]
        return too_large + new

    def may_wait(self, records: Sequence[Message]) -> bool:
        """Whether a position can cover these records of a key, because the key waits in another partition."""
        first = records[0]
        if (key := self.keys.get(key_digest(first.key or b""))) is not None:
            return first.offset in key.unfinished
        is_in_order = self._out_of_order.get(first.key, -1) <= first.offset
        return is_in_order and len(self.keys) < MAX_WAITING_KEYS and self._can_describe([records])

    def _can_describe(self, new_keys: Sequence[Sequence[Message]]) -> bool:
        covered = {record.offset for records in new_keys for record in records}
        keys = {records[0].key for records in new_keys}
        covered.update(each.offset for each in self.fetched if each.key in keys)
        listed = [each for each in self._listed() if each not in covered]
        max_bits, max_gaps = _listable(len(self.keys) + len(new_keys))
        return len(listed) <= max_gaps or listed[-1] - listed[0] < max_bits

    def let_wait(self, records: Sequence[Message], dropped: int) -> None:
        """Give a key of `choose_waiting` or `may_wait` a position. Its last `dropped` records have left the backlog."""
        digest = key_digest(records[0].key or b"")
        if (key := self.keys.get(digest)) is None:
            key = self.keys[digest] = WaitingKey(digest, records[0].offset)
            key.name, key.unread = key_name(records[0].key), None
        for record in records:
            if record.offset not in key.unfinished:
                self.nbytes -= (size := self.unfinished.pop(record.offset))
                key.hold(record.offset, size)
                key.count += 1
        if dropped:
            first = records[-dropped]
            if key.unread is None or first.offset < key.unread:
                key.unread, key.unread_ms = first.offset, first.timestamp
            for record in records[-dropped:]:
                key.drop(record.offset)
            key.unfinished = dict(key.unfinished)  # a dict keeps the memory of removed items

    def wanted_key(self, share: BufferShare, turn: TopicTurn) -> WaitingKey | None:
        """The key for which the second reader is to read next: of those that need records, the one furthest behind.

        The reader then passes the positions of the others, and serves them too.
        """
        half, frontier = BufferShare(*(-(-each // 2) for each in self.key_share(share))), self.frontier
        wanting = [
            key
            for key in self.keys.values()
            if key.unread is not None
            and key.unread < frontier
            and key.has_room(half)
            and next(iter(key.unfinished), None) not in self.retries
            and (key.unread_ms == -math.inf or turn.allows(key.digest, key.unread_ms))
        ]
        return min(wanting, key=lambda key: key.unread or 0, default=None)

    def readmit(
        self, records: deque[Message], offsets: range, wanted: WaitingKey, share: BufferShare, turn: TopicTurn
    ) -> tuple[list[Message], Offset]:
        """Take the waiting keys' records from those of the second reader, until `wanted` can take no more.

        :param offsets: the range of which `records` has all records.
        :return: the records for the backlog, and the offset from which `records` is complete afterwards.
        """
        share, frontier, admitted = self.key_share(share), self.frontier, []
        served = {key for key in self.keys.values() if key.unread is not None and key.unread >= offsets.start}
        while records and records[0].offset < frontier and wanted in served and wanted.has_room(share):
            record = records.popleft()
            if (key := self.waiting_key(record)) in served and key is not None and record.offset >= (key.unread or 0):
                if not key.may_hold(record, share, turn):
                    served.remove(key)
                elif record.offset not in key.unfinished and (key.is_inherited or not self._was_finished(record)):
                    key.hold(record.offset, _size(record))
                    admitted.append(record)
        reached = max(offsets.start, min(frontier, records[0].offset if records else offsets.stop))
        for key in served:
            key.unread = None if reached >= frontier > (key.unread or 0) else max(reached, key.unread or 0)
        return admitted, reached

    def unfinished_keys(self) -> set[bytes]:
        """The digests of the waiting keys that have not caught up."""
        frontier = self.frontier
        return {digest for digest, key in self.keys.items() if key.unfinished or self._position(key) < frontier}

    def keep_keys(self, digests: Container[bytes]) -> None:
        """Remove the positions of all other keys, which must have caught up."""
        if self.frontier >= self._inherited_end:
            self.keys = {digest: key for digest, key in self.keys.items() if digest in digests}

    def discard_before(self, key: WaitingKey, end: Offset, is_dry: bool) -> int:
        """Give up a waiting key's records before `end` that are not in memory, and return their number.

        Those in memory are listed again, because the key's position passes them.
        """
        end = min(end, self.frontier)
        if is_dry:
            key.previewed = end, key.arrived
        if key.unread is None or key.unread >= end:
            count = 0
        elif end == self.frontier or end == key.previewed[0]:
            later = 0 if end == self.frontier else key.arrived - key.previewed[1]
            count = max(0, key.count - len(key.unfinished) - later)
        else:
            count = 0  # it is unknown, because another worker has made the preview
        if not is_dry and end > key.since:
            kept = {offset: key.drop(offset) for offset in list(key.unfinished) if offset < end}
            self.unfinished, self.nbytes = (
                dict(sorted((self.unfinished | kept).items())),
                self.nbytes + sum(kept.values()),
            )
            self._finished_end = max(self._finished_end, end)
            key.since, key.count = end, max(0, key.count - count - len(kept))
            key.unread = None if key.unread is None else max(end, key.unread)
        return count

    # The commit.

    def _position(self, key: WaitingKey) -> Offset:
        unread = max(self.frontier, key.since) if key.unread is None else key.unread
        return min(unread, next(iter(key.unfinished), unread))

    def _listed(self) -> list[Offset]:
        frontier = self.frontier
        return [*self.unfinished, *sorted(each for each in self._inherited if each >= frontier)]

    def to_commit(self, now: float = 0.0) -> CommittedOffset | None:
        """The commit that describes this progress; None while the start is unknown."""
        if (frontier := self.frontier) < 0:
            return None
        listed = self._listed()
        keys = {digest: KeyPosition(self._position(key), key.count) for digest, key in self.keys.items()}
        end = max(self._finished_end if listed and not keys else frontier, self._inherited_end)
        held = {each.offset for each in keys.values()}
        self.retries = {
            at: each for at, each in self.retries.items() if at in self.unfinished or at in held or at >= frontier
        }
        self.errors = {at: each for at, each in self.errors.items() if at in self.retries}
        if not self.fetched or frontier != self._stopped_at[0]:
            self._stopped_at = frontier, now
        is_stopped = now - self._stopped_at[1] >= STOPPED_S
        cause = WaitCause(self.errors.get(min(self.retries, default=-1), ""), is_stopped)
        return CommittedOffset(*WorkerCommit(listed, end, keys, sorted(self.retries.values())).encode(cause))


def _listable(waiting_keys: int) -> tuple[int, int]:
    """`MAX_BITS` and `MAX_GAPS` in a commit that has the positions of so many keys."""
    gaps = max(1, MAX_GAPS - GAPS_PER_KEY * waiting_keys)
    return MAX_BITS * gaps // MAX_GAPS, gaps


def _size(record: Message) -> int:
    return len(record.value or b"") + len(record.key or b"")
