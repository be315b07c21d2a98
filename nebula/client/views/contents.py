"""The contents of a view: the last record of each key, or a state that is folded from all its records.

One thread applies records while others read. So a key changes by one operation on a dict, and readers copy a dict
before they iterate over it.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any, NamedTuple, cast

from nebula.client.core.records.building import Message
from nebula.client.serialization.serializers import undecodable

MAX_TOMBSTONES = 100_000
"""The deletions that a loaded view remembers, in case an older record of the key arrives from another partition."""
PARTITION, TIMESTAMP, KEY, VALUE = map(Message._fields.index, ("partition", "timestamp", "key", "value"))
RecordFields = tuple[Any, ...]
"""The fields of a `Message`. The garbage collector stops visiting plain tuples, but not their subclasses."""
DecodeValue = Callable[[Message], Any]


class LastRecords:
    """The last record of each key. A value is decoded when it is read."""

    def __init__(self, topic_id: bytes, decode: DecodeValue) -> None:
        self.topic_id = topic_id
        self.offsets: dict[int, int] = {}
        """The position in each partition, before which all records are applied."""
        self._decode = decode
        self._rows: dict[bytes, RecordFields] = {}
        self._tombstones: dict[bytes, RecordFields] = {}
        self._scattered: dict[bytes, dict[int, RecordFields]] = {}
        """The last record in each partition, for the keys that have been in several."""
        self.stored: dict[bytes, Any] = self._rows
        """The keys that the mapping has, each with the argument for `value_of`."""
        self.is_loaded = False
        self.is_out_of_order = False
        """Whether `apply` has stopped at a record that is older than one of its key from another partition."""

    def value_of(self, stored: Any) -> Any:
        """:raises UndecodableRecord: the key's record cannot be decoded or folded."""
        return self._decode(tuple.__new__(Message, stored))

    def apply(self, records: Iterable[Message]) -> None:
        """Apply records that have keys."""
        rows, add = self._rows, self._add
        has_no_history = not self._tombstones and not self._scattered
        for row in cast(Iterable[RecordFields], map(tuple, records)):
            # The first branch only saves a call for the usual record.
            if has_no_history and row[VALUE] is not None:
                old = rows.setdefault(row[KEY], row)
                if old is row:
                    continue
                if old[PARTITION] == row[PARTITION]:
                    rows[row[KEY]] = row
                    continue
            has_no_history = False
            add(row)

    def _add(self, row: RecordFields) -> bool:
        """Note a record. False: another partition has a newer one of its key, which stays the last."""
        key, last = row[KEY], row
        old = self._rows.get(key) or self._tombstones.get(key)
        if key in self._scattered or (old is not None and old[PARTITION] != row[PARTITION]):
            known = self._scattered.get(key) or ({old[PARTITION]: old} if old else {})
            self._scattered[key] = known = known | {row[PARTITION]: row}
            last = max(known.values(), key=lambda each: (each[TIMESTAMP], each[PARTITION]))
        self._tombstones.pop(key, None)
        if last[VALUE] is None:
            self._tombstones[key] = last
            self._rows.pop(key, None)
        else:
            self._rows[key] = last
        return last is row

    def forget_old_tombstones(self) -> None:
        if len(self._tombstones) > 2 * MAX_TOMBSTONES:
            self._tombstones = dict(islice(self._tombstones.items(), len(self._tombstones) - MAX_TOMBSTONES, None))

    def partitions_of(self, key: bytes) -> list[int]:
        """The partitions in which a key has records after its last tombstone. Empty if it is unknown or deleted."""
        if (last := self._rows.get(key)) is None:
            return []
        rows = self._scattered[key].values() if key in self._scattered else [last]
        return sorted(row[PARTITION] for row in rows if row[VALUE] is not None)

    def differences(self, other: LastRecords) -> list[bytes]:
        """The keys whose values may differ in other contents."""
        return [key for key in self._rows | other._rows if self._rows.get(key) != other._rows.get(key)]


class FailedFold(NamedTuple):
    """The state of a key from the first record on that could not be folded."""

    record: Message
    error: Exception


class FoldedStates(LastRecords):
    """A state for each key."""

    def __init__(
        self,
        topic_id: bytes,
        decode: DecodeValue,
        fold: Callable[[Any, Any], Any],
        report: Callable[[FailedFold], object],
    ) -> None:
        """`report` is called when a key first fails."""
        super().__init__(topic_id, decode)
        self._fold, self._report = fold, report
        self.stored = {}

    def value_of(self, stored: Any) -> Any:
        if type(stored) is FailedFold:
            raise undecodable(stored.record, f"the view could not fold it: {stored.error!r}") from stored.error
        return stored

    def apply(self, records: Iterable[Message]) -> None:
        states = self.stored
        for record in records:
            row: RecordFields = tuple(record)
            if not self._add(row) and self.is_loaded:  # a load has the best order that there is
                self.is_out_of_order = True
                return
            state = None if record.value is None else self._next_state(states.get(row[KEY]), record)
            if state is None:
                states.pop(row[KEY], None)
            else:
                states[row[KEY]] = state

    def _next_state(self, state: Any, record: Message) -> Any:
        if type(state) is FailedFold:
            return state
        try:
            return self._fold(state, self._decode(record))
        except Exception as error:
            self._report(failed := FailedFold(record, error))
            return failed

    def differences(self, other: LastRecords) -> list[bytes]:
        return list(self.stored | other.stored)  # states need not be comparable
