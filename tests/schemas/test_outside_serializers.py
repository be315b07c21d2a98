"""Serializers that nobody here wrote use the schema registry, while the node that leads it is killed.

Each writer takes the same lines. `write N SCHEMA` registers the schema and publishes an order with the id N and, if the
schema has that field, the note "new". It says `written`, or `refused STATUS`. `read N SCHEMA` reads N orders as that
schema sees them, and says `ID:NOTE` of each.
"""

import json
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient, SchemaRegistryError, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.testing.processes import ProcessCluster
from tests.cli.running import nebula
from tests.schemas.asking import NodePort
from tests.schemas.test_api import FIRST, NOTE, OPTIONAL
from tests.schemas.test_kinds import CHANGES, ID, TEXT, WHOLE, closed, proto, record, schema
from tests.system.interop import go_program, java_programs

TIER = "full"
NEEDS = ("go", "java")

FLINK = "org.apache.flink:flink-sql-avro-confluent-registry:2.3.0"
AVRO = [json.dumps(definition) for definition in (FIRST, OPTIONAL, record(ID, NOTE, NOTE | {"name": "more"}))]
"""The first schema, one that can read it, and one that cannot."""
JSON = [
    json.dumps(definition | {"title": "Order"})
    for definition in (closed(id=WHOLE), closed(id=WHOLE, note=TEXT), closed(note=TEXT))
]
MONEY = proto("message Money { int64 cents = 1; }")
PROTOBUF = [
    proto(f'import "shop/money.proto"; message Other {{}} message Order {{ {fields} Money price = 9; }}')
    for fields in ("int32 id = 1;", "int32 id = 1; string note = 2;", "int32 id = 1; int32 note = 2;")
]
Say = Callable[[str], str]


def generated(text: str) -> Any:
    """The class that protoc would have made of `Order`."""
    pool, file = DescriptorPool(), schema("PROTOBUF", text, **{"shop/money.proto": MONEY}).descriptor
    for dependency in (*file.dependencies, file):
        described = FileDescriptorProto()
        dependency.CopyToProto(described)
        pool.Add(described)
    return GetMessageClass(pool.FindMessageTypeByName("shop.Order"))


class SerializerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = ProcessCluster(3).start()
        self.addCleanup(self.cluster.close)
        self.client = NebulaClient(self.cluster.bootstrap)
        self.addCleanup(self.client.close)
        self.ports = {name: NodePort(self.cluster, name) for name in self.cluster.names}
        self.ports["n1"].register("first", "int")
        self.victim = self.cluster.leader_of("_schemas", 0)
        self.urls = ",".join(self.ports[name].url for name in sorted(self.ports, key=lambda name: name != self.victim))

    def python(self, topic: str, kind: str, **settings: Any) -> Say:
        def send_command(line: str) -> str:
            verb, number, text = line.split(" ", 2)
            registry, context = SchemaRegistryClient({"url": self.urls}), SerializationContext(topic, "value", [])
            order: Any = {"id": int(number)} | ({"note": "new"} if "note" in text else {})
            if kind == "PROTOBUF":
                order_class = generated(text)
                order = order_class(id=int(number), **({"note": "new"} if "string note" in text else {}))
                writer, reader = (
                    ProtobufSerializer(order_class, registry, settings),
                    ProtobufDeserializer(order_class, None, registry),
                )
            elif kind == "JSON":
                writer, reader = JSONSerializer(text, registry, conf=settings), JSONDeserializer(text, None, registry)
            else:
                writer, reader = AvroSerializer(registry, text, conf=settings), AvroDeserializer(registry, text)
            if verb == "read":
                records = self.client.consume(topic, until_end=True)
                values = [
                    reader(record.value, SerializationContext(topic, "value", list(record.headers)))
                    for record in records
                ]
                pairs = [
                    (item.id, item.note) if kind == "PROTOBUF" else (item["id"], item.get("note", ""))
                    for item in values
                ]
                return " ".join(f"{number}:{note}" for number, note in pairs)
            try:
                value = writer(order, context)
            except SchemaRegistryError as refused:
                return f"refused {refused.http_status_code}"
            producer, failures = (
                Producer({"bootstrap.servers": self.cluster.bootstrap, "enable.idempotence": True, "log_level": 0}),
                [],
            )
            producer.produce(
                topic, value, headers=context.headers, on_delivery=lambda error, _record: failures.append(error)
            )
            producer.flush(60)
            return "written" if failures == [None] else str(failures)

        return send_command

    def program(self, *command: str) -> Say:
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)

        def send_command(line: str) -> str:
            print(line, file=process.stdin, flush=True)
            return process.stdout.readline().strip() if process.stdout else ""

        return send_command

    def test_python_java_and_go(self) -> None:
        """If this failed, a program that works with Confluent's registry would not work with a cluster in its place."""
        where = self.cluster.bootstrap, self.urls
        java = java_programs.program(java_programs.with_program("Schemas", FLINK), "Schemas", *where, "java")
        writers = {
            "avro": (self.python("avro", "AVRO"), AVRO),
            "json": (self.python("json", "JSON"), JSON),
            "protobuf": (self.python("protobuf", "PROTOBUF"), PROTOBUF),
            "header": (
                self.python("header", "PROTOBUF", **{"schema.id.serializer": header_schema_id_serializer}),
                PROTOBUF,
            ),
            "java": (self.program(*java), AVRO),
            "go": (self.program(go_program.program("schemas"), *where, "go"), AVRO),
        }
        for topic in writers:
            self.client.create_topic(topic, 1, configs={"confluent.value.schema.validation": "true"})

        def everybody(
            verb: str, number: int, variant: int, expected: str, meanwhile: Callable[[], object] = str
        ) -> None:
            with ThreadPoolExecutor(len(writers)) as pool:
                futures = {
                    name: pool.submit(say, f"{verb} {number} {texts[variant]}")
                    for name, (say, texts) in writers.items()
                }
                meanwhile()
                self.assertEqual(
                    {name: future.result(120) for name, future in futures.items()}, dict.fromkeys(writers, expected)
                )

        everybody("write", 1, 0, "written")
        everybody("write", 2, 1, "written", lambda: self.cluster.kill(self.victim))
        everybody("write", 3, 2, "refused 409")
        everybody("read", 2, 1, "1: 2:new")
        for topic in writers:
            lines = nebula("topic", "consume", topic, "-e", "-b", self.cluster.bootstrap).out.splitlines()
            self.assertEqual(
                [(value["id"], value.get("note")) for value in map(json.loads, lines)], [(1, None), (2, "new")], topic
            )
        named = {"name": "a.B", "z": 1, "aliases": ["C"], "doc": "d", "type": "fixed", "size": 2}
        for definition in (
            *(read for _written, read, reason in CHANGES["AVRO"] if reason != "READER_FIELD_MISSING_DEFAULT_VALUE"),
            record(
                {"z": {"b": 1e10, "a": [{"d": 1e-5, "c": 0.5}]}, "aliases": ["y", "x"], "order": "ascending", **ID},
                aliases=["B", "A"],
            ),
            record(
                {
                    "name": "m",
                    "type": {"type": "map", "values": "double", "b": 1, "a": 2},
                    "default": {"b": 1.5, "a": 2.5},
                }
            ),
            record({"name": "d", "type": "double", "default": 1}),
            record({"type": [named, "null"], "name": "b", "doc": "é"}, namespace="c"),
        ):
            for verb, normalize in (("spell", False), ("normalize", True)):
                self.assertEqual(
                    writers["java"][0](f"{verb} 0 {json.dumps(definition)}"),
                    schema("AVRO", definition).stored(normalize),
                )

    def test_client_of_confluent(self) -> None:
        """If this failed, a call of Confluent's client that no serializer makes would get a response that it cannot
        read."""
        registry = SchemaRegistryClient({"url": self.urls})
        first = registry.get_latest_version("first")
        self.assertEqual(registry.get_schema_by_guid(first.guid).schema_str, '"int"')
        self.assertEqual(registry.lookup_schema("first", first.schema).version, 1)
        self.assertEqual([version.subject for version in registry.get_schema_versions(first.schema_id)], ["first"])
        self.assertEqual(
            [registry.get_subjects(), registry.get_versions("first"), registry.get_contexts()], [["first"], [1], ["."]]
        )
        self.assertTrue(registry.test_compatibility("first", first.schema))
        self.assertEqual(registry.set_compatibility("first", "full"), {"compatibility": "FULL"})
        self.assertEqual(registry.get_config("first").compatibility_level, "FULL")
        self.assertEqual([registry.update_mode("first", "READONLY"), registry.delete_mode("first")], ["READONLY"] * 2)
        self.assertEqual(
            [registry.delete_version("first", 1), registry.delete_subject("first", permanent=True)], [1, [1]]
        )
        self.assertEqual(self.assertRaises(SchemaRegistryError, registry.get_versions, "first").error_code, 40401)
