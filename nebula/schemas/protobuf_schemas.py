"""Protobuf: protoc parses, and Google's library decodes. The rules of compatibility give the verdicts and the names of Confluent's.

A schema comes as the text of a `.proto` or, from clients that have only generated code, as its descriptor in base64. A registry keeps
text, so descriptors are written out here. That text is also what tells whether two schemas are the same.
"""

from __future__ import annotations

import base64
import os
import re
import threading
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from google.protobuf import descriptor_pool, message_factory, text_encoding, text_format
from google.protobuf.descriptor_pb2 import Edition, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet
from grpc_tools import protoc

from nebula.records.record import read_varint

F = FieldDescriptorProto
NAME = "default"
"""What Confluent's registry calls a schema's own file."""
DESCRIPTORS = "google/protobuf/descriptor.proto"
WRAPPERS = "google/protobuf/wrappers.proto"
"""Its messages stand for one value that may be absent."""
IMPORT = re.compile(r"""\bimport\s*(?:public\s*|weak\s*)?["']((?:google|confluent)/[\w/]+\.proto)["']""")
CONFLUENT = {
    "confluent/type/decimal.proto": "package confluent.type; message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    "confluent/type/variant.proto": "package confluent.type; message Variant { bytes metadata = 1; bytes value = 2; }",
    "confluent/meta.proto": f'package confluent; import "{DESCRIPTORS}"; '
    "message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4; } "
    "message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; } "
    + " ".join(
        f"extend google.protobuf.{owner.title().replace('_', '')}Options {{ Meta {owner}_meta = 1088; }}"
        for owner in ("file", "message", "field", "enum", "enum_value")
    ),
}
"""Files that Confluent's clients import without a reference, as they do those of Google."""
ALIKE = (
    {F.TYPE_INT32, F.TYPE_INT64, F.TYPE_UINT32, F.TYPE_UINT64, F.TYPE_BOOL, F.TYPE_ENUM}, {F.TYPE_SINT32, F.TYPE_SINT64},
    {F.TYPE_STRING, F.TYPE_BYTES}, {F.TYPE_FIXED32, F.TYPE_SFIXED32}, {F.TYPE_FIXED64, F.TYPE_SFIXED64},
)  # fmt: skip
"""Types that read each other's bytes."""
LAST_FIELD = (1 << 29) - 1
EPOCH = datetime.fromtimestamp(0, UTC)
_COMPILING = threading.Lock()


class ProtobufSchema:
    def __init__(self, text: str, imports: Sequence[tuple[str, str]]) -> None:
        files = dict(_known(DESCRIPTORS))
        for name, each in imports:
            if name not in files:
                _add(files, name, each)
        self._text = _add(files, NAME, text)
        self._file, self._pool = FileDescriptorProto.FromString(files[NAME]), _pool(files)
        self.descriptor = self._pool.FindFileByName(NAME)
        """Of its file."""

    def canonical(self, normalize: bool) -> str:
        return ProtoWriter(self._file, self._pool, normalize).text()

    def stored(self, normalize: bool) -> str:
        return self.canonical(True) if normalize else self._text

    def serialized(self) -> str:
        """Its descriptor in base64."""
        return base64.b64encode(self._file.SerializeToString()).decode()

    def cannot_read(self, writer: ProtobufSchema) -> list[tuple[str, str]]:
        found = [("PACKAGE_CHANGED", "#/")] if writer._file.package != self._file.package else []
        found += _messages(writer.descriptor.message_types_by_name, self.descriptor.message_types_by_name, "#", set())
        return [(kind, f"The reader and the writer differ at {path}") for kind, path in found]

    def message_type(self, payload: bytes) -> tuple[Any, int]:
        """The descriptor of the message, and where it begins. The payload begins with its type's place: a count, and numbers."""
        count, at = read_varint(payload, 0)
        found, described = self.descriptor.message_types_by_name, self._file.message_type
        for _ in range(max(1, count)):
            index, at = read_varint(payload, at) if count else (0, at)
            if not 0 <= index < len(described):
                raise ValueError("the schema has no such message")
            kind = found[described[index].name]
            found, described = kind.nested_types_by_name, described[index].nested_type
        return kind, at

    def decode(self, payload: bytes) -> Any:
        kind, at = self.message_type(payload)
        return _plain(message_factory.GetMessageClass(kind).FromString(payload[at:]))


parse = ProtobufSchema


