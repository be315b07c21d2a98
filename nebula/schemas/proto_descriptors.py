"""Conversions between the syntax tree of a `.proto` file and its descriptor,
and the repairs that let Google's library load it."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

from google.protobuf import descriptor_pool, message_factory, text_encoding, text_format
from google.protobuf.descriptor_pb2 import Edition, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.message import Message

from nebula.schemas.proto_text import (
    MAX_FIELD_NUMBER,
    ProtoBlock,
    ProtoField,
    ProtoFile,
    ProtoMethod,
    ProtoOption,
    ProtoRanges,
    ProtoWord,
    as_list,
    parse_integer,
    unescaped,
    value_text,
)
from nebula.schemas.values import is_repeated

F = FieldDescriptorProto
SCALARS = {
    name.removeprefix("TYPE_").lower(): number
    for name, number in F.Type.items()
    if number not in (F.TYPE_MESSAGE, F.TYPE_ENUM, F.TYPE_GROUP)
}
SCALAR_NAMES = {number: name for name, number in SCALARS.items()}
NOT_PACKABLE = (F.TYPE_STRING, F.TYPE_BYTES, F.TYPE_MESSAGE, F.TYPE_GROUP)
TYPES = ("message", "enum")


class ProtoSymbol(NamedTuple):
    kind: str
    """`message`, `enum` or `extension`."""
    name: str
    """The full name, with a leading dot."""
    proto: Any
    """The symbol's part of the file descriptor."""
    file: Any


Resolve = Callable[[str, str, tuple[str, ...]], ProtoSymbol | None]
"""Finds the symbol that a name means in a scope, if it is of one of the given kinds."""


def symbols_of(file: Any) -> Iterator[ProtoSymbol]:
    """All symbols that a file descriptor defines."""

    def within(scope: str, messages: Any, owner: Any) -> Iterator[ProtoSymbol]:
        for kind, members in (("message", messages), ("enum", owner.enum_type), ("extension", owner.extension)):
            yield from (ProtoSymbol(kind, f"{scope}.{each.name}", each, file) for each in members)
        for each in messages:
            yield from within(f"{scope}.{each.name}", each.nested_type, each)

    return within(scope_of(file.package), file.message_type, file)


def scope_of(package: str) -> str:
    return f".{package}" if package else ""


def default_json_name(name: str) -> str:
    return re.sub("_+(.?)", lambda found: found[1].upper(), name)


def oneof_index(field: Any) -> int | None:
    """The oneof of a field's descriptor, unless that is only the marker of an `optional` field."""
    return field.oneof_index if field.HasField("oneof_index") and not field.proto3_optional else None


def label_of(field: Any, file: Any) -> str:
    """The label that the text of a field has; empty if it has none."""
    implicit = file.syntax not in ("", "proto2") and field.label == F.LABEL_OPTIONAL and not field.proto3_optional
    return (
        "" if implicit or oneof_index(field) is not None else F.Label.Name(field.label).removeprefix("LABEL_").lower()
    )


def is_map_entry(message: Any) -> bool:
    return bool(message.options.map_entry) and [each.number for each in message.field] == [1, 2]


def _nested_value(path: tuple[str, ...], value: Any) -> Any:
    """The aggregate that sets `value` at a path."""
    for name in reversed(path):
        value = {f"[{name[1:-1].removeprefix('.')}]" if name.startswith("(") else name: value}
    return value


# ── from text to descriptor ─────────────────────────────────────────────────────────────────────────────────────────


