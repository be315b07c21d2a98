"""`serializer` with a class or a union of classes, which stand for their schema."""

from dataclasses import dataclass, field, make_dataclass, replace
from datetime import date
from decimal import Decimal
from functools import reduce
from itertools import product
from operator import or_
from typing import Any, Literal, TypedDict
from uuid import UUID, uuid4

import pydantic
from google.protobuf import message_factory
from twisted.trial.unittest import SynchronousTestCase

from nebula.errors import InvalidArgument, InvalidRecord, SchemaRefused, UndecodableRecord
from tests.client.memory_registry import client_with_registry
from tests.client.test_round_trips import Envelope
from tests.client.test_serialization import ORDER, Branch, Codec, Line, Order, Paid, Price, Status, record_of

TIER = "quick"


def plain_class(name, /, **fields):
    """A field is a type, or a type and a default."""
    members = [(key, *each) if isinstance(each, tuple) else (key, each) for key, each in fields.items()]
    return make_dataclass(name, members, kw_only=True)


def model(name, /, **fields):
    return pydantic.create_model(name, **fields)


def closed_model(name, /, **fields):
    return pydantic.create_model(name, __config__=pydantic.ConfigDict(extra="forbid"), **fields)


def pydantic_class(name, /, **fields):
    return pydantic.dataclasses.dataclass(plain_class(name, **fields), kw_only=True)


