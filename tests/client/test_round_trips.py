"""The contract of the serializers: whatever is published decodes to an equal value of the same class,
and can be published again.

Classes, their schemas and their values are generated together.
`tests.client.test_serialization_with_registry` does the same with pydantic's models.
"""

from collections.abc import Collection, Iterable, MutableSequence
from collections.abc import Set as AbstractSet
from dataclasses import asdict, dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import reduce
from io import BytesIO
from ipaddress import IPv4Address
from itertools import count
from operator import or_
from typing import Any, Final, Generic, Literal, NamedTuple, TypeAliasType, TypeVar
from uuid import UUID, uuid4

import fastavro
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Message
from nebula.client.core.records.building import encoded
from tests.client.test_serialization import Codec, Status, record_of
from tests.support.tiers import in_tier

TIER = "quick"

PROTO_HEAD = """syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
import "confluent/type/decimal.proto"; enum Status { NEW = 0; PAID = 1; }"""
EXAMPLES = settings(max_examples=20, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))


class Shape(NamedTuple):
    """A type in each notation, and its values."""

    hint: Any
    values: Any
    avro: Any
    proto: str


def logical(kind, name, **overrides):
    return {"type": kind, "logicalType": name, **overrides}


SCALARS = [
    Shape(int, st.integers(-(2**63), 2**63 - 1), "long", "int64"),
    Shape(float, st.floats(allow_nan=False, allow_infinity=False), "double", "double"),
    Shape(bool, st.booleans(), "boolean", "bool"),
    Shape(str, st.text(max_size=70), "string", "string"),
    Shape(UUID, st.uuids(), logical("string", "uuid"), "string"),
    Shape(date, st.dates(), logical("int", "date"), "string"),
    Shape(datetime, st.datetimes(timezones=st.just(UTC)), logical("long", "timestamp-micros"),
          "google.protobuf.Timestamp"),
    Shape(timedelta, st.timedeltas(timedelta(-9999), timedelta(9999)), "string", "google.protobuf.Duration"),
    Shape(Decimal, st.decimals(-(10**20), 10**20, places=4), logical("bytes", "decimal", precision=25, scale=4),
          "confluent.type.Decimal"),
    Shape(IPv4Address, st.ip_addresses(v=4), "string", "string"),
    Shape(Status, st.sampled_from(Status), None, "Status"),
]  # fmt: skip


class Shapes:
    """Draws the classes of one example."""

    def __init__(self, draw, make_class, unions):
        self.draw, self.make_class, self.unions = draw, make_class, unions
        self.numbers = count()
        self.messages = []

    def record(self, fields):
        name = f"R{next(self.numbers)}"
        members = {f"f{index}": field for index, field in enumerate(fields)}
        cls = self.make_class(name, {key: member.hint for key, member in members.items()})
        avro = {"type": "record", "name": name, "fields": [{"name": k, "type": v.avro} for k, v in members.items()]}
        lines = (f"{field.proto} f{index} = {index + 1};" for index, field in enumerate(fields))
        self.messages.append(f"message {name} {{ {' '.join(lines)} }}")
        return Shape(cls, st.builds(cls, **{key: member.values for key, member in members.items()}), avro, name)

    def nested(self, depth):
        return self.record([self.field(depth) for _ in range(self.draw(st.integers(1, 3)))])

    def scalar(self):
        shape = self.draw(st.sampled_from(SCALARS))
        enum = {"type": "enum", "name": f"E{next(self.numbers)}", "symbols": ["NEW", "PAID"]}
        return shape._replace(avro=shape.avro or enum)

    def item(self, depth):
        kind = self.draw(st.sampled_from(["scalar", "record", "twins"][: 1 + bool(depth) * (1 + self.unions)]))
        if kind != "twins":
            return self.scalar() if kind == "scalar" else self.nested(depth - 1)
        field = self.draw(st.sampled_from(SCALARS[:-1]))
        twins = [self.record([field]) for _ in range(2)] + [self.nested(depth - 1)]
        hint = reduce(or_, (twin.hint for twin in twins))
        return Shape(hint, st.one_of(twin.values for twin in twins), [twin.avro for twin in twins], "")

    def field(self, depth):
        hint, values, avro, proto = shape = self.item(depth)
        lists = st.lists(values, max_size=2)
        array, branches = {"type": "array", "items": avro}, avro if isinstance(avro, list) else [avro]
        maps = st.dictionaries(st.uuids(), values, max_size=2)
        return self.draw(st.sampled_from([
            shape,
            Shape(hint | None, st.none() | values, ["null", *branches], f"optional {proto}"),
            Shape(list[hint], lists, array, f"repeated {proto}"),
            Shape(tuple[hint, ...], lists.map(tuple), array, f"repeated {proto}"),
            Shape(dict[UUID, hint], maps, {"type": "map", "values": avro}, f"map<string, {proto}>"),
        ]))  # fmt: skip


