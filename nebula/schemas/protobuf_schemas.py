"""Protobuf schemas: validates them, and decodes values with Google's library.

A schema is the text of a `.proto` file or, from clients that have only generated code, its descriptor in base64. The
registry stores text in both cases.
"""

import base64
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from typing import Any

from google.protobuf import message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError

from nebula.records.record import read_varint
from nebula.schemas import refuse_duplicates
from nebula.schemas.proto_compatibility import (
    INTERCHANGEABLE_TYPES,
    ProtoComparison,
)
from nebula.schemas.proto_descriptors import (
    F,
    ProtoNormalizer,
    ProtoPool,
    is_map_entry,
    symbols_of,
)
from nebula.schemas.proto_imports import (
    OWN_FILE,
    ProtoFiles,
)
from nebula.schemas.proto_text import MAX_FIELD_NUMBER, printed
from nebula.schemas.values import FREE_FORM, exact_time, is_repeated

WRAPPERS = "google/protobuf/wrappers.proto"
"""The file whose messages each wrap one optional value."""
MAP_KEYS = {F.TYPE_STRING}.union(*INTERCHANGEABLE_TYPES) - {F.TYPE_BYTES, F.TYPE_ENUM}
RESERVED_NUMBERS = range(19000, 20000)
"""The field numbers that Protobuf reserves for its implementation."""
FIRST_TAG = 8
"""The lowest byte with which a message can begin."""
EPOCH = datetime.fromtimestamp(0, UTC)
type FieldLayout = tuple[str, str, bool, Any]
"""A field's decoded name, its attribute, whether it can be absent, and its descriptor unless it is a plain scalar."""
type MessageLayout = tuple[bool, bool, list[FieldLayout]]
"""Whether a message type is a well-known one, whether it can have extensions, and its fields."""