class EventTypeTests(SynchronousTestCase):
    def cases(self):
        """Each kind of class with each kind of schema, and a new registry."""
        for make, self.kind in product((plain_class, model, closed_model, pydantic_class), ("json", "avro")):
            self.client = client_with_registry()
            yield make

    def serializer(self, *classes, **options):
        return self.client.serializer("orders-value", reduce(or_, classes), kind=self.kind, **options)

    def read(self, data, *classes):
        return self.client.decode(record_of(data), reduce(or_, classes) if classes else None)

    def test_each_event_keeps_its_class(self):
        """If this failed, a cancellation would arrive as a shipment, which has the same fields."""
        for make in self.cases():
            classes = [make(name, order=int, total=Decimal) for name in ("Shipped", "Cancelled")]
            encode = self.serializer(*classes)
            self.assertEqual(self.serializer(*reversed(classes), register=False).schema_id, encode.schema_id)
            for cls, other in classes, reversed(classes):
                data = encode(event := cls(order=7, total=Decimal("1.10")))
                self.assertEqual((self.read(data, *classes), self.read(data, cls)), (event, event))
                self.assertEqual(self.read(data), {"-type": cls.__name__, "order": 7, "total": "1.10"})
                self.assertEqual(encode(self.read(data)), data)
                self.assertRaisesRegex(UndecodableRecord, f"is a {cls.__name__}, not a", self.read, data, other)

    def test_a_union_gains_members_and_fields(self):
        """If this failed, a release or a rollback could not start, old records would be unreadable,
        or an old consumer would take a new event for one that it knows."""
        for make in self.cases():
            placed, shipped, added = (make(name, order=int) for name in ("Placed", "Shipped", "Added"))
            noted = make("Placed", order=int, note=(str, "none"))
            counted = make("Placed", order=int, note=(str, "none"), count=(int | None, 1))
            releases = [placed], [placed, shipped], [placed, shipped, added], [noted, shipped, added]
            releases += ([counted, shipped, added],)
            encoders = [self.serializer(*each) for each in releases]
            self.assertEqual(len({each.schema_id for each in encoders}), len(releases))
            for encode, classes in zip(encoders, releases, strict=True):
                self.assertEqual(self.read(encode(classes[0](order=7)), *releases[-1]), counted(order=7))
                self.assertEqual(self.serializer(*classes)(classes[0](order=7))[5:], encode(classes[0](order=7))[5:])
            new_event = encoders[2](added(order=7))
            self.assertRaisesRegex(UndecodableRecord, "is a Added, not a", self.read, new_event, placed, shipped)

    def test_incompatible_changes(self):
        """If this failed, a release would start that cannot read the stored events."""
        for make in self.cases():
            placed, shipped, added = (make(name, order=int) for name in ("Placed", "Shipped", "Added"))
            self.serializer(placed, shipped)
            self.serializer(noted := make("Placed", order=int, note=(str, "")), shipped)
            for changed in (
                added,
                make("Placed", order=str, note=(str, "")),
                make("Placed", order=int, note=(int, 0)),
                make("Placed", order=int, note=(str, ""), total=int),
            ):
                self.assertRaises(SchemaRefused, self.serializer, changed, shipped)
            if self.kind == "json":
                self.assertRaisesRegex(
                    SchemaRefused, r"all of them: Placed \| Shipped \| Added", self.serializer, added
                )
            self.serializer(noted, shipped, added)

    def test_the_changes_that_the_manual_lists(self):
        """If this failed, a class could not lose a field or allow more values, or old records would be unreadable."""
        for make in self.cases():
            first = make("Customer", name=str, city=str)
            data = self.serializer(first)(first(name="Ada", city="London"))
            self.serializer(wider := make("Customer", name=str | None, city=str))
            self.assertEqual(self.read(data, wider).name, "Ada")
            if make is not closed_model:  # it forbids the removed field
                self.serializer(renamed := make("Customer", name=str | None, town=(str, "")))
                self.assertEqual(self.read(data, renamed), renamed(name="Ada"))

    def test_after_a_root_model(self):
        """If this failed, a subject that has a union as a `RootModel` could not get the union itself."""
        self.client, self.kind = client_with_registry(), "json"
        placed, shipped, added = model("Placed", cents=int), model("Shipped", to=str), model("Added", n=int)
        root = pydantic.RootModel[placed | shipped]
        data = self.serializer(root)(root(shipped(to="Ada")))
        self.serializer(placed, shipped, added)
        self.assertEqual(self.read(data, placed, shipped, added), shipped(to="Ada"))

    def test_values_that_are_refused(self):
        """If this failed, an event would be stored as another type, or the error would not name the field."""
        for make in self.cases():
            encode = self.serializer(make("Placed", order=int), make("Shipped", to=str))
            for value, reason in (
                (make("Lost", order=int)(order=7), "is a Lost, and should be one of Placed, Shipped"),
                ({"order": 7}, "without the key '-type'"),
                ({"-type": "Placed", "order": "7"}, "value.order"),
            ):
                self.assertRaisesRegex(InvalidRecord, reason, encode, value)

    def test_types_of_fields(self):
        """If this failed, a derived schema would refuse or change a value, or differ between two starts."""

        class Detail(pydantic.BaseModel):
            day: date
            state: Status = Status.PAID

        @dataclass
        class Mixed:
            first: Order
            either: Line | Price | int | None
            tags: frozenset[UUID]
            detail: Detail
            kind: Literal["a", "b"] = "a"
            share: float = 1
            rate: Decimal | None = Decimal("0.19")
            id: UUID = field(default_factory=uuid4)

        mixed = Mixed(ORDER, Price(Decimal(1)), frozenset([ORDER.id]), Detail(day=ORDER.day))
        for self.kind in "json", "avro":
            self.client = client_with_registry()
            encode = self.serializer(Mixed, Order, Branch)
            self.assertEqual(self.serializer(Mixed, Order, Branch).schema_id, encode.schema_id)
            for value in mixed, replace(mixed, either=None, rate=None), ORDER, Branch(0.5, [Branch(1.0)]):
                self.assertEqual(self.read(encode(value), Mixed, Order, Branch), value)

    def test_unions_that_are_refused(self):
        """If this failed, a schema would be registered under which events cannot be written or told apart."""
        client, twins = client_with_registry(), plain_class("A", n=int) | plain_class("B", n=int)
        for schema, kind, reason in (
            (Paid | Line, "protobuf", "needs field numbers"),
            (Paid | int, None, "a union of such classes"),
            (Paid | TypedDict("Plain", {"a": int}), None, "does not show its class"),
            (Envelope[Paid] | Envelope[Line], None, "two named Envelope"),
            (Paid | plain_class("Blob", data=bytes), None, "Blob.data has the type bytes"),
            (Paid | plain_class("Nested", it=twins), None, "a field of its own"),
            (Paid | plain_class("Open", extra=Any), "avro", "Open.extra has the type Any"),
            (Paid | plain_class("Two", a=Envelope[int], b=Envelope[str]), "avro", "only one type named Envelope"),
        ):
            self.assertRaisesRegex(InvalidArgument, reason, client.serializer, "s", schema, kind=kind)
        self.assertEqual(client._registry.schemas, [])

    def test_generated_protobuf_classes(self):
        """If this failed, the messages of one file could not share a topic."""
        self.client, self.kind = client_with_registry(), None
        text = 'syntax = "proto3"; message Placed { int64 order = 1; } message Shipped { int64 order = 1; }'
        types = Codec("PROTOBUF", text)._schema.descriptor.message_types_by_name
        classes = [message_factory.GetMessageClass(each) for each in types.values()]
        encode = self.serializer(*classes)
        for cls in classes:
            self.assertEqual(self.read(encode(cls(order=7)), *classes), cls(order=7))
        self.assertRaisesRegex(InvalidArgument, "generated Protobuf|do not combine", self.serializer, classes[0], Paid)