class DescriptorBuilder:
    """Builds the descriptor that protoc builds for a valid file, and the closest one for an invalid file.
    Call `link` next."""

    def __init__(self, name: str, source: ProtoFile) -> None:
        self._source = source
        self.file = FileDescriptorProto(name=name, package=source.body.name or None)
        self.undefined: list[str] = []
        """The names of types that `link` has not found."""
        self.custom_options: list[tuple[Any, str, ProtoOption]] = []
        """Each with the descriptor that it belongs to, and its scope. `set_custom_options` sets them."""
        self._uses: list[tuple[Any, str, str]] = []
        """Descriptors, their attributes that name a type, and the scopes."""
        if source.is_edition:
            self.file.syntax = "editions"
            self.file.edition = Edition.Value(f"EDITION_{source.syntax}")
        elif not source.is_proto2:
            self.file.syntax = source.syntax
        for path, modifier in {path: modifier for modifier, path in source.imports}.items():
            if modifier in ("public", "weak"):
                getattr(self.file, f"{modifier}_dependency").append(len(self.file.dependency))
            self.file.dependency.append(path)
        scope = scope_of(source.body.name)
        self._definitions(source.body, self.file, self.file.message_type, scope)
        for service in source.body.inner("service"):
            self._service(service, self.file.service.add(name=service.name), scope)

    def link(self, resolve: Resolve) -> None:
        """Replace the names of types by full names."""
        for owner, attribute, scope in self._uses:
            found = resolve(getattr(owner, attribute), scope, TYPES)
            if found is None:
                self.undefined.append(getattr(owner, attribute))
                continue
            setattr(owner, attribute, found.name)
            if attribute == "type_name" and not owner.HasField("type"):
                owner.type = F.TYPE_MESSAGE if found.kind == "message" else F.TYPE_ENUM

    def set_custom_options(self, resolve: Resolve, pool: Any) -> None:
        """Set the options that are extensions. One that nothing defines, or whose value does not fit, is left out."""
        for owner, scope, option in self.custom_options:
            if found := resolve(option.path[0][1:-1], scope, ("extension",)):
                options = _options_class(owner, pool)()
                _merge_option(options, (f"({loadable_name(found.name)})", *option.path[1:]), option.value, pool)
                owner.options.MergeFromString(options.SerializePartialToString())
        self.custom_options = []

    def _definitions(self, block: ProtoBlock, owner: Any, messages: Any, scope: str) -> None:
        """The options, types and extensions of a file or a message."""
        self._options(block.options, owner, scope)
        members = [each for inner in (block, *block.inner("oneof"), *block.inner("extend")) for each in inner.fields]
        implied = [each.group or _map_entry(each) for each in members if each.group or each.key_type]
        for each in sorted([*block.inner("message"), *implied], key=lambda each: each.position):
            self._message(each, messages.add(name=each.name), f"{scope}.{each.name}")
        for each in block.inner("enum"):
            enum = owner.enum_type.add(name=each.name)
            self._options(each.options, enum, scope)
            _add_reserved(each, enum, 0)
            for value in each.fields:
                self._options(value.options, enum.value.add(name=value.name, number=value.number), scope)
        for each in block.inner("extend"):
            for member in each.fields:
                extension = self._field(member, owner.extension.add(extendee=each.name), scope)
                self._uses.append((extension, "extendee", scope))

    def _message(self, block: ProtoBlock, message: Any, scope: str) -> None:
        members: list[tuple[ProtoField, int | None]] = [(each, None) for each in block.fields]
        for oneof in (each for each in block.inner("oneof") if each.fields):
            members += [(each, len(message.oneof_decl)) for each in oneof.fields]
            self._options(oneof.options, message.oneof_decl.add(name=oneof.name), scope)
        taken = {each.name for each, _oneof in members} | {each.name for each in message.oneof_decl}
        for member, index in sorted(members, key=lambda each: each[0].position):
            field = self._field(member, message.field.add(oneof_index=index), scope)
            if field.proto3_optional:
                field.oneof_index = len(message.oneof_decl)
                message.oneof_decl.add(name=_unique(f"_{member.name.removeprefix('_')}", taken))
        _add_reserved(block, message, 1)
        for ranges in block.extensions:
            for first, last in _spans(ranges):
                self._options(ranges.options, message.extension_range.add(start=first, end=last + 1), scope)
        self._definitions(block, message, message.nested_type, scope)

    def _field(self, member: ProtoField, field: Any, scope: str) -> Any:
        field.name = member.name.lower() if member.group else member.name
        field.number = member.number
        field.json_name = default_json_name(field.name)
        field.label = F.Label.Value(f"LABEL_{('repeated' if member.key_type else member.label or 'optional').upper()}")
        if member.label == "optional" and self._source.syntax == "proto3":
            field.proto3_optional = True
        if member.type in SCALARS and not member.key_type:
            field.type = SCALARS[member.type]
        else:
            field.type_name = (
                member.name if member.group else _map_entry(member).name if member.key_type else member.type
            )
            self._uses.append((field, "type_name", scope))
        if member.group:
            field.type = F.TYPE_GROUP
        for option in member.options:
            if option.path == ("json_name",) and isinstance(option.value, str):
                field.json_name = option.value
            elif option.path == ("default",) and isinstance(option.value, str):
                field.default_value = _default_value(option.value, member.type)
            else:
                self._options([option], field, scope)
        return field

    def _service(self, block: ProtoBlock, service: Any, scope: str) -> None:
        self._options(block.options, service, scope)
        for each in block.methods:
            method = service.method.add(name=each.name, input_type=each.types[0], output_type=each.types[1])
            method.MergeFrom(
                type(method)(client_streaming=each.streams[0] or None, server_streaming=each.streams[1] or None)
            )
            self._uses += [(method, "input_type", scope), (method, "output_type", scope)]
            self._options(each.options, method, scope)

    def _options(self, options: Iterable[ProtoOption], owner: Any, scope: str) -> None:
        for each in options:
            if each.path[0].startswith("("):
                self.custom_options.append((owner, scope, each))
            else:
                _merge_option(owner.options, each.path, each.value)


