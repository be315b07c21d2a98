"""Generates decoders, as Python source: functions that read a memoryview and check every length before they use it.

Rules for the generated code:

1. A count is checked against the bytes left, and against a budget of elements per message, before anything is allocated
   (durability rule 9).
2. A length is checked before each slice, because a slice past the end would silently be too short.
   Reading a number past the end raises by itself.
3. Unknown tags are skipped. At most `MAX_TAGS` are accepted in one place.
"""

import struct
from collections.abc import Callable
from itertools import groupby
from typing import Any

from nebula.model import Buffer, DecodeError
from nebula.wire.schema_parser import Field
from nebula.wire.source import FunctionSource

MAX_STRING = 32_767
"""The maximum string size. Older versions cannot encode more, and the limit applies to all versions, as in Kafka."""
NUMBERS = {"int8": "b", "int16": "h", "int32": "i", "int64": "q", "bool": "?", "uint16": "H", "float64": "d"}
MAX_TAGS = 64
Budget = list[int]
"""The number of array elements that a message may still have, in a list so that nested arrays share it."""
Decode = Callable[[memoryview, int, Budget], tuple[Any, int]]


def struct_decoder(fields: list[Field], version: int, flexible: bool, name: str = "struct") -> Decode:
    """Generate a struct's decoder, which returns a dict of this version's fields. Absent tagged fields are omitted."""
    writer = _Decoder(version, flexible)
    writer.struct(fields, "result")
    return writer.finished(name)


