"""Requests to a node's HTTP port, as curl would make them."""

import json
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPResponse
from typing import Any, NamedTuple

from nebula.ports import Ports
from nebula.testing.processes import ProcessCluster

LINES = {"content-type": "application/x-ndjson"}


class Answered(NamedTuple):
    status: int
    body: bytes
    headers: Any

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def rows(self) -> list[Any]:
        assert self.status == 200, self
        return [json.loads(line) for line in self.body.splitlines()]


class NodePort:
    """The HTTP port of one node. A body that is no bytes is sent as JSON."""

    def __init__(self, cluster: ProcessCluster, name: str, **headers: str) -> None:
        self.port, self._headers = Ports.of(cluster.port(name)).http, headers
        self.url = f"http://127.0.0.1:{self.port}"

    def begin(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> HTTPResponse:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=60)
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        connection.request(method, path, data, {"connection": "close", **self._headers, **(headers or {})})
        return connection.getresponse()

    def __call__(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Answered:
        with self.begin(method, path, body, headers) as response:
            return Answered(response.status, response.read(), response.headers)

    def publish(self, topic: str, *rows: Any) -> Answered:
        return self("POST", f"/topics/{topic}/records", "\n".join(map(json.dumps, rows)).encode(), LINES)

    def register(self, subject: str, schema: Any, **overrides: Any) -> Answered:
        return self("POST", f"/subjects/{subject}/versions", {"schema": json.dumps(schema), **overrides})


def events(stream: HTTPResponse) -> Iterator[tuple[str, Any]]:
    """The events of a stream that have a place: that, and their record or None."""
    fields: dict[str, str] = {}
    while line := stream.readline().decode():
        name, _, value = line.rstrip("\n").partition(": ")
        fields[name] = value
        if line == "\n":
            if "id" in fields:
                yield fields["id"], json.loads(fields.get("data", "null"))
            fields = {}