def _merge_option(options: Any, path: tuple[str, ...], value: Any, pool: Any = None) -> None:
    ((name, value),) = _nested_value(path, value).items()
    with suppress(text_format.ParseError, ValueError):
        options.MergeFrom(text_format.Merge(f"{name}: {value_text(value)}", type(options)(), descriptor_pool=pool))


def _options_class(owner: Any, pool: Any) -> Any:
    """The class for a descriptor's options that knows the extensions in `pool`."""
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(owner.options.DESCRIPTOR.full_name))


def _map_entry(member: ProtoField) -> ProtoBlock:
    name = default_json_name(f"_{member.name}") + "Entry"
    fields = [ProtoField("", member.key_type, "key", 1, []), ProtoField("", member.type, "value", 2, [])]
    return ProtoBlock(
        "message", name, [ProtoOption(("map_entry",), ProtoWord("true"))], fields, position=member.position
    )


def _spans(ranges: ProtoRanges) -> list[tuple[int, int]]:
    return [each if isinstance(each, tuple) else (each, each) for each in ranges.entries if not isinstance(each, str)]


def _add_reserved(block: ProtoBlock, owner: Any, beyond: int) -> None:
    """:param beyond: how far the end of a range in the descriptor lies behind its last number."""
    for ranges in block.reserved:
        owner.reserved_name.extend(str(each) for each in ranges.entries if isinstance(each, str))
        for first, last in _spans(ranges):
            owner.reserved_range.add(start=first, end=last + beyond)


def _default_value(value: str, kind: str) -> str:
    data = value.encode(errors="surrogateescape")
    if kind == "bytes":
        return str(text_encoding.CEscape(data, as_utf8=False))
    with suppress(ValueError):
        return str(parse_integer(value)) if isinstance(value, ProtoWord) else data.decode(errors="replace")
    return str(value)


def _unique(name: str, taken: set[str]) -> str:
    """The name, or a longer one if it is taken. It is taken afterwards."""
    while name in taken:
        name = f"X{name}"
    taken.add(name)
    return name


# ── from descriptor to text ─────────────────────────────────────────────────────────────────────────────────────────


