"""CPU time for each record through the CLI, HTTP and the three Python clients, beside a peer or a baseline.

    python benchmarks/interfaces.py [--records 10000] [--rounds 2] [--inputs small-flat,large-nested] [--only REGEX]

The worst ratio comes first. The two sides of a row take turns, and each figure is the best of its rounds, in µs. A name
with "(node)" counts the node and its child processes; all others count this process. Commands run in this process, so
that their start is left out. Large inputs have a twentieth of the records, and rows that wait for each record a
fiftieth. It needs Linux.
"""

from __future__ import annotations

import argparse
import asyncio
import csv
import ctypes
import io
import json
import logging
import os
import re
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from dataclasses import make_dataclass
from functools import cached_property, partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

import confluent_kafka
import duckdb
import fastavro
import jsonschema
import pydantic
from google.protobuf import descriptor_pb2, json_format, message_factory
from twisted.internet import defer, threads

from nebula.cli.main import root
from nebula.cli.running import run
from nebula.client import GiveUp, Message, aio, deferred
from nebula.client.checked_calls import at_once
from nebula.testing.watched import WatchedCluster

STREAMS, STREAMED_RECORDS = 50, 20
HEADERS = ("traceparent", b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"), ("type", b"order"), ("v", b"1")
SCALARS = {int: ("long", "INT64"), float: ("double", "DOUBLE"), str: ("string", "STRING"), bool: ("boolean", "BOOL")}
"""The types of Avro and Protobuf."""


def flat_value(fields: int, number: int) -> dict[str, Any]:
    kinds = f"customer-{number % 997}", number % 5000 + 1, number % 9973 / 100 + 0.125, True
    return {"id": number + 1, "status": "paid" if number % 100 else "failed"} | {
        sys.intern(f"field_{at}"): kinds[at % 4] for at in range(fields)
    }


def nested_value(lines: int, number: int) -> dict[str, Any]:
    return flat_value(3, number) | {
        "address": {"street": f"{number % 200} Mill Lane", "city": "Köln"},
        "lines": [{"sku": f"sku-{number + at}", "count": at % 8 + 1, "price": at + 0.25} for at in range(lines)],
    }


INPUTS = {
    "small-flat": partial(flat_value, 3),
    "small-nested": partial(nested_value, 2),
    "large-flat": partial(flat_value, 200),
    "large-nested": partial(nested_value, 100),
}


def class_of(make: Callable[[str, dict[str, Any]], type], value: Any, name: str = "Order") -> Any:
    """The annotation of a value. `make` creates a class from its name and the annotations of its fields."""
    if isinstance(value, dict):
        return make(name, {key: class_of(make, each, key.title()) for key, each in value.items()})
    return list[class_of(make, value[0], name)] if isinstance(value, list) else type(value)


def avro_schema(value: Any, name: str = "Order") -> Any:
    if isinstance(value, dict):
        fields = [{"name": key, "type": avro_schema(each, key.title())} for key, each in value.items()]
        return {"type": "record", "name": name, "fields": fields}
    if isinstance(value, list):
        return {"type": "array", "items": avro_schema(value[0], name)}
    return SCALARS[type(value)][0]


def protobuf_class(value: dict[str, Any]) -> Any:
    """The class that protoc would generate for a value."""
    file = descriptor_pb2.FileDescriptorProto(name="shop.proto", syntax="proto3")

    def add(name: str, members: dict[str, Any]) -> dict[str, str]:
        message = file.message_type.add(name=name)
        for number, (key, each) in enumerate(members.items(), 1):
            label, item = ("LABEL_REPEATED", each[0]) if isinstance(each, list) else ("LABEL_OPTIONAL", each)
            kind = add(key.title(), item) if isinstance(item, dict) else {"type": f"TYPE_{SCALARS[type(item)][1]}"}
            message.field.add(name=key, number=number, label=label, **kind)
        return {"type": "TYPE_MESSAGE", "type_name": f".{name}"}

    add("Order", value)
    return message_factory.GetMessages([file])["Order"]


def compact(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def process_tree_cpu_s(pid: int) -> float:
    """The CPU time of a process and of its children, also those that have ended."""
    clock = ctypes.c_int()
    ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    ended = sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]))
    children = [int(each) for path in Path(f"/proc/{pid}/task").glob("*/children") for each in path.read_text().split()]
    return time.clock_gettime(clock.value) + ended / os.sysconf("SC_CLK_TCK") + sum(map(process_tree_cpu_s, children))


