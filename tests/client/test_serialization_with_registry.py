"""pydantic's models and registered schemas. Confluent's serializers read what the client writes, and the reverse."""

import asyncio
import json
from dataclasses import make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from importlib import import_module
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypeAliasType, TypedDict
from uuid import uuid4

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from pydantic import (
    AfterValidator,
    AliasChoices,
    AliasPath,
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    Json,
    PlainValidator,
    SecretStr,
    TypeAdapter,
    computed_field,
    create_model,
    dataclasses,
)
from pydantic.alias_generators import to_camel
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase, TestCase

from nebula.client import Message, aio, deferred
from nebula.client.core.records.building import encoded
from nebula.errors import InvalidArgument, InvalidRecord, SchemaRefused, UndecodableRecord
from nebula.testing import Broker
from tests.client.memory_registry import client_with_registry
from tests.client.test_round_trips import RoundTrips
from tests.client.test_serialization import AVRO, ORDER, PROTO, Codec, Order, Status, record_of
from tests.support.tiers import in_tier

TIER = "quick"


class Payment(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel)

    paid_at: datetime
    net_total: Decimal
    order_status: Status


class Envelope(BaseModel):
    payments: list[Payment]


class Lenient(BaseModel):
    model_config = ConfigDict(populate_by_name=True)

    order_id: int = Field(alias="orderId")


