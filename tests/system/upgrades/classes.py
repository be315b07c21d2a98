"""Generates classes and values, writes and reads them with the Nebula that Python finds,
and prints the outcomes as JSON.

`test_classes` runs this file with each release and with the checkout, so it uses only what 0.3.0 has.
Its arguments are a broker's address, its registry's URL, and the first and last seed.

Whether an outcome is right is decided without Nebula:
by the value that was written, by pydantic, by fastavro or by Google's library.
"""

from __future__ import annotations

import dataclasses
import json
import sys
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import reduce
from io import BytesIO
from itertools import count
from operator import or_
from random import Random
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID, uuid4

import attrs
import fastavro
import pydantic
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from pydantic import AliasChoices, AliasPath, BeforeValidator, ConfigDict, Field, Json, TypeAdapter, create_model, v1
from typing_extensions import TypedDict

from nebula.client import Message, NebulaClient
from nebula.client.core.records.building import encoded

T = TypeVar("T")
Status = Enum("Status", {"NEW": "new", "PAID": "paid"})
UNKNOWN = object()
"""Stands for the result of reading a record that is invalid."""
PROTO_HEAD = """syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
import "confluent/type/decimal.proto"; enum Status { NEW = 0; PAID = 1; }"""


class Sample(NamedTuple):
    """A type, one of its values, and a record of another producer."""

    hint: Any
    value: Any
    foreign: Any
    """The other producer's JSON."""
    read: Any
    """The right result of reading `foreign`."""
    avro: Any = None
    proto: str | None = None


def scalar(hint, value, foreign, avro=None, proto=None):
    return Sample(hint, value, foreign, value, avro, proto)


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


MOMENT, DECIMAL = datetime(2026, 3, 1, 12, tzinfo=UTC), logical("bytes", "decimal", precision=25, scale=2)
SCALARS = {
    "int": scalar(int, 7, 7, "long", "int64"),
    "float": scalar(float, 0.1, 0.1, "double", "double"),
    "whole float": scalar(float, 1.2345678901234568e20, 123456789012345680000, "double", "double"),
    "bool": scalar(bool, True, True, "boolean", "bool"),
    "str": scalar(str, "1", "1", "string", "string"),
    "UUID": scalar(UUID, UUID(int=7), str(UUID(int=7)), logical("string", "uuid"), "string"),
    "date": scalar(date, MOMENT.date(), "2026-03-01", logical("int", "date"), "string"),
    "datetime": scalar(datetime, MOMENT, "2026-03-01T12:00:00Z", logical("long", "timestamp-micros"),
        "google.protobuf.Timestamp"),
    "timedelta": scalar(timedelta, timedelta(seconds=90), "PT90S", "string", "google.protobuf.Duration"),
    "Decimal": scalar(Decimal, Decimal("10.45"), 10.45, DECIMAL, "confluent.type.Decimal"),
    "long Decimal": scalar(Decimal, Decimal("1234567890123456789.01"), "NUMBER 1234567890123456789.01", DECIMAL,
        "string"),
    "enum": scalar(Status, Status.PAID, "paid", "enum", "Status"),
    "enum by name": scalar(Status, Status.PAID, "PAID", "enum", "Status"),
    "Literal": scalar(Literal["a", "b"], "b", "b", "string", "string"),
    "Any": scalar(Any, {"a": [0.5]}, {"a": [0.5]}),
    "text of a UUID": scalar(UUID | str, str(UUID(int=7)), str(UUID(int=7))),
    "date or datetime": scalar(datetime | date, MOMENT.date(), "2026-03-01"),
}  # fmt: skip
VALIDATED = {
    "float validator": Sample(Annotated[Decimal, BeforeValidator(lambda net: net * 1.25)], 10.4, 10.4, 10.4),
    "Decimal validator": scalar(Annotated[Decimal, BeforeValidator(lambda net: net * Decimal(1))], Decimal("0.5"), 0.5),
    "idle validator": SCALARS["long Decimal"]._replace(hint=Annotated[Decimal, BeforeValidator(lambda net: net)]),
    "enum validator": Sample(Annotated[Status, BeforeValidator(str.lower)], "PAID", "PAID", "PAID"),
    "Json": Sample(Json[list[int]], "[1]", "[1]", "[1]"),
    "Json of a string": Sample(Json[str], '"12"', '"12"', '"12"'),
    "Json of a Decimal": Sample(Json[Decimal], '"0.10000000000000000001"', '"0.5"', '"0.5"'),
}
"""Types that only pydantic knows. `value` and `read` are inputs of the validation."""
CONFIGS = {
    "default": ConfigDict(),
    "strict": ConfigDict(strict=True),
    "forbid": ConfigDict(extra="forbid"),
    "allow": ConfigDict(extra="allow"),
    "by name": ConfigDict(populate_by_name=True),
}


