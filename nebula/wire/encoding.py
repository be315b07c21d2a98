"""Generates encoders, as Python source: functions that turn a dict into chunks. Record bytes are not copied.

In a dict, None for a number stands for its default.
None for a string, array or struct stands for null if the field may be null, and for an empty one otherwise.
"""

import struct
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Any, NamedTuple

from nebula.model import Buffer
from nebula.wire.decoding import NUMBERS
from nebula.wire.schema_parser import NEVER, Field
from nebula.wire.source import FunctionSource

NO_ID = bytes(16)
MAX_CACHED_LENGTH = 4096
NULL_STRUCT, PRESENT, NO_TAGS = b"\xff", b"\x01", b"\x00"
Encode = Callable[[list[Buffer], Any], None]


def struct_encoder(fields: list[Field], version: int, flexible: bool, name: str = "struct") -> Encode:
    """The encoder of a struct that is given as a dict."""
    writer = _Encoder(version, flexible, fields)
    writer.struct(fields, "body")
    return writer.source.compile(f"encode {name} v{version}")


class Encoded(NamedTuple):
    """Array elements that are already encoded. They can replace the list in a top-level field of a message."""

    number: int
    data: list[Buffer]


class _Encoder:
    """Writes one encoder at one version."""

    def __init__(self, version: int, flexible: bool, outermost: Sequence[Field] = ()) -> None:
        self.version = version
        self._outermost = {id(field) for field in outermost}
        """Fields whose value may be `Encoded`.
        Only arrays of the message itself are checked for it, not nested ones."""
        self.flexible = flexible
        self.source = FunctionSource("out, body")
        self.source.names.update(compact=COMPACT, filled=_with_defaults, put_bytes=_put_bytes, sized=_with_size)
        self.source.names["pack_error"] = struct.error
        self.source.line("put = out.append")

    def struct(self, fields: list[Field], body: str) -> None:
        """Write the code that encodes the fields of the dict named `body`."""
        source, get = self.source, self.source.fresh()
        source.line(f"{get} = {body}.get")
        present_fields = [f for f in fields if f.present(self.version)]
        for numeric, run in groupby((f for f in present_fields if f.tag is None), lambda f: f.type in NUMBERS):
            if numeric:
                self._numbers(list(run), get)
            else:
                for field in run:
                    value = source.fresh()
                    source.line(f"{value} = {get}({field.name!r})")
                    self.value(field, value)
        if self.flexible:
            self._tags([f for f in present_fields if f.tag is not None], get)

    def _numbers(self, run: list[Field], get: str) -> None:
        """Pack adjacent numbers with one call. Packing None raises, and only then the defaults are filled in."""
        source = self.source
        pack = source.constant(struct.Struct(">" + "".join(NUMBERS[f.type] for f in run)).pack)
        values = ", ".join(f"{get}({f.name!r}, {f.default})" for f in run)
        defaults = source.constant(tuple(f.default for f in run))
        with source.block("try"):
            source.line(f"put({pack}({values}))")
        with source.block("except pack_error"):
            source.line(f"put({pack}(*filled(({values},), {defaults})))")

    def value(self, field: Field, value: str) -> None:
        """Write the code that encodes one value other than a struct's plain number."""
        source, kind = self.source, field.type
        if kind == "uuid":
            source.line(f"put({value} or {NO_ID!r})")
        elif kind == "string":
            self._string(field, value)
        elif kind in ("records", "bytes"):
            source.line(f"put_bytes(out, {value}, {self._null(field, wide=True)}, {self.flexible})")
        elif kind == "{}":
            self._maybe_struct(field, value)
        elif kind.endswith("[]"):
            self._array(field, value)
        else:
            pack = source.constant(struct.Struct(">" + NUMBERS[kind]).pack)
            source.line(f"put({pack}({value}))")

    def _null(self, field: Field, wide: bool) -> str:
        """The bytes that stand for None: null, or an empty value if the field may not be null."""
        size = -1 if field.may_be_null(self.version) else 0
        return repr(COMPACT[size] if self.flexible else struct.pack(">i" if wide else ">h", size))

    def _put_length(self, size: str, wide: bool) -> None:
        if self.flexible:
            self.source.line(f"put(compact[{size}])")
        else:
            pack = self.source.constant(struct.Struct(">i" if wide else ">h").pack)
            self.source.line(f"put({pack}({size}))")

    def _string(self, field: Field, value: str) -> None:
        source = self.source
        with source.block(f"if {value} is None"):
            source.line(f"put({self._null(field, wide=False)})")
        with source.block("else"):
            source.line(f"{value} = {value}.encode()")
            self._put_length(f"len({value})", wide=False)
            source.line(f"put({value})")

    def _maybe_struct(self, field: Field, value: str) -> None:
        if not field.may_be_null(self.version):
            self.struct(field.fields, f"({value} or {{}})")
            return
        with self.source.block(f"if {value} is None"):
            self.source.line(f"put({NULL_STRUCT!r})")
        with self.source.block("else"):
            self.source.line(f"put({PRESENT!r})")
            self.struct(field.fields, value)

    def _array(self, field: Field, value: str) -> None:
        source, item = self.source, self.source.fresh()
        with source.block(f"if {value} is None"):
            source.line(f"put({self._null(field, wide=True)})")
        if id(field) in self._outermost:
            self.source.names["Encoded"] = Encoded
            with source.block(f"elif {value}.__class__ is Encoded"):
                self._put_length(f"{value}.number", wide=True)
                source.line(f"out.extend({value}.data)")
        with source.block("else"):
            self._put_length(f"len({value})", wide=True)
            with source.block(f"for {item} in {value}"):
                self.value(Field(field.name, field.type[:-2] or "{}", fields=field.fields), item)

    def _tags(self, tagged: list[Field], get: str) -> None:
        """Write the code for tagged fields. They are rare, so an absent one costs only a look-up in the dict."""
        source = self.source
        source.line(f"put({NO_TAGS!r})")
        if not tagged:
            return
        # This generates `if not a is b is None`, which is true if any tagged field has a value.
        with source.block("if not " + " is ".join([*(f"{get}({field.name!r})" for field in tagged), "None"])):
            source.line("first_tag = len(out)")
            for field in sorted(tagged, key=lambda f: f.tag or 0):
                source.line(f"value = {get}({field.name!r})")
                with source.block(f"if value is not None and value != {source.constant(_default(field))}"):
                    source.line(f"put({self._tagged_value(field)})")
            source.line("out[first_tag - 1] = compact[len(out) - first_tag - 1]")  # the number of tags, as a varint

    def _tagged_value(self, field: Field) -> str:
        """The expression for one chunk with a field's tag, its size, and the variable `value`."""
        tag = uvarint(field.tag or 0)
        if field.type in NUMBERS:
            shape = struct.Struct(">" + NUMBERS[field.type])
            return f"{tag + uvarint(shape.size)!r} + {self.source.constant(shape.pack)}(value)"
        writer = _Encoder(self.version, True)
        writer.value(Field(field.name, field.type, nullable=field.nullable, fields=field.fields), "body")
        return f"{tag!r} + sized({self.source.constant(writer.source.compile(f'encode {field.name}'))}, value)"


