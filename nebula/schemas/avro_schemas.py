"""Avro schemas: parsed, printed and compared by the rules of Avro for Java, which Confluent's registry uses.
fastavro decodes.

The Python libraries refuse schemas that Java accepts, and print them differently.
The printed text decides a schema's id and GUID.

Unlike Confluent's registry, Nebula refuses a new field whose default is not a symbol of its enum. Both allow `bytes` to
become a `string`, and a logical type to change, although an old record can then fail.
"""

import math
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from io import BytesIO
from struct import unpack
from typing import Any
from uuid import UUID

import fastavro
from fastavro.read import LOGICAL_READERS

from nebula.records.branches import BRANCH_KEY, BranchName
from nebula.schemas import jackson_json, read_json, refuse_duplicates
from nebula.schemas.comparison import Incompatibility, SchemaComparison

PRIMITIVE = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
NAMED = ("record", "error", "enum", "fixed")
ELEMENTS = {"array": "items", "map": "values"}
"""The attribute that has the type of the elements."""
TYPE_WORDS = {*PRIMITIVE, *ELEMENTS, "record", "enum", "fixed", "union"}
"""Java refers to a named type with such a name by its full name."""
TYPE_ATTRIBUTES = {"type", "name", "namespace", "doc", "fields", "symbols", "size", "items", "values", "aliases"}
FIELD_ATTRIBUTES = {"name", "type", "doc", "default", "order", "aliases"}
"""Any other attribute is a custom property."""
JSON_TYPES: dict[str, tuple[type, ...]] = {
    "null": (type(None),),
    "boolean": (bool,),
    "float": (int, float),
    "double": (int, float),
}
"""The Python types of a valid default, for each Avro type."""
PROMOTIONS = {
    "int": ("long", "float", "double"), "long": ("float", "double"), "float": ("double",), "string": ("bytes",),
    "bytes": ("string",),
}  # fmt: skip
"""The other types that can read a type."""
SENTENCES = {
    "READER_FIELD_MISSING_DEFAULT_VALUE": "The reader has a field without a default that the writer lacks",
    "MISSING_ENUM_SYMBOLS": "The reader's enum lacks symbols, and has no default",
    "NAME_MISMATCH": "A type has another name, and no alias",
    "FIXED_SIZE_MISMATCH": "A fixed type has another size",
    "MISSING_UNION_BRANCH": "No branch of the reader's union can read the writer's type",
    "TYPE_MISMATCH": "The reader's type cannot read the writer's",
    "AMBIGUOUS_FIELD_ALIAS": "The reader's field matches several of the writer's by its name and aliases",
}
STRING_OR_COMMENT = re.compile(r'("(?:[^"\\]|\\.)*+")|//[^\r\n]*|/\*.*?\*/', re.S)
ABSENT: Any = object()
"""The default of a field or enum that has none."""


@dataclass(eq=False)
class AvroField:
    name: str
    type: AvroType
    doc: str | None
    default: Any
    order: str
    aliases: list[str]
    properties: dict[str, Any]


@dataclass(eq=False)
class AvroType:
    """One type. While a schema is parsed, the kind `reference` stands for a named type that may be defined later."""

    kind: str
    name: str = ""
    namespace: str = ""
    doc: str | None = None
    aliases: list[str] = field(default_factory=list)
    """Full names."""
    properties: dict[str, Any] = field(default_factory=dict)
    parts: list[AvroType] = field(default_factory=list)
    """The branches of a union, or the element type of an array or map."""
    fields: list[AvroField] = field(default_factory=list)
    symbols: list[str] = field(default_factory=list)
    default: Any = ABSENT
    size: int = 0

    @property
    def full_name(self) -> str:
        return _full_name(self.name, self.namespace)

    @property
    def is_record(self) -> bool:
        return self.kind in ("record", "error")


