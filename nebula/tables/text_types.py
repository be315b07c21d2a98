"""Gives a column of text the type of what it holds: numbers, dates, timestamps or times of day.

JSON has no decimals and no times, and every cell of a CSV file is text. As text, '9.5' is greater than '100.25'. So a
field is first read as text, and converted if all its cells have one form and the type loses no digit and no instant.
Empty text is then null. Arrow does the work, without Python code per cell.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from enum import StrEnum
from typing import NamedTuple, Self

import pyarrow as pa
import pyarrow.compute as pc

from nebula.tables.column_types import INT64, MAX_DECIMAL_DIGITS, NANOSECOND_YEARS, TEXT

FieldPath = tuple[str | None, ...]
"""The names that lead to a nested field. None stands for the items of a list."""


class TextForm(StrEnum):
    """The form that all cells of a column have."""

    EMPTY = "empty"
    NUMBER = "number"
    DATE = "date"
    """Dates, with or without a time."""
    TIME_OF_DAY = "time of day"
    OTHER = "other"


TIME_AND_ZONE = r"[T ][0-9]{2}:[0-9]{2}(:[0-9]{2}(\.[0-9]{1,9})?)?(Z|[+-][0-9]{2}(:?[0-9]{2})?)?"
PATTERNS = {
    # "007" and "+49" are codes that a number would change, and "12e34" may be a hash.
    TextForm.NUMBER: r"-?(0|[1-9][0-9]*)(\.[0-9]+([eE][+-]?[0-9]{1,3})?|[eE][+-][0-9]{1,3})?",
    TextForm.DATE: rf"[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}}({TIME_AND_ZONE})?",
    TextForm.TIME_OF_DAY: r"[0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]{1,6})?",
}
"""These patterns are valid for both `re` and RE2."""
DATE_LENGTH = len("2026-11-25")
NOT_A_STRING = r"^(true$|false$|\[|\{)"
"""Matches the JSON text of a value that would have given its field another type than text."""


class TextKind(NamedTuple):
    """A summary of a column's cells. The summary of two columns has the greater value of each field but `form`."""

    form: TextForm = TextForm.EMPTY
    whole_digits: int = 0
    scale: int = 0
    exceeds_int64: bool = False
    has_time: bool = False
    has_zone: bool = False
    lacks_zone: bool = False
    has_nanoseconds: bool = False
    is_far: bool = False
    """A year is outside `NANOSECOND_YEARS`."""
    is_declared: bool = False
    """A schema declares the form, so a cell of another form is invalid."""
    is_string: bool = False
    """A JSON Schema declares a string without a format. It does that for decimals too, which have a fraction."""

    may_be_number: bool = False
    """The schema allows a number in place of that string."""

    def __or__(self, other: Self) -> TextKind:
        forms = {self.form, other.form} - {TextForm.EMPTY} or {TextForm.EMPTY}
        if len(forms) > 1 or TextForm.OTHER in forms:
            return OTHER
        return TextKind._make([forms.pop(), *map(max, self[1:], other[1:], strict=True)])

    @property
    def exceeds_types(self) -> bool:
        """Whether no type holds all cells, although they have one form."""
        return self.whole_digits + self.scale > MAX_DECIMAL_DIGITS or (self.has_nanoseconds and self.is_far)

    @property
    def type(self) -> pa.DataType:
        if self.exceeds_types or (self.is_string and not (self.is_declared or self.scale or self.may_be_number)):
            return TEXT
        match self.form:
            case TextForm.NUMBER:
                return pa.decimal128(MAX_DECIMAL_DIGITS, self.scale) if self.scale or self.exceeds_int64 else INT64
            case TextForm.DATE if self.has_time:
                is_utc = self.has_zone or not self.lacks_zone
                return pa.timestamp("ns" if self.has_nanoseconds else "us", "UTC" if is_utc else None)
            case TextForm.DATE:
                return pa.date32()
            case TextForm.TIME_OF_DAY:
                return pa.time64("us")
        return TEXT


OTHER = TextKind(TextForm.OTHER)


