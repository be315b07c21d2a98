"""An option restores each table format of 0.2.0 and 0.3.0 that has changed, and a notice names that option."""

import json
from decimal import Decimal
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from tests.cli.running import Ran, nebula

TIER = "full"

EVENT = 'syntax = "proto3"; import "google/protobuf/struct.proto"; message Event { google.protobuf.Struct s = 1; }'
THIRD = "0.3333333333333333333333333333"


class OlderFormTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.broker = self.enterContext(Broker(partitions=1))
        self.client = self.broker.client()

    def run_command(self, *arguments: str, text: str = "") -> Ran:
        return nebula(*arguments, "-b", self.broker.bootstrap, text=text)

    def get(self, path: str) -> tuple[str, str]:
        """The body and the notice."""
        with urlopen(f"{self.broker.registry_url}/topics/{path}", timeout=120) as response:
            return response.read().decode(), response.headers.get("nebula-notice", "")

    def test_round_fractions(self) -> None:
        """If this failed, one long fraction would stop a query without a remedy,
        or the option would round an ID or a decimal."""
        self.client.publish_many(
            "t", [(None, f'{{"a": {{"b": [{THIRD}]}}, "d": {THIRD}, "id": 12345678901234567891}}'), (None, '{"d": 1}')]
        )
        self.assertIn("0.666", self.run_command("sql", "select avg(d) from t").out)
        self.assertIn("0.666", self.run_command("sql", "select avg(d) from t", "--round-fractions").out)
        row = self.client.table("t", round_fractions=True, types={"d": "decimal(38,30)"}).to_pylist()[0]
        self.assertEqual((row["a"], row["d"], row["id"]), ({"b": [1 / 3]}, Decimal(THIRD), 12345678901234567891))
        body, _notice = self.get("t/records?format=ndjson&round_fractions=true&limit=1")
        self.assertEqual(json.loads(body)["d"], 1 / 3)

    def test_as_declared(self) -> None:
        """If this failed, a query of 0.2.0 on a Struct would fail, and nothing would name the option that serves it."""
        body = json.dumps({"schemaType": "PROTOBUF", "schema": EVENT}).encode()
        urlopen(Request(f"{self.broker.registry_url}/subjects/t-value/versions", body), timeout=120).close()
        self.client.publish("t", None, b"\0\0\0\0\1\0\x0a\x10\x0a\x0e\x0a\x01a\x12\x09\x11\0\0\0\0\0\0\xf8\x3f")
        query = ("sql", "select s.fields['a'].number_value as n from t", "-o", "ndjson")
        self.assertIn("--as-declared", self.run_command(*query).err)
        self.assertEqual(self.run_command(*query, "--as-declared"), (0, '{"n":1.5}\n', ""))
        self.assertIn("--as-declared", self.run_command("consume", "t", "-e").err)
        self.assertEqual(self.run_command("consume", "t", "-e", "--no-as-declared"), (0, '{"s": {"a": 1.5}}\n', ""))
        self.assertIn("as_declared=true", self.get("t/records?decode=true")[1])
        body, notice = self.get("t/records?decode=true&as_declared=true")
        self.assertEqual((json.loads(body)["value"]["s"]["fields"]["a"]["number_value"], notice), (1.5, ""))

    def test_escaped_formulas(self) -> None:
        """If this failed, a program that downloads CSV would store changed text without being told."""
        self.client.publish("t", None, {"phone": "+49 30 1234"})
        body, notice = self.get("t/records?format=csv")
        self.assertEqual(("'+49" in body, "escape_formulas=false" in notice), (True, True))
        body, notice = self.get("t/records?format=csv&escape_formulas=false")
        self.assertEqual(("'+49" in body, notice), (False, ""))
