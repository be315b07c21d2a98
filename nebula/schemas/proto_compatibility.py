"""Confluent's rules for whether one Protobuf schema can read the data of another.

Nebula also refuses these changes, because old records could fail: a packed `repeated` number becomes a single one; a
field becomes `required`; a group changes incompatibly. Both allow `bytes` to become a `string`, and an integer to
become narrower.
"""

from collections.abc import Iterator
from typing import Any

from nebula.schemas.comparison import Incompatibility
from nebula.schemas.proto_descriptors import (
    NOT_PACKABLE,
    F,
    ProtoSymbol,
    is_map_entry,
    label_of,
    oneof_index,
    scope_of,
)
from nebula.schemas.proto_imports import (
    OWN_FILE,
)

INTERCHANGEABLE_TYPES = (
    {F.TYPE_INT32, F.TYPE_INT64, F.TYPE_UINT32, F.TYPE_UINT64, F.TYPE_BOOL, F.TYPE_ENUM},
    {F.TYPE_SINT32, F.TYPE_SINT64}, {F.TYPE_STRING, F.TYPE_BYTES}, {F.TYPE_FIXED32, F.TYPE_SFIXED32},
    {F.TYPE_FIXED64, F.TYPE_SFIXED64},
)  # fmt: skip
"""The sets of scalar types that have compatible encodings."""


class ProtoComparison:
    """Compares the descriptors of a writer's and a reader's file.
    Fields are paired by their numbers, and messages by their names."""

    def __init__(self, written: dict[str, ProtoSymbol], read: dict[str, ProtoSymbol]) -> None:
        self._written = written
        self._read = read
        self._seen: set[tuple[str, str]] = set()

    def files(self, writer: Any, reader: Any) -> Iterator[Incompatibility]:
        return self._compare_nested(writer.message_type, scope_of(writer.package), scope_of(reader.package), "#")

    def _compare_nested(self, messages: Any, old_scope: str, new_scope: str, path: str) -> Iterator[Incompatibility]:
        for name in (each.name for each in messages if not each.options.map_entry):
            reader = self._read.get(f"{new_scope}.{name}")
            writer = self._written[f"{old_scope}.{name}"]
            if (
                reader is None
                or reader.kind != "message"
                or (writer.file.name == OWN_FILE and reader.file.name != OWN_FILE)
            ):
                yield "MESSAGE_REMOVED", f"{path}/{name}"
            else:
                yield from self._compare_messages(writer, reader, f"{path}/{name}")

    def _compare_messages(self, writer: ProtoSymbol, reader: ProtoSymbol, path: str) -> Iterator[Incompatibility]:
        if (writer.name, reader.name) in self._seen:
            return
        self._seen.add((writer.name, reader.name))
        old = {each.number: each for each in writer.proto.field}
        new = {each.number: each for each in reader.proto.field}
        for number in sorted({*old, *new}):
            if number in old and number in new:
                yield from self._compare_fields(old[number], new[number], writer.file, reader.file, f"{path}/{number}")
            elif (old if number in old else new)[number].label == F.LABEL_REQUIRED:
                yield f"REQUIRED_FIELD_{'REMOVED' if number in old else 'ADDED'}", f"{path}/{number}"
        yield from _compare_oneofs(writer.proto, reader.proto, path)
        yield from self._compare_nested(writer.proto.nested_type, writer.name, reader.name, path)

    def _compare_fields(
        self, writer: Any, reader: Any, old_file: Any, new_file: Any, path: str
    ) -> Iterator[Incompatibility]:
        old, new = self._written.get(writer.type_name), self._read.get(reader.type_name)
        kind = _field_kind(writer, old)
        if kind != _field_kind(reader, new):
            yield "FIELD_KIND_CHANGED", path
        elif kind == "scalar":
            if writer.type != reader.type and not any(
                {writer.type, reader.type} <= each for each in INTERCHANGEABLE_TYPES
            ):
                yield "FIELD_SCALAR_KIND_CHANGED", path
            elif writer.type not in NOT_PACKABLE and _label_matters(writer, old_file, label_of(reader, new_file)):
                yield "FIELD_NUMERIC_LABEL_CHANGED", path
        elif old is None or new is None:
            if writer.type_name != reader.type_name:
                yield "FIELD_NAMED_TYPE_CHANGED", path
        elif kind == "map":
            for written, read in zip(old.proto.field, new.proto.field, strict=True):
                yield from self._compare_fields(written, read, old_file, old_file, path)
        elif old.name.removeprefix(scope_of(old.file.package)) != new.name.removeprefix(scope_of(new.file.package)):
            yield "FIELD_NAMED_TYPE_CHANGED", path
        elif not old.file.name == new.file.name == OWN_FILE:
            yield from self._compare_messages(old, new, path)
        is_newly_required = reader.label == F.LABEL_REQUIRED and writer.label != F.LABEL_REQUIRED
        if is_newly_required and (kind != "scalar" or writer.type in NOT_PACKABLE):
            yield "REQUIRED_FIELD_ADDED", path


def _field_kind(field: Any, symbol: ProtoSymbol | None) -> str:
    if field.type == F.TYPE_GROUP:
        return "group"
    if not field.type_name or field.type == F.TYPE_ENUM:
        return "scalar"
    return "map" if symbol is not None and is_map_entry(symbol.proto) else "message"


def _label_matters(writer: Any, file: Any, new: str) -> bool:
    """Whether a number's new label is incompatible.

    Confluent compares labels only if both fields have one.
    But a single field also cannot read a packed list, and a required one cannot read a value that was left out.
    """
    old = label_of(writer, file)
    is_packed = writer.options.packed if writer.options.HasField("packed") else file.syntax not in ("", "proto2")
    return old != new and bool((old and new) or (old == "repeated" and is_packed) or new == "required")


def _compare_oneofs(writer: Any, reader: Any, path: str) -> Iterator[Incompatibility]:
    """No reader may lose a value of a oneof, or keep only one of two fields that could be set together."""
    writer_oneofs = {each.number: oneof_index(each) for each in writer.field}
    for index, numbers in _oneof_members(reader).items():
        oneof = reader.oneof_decl[index]
        origins = [writer_oneofs[number] for number in numbers if number in writer_oneofs]
        if origins.count(None) > 1:
            yield "MULTIPLE_FIELDS_MOVED_TO_ONEOF", f"{path}/{oneof.name}"
        elif len(set(origins)) > 1:
            yield "FIELD_MOVED_TO_EXISTING_ONEOF", f"{path}/{oneof.name}"
    reader_numbers = {each.number for each in reader.field}
    for index, members in _oneof_members(writer).items():
        oneof = writer.oneof_decl[index]
        if members & reader_numbers or any(each.name == oneof.name for each in reader.oneof_decl):
            yield from (
                ("ONEOF_FIELD_REMOVED", f"{path}/{oneof.name}/{number}") for number in sorted(members - reader_numbers)
            )


def _oneof_members(message: Any) -> dict[int, set[int]]:
    """The numbers of the fields in each oneof, by its index."""
    found: dict[int, set[int]] = {}
    for field in message.field:
        if (index := oneof_index(field)) is not None:
            found.setdefault(index, set()).add(field.number)
    return found
