"""Labels the waiting retries in an index, so that they are counted and found without reading the log.

A *label* is a part of a schedule's entry, and takes no further memory. It has the number of the retry's *kind*, which
is a topic and an error pattern, and the lowest bits of its job's offset. The label 0 stands for an unknown kind.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from nebula.broker.schedules.types import RetryCount
from nebula.model import MAX_TOPIC_NAME, Buffer
from nebula.records.columns import RecordColumns
from nebula.records.job_selection import STATUS_CODE, JobSelection, error_pattern, first_line, matches_pattern
from nebula.records.record import read_records
from nebula.records.retries import ERROR, HEADERS, OFFSET, TOPIC

KIND_BITS, JOB_BITS = 8, 16
LABEL_BITS = KIND_BITS + JOB_BITS
KIND_MASK, JOB_MASK = (1 << KIND_BITS) - 1, (1 << JOB_BITS) - 1
MAX_PATTERNS = 200
"""The number of kinds from which a new error is counted by its type. Errors can quote anything."""
MAX_CACHED_PATTERNS = 500
MAX_ERROR_BYTES = 800
ZEROED_DIGITS = bytes.maketrans(b"123456789", b"000000000")
_STATUS_CODE = re.compile(STATUS_CODE.encode())

RetryFields = tuple[bytes, bytes, bytes]
"""The topic, the offset and the error in the headers of a retry."""


@dataclass(slots=True)
class RetryKind:
    topic: bytes
    pattern: str
    is_exact: bool
    """False if the pattern is only the type of the errors."""
    retries: int = 0
    newest_error: bytes = b""


class RetryLabels:
    """The kinds of the pending retries of one schedule topic."""

    def __init__(self) -> None:
        self._kinds: dict[int, RetryKind] = {}
        self._numbers: dict[tuple[bytes, str, bool], int] = {}
        self._free = list(range(KIND_MASK, 0, -1))
        self._patterns: dict[bytes, str] = {}
        """The patterns of recent errors, by their text with zeroed digits, followed by their status codes."""
        self._status_codes: dict[bytes, list[slice]] = {}
        """The positions of the status codes in each such text."""

    def acquire(self, topic: bytes, offset: bytes, error: bytes) -> int:
        """Count a new retry, and return its label."""
        if not offset.isdigit() or len(offset) > 19 or len(topic) > MAX_TOPIC_NAME:
            return 0
        error = error[:MAX_ERROR_BYTES]
        if (codes := self._status_codes.get(key := error.translate(ZEROED_DIGITS))) is None:
            codes = self._status_codes[key] = [slice(*found.span(1)) for found in _STATUS_CODE.finditer(key)]
        for code in codes:
            key += error[code]
        if (pattern := self._patterns.get(key)) is None:
            if len(self._patterns) >= MAX_CACHED_PATTERNS:
                self._patterns.clear()
                self._status_codes.clear()
            pattern = self._patterns[key] = error_pattern(error.decode(errors="replace"))
        if not (number := self._numbers.get((topic, pattern, True)) or self._new_kind(topic, pattern)):
            return 0
        kind = self._kinds[number]
        kind.retries += 1
        kind.newest_error = error
        return (int(offset) & JOB_MASK) << KIND_BITS | number

    def _new_kind(self, topic: bytes, pattern: str) -> int:
        key = (topic, pattern, True) if len(self._kinds) < MAX_PATTERNS else (topic, pattern.partition(":")[0], False)
        if key not in self._numbers and self._free:
            self._numbers[key] = number = self._free.pop()
            self._kinds[number] = RetryKind(*key)
        return self._numbers.get(key, 0)

    def release(self, label: int) -> None:
        """Stop counting a retry whose label is not 0."""
        kind = self._kinds[number := label & KIND_MASK]
        kind.retries -= 1
        if not kind.retries:
            del self._kinds[number], self._numbers[kind.topic, kind.pattern, kind.is_exact]
            self._free.append(number)

    def counts(self, pending: int) -> list[RetryCount]:
        """The retries by kind. The rest of the `pending` schedules have a row without a topic."""
        rows = [
            RetryCount(_text(each.topic), each.pattern, each.retries, first_line(_text(each.newest_error)))
            for each in self._kinds.values()
        ]
        unknown = pending - sum(row.retries for row in rows)
        return [*rows, RetryCount("", "", unknown, "")] if unknown else rows

    def count(self, selection: JobSelection, pending: int) -> int | None:
        """The number of selected retries; None if only their records can tell."""
        kinds = self._kinds.values()
        verdicts = [_is_selected(each, selection.error) for each in kinds]
        if selection.ranges is not None or selection.key is not None:
            return None
        if None in verdicts or pending != sum(each.retries for each in kinds):
            return None
        return sum(each.retries for each, verdict in zip(kinds, verdicts, strict=True) if verdict)

    def filter(self, selection: JobSelection) -> Callable[[int], bool]:
        """A test that the label of each selected retry passes, among those that are pending now."""
        if (ids := selection.ids) is not None:
            offsets = {each.offset & JOB_MASK for each in ids}
            return lambda label: not label or label >> KIND_BITS in offsets
        others = {number for number, each in self._kinds.items() if _is_selected(each, selection.error) is False}
        return lambda label: label & KIND_MASK not in others


def _is_selected(kind: RetryKind, wanted: str | None) -> bool | None:
    """Whether the retries of a kind match an error filter; None if some may."""
    if wanted is None:
        return True
    return matches_pattern(wanted, kind.pattern) if kind.is_exact else None


def _text(data: bytes) -> str:
    return data.decode(errors="replace")


def retry_fields(batch: Buffer) -> Iterator[RetryFields | None]:
    """The fields of each record of an uncompressed batch; None for one that is no retry."""
    if (columns := RecordColumns.of(batch)) is not None:
        yield from retry_fields_in(columns)
        return
    for record in read_records(batch):
        found = {name: content or b"" for name, content in record.headers}
        yield (found[TOPIC], found[OFFSET], found[ERROR]) if found.keys() >= set(HEADERS) else None


def retry_fields_in(columns: RecordColumns) -> Iterator[RetryFields | None]:
    """Like `retry_fields`. A new leader runs this loop for its whole log, so it relies on the order of the headers."""
    names, name_ends = columns.header_names.data, columns.header_names.ends.tolist()
    contents, ends = columns.header_values.data, columns.header_values.ends.tolist()
    header_ends, wanted, count = columns.header_ends.tolist(), "".join(HEADERS).encode(), len(HEADERS)
    offset, error = HEADERS.index(OFFSET), HEADERS.index(ERROR)
    for row in range(len(columns.offsets)):
        at, first = header_ends[row + 1] - count - 1, header_ends[row]
        while at >= first and names[name_ends[at] : name_ends[at + count]] != wanted:
            at -= 1
        if at < first:
            yield None
        else:
            yield (
                contents[ends[at] : ends[at + 1]],
                contents[ends[at + offset] : ends[at + offset + 1]],
                contents[ends[at + error] : ends[at + error + 1]],
            )