class AvroSchema:
    kind = "AVRO"
    as_declared = False
    """Whether decoded records lack BRANCH_KEY; see `values.declared_form`."""

    def __init__(self, text: str, imports: Sequence[tuple[str, str]]) -> None:
        parser = AvroParser()
        for each in dict.fromkeys(each for _name, each in imports):
            parser.parse(each)
        self._imported = set(parser.named)
        parser.flaws.clear()
        self._root = parser.link(parser.parse(text))
        self._flaws = parser.flaws
        self._named = parser.named

    def stored(self, normalize: bool) -> str:
        return jackson_json(AvroPrinter(self._imported, normalize).type(self._root), _java_double)

    def canonical(self, normalize: bool) -> str:
        """The text with referenced types written out, as serializers for Java send it."""
        return jackson_json(AvroPrinter((), normalize).type(self._root), _java_double)

    def validate(self) -> None:
        for flaw in self._flaws:
            raise ValueError(flaw)
        for named in (each for name, each in self._named.items() if name not in self._imported):
            names = [named.name, *named.symbols, *(each.name for each in named.fields)]
            names += [each.rpartition(".")[2] for each in named.aliases]
            for name in (*names, *(named.namespace.split(".") if named.namespace else ())):
                if not re.fullmatch(r"[^\W\d]\w*", name):
                    raise ValueError(f"the name {name!r} must be letters, digits and _, and not begin with a digit")
            for each in named.fields:
                if each.default is not ABSENT and not _fits(each.default, each.type):
                    default = jackson_json(each.default, _java_double)[:100]
                    raise ValueError(f"the default {default} of the field {each.name} does not match its type")

    def field_names(self) -> set[str]:
        return {each.name for each in self._root.fields}

    def cannot_read(self, writer: AvroSchema) -> list[tuple[str, str]]:
        found = AvroComparison().compare(writer._root, self._root)
        return [(kind, f"{SENTENCES[kind]} (at {path or '/'})") for kind, path in found]

    def evolution(self, writer: AvroSchema) -> tuple[dict[str, str], dict[str, Any]]:
        """The new names of the writer's top-level fields, and the defaults of the fields that it lacks.
        Nothing if it is unreadable."""
        if not writer._root.is_record or self.cannot_read(writer):
            return {}, {}
        written = writer.field_names()
        added = [each for each in self._root.fields if each.name not in written]
        gone = written - self.field_names()
        renamed = {alias: each.name for each in added for alias in each.aliases if alias in gone}
        defaulted = (each for each in added if written.isdisjoint(each.aliases))
        return renamed, {each.name: self._shaped(_default_value(each.default, each.type)) for each in defaulted}

    @cached_property
    def reshapes(self) -> bool:
        """Whether the schema has a union of several records."""
        kinds = [self._root, *(each.type for named in self._named.values() for each in named.fields)]
        for kind in kinds:  # grows during the loop
            kinds += kind.parts
        return any(kind.kind == "union" and sum(each.is_record for each in kind.parts) > 1 for kind in kinds)

    def _shaped(self, value: Any) -> Any:
        if not self.as_declared or not isinstance(value, dict | list):
            return value
        if isinstance(value, list):
            return [self._shaped(each) for each in value]
        is_branch = isinstance(branch := value.get(BRANCH_KEY), str) and branch in self._named
        return {name: self._shaped(each) for name, each in value.items() if not (is_branch and name == BRANCH_KEY)}

    @cached_property
    def definition(self) -> Any:
        """The schema as JSON, with the types that it refers to in their places, and full names in references."""
        return AvroPrinter((), full_names=True).type(self._root)

    def type_name(self, payload: bytes) -> str:
        return self._root.full_name

    def resolved(self, value: Any) -> Any:
        """A value that was decoded with another version, with the field names and defaults of this one."""
        return _apply_reader_type(value, self._root)

    @cached_property
    def _for_decoding(self) -> Any:
        return fastavro.parse_schema(_decoding_schema(self._root, {}))

    def decode(self, payload: bytes) -> Any:
        root = self._root
        if root.kind == "bytes" and not (root.properties and _is_length_prefixed(payload)):
            return payload  # Confluent's serializers write no length then
        source = BytesIO(payload)
        value = fastavro.schemaless_reader(source, self._for_decoding, None)
        if source.tell() != len(payload):
            raise ValueError(f"{len(payload) - source.tell()} bytes are left over")
        return self._shaped(value)


parse = AvroSchema