class Classes:
    """Draws the classes of one seed."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.numbers = count()
        self.features = set()
        self.messages = []

    def choose(self, *names):
        self.features.add(name := self.random.choice(names))
        return name

    def field(self, depth, in_pydantic):
        if in_pydantic and self.random.random() < 0.2:
            return VALIDATED[self.choose(*VALIDATED)]
        item = self.record(depth - 1) if depth and self.random.random() < 0.4 else SCALARS[self.choose(*SCALARS)]
        hint, value, foreign, read, avro, proto = item
        if avro == "enum":
            avro = {"type": "enum", "name": f"E{next(self.numbers)}", "symbols": ["NEW", "PAID"]}
        array = avro and {"type": "array", "items": avro}, proto and f"repeated {proto}"
        match self.choose("bare", "bare", "bare", "optional", "list", "tuple", "dict", "named tuple"):
            case "optional":
                return Sample(hint | None, value, foreign, read, avro and ["null", avro], proto and f"optional {proto}")
            case "list":
                return Sample(list[hint], [value], [foreign], [read], *array)
            case "tuple":
                return Sample(tuple[hint, ...], (value,), [foreign], (read,), *array)
            case "dict":
                schemas = avro and {"type": "map", "values": avro}, proto and f"map<string, {proto}>"
                return Sample(dict[str, hint], {"k": value}, {"k": foreign}, {"k": read}, *schemas)
            case "named tuple":
                row = NamedTuple("Row", [("it", hint)])  # noqa: UP014
                return Sample(row, row(value), [foreign], row(read), *array)
        return item._replace(avro=avro)

    def record(self, depth):
        kind = self.choose(
            *["dataclass", "model", "typed_dict"] * 3, "model", "pydantic_dataclass", "model_v1", "attrs"
        )
        name, is_pydantic = f"R{next(self.numbers)}", kind in ("model", "pydantic_dataclass")
        fields = {f"f{at}": self.field(depth, is_pydantic) for at in range(self.random.randint(1, 3))}
        sample, stored = getattr(self, kind)(name, fields)
        avro = proto = None
        if all(each.avro for each in stored.values()):
            avro = {"type": "record", "name": name, "fields": [{"name": k, "type": v.avro} for k, v in stored.items()]}
        if all(each.proto for each in stored.values()):
            lines = (f"{each.proto} {key} = {at};" for at, (key, each) in enumerate(stored.items(), 1))
            self.messages.append(f"message {(proto := name)} {{ {' '.join(lines)} }}")
        return sample._replace(avro=avro, proto=proto)

    # Each kind of class returns its sample, and its fields under the names that a schema has for them.

    def dataclass(self, name, fields):
        hints, values, foreign, read = columns(fields)
        match self.choose("plain", "plain", "computed field", "generated field", "late field", "generic"):
            case "computed field":
                default = self.random.choice([dataclasses.MISSING, 0, len(fields)])
                total = "total", int, dataclasses.field(init=False, default=default)
                compute = {"__post_init__": lambda self: setattr(self, "total", len(fields))}
                cls = dataclasses.make_dataclass(name, [*hints.items(), total], namespace=compute)
                return Sample(cls, cls(**values), foreign | {"total": 99}, cls(**read)), fields | {
                    "total": SCALARS["int"]
                }
            case "generated field" | "late field" as feature:
                late = {"__post_init__": lambda self: setattr(self, "id", uuid4())} if feature == "late field" else {}
                field = dataclasses.field(init=False, default_factory=dataclasses.MISSING if late else uuid4)
                cls = dataclasses.make_dataclass(name, [*hints.items(), ("id", UUID, field)], namespace=late)
                value, expected = cls(**values), cls(**read)
                value.id = expected.id = UUID(int=7)
                return Sample(cls, value, foreign | {"id": str(value.id)}, expected), fields | {"id": SCALARS["UUID"]}
            case "generic":
                cls = dataclasses.make_dataclass(name, (hints | {"f0": T}).items(), bases=(Generic[T],))
                return Sample(cls[hints["f0"]], cls(**values), foreign, cls(**read)), fields
        cls = dataclasses.make_dataclass(name, hints.items())
        return Sample(cls, cls(**values), foreign | {"added": 1}, cls(**read)), fields

    def attrs(self, name, fields):
        hints, values, foreign, read = columns(fields)
        cls = attrs.make_class(name, {key: attrs.field(type=hint) for key, hint in hints.items()})
        return Sample(cls, cls(**values), foreign, cls(**read)), fields

    def typed_dict(self, name, fields):
        hints, values, foreign, read = columns(fields)
        match self.choose("complete", "missing member", "null member", "further member", "unresolved member"):
            case "missing member":
                del foreign["f0"], read["f0"]
            case "null member":
                foreign["f0"] = read["f0"] = None
            case "further member":
                foreign["added"] = read["added"] = 0.5
            case "unresolved member":
                hints["f0"] = "OnlyForTypeCheckers"
        return Sample(TypedDict(name, hints), values, foreign, read), fields

    def model_v1(self, name, fields):
        hints, values, foreign, read = columns(fields)
        cls = v1.create_model(name, **{key: (hint, ...) for key, hint in hints.items()})
        return Sample(cls, cls(**values), foreign, cls(**read)), fields

    def model(self, name, fields):
        def make(annotated, config):
            members = {"size": pydantic.computed_field(property(lambda self: 7), return_type=int)} if computes else {}
            return type(name, (pydantic.BaseModel,), {"__annotations__": annotated, "model_config": config, **members})

        computes = self.choose("no property", "no property", "computed property") == "computed property"
        sample, stored = self.validated(make, fields)
        return sample, stored | ({"size": SCALARS["int"]} if computes else {})

    def pydantic_dataclass(self, name, fields):
        def make(annotated, config):
            cls = type(name, (), {"__annotations__": annotated})
            return pydantic.dataclasses.dataclass(cls, config=config, kw_only=True)

        return self.validated(make, fields)[0], fields

    def validated(self, make, fields):
        """A class of pydantic's. Each field has a default, so that reading it from the wrong place raises no error."""
        annotated, stored, values, foreign, read = {}, {}, {}, {}, {}
        for at, (key, each) in enumerate(fields.items()):
            options, path = {
                "no alias": ({}, [key]),
                "alias": ({"alias": f"a{at}"}, [f"a{at}"]),
                "serialization alias": ({"serialization_alias": f"s{at}"}, [key]),
                "validation alias": ({"validation_alias": f"v{at}"}, [f"v{at}"]),
                "alias of another name": ({"validation_alias": f"f{at + 1}"}, [f"f{at + 1}"]),
                "alias choices": ({"validation_alias": AliasChoices(f"v{at}", f"w{at}")}, [f"w{at}"]),
                "alias path": ({"validation_alias": AliasPath(f"p{at}", "x")}, [f"p{at}", "x"]),
            }[self.alias_kind(key in values)]
            annotated[key] = Annotated[each.hint, Field(default_factory=lambda: None, **options)]
            stored[options.get("alias") or options.get("serialization_alias") or key] = each
            for tree, leaf in ((values, each.value), (foreign, each.foreign), (read, each.read)):
                tree[path[0]] = {"x": leaf} if path[1:] else leaf
        if self.choose("no stray member", "no stray member", "stray member") == "stray member":
            foreign, read = ({list(fields)[-1]: "stray"} | each for each in (foreign, read))
        cls = make(annotated, CONFIGS[self.choose("default", *CONFIGS)])
        adapter, expected = TypeAdapter(cls), UNKNOWN
        with suppress(ValueError, TypeError):
            expected = adapter.validate_json(json_of(foreign))
        if self.features & EXCEEDS_PYDANTIC:
            with suppress(ValueError, TypeError):
                expected = adapter.validate_python(read)
        return Sample(cls, adapter.validate_python(values), foreign, expected), stored

    def alias_kind(self, name_is_taken):
        kinds = ["alias", "validation alias", "alias of another name", "alias choices", "alias path"]
        return self.choose(*kinds, *([] if name_is_taken else ["serialization alias", *["no alias"] * 5]))