def text_kind(column: pa.Array) -> TextKind:
    """Summarize a column of text."""
    cells = column.filter(pc.not_equal(column, ""))
    if not len(cells):
        return TextKind()
    first = cells[0].as_py()
    form = next((form for form, pattern in PATTERNS.items() if re.fullmatch(pattern, first)), None)
    if form is None or _has_form(cells, form).false_count:
        return OTHER
    if form is TextForm.NUMBER:
        return _number_kind(cells)
    try:  # the patterns allow February 30 and 25:00
        if form is TextForm.DATE:
            return _date_kind(cells)
        _parsed(cells, pa.time64("us"))
    except pa.ArrowInvalid:
        return OTHER
    return TextKind(form)


def _has_form(cells: pa.Array, form: TextForm) -> pa.Array:
    return pc.match_substring_regex(cells, f"^(?:{PATTERNS[form]})$")


def _number_kind(cells: pa.Array) -> TextKind:
    has_exponent = pc.match_substring(pc.ascii_lower(cells), "e")
    plain = pc.ascii_ltrim(cells.filter(pc.invert(has_exponent)), "-0")
    lengths, points = pc.binary_length(plain), pc.find_substring(plain, ".")
    points = pc.if_else(pc.less(points, 0), lengths, points)
    whole_digits = pc.max(points).as_py() or 0
    scale = max((pc.max(pc.subtract(lengths, points)).as_py() or 0) - 1, 0)
    for number in map(Decimal, cells.filter(has_exponent).to_pylist()):
        whole_digits, scale = max(whole_digits, number.adjusted() + 1), max(scale, -int(number.as_tuple().exponent))
    kind = TextKind(TextForm.NUMBER, whole_digits, scale, exceeds_int64=True)
    if not scale:
        with suppress(pa.ArrowInvalid):
            cells.cast(INT64)
            return kind._replace(exceeds_int64=False)
    return kind


def _date_kind(cells: pa.Array) -> TextKind:
    first, last = (int(each[:4]) for each in pc.min_max(cells).as_py().values())
    has_zone = _has_zone(cells)
    kind = TextKind(
        TextForm.DATE if first else TextForm.OTHER,  # Python has no year 0
        has_time=pc.max(pc.binary_length(cells)).as_py() > DATE_LENGTH,
        has_zone=has_zone.true_count > 0,
        lacks_zone=has_zone.false_count > 0,
        has_nanoseconds=pc.match_substring_regex(cells, r"\.[0-9]{7}").true_count > 0,
        is_far=first not in NANOSECOND_YEARS or last not in NANOSECOND_YEARS,
    )
    if not kind.exceeds_types:
        _parsed(cells, kind.type)
    return kind


def _has_zone(cells: pa.Array) -> pa.Array:
    return pc.match_substring_regex(cells, r"^.{16}[^Z+-]*[Z+-]")


def _parsed(column: pa.Array, wanted: pa.DataType) -> pa.Array:
    """Cells of one form as their type."""
    if wanted == TEXT:
        return column
    if (is_empty := pc.equal(column, "")).true_count:
        column = pc.if_else(is_empty, None, column)
    if pa.types.is_time(wanted):
        return pc.binary_join_element_wise("1970-01-01", column, "T").cast(pa.timestamp("us")).cast(wanted)
    if pa.types.is_timestamp(wanted) and wanted.tz and (has_zone := _has_zone(column)).false_count:
        in_utc = pc.if_else(has_zone, None, column).cast(pa.timestamp(wanted.unit)).cast(wanted)
        return pc.coalesce(pc.if_else(has_zone, column, None).cast(wanted), in_utc)
    return column.cast(wanted)