def _full_name(name: str, namespace: str) -> str:
    """The full name that `name` means within a namespace."""
    if "." in name:
        return name.removeprefix(".")
    return f"{namespace}.{name}" if namespace else name


# ── parsing ─────────────────────────────────────────────────────────────────────────────────────────────────────────


class AvroParser:
    """Parses a schema's references and then the schema.
    All methods raise ValueError for what no version of Avro for Java reads."""

    def __init__(self) -> None:
        self.named: dict[str, AvroType] = {}
        """The named types, by full name. A name may be defined again if all its definitions are equal."""
        self.flaws: list[str] = []
        """Flaws that Java rejects but release 0.2.0 has stored. The parser ignores them."""
        self._types: list[AvroType] = []

    def parse(self, text: str) -> AvroType:
        return self._type(read_json(STRING_OR_COMMENT.sub(lambda found: found[1] or " ", text)), "")

    def link(self, root: AvroType) -> AvroType:
        """Replace all references and repeated definitions by the first definition, and return `root` after that."""
        for each in self._types:
            each.parts = [self._resolve_reference(part) for part in each.parts]
            for member in each.fields:
                member.type = self._resolve_reference(member.type)
        for each in self._types:
            if each.kind == "union":
                refuse_duplicates("a union has the type", (part.full_name or part.kind for part in each.parts))
            elif each.kind in NAMED and each is not self._resolve_reference(each):
                if self._signature(each) != self._signature(self._resolve_reference(each)):
                    raise ValueError(f"{each.full_name} is defined twice, in different ways")
        return self._resolve_reference(root)

    def _resolve_reference(self, source: AvroType) -> AvroType:
        if source.kind != "reference" and source.kind not in NAMED:
            return source
        found = self.named.get(source.full_name) or self.named.get(source.name)
        if found is None:
            raise ValueError(f"the type {source.name!r} is neither defined nor among its references")
        return found

    def _signature(self, named: AvroType) -> Any:
        printer = AvroPrinter(self.named)
        fields = [
            (each.name, printer.type(each.type), each.default, each.order, each.properties) for each in named.fields
        ]
        return named.kind, named.properties, named.symbols, named.size, fields

    def _type(self, source: Any, namespace: str) -> AvroType:
        if isinstance(source, list):
            found = AvroType("union", parts=[self._type(each, namespace) for each in source])
            if any(each.kind == "union" for each in found.parts):
                raise ValueError("a union contains a union")
        elif isinstance(source, str):
            found = AvroType(source) if source in PRIMITIVE else AvroType("reference", source, namespace)
        elif not isinstance(source, dict) or not isinstance(kind := source.get("type"), str):
            raise ValueError(f"{jackson_json(source)[:100]} is not a type")
        elif kind in (*PRIMITIVE, *ELEMENTS, *NAMED):
            reserved = TYPE_ATTRIBUTES | ({"default"} if kind == "enum" else set())
            found = AvroType(kind, properties={name: each for name, each in source.items() if name not in reserved})
            if kind in NAMED:
                self._define(found, source, namespace)
            elif kind in ELEMENTS:
                if ELEMENTS[kind] not in source:
                    raise ValueError(f"a type {kind} has no `{ELEMENTS[kind]}`")
                found.parts = [self._type(source[ELEMENTS[kind]], namespace)]
        else:
            found = AvroType("reference", kind, namespace)
        self._types.append(found)
        return found

    def _define(self, named: AvroType, source: dict[str, Any], namespace: str) -> None:
        if not _text(source, "name"):
            raise ValueError(f"a type {named.kind} has no name")
        own = _text(source, "namespace")
        named.namespace, _, named.name = _full_name(source["name"], namespace if own is None else own).rpartition(".")
        if named.full_name in PRIMITIVE:
            raise ValueError(f"a type {named.kind} has the name of the primitive type {named.name}")
        named.doc = _text(source, "doc")
        named.aliases = list(dict.fromkeys(_full_name(each, named.namespace) for each in self._aliases(source)))
        self.named.setdefault(named.full_name, named)
        if named.is_record:
            fields = source.get("fields")
            if not isinstance(fields, list) or not all(
                isinstance(each, dict) and _text(each, "name") for each in fields
            ):
                raise ValueError(f"the record {named.name} needs a list of fields, each with a name")
            named.fields = [self._field(each, named.namespace) for each in fields]
            refuse_duplicates(f"the record {named.name} has the field", (each.name for each in named.fields))
        elif named.kind == "enum":
            if not _is_texts(source.get("symbols")):
                raise ValueError(f"the `symbols` of {named.name} must be a list of strings")
            named.symbols = source["symbols"]
            refuse_duplicates(f"the enum {named.name} has the symbol", named.symbols)
            if _text(source, "default") is not None:
                named.default = source["default"]
                if named.default not in named.symbols:
                    raise ValueError(
                        f"the default {named.default!r} of the enum {named.name} is not one of its symbols"
                    )
        else:
            named.size = source.get("size", -1)
            if type(named.size) is not int or not 0 <= named.size < 1 << 31:
                raise ValueError(f"the `size` of {named.name} must be a number of bytes")

    def _field(self, source: dict[str, Any], namespace: str) -> AvroField:
        if "type" not in source:
            raise ValueError(f"the field {source['name']} has no type")
        kind = self._type(source["type"], namespace)
        default = source.get("default", ABSENT)
        if kind.kind in ("float", "double") and isinstance(default, str):
            if re.fullmatch(r"NaN|[+-]?(Infinity|(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?)", default):
                default = float(default)
        order = str(source.get("order", "ascending")).lower()
        if order not in ("ascending", "descending", "ignore"):
            raise ValueError(f"the `order` of the field {source['name']} must be ascending, descending or ignore")
        aliases = list(dict.fromkeys(self._aliases(source)))
        properties = {name: each for name, each in source.items() if name not in FIELD_ATTRIBUTES}
        return AvroField(source["name"], kind, _text(source, "doc"), default, order, aliases, properties)

    def _aliases(self, source: dict[str, Any]) -> list[str]:
        if _is_texts(source.get("aliases", [])):
            return list(source.get("aliases", []))
        self.flaws.append(f"the `aliases` of {source['name']} must be a list of strings")
        return []