RANDOM_VALUES = {"generated field", "late field"}
MORE_DIGITS = {"long Decimal", "idle validator"}
"""With these, pydantic alone would round a number."""
EXCEEDS_PYDANTIC = {*MORE_DIGITS, "enum by name", "Decimal validator", "text of a UUID"}
"""With these, a release reads more than `validate_json` does, or chooses another type of a union."""


def columns(fields):
    """The hints, values, foreign members and expected results, each by field name."""
    return [{key: each[at] for key, each in fields.items()} for at in range(4)]


def json_of(plain):
    number = SCALARS["long Decimal"].foreign
    return json.dumps(plain).replace(f'"{number}"', number.removeprefix("NUMBER ")).encode()


def described(value):
    """A value with all its types, in a form that can be compared."""
    if isinstance(value, pydantic.BaseModel | v1.BaseModel):
        return [type(value).__name__, described(dict(value))]
    if dataclasses.is_dataclass(value):
        return [type(value).__name__, described(vars(value))]
    if isinstance(value, dict):
        return {key: described(each) for key, each in sorted(value.items())}
    if isinstance(value, list | tuple):
        return [type(value).__name__, *map(described, value)]
    return value.isoformat() if isinstance(value, datetime) else repr(value)


def record_of(data):
    return Message("t", 0, 0, 0, None, data, ())


