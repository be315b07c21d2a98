"""The registry and records by HTTP at real nodes: at each of them, with logins, and while one dies."""

import base64
import contextlib
import json
import os
import ssl
import time
from http.client import IncompleteRead
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.request import urlopen

from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient, __version__
from nebula.broker.kafka.schema_topic import SchemaTopic
from nebula.client.core.administration.acls import Acl
from nebula.errors import ClientError
from nebula.model import StartRefused
from nebula.testing import Broker
from nebula.testing.processes import ProcessCluster, eventually
from tests.broker.security.clients.test_tls_logins import files, token
from tests.cli.running import nebula
from tests.schemas.asking import LINES, NodePort, events
from tests.schemas.test_api import FIRST, OPTIONAL, REQUIRED
from tests.schemas.test_kinds import record
from tests.support.apis import Api
from tests.support.shared_clusters import fresh, shared

TIER = "full"
ALSO_TESTS = ("schemas",)


def framed(number: int, payload: bytes) -> bytes:
    return b"\0" + number.to_bytes(4) + payload


class ThreeNodes(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = shared(__name__)
        self.ports = self.n1, self.n2, self.n3 = [NodePort(self.cluster, name) for name in self.cluster.names]
        self.client = NebulaClient(self.cluster.bootstrap)
        self.addCleanup(self.client.close)
        self.topic = fresh("orders")
        self.records = f"/topics/{self.topic}/records"


class RegistryTests(ThreeNodes):
    def test_each_node_knows_at_once(self) -> None:
        """If this failed, a consumer would not find the schema of a record that it has just got."""
        for index, port in enumerate(self.ports):
            number = port.register(f"{self.topic}%2F{index}", record(name=f"At{index}")).json["id"]
            for other in self.ports:
                self.assertEqual(other("GET", f"/schemas/ids/{number}/subjects").json, [f"{self.topic}/{index}"])
        refused = self.n2("GET", "/subjects/none/versions")
        self.assertEqual((refused.status, refused.json["error_code"]), (404, 40401))
        self.assertEqual(refused.headers["content-type"], "application/vnd.schemaregistry.v1+json")
        self.assertEqual(self.client.topic_configs("_schemas")["cleanup.policy"].value, "compact")

    def test_requests_of_confluents_tools(self) -> None:
        """If this failed, a tool for Confluent's registry would fail its connection test,
        or could not read a response."""
        clusters = self.n1("GET", "/v1/metadata/id").json["scope"]["clusters"]
        self.assertEqual(clusters["kafka-cluster"], self.client.cluster_id())
        self.assertEqual(self.n1("GET", "/v1/metadata/version").json["version"], __version__)
        self.n1.register(self.topic, "int")
        response = self.n2("GET", f"//subjects/{self.topic}/versions/1", headers={"accept": "application/json"})
        self.assertEqual(response.headers["content-type"], "application/json")
        self.assertLess(abs(response.json["ts"] / 1000 - time.time()), 600)

    def test_topic_takes_only_its_schemas(self) -> None:
        """If this failed, a record that no consumer can decode would get into a topic that was to refuse it."""
        self.client.create_topic(self.topic, 3, configs={"confluent.value.schema.validation": "true"})
        own_id, other = (
            self.n1.register(name, schema).json["id"]
            for name, schema in ((f"{self.topic}-value", FIRST), ("other", "int"))
        )
        for partition in range(3):
            for value in (framed(own_id, b"\2"), None):
                self.client.publish(self.topic, "k", value, partition=partition)
        for value, reason in [
            (b"text", "does not refer to a schema"),
            (framed(other, b""), "not a version of"),
            (framed(9999, b""), "unknown"),
        ]:
            self.assertIn(reason, str(self.assertRaises(ClientError, self.client.publish, self.topic, "k", value)))
            self.assertEqual(self.n2("POST", self.records, value).status, 422)
        self.assertEqual(len(self.n3("GET", self.records).rows), 6)

    def test_records_are_shown_decoded(self) -> None:
        """If this failed, users would see bytes where a schema says what they mean,
        or a copy would not have the bytes."""
        number = self.n1.register(f"{self.topic}-value", FIRST).json["id"]
        for value in (framed(number, b"\x0e"), framed(number, b"\x10"), b"plain"):
            self.client.publish(self.topic, "k", value)
        consume = ("topic", "consume", self.topic, "-e", "-b", self.cluster.bootstrap)
        self.assertEqual(nebula(*consume).out, '{"id": 7}\n{"id": 8}\nplain\n')
        self.assertEqual(json.loads(nebula(*consume, "-J", "-n", "1").out)["value"].encode(), framed(number, b"\x0e"))
        self.assertEqual(
            [row["value"] for row in self.n2("GET", f"{self.records}?decode=true").rows],
            [{"id": 7}, {"id": 8}, "plain"],
        )
        records = [
            row["record"]["value"]
            for row in self.n3("GET", f"/api/records?topic={self.topic}&value=id%3D8").rows
            if "record" in row
        ]
        self.assertEqual([(row["kind"], row["text"]) for row in records], [("avro", '{"id": 8}')])

    def test_commands(self) -> None:
        """If this failed, a build could not register its schemas, or would not learn why one does not fit."""
        subject = f"{self.topic}-value"

        def run(command: str, *words: Any) -> Any:
            path = Path(self.mktemp())
            path.write_text(json.dumps(words[-1] if words else ""), "utf-16")
            arguments = [word if isinstance(word, str) else str(path) for word in words]
            return nebula("schema", command, *arguments, "-b", f"127.0.0.1:9,{self.cluster.bootstrap}")

        ids = [int(run("register", subject, schema).out) for schema in (FIRST, OPTIONAL)]
        self.assertEqual([row["id"] for row in json.loads(run("list", subject, "-o", "json").out)], ids)
        self.assertEqual([json.loads(run("show", subject, "1").out), run("check", subject, REQUIRED).code], [FIRST, 0])
        self.assertEqual(run("compatibility", "full_transitive", "-s", subject).out, "full_transitive\n")
        for command in ("check", "register"):
            refused = run(command, subject, REQUIRED)
            self.assertEqual(refused.code, 1)
            self.assertIn("cannot read version 1", refused.err)
        self.assertIn(subject, run("list").out)
        self.assertEqual(run("delete", subject).code, 0)
        self.assertNotIn(subject, run("list").out)
        self.assertIn("is not a schema registry", nebula("schema", "list", "--registry", f"{self.n1.url}/other").err)


class RecordTests(ThreeNodes):
    def test_published_records_are_read_back(self) -> None:
        """If this failed, a record would change on its way through HTTP, or depend on which node is asked."""
        single = self.n1("POST", f"{self.records}?key=k&header=a%3Db&partition=0", b"\xff\0")
        self.assertEqual(single.json, {"partition": 0, "offset": 0})
        sent = [{"key": f"k{n}", "value": {"n": n}, "headers": {"h": None}, "timestamp": 1000 + n} for n in range(30)]
        results = self.n2.publish(self.topic, *sent).json["records"]
        stored = {
            (record.partition, record.offset): record for record in self.client.consume(self.topic, until_end=True)
        }
        self.assertEqual(stored[0, 0][4:], (b"k", b"\xff\0", (("a", b"b"),)))
        self.assertEqual([stored[row["partition"], row["offset"]].json()["n"] for row in results], list(range(30)))
        self.assertEqual(self.client.publish(self.topic, "k7", "base64:")["partition"], results[7]["partition"])
        read, copy = self.n3("GET", self.records), fresh("copy")
        printed = nebula("topic", "consume", self.topic, "-eJ", "-b", self.cluster.bootstrap).out
        self.assertEqual(sorted(read.body.decode().splitlines()), sorted(printed.splitlines()))
        self.assertEqual(self.n1("POST", f"/topics/{copy}/records", read.body, LINES).status, 200)
        self.assertEqual(self.n2("GET", f"/topics/{copy}/records").rows, [row | {"topic": copy} for row in read.rows])

    def test_ranges(self) -> None:
        """If this failed, a reader would get other records than it has asked for,
        or those of an aborted transaction."""
        self.client.create_topic(self.topic, 2)
        self.n1.publish(
            self.topic,
            *({"value": str(n), "partition": n // 5, "timestamp": 1_700_000_000_000 + 1000 * n} for n in range(10)),
        )
        with (
            NebulaClient(self.cluster.bootstrap, transactional_id=self.topic) as writer,
            contextlib.suppress(KeyError),
            writer.transaction(),
        ):
            writer.publish(self.topic, "k", "aborted", partition=0)
            raise KeyError
        for query, values in {
            "": "0123456789",
            "from=3": "3489",
            "from=-2&partition=1": "89",
            "from=0:4,1:1&limit=3": "467",
            "until=1": "05",
            "from=@1700000003&until=@1700000007": "3456",
            "from=latest": "",
            "limit=0": "",
        }.items():
            self.assertEqual(
                "".join(row["value"] for row in self.n2("GET", f"{self.records}?{query}").rows), values, query
            )

    def test_refusals(self) -> None:
        """If this failed, a mistake would be answered with no reason, or a page of another site could publish."""
        self.client.create_topic(self.topic, 1)
        foreign = {"origin": "http://other.example"}
        for status, *request in [
            (404, "GET", "/topics/none/records"),
            (400, "POST", "/topics/a%20b/records", b""),
            (405, "PUT", self.records),
            (400, "POST", "/topics/__consumer_offsets/records", b""),
            (413, "POST", self.records, bytes(2 << 20)),
            (400, "POST", self.records, b'{"value": 1}\n{"valeu": 1}', LINES),
            (400, "POST", f"{self.records}?partition=1", b""),
            (400, "GET", f"{self.records}?from=then"),
            (400, "GET", f"{self.records}?form=1"),
            (416, "GET", f"{self.records}?from=0:5"),
            (403, "POST", self.records, b"", foreign),
            (400, "POST", self.records, b"[" * 100_000, LINES),
        ]:
            refused = self.n1(*request)
            self.assertEqual((refused.status, refused.json["error"]["code"]), (status, "NEB-2503"), request[:2])
        self.assertEqual(self.n1("PUT", "/config", {"compatibility": "NONE"}, foreign).status, 403)
        self.assertEqual(self.n1("GET", self.records).rows, [])


class BrokerForTestsTests(SynchronousTestCase):
    def test_registry(self) -> None:
        """If this failed, a program with a serializer could not be tested with the fixture,
        or all tests would pay for a registry."""
        with Broker() as broker:
            self.assertNotIn("http", broker.cluster.node.namedServices)
            url = broker.registry_url
            with urlopen(f"{url}/subjects/a-value/versions", b'{"schema": "\\"int\\""}', 60) as response:
                self.assertEqual(json.load(response)["id"], 1)
            with urlopen(f"{broker.registry_url}/metrics", timeout=60) as response:
                self.assertIn(b"_schemas", response.read())
        self.assertRaises(OSError, urlopen, url)
        self.assertRaises(StartRefused, lambda: broker.registry_url)


class OutdatedCopyTests(SynchronousTestCase):
    def test_a_check_needs_a_current_copy(self) -> None:
        """If this failed, `nebula schema check` at an isolated node would approve a schema that the newest
        version forbids."""
        broker = self.enterContext(Broker())
        path = Path(self.mktemp())
        path.write_text('"int"')

        def status(*words: str) -> int:
            return nebula("schema", *words, "--registry", broker.registry_url).code

        self.assertEqual([status(verb, "s", str(path)) for verb in ("register", "check")], [0, 0])
        self.patch(SchemaTopic, "catch_up", lambda *_arguments: succeed(False))
        self.assertEqual((status("check", "s", str(path)), status("show", "s")), (1, 0))


class LoginTests(SynchronousTestCase):
    def test_logins_rights_and_quotas(self) -> None:
        """If this failed, HTTP would be a way round the cluster's logins, rights or quotas."""
        with ProcessCluster(1, settings=files()[1], secured=True) as cluster:

            def port(user: str, password: str) -> NodePort:
                return NodePort(
                    cluster, "n1", authorization="Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
                )

            assert cluster.login is not None
            admin, bob = port(*cluster.login), port("bob", "a password of bob's")
            with cluster.client("n1") as wire:
                made = eventually(
                    "a token", lambda: wire.call(Api.CreateDelegationToken, 2, {"renewers": [], "max_lifetime_ms": -1})
                )
            delegated = port(made["token_id"], base64.b64encode(made["hmac"]).decode())
            bearers = [
                NodePort(cluster, "n1", authorization=f"Bearer {token(seconds=seconds)}") for seconds in (600, -5)
            ]
            for other_client, status in (
                (admin, 200),
                (delegated, 200),
                (bearers[0], 200),
                (bearers[1], 401),
                (bob, 401),
                (NodePort(cluster, "n1"), 401),
            ):
                self.assertEqual(
                    [other_client("GET", "/subjects").status, other_client("GET", "/topics/t/records").status],
                    [200, 404] if status == 200 else [401, 401],
                )
            with NebulaClient(
                cluster.bootstrap,
                user="admin",
                password=cluster.login[1],
                ssl_context=ssl.create_default_context(cafile=cluster.trusted),
            ) as client:
                client.set_password("bob", "a password of bob's")
                for name in ("mine", "other"):
                    client.create_topic(name, 1)
                client.add_acls([Acl("User:bob", operation, "topic", "mine") for operation in ("read", "write")])
                for topic, status in (("mine", 200), ("other", 403), ("missing", 403)):
                    responses = [
                        bob.register(f"{topic}-value", FIRST),
                        bob.publish(topic, {"value": 1}),
                        bob("GET", f"/topics/{topic}/records"),
                    ]
                    self.assertEqual([response.status for response in responses], [status] * 3)
                hidden = bob("GET", f"/schemas/ids/{admin.register('other-value', 'long').json['id']}")
                self.assertEqual((hidden.status, b"other" in hidden.body), (403, False))
                client.publish("mine", None, framed(1, b"\2"))
                Path(password := self.mktemp()).write_text("a password of bob's")
                with mock.patch.dict(
                    os.environ, NEBULA_USER="bob", NEBULA_PASSWORD_FILE=password, NEBULA_CA=cluster.trusted
                ):
                    stderr = nebula("topic", "consume", "mine", "-e", "-b", cluster.bootstrap).err
                self.assertIn(f"nebula acl add -b {cluster.bootstrap} bob read topic _schemas", stderr)
                with mock.patch.dict(os.environ, XDG_CONFIG_HOME=os.path.abspath(self.mktemp())):
                    credentials = ("--user", "bob", "--password-file", password, "--ca", str(cluster.trusted))
                    self.assertEqual(nebula("context", "add", "bob", cluster.bootstrap, *credentials).code, 0)
                    self.assertIn("mine-value", nebula("schema", "list", "-b", cluster.bootstrap).out)
                client.alter_quota({"user": "bob"}, {"producer_byte_rate": 1000})
                eventually(
                    "bob's quota is used up", lambda: bob("POST", "/topics/mine/records", bytes(20_000)).status == 429
                )
                self.assertGreater(int(bob("POST", "/topics/mine/records", b"").headers["retry-after"]), 1)
                with bob.begin("GET", "/topics/mine/records?format=events") as stream:
                    next(events(stream))
                    client.remove_user("bob")
                    admin.publish("mine", {"value": "not for bob"})
                    with contextlib.suppress(OSError, IncompleteRead):
                        self.assertEqual(list(events(stream)), [])

    def test_open_node_shows_no_more_than_before(self) -> None:
        """If this failed, a node whose console hides values would hand them out at the same port."""
        with ProcessCluster(1, settings={"CONSOLE_VALUES": "false", "INSECURE": "true"}) as cluster:
            refused = NodePort(cluster, "n1")("GET", "/topics/t/records")
            self.assertEqual(refused.status, 403)
            self.assertIn("--http-data on", refused.json["error"]["text"])