class TextTypes:
    """The types of the text in a table's fields, also inside objects and lists."""

    def __init__(self) -> None:
        self.kinds: dict[FieldPath, TextKind] = {}
        self._had_other_type: set[FieldPath] = set()
        self._became_text: set[FieldPath] = set()

    def add(self, path: FieldPath, kind: TextKind) -> None:
        """Widen a field's type to hold cells of this kind too."""
        known = self.kinds.get(path, TextKind())
        if not known.is_declared or kind.is_declared or kind.form is known.form:
            self.kinds[path] = known | kind

    def widen(self, column: pa.Array, path: FieldPath) -> None:
        """Widen the types to hold a column."""
        if column.type != TEXT:
            self._had_other_type.add(path)
            for step, child in _children(column):
                self.widen(child, (*path, step))
        elif (known := self.kinds.get(path, TextKind())) != OTHER:
            if known.is_declared:  # an invalid cell must not hide what the valid ones need
                column = column.filter(_has_form(column, known.form))
            self.add(path, text_kind(column))
            if path in self._had_other_type:
                self._became_text.add(path)

    @property
    def has_missed_cells(self) -> bool:
        """Whether a field became text after `widen` had seen some of its cells as numbers or other values."""
        return any(self.kinds[path] != OTHER for path in self._became_text)

    def type_of(self, read_as: pa.DataType, path: FieldPath) -> pa.DataType:
        """The type that `converted` gives a column."""
        if pa.types.is_struct(read_as):
            return pa.struct({each.name: self.type_of(each.type, (*path, each.name)) for each in read_as})
        if pa.types.is_list(read_as):
            return pa.list_(self.type_of(read_as.value_type, (*path, None)))
        return self.kinds.get(path, OTHER).type if read_as == TEXT else read_as

    def is_final(self, read_as: pa.DataType, path: FieldPath) -> bool:
        """Whether a column has no text to convert or to check."""
        if pa.types.is_struct(read_as):
            return all(self.is_final(each.type, (*path, each.name)) for each in read_as)
        if pa.types.is_list(read_as):
            return self.is_final(read_as.value_type, (*path, None))
        return read_as != TEXT or self.kinds.get(path) == OTHER

    def converted(self, column: pa.Array, path: FieldPath, invalid: dict[int, str], finds_all: bool) -> pa.Array:
        """A column with its text converted. A cell that needs another type becomes null, and `invalid` gets its row.

        :param finds_all: otherwise the cells after the first such one become null too.
        """
        if self.is_final(column.type, path):
            return column
        if pa.types.is_struct(column.type):
            children = [self.converted(child, (*path, name), invalid, finds_all) for name, child in _children(column)]
            return pa.StructArray.from_arrays(children, column.type.names, mask=column.is_null())
        if pa.types.is_list(column.type):
            invalid_items: dict[int, str] = {}
            items = self.converted(column.flatten(), (*path, None), invalid_items, finds_all)
            rows = pc.list_parent_indices(column)
            invalid.update({rows[at].as_py(): why for at, why in invalid_items.items()})
            ends = pc.cumulative_sum(pc.list_value_length(column).fill_null(0))
            offsets = pa.concat_arrays([pa.array([0], ends.type), ends])
            return pa.ListArray.from_arrays(offsets, items, mask=column.is_null())
        kind = self.kinds.get(path, TextKind())
        origin = "its schema" if kind.is_declared else "the records that were sampled"
        parts, pending, at = [], [column], 0
        while pending:  # halve the cells until those that would change the type are found
            cells = pending.pop()
            if _fits(cells, kind):
                parts.append(_parsed(cells, kind.type))
            elif len(cells) > 1:
                pending += cells[len(cells) // 2 :], cells[: len(cells) // 2]
                continue
            else:
                shown = f"its field {field_name(path)!r} is {cells[0].as_py()[:40]!r}"
                invalid.setdefault(at, f"{shown}, but has the type {kind.type} in {origin}")
                parts.append(pa.nulls(1 if finds_all else len(column) - at, kind.type))
                pending = pending if finds_all else []
            at += len(cells)
        return pa.concat_arrays(parts)

    def notices(self) -> Iterator[str]:
        for path, kind in self.kinds.items():
            if kind.type == TEXT and (kind.exceeds_types or kind.form is TextForm.NUMBER):
                cause = "no type holds all its digits" if kind.exceeds_types else "its schema declares a string"
                yield (
                    f"the field {field_name(path)!r} sorts as text, because {cause}; "
                    "to compare its values, specify its type or cast it"
                )


def field_name(path: FieldPath) -> str:
    return ".".join(step for step in path if step is not None)


def _children(column: pa.Array) -> Iterator[tuple[str | None, pa.Array]]:
    if pa.types.is_struct(column.type):
        yield from zip(column.type.names, column.flatten(), strict=True)
    elif pa.types.is_list(column.type):
        yield None, column.flatten()


def _fits(cells: pa.Array, kind: TextKind) -> bool:
    """Whether a column would have the same type if it had had these cells too."""
    if kind == TextKind() and pc.match_substring_regex(cells, NOT_A_STRING).true_count:
        return False
    return bool((kind | text_kind(cells)).type == kind.type)
