"""The rows of the HTTP API and of the console."""

import json
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any
from urllib.parse import urlsplit

import pyarrow
import pyarrow.json

from features.scene import Row, Scene, Side, for_each, line_of

STREAMS, STREAMED_RECORDS = 50, 20
EMPTY_RESOURCE = Path(__file__).with_name("empty_resource.py")


def post_each(s: Scene, address: str, path: str, has_ids: bool = False) -> int:
    """POST each of a few records on one connection, as a load balancer does."""
    stored = 0
    with closing(HTTPConnection(address)) as connection:
        for _key, value in s.few:
            more = {"idempotency-key": next(s.names)} if has_ids else {}
            connection.request("POST", path, value, {"content-type": "application/json"} | more)
            stored += b"offset" in connection.getresponse().read()
    return stored


def single_post_rows(s: Scene) -> Iterator[Row]:
    node, sink = s.cluster.registry_url.removeprefix("http://"), f"/topics/{s.sink}"
    with ExitStack() as stack:
        program = stack.enter_context(Popen([sys.executable, EMPTY_RESOURCE], stdout=PIPE))
        stack.callback(program.terminate)
        posting = partial(post_each, s, f"127.0.0.1:{int(program.stdout.readline())}", "/")
        empty = Side("twisted.web with one sync", posting, pid=program.pid)
        for name, path, has_ids in (
            ("one record", f"{sink}/records", False),
            ("one record with an ID", f"{sink}/records", True),
            ("one schedule", f"{sink}/schedules?at=1d", False),
        ):
            yield Row(Side(f"POST of {name} (node)", partial(post_each, s, node, path, has_ids)), empty, len(s.few))


def http_rows(s: Scene) -> Iterator[Row]:
    parsing = for_each("json.loads", json.loads, s.record_lines.read_bytes().splitlines())
    yield Row(Side("POST of lines (node)", s.post_lines), parsing, s.count)
    yield from single_post_rows(s)
    read = s.get("GET of lines", f"/topics/{s.source}/records")
    yield Row(read, Side("confluent-kafka and json", partial(s.peer_consume, s.source, line_of)), s.count)
    by_fastavro = partial(s.peer_consume, s.avro_topic, lambda each: json.dumps(s.read_avro(each.value())))
    decoding = s.get("GET with decode=true", f"/topics/{s.avro_topic}/records?decode=true")
    yield Row(decoding, Side("confluent-kafka and fastavro", by_fastavro), s.count)
    path = f"/topics/{s.source}/records?format=arrow"
    as_table = Side("GET of a table (node)", lambda: len(pyarrow.ipc.open_stream(s.http(path)).read_all()))
    yield Row(as_table, Side("confluent-kafka and pyarrow", s.peer_table), s.count)
    with ExitStack() as stack:
        few, streams, consumers = s.few[:STREAMED_RECORDS], s.topic(), s.topic()
        by_http = partial(fan_out, s, streams, few, [open_stream(s, stack, streams) for _ in range(STREAMS)])
        readers = [iter(stack.enter_context(s.cluster.client()).consume(consumers)).__next__ for _ in range(STREAMS)]
        by_kafka = partial(fan_out, s, consumers, few, readers)
        yield Row(Side(f"{STREAMS} streams (node)", by_http), Side(f"{STREAMS} consumers (node)", by_kafka), len(few))


def console_rows(s: Scene) -> Iterator[Row]:
    def search(name: str, text: str) -> Side:
        path = f"{records}&limit=10000&value={text}"
        return Side(f"{name} (node)", lambda: json.loads(s.http(path).splitlines()[-1])["searched"]["records"])

    def pages(name: str, path: str) -> Side:
        """Ten requests for a page of records."""
        return Side(f"{name} (node)", lambda: sum(s.http(path).count(b'"offset"') for _ in range(10)))

    records, lines, page = f"/api/records?topic={s.source}", f"/topics/{s.source}/records", min(50, s.count)
    read = s.get("GET of lines", lines)
    yield Row(s.get("console download, JSON", f"{records}&download=json"), read, s.count)
    yield Row(s.get("console download, CSV", f"{records}&download=csv", 1), read, s.count)
    yield Row(search("console search by field", "status=failed"), search("by text", "failed"), s.count)
    by_api = pages("GET of as many lines", f"{lines}?limit={page}")
    yield Row(pages("console page of records", f"{records}&limit={page}"), by_api, 10 * page)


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
