"""Publishing refuses a value of which a part would be lost, and takes its neighbours."""

import json
from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any
from urllib.request import urlopen

from pydantic import BaseModel, Field, PlainSerializer, RootModel, Secret, SecretBytes, SecretStr, SerializeAsAny
from pydantic import create_model as model
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.client.core.records.building import encoded
from nebula.errors import InvalidRecord, SchemaRefused
from nebula.testing import Broker
from tests.client.test_serialization import Codec

TIER = "quick"


class Pet(BaseModel):
    name: str = Field("Rex", serialization_alias="Name")


class Dog(Pet):
    tricks: int = 3


class Cat(Pet):
    mood: str = Field("", exclude=True)


@dataclass
class Point:
    x: int = 1


@dataclass
class Point3(Point):
    z: int = 2


@dataclass
class Login:
    code: Annotated[SecretStr, Field(alias="Code")]


def holding(hint, value):
    return model("Holder", it=(hint, ...))(it=value)


class DumpTests(SynchronousTestCase):
    def refused(self, value, reason):
        self.assertIn(reason, str(self.assertRaises(InvalidRecord, encoded, value, "value")))

    def stored(self, hint, value):
        return json.loads(encoded(holding(hint, value), "value"))["it"]

    def test_secrets(self):
        """If this failed, a handler would get asterisks as the secret."""
        for hint, value in (
            (SecretStr, "4711"),
            (SecretBytes, b"4711"),
            (Secret[int], 4711),
            (Any, SecretStr("4711")),
            (set[SecretStr], {"4711"}),
            (dict[str, list[SecretStr | None]], {"a": [None, "4711"]}),
            (dict[SecretStr, int], {"4711": 1}),
            (RootModel[SecretStr], "4711"),
            (Login, {"Code": "4711"}),
            (model("Open", __config__={"extra": "allow"}), {"code": SecretStr("4711")}),
            (model("Inner", code=(SecretStr, Field(alias="Code"))), {"Code": "4711"}),
        ):
            for published in holding(hint, value), {"nested": [holding(hint, value)]}:
                self.refused(published, "is a secret")
            self.assertRaisesRegex(InvalidRecord, "is a secret", Codec("JSON", {}).encode, holding(hint, value))

    def test_secrets_that_the_program_has_decided_on(self):
        """If this failed, the remedies in the error would not work, or asterisks could not be published."""
        revealed = Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value)]
        self.assertEqual([self.stored(revealed, text) for text in ("a*b", "*" * 10)], ["a*b", "*" * 10])
        self.assertEqual(self.stored(model("Inner", code=(SecretStr, Field(exclude=True))), {"code": "1"}), {})
        self.assertEqual((self.stored(str, "*" * 10), self.stored(SecretStr, "")), ("*" * 10, ""))

    def test_subclasses(self):
        """If this failed, a record would lack the fields that a subclass adds, or a whole value would be refused."""
        for hint, value in (Pet, Dog()), (list[Pet | None], [Pet(), Dog()]), (BaseModel, Dog()), (Point, Point3()):
            self.refused(holding(hint, value), "without its field")
        for hint in Dog, Dog | Pet, Pet | Dog, SerializeAsAny[Pet], Any:
            self.assertEqual(self.stored(hint, Dog()), {"name": "Rex", "tricks": 3})
        self.assertEqual(self.stored(Pet, Cat()), {"name": "Rex"})

    def test_with_a_schema(self):
        """If this failed, a serializer would lose what plain JSON refuses to lose."""
        pet = {"type": "record", "name": "Pet", "fields": [{"name": "Name", "type": "string"}]}
        for codec in (
            Codec("AVRO", {"type": "record", "name": "Holder", "fields": [{"name": "it", "type": [pet, "string"]}]}),
            Codec("PROTOBUF", 'syntax = "proto3"; message H { P it = 1; } message P { string Name = 1; }'),
            Codec("JSON", {}),
        ):
            self.assertEqual(codec.round_trip(holding(Pet, Pet())), {"it": {"Name": "Rex"}})
            self.assertRaisesRegex(InvalidRecord, "without its field 'tricks'", codec.encode, holding(Pet, Dog()))
            self.assertRaises(InvalidRecord, codec.encode, holding(SecretStr, "4711"))

    def test_a_schema_that_encrypts(self):
        """If this failed, a field that its schema says is encrypted would be stored in the clear."""
        broker = self.enterContext(Broker())
        rule = {"name": "pii", "kind": "TRANSFORM", "type": "ENCRYPT", "mode": "WRITEREAD", "tags": ["PII"]}
        first = {"type": "record", "name": "R", "fields": []}
        second = first | {"fields": [{"name": "card", "type": "string", "default": ""}]}
        with NebulaClient(broker.bootstrap, registry_url=broker.registry_url) as client:
            for subject, is_disabled in ("on", False), ("off", True):
                body = {"schema": json.dumps(first), "ruleSet": {"domainRules": [rule | {"disabled": is_disabled}]}}
                urlopen(f"{broker.registry_url}/subjects/{subject}/versions", json.dumps(body).encode()).close()
            for schema, register in (None, True), (first, True), (first, False), (second, True), (second, True):
                refused = self.assertRaises(SchemaRefused, client.serializer, "on", schema, register=register)
                self.assertIn("encryption rule 'pii'", str(refused))
            self.assertEqual(len(client.serializer("off")({})), 5)

    def test_keys(self):
        """If this failed, one of two entries would be lost, or numbers could not be keys."""
        day = date(2026, 3, 1)
        for key, name in (1, "1"), (1.5, "1.5"), (True, "true"), (None, "null"), (day, "2026-03-01"):
            self.refused({"a": [{key: 1, name: 2}]}, f"would become the name '{name}'")
            self.assertEqual(json.loads(encoded({key: 1, "other": {key: 2}}, "value")), {name: 1, "other": {name: 2}})
        for hint in dict[int | str, int], Any:
            self.refused(holding(hint, {1: 1, "1": 2}), "would become the name '1'")

    def test_values_that_json_lacks(self):
        """If this failed, NaN would silently become null, or a circular value would crash the program."""
        for value in float("nan"), [1, float("inf")]:
            self.refused(holding(Any, value), "which JSON does not have")
        circle = []
        circle.append(circle)
        self.refused(circle, "it contains itself")
