"""A node with the default limits, whose CPU time, memory and longest turn are measured in steps."""

import json
import ssl
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from many_partitions import cpu_s

from nebula import wire
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient
from peers.traffic.turns import RECORDED_MS, WRAPPER, read_turns

Body = dict[str, Any]
NAME, TIMEOUT_S, POLL_S = "n1", 600.0, 0.5
SETTINGS = {"MAX_CONNECTIONS": "5000", "MAX_CONNECTIONS_PER_IP": "5000"}
"""All clients have one address."""


class TrialFailed(Exception):
    """The node has not done what docs/limits.md says."""


class Cost(NamedTuple):
    cpu_s: float
    memory_mb: float
    """The growth of the node's resident memory since the first step began."""
    turn_ms: float


def expect(found: object, expected: object) -> None:
    if found != expected:
        raise TrialFailed(f"expected {expected!r:.200}, but found {found!r:.200}")


def error_codes(response: object) -> set[int]:
    """The error codes other than 0, at any depth of a response."""
    if isinstance(response, list):
        return set().union(*map(error_codes, response))
    if not isinstance(response, dict):
        return set()
    own = {value for name, value in response.items() if name.endswith("error_code") and value}
    return own.union(*(error_codes(value) for value in response.values() if isinstance(value, list)))


def wait_until(what: str, check: Callable[[], object]) -> None:
    eventually(what, lambda: check() or time.sleep(POLL_S), TIMEOUT_S)


def print_heading(title: str) -> None:
    """Print the heading for the lines of `MeasuredNode.step`."""
    print(f"{title:36}{'s':>7}{'CPU s':>8}{'MB':>7}{'turn ms':>9}  cause of that turn", flush=True)


class MeasuredNode:
    """A running node, which `stack` stops. Each step prints a line."""

    def __init__(self, stack: ExitStack, is_secured: bool) -> None:
        self.cluster = WatchedCluster(1, settings=SETTINGS, secured=is_secured)
        self.cluster.wrapper = list(WRAPPER)
        self.costs: list[Cost] = []
        self._stack = stack
        self._first_bytes = 0
        stack.enter_context(self.cluster)
        (self._connection,) = self.connect(1)

    def connect(self, count: int) -> list[WireClient]:
        cluster, connections = self.cluster, []
        tls = ssl.create_default_context(cafile=cluster.trusted) if cluster.trusted else None
        for _ in range(count):
            connection = WireClient(cluster.client_address(NAME), TIMEOUT_S, cluster.login, tls)
            connections.append(self._stack.enter_context(connection))
            connection.call(wire.API_VERSIONS, 0, {})  # a connection without a request would be closed
        return connections

    def request(self, api: str, version: int, body: Body) -> Body:
        return self._connection.call(wire.NUMBERS[api], version, body)

    def call(self, api: str, version: int, body: Body, error: int = 0) -> Body:
        """:raises TrialFailed: the response has other error codes than `error`."""
        response = self.request(api, version, body)
        expect(error_codes(response), {error} - {0})
        return response

    def retry(self, api: str, version: int, body: Body) -> None:
        """Repeat a request until its response has no error."""
        wait_until(f"{api} succeeds", lambda: not error_codes(self.request(api, version, body)))

    def http(self, method: str, path: str, body: Body | None = None, status: int = 200) -> bytes:
        """:raises TrialFailed: the response has another status."""
        data = None if body is None else json.dumps(body).encode()
        request = Request(self.cluster.registry_url + path, data, {"Content-Type": "application/json"}, method=method)
        try:
            response = urlopen(request, timeout=TIMEOUT_S)
        except HTTPError as error:
            response = error
        with response:
            expect(response.status, status)
            return response.read()

    @contextmanager
    def step(self, name: str, restarts: bool = False) -> Iterator[None]:
        """Measure a step. If it `restarts`, the node is killed first, and its start is part of the step."""
        self._first_bytes = self._first_bytes or self.cluster.rss_bytes(NAME)
        began, cpu_before = time.monotonic(), 0.0 if restarts else self._cpu_s()
        if restarts:
            self.cluster.kill(NAME)
            self.cluster.spawn(NAME)
            self.cluster.wait_ready(NAME, TIMEOUT_S)
            (self._connection,) = self.connect(1)
        ready_at = time.monotonic()  # a node that starts delays no client
        yield
        self.request("ApiVersions", 0, {})  # the last turn is recorded after its response
        used_s, seconds = self._cpu_s() - cpu_before, time.monotonic() - began
        turns = (turn for turn in read_turns(Path(self.cluster.directory)) if turn.at >= ready_at)
        longest = max(turns, key=lambda turn: turn.cpu_ms, default=None)
        turn_ms, cause = (longest.cpu_ms, longest.cause) if longest is not None else (RECORDED_MS, "")
        memory_mb = (self.cluster.rss_bytes(NAME) - self._first_bytes) / 1e6
        self.costs.append(Cost(used_s, memory_mb, turn_ms))
        print(f"  {name:34}{seconds:7.1f}{used_s:8.2f}{memory_mb:7.0f}{turn_ms:9.0f}  {cause}", flush=True)

    def _cpu_s(self) -> float:
        return cpu_s(self.cluster.processes[NAME].pid)


def call_all(
    connections: Sequence[WireClient], api: str, version: int, bodies: Iterable[Body], error: int = 0
) -> list[Body]:
    """Like `MeasuredNode.call` for many requests, of which each connection has one in flight."""
    rest, responses = iter(bodies), []
    while part := list(islice(rest, len(connections))):
        for connection, body in zip(connections, part, strict=False):
            connection.send(wire.NUMBERS[api], version, body)
        responses += [connection.answer(wire.NUMBERS[api], version) for connection in connections[: len(part)]]
    expect(error_codes(responses), {error} - {0})
    return responses