def _with_defaults(values: Sequence[Any], defaults: Sequence[int]) -> list[Any]:
    return [default if value is None else value for value, default in zip(values, defaults, strict=True)]


def _put_bytes(out: list[Buffer], value: Any, null: bytes, flexible: bool) -> None:
    """Append bytes, or a list of chunks that together are one value. Nothing is copied."""
    if value is None:
        out.append(null)
    elif isinstance(value, list):
        size = sum(map(len, value))
        out.append(COMPACT[size] if flexible else struct.pack(">i", size))
        out.extend(value)
    else:
        out.append(COMPACT[len(value)] if flexible else struct.pack(">i", len(value)))
        out.append(value)


def _default(field: Field) -> Any:
    """The value of a tagged field that is not sent."""
    if field.type in NUMBERS:
        return field.default
    if field.type == "{}":
        return {inner.name: _default(inner) for inner in field.fields}
    if field.nullable != NEVER:
        return None
    return [] if field.type.endswith("[]") else {"uuid": NO_ID, "string": ""}.get(field.type, b"")


def _with_size(encode: Encode, value: Any) -> bytes:
    """An encoded value after its size."""
    chunks: list[Buffer] = []
    encode(chunks, value)
    raw = b"".join(chunks)
    return uvarint(len(raw)) + raw


def uvarint(number: int) -> bytes:
    """`number` as an unsigned varint."""
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


class CompactLengths(dict[int, bytes]):
    """A cache of encoded compact lengths. Nearly all are short, and those are encoded only once."""

    def __missing__(self, size: int) -> bytes:
        encoded = uvarint(size + 1)
        if size < MAX_CACHED_LENGTH:
            self[size] = encoded
        return encoded


COMPACT = CompactLengths()