class Side(NamedTuple):
    """One way to do a row's work."""

    name: str
    work: Callable[[], int]
    """Returns the number of records that it has handled."""


class Row(NamedTuple):
    ours: Side
    baseline: Side
    records: int


def for_each(name: str, call: Callable[[Any], object], items: list[Any]) -> Side:
    return Side(name, lambda: sum(call(each) is not None for each in items))


class Scene:
    """One input as values, files and topics, and the tools that work on them."""

    def __init__(self, stack: ExitStack, cluster: WatchedCluster, name: str, records: int) -> None:
        self.stack, self.cluster, self.client = stack, cluster, cluster.client()
        self.folder = Path(stack.enter_context(TemporaryDirectory()))
        self.values = list(map(INPUTS[name], range(max(1, records // 20) if name.startswith("large") else records)))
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
        """The standard output of a command."""
        with redirect_stdout(io.TextIOWrapper(io.BytesIO())) as out, redirect_stderr(io.StringIO()) as errors:
            if run(root, [*map(str, arguments), "-b", self.cluster.bootstrap]):
                raise SystemExit(errors.getvalue())
        return out.buffer.getvalue()

    def http(self, path: str, body: bytes | None = None, kind: str = "application/x-ndjson") -> bytes:
        with urlopen(Request(self.cluster.registry_url + path, body, {"content-type": kind})) as response:
            return response.read()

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
    place = {"topic": message.topic(), "partition": message.partition(), "offset": message.offset()}
    content = {"key": message.key().decode(), "value": message.value().decode(), "headers": message.headers() or []}
    return json.dumps(place | {"timestamp": message.timestamp()[1]} | content)


def command_rows(s: Scene) -> Iterator[Row]:
    text, table = s.file(map(b"|".join, s.rows)), s.folder / "table.csv"
    with table.open("w", newline="") as file:
        csv.writer(file).writerows([s.values[0], *map(dict.values, s.values)])
    for options, path, parser, parse in (
        ("-K |", text, "split", lambda file: (line.split("|") for line in file)),
        ("-J", s.record_lines, "json", lambda file: (json.loads(line).values() for line in file)),
        ("--csv", table, "csv", lambda file: ((None, compact(row)) for row in csv.DictReader(file))),
    ):
        produce = partial(s.command, "produce", s.sink, path, *options.split())
        peer = Side(
            f"{parser} and confluent-kafka",
            lambda path=path, parse=parse: s.peer_produce(parse(io.StringIO(path.read_text()))),
        )
        yield Row(Side(f"produce {options}", partial(s.added, produce)), peer, s.count)

    def lines(*arguments: object) -> int:
        return s.command(*arguments).count(b"\n")

    for name, arguments, tools, handle in (
        ("consume", [s.source], "", confluent_kafka.Message.value),
        ("consume -J", [s.source, "-J"], " and json", line_of),
        ("consume, Avro", [s.avro_topic], " and fastavro", lambda each: json.dumps(s.read_avro(each.value()))),
    ):
        peer = Side(f"confluent-kafka{tools}", partial(s.peer_consume, arguments[0], handle))
        yield Row(Side(name, partial(lines, "consume", "-e", *arguments)), peer, s.count)
    values = s.file(value for _key, value in s.rows)

    def by_duckdb(query: str, form: str) -> int:
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            database.execute(f"create view {s.source} as from read_json('{values}')")
            return database.execute(f"copy ({query}) to '{s.folder / 'result'}' (format {form})").fetchone()[0]

    everything = f"from {s.source}"
    for name, query, form, header in (
        ("sql -o csv", everything, "csv", 1),
        ("sql -o ndjson", everything, "ndjson", 0),
        ("sql, order by", f"select id {everything} order by field_1", "csv", 1),
    ):
        ours = Side(name, lambda query=query, form=form, header=header: lines("sql", query, "-o", form) - header)
        yield Row(ours, Side("DuckDB on a file", partial(by_duckdb, query, form.removeprefix("nd"))), s.count)


def http_rows(s: Scene) -> Iterator[Row]:
    def get(name: str, path: str, header: int = 0) -> Side:
        return Side(f"{name} (node)", lambda: s.http(path).count(b"\n") - header)

    def post_each(path: str) -> int:
        return sum(b"offset" in s.http(path, value, "application/json") for _key, value in s.few)

    def search(name: str, text: str) -> Side:
        path = f"/api/records?topic={s.source}&limit=10000&value={text}"
        return Side(f"{name} (node)", lambda: json.loads(s.http(path).splitlines()[-1])["searched"]["records"])

    body, sink, download = s.record_lines.read_bytes(), f"/topics/{s.sink}", f"/api/records?topic={s.source}&download="
    parsing = for_each("json.loads", json.loads, body.splitlines())
    yield Row(Side("POST of lines (node)", lambda: s.http(f"{sink}/records", body).count(b"offset")), parsing, s.count)
    each_by_kafka = Side("Kafka's protocol (node)", partial(s.peer_produce, s.few, True))
    yield Row(Side("POST of one record (node)", partial(post_each, f"{sink}/records")), each_by_kafka, len(s.few))
    scheduling = Side("POST of one schedule (node)", partial(post_each, f"{sink}/schedules?at=1d"))
    yield Row(scheduling, each_by_kafka, len(s.few))
    read = get("GET of lines", f"/topics/{s.source}/records")
    yield Row(read, Side("confluent-kafka and json", partial(s.peer_consume, s.source, line_of)), s.count)
    by_fastavro = partial(s.peer_consume, s.avro_topic, lambda each: json.dumps(s.read_avro(each.value())))
    decoding = get("GET with decode=true", f"/topics/{s.avro_topic}/records?decode=true")
    yield Row(decoding, Side("confluent-kafka and fastavro", by_fastavro), s.count)
    yield Row(get("console download, JSON", f"{download}json"), read, s.count)
    yield Row(get("console download, CSV", f"{download}csv", 1), read, s.count)
    yield Row(search("console search by field", "status=failed"), search("by text", "failed"), s.count)
    with ExitStack() as stack:
        few, streams, consumers = s.few[:STREAMED_RECORDS], s.topic(), s.topic()
        by_http = partial(fan_out, s, streams, few, [open_stream(s, stack, streams) for _ in range(STREAMS)])
        readers = [iter(stack.enter_context(s.cluster.client()).consume(consumers)).__next__ for _ in range(STREAMS)]
        by_kafka = partial(fan_out, s, consumers, few, readers)
        yield Row(Side(f"{STREAMS} streams (node)", by_http), Side(f"{STREAMS} consumers (node)", by_kafka), len(few))


def open_stream(s: Scene, stack: ExitStack, topic: str) -> Callable[[], object]:
    """Follow a topic. The result waits for its next record."""
    address = urlsplit(s.cluster.registry_url)
    link = stack.enter_context(socket.create_connection((address.hostname, address.port), 60))
    link.sendall(f"GET /topics/{topic}/records?format=events HTTP/1.0\r\nHost: {address.netloc}\r\n\r\n".encode())
    lines = stack.enter_context(link.makefile("rb"))
    next(line for line in lines if line.startswith(b"id: "))
    return lambda: next(line for line in lines if line.startswith(b"data: "))


def fan_out(s: Scene, topic: str, rows: list[Any], readers: list[Callable[[], object]]) -> int:
    """Publish records one by one, and wait until all readers have each."""
    return sum(bool(s.client.publish(topic, *row)) and all(read() for read in readers) for row in rows)


class Runtime(NamedTuple):
    """One of the three clients, and how a program waits for it."""

    name: str
    client: Any
    run: Callable[[Any], Any]
    """Runs a coroutine to its end."""
    stop: Callable[[], Any]
    """Makes the argument `stop` of a worker."""


async def result_of(call: Any) -> Any:
    return await call if hasattr(call, "__await__") else call


def runtimes(stack: ExitStack, bootstrap: str, blocking: Any) -> Iterator[Runtime]:
    from twisted.internet import reactor

    def in_reactor(coroutine: Any) -> Any:
        return threads.blockingCallFromThread(reactor, defer.Deferred.fromCoroutine, coroutine)

    async def create(make: Callable[..., Any]) -> Any:
        return make(bootstrap)

    yield Runtime("blocking", blocking, at_once, threading.Event)
    for name, make, run_coroutine, stop in (
        ("asyncio", aio.Client, stack.enter_context(asyncio.Runner()).run, asyncio.Event),
        ("Twisted", partial(deferred.Client, reactor), in_reactor, defer.Deferred),
    ):
        runtime = Runtime(name, run_coroutine(create(make)), run_coroutine, stop)
        stack.callback(lambda runtime=runtime: runtime.run(close(runtime.client)))
        yield runtime


async def close(client: Any) -> None:
    await client.close()


class ClientWork:
    """The programs that each client runs. Each returns its number of records."""

    def __init__(self, scene: Scene, runtime: Runtime) -> None:
        self._scene, self._runtime, self._client = scene, runtime, runtime.client

    async def publish(self) -> int:
        return len([await result_of(self._client.publish(self._scene.sink, *row)) for row in self._scene.few])

    async def publish_later(self, rows: list[Any]) -> int:
        client, sink = self._client, self._scene.sink
        for row in rows:
            if self._runtime.name == "blocking":
                client.publish_later(sink, *row)
            elif self._runtime.name == "asyncio":
                await client.publish_later(sink, *row)
            else:
                await client.room()
                client.publish(sink, *row)
        await result_of(client.flush())  # it raises if a record was not stored
        return len(rows)

    async def publish_many(self) -> int:
        return len(await result_of(self._client.publish_many(self._scene.sink, self._scene.rows)))

    async def consume(self, topic: str) -> int:
        records = await result_of(self._client.consume(topic, until_end=True))
        return len([each async for each in records] if self._runtime.name != "blocking" else list(records))

    async def work(self, method: str, handle: Callable[[Any], object], records: int, **options: Any) -> int:
        """Run a worker of a new group until it has handled that many records."""
        stop, numbers = self._runtime.stop(), count(1)

        def handler(job: Any) -> Any:
            if next(numbers) == records:
                stop.callback(None) if isinstance(stop, defer.Deferred) else stop.set()
            return result if asyncio.iscoroutine(result := handle(job)) else None  # the worker waits for outputs

        worker = getattr(self._client, method)
        if method == "run":  # a new classic group would wait three seconds for further members
            options["protocol"] = "consumer"
        await result_of(worker(handler, self._scene.source, group=next(self._scene.names), stop=stop, **options))
        return min(records, next(numbers) - 1)


def give_up(_job: Message) -> None:
    raise GiveUp("the benchmark's dead letter")


def client_rows(s: Scene) -> Iterator[Row]:
    packed = s.topic([(*row, HEADERS) for row in s.rows], compression="zstd")
    producing = Side("confluent-kafka", partial(s.peer_produce, s.rows))
    producing_each = Side("confluent-kafka", partial(s.peer_produce, s.few, True))
    consuming = Side("confluent-kafka", partial(s.peer_consume, s.source))
    unpacking = Side("confluent-kafka", partial(s.peer_consume, packed, confluent_kafka.Message.headers))
    keyed = [(None, each) for each in s.values]
    dumping = Side("json and confluent-kafka", lambda: s.peer_produce((None, compact(each)) for each in s.values))
    few, into = len(s.few), {"into": s.model, "retry_undecodable": True}
    for runtime in runtimes(s.stack, s.cluster.bootstrap, s.client):
        work = ClientWork(s, runtime)

        def side(name: str, program: Callable[..., Any], *arguments: Any, via: Runtime = runtime, **more: Any) -> Side:
            return Side(f"{via.name}: {name}", lambda: via.run(program(*arguments, **more)))

        yield Row(side("publish", work.publish), producing_each, few)
        yield Row(side("publish without waiting", work.publish_later, s.rows), producing, s.count)
        yield Row(side("publish dicts without waiting", work.publish_later, keyed), dumping, s.count)
        yield Row(side("publish_many", work.publish_many), producing, s.count)
        yield Row(side("consume", work.consume, s.source), consuming, s.count)
        yield Row(side("consume zstd with headers", work.consume, packed), unpacking, s.count)
        plain = side("run", work.work, "run", id, s.count)
        yield Row(plain, consuming, s.count)
        yield Row(side("run into a model", work.work, "run", id, s.count, **into), plain, s.count)
        publish = partial(runtime.client.publish_later, s.sink, None, "output")
        yield Row(side("run with an output", work.work, "run", lambda _job, f=publish: f(), few), producing_each, few)
        yield Row(side("run_jobs", work.work, "run_jobs", id, few), producing_each, few)
        yield Row(side("run_jobs into dead letters", work.work, "run_jobs", give_up, few), producing_each, few)


def value_rows(s: Scene) -> Iterator[Row]:
    def records(encode: Callable[[Any], bytes]) -> list[Message]:
        return [Message(s.sink, 0, 0, 0, None, encode(each), ()) for each in s.values]

    def row(name: str, ours: Any, library: str, theirs: Any, items: list[Any]) -> Row:
        return Row(for_each(name, ours, items), for_each(library, theirs, items), len(items))

    stored, adapter = records(compact), pydantic.TypeAdapter(s.dataclass)
    for name, into, reader in ("dataclass", s.dataclass, adapter), ("model", s.model, pydantic.TypeAdapter(s.model)):
        read = partial(Message.json, into=into)
        yield row(f"json({name})", read, "pydantic", lambda each, by=reader: by.validate_json(each.value), stored)
        instances = [(None, read(each)) for each in stored]
        ours = Side(f"publish_many of a {name}", lambda rows=instances: len(s.client.publish_many(s.sink, rows)))

        def dump_and_publish(rows: list[Any] = instances, dump: Any = reader.dump_json) -> int:
            return len(s.client.publish_many(s.sink, [(None, dump(each)) for _key, each in rows]))

        yield Row(ours, Side("of pydantic's JSON", dump_and_publish), s.count)
    generated, schema = protobuf_class(s.values[0]), s.model.model_json_schema()
    validator = jsonschema.Draft202012Validator(schema)
    for kind, definition, library, write, read in (
        (
            "Avro",
            avro_schema(s.values[0]),
            "fastavro",
            lambda each: [fastavro.schemaless_writer(io.BytesIO(), s.avro, each)],
            lambda each: s.read_avro(each.value),
        ),
        (
            "Protobuf",
            generated,
            "protobuf",
            lambda each: generated(**each).SerializeToString(),
            lambda each: json_format.MessageToDict(generated.FromString(each.value[6:])),
        ),
        (
            "JSON Schema",
            schema,
            "json and jsonschema",
            lambda each: validator.validate(each) or compact(each),
            lambda each: json.loads(each.value[5:]),
        ),
    ):
        encode = s.client.serializer(f"{next(s.names)}-value", definition)
        yield row(f"{kind} from a dict", encode, library, write, s.values[: max(1, s.count // 4)])
        yield row(f"{kind} to a dict", s.client.decode, library, read, records(encode)[: max(1, s.count // 4)])


def measure(row: Row, node: int, rounds: int) -> tuple[float, float]:
    """The µs for each record of both sides."""
    times: list[float] = []
    for side in (row.ours, row.baseline) * rounds:
        clock = partial(process_tree_cpu_s, node) if side.name.endswith("(node)") else time.process_time
        began, handled = clock(), side.work()
        times.append((clock() - began) / row.records * 1e6)
        if handled != row.records:
            raise SystemExit(f"{side.name} has handled {handled} of {row.records} records")
    return min(times[::2]), min(times[1::2])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--inputs", default=",".join(INPUTS), help="of %(default)s")
    parser.add_argument("--only", default="", metavar="REGEX", help="the rows whose names match")
    given = parser.parse_args()
    if unknown := {*given.inputs.split(",")} - INPUTS.keys():
        parser.error(f"there is no input {min(unknown)!r}")
    from twisted.internet import reactor

    threading.Thread(target=reactor.run, args=(False,), daemon=True).start()
    logging.getLogger("nebula.client").addHandler(logging.NullHandler())  # it reports each dead letter
    results, began = [], time.monotonic()
    for name in given.inputs.split(","):
        with WatchedCluster(1) as cluster, ExitStack() as stack:
            scene = Scene(stack, cluster, name, given.records)
            for row in (row for rows in (command_rows, http_rows, client_rows, value_rows) for row in rows(scene)):
                if re.search(given.only, row.ours.name):
                    print(f"{time.monotonic() - began:4.0f} s  {name}: {row.ours.name}", file=sys.stderr)
                    ours, baseline = measure(row, cluster.processes["n1"].pid, given.rounds)
                    results.append((ours / baseline, row.ours.name, name, ours, baseline, row.baseline.name))
    print(f"{'ratio':>6}  {'feature':42}{'input':14}{'µs':>9}{'baseline':>10}")
    for result in sorted(results, reverse=True):
        print("{:6.1f}  {:42}{:14}{:9.1f}{:10.1f}  {}".format(*result))


if __name__ == "__main__":
    main()