PAYMENT = Payment(paidAt=datetime(2026, 1, 2, 3, tzinfo=UTC), netTotal=Decimal("10.10"), orderStatus=Status.PAID)
PAYMENT_AVRO = {
    "type": "record", "name": "Payment", "fields": [
        {"name": "paidAt", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "netTotal", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
        {"name": "orderStatus", "type": {"type": "enum", "name": "Status", "symbols": ["NEW", "PAID"]}},
    ],
}  # fmt: skip
PAYMENT_PROTO = """
syntax = "proto3"; import "google/protobuf/timestamp.proto"; enum Status { NEW = 0; PAID = 1; }
message Payment { google.protobuf.Timestamp paidAt = 1; string netTotal = 2; Status orderStatus = 3; }
"""


def generated() -> tuple[Any, Any]:
    """Classes as protoc makes them: the second message of a file that imports another, and the imported message."""
    pool = descriptor_pool.DescriptorPool()
    money = {
        "name": "Money",
        "field": [{"name": "cents", "number": 1, "type": "TYPE_INT64", "label": "LABEL_OPTIONAL"}],
    }
    total = {
        "name": "total",
        "number": 1,
        "type": "TYPE_MESSAGE",
        "type_name": ".shop.Money",
        "label": "LABEL_OPTIONAL",
    }
    messages = [{"name": "First"}, {"name": "Bill", "field": [total]}]
    for file in (
        {"name": "shop/money.proto", "message_type": [money]},
        {
            "name": "shop/bill.proto",
            "dependency": ["shop/money.proto"],
            "message_type": messages,
        },
    ):
        pool.AddSerializedFile(
            descriptor_pb2.FileDescriptorProto(package="shop", syntax="proto3", **file).SerializeToString()
        )
    bill, money = (
        message_factory.GetMessageClass(pool.FindMessageTypeByName(f"shop.{name}")) for name in ("Bill", "Money")
    )
    return bill, money


@in_tier("full")
class ModelTests(RoundTrips, SynchronousTestCase):
    """pydantic's models."""

    config = ConfigDict()

    def make_class(self, name, fields):
        return create_model(name, __config__=self.config, **{key: (hint, ...) for key, hint in fields.items()})

    @in_tier("quick")
    def test_types_of_pydantic(self) -> None:
        """If this failed, a URL or path would be refused, a secret would be stored as asterisks,
        or a number would be rounded."""
        codec = Codec("AVRO", {"type": "record", "name": "M", "fields": [{"name": "f", "type": "string"}]})
        for hint, value in ((HttpUrl, HttpUrl("https://example.org/a")), (Path, Path("a/b"))):
            model = self.make_class("M", {"f": hint})
            self.assertEqual(codec.decode(codec.encode(model(f=value)), model), model(f=value))
        self.assertRaises(InvalidRecord, codec.encode, self.make_class("M", {"f": SecretStr})(f=SecretStr("s")))
        model_value = record_of(b'{"f": [1.234567890123456789]}').json(self.make_class("M", {"f": list[Decimal]}))
        self.assertEqual(model_value.f, [Decimal("1.234567890123456789")])
        self.assertRaises(ValueError, record_of(b'["x"]').json, TypeAdapter(list[int]))


class OwnOutputTests(SynchronousTestCase):
    """Models that pydantic alone would not read back."""

    def test_output_that_would_be_misread(self) -> None:
        """If this failed, two fields would silently change places, or a string would come back as a number."""
        avro = Codec("AVRO", {"type": "record", "name": "M", "fields": [{"name": k, "type": "string"} for k in "ab"]})
        one_way = {"a": (str, Field(validation_alias="b")), "b": (str, Field(validation_alias="a"))}
        both_ways = {"a": (str, Field(alias="b")), "b": (str, Field(alias="a"))}
        by_name = create_model("M", __config__=ConfigDict(populate_by_name=True), **both_ways)(a="x", b="y")
        self.assertRaisesRegex(InvalidRecord, "value.a would be read from b", encoded, by_name, "value")
        parsed = create_model("M", a=(Json[Any], ...), b=(str, ""))
        for value, message in (
            (create_model("M", **one_way)(a="x", b="y"), "read from"),
            (parsed(a='"1"'), "parsed again"),
        ):
            self.assertRaisesRegex(InvalidRecord, message, avro.encode, value)
            for outer in (value, [value], create_model("Outer", it=(list[type(value)], ...))(it=[value])):
                self.assertRaisesRegex(InvalidRecord, message, encoded, outer, "value")
        shared = create_model(
            "M", a=(str, ...), b=(Annotated[str, AfterValidator(str.upper)], Field(validation_alias="a"))
        )
        for value in (create_model("M", **both_ways)(a="x", b="y"), parsed(a='"x"'), shared(a="x")):
            self.assertEqual(record_of(encoded(value, "value")).json(type(value)), value)

    def test_digits_for_a_plain_validator(self) -> None:
        """If this failed, a Decimal field with a `PlainValidator` would get another producer's number rounded."""
        digits = "0.12345678901234567890123"
        one = Annotated[Decimal | None, PlainValidator(lambda number: Decimal(str(number)))]
        many = Annotated[list[Decimal], PlainValidator(lambda numbers: [Decimal(str(number)) for number in numbers])]
        model = create_model("M", one=(one, ...), many=(many, ...), other=(Annotated[float, PlainValidator(str)], ...))
        model_value = record_of(f'{{"one": {digits}, "many": [{digits}], "other": {digits}}}'.encode()).json(model)
        self.assertEqual(
            dict(model_value), {"one": Decimal(digits), "many": [Decimal(digits)], "other": str(float(digits))}
        )

    def test_an_extra_field_with_the_reserved_name(self) -> None:
        """If this failed, a member of another producer's JSON would be dropped although the model allows it."""
        model = create_model("M", __config__=ConfigDict(extra="allow"))
        self.assertEqual(record_of(b'{"-type": "x"}').json(model).model_extra, {"-type": "x"})

    def test_no_private_attributes(self) -> None:
        """If this failed, a release of pydantic could break the client without a deprecation."""
        for path in Path(aio.__file__).parent.rglob("*.py"):
            self.assertNotRegex(path.read_text(), r'__pydantic_|__json_encoder__|"_type"', path)


@in_tier("full")
class StrictModelTests(ModelTests):
    """Models that convert nothing and allow no other fields."""

    config = ConfigDict(strict=True, extra="forbid")

    @in_tier("quick")
    def test_still_strict(self) -> None:
        """If this failed, reading a record would turn a strict model's checks off."""
        self.assertRaises(ValueError, record_of(b'{"f": "1"}').json, self.make_class("M", {"f": int}))


class SchemaCases:
    """The tests that need only a `client` with an empty registry."""

    def test_a_model_with_other_fields(self) -> None:
        """If this failed, a program of 0.3.0 that writes a subclass or a larger dict would fail,
        or lose those fields."""
        order = create_model("Order", id=(int, ...))
        gift, fields = create_model("Gift", __base__=order, note=(str, ...)), {"id": 1, "note": "for Ada"}
        encode = self.client.serializer("orders-value", order)
        for value in (gift(**fields), fields):
            self.assertEqual(self.client.decode(record_of(encode(value))), fields)

    def test_nested_models_gain_fields_twice(self) -> None:
        """If this failed, a third release or a rollback could not start,
        or a wrong value or an incompatible model would pass."""

        def release(config=None, **fields):
            line = create_model("Line", __config__=config, sku=(str, ...), **fields)
            return create_model("Order", __config__=config, lines=(list[line], ...), **fields)

        serializer = self.client.serializer
        models = [release(), release(note=(str, "")), release(note=(str, ""), count=(int, 1))]
        ids = [serializer("open", model).schema_id for model in models]
        self.assertEqual(len(set(ids)), 3)
        for register in (True, False):
            self.assertEqual([serializer("open", model, register=register).schema_id for model in models], ids)
        self.assertRaises(InvalidRecord, serializer("open", models[2]), {"lines": [], "count": "many"})
        for incompatible in (release(total=(int, ...)), create_model("Order", lines=(int, 0))):
            self.assertRaises(SchemaRefused, serializer, "open", incompatible)
        closed = ConfigDict(json_schema_extra={"additionalProperties": False})
        serializer("closed", release(closed))
        serializer("closed", release(closed, note=(str, "")))
        self.assertRaises(SchemaRefused, serializer, "closed", release(closed, note=(int, 0)))

    def test_an_added_field_changes_its_type(self) -> None:
        """If this failed, a release that cannot read the records of the previous one would start,
        or a rollback would not."""

        def register(hint=None, **options):
            fields = {} if hint is None else {"note": (hint, None)}
            line = create_model("Line", sku=(str, ...), **fields)
            models = {"top": line, "nested": create_model("Order", lines=(list[line], ...))}
            return self.client.serializer(subject, models[subject], **options).schema_id

        for subject in ("top", "nested"):
            register()
            second = register(str)
            refusal = self.assertRaises(SchemaRefused, register, int)
            self.assertEqual(refusal.registry_code, 409)
            self.assertIn("/note", str(refusal))
            self.assertRaises(SchemaRefused, register, int, register=False)
            self.assertNotEqual(register(str | None), second, subject)
            self.assertEqual(register(str), second, subject)

    def test_a_model_gains_a_computed_field(self) -> None:
        """If this failed, a release that can read all earlier records could not start, or one that cannot would."""

        class Doubling(BaseModel):
            cents: int

            @computed_field(alias="twice")
            def doubled(self) -> int:
                return 2 * self.cents

        def release(base, config, **fields):
            line = create_model("Line", __base__=base, __config__=config, cents=(int, ...), **fields)
            return create_model("Order", __base__=line, line=(line, ...))

        value = {"cents": 1, "line": {"cents": 2}}
        for subject, config in (("open", {}), ("closed", {"json_schema_extra": {"additionalProperties": False}})):
            models = [release(BaseModel, config), release(Doubling, config), release(Doubling, config, note=(str, ""))]
            first, second, third = (self.client.serializer(subject, model) for model in models)
            schema_ids = [self.client.serializer(subject, model, register=False).schema_id for model in models]
            self.assertEqual(schema_ids, [first.schema_id, second.schema_id, third.schema_id])
            self.assertEqual(self.client.decode(record_of(first(models[0](**value))), models[1]).line.doubled, 4)
            self.assertEqual(self.client.decode(record_of(second(models[1](**value))))["twice"], 2)
            required = release(Doubling, config, total=(int, Field(json_schema_extra={"readOnly": True})))
            self.assertRaises(SchemaRefused, self.client.serializer, subject, required)

    def test_json_fields(self) -> None:
        """If this failed, a model with a `Json` field would be published, and every consumer would dead-letter it."""

        @dataclasses.dataclass
        class Note:
            tags: Json[list[str]]

        for hint, text in (
            (Json[dict[str, int]], '{"a": 1}'),
            (Json[Decimal], '"0.10000000000000000001"'),
            (Json[create_model("Inner", cents=(int, Field(0, serialization_alias="sum")))], '{"cents": 5}'),
            (Json[str], '"12"'),
            (Json[int | None], "null"),
            (Json, '[1.5, "a"]'),
            (Json[Any], '"a"'),
            (Json[int] | None, None),
            (Json[list[int]] | None, "[1]"),
            (list[Json[bool]], ["true"]),
            (Note, {"tags": '["a"]'}),
        ):
            model = create_model("M", field=(hint, ...))
            value = model(field=text)
            written = self.client.serializer(uuid4().hex, model)(value)
            for data in (written, encoded(value, "value"), encoded({"field": text}, "value")):
                self.assertEqual(self.client.decode(record_of(data), model), value, (hint, data))
        self.assertEqual(record_of(encoded(Note('["a"]'), "value")).json(Note).tags, ["a"])

    def test_a_new_required_field(self) -> None:
        """If this failed, the refusal would blame an optional field, or not say what to do."""
        self.client.serializer("orders-value", create_model("Order", id=(int, ...)))
        second = create_model("Order", id=(int, ...), note=(str, ""), total=(int, ...))
        refusal = str(self.assertRaises(SchemaRefused, self.client.serializer, "orders-value", second))
        self.assertIn("Give each new field a default", refusal)
        self.assertIn("total", refusal)
        self.assertNotIn("note", refusal)

    def test_aliases_for_one_direction(self) -> None:
        """If this failed, a field would silently be read as its default, because it is written under another name."""

        @dataclasses.dataclass
        class Tip:
            cents: int = Field(0, alias="tipCents")

        class Bill(BaseModel):
            model_config = ConfigDict(extra="forbid")

            total: Decimal = Field(Decimal(0), serialization_alias="grandTotal")
            id: int = Field(0, validation_alias="_id")
            their_id: int = Field(0, validation_alias="id")
            tax: int = Field(0, validation_alias=AliasChoices("vat", "gst"))
            net: int = Field(0, validation_alias=AliasPath("sums", "net"))
            gross: int = Field(0, validation_alias=AliasPath("sums", "gross"))
            tip: Tip

            @computed_field
            def is_free(self) -> bool:
                return not self.total

        value = {"total": "1.10", "_id": 1, "id": 2, "gst": 3, "sums": {"net": 4, "gross": 5}, "tip": {"tipCents": 6}}
        bill = Bill.model_validate(value)
        for data in (encoded(bill, "value"), self.client.serializer("bills", Bill)(bill), encoded(value, "value")):
            self.assertEqual(self.client.decode(record_of(data), Bill), bill, data)
        self.assertEqual(record_of(encoded(bill.tip, "value")).json(Tip), bill.tip)
        simple = create_model("M", cents=(int, Field(0, serialization_alias="sum")))
        avro = Codec("AVRO", {"type": "record", "name": "M", "fields": [{"name": "sum", "type": "long"}]})
        self.assertEqual(avro.decode(avro.encode(simple(cents=5)), simple).cents, 5)

    def test_a_literal_tells_nested_classes_apart(self) -> None:
        """If this failed, a member of a union would be read with the aliases of another,
        and its field would get the default."""

        def event(kind):
            cents = Field(0, validation_alias=f"{kind}_cents", serialization_alias="sum")
            data = create_model(f"{kind}Data", cents=(int, cents))
            return create_model(kind, kind=(Literal[kind], ...), data=(data, ...))

        either = event("Paid") | event("Refunded")
        for field in (Field(), Field(discriminator="kind")):
            model = create_model("Envelope", event=(either, field))
            for kind in ("Paid", "Refunded"):
                value = model(event={"kind": kind, "data": {f"{kind}_cents": 5}})
                for data in (encoded(value, "value"), self.client.serializer(uuid4().hex, model)(value)):
                    self.assertEqual(self.client.decode(record_of(data), model), value, data)

    def test_a_computed_field_of_a_nested_dataclass(self) -> None:
        """If this failed, a dataclass that forbids extra fields would refuse the computed field that it has written."""

        @dataclasses.dataclass(config=ConfigDict(extra="forbid"))
        class Line:
            cents: int

            @computed_field(alias="twice")
            def doubled(self) -> int:
                return 2 * self.cents

        model = create_model("Order", line=(Line, ...))
        value = model(line=Line(1))
        for data in (encoded(value, "value"), self.client.serializer("orders-value", model)(value)):
            self.assertEqual(self.client.decode(record_of(data), model), value, data)

    def test_a_reader_schema(self) -> None:
        """If this failed, `decode` would not apply the aliases of the program's own schema."""
        old, new = (
            self.client.serializer(
                "orders-value", {"type": "record", "name": "R", "fields": [{"type": "long", **field}]}
            )
            for field in ({"name": "sum"}, {"name": "cents", "aliases": ["sum"]})
        )
        self.assertEqual(self.client.decode(record_of(old({"sum": 5})), reader=new), {"cents": 5})
        self.assertRaises(InvalidArgument, self.client.decode, record_of(old({"sum": 5})), reader="R")

    def test_pydantic_aliases(self) -> None:
        """If this failed, a model with aliases could not be read back,
        or the stored names of one that could would change."""
        for name, schema in (("avro", PAYMENT_AVRO), ("protobuf", PAYMENT_PROTO), ("json", Payment)):
            data = self.client.serializer(name, schema)(PAYMENT)
            self.assertEqual(self.client.decode(record_of(data), Payment), PAYMENT, name)
        for model in (PAYMENT, Envelope(payments=[PAYMENT])):
            record = record_of(encoded(model, "value"))
            self.assertEqual((type(model).model_validate(record.json()), record.json(type(model))), (model, model))
        self.assertEqual(encoded(Lenient(orderId=1), "value"), b'{"order_id":1}')

    def test_aliases_within_other_types(self) -> None:
        """If this failed, a model within one of these types would be written and read under different names,
        and get its defaults."""
        for number, options in enumerate(({"alias": "sum"}, {"serialization_alias": "sum"})):
            inner = create_model("Inner", cents=(int, Field(0, **options)))
            value = inner.model_validate({"sum": 5, "cents": 5})
            holder, row = make_dataclass("Holder", [("it", inner)]), NamedTuple("Row", [("it", inner)])
            for index, (hint, wrapped) in enumerate(
                (
                    (holder, holder(value)),
                    (row, row(value)),
                    (TypedDict("Entry", {"it": inner}), {"it": value}),
                    (NewType("Named", inner), value),
                    (TypeAliasType("Many", list[inner]), [value]),
                )
            ):
                outer = create_model("Outer", it=(hint, ...))
                model = outer(it=wrapped)
                for data in (encoded(model, "value"), self.client.serializer(f"within-{number}-{index}", outer)(model)):
                    self.assertEqual(self.client.decode(record_of(data), outer), model, data)


class MemoryRegistryTests(SchemaCases, SynchronousTestCase):
    def setUp(self) -> None:
        self.client = client_with_registry()


@in_tier("full")
class RegistryTests(SchemaCases, TestCase):
    """Each test has an empty registry."""

    def setUp(self) -> None:
        self.confluent = import_module("tests.client.confluent_serializers")  # the quick tier lacks the package
        self.broker = self.enterContext(Broker())
        self.client = self.broker.client(registry_url=self.broker.registry_url, timeout=120, request_timeout=120)
        self.confluent_registry = self.enterContext(
            self.confluent.SchemaRegistryClient({"url": self.broker.registry_url, "timeout": 120})
        )

    def test_avro(self) -> None:
        """If this failed, Avro records could not pass between this client and confluent-kafka."""
        encode = self.client.serializer("orders-value", AVRO)
        self.client.publish("orders", "k", encode(ORDER))
        (record,) = self.client.consume("orders", until_end=True)
        self.assertEqual(self.client.decode(record, Order), ORDER)
        plain = self.confluent.AvroDeserializer(self.confluent_registry)(record.value, self.confluent.CONTEXT)
        self.assertEqual(
            (plain["total"], plain["at"], plain["id"], plain["day"]), (ORDER.total, ORDER.at, ORDER.id, ORDER.day)
        )
        self.assertEqual(
            self.confluent.AvroSerializer(self.confluent_registry, json.dumps(AVRO))(plain, self.confluent.CONTEXT),
            record.value,
        )

    def test_the_id_in_a_header(self) -> None:
        """If this failed, records of serializers that name their schema by a GUID in a header could not be read."""
        context = self.confluent.SerializationContext("orders", self.confluent.MessageField.KEY, [])
        key = self.confluent.AvroSerializer(
            self.confluent_registry, '"long"', conf={"schema.id.serializer": self.confluent.header_schema_id_serializer}
        )(7, context)
        self.assertEqual(self.client.decode(Message("orders", 0, 0, 0, key, None, tuple(context.headers)), key=True), 7)

    def test_json_schema(self) -> None:
        """If this failed, JSON Schema records could not pass between this client and confluent-kafka."""
        data = self.client.serializer("orders-value", Payment)(PAYMENT)
        plain = self.confluent.JSONDeserializer(None, schema_registry_client=self.confluent_registry)(
            data, self.confluent.CONTEXT
        )
        self.assertEqual(plain, {"paidAt": "2026-01-02T03:00:00Z", "netTotal": "10.10", "orderStatus": "paid"})
        schema = self.confluent_registry.get_latest_version("orders-value").schema.schema_str
        self.assertEqual(
            self.client.decode(
                record_of(
                    self.confluent.JSONSerializer(schema, self.confluent_registry)(plain, self.confluent.CONTEXT)
                ),
                Payment,
            ),
            PAYMENT,
        )

    def test_a_model_gains_a_field(self) -> None:
        """If this failed, a service's second release could not start,
        or a subject with an open schema would refuse its model."""
        client, first = self.broker.client(), create_model("Order", id=(int, ...))
        second = create_model("Order", id=(int, ...), note=(str | None, None))
        old_id = client.serializer("new", first).schema_id
        self.assertEqual(client.decode(record_of(client.serializer("new", second)(second(id=1))), first), first(id=1))
        self.assertEqual(client.serializer("new", first, register=False).schema_id, old_id)
        open_id = client.serializer("open", first.model_json_schema(mode="serialization")).schema_id
        self.assertEqual(client.serializer("open", first).schema_id, open_id)
        self.assertNotEqual(client.serializer("open", create_model("Renamed", id=(int, ...))).schema_id, open_id)

    def test_a_renamed_class_gains_a_field(self) -> None:
        """If this failed, the name of a nested class would decide whether it can gain a field,
        or Confluent could not read it."""
        first = create_model("Order", to=(create_model("Place", city=(str, ...)) | None, None))
        second = create_model("Order", to=(create_model("Address", city=(str, ...), zip=(str, "")) | None, None))
        self.client.serializer("orders-value", first)
        value = {"to": {"city": "Oslo", "zip": "0150"}}
        data = self.client.serializer("orders-value", second)(second(**value))
        self.assertEqual(
            self.confluent.JSONDeserializer(None, schema_registry_client=self.confluent_registry)(
                data, self.confluent.CONTEXT
            ),
            value,
        )

    def test_protobuf(self) -> None:
        """If this failed, generated messages, dicts or imported files would not pass between this client and
        confluent-kafka."""
        bill, money = generated()
        message = bill(total=money(cents=1 << 60))
        ours = self.client.serializer("orders-value", bill)(message)
        reference = self.confluent.ProtobufSerializer(bill, self.confluent_registry)(message, self.confluent.CONTEXT)
        self.assertEqual(ours, reference)
        self.assertEqual(
            self.client.serializer("orders-value", message="Bill")({"total": {"cents": 1 << 60}}), reference
        )
        self.assertEqual(self.confluent.ProtobufDeserializer(bill)(ours, self.confluent.CONTEXT), message)
        self.assertEqual(self.client.decode(record_of(reference), bill), message)
        self.assertEqual(self.client.decode(record_of(reference), money | bill), message)
        self.assertEqual(self.client.decode(record_of(reference)), {"total": {"cents": 1 << 60}})
        self.assertIn(
            "it is a shop.Bill",
            str(self.assertRaises(UndecodableRecord, self.client.decode, record_of(reference), money)),
        )

    def test_references(self) -> None:
        """If this failed, a schema that refers to another subject could not be used."""
        for kind, name, part, outer in (
            (
                "avro",
                "shop.Money",
                {"type": "record", "name": "shop.Money", "fields": [{"name": "cents", "type": "int"}]},
                {"type": "record", "name": "shop.Bill", "fields": [{"name": "total", "type": ["null", "Money"]}]},
            ),
            (
                "json",
                "money.json",
                {"properties": {"cents": {"type": "integer"}}},
                {"properties": {"total": {"$ref": "money.json"}}},
            ),
        ):
            self.confluent_registry.register_schema(name, self.confluent.Schema(json.dumps(part), kind.upper()))
            encode = self.client.serializer(kind, outer, references=[{"name": name, "subject": name, "version": 1}])
            self.assertEqual(self.client.decode(record_of(encode({"total": {"cents": 5}}))), {"total": {"cents": 5}})
            self.assertIn("value.total.cents", str(self.assertRaises(InvalidRecord, encode, {"total": {"cents": "5"}})))

    def test_versions_and_refusals(self) -> None:
        """If this failed, a program would write with another version than it asked for,
        or not learn why it was refused."""
        serializer = self.client.serializer
        first, second = serializer("a/b c", '"int"'), serializer("a/b c", '"long"')
        chosen = serializer("a/b c"), serializer("a/b c", version=1), serializer("a/b c", '"int"', register=False)
        self.assertEqual([each.schema_id for each in chosen], [second.schema_id, first.schema_id, first.schema_id])
        for code, arguments, extra in (
            (409, ("a/b c", '"string"'), {}),
            (40401, ("nothing",), {}),
            (40403, ("a/b c", '"double"'), {"register": False}),
            (42201, ("a/b c", '{"type": "what"}'), {}),
        ):
            found = self.assertRaises(SchemaRefused, serializer, *arguments, **extra).registry_code
            self.assertTrue(str(found).startswith(str(code)), found)
        for extra in (
            {"schema": ORDER},
            {"schema": PROTO, "message": "Nothing"},
            {"schema": '"int"', "version": 1},
            {"kind": "xml"},
        ):
            self.assertRaises(InvalidArgument, serializer, "unused", **extra)
        self.assertEqual(self.confluent_registry.get_subjects(), ["a/b c"])
        for data in (b"\0\0\0\1\0x", first(1)[:5], b"neither"):
            self.assertIn("offset 9", str(self.assertRaises(UndecodableRecord, self.client.decode, record_of(data))))

    async def round_trip(self, client: Any) -> None:
        async with client:
            encode = await client.serializer("orders-value", PROTO)
            await client.publish("orders", None, encode(ORDER))
            (record,) = self.client.consume("orders", until_end=True)
            self.assertEqual(await client.decode(record, Order), ORDER)

    def test_asyncio(self) -> None:
        """If this failed, the asyncio client could not use schemas."""

        asyncio.run(self.round_trip(aio.Client(self.broker.bootstrap, registry_url=self.broker.registry_url)))

    def test_twisted(self) -> Deferred[None]:
        """If this failed, the Twisted client could not use schemas."""
        from twisted.internet import reactor

        return Deferred.fromCoroutine(
            self.round_trip(deferred.Client(reactor, self.broker.bootstrap, registry_url=self.broker.registry_url))
        )