class DescriptorReader:
    """Makes the syntax tree that Confluent's serializer for Java makes of a descriptor:
    full names, and map entries as messages."""

    def __init__(self, file: Any, pool: Any) -> None:
        """:param pool: has the extensions that its options use."""
        self._file = file
        self._pool = pool

    def source(self) -> ProtoFile:
        file = self._file
        syntax = Edition.Name(file.edition).removeprefix("EDITION_") if file.syntax == "editions" else file.syntax
        modifiers = dict.fromkeys(file.weak_dependency, "weak") | dict.fromkeys(file.public_dependency, "public")
        body = ProtoBlock(
            "file", file.package, self._options(file), blocks=self._definitions(file, file.message_type, ())
        )
        for service in file.service:
            methods = [
                ProtoMethod(
                    each.name,
                    [each.input_type, each.output_type],
                    [each.client_streaming, each.server_streaming],
                    self._options(each),
                )
                for each in service.method
            ]
            body.blocks.append(ProtoBlock("service", service.name, self._options(service), methods=methods))
        return ProtoFile(
            syntax or "proto2", [(modifiers.get(at, ""), each) for at, each in enumerate(file.dependency)], body
        )

    def _definitions(self, owner: Any, messages: Any, fields: Iterable[Any]) -> list[ProtoBlock]:
        groups = {_last(each.type_name) for each in (*fields, *owner.extension) if self._is_group(each)}
        blocks = [self._message(each) for each in messages if each.name not in groups]
        for enum in owner.enum_type:
            values = [ProtoField("", "", each.name, each.number, self._options(each)) for each in enum.value]
            blocks.append(
                ProtoBlock("enum", enum.name, self._options(enum), values, reserved=_reserved(enum, 0, self._file))
            )
        for extendee in dict.fromkeys(each.extendee for each in owner.extension):
            members = [self._field(each, messages) for each in owner.extension if each.extendee == extendee]
            blocks.append(ProtoBlock("extend", extendee, fields=members))
        return blocks

    def _message(self, message: Any) -> ProtoBlock:
        block = ProtoBlock("message", message.name, self._options(message), reserved=_reserved(message, 1, self._file))
        oneofs = [ProtoBlock("oneof", each.name, self._options(each)) for each in message.oneof_decl]
        for each in message.field:
            index = oneof_index(each)
            (block if index is None else oneofs[index]).fields.append(self._field(each, message.nested_type))
        block.blocks = [each for each in oneofs if each.fields]
        block.blocks += self._definitions(message, message.nested_type, message.field)
        block.extensions = [
            ProtoRanges([(each.start, each.end - 1)], self._options(each)) for each in message.extension_range
        ]
        return block

    def _field(self, field: Any, siblings: Any) -> ProtoField:
        kind = field.type_name or SCALAR_NAMES[field.type]
        found = ProtoField(label_of(field, self._file), kind, field.name, field.number, self._options(field))
        if field.HasField("default_value"):
            default = (
                unescaped(field.default_value).decode(errors="surrogateescape")
                if kind == "bytes"
                else field.default_value
            )
            found.options.append(
                ProtoOption(("default",), default if kind in ("string", "bytes") else ProtoWord(default))
            )
        if field.json_name and field.json_name != default_json_name(field.name):
            found.options.append(ProtoOption(("json_name",), field.json_name))
        if self._is_group(field):
            group = self._message({each.name: each for each in siblings}[_last(kind)])
            return replace(found, type="group", name=group.name, group=group)
        return found

    def _is_group(self, field: Any) -> bool:
        return bool(field.type == F.TYPE_GROUP and self._file.syntax != "editions")

    def _options(self, owner: Any) -> list[ProtoOption]:
        if not owner.HasField("options"):
            return []
        options = _options_class(owner, self._pool).FromString(owner.options.SerializeToString())
        return [
            ProtoOption((f"({name[1:-1]})" if name.startswith("[") else name,), each)
            for name, value in _aggregate(options).items()
            for each in as_list(value)
        ]


def _aggregate(message: Any) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for field, value in message.ListFields():
        name = f"[{field.full_name}]" if field.is_extension else field.name
        if isinstance(value, Mapping):
            key, item = field.message_type.fields
            found[name] = [
                {"key": _constant(key, each), "value": _constant(item, value[each])} for each in sorted(value)
            ]
        else:
            found[name] = [_constant(field, each) for each in value] if is_repeated(field) else _constant(field, value)
    return found


def _constant(field: Any, value: Any) -> Any:
    if isinstance(value, Message):
        return _aggregate(value)
    if isinstance(value, str | bytes):
        return value if isinstance(value, str) else value.decode(errors="surrogateescape")
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return ProtoWord(field.enum_type.values_by_number[value].name)
    return ProtoWord(str(value).lower())


def _reserved(owner: Any, beyond: int, file: Any) -> list[ProtoRanges]:
    spans = [(each.start, each.end - beyond) for each in owner.reserved_range]
    names = [ProtoWord(each) if file.syntax == "editions" else each for each in owner.reserved_name]
    return [ProtoRanges([each], []) for each in (*(a if a == b else (a, b) for a, b in spans), *names)]


def _last(name: str) -> str:
    return name.rpartition(".")[2]


# ── normalization ───────────────────────────────────────────────────────────────────────────────────────────────────