class RoundTrips:
    """The property, for the classes that `make_class` makes."""

    def check(self, kind, unions=False):
        @EXAMPLES
        @given(st.data())
        def holds(data):
            shapes = Shapes(data.draw, self.make_class, unions)
            shape = shapes.nested(2)
            codec = {
                "AVRO": lambda: Codec(kind, shape.avro),
                "PROTOBUF": lambda: Codec(kind, PROTO_HEAD + " ".join(shapes.messages), shape.proto),
                "JSON": lambda: Codec(kind, {"type": "object"}),
            }[kind]()
            value = data.draw(shape.values)
            written = codec.encode(value)
            self.assertEqual(codec.decode(written, shape.hint), value)
            self.assertEqual(codec.decode(codec.encode(codec.decode(written)), shape.hint), value)
            if kind == "AVRO":
                plain = fastavro.schemaless_reader(BytesIO(written[5:]), shape.avro, return_named_type=True)
                fastavro.schemaless_writer(reference := BytesIO(), shape.avro, plain)
                self.assertEqual(codec.decode(written[:5] + reference.getvalue(), shape.hint), value)
            if kind == "JSON":
                self.assertEqual(record_of(encoded(value, "value")).json(shape.hint), value)

        holds()

    def test_avro(self):
        """If this failed, a value would be stored or read as another one, such as a refund as a payment."""
        self.check("AVRO", unions=True)

    def test_protobuf(self):
        """If this failed, the serializer would write a message that `decode` refuses or changes."""
        self.check("PROTOBUF")

    def test_json(self):
        """If this failed, the client could not read its own JSON, with or without a schema."""
        self.check("JSON")


@in_tier("gate")
class DataclassTests(RoundTrips, SynchronousTestCase):
    """Dataclasses."""

    def make_class(self, name, fields):
        return make_dataclass(name, list(fields.items()))


@dataclass(frozen=True)
class Event:
    cents: int
    id: UUID = field(init=False, default_factory=uuid4)


T = TypeVar("T")


@dataclass
class Envelope[T]:
    body: T


@dataclass
class Parcel(Generic[T]):  # noqa: UP046  # programs have both forms
    body: T


@dataclass
class Batch(Envelope[list[T]]):
    first: T | None


@dataclass
class Days(Batch[date]):
    pass


