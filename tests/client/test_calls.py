"""Calls as newcomers write them: the natural forms work, and the errors for common mistakes show the right call."""

import asyncio
import subprocess
import sys
import traceback
from dataclasses import make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

import nebula
from nebula.client import NebulaClient, aio
from nebula.client.core.connections.network import Address, addresses_of
from nebula.client.core.records.building import Message, encoded
from nebula.client.deferred import Client
from nebula.errors.client import ConnectionRefused, DeliveryTimeout, InvalidArgument, InvalidRecord, InvalidRequest

TIER = "quick"

ONE, TWO = Address("127.0.0.1", 7001), Address("127.0.0.1", 7002)
NOBODY = "127.0.0.1:1"


def twisted(*args: Any, **settings: Any) -> Client:
    return Client(MemoryReactorClock(), *args, **settings)


class AddressTests(SynchronousTestCase):
    """The cluster's address."""

    def test_every_form(self) -> None:
        """If this failed, an address as another library,
        a config file or the test broker writes it would be refused."""
        forms: list[Any] = [
            "127.0.0.1:7001,127.0.0.1:7002",
            ["127.0.0.1:7001", "127.0.0.1:7002"],
            [("127.0.0.1", 7001), ("127.0.0.1", 7002)],
            (("127.0.0.1", 7001), "127.0.0.1:7002"),
            iter([ONE, TWO]),
        ]
        for form in forms:
            self.assertEqual(addresses_of(form), [ONE, TWO])
        for form in ("127.0.0.1:7001", "127.0.0.1", ("127.0.0.1", 7001), ("127.0.0.1", "7001"), ["127.0.0.1:7001"]):
            self.assertEqual(addresses_of(form), [ONE])
        self.assertEqual(addresses_of("127.0.0.1", 7001), [ONE])
        self.assertEqual(addresses_of("::1", 7001), [Address("::1", 7001)])

    def test_not_an_address(self) -> None:
        """If this failed, a mistake in an address would be looked up as a name, and the advice would lead astray."""
        wrong: list[Any] = ["", [], "a:b", "http://127.0.0.1:8001", ("127.0.0.1", 0)]
        for form in wrong:
            self.assertRaises(InvalidRequest, addresses_of, form)
        self.assertRaises(InvalidRequest, addresses_of, "127.0.0.1:7001", 7001)

    def test_both_clients_take_the_same_addresses(self) -> None:
        """If this failed, the two clients would want their addresses in different forms."""
        forms: list[Any] = ["127.0.0.1:7001,127.0.0.1:7002", ["127.0.0.1:7001", ("127.0.0.1", 7002)]]
        for form in forms:
            with NebulaClient(form) as client:
                self.assertEqual(client._core.cluster.seeds, [ONE, TWO])
            self.assertEqual(twisted(form)._core.cluster.seeds, [ONE, TWO])