class ProtoNormalizer:
    """Makes the syntax tree that is the same for all spellings of a file:
    full names, maps for map entries, and merged options."""

    def __init__(self, resolve: Resolve, sort: bool) -> None:
        """:param sort: also sort imports, fields and enum values, as `normalize=true` does."""
        self._resolve = resolve
        self._sort = sort

    def file(self, source: ProtoFile) -> ProtoFile:
        imports = sorted(set(source.imports)) if self._sort else source.imports
        body = self._block(source.body, scope_of(source.body.name))
        return ProtoFile("" if source.is_proto2 else source.syntax, imports, body)

    def _block(self, block: ProtoBlock, scope: str) -> ProtoBlock:
        scope = f"{scope}.{block.name}" if block.kind == "message" else scope
        fields = [self._field(each, scope) for each in block.fields]
        inner = [
            self._block(each, scope)
            for each in block.blocks
            if not self._entry(each.name, scope) or each.kind != "message"
        ]
        oneofs = [each for each in inner if each.kind == "oneof" and each.fields]
        extends: dict[str, list[ProtoField]] = {}
        for each in (each for each in inner if each.kind == "extend"):
            extends.setdefault(self._type(each.name, scope), []).extend(each.fields)
        if self._sort:
            oneofs.sort(key=lambda each: each.fields[0].number)
            for members in (fields, *extends.values()):
                members.sort(key=lambda each: (each.number, each.name))
        return replace(
            block,
            options=self._options(block.options, scope),
            fields=fields,
            blocks=[
                *(each for each in inner if each.kind not in ("oneof", "extend")),
                *oneofs,
                *(ProtoBlock("extend", name, fields=members) for name, members in extends.items()),
            ],
            reserved=self._ranges(block.reserved, scope),
            extensions=self._ranges(block.extensions, scope),
            methods=[
                replace(
                    each,
                    types=[self._type(name, scope) for name in each.types],
                    options=self._options(each.options, scope),
                )
                for each in block.methods
            ],
        )

    def _field(self, member: ProtoField, scope: str) -> ProtoField:
        usual = ProtoOption(("json_name",), default_json_name(member.name))
        found = replace(
            member, options=self._options([each for each in member.options if self._sort or each != usual], scope)
        )
        if member.group is not None:
            return replace(found, group=self._block(member.group, scope))
        if not member.type:
            return found
        if not member.key_type and (entry := self._entry(member.type, scope)):
            key, value = (each.type_name or SCALAR_NAMES[each.type] for each in entry.field)
            return replace(found, label="", key_type=key, type=value)
        return replace(found, type=self._type(member.type, scope))

    def _entry(self, name: str, scope: str) -> Any:
        """The descriptor of the map entry that a name means; None if it means anything else."""
        found = None if name in SCALARS else self._resolve(name, scope, TYPES)
        return found.proto if found and found.kind == "message" and is_map_entry(found.proto) else None

    def _type(self, name: str, scope: str) -> str:
        found = None if name in SCALARS else self._resolve(name, scope, TYPES)
        return found.name if found else name

    def _ranges(self, statements: list[ProtoRanges], scope: str) -> list[ProtoRanges]:
        """One entry in each statement: numbers in their order, and then names."""
        spans = [(span, self._options(each.options, scope)) for each in statements for span in _spans(each)]
        names = sorted(name for each in statements for name in each.entries if isinstance(name, str))
        numbered = [
            ProtoRanges([a if a == b else (a, b)], more) for (a, b), more in sorted(spans, key=lambda each: each[0])
        ]
        return numbered + [ProtoRanges([each], []) for each in names]

    def _options(self, options: list[ProtoOption], scope: str) -> list[ProtoOption]:
        values: dict[str, list[Any]] = {}
        for (name, *path), value in options:
            found = self._resolve(name[1:-1], scope, ("extension",)) if name.startswith("(") else None
            same = values.setdefault(f"({found.name[1:]})" if found else name, [])
            value = _nested_value(tuple(path), value)
            is_single = bool(path) if found is None else found.proto.label != F.LABEL_REPEATED
            same.append(_merged(same.pop(), value) if same and is_single else value)
        names = sorted(values, key=lambda each: each.strip("()"))
        return [ProtoOption((name,), _normal_value(each)) for name in names for each in values[name]]


def _merged(one: Any, other: Any) -> Any:
    if isinstance(one, dict) and isinstance(other, dict):
        return one | {name: _merged(one[name], each) if name in one else each for name, each in other.items()}
    return as_list(one) + as_list(other)


def _normal_value(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _normal_value(value[name]) for name in sorted(value) if value[name] != []}
    if isinstance(value, list):
        return _normal_value(value[0]) if len(value) == 1 else [_normal_value(each) for each in value]
    if isinstance(value, ProtoWord) and re.match(r"-?\.?\d", value):
        with suppress(ValueError):
            return ProtoWord(parse_integer(value))
        with suppress(ValueError):
            return ProtoWord(repr(float(value)).removesuffix(".0"))
    return value