def _plain(message: Any) -> Any:
    """A message as a dict with all its fields; None for those that can be absent, and are."""
    if message.DESCRIPTOR.full_name == "google.protobuf.Timestamp":
        return EPOCH + timedelta(seconds=message.seconds, microseconds=message.nanos // 1000)
    if message.DESCRIPTOR.full_name == "confluent.type.Decimal":
        return Decimal(f"{int.from_bytes(message.value, signed=True)}E{-message.scale}")
    if message.DESCRIPTOR.file.name == WRAPPERS:
        return message.value
    found: dict[str, Any] = {}
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        if _is_map(field):
            found[field.name] = {key: _value(field.message_type.fields[1], value[key]) for key in sorted(value)}
        elif field.is_repeated:
            found[field.name] = [_value(field, each) for each in value]
        else:
            found[field.name] = (
                None if field.has_presence and not message.HasField(field.name) else _value(field, value)
            )
    return found


def _value(field: Any, value: Any) -> Any:
    if field.enum_type is not None:
        known = field.enum_type.values_by_number.get(value)
        return str(value) if known is None else known.name
    return value if field.message_type is None else _plain(value)


def _is_map(field: Any) -> bool:
    return field.message_type is not None and bool(field.message_type.GetOptions().map_entry)


# ── parsing ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _add(files: dict[str, bytes], name: str, text: str) -> str:
    """Add a schema's descriptor to those of `files`, behind the well-known ones that it imports. Returns its text."""
    given = None
    if re.fullmatch(r"[A-Za-z0-9+/]+=*", text):
        given = FileDescriptorProto.FromString(base64.b64decode(text))
        given.name = name
    for each in IMPORT.findall(text) if given is None else given.dependency:
        files |= {known: file for known, file in _known(each).items() if known not in files}
    if given is not None:
        text = ProtoWriter(given, _pool(files | {name: given.SerializeToString()}), False).text()
    files[name] = _compiled(name, text, tuple(files.values()))
    return text


def _known(name: str) -> dict[str, bytes]:
    """A file that needs no reference, behind those that it imports; nothing if it is none."""
    if name in CONFLUENT:
        files = _known(DESCRIPTORS)
        return files | {name: _compiled(name, f'syntax = "proto3"; {CONFLUENT[name]}', tuple(files.values()))}
    if not re.fullmatch(r"google/(protobuf|type)/[a-z_]+\.proto", name):
        return {}
    try:
        file = import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2").DESCRIPTOR
    except ImportError:
        return {}
    before = {key: each for needed in file.dependencies for key, each in _known(needed.name).items()}
    return before | {name: file.serialized_pb}


@lru_cache(maxsize=256)
def _compiled(name: str, text: str, imports: tuple[bytes, ...]) -> bytes:
    """The descriptor of a text. No name that a stranger chose becomes a path. :raises ValueError: protoc refuses it."""
    with _COMPILING, TemporaryDirectory(prefix="nebula-protoc-") as made:
        source, given, out, said = (Path(made, each) for each in ("source/<schema>", "given", "out", "said"))
        source.parent.mkdir()
        source.write_bytes(text.encode())
        given.write_bytes(FileDescriptorSet(file=map(FileDescriptorProto.FromString, imports)).SerializeToString())
        with said.open("wb") as errors:  # protoc tells its reasons only to the process's standard error
            kept = os.dup(2)
            os.dup2(errors.fileno(), 2)
            try:
                failed = protoc.main(["protoc", f"-I{source.parent}", f"--descriptor_set_in={given}", f"-o{out}", source.name])  # fmt: skip
            finally:
                os.dup2(kept, 2)
                os.close(kept)
        if failed:
            lines = re.sub(r"\S*<schema>:", "line ", said.read_text(errors="replace")).splitlines()
            raise ValueError(" ".join([line for line in lines if not re.match(r"W\d{4} |WARNING", line)][:5]))
        file = FileDescriptorSet.FromString(out.read_bytes()).file[0]
    file.name = name
    return bytes(file.SerializeToString())


def _pool(files: dict[str, bytes]) -> Any:
    pool = descriptor_pool.DescriptorPool()
    for each in files.values():
        pool.AddSerializedFile(each)
    return pool


class ProtoWriter:
    """Writes the descriptor of a file as text. `sort`: fields, values and imports stand in a fixed order."""

    def __init__(self, file: Any, pool: Any, sort: bool) -> None:
        self._file = file
        self._pool = pool
        self._sort = sort
        self._syntax = file.syntax or "proto2"

    def text(self) -> str:
        file = self._file
        edition = Edition.Name(file.edition).removeprefix("EDITION_")
        lines = [f'edition = "{edition}";' if self._syntax == "editions" else f'syntax = "{self._syntax}";']
        lines += [f"package {file.package};"] if file.package else []
        imports = [
            f"import {'public ' if at in file.public_dependency else ''}{_quoted(name)};"
            for at, name in enumerate(file.dependency)
        ]
        parts = [lines, sorted(imports) if self._sort else imports, self._statements(file)]
        parts += self._types(file.message_type, file.enum_type, file.extension, ())
        for service in file.service:
            calls = [line for each in service.method for line in self._call(each)]
            parts.append(_block(f"service {service.name}", [*self._statements(service), *calls]))
        return "\n\n".join("\n".join(part) for part in parts if part) + "\n"

    def _types(self, messages: Any, enums: Any, extensions: Any, fields: Iterable[Any]) -> list[list[str]]:
        """Those of a file or a message. The types of maps and groups are written with their fields."""
        inline = {_last(each.type_name) for each in (*fields, *extensions) if self._is_group(each)}
        blocks = [
            _block(f"message {each.name}", self._message(each))
            for each in messages
            if not each.options.map_entry and each.name not in inline
        ]
        for enum in enums:
            values = [f"{each.name} = {each.number}{_bracketed(self._options(each))};" for each in enum.value]
            values = values[:1] + (sorted(values[1:]) if self._sort else values[1:])  # the first is the default
            blocks.append(_block(f"enum {enum.name}", [*self._statements(enum), *self._reserved(enum, 0), *values]))
        return blocks + [_block(f"extend {each.extendee}", self._field(each, messages)) for each in extensions]

    def _message(self, message: Any) -> list[str]:
        lines, written = [*self._statements(message), *self._reserved(message, 1)], set()
        fields = sorted(message.field, key=lambda each: each.number) if self._sort else message.field
        for field in fields:
            if not _in_oneof(field):
                lines += self._field(field, message.nested_type)
            elif field.oneof_index not in written:
                written.add(field.oneof_index)
                oneof = message.oneof_decl[field.oneof_index]
                members = (each for each in fields if _in_oneof(each) and each.oneof_index == field.oneof_index)
                inner = [line for each in members for line in self._field(each, message.nested_type)]
                lines += _block(f"oneof {oneof.name}", [*self._statements(oneof), *inner])
        lines += [f"extensions {each.start} to {min(each.end - 1, LAST_FIELD)};" for each in message.extension_range]
        nested = self._types(message.nested_type, message.enum_type, message.extension, message.field)
        return lines + [line for block in nested for line in block]

    def _field(self, field: Any, siblings: Any) -> list[str]:
        own = next((each for each in siblings if each.name == _last(field.type_name)), None)
        label = F.Label.Name(field.label).removeprefix("LABEL_").lower() + " "
        if _in_oneof(field) or (label == "optional " and self._syntax != "proto2" and not field.proto3_optional):
            label = ""
        options = self._options(field)
        if field.HasField("default_value"):
            said = field.default_value  # bytes are escaped already
            spelt = {F.TYPE_STRING: _quoted(said), F.TYPE_BYTES: f'"{said}"'}.get(field.type, said)
            options.insert(0, f"default = {spelt}")
        if field.json_name and field.json_name != re.sub("_+(.?)", lambda found: found[1].upper(), field.name):
            options.insert(0, f"json_name = {_quoted(field.json_name)}")
        end = f" = {field.number}{_bracketed(options)}"
        if own is not None and self._is_group(field):
            return _block(f"{label}group {own.name}{end}", self._message(own))
        if own is not None and own.options.map_entry:
            return [f"map<{_type(own.field[0])}, {_type(own.field[1])}> {field.name}{end};"]
        return [f"{label}{_type(field)} {field.name}{end};"]

    def _is_group(self, field: Any) -> bool:
        return bool(field.type == F.TYPE_GROUP and self._syntax == "proto2")

    def _call(self, method: Any) -> list[str]:
        takes, gives = ("stream " * each for each in (method.client_streaming, method.server_streaming))
        head = f"rpc {method.name} ({takes}{method.input_type}) returns ({gives}{method.output_type})"
        return _block(head, self._statements(method)) if self._options(method) else [f"{head};"]

    def _reserved(self, owner: Any, beyond: int) -> list[str]:
        """`beyond`: how far the end of a range lies behind its last number."""
        spans = sorted((each.start, each.end - beyond) for each in owner.reserved_range)
        names = [each if self._syntax == "editions" else _quoted(each) for each in sorted(owner.reserved_name)]
        return [f"reserved {each};" for each in (*(a if a == b else f"{a} to {b}" for a, b in spans), *names)]

    def _statements(self, owner: Any) -> list[str]:
        return [f"option {each};" for each in self._options(owner)]

    def _options(self, owner: Any) -> list[str]:
        """They are read once more, by a class that knows the options which the schema and its imports define."""
        if not owner.HasField("options"):
            return []
        kind = message_factory.GetMessageClass(self._pool.FindMessageTypeByName(owner.options.DESCRIPTOR.full_name))
        return [
            f"{f'({field.full_name})' if field.is_extension else field.name} = {_constant(field, each)}"
            for field, value in kind.FromString(owner.options.SerializeToString()).ListFields()
            for each in (value if field.is_repeated else [value])
        ]


def _constant(field: Any, value: Any) -> str:
    if field.message_type is not None:
        return f"{{ {text_format.MessageToString(value, as_one_line=True)} }}"
    if isinstance(value, bool):
        return str(value).lower()
    return _quoted(value) if isinstance(value, str | bytes) else str(_value(field, value))


def _quoted(text: str | bytes) -> str:
    return f'"{text_encoding.CEscape(text, as_utf8=isinstance(text, str))}"'


def _bracketed(options: list[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _block(head: str, lines: list[str]) -> list[str]:
    return [f"{head} {{", *(f"  {line}" for line in lines), "}"]


def _type(field: Any) -> str:
    return str(field.type_name or F.Type.Name(field.type).removeprefix("TYPE_").lower())


def _last(name: str) -> str:
    return name.rpartition(".")[2]


def _in_oneof(field: Any) -> bool:
    return bool(field.HasField("oneof_index") and not field.proto3_optional)


# ── compatibility ───────────────────────────────────────────────────────────────────────────────────────────────────


def _messages(written: Any, read: Any, path: str, seen: set[str]) -> Iterator[tuple[str, str]]:
    """Troubles of the messages of a file or a message, and their paths. `seen`: messages that were compared."""
    for name, message in written.items():
        if message.GetOptions().map_entry:
            continue
        if name in read:
            yield from _fields(message, read[name], f"{path}/{name}", seen)
        else:
            yield "MESSAGE_REMOVED", f"{path}/{name}"


def _fields(writer: Any, reader: Any, path: str, seen: set[str]) -> Iterator[tuple[str, str]]:
    if writer.full_name in seen:
        return
    seen.add(writer.full_name)
    old, new = writer.fields_by_number, reader.fields_by_number
    for number in sorted({*old, *new}):
        if number in old and number in new:
            yield from _field(old[number], new[number], f"{path}/{number}", seen)
        elif (old if number in old else new)[number].is_required:
            yield f"REQUIRED_FIELD_{'REMOVED' if number in old else 'ADDED'}", f"{path}/{number}"
    before, now = _oneofs(writer), _oneofs(reader)
    chosen = {number for numbers in before.values() for number in numbers}
    for name, numbers in now.items():
        moved = (numbers & {*old}) - chosen
        if len(moved) > 1:
            yield "MULTIPLE_FIELDS_MOVED_TO_ONEOF", f"{path}/{name}"
        elif moved and numbers & chosen:
            yield "FIELD_MOVED_TO_EXISTING_ONEOF", f"{path}/{name}"
        for number in sorted(before.get(name, numbers) - numbers):
            yield "ONEOF_FIELD_REMOVED", f"{path}/{name}/{number}"
    yield from _messages(writer.nested_types_by_name, reader.nested_types_by_name, path, seen)


def _oneofs(message: Any) -> dict[str, set[int]]:
    """The numbers in each, without those that protoc makes for an `optional` field."""
    real = (each for each in message.oneofs if len(each.fields) > 1 or each.name != f"_{each.fields[0].name}")
    return {each.name: {field.number for field in each.fields} for each in real}


def _field(writer: Any, reader: Any, path: str, seen: set[str]) -> Iterator[tuple[str, str]]:
    old, new = writer.message_type, reader.message_type
    if (old is None, _is_map(writer)) != (new is None, _is_map(reader)):
        yield "FIELD_KIND_CHANGED", path
    elif _is_map(writer):
        for written, read in zip(old.fields, new.fields, strict=True):
            yield from _field(written, read, path, seen)
    elif old is not None:
        if old.full_name.removeprefix(old.file.package).strip(".") != new.full_name.removeprefix(
            new.file.package
        ).strip("."):
            yield "FIELD_NAMED_TYPE_CHANGED", path
        elif NAME not in (old.file.name, new.file.name) or old.file.name != new.file.name:
            yield from _fields(old, new, path, seen)
    elif writer.type != reader.type and not any({writer.type, reader.type} <= each for each in ALIKE):
        yield "FIELD_SCALAR_KIND_CHANGED", path
    elif writer.is_repeated != reader.is_repeated and writer.type not in (F.TYPE_STRING, F.TYPE_BYTES):
        yield "FIELD_NUMERIC_LABEL_CHANGED", path