def _text(source: dict[str, Any], name: str) -> str | None:
    return source[name] if isinstance(source.get(name), str) else None


def _is_texts(source: Any) -> bool:
    return isinstance(source, list) and all(isinstance(each, str) for each in source)


def _fits(value: Any, kind: AvroType, readable: bool = False) -> bool:
    """Whether Java accepts a default for a type.

    :param readable: it must also be a value of the type, which Java does not check.
    """
    if kind.kind == "union":
        return any(_fits(value, each, readable) for each in kind.parts)
    if kind.is_record:
        return isinstance(value, dict) and all(
            _fits(value.get(each.name, each.default), each.type, readable) for each in kind.fields
        )
    if kind.kind == "array":
        return isinstance(value, list) and all(_fits(each, kind.parts[0], readable) for each in value)
    if kind.kind == "map":
        return isinstance(value, dict) and all(_fits(each, kind.parts[0], readable) for each in value.values())
    if kind.kind in ("int", "long"):
        limit = 1 << (31 if kind.kind == "int" else 63)
        return type(value) is int and -limit <= value < limit
    if kind.kind == "enum" and readable:
        return value in kind.symbols
    return type(value) in JSON_TYPES.get(kind.kind, (str,))


# ── printing ────────────────────────────────────────────────────────────────────────────────────────────────────────