class MistakeTests(SynchronousTestCase):
    """The errors for incorrect calls."""

    def error_text(self, kind: type[Exception], call: Any, *args: Any, **options: Any) -> str:
        return str(self.assertRaises(kind, call, *args, **options))

    def test_a_value_left_out(self) -> None:
        """If this failed, publish("greetings", "Hello, world") would store a deletion of the key "Hello, world"."""
        with NebulaClient(NOBODY) as client:
            faces: list[Any] = [client.publish, client.publish_later, twisted().publish]
            for publish in faces:
                text = self.error_text(TypeError, publish, "greetings", "Hello, world")
                self.assertIn("missing 1 required positional argument: 'value'", text)
                self.assertIn("(topic, key, value)", text)

    def test_names_of_other_clients(self) -> None:
        """If this failed, a user who comes from another Kafka client would have to search for the names of settings."""
        for make in (NebulaClient, twisted):
            self.assertIn("first argument", self.error_text(TypeError, make, bootstrap_servers=NOBODY))
            self.assertIn("use linger, which is in seconds", self.error_text(TypeError, make, linger_ms=5))
            self.assertIn("did you mean 'client_id'?", self.error_text(TypeError, make, clientid="me"))
            self.assertIn("the valid arguments are client_id,", self.error_text(TypeError, make, xyz=1))
            for name, message in (
                ("linger.ms", "use linger, which is in seconds"),
                ("ssl.ca.location", "pass ssl_context"),
                ("isolation_level", "use isolation"),
                ("retries", "until delivery_timeout expires"),
                ("enable.auto.commit", "use auto_commit; it is an argument of consume"),
            ):
                self.assertIn(message, self.error_text(TypeError, make, **{name: 1}))
        with NebulaClient(NOBODY) as client:
            for name, message in (
                ("group_id", 'consume(topic, group="mailers")'),
                ("since", "use offset"),
                ("isolation_level", "use isolation; it is an argument of the client"),
                ("partitions", "did you mean 'partition'?"),
                ("xyz", "the valid arguments are partition, offset, until, until_end"),
            ):
                self.assertIn(message, self.error_text(TypeError, client.consume, "a", **{name: 1}))
            for name, message in (
                ("timestamp", "use timestamp_ms"),
                ("header", "did you mean 'headers'?"),
                ("callback", "publish_later returns a future"),
                ("xyz", "the valid arguments are topic, key, value, partition"),
            ):
                self.assertIn(message, self.error_text(TypeError, client.publish, "a", "k", "v", **{name: 1}))
            self.assertIn("use replicas", self.error_text(TypeError, client.create_topic, "a", replication_factor=1))
            self.assertIn("call publish(topic, key, value)", self.error_text(TypeError, client.publish))

    def test_methods_of_other_clients(self) -> None:
        """If this failed, a user who types the name of another client's method would learn only that there is no such
        method."""
        with NebulaClient(NOBODY) as client:
            for each in (client, aio.Client(NOBODY), twisted()):
                self.assertIn("; use publish,", self.error_text(AttributeError, lambda each=each: each.send))
                self.assertIn("; use consume(topic,", self.error_text(AttributeError, lambda each=each: each.subscribe))
                self.assertFalse(hasattr(each, "xyz"))

    def test_arguments_of_the_wrong_type(self) -> None:
        """If this failed, the name of a file in the place of a TLS context would be noticed at the first connection,
        in another thread."""
        for make in (NebulaClient, aio.Client):
            self.assertIn(
                "it should be an ssl.SSLContext", self.error_text(InvalidArgument, make, ssl_context="ca.pem")
            )
        self.assertIn("it should be a function", self.error_text(InvalidArgument, twisted, tls="ca.pem"))
        for make in (NebulaClient, aio.Client, twisted):
            self.assertIn("without a user", self.error_text(InvalidArgument, make, password="secret"))
            for wrong in (7001, b"127.0.0.1:7001", {"bootstrap.servers": NOBODY}):
                self.assertIn(f"of type {type(wrong).__name__}", self.error_text(InvalidArgument, make, wrong))
        with NebulaClient(NOBODY) as client:
            for topic, extra, message in (
                (["t"], {}, "topic is ['t'], of type list"),
                ("t", {"partition": -1}, "partition is -1"),
            ):
                self.assertIn(message, self.error_text(InvalidRecord, client.publish, topic, "k", "v", **extra))
            self.assertIn("records is of type NoneType", self.error_text(InvalidRecord, client.publish_many, "t", None))

    def test_no_node_responds(self) -> None:
        """If this fails, of three addresses that refuse, the error names one, and users look at the wrong node."""
        for count, expected in (
            (3, "127.0.0.1:1, 127.0.0.1:2 and 127.0.0.1:3."),
            (7, "127.0.0.1:1, 127.0.0.1:2, 127.0.0.1:3, 127.0.0.1:4, 127.0.0.1:5 and 2 more."),
        ):
            seeds = [f"127.0.0.1:{port}" for port in range(1, count + 1)]
            with NebulaClient(seeds, first_contact=0.1) as client:
                self.assertIn(f"nothing is listening on {expected}", self.error_text(ConnectionRefused, client.topics))

    def test_a_short_timeout(self) -> None:
        """If this failed, a web handler would not learn why its publish failed, and would answer 500 in an outage."""
        with NebulaClient(NOBODY) as client:
            error = self.assertRaises(DeliveryTimeout, client.publish, "a", "k", "v", timeout=0.5)
        self.assertIn(
            "the call's timeout; last error: ConnectionRefused: nothing is listening on 127.0.0.1:1", str(error)
        )
        self.assertTrue(error.retriable)

    def test_for_without_async(self) -> None:
        """If this failed, a user who mixes up the clients would not be told how to iterate."""

        async def iterate(client: Any) -> None:
            with self.assertRaisesRegex(TypeError, "records with `async for`"):
                list(client.consume("a"))

        asyncio.run(iterate(aio.Client(NOBODY)))

    def test_a_short_traceback(self) -> None:
        """If this failed, a newcomer would look for their own line among fifty of the library's."""
        with NebulaClient(NOBODY, first_contact=0.1) as client:
            try:
                client.topics()
            except ConnectionRefused:
                lines = traceback.format_exc().splitlines()
        self.assertIn("client.topics()", lines[2])
        self.assertEqual(sum(line.startswith("  File ") for line in lines), 2, lines)

    def test_import_from_nebula(self) -> None:
        """If this failed, `from nebula import NebulaClient` would fail,
        or make every start of the command line slower."""
        self.assertIs(nebula.NebulaClient, NebulaClient)
        self.assertRaises(AttributeError, getattr, nebula, "NebulaServer")
        loaded = "import sys, nebula; print([name for name in sys.modules if name.startswith('nebula.')])"
        self.assertEqual(subprocess.check_output([sys.executable, "-c", loaded]), b"[]\n")