class _Decoder:
    """Writes one decoder at one version."""

    def __init__(self, version: int, flexible: bool) -> None:
        self.version = version
        self.flexible = flexible
        self.source = FunctionSource("view, at, budget")
        self.source.names.update(read_uvarint=read_uvarint, short=_short, bad_length=_bad_length, too_many=_too_many)
        self.source.line("size = len(view)")

    def finished(self, name: str) -> Decode:
        self.source.line("return result, at")
        return self.source.compile(f"decode {name} v{self.version}")

    def struct(self, fields: list[Field], target: str) -> None:
        """Write the code that reads the fields into a new dict named `target`.
        Adjacent numbers are unpacked with one call."""
        present_fields = [f for f in fields if f.present(self.version)]
        values: dict[str, str] = {}
        for numeric, run in groupby((f for f in present_fields if f.tag is None), lambda f: f.type in NUMBERS):
            if numeric:
                self._numbers(list(run), values)
            else:
                for field in run:
                    values[field.name] = self.source.fresh()
                    self.value(field, values[field.name])
        self.source.line(f"{target} = {{{', '.join(f'{name!r}: {value}' for name, value in values.items())}}}")
        if self.flexible:
            self._tags([f for f in present_fields if f.tag is not None], target)

    def _numbers(self, run: list[Field], values: dict[str, str]) -> None:
        layout = struct.Struct(">" + "".join(NUMBERS[f.type] for f in run))
        for field in run:
            values[field.name] = self.source.fresh()
        unpack = self.source.constant(layout.unpack_from)
        self.source.line(f"{', '.join(values[f.name] for f in run)}, = {unpack}(view, at)")
        self.source.line(f"at += {layout.size}")

    def value(self, field: Field, target: str) -> None:
        """Write the code that reads one value other than a struct's plain number."""
        kind = field.type
        if kind == "uuid":
            self._slice("16", target, "bytes({})")
        elif kind == "string":
            self._sized(field, target, "str({}, 'utf-8')", wide=False)
        elif kind in ("records", "bytes"):
            self._sized(field, target, "{}", wide=True)
        elif kind == "{}":
            self._maybe_struct(field, target)
        elif kind.endswith("[]"):
            self._array(field, target)
        else:
            single: dict[str, str] = {}
            self._numbers([field], single)
            self.source.line(f"{target} = {single[field.name]}")

    def _slice(self, size: str, target: str, template: str) -> None:
        source, end = self.source, self.source.fresh()
        source.line(f"{end} = at + {size}")
        with source.block(f"if {end} > size"):
            source.line(f"short({size}, size - at)")
        source.line(f"{target} = {template.format(f'view[at:{end}]')}")
        source.line(f"at = {end}")

    def _length(self, wide: bool) -> str:
        """Write the code that reads a length or count (-1 for null), and return its variable.
        Only strings are not `wide`."""
        source, length = self.source, self.source.fresh()
        if self.flexible:
            source.line(f"{length} = view[at]")
            with source.block(f"if {length} < 128"):
                source.line("at += 1")
            # Two bytes are the length of a batch of some hundred bytes.
            # They are read in place, because a call costs more.
            with source.block("elif view[at + 1] < 128"):
                source.line(f"{length} += (view[at + 1] - 1) * 128")
                source.line("at += 2")
            with source.block("else"):
                source.line(f"{length}, at = read_uvarint(view, at)")
                if not wide:
                    with source.block(f"if {length} > {MAX_STRING + 1}"):
                        source.line(f"bad_length('a string', {length} - 1)")
            source.line(f"{length} -= 1")
        else:
            shape = struct.Struct(">i" if wide else ">h")
            source.line(f"{length}, = {source.constant(shape.unpack_from)}(view, at)")
            source.line(f"at += {shape.size}")
        return length

    def _null(self, field: Field, length: str, target: str) -> None:
        if field.may_be_null(self.version):
            with self.source.block(f"if {length} != -1"):
                self.source.line(f"bad_length({field.name!r}, {length})")
            self.source.line(f"{target} = None")
        else:
            self.source.line(f"bad_length({field.name!r}, {length})")

    def _sized(self, field: Field, target: str, template: str, wide: bool) -> None:
        length = self._length(wide)
        with self.source.block(f"if {length} < 0"):
            self._null(field, length, target)
        with self.source.block("else"):
            self._slice(length, target, template)

    def _maybe_struct(self, field: Field, target: str) -> None:
        """Write the code that reads a struct.
        If it may be null, a byte precedes it: -1 for null (Kafka's message format)."""
        if not field.may_be_null(self.version):
            self.struct(field.fields, target)
            return
        marker: dict[str, str] = {}
        self._numbers([Field(field.name, "int8")], marker)
        with self.source.block(f"if {marker[field.name]} < 0"):
            self.source.line(f"{target} = None")
        with self.source.block("else"):
            self.struct(field.fields, target)

    def _array(self, field: Field, target: str) -> None:
        source, count = self.source, self._length(True)
        with source.block(f"if {count} < 0"):
            self._null(field, count, target)
        with source.block("else"):
            source.line(f"budget[0] -= {count}")
            with source.block(f"if {count} > size - at or budget[0] < 0"):
                source.line(f"too_many({field.name!r}, {count}, size - at)")
            source.line(f"{target} = []")
            with source.block(f"for _ in range({count})"):
                item = source.fresh()
                inner = Field(field.name, field.type[:-2] or "{}", fields=field.fields)
                self.value(inner, item)
                source.line(f"{target}.append({item})")

    def _tags(self, tagged: list[Field], target: str) -> None:
        """Write the code that reads tagged fields. Nearly always there are none, and that costs one comparison."""
        known = {}
        for field in tagged:
            reader = _Decoder(self.version, True)
            reader.value(Field(field.name, field.type, nullable=field.nullable, fields=field.fields), "result")
            known[field.tag] = (field.name, reader.finished(field.name))
        with self.source.block("if view[at]"):
            tags = self.source.constant(known)
            self.source.names["read_tags"] = _read_tags
            self.source.line(f"at = read_tags(view, at, {tags}, {target}, budget)")
        with self.source.block("else"):
            self.source.line("at += 1")


def _read_tags(
    view: memoryview, at: int, known: dict[int, tuple[str, Decode]], body: dict[str, Any], budget: Budget
) -> int:
    count, at = read_uvarint(view, at)
    if count > MAX_TAGS:
        raise DecodeError(f"{count} tagged fields")
    for _ in range(count):
        tag, at = read_uvarint(view, at)
        size, at = read_uvarint(view, at)
        if size > len(view) - at:
            _short(size, len(view) - at)
        if tag in known:
            name, read = known[tag]
            body[name], _ = read(view[at : at + size], 0, budget)
        at += size
    return at


def _short(length: int, remaining: int) -> None:
    raise DecodeError(f"a length of {length} bytes where {remaining} are left")


def _bad_length(name: str, length: int) -> None:
    raise DecodeError(f"{name} cannot have length {length}")


def _too_many(name: str, count: int, remaining: int) -> None:
    raise DecodeError(f"{count} elements of {name} are too many, with {remaining} bytes left")


def read_uvarint(view: Buffer, at: int) -> tuple[int, int]:
    """Return the value and the index after it.

    :raises DecodeError: it is wider than 32 bits.
    :raises IndexError: it is truncated.
    """
    result = shift = 0
    while shift < 35:
        byte = view[at]
        at += 1
        result |= (byte & 0x7F) << shift
        if byte < 0x80:
            return result, at
        shift += 7
    raise DecodeError("a varint wider than 32 bits")