class AnnotationTests(SynchronousTestCase):
    """Kinds of fields that the generated classes lack, in plain JSON."""

    def check(self, hint, value):
        cls = make_dataclass("Holder", [("value", hint)])
        self.assertEqual(record_of(encoded(cls(value), "value")).json(cls).value, value)

    def test_a_field_outside_the_constructor(self):
        """If this failed, an event would get a new ID each time it is read."""
        self.check(Event, Event(1))
        self.assertIsInstance(record_of(b'{"cents": 1}').json(Event).id, UUID)

    def test_fields_that_the_class_sets(self):
        """If this failed, a record would lose a total, an ID or a list that the program had changed."""

        def compute(line):
            line.total, line.id = 500 * line.count, uuid4()

        fields = [("count", int), ("id", UUID, field(init=False))]
        for slots in (False, True):
            later = [("total", int, field(init=False, default=0)), ("state", str, field(init=False, default="new"))]
            later += [("tags", list[str], field(init=False, default_factory=list))]
            cls = make_dataclass("Line", fields + later, namespace={"__post_init__": compute}, slots=slots)
            stored = {"count": 3, "total": 1, "id": UUID(int=7), "state": "paid", "tags": ["a"]}
            self.assertEqual(asdict(record_of(encoded(stored, "value")).json(cls)), stored)
            self.assertEqual(record_of(b'{"count": 3}').json(cls).total, 1500)

    def test_a_field_that_the_class_sets_does_not_fit(self):
        """If this failed, a record would silently get a new ID in place of its own."""
        self.assertRaisesRegex(ValueError, r"\.id", record_of(b'{"cents": 1, "id": "order-7"}').json, Event)
        lax = make_dataclass("Lax", [("total", int, field(init=False, default=None))])
        self.assertEqual(record_of(encoded(lax(), "value")).json(lax), lax())

    def test_integers_in_a_float(self):
        """If this failed, a large integer would be rounded, or a float that JavaScript has written would
        become an integer."""
        self.check(float, 2**53 + 1)
        self.assertEqual(
            repr(record_of(b"[1, 123456789012345680000]").json(list[float])), "[1.0, 1.2345678901234568e+20]"
        )

    def test_generic_classes(self):
        """If this failed, the body of an `Envelope[Event]` would be a dict, and a date in it a string."""
        day = date(2026, 3, 1)
        for cls in Envelope, Parcel:
            self.check(cls[Event], cls(Event(1)))
            self.check(cls[cls[date]], cls(cls(day)))
            self.check(cls[Any], cls({"a": 1}))
        self.check(Batch[date], Batch([day], day))
        self.check(Days, Days([day], None))

    def test_other_annotations(self):
        """If this failed, a published value could not be read, or a date would become a datetime."""
        day, size = date(2026, 3, 1), Enum("Size", {"SMALL": 1, "OTHER": "2"})
        stay = NamedTuple("Stay", [("nights", int), ("day", date)])  # noqa: UP014
        self.check(stay, stay(2, day))
        self.check(dict[size, int], {size.SMALL: 1, size.OTHER: 2})
        self.check(list[datetime | date], [day, datetime(2026, 3, 1, tzinfo=UTC)])

    def test_wrapped_and_abstract_types(self):
        """If this failed, a Decimal or a date under one of these annotations would come back as a string."""
        day, pair = date(2026, 3, 1), TypeAliasType("pair", tuple[T, T], type_params=(T,))
        self.check(Final[Decimal], Decimal("1.10"))
        self.check(TypeAliasType("Money", Decimal) | None, Decimal("1.10"))
        self.check(pair[date], (day, day))
        self.check(TypeAliasType("Quoted", "list[int]"), [1])
        self.check(AbstractSet[date], {day})
        for container in (Collection, Iterable, MutableSequence):
            self.check(container[date], [day])

    def test_indistinguishable_classes(self):
        """If this failed, one kind of job would run as another, or distinct classes would be refused."""
        delete, welcome = (make_dataclass(name, [("user", int)]) for name in ("Delete", "Welcome"))
        record = Message("t", 0, 0, 0, None, encoded(welcome(7), "value"), ())
        self.assertRaisesRegex(ValueError, "fits both Delete and Welcome", record.json, delete | welcome)
        for member in (("user", str), ("user", float), ("recipient", int)):
            self.assertEqual(record.json(make_dataclass("Other", [member]) | welcome), welcome(7))
        kinds = [make_dataclass(name, [("kind", Literal[name])]) for name in "ab"]
        self.check(kinds[0] | kinds[1], kinds[1]("b"))

    def test_a_union_of_containers(self):
        """If this failed, the items would be read as the first class, and lose the members that it lacks."""
        short, long = make_dataclass("Short", [("a", int)]), make_dataclass("Long", [("a", int), ("b", int, 0)])
        for item in (short(1), long(1, 2)):
            for first, second in ((short, long), (long, short)):
                self.check(list[first] | list[second], [item])
                self.check(dict[str, first] | dict[str, second], {"k": item})