class Cell:
    """A single value of numpy."""

    dtype, shape = "any", ()

    def __init__(self, value: Any) -> None:
        self.item = lambda: value


class JSONTests(SynchronousTestCase):
    """Values that are JSON."""

    def test_round_trip(self) -> None:
        """If this failed, a dict would be refused, or come back as another."""
        for value in ({"order": 7, "name": "Zoë", "more": [1.5, None]}, [1, {"a": True}], {}):
            self.assertEqual(Message("t", 0, 0, 0, None, encoded(value, "value"), ()).json(), value)
        self.assertIsNone(Message("t", 0, 0, 0, None, None, ()).json())

    def test_models(self) -> None:
        """If this failed, a web handler could not publish what it has got."""
        line = make_dataclass("Line", ["count", "model"])
        model = SimpleNamespace(model_dump=lambda mode: {"mode": mode})
        self.assertEqual(encoded(model, "value"), b'{"mode":"json"}')
        self.assertEqual(encoded(line(2, [model]), "value"), b'{"count":2,"model":[{"mode":"json"}]}')
        self.assertRaises(InvalidRecord, encoded, line, "value")

    def test_fields_of_dataclasses(self) -> None:
        """If this failed, an ordinary dataclass would be refused, or its decimals rounded."""
        parts = [
            datetime(2026, 1, 2, tzinfo=UTC),
            {"sum": Decimal("1.10")},
            UUID(int=1),
            Enum("State", {"OPEN": "open"})("open"),
        ]
        self.assertEqual(
            encoded(make_dataclass("Order", ["parts"])(parts), "value"),
            b'{"parts":["2026-01-02T00:00:00+00:00",{"sum":"1.10"},"00000000-0000-0000-0000-000000000001","open"]}',
        )

    def test_cells_of_a_data_frame(self) -> None:
        """If this failed, the rows of a table would be refused for their numbers, or published as something else."""
        self.assertEqual(encoded({"n": Cell(7), "x": Cell(1.5), "b": Cell(True)}, "value"), b'{"n":7,"x":1.5,"b":true}')
        for value in (float("nan"), datetime.now(UTC), Cell(7)):
            with self.assertRaisesRegex(InvalidRecord, "cannot be encoded as JSON"):
                encoded([Cell(value)], "value")
        for value, message in ((float("nan"), "use None"), (1j, "default=str")):
            with self.assertRaisesRegex(InvalidRecord, message):
                encoded({"x": value}, "value")

    def test_what_cannot_be_json(self) -> None:
        """If this failed, a person would not learn which value, key or record is at fault."""
        with self.assertRaisesRegex(InvalidRecord, "cannot be encoded as JSON: Object of type range"):
            encoded({"a": range(1)}, "value")
        with self.assertRaisesRegex(
            InvalidRecord, "the unsupported type int; a value that is a dict or list is stored as JSON"
        ):
            encoded(5, "value")
        with self.assertRaisesRegex(InvalidRecord, "a key has the unsupported type dict"):
            encoded({}, "key")
        with self.assertRaisesRegex(ValueError, "t-3, offset 9: not JSON"):
            Message("t", 3, 9, 0, None, b"{", ()).json()