class AvroPrinter:
    """Makes JSON of one schema, with the attributes that Java prints, in Java's order.
    A named type is defined at its first use."""

    def __init__(self, defined: Iterable[str], sort: bool = False, full_names: bool = False) -> None:
        """:param defined: types that are only referred to. :param sort: sort aliases and custom properties."""
        self._defined = set(defined)
        self._sort = sort
        self._full_names = full_names

    def type(self, kind: AvroType, namespace: str = "") -> Any:
        if kind.kind == "union":
            return [self.type(each, namespace) for each in kind.parts]
        if kind.kind in NAMED:
            return self._named(kind, namespace)
        found = {"type": kind.kind}
        if kind.kind in ELEMENTS:
            found[ELEMENTS[kind.kind]] = self.type(kind.parts[0], namespace)
        return found | self._sort_members(kind.properties) if kind.parts or kind.properties else kind.kind

    def _named(self, named: AvroType, namespace: str) -> Any:
        if named.full_name in self._defined:
            return self._relative(named.full_name, namespace)
        self._defined.add(named.full_name)
        found: dict[str, Any] = {"type": named.kind, "name": named.name}
        if named.namespace != namespace or (self._full_names and namespace):
            found["namespace"] = named.namespace
        if named.doc is not None:
            found["doc"] = named.doc
        if named.is_record:
            found["fields"] = [self._field(each, named.namespace) for each in named.fields]
        else:
            found |= {"symbols": named.symbols} if named.kind == "enum" else {"size": named.size}
        if named.default is not ABSENT:
            found["default"] = named.default
        aliases = [self._relative(each, named.namespace) for each in self._in_order(named.aliases)]
        return found | self._sort_members(named.properties) | ({"aliases": aliases} if aliases else {})

    def _field(self, member: AvroField, namespace: str) -> dict[str, Any]:
        found = {"name": member.name, "type": self.type(member.type, namespace)}
        if member.doc is not None:
            found["doc"] = member.doc
        if member.default is not ABSENT:
            as_float = self._sort and type(member.default) is int and member.type.kind in ("float", "double")
            found["default"] = float(member.default) if as_float else self._sort_members(member.default)
        if member.order != "ascending":
            found["order"] = member.order
        if member.aliases:
            found["aliases"] = self._in_order(member.aliases)
        return found | dict(self._sort_members(member.properties))

    def _relative(self, full_name: str, namespace: str) -> str:
        within, _, name = full_name.rpartition(".")
        return name if within == namespace and name not in TYPE_WORDS and not self._full_names else full_name

    def _in_order(self, names: list[str]) -> list[str]:
        return sorted(names) if self._sort else names

    def _sort_members(self, value: Any) -> Any:
        if self._sort and isinstance(value, dict):
            return {name: self._sort_members(value[name]) for name in sorted(value)}
        return [self._sort_members(each) for each in value] if self._sort and isinstance(value, list) else value


def _java_double(number: float) -> str:
    """A number as Java's `Double.toString` prints it. Jackson quotes those that JSON lacks."""
    if not math.isfinite(number):
        return '"NaN"' if math.isnan(number) else '"Infinity"' if number > 0 else '"-Infinity"'
    if number == 0 or 1e-3 <= abs(number) < 1e7:
        return repr(number)
    digits, _, exponent = f"{Decimal(repr(number)).normalize():E}".partition("E")
    return f"{digits}{'' if '.' in digits else '.0'}E{int(exponent)}"


# ── compatibility ───────────────────────────────────────────────────────────────────────────────────────────────────


class AvroComparison(SchemaComparison[AvroType]):
    """Schema resolution as in Avro's specification. Logical types play no part in it."""

    def differences(self, writer: AvroType, reader: AvroType) -> Iterator[Incompatibility]:
        if writer.kind == "union":
            for each in writer.parts:
                yield from self.compare(each, reader)
        elif reader.kind == "union":
            if all(self.compare(writer, each) for each in reader.parts if _may_read(each, writer)):
                yield "MISSING_UNION_BRANCH", f"/{writer.name or writer.kind}"
        elif not _may_read(reader, writer):
            yield "NAME_MISMATCH" if _same_kind(reader, writer) else "TYPE_MISMATCH", ""
        elif reader.is_record:
            yield from self._fields(writer, reader)
        elif reader.kind in ELEMENTS:
            yield from self.compare(writer.parts[0], reader.parts[0], f"/{ELEMENTS[reader.kind]}")
        elif reader.size != writer.size:
            yield "FIXED_SIZE_MISMATCH", ""
        elif reader.default is ABSENT and (missing := {*writer.symbols} - {*reader.symbols}):
            yield "MISSING_ENUM_SYMBOLS", f"/symbols/{min(missing)}"

    def _fields(self, writer: AvroType, reader: AvroType) -> Iterator[Incompatibility]:
        written = {each.name: each for each in writer.fields}
        for read in reader.fields:
            path = f"/fields/{read.name}"
            matches = [written[name] for name in dict.fromkeys((read.name, *read.aliases)) if name in written]
            if len(matches) > 1:
                yield "AMBIGUOUS_FIELD_ALIAS", path
            elif matches:
                yield from self.compare(matches[0].type, read.type, path)
            elif not _fits(read.default, read.type, readable=True):
                yield "READER_FIELD_MISSING_DEFAULT_VALUE", path


