"""The rows of the benchmark, and the files, topics and tools that they share."""

import io
import json
from collections.abc import Callable, Iterable
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from dataclasses import make_dataclass
from functools import cached_property
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from urllib.request import Request, urlopen

import confluent_kafka
import fastavro
import pyarrow
import pyarrow.json
import pydantic

from features.inputs import INPUTS, avro_schema, class_of, compact
from nebula.cli.main import root
from nebula.cli.running import run
from nebula.testing.watched import WatchedCluster


class Side(NamedTuple):
    """One way to do a row's work."""

    name: str
    work: Callable[[], int]
    """Returns the number of records that it has handled."""
    prepare: Callable[[], object] = lambda: None
    """Runs before each round, and is not timed."""
    pid: int | None = None
    """The process that is timed, if that is neither the node nor this one."""


class Row(NamedTuple):
    """A feature and its baseline."""

    ours: Side
    baseline: Side
    records: int


def for_each(name: str, call: Callable[[Any], object], items: list[Any]) -> Side:
    """The side that calls a function with each item."""
    return Side(name, lambda: sum(call(each) is not None for each in items))


class Scene:
    """One input as values, files and topics, and the tools that work on them."""

    def __init__(self, stack: ExitStack, cluster: WatchedCluster, name: str, records: int) -> None:
        self.stack, self.cluster, self.client = stack, cluster, cluster.client()
        self.folder = Path(stack.enter_context(TemporaryDirectory()))
        self.values = list(map(INPUTS[name], range(max(1, records // 10) if name.startswith("large") else records)))
        self.rows = [(b"k%d" % each["id"], compact(each)) for each in self.values]
        self.count, self.few = len(self.rows), self.rows[: max(1, records // 50)]
        self.names = (f"{name.replace('-', '_')}_{number}" for number in count())
        self.source, self.sink = self.topic(self.rows), self.topic()
        self.producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
        stack.callback(self.producer.close)
        self.dataclass = class_of(lambda name, hints: make_dataclass(name, hints.items()), self.values[0])
        self.model = class_of(lambda name, hints: pydantic.create_model(name, **hints), self.values[0])
        self.avro = fastavro.parse_schema(avro_schema(self.values[0]))

    def topic(self, rows: Iterable[Any] = (), **settings: Any) -> str:
        self.client.create_topic(name := next(self.names), 1)
        (self.cluster.client(**settings) if settings else self.client).publish_many(name, rows)
        return name

    @cached_property
    def avro_topic(self) -> str:
        encode = self.client.serializer(f"{(name := self.topic())}-value", avro_schema(self.values[0]))
        self.client.publish_many(name, [(None, encode(each)) for each in self.values])
        return name

    def read_avro(self, data: bytes) -> Any:
        return fastavro.schemaless_reader(io.BytesIO(data[5:]), self.avro)

    def file(self, lines: Iterable[bytes]) -> Path:
        (path := self.folder / next(self.names)).write_bytes(b"".join(each + b"\n" for each in lines))
        return path

    @cached_property
    def record_lines(self) -> Path:
        return self.file(compact({"key": key.decode(), "value": value.decode()}) for key, value in self.rows)

    def command(self, *arguments: object) -> bytes:
        """The standard output of a command or, if it has none, its messages."""
        with redirect_stdout(io.TextIOWrapper(io.BytesIO())) as out, redirect_stderr(io.StringIO()) as errors:
            if run(root, [*map(str, arguments), "-b", self.cluster.bootstrap]):
                raise SystemExit(errors.getvalue())
        return out.buffer.getvalue() or errors.getvalue().encode()

    def http(self, path: str, body: bytes | None = None, kind: str = "application/x-ndjson") -> bytes:
        headers = {"content-type": kind, "x-nebula-console": "1"}
        with urlopen(Request(self.cluster.registry_url + path, body, headers)) as response:
            return response.read()

    def get(self, name: str, path: str, header_lines: int = 0) -> Side:
        """The node's side of a request that returns a line for each record."""
        return Side(f"{name} (node)", lambda: self.http(path).count(b"\n") - header_lines)

    def post_lines(self) -> int:
        return self.http(f"/topics/{self.sink}/records", self.record_lines.read_bytes()).count(b"offset")

    def peer_table(self) -> int:
        """Read the source into a table of Arrow, with confluent-kafka and Arrow's parser."""
        values: list[bytes] = []
        self.peer_consume(self.source, lambda each: values.append(each.value()) or True)
        return len(pyarrow.json.read_json(io.BytesIO(b"\n".join(values))))

    def added(self, work: Callable[[], object]) -> int:
        """The number of records that `work` adds to the sink."""
        before = self.client.offsets(self.sink)[0][1]
        work()
        return self.client.offsets(self.sink)[0][1] - before

    def peer_produce(self, rows: Iterable[Any], waits: bool = False) -> int:
        def produce() -> None:
            for key, value in rows:
                self.producer.produce(self.sink, value, key)
                if waits:
                    self.producer.flush()
            self.producer.flush()

        return self.added(produce)

    def peer_consume(self, topic: str, handle: Callable[[Any], object] = confluent_kafka.Message.value) -> int:
        with confluent_kafka.Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": "none"}) as consumer:
            consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
            return sum(handle(consumer.poll(60)) is not None for _ in self.rows)


def line_of(message: Any) -> str:
    """A message of confluent-kafka as `nebula consume -J` prints it."""
    place = {"topic": message.topic(), "partition": message.partition(), "offset": message.offset()}
    content = {"key": message.key().decode(), "value": message.value().decode(), "headers": message.headers() or []}
    return json.dumps(place | {"timestamp": message.timestamp()[1]} | content)
