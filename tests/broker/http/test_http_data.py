"""The slower tests of records and schemas over HTTP: tables, a registry that moves, and untrusted input."""

import base64
import gzip
import io
import json
import random
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.client import IncompleteRead
from urllib.request import urlopen

import pyarrow as pa
from openapi_spec_validator import validate
from pyarrow import csv, parquet
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.broker.http.rest.stream_turns import StreamTurns
from nebula.platforms import raise_open_files
from nebula.schemas import RegistryRefusal
from nebula.testing import Broker
from nebula.testing.processes import ProcessCluster, eventually
from tests.broker.http.test_registry import framed
from tests.cli.running import nebula
from tests.schemas.asking import NodePort
from tests.schemas.test_api import FIRST, OPTIONAL
from tests.schemas.test_kinds import closed
from tests.support.fuzzing.inputs import mutated
from tests.support.fuzzing.schemas import PROTOBUF
from tests.support.shared_clusters import fresh, shared

TIER = "full"
ALSO_TESTS = ("schemas", "tables")

READERS = {
    "arrow": lambda file: pa.ipc.open_stream(file).read_all(),
    "parquet": parquet.read_table,
    "csv": csv.read_csv,
}


class HttpDataTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = shared(__name__, 1)
        self.port, self.topic = NodePort(self.cluster, "n1"), fresh("t")
        self.records = f"/topics/{self.topic}/records"

    def test_tables(self) -> None:
        """If this failed, a table by HTTP would not be the one that the client makes,
        or a library could not read it."""
        number = self.port.register(f"{self.topic}-value", FIRST).json["id"]
        with NebulaClient(self.cluster.bootstrap) as client:
            client.publish_many(self.topic, [(f"k{n}", framed(number, bytes([2 * n]))) for n in range(20)])
            expected = client.table(self.topic)
        for form, read in READERS.items():
            table = read(io.BytesIO(self.port("GET", f"{self.records}?format={form}").body))
            self.assertEqual(
                table.select(["_offset", "_key", "id"]).to_pylist(),
                expected.select(["_offset", "_key", "id"]).to_pylist(),
            )
        self.port.publish(self.topic, {"value": "text", "partition": 2})
        refused = self.port("GET", f"{self.records}?format=ndjson")
        self.assertEqual((refused.status, "offset" in refused.json["error"]["text"]), (422, True))
        self.assertEqual(
            len(self.port("GET", f"{self.records}?format=ndjson&on_invalid=skip&limit=15&type=id%3Dtext").rows), 15
        )
        self.assertEqual(self.port("GET", f"{self.records}?format=csv&on_invalid=some").status, 400)

    def test_large_table(self) -> None:
        """If this failed, a field that only the last of many records has would be lost, or would end the response."""
        for _ in range(6):
            self.port.publish(self.topic, *[{"value": {"text": "x" * 10_000}, "partition": 0}] * 350)
        self.port.publish(self.topic, {"value": {"late": 1}, "partition": 0})
        table = READERS["arrow"](self.port("GET", f"{self.records}?format=arrow").body)
        self.assertEqual(table["late"].to_pylist(), [None] * 2100 + [1])

    def test_answer_that_fails_is_cut(self) -> None:
        """If this failed, a client would take a part of a range for the whole."""
        for _ in range(8):
            self.port.publish(self.topic, *[{"value": "x" * 100_000, "partition": 0}] * 30)
        with self.port.begin("GET", self.records) as response, NebulaClient(self.cluster.bootstrap) as client:
            client.delete_topic(self.topic)
            self.assertRaises((IncompleteRead, ConnectionError), response.read)

    def test_openapi(self) -> None:
        """If this failed, no client could be generated from the document,
        or it would name parameters that are refused."""
        document = self.port("GET", "/openapi.json").json
        validate(document)
        self.port.publish(self.topic, {"value": 1})
        for method in ("get", "post"):
            names = [
                parameter["name"]
                for parameter in document["paths"]["/topics/{topic}/records"][method]["parameters"]
                if parameter["in"] == "query"
            ]
            message = self.port(method.upper(), f"{self.records}?strange=1").json["error"]["text"]
            self.assertEqual(sorted(message.rstrip(".").split(": ")[1].split(", ")), sorted(names))

    def test_nothing_is_stored_of_a_refused_request(self) -> None:
        """If this failed, a sender that fixes one line and posts the file again would store the other lines twice."""
        with NebulaClient(self.cluster.bootstrap) as client:
            client.create_topic(self.topic, 2, configs={"cleanup.policy": "compact"})
        good = {"key": "k", "value": "v", "partition": 0}
        for status, change in (
            (413, {"value": "x" * (1 << 20)}),
            (422, {"key": None}),
            (400, {"timestamp": 1_766_300_000}),
            (400, {"partition": 2}),
        ):
            self.assertEqual(self.port.publish(self.topic, good, good | {"partition": 1} | change).status, status)
        self.assertEqual(self.port("GET", self.records).rows, [])

    def test_webhooks_and_methods(self) -> None:
        """If this failed, a sender's own parameters or a compressed schema would be refused,
        or a refusal lack its header."""
        self.assertEqual(self.port("POST", f"{self.records}?ignore_unknown&token=1", b"v").status, 200)
        body = gzip.compress(json.dumps({"schema": '"int"'}).encode())
        self.assertEqual(
            self.port("POST", f"/subjects/{self.topic}/versions", body, {"content-encoding": "gzip"}).status, 200
        )
        self.assertEqual(
            self.port("POST", self.records, b"", {"content-encoding": "br"}).headers["accept-encoding"], "gzip"
        )
        allowed = [self.port("PUT", path).headers["allow"] for path in (self.records, "/subjects")]
        self.assertEqual(allowed, ["GET, HEAD, POST", "GET, HEAD"])
        self.assertEqual(
            [self.port("GET", path).status for path in ("/subjects/%FF/versions", "/topics/%FF/records")], [400] * 2
        )

    def test_reader_limit(self) -> None:
        """If this failed, the limit would be off by one, keep a plain read out, or end a browser's stream."""
        raise_open_files()  # as the nodes do
        self.port.publish(self.topic, {"value": 1})
        stream = f"{self.records}?format=events"
        with ExitStack() as stack:
            streams = [stack.enter_context(self.port.begin("GET", stream)) for _ in range(StreamTurns().limit)]
            self.assertEqual(({each.status for each in streams}, self.port("GET", self.records).status), ({200}, 200))
            self.assertEqual(self.port("GET", stream).status, 503)
            browser = self.port("GET", stream, None, {"accept": "text/event-stream"})
            self.assertEqual((browser.status, browser.body[:14]), (200, b"retry: 1000\n: "))
        eventually("the streams have ended", lambda: self.port("GET", f"{stream}&limit=0").status == 200)
        self.assertEqual(self.port("GET", f"{stream}&from=0&limit=1").body[-19:], b"retry: 2147483647\n\n")

    def test_first_use_of_the_schemas_topic(self) -> None:
        """If this failed, one record sent to `_schemas` too early would disable the registry."""
        with Broker() as broker:
            broker.client().publish("_schemas", "k", "v")
            with urlopen(f"{broker.registry_url}/subjects/a/versions", b'{"schema": "\\"int\\""}', 60) as response:
                self.assertEqual(json.load(response)["id"], 1)

    def test_endless_work(self) -> None:
        """If this failed, a pattern or a value of a few bytes would hold the node, or the registry permanently."""
        nulls = self.port.register(f"{self.topic}-value", {"type": "array", "items": "null"}).json["id"]
        self.port("POST", self.records, framed(nulls, b"\xfe" + b"\xff" * 7 + b"\x7f"))
        self.port.register("slow", closed() | {"patternProperties": {"^(a|aa)+$": {}}}, schemaType="JSON")
        with ThreadPoolExecutor(2) as pool:
            endless = pool.submit(
                self.port.register, "slow", closed(**{"a" * 60 + "!": {"type": "string"}}), schemaType="JSON"
            )
            future = pool.submit(self.port, "GET", f"{self.records}?decode=true")
            self.assertEqual(self.port("POST", self.records, b"meanwhile").status, 200)
            self.assertFalse(endless.done())
            self.assertEqual(endless.result().json["error_code"], 42209)
            self.assertIsInstance(future.result().rows[0]["value"], str)
        self.assertEqual(self.port.register("after", FIRST).status, 200)

    def test_leader_hangs(self) -> None:
        """If this failed, a leader that stands still would keep producers from starting,
        or give an id again when it wakes."""
        with ProcessCluster(3) as cluster:
            NodePort(cluster, "n1").register("a", "int")
            leader = cluster.leader_of("_schemas", 0)
            other = NodePort(cluster, next(name for name in cluster.names if name != leader))
            cluster.processes[leader].send_signal(signal.SIGSTOP)
            try:
                self.assertEqual(other.register("b", "long").json.get("id"), 2)
            finally:
                cluster.processes[leader].send_signal(signal.SIGCONT)
            self.assertEqual(NodePort(cluster, leader).register("c", "string").json.get("id"), 3)

    def test_hostile_protobuf(self) -> None:
        """If this failed, a text or a descriptor would raise what nobody expects, or crash Google's library."""
        rng = random.Random(1)
        for _ in range(500):
            PROTOBUF.attempt(mutated(rng, PROTOBUF.seeds))
        binary = [base64.b64decode(PROTOBUF.seeds[-1])]
        for _ in range(500):
            PROTOBUF.attempt(base64.b64encode(mutated(rng, binary)))
        self.assertRaises(RegistryRefusal, PROTOBUF.parse, base64.b64encode(binary[0][:-1]))

    def test_registry_moves(self) -> None:
        """If this failed, a copy of the topic or a backup would not bring the schemas with their ids."""
        for schema in (FIRST, OPTIONAL):
            self.port.register(self.topic, schema)
        self.port("PUT", f"/config/{self.topic}", {"compatibility": "FULL"})
        self.port("DELETE", f"/subjects/{self.topic}/versions/2")
        self.port("DELETE", f"/subjects/{self.topic}/versions/2?permanent=true")
        flags, folder = ("-b", self.cluster.bootstrap), self.mktemp()
        lines = nebula("topic", "consume", "_schemas", "-eJ", *flags).out
        self.assertEqual(nebula("backup", "create", folder, "-t", "_schemas", *flags).code, 0)
        with ProcessCluster(1) as other:
            other_flags, port = ("-b", other.bootstrap), NodePort(other, "n1")
            for commands in (
                [
                    ("topic", "create", "_schemas", "-p", "1", "-c", "cleanup.policy=compact"),
                    ("topic", "produce", "_schemas", "-J"),
                ],
                [("topic", "delete", "_schemas", "--yes"), ("backup", "restore", folder)],
            ):
                for command in commands:
                    result = nebula(*command, *other_flags, text=lines)
                    self.assertEqual(result.code, 0, result.err)
                for path in ("/schemas?deleted=true", f"/config/{self.topic}"):
                    self.assertEqual(port("GET", path).json, self.port("GET", path).json)
                highest = max(json.loads(json.loads(line)["value"] or "{}").get("id", 0) for line in lines.splitlines())
                self.assertGreater(port.register("new", "boolean").json["id"], highest)