def _same_kind(one: AvroType, other: AvroType) -> bool:
    return one.kind == other.kind or (one.is_record and other.is_record)


def _may_read(reader: AvroType, writer: AvroType) -> bool:
    """Whether the kinds and names of two types match. Namespaces are ignored, except in aliases."""
    if not _same_kind(reader, writer):
        return reader.kind in PROMOTIONS.get(writer.kind, ())
    return reader.name == writer.name or writer.full_name in reader.aliases


# ── decoding ────────────────────────────────────────────────────────────────────────────────────────────────────────


Siblings = tuple[str, ...]
"""The full names of the records in a union."""


def _decoding_schema(kind: AvroType, names: dict[tuple[AvroType, Siblings], str], siblings: Siblings = ()) -> Any:
    """A schema with the same encoding that fastavro accepts whatever the names are,
    and whose logical types `_convert` reads.

    :param names: the named types defined so far.
    :param siblings: given for a record that shares a union with other records.
    """
    if kind.kind == "union":
        records = tuple(each.full_name for each in kind.parts if each.is_record)
        return [_decoding_schema(each, names, records if each.is_record and records[1:] else ()) for each in kind.parts]
    if (kind, siblings) in names:
        return names[kind, siblings]
    found: dict[str, Any] = {"type": "record" if kind.is_record else kind.kind}
    if kind.kind in NAMED:
        found["name"] = names[kind, siblings] = f"T{len(names)}"
    if kind.is_record:
        found["fields"] = [{"name": each.name, "type": _decoding_schema(each.type, names)} for each in kind.fields]
    elif kind.kind == "enum":
        found["symbols"] = [f"S{at}" for at in range(len(kind.symbols))]
    elif kind.kind == "fixed":
        found["size"] = kind.size
    elif kind.kind in ELEMENTS:
        found[ELEMENTS[kind.kind]] = _decoding_schema(kind.parts[0], names)
    convert = {BRANCH_KEY: BranchName(kind.full_name).among(siblings)}.__or__ if siblings else _converter(kind)
    if convert is not None:
        return found | {"logicalType": "nebula", "convert": convert}
    return kind.kind if kind.kind in PRIMITIVE else found


def _converter(kind: AvroType) -> Callable[[Any], Any] | None:
    """The function that makes a Python value of what fastavro has read; None if that is the value already."""
    logical = f"{kind.kind} {kind.properties.get('logicalType')}"
    if kind.kind == "enum":
        return {f"S{at}": symbol for at, symbol in enumerate(kind.symbols)}.__getitem__
    if logical in ("bytes decimal", "fixed decimal"):
        precision = kind.properties.get("precision")
        scale = kind.properties.get("scale", 0)
        if type(precision) is type(scale) is int and 0 <= scale <= precision > 0:
            return lambda data: Decimal(f"{int.from_bytes(data, signed=True)}E{-scale}")
    return _duration if logical == "fixed duration" and kind.size == 12 else CONVERTERS.get(logical)


def _convert(value: Any, schema: Any, _reader_schema: Any) -> Any:
    """Convert to a logical type.
    A value that Python's type cannot hold, such as a time after the year 9999, stays as it was written."""
    with suppress(ValueError, ArithmeticError):
        return schema["convert"](value)
    return value


def _default_value(default: Any, kind: AvroType) -> Any:
    """A valid default as `decode` would return it."""
    if kind.kind == "union":
        branch = next(each for each in kind.parts if _fits(default, each, readable=True))
        names_branch = branch.is_record and sum(each.is_record for each in kind.parts) > 1
        value = _default_value(default, branch)
        return {BRANCH_KEY: branch.full_name} | value if names_branch else value
    if kind.is_record:
        return {each.name: _default_value(default.get(each.name, each.default), each.type) for each in kind.fields}
    if kind.kind == "array":
        return [_default_value(each, kind.parts[0]) for each in default]
    if kind.kind == "map":
        return {name: _default_value(each, kind.parts[0]) for name, each in default.items()}
    value = default.encode("latin-1", "replace") if kind.kind in ("bytes", "fixed") else default
    convert = None if kind.kind == "enum" else _converter(kind)
    return value if convert is None else _convert(value, {"convert": convert}, None)