# ── loading ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def loadable_name(name: str) -> str:
    """A name or full name with only the characters that Google's library allows."""
    return re.sub(r"(?<![^.])(?=\d)|[^\w.]", "_", name)


class ProtoPool:
    """Loads descriptors into Google's library.
    What that refuses is repaired first, in ways that do not change the encoding."""

    def __init__(self) -> None:
        self.pool = descriptor_pool.DescriptorPool()
        self.original_names: dict[tuple[str, str], str] = {}
        """The original names of renamed fields and enum values, by the full name of their owner and their new name."""
        self._files: set[str] = set()
        self._taken: set[str] = set()
        """Full names of types and enum values."""

    def add(self, original: Any) -> None:
        """Add a file after those that it imports. :raises TypeError: the library still rejects it."""
        file = FileDescriptorProto.FromString(original.SerializeToString())
        file.package = loadable_name(file.package)
        for name in ("service", "dependency", "public_dependency", "weak_dependency"):
            file.ClearField(name)
        file.dependency.extend(each for each in dict.fromkeys(original.dependency) if each in self._files)
        self._repair_scope(file, file.message_type, scope_of(file.package), file.syntax)
        self.pool.AddSerializedFile(file.SerializeToString())
        self._files.add(file.name)

    def _repair_scope(self, owner: Any, messages: Any, scope: str, syntax: str) -> None:
        _keep(owner.extension, lambda each: each.extendee.startswith("."))
        for each in (*messages, *owner.enum_type, *owner.extension):
            each.name = self._free_name(loadable_name(each.name), scope)
        for each in owner.extension:
            each.extendee = loadable_name(each.extendee)
            _repair_field(each, syntax)
        for each in owner.enum_type:
            self._repair_enum(each, scope, syntax)
        for each in messages:
            self._repair_message(each, f"{scope}.{each.name}", syntax)

    def _free_name(self, name: str, scope: str) -> str:
        while f"{scope}.{name}" in self._taken:
            name = f"{name}_"
        self._taken.add(f"{scope}.{name}")
        return name

    def _repair_enum(self, enum: Any, scope: str, syntax: str) -> None:
        """Values of all enums in a scope need different names, and outside proto2 the first one is 0."""
        if not enum.value or (syntax in ("proto3", "editions") and not any(each.number == 0 for each in enum.value)):
            if syntax != "editions" or not enum.value:
                enum.value.add(name="0", number=0)
        if syntax == "proto3":
            enum.value.sort(key=lambda each: each.number != 0)
        for value in enum.value:
            self._rename(value, self._free_name(loadable_name(value.name), scope), f"{scope}.{enum.name}")

    def _repair_message(self, message: Any, name: str, syntax: str) -> None:
        numbers: set[int] = set()
        _keep(message.field, lambda each: 0 < each.number <= MAX_FIELD_NUMBER and _is_new(each.number, numbers))
        names: set[str] = set()
        for field in message.field:
            self._rename(field, _unique(loadable_name(field.name), names), name)
            _repair_field(field, syntax)
        for oneof in message.oneof_decl:
            oneof.name = _unique(loadable_name(oneof.name), names)
        for field in message.field:
            if field.json_name != field.name:
                field.json_name = _unique(field.json_name or default_json_name(field.name), names)
        if message.options.map_entry and not is_map_entry(message):
            message.options.map_entry = False
        self._repair_scope(message, message.nested_type, name, syntax)

    def _rename(self, member: Any, name: str, owner: str) -> None:
        if name != member.name:
            self.original_names[owner[1:], name] = member.name
            member.name = name


def _repair_field(field: Any, syntax: str) -> None:
    if field.type_name and not field.HasField("type") and not field.type_name.startswith("."):
        field.type = F.TYPE_BYTES  # nothing defines its type
        field.ClearField("type_name")
    elif field.type_name:
        field.type_name = loadable_name(field.type_name)
    if syntax == "proto3" or field.label == F.LABEL_REPEATED or field.type == F.TYPE_MESSAGE:
        field.ClearField("default_value")
    if field.options.packed and (field.type in NOT_PACKABLE or field.label != F.LABEL_REPEATED):
        field.options.ClearField("packed")


def _keep(members: Any, wanted: Callable[[Any], bool]) -> None:
    for at in reversed([at for at, each in enumerate(members) if not wanted(each)]):
        del members[at]


def _is_new(number: int, seen: set[int]) -> bool:
    is_new = number not in seen
    seen.add(number)
    return is_new
