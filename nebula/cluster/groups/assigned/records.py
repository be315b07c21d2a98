"""The records of a group with server-side assignment, and the changes that are not written yet."""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, NamedTuple

from nebula.cluster.groups.group_error import GroupError, OnSaved
from nebula.wire.log_records import LogRecords


class RecordKinds(NamedTuple):
    """The numbers of the records that every such group has."""

    group: int
    """The group's epoch."""
    member: int
    """The record type of a member's metadata."""
    target: int
    """The record type of the assignment epoch."""
    member_target: int
    current: int
    """The record type of a member's current assignment."""

    @property
    def of_member(self) -> tuple[int, int, int]:
        """The kinds of records that each member has."""
        return self.member, self.member_target, self.current


class RecordName(NamedTuple):
    """One record of a group."""

    kind: int
    detail: str = ""
    """The member's id, or the pattern; empty if the group has only one such record."""


_KEYS = """
request 0 AssignedGroupKey 99
  group string
request 1 AssignedDetailKey 99
  group string
  detail string
"""


class RecordFormats:
    """The records of groups whose coordinator assigns, in ``__consumer_offsets``, as Kafka has them.

    A key begins with the number of its kind. Then come the group's name and, where a kind has one record for each
    member or pattern, the member's id or the pattern. Values have version 0. A record without a value deletes its key.
    """

    def __init__(self, values: str, detailed: Collection[int]) -> None:
        """Compile the formats.

        :param values: the schema of each kind's value, in the notation of responses.
        :param detailed: the kinds whose keys have a detail.
        """
        self._records = LogRecords("__consumer_offsets", _KEYS + values)
        self._detailed = frozenset(detailed)

    def encode_key(self, group: str, name: RecordName) -> bytes:
        form = ("request", int(name.kind in self._detailed))
        return self._records.pack(form, name.kind, {"group": group, "detail": name.detail})

    def decode_key(self, data: bytes) -> tuple[str, RecordName] | None:
        """Decode a key into the group and record name; None for other kinds of key.

        :raises DecodeError: it is corrupt.
        """
        kind = self._records.version(data)
        if ("response", kind) not in self._records.forms:
            return None
        body = self._records.unpack({kind: ("request", int(kind in self._detailed))}, data)
        return body["group"], RecordName(kind, body.get("detail", ""))

    def encode_value(self, kind: int, body: dict[str, Any]) -> bytes:
        return self._records.pack(("response", kind), 0, body)

    def decode_value(self, kind: int, data: bytes) -> dict[str, Any]:
        """Decode a record's value. :raises DecodeError: it is corrupt, or has an unknown version."""
        return self._records.unpack({0: ("response", kind)}, data)


JournalRow = tuple[bytes, bytes | None]
"""Key and value; None deletes the key."""


class Journal:
    """A group's unwritten changes, and the responses that wait for them to be committed.

    Only the names of changed records are tracked; their content is built when they are written.
    """

    def __init__(
        self, encode: Callable[[RecordName], JournalRow], save: Callable[[Sequence[JournalRow], OnSaved], None]
    ) -> None:
        self._encode = encode
        self._save = save
        self._changed: dict[RecordName, None] = {}
        self._callbacks: dict[int, list[OnSaved]] = {}
        """The callbacks waiting for each written but uncommitted batch, in order."""
        self._sent: dict[int, list[RecordName]] = {}
        """The records in each uncommitted batch."""
        self._serial = 0

    @property
    def unsaved(self) -> set[RecordName]:
        """The records whose changes or deletions are not committed yet."""
        return {*self._changed, *(name for names in self._sent.values() for name in names)}

    def note(self, *names: RecordName) -> None:
        """Mark these records as needing to be rewritten."""
        self._changed.update(dict.fromkeys(names))

    def write(self, then: OnSaved) -> None:
        """Write what has changed as one batch. `then` is called when this and all that was written before is committed.

        If it could not be written, it is written with the next batch.
        """
        if self._changed:
            self._write(then)
        elif self._callbacks:
            self._callbacks[next(reversed(self._callbacks))].append(then)
        else:
            then(None)

    def _write(self, then: OnSaved) -> None:
        names, self._changed = list(self._changed), {}
        self._serial += 1
        serial = self._serial
        self._callbacks[serial], self._sent[serial] = [then], names

        def stored(failed: GroupError | None) -> None:
            del self._sent[serial]
            if failed is not None:
                self._mark_changed_again(names)
            for reply in self._callbacks.pop(serial):
                reply(failed)

        self._save([self._encode(name) for name in names], stored)

    def _mark_changed_again(self, names: Iterable[RecordName]) -> None:
        self._changed = dict.fromkeys([*names, *self._changed])