def _apply_reader_type(value: Any, kind: AvroType) -> Any:
    """Rename the members of records by the aliases of a reader's type, and add its defaults."""
    if kind.kind == "union":
        branch = _reading_branch(value, kind)
        return value if branch is None else _apply_reader_type(value, branch)
    if kind.kind == "array" and isinstance(value, list):
        return [_apply_reader_type(each, kind.parts[0]) for each in value]
    if kind.kind == "map" and isinstance(value, dict):
        return {name: _apply_reader_type(each, kind.parts[0]) for name, each in value.items()}
    if kind.kind == "enum" and kind.default is not ABSENT and value not in kind.symbols:
        return kind.default
    if not kind.is_record or not isinstance(value, dict):
        return value
    found = {}
    if BRANCH_KEY in value:
        found[BRANCH_KEY] = kind.full_name if value[BRANCH_KEY] in kind.aliases else value[BRANCH_KEY]
    for member in kind.fields:
        written = next((name for name in (member.name, *member.aliases) if name in value), None)
        if written is not None:
            found[member.name] = _apply_reader_type(value[written], member.type)
        elif _fits(member.default, member.type, readable=True):
            found[member.name] = _default_value(member.default, member.type)
        else:
            raise ValueError(f"it lacks the field {member.name} of {kind.name}, which has no default")
    return found


def _reading_branch(value: Any, union: AvroType) -> AvroType | None:
    """The branch that reads a decoded list or dict; None if that is not certain."""
    if isinstance(value, dict) and BRANCH_KEY in value:
        name = value[BRANCH_KEY]
        found = [each for each in union.parts if name in each.aliases or each.name == name.rpartition(".")[2]]
    else:
        kinds = ("record", "error", "map") if isinstance(value, dict) else ("array",) if isinstance(value, list) else ()
        found = [each for each in union.parts if each.kind in kinds]
    return found[0] if len(found) == 1 else None


def _since(epoch: date, unit: str) -> Callable[[int], date]:
    step = timedelta(**{unit: 1})
    return lambda count: epoch + count * step


def _time_of_day(unit: str) -> Callable[[int], Any]:
    step = timedelta(**{unit: 1})
    return lambda count: (datetime.min + count * step).time() if 0 <= count < timedelta(1) // step else count


def _uuid(text: str) -> UUID | str:
    return found if str(found := UUID(text)) == text else text


def _duration(data: bytes) -> str:
    """Format an Avro duration as ISO 8601. A month has no fixed length, so a timedelta cannot hold it."""
    months, days, milliseconds = unpack("<3I", data)
    return f"P{months}M{days}DT{milliseconds // 1000}.{milliseconds % 1000:03}S"


def _is_length_prefixed(payload: bytes) -> bool:
    source = BytesIO(payload)
    with suppress(EOFError, IndexError):
        return bool(fastavro.schemaless_reader(source, "long", None) == len(payload) - source.tell())
    return False


CONVERTERS: dict[str, Callable[[Any], Any]] = {
    "int date": _since(date(1970, 1, 1), "days"),
    "int time-millis": _time_of_day("milliseconds"),
    "long time-micros": _time_of_day("microseconds"),
    "long timestamp-millis": _since(datetime(1970, 1, 1, tzinfo=UTC), "milliseconds"),
    "long timestamp-micros": _since(datetime(1970, 1, 1, tzinfo=UTC), "microseconds"),
    "long local-timestamp-millis": _since(datetime(1970, 1, 1), "milliseconds"),
    "long local-timestamp-micros": _since(datetime(1970, 1, 1), "microseconds"),
    "string uuid": _uuid,
}
"""The converter for each pair of type and logical type."""
LOGICAL_READERS.update({f"{kind}-nebula": _convert for kind in (*PRIMITIVE, *NAMED)})
