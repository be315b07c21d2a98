"""The rows of the HTTP API and of the console."""

import json
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import pyarrow
import pyarrow.json

from features.scene import Row, Scene, Side, for_each, line_of

STREAMS, STREAMED_RECORDS = 50, 20


def http_rows(s: Scene) -> Iterator[Row]:
    def post_each(path: str) -> int:
        return sum(b"offset" in s.http(path, value, "application/json") for _key, value in s.few)

    sink, parsing = f"/topics/{s.sink}", for_each("json.loads", json.loads, s.record_lines.read_bytes().splitlines())
    yield Row(Side("POST of lines (node)", s.post_lines), parsing, s.count)
    each_by_kafka = Side("Kafka's protocol (node)", partial(s.peer_produce, s.few, True))
    yield Row(Side("POST of one record (node)", partial(post_each, f"{sink}/records")), each_by_kafka, len(s.few))
    scheduling = Side("POST of one schedule (node)", partial(post_each, f"{sink}/schedules?at=1d"))
    yield Row(scheduling, each_by_kafka, len(s.few))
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