class Outcomes(dict):
    """For each case: whether its result is right, the result, and the bytes that were written."""

    def __init__(self, client):
        self.client = client

    def note(self, title, expected, read, write=bytes):
        data = b""
        try:
            found = described(read(data := write()))
        except Exception as error:
            found = f"{type(error).__name__}: {error}"
        self[title] = {"right": found == described(expected), "found": found, "bytes": data.hex()}

    def round_trip(self, title, sample, *schema, **options):
        encode = self.client.serializer(title.partition(":")[0], *schema, **options)
        self.note(title, sample.value, lambda data: self.decoded(data, sample.hint), lambda: encode(sample.value))

    def decoded(self, data, into):
        return self.client.decode(record_of(data), into)

    def of_classes(self, seed):
        classes = Classes(seed)
        try:
            sample = classes.record(seed % 3)
        except (ValueError, TypeError, NameError, RuntimeError):  # pydantic refuses the class or the value
            return
        title = f"{seed}: {', '.join(sorted(classes.features))}"
        self.note(f"foreign-{title}", sample.read, lambda _: record_of(json_of(sample.foreign)).json(sample.hint))
        if hasattr(sample.hint, "model_validate") and not classes.features & (MORE_DIGITS | RANDOM_VALUES):
            with suppress(ValueError, TypeError):
                own = sample.hint.model_validate(json.loads(data := json_of(sample.foreign)))
                self.note(f"pydantic-{title}", own, lambda _: record_of(data).json(sample.hint))
        self.note(
            f"json-{title}",
            sample.value,
            lambda data: record_of(data).json(sample.hint),
            lambda: encoded(sample.value, "value"),
        )
        if sample.avro:
            self.round_trip(f"avro-{title}", sample, sample.avro)
        if sample.proto:
            self.round_trip(f"protobuf-{title}", sample, PROTO_HEAD + " ".join(classes.messages), message=sample.proto)

    def of_union(self, seed):
        """Classes for the records of an Avro union, whose names and fields resemble each other more or less."""
        random = Random(seed)
        naming = random.choice(["same names", "lower case", "other names"])
        kind = random.choice(["dataclass", "model", "subclass"])
        classes, branches, values = [], [], []
        for name in ("Card", "GiftCard"):
            cents = random.choice([SCALARS["int"], SCALARS["int"], SCALARS["float"]])
            fields = {"cents": cents} | {key: SCALARS["str"] for key in ("code", "note") if random.random() < 0.4}
            hints, given, *_ = columns(fields)
            if kind == "model":
                classes.append(create_model(name, **{key: (hint, ...) for key, hint in hints.items()}))
            else:
                bases = (
                    tuple(classes) if kind == "subclass" and classes and given.keys() > vars(values[0]).keys() else ()
                )
                classes.append(dataclasses.make_dataclass(name, hints.items(), bases=bases))
            values.append(classes[-1](**given))
            members = [{"name": key, "type": each.avro} for key, each in fields.items()]
            members[1:] = [each | {"default": ""} for each in members[1:]]
            lower = {"Card": "card", "GiftCard": "gift_card"}[name]
            other = name if (kind, name) == ("subclass", "Card") else f"V{len(classes)}"
            record = {"same names": name, "lower case": lower, "other names": other}
            branches.append({"type": "record", "name": record[naming], "fields": members})
        schema = {"type": "record", "name": "Order", "fields": [{"name": "paid", "type": branches}]}
        hint = reduce(or_, classes)
        order = (
            create_model("Order", paid=(hint, ...))
            if kind == "model"
            else dataclasses.make_dataclass("Order", [("paid", hint)])
        )
        encode = self.client.serializer(f"union-{seed}", schema)
        twins = ", twins" if branches[0]["fields"] == branches[1]["fields"] else ""
        for at, value in enumerate(values):
            self.of_branch(f"{seed}.{at}: Avro union, {naming}, {kind}{twins}", order(paid=value), schema, at, encode)

    def of_branch(self, title, value, schema, at, encode):
        name = schema["fields"][0]["type"][at]["name"]
        fastavro.schemaless_writer(theirs := BytesIO(), schema, {"paid": (name, vars(value.paid))})
        data = b"\0" + encode.schema_id.to_bytes(4) + theirs.getvalue()
        self.note(f"write-{title}", data, bytes, lambda: encode(value))
        self.note(f"read-{title}", value, lambda _: self.decoded(data, type(value)))

    def of_relay(self, seed):
        """A program decodes a Protobuf record into its generated class, changes it, and writes it.
        Upstream may have added fields."""
        random = Random(seed)
        added = random.randint(0, 2), random.randint(0, 1)
        old, new = generated_class(0, 0), generated_class(*added)
        message = new(
            line={f"f{at}": "x" for at in range(1 + added[1])}, **{f"f{at}": "y" for at in range(1 + added[0])}
        )
        upstream = self.client.serializer(f"upstream-{seed}", new)(message)
        encode = self.client.serializer(f"relay-{seed}", old)

        def relay():
            found = self.decoded(upstream, old)
            found.f0 = "changed"
            return encode(found)

        message.f0 = "changed"
        self.note(
            f"relay-{seed}: Protobuf relay, {added} fields added", message, lambda data: self.decoded(data, new), relay
        )


def generated_class(added, added_to_line):
    """The class that protoc generates for a message with a nested message."""
    file = descriptor_pb2.FileDescriptorProto(name="order.proto", package="shop", syntax="proto3")
    for name, more in (("Order", added), ("Line", added_to_line)):
        message = file.message_type.add(name=name)
        for at in range(1 + more):
            message.field.add(name=f"f{at}", number=at + 2, type="TYPE_STRING", label="LABEL_OPTIONAL")
    file.message_type[0].field.add(
        name="line", number=1, type="TYPE_MESSAGE", type_name=".shop.Line", label="LABEL_OPTIONAL"
    )
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))


def main(bootstrap, registry_url, first, last):
    with NebulaClient(bootstrap, registry_url=registry_url, timeout=300, request_timeout=300) as client:
        outcomes = Outcomes(client)
        for seed in range(int(first), int(last) + 1):
            outcomes.of_classes(seed)
            if seed % 8 == 0:
                outcomes.of_union(seed)
            if seed % 80 == 0:
                outcomes.of_relay(seed)
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