class ProtobufSchema:
    """A parsed Protobuf schema. It implements `ParsedSchema`."""

    kind = "PROTOBUF"
    as_declared = False
    """Whether the messages in FREE_FORM are decoded like any others; see `values.declared_form`."""

    def __init__(self, text: str, imports: Sequence[tuple[str, str]]) -> None:
        self._files = ProtoFiles()
        for name, each in imports:
            if name not in self._files.by_name:
                self._files.add(name, each)
        self._source, self._builder = self._files.add(OWN_FILE, text)
        self._file = self._builder.file
        self._indexed: dict[tuple[Any, int], Any] = {}
        """The message types that records have named, by their file or enclosing type and their index."""
        self._layouts: dict[Any, MessageLayout] = {}
        """By descriptor. Reading a descriptor's attributes takes longer than reading the message."""

    @cached_property
    def _loaded(self) -> ProtoPool:
        return self._files.load()

    @cached_property
    def descriptor(self) -> Any:
        """The descriptor of the schema's file, as Google's library has loaded it."""
        return self._loaded.pool.FindFileByName(OWN_FILE)

    def canonical(self, normalize: bool) -> str:
        return printed(ProtoNormalizer(self._files.resolve, normalize).file(self._source))

    def stored(self, normalize: bool) -> str:
        return self.canonical(True) if normalize else printed(self._source)

    def serialized(self) -> str:
        """The file descriptor in base64."""
        if self._builder.custom_options:
            self._builder.set_custom_options(self._files.resolve, self._loaded.pool)
        return base64.b64encode(self._file.SerializeToString()).decode()

    def validate(self) -> None:
        """Refuse what has no clear encoding. Whatever else protoc refuses is allowed, as in Confluent's registry."""
        for name in self._builder.undefined:
            raise ValueError(
                f'"{name}" is not defined. If another file defines it, import that and add it as a reference'
            )
        symbols = list(symbols_of(self._file))
        refuse_duplicates("the file defines", (each.name[1:] for each in symbols))
        for each in symbols:
            if each.kind == "message":
                _check_fields(each.proto)
        if not self.stored(False).strip():
            raise ValueError("it is empty")
        self.descriptor  # noqa: B018 (loading may fail)

    def field_names(self) -> set[str]:
        return {field.name for message in self._file.message_type for field in message.field}

    def cannot_read(self, writer: ProtobufSchema) -> list[tuple[str, str]]:
        found = [("PACKAGE_CHANGED", "#/")] if writer._file.package != self._file.package else []
        found += ProtoComparison(writer._files.symbols, self._files.symbols).files(writer._file, self._file)
        return [(kind, f"The reader and the writer differ at {path}") for kind, path in found]

    def message_type(self, payload: bytes) -> tuple[Any, int]:
        """The descriptor of the message, and the offset at which it begins.

        The payload begins with the position of its type in the file: a count, and that many indexes.
        KafkaJS omits them, and always writes the first type.
        """
        try:
            return self._indexed_type(payload)
        except ValueError:
            if not self._file.message_type or payload[:1] < bytes([FIRST_TAG]):
                raise
        return self._nested_types(self.descriptor)[0], 0

    def type_name(self, payload: bytes) -> str:
        return str(self.message_type(payload)[0].full_name)

    def _indexed_type(self, payload: bytes) -> tuple[Any, int]:
        count, at = read_varint(payload, 0)
        if count < 0:
            raise ValueError("the schema has no such message")
        found = self.descriptor
        for _ in range(max(1, count)):
            index, at = read_varint(payload, at) if count else (0, at)
            found = self._indexed.get((found, index)) or self._add_indexed(found, index)
        return found, at

    def _add_indexed(self, owner: Any, index: int) -> Any:
        types = self._nested_types(owner)
        if 0 <= index < len(types) and types[index].GetOptions().map_entry:
            types = [each for each in types if not each.GetOptions().map_entry]  # Java does not count a `map<>`
        if not 0 <= index < len(types):
            raise ValueError("the schema has no such message")
        return self._indexed.setdefault((owner, index), types[index])

    def _nested_types(self, owner: Any) -> Sequence[Any]:
        return self._top_level_types if owner is self.descriptor else owner.nested_types  # type: ignore[no-any-return]

    @cached_property
    def _top_level_types(self) -> list[Any]:
        loaded = FileDescriptorProto.FromString(self.descriptor.serialized_pb)
        return [self.descriptor.message_types_by_name[each.name] for each in loaded.message_type]

    @cached_property
    def reshapes(self) -> bool:
        """Whether the schema, or a file that it imports, has a field whose type is in FREE_FORM."""
        files = (each for name, each in self._files.by_name.items() if not name.startswith("google/protobuf/"))
        messages = (each.proto for file in files for each in symbols_of(file) if each.kind == "message")
        return any(field.type_name.removeprefix(".") in FREE_FORM for message in messages for field in message.field)

    def decode(self, payload: bytes) -> Any:
        descriptor, at = self.message_type(payload)
        return self._decode_message(parsed_fully(descriptor, payload[at:]))

    def _decode_message(self, message: Any) -> Any:
        """Convert a message to a dict, in which an absent optional field is None, or to a well-known type's value."""
        descriptor = message.DESCRIPTOR
        is_well_known, has_extensions, fields = self._layouts.get(descriptor) or self._add_layout(descriptor)
        if is_well_known:
            with suppress(KeyError, ValueError, OverflowError, DecodeError):  # then its fields are shown
                return self._decode_well_known(message)
        found: dict[str, Any] = {}
        for key, name, has_presence, converted in fields:
            if has_presence and not message.HasField(name):
                found[key] = None
            else:
                value = getattr(message, name)
                found[key] = value if converted is None else self._decode_field(converted, value)
        if has_extensions:
            found |= {
                f"[{each.full_name}]": self._decode_field(each, value)
                for each, value in message.ListFields()
                if each.is_extension
            }
        return found

    def _add_layout(self, descriptor: Any) -> MessageLayout:
        fields: dict[str, FieldLayout] = {}
        for field in descriptor.fields:
            original = self._loaded.original_names.get((descriptor.full_name, field.name), field.name)
            key = field.name if original in fields else original
            is_scalar = field.message_type is None and field.enum_type is None and not is_repeated(field)
            fields[key] = key, field.name, field.has_presence, None if is_scalar else field
        is_well_known = descriptor.full_name.startswith(("google.protobuf.", "confluent.type."))
        self._layouts[descriptor] = layout = is_well_known, bool(descriptor.extension_ranges), list(fields.values())
        return layout

    def _decode_well_known(self, message: Any) -> Any:
        """Convert a well-known type, such as Timestamp, to a Python value.

        :raises KeyError: the type has no such conversion.
        :raises ValueError: this value cannot be converted.
        """
        name = message.DESCRIPTOR.full_name
        if self.as_declared and name in FREE_FORM:
            raise KeyError(name)
        if message.DESCRIPTOR.file.name == WRAPPERS:
            return message.value
        if name == "google.protobuf.Timestamp":
            return exact_time(EPOCH + timedelta(seconds=message.seconds), message.nanos)
        if name == "confluent.type.Decimal":
            return Decimal(f"{int.from_bytes(message.value, signed=True)}E{-message.scale}")
        if name == "google.protobuf.Struct":
            return {key: self._decode_message(message.fields[key]) for key in sorted(message.fields)}
        if name == "google.protobuf.ListValue":
            return [self._decode_message(each) for each in message.values]
        if name == "google.protobuf.Value":
            return next(
                (self._decode_field(*each) for each in message.ListFields() if each[0].name != "null_value"), None
            )
        if name == "google.protobuf.Any":
            descriptor = self._loaded.pool.FindMessageTypeByName(message.type_url.rpartition("/")[2])
            value = self._decode_message(parsed_fully(descriptor, message.value))
            is_object = isinstance(value, dict) and not descriptor.full_name.startswith("google.protobuf.")
            return {"@type": message.type_url} | (value if is_object else {"value": value})
        raise KeyError(name)

    def _decode_field(self, field: Any, value: Any) -> Any:
        if not is_repeated(field):
            return self._decode_value(field, value)
        if isinstance(value, Mapping):
            return {key: self._decode_value(field.message_type.fields[1], value[key]) for key in sorted(value)}
        return [self._decode_value(field, each) for each in value]

    def _decode_value(self, field: Any, value: Any) -> Any:
        if field.enum_type is None:
            return value if field.message_type is None else self._decode_message(value)
        known = field.enum_type.values_by_number.get(value)
        if known is None:
            return str(value)
        return self._loaded.original_names.get((field.enum_type.full_name, known.name), known.name)


parse = ProtobufSchema


def parsed_fully(descriptor: Any, data: bytes) -> Any:
    """Parse a message.

    :raises ValueError: the data has fields that the type lacks, and that would be dropped without notice.
    """
    message = message_factory.GetMessageClass(descriptor).FromString(data)
    size = len(message.SerializePartialToString())
    message.DiscardUnknownFields()
    if unknown := size - len(message.SerializePartialToString()):
        raise ValueError(f"{unknown} bytes belong to no field of {descriptor.full_name}")
    return message


def _check_fields(message: Any) -> None:
    refuse_duplicates(f"{message.name} has the field", (each.name for each in message.field))
    refuse_duplicates(f"{message.name} has the field number", (each.number for each in message.field))
    for field in message.field:
        if not 0 < field.number <= MAX_FIELD_NUMBER or field.number in RESERVED_NUMBERS:
            raise ValueError(f"the number of {field.name} must be from 1 to {MAX_FIELD_NUMBER}, except 19000 to 19999")
        if field.name in message.reserved_name or any(
            each.start <= field.number < each.end for each in message.reserved_range
        ):
            raise ValueError(f"the name or number of {field.name} is reserved in {message.name}")
    if is_map_entry(message) and message.field[0].type not in MAP_KEYS:
        raise ValueError(f"the keys of {message.name} must be integers, booleans or strings")
