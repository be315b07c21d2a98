"""A simulated cluster in memory, with time as a number. It answers requests as brokers do, and can lose or delay them.

Requests and answers pass through Nebula's real codecs; nodes keep logs and producers' sequences as brokers do.
"""

import random
from bisect import bisect_left
from collections.abc import Callable
from typing import Any

from nebula import wire
from nebula.client.core.client import Core
from nebula.client.core.connections.network import Address, Receiver
from nebula.client.core.loop import Loop, Promise
from nebula.client.core.settings import Settings
from nebula.errors.client import ClientError, ConnectionLost, ConnectionRefused
from nebula.records.batch import read_header
from nebula.records.record import read_records
from nebula.wire import errors, next_jobs
from nebula.wire.frames import FrameReader
from tests.support.apis import Api

Body = dict[str, Any]
LATENCY = 0.001
VERSIONS = [{"api_key": key, "min_version": low, "max_version": high} for key, (low, high) in wire.SERVED.items()]


class FakeLink:
    """One connection: bytes reach the node and the client one latency later, in order."""

    def __init__(self, world: World, address: Address, receiver: Receiver) -> None:
        self.world, self.address, self.receiver = world, address, receiver
        self.open = True
        self._reader = FrameReader(1 << 30)
        world.links.append(self)
        world.loop.at(world.loop.now + LATENCY, self._arrive)

    def _arrive(self) -> None:
        if self.open and self.address in self.world.down:
            self.end(ConnectionRefused(str(self.address)))
        elif self.open:
            self.receiver.opened()

    def write(self, chunks: list[Any]) -> None:
        data = b"".join(chunks)
        self.world.loop.at(self.world.loop.now + LATENCY, self._reach, data)

    def _reach(self, data: bytes) -> None:
        if not self.open or self.address in self.world.silent:
            return
        for frame in self._reader.feed(data):
            if frame[:4] == next_jobs.PREFIX:
                correlation_id, must_store, _jobs, accepted = next_jobs.decode_request(frame)
                response = next_jobs.encode_response(
                    correlation_id, self.world.on_next_jobs(self, must_store, accepted)
                )
                self.world.loop.at(self.world.loop.now + LATENCY, self._receive, response)
            else:
                self.world.request(self, wire.decode_request(frame))

    def answer(self, request: wire.Request, body: Body, after: float = LATENCY) -> None:
        chunks = wire.encode_response(request.api_key, request.version, request.correlation_id, body)
        self.world.loop.at(self.world.loop.now + after, self._receive, b"".join(chunks))

    def _receive(self, data: bytes) -> None:
        if self.open:
            self.receiver.received(data)

    def end(self, error: ClientError | None = None) -> None:
        """The node or the network ends it."""
        if self.open:
            self.open = False
            self.receiver.lost(error or ConnectionLost(str(self.address)))

    def close(self) -> None:
        self.open = False


class Log:
    """One partition: batches in order, and each producer's next sequence."""

    def __init__(self, leader: int) -> None:
        self.leader, self.term = leader, 1
        self.batches: list[bytearray] = []
        self.end = 0
        self.start = 0
        self._next: dict[tuple[int, int], int] = {}
        self._known: dict[tuple[int, int, int], int] = {}

    def append(self, data: Any) -> tuple[int, int]:
        """(error, base offset)."""
        header = read_header(data)
        chain = header.producer_id, header.producer_epoch
        if header.producer_id >= 0:
            known = self._known.get((*chain, header.base_sequence))
            if known is not None:
                return errors.NONE, known
            if header.base_sequence != self._next.get(chain, 0):
                return errors.OUT_OF_ORDER_SEQUENCE_NUMBER, -1
            self._next[chain] = header.base_sequence + header.count
            self._known[(*chain, header.base_sequence)] = self.end
        batch = bytearray(data)
        batch[:8] = self.end.to_bytes(8, "big")
        self.batches.append(batch)
        self.end += header.count
        return errors.NONE, self.end - header.count

    def values(self) -> list[bytes | None]:
        return [record.value for batch in self.batches for record in read_records(batch)]

    def read(self, offset: int) -> bytes:
        position = bisect_left(self.batches, offset + 1, key=lambda batch: read_header(batch).end_offset)
        return b"".join(self.batches[position : position + 2])


class World:
    """Nodes 1 to `size`, one core, and time."""

    def __init__(self, size: int = 3, seed: int = 1, **settings: Any) -> None:
        self.loop = Loop(100.0)
        self.bugs: list[BaseException] = []
        self.loop.on_error = self.bugs.append
        self.chance = random.Random(seed)
        self.nodes = {number: Address("node", 9000 + number) for number in range(1, size + 1)}
        self.topic_ids: dict[str, bytes] = {}
        self.logs: dict[tuple[str, int], Log] = {}
        self.links: list[FakeLink] = []
        self.down: set[Address] = set()
        self.silent: set[Address] = set()
        """Nodes that hang: the operating system accepts connections, and nothing is answered."""
        self.requests: list[tuple[int, wire.Request]] = []
        self.on_request: Callable[[FakeLink, wire.Request], bool] = lambda _link, _request: False
        """Called for each request. It returns True if it has answered the request itself."""
        self.on_next_jobs: Callable[..., list[next_jobs.PartitionJobs]] = lambda _link, _must_store, _accepted: []
        self.answers: dict[int, Callable[[wire.Request], Body]] = {}
        """More calls, by API key."""
        self.features: dict[str, int] = {}
        """The levels of finalized features."""
        self.producers = 0
        self.log: list[str] = []
        """Lines of the program's log."""
        self.secure = False
        self.core = Core(self.loop, self, self, list(self.nodes.values()), Settings(**settings))

    # Network and Environment.

    def connect(self, address: Address, receiver: Receiver, timeout_s: float) -> FakeLink:
        return FakeLink(self, address, receiver)

    def wall_ms(self) -> int:
        return int(self.loop.now * 1000)

    def random(self) -> float:
        return self.chance.random()

    def warn(self, text: str) -> None:
        self.log.append(text)

    # What tests do.

    def topic(self, name: str, partitions: int = 1) -> None:
        for index in range(partitions):
            self.logs[name, index] = Log(1 + index % len(self.nodes))

    def kill(self, number: int) -> None:
        """Connections end, new ones are refused, its partitions are led by the next node."""
        address = self.nodes[number]
        self.down.add(address)
        self.elect(number)
        for link in [link for link in self.links if link.address == address]:
            link.end()

    def elect(self, lost: int) -> None:
        """Move a node's leaderships to the next node."""
        for log in self.logs.values():
            if log.leader == lost:
                log.leader, log.term = log.leader % len(self.nodes) + 1, log.term + 1

    def freeze(self, number: int, election_s: float = 1.0) -> None:
        """Freeze a node. The other nodes notice it after `election_s`."""
        self.silent.add(self.nodes[number])
        self.loop.at(self.loop.now + election_s, self.elect, number)

    def run(self, seconds: float) -> None:
        """Let time pass."""
        end = self.loop.now + seconds
        while (due := self.loop.next_time()) is not None and due <= end:
            self.loop.run(due)
        self.loop.run(end)

    def result(self, promise: Promise[Any], seconds: float = 60.0) -> Any:
        """Let time pass until it is settled."""
        end = self.loop.now + seconds
        while not promise.done and (due := self.loop.next_time()) is not None and due <= end:
            self.loop.run(due)
        if not promise.done:
            raise AssertionError(f"not settled within {seconds} s")
        return promise.value()

    def call(self, coroutine: Any, seconds: float = 60.0) -> Any:
        return self.result(self.loop.spawn(coroutine), seconds)

    def failure(self, promise: Promise[Any], seconds: float = 60.0) -> str:
        """The name of the class it fails with."""
        try:
            self.result(promise, seconds)
        except ClientError as error:
            return type(error).__name__
        raise AssertionError("it did not fail")

    # What nodes do.

    def request(self, link: FakeLink, request: wire.Request) -> None:
        number = link.address.port - 9000
        self.requests.append((number, request))
        if self.on_request(link, request):
            return
        body = self.body(number, request)
        empty = request.api_key == Api.Fetch and not any(
            row["records"] or row["error_code"] for topic in body["responses"] for row in topic["partitions"]
        )
        link.answer(request, body, request.body["max_wait_ms"] / 1000 if empty else LATENCY)  # a long poll

    def body(self, number: int, request: wire.Request) -> Body:
        """Return the body of node `number`'s response."""
        if request.api_key in self.answers:
            return self.answers[request.api_key](request)
        responders: dict[int, Callable[[int, Body], Body]] = {
            Api.Produce: self._produce,
            Api.Fetch: self._fetch,
            Api.ListOffsets: self._list_offsets,
            Api.Metadata: self._metadata,
            Api.SaslHandshake: self._no_logins,
            Api.ApiVersions: self._versions,
            Api.InitProducerId: self._producer_id,
            Api.DescribeConfigs: self._configs,
            Api.DescribeCluster: self._described,
        }
        return responders[request.api_key](number, request.body)

    def _versions(self, _number: int, _body: Body) -> Body:
        rows = [{"name": name, "min_version_level": n, "max_version_level": n} for name, n in self.features.items()]
        supported = [{"name": name, "min_version": n, "max_version": n} for name, n in self.features.items()]
        return {"error_code": 0, "api_keys": VERSIONS, "finalized_features": rows, "supported_features": supported}

    def _no_logins(self, _number: int, _body: Body) -> Body:
        return {"error_code": errors.ILLEGAL_SASL_STATE, "mechanisms": []}

    def _producer_id(self, _number: int, _body: Body) -> Body:
        self.producers += 1
        return {"error_code": 0, "producer_id": self.producers, "producer_epoch": 0}

    def _described(self, _number: int, body: Body) -> Body:
        rows = [
            {"broker_id": n, "host": a.host, "port": a.port, "rack": None, "is_fenced": a in self.down}
            for n, a in self.nodes.items()
            if body["include_fenced_brokers"] or a not in self.down
        ]
        return {"error_code": 0, "error_message": None, "cluster_id": "c", "controller_id": 1, "brokers": rows}

    def _configs(self, _number: int, body: Body) -> Body:
        """None, as brokers answer that do not know a config."""
        rows = [{"error_code": 0, "error_message": None, **row, "configs": []} for row in body["resources"]]
        return {"results": [{key: value for key, value in row.items() if key != "configuration_keys"} for row in rows]}

    def _metadata(self, _number: int, body: Body) -> Body:
        topics = body["topics"]
        names = sorted({name for name, _ in self.logs}) if topics is None else [row["name"] for row in topics]
        return {
            "brokers": [
                {"node_id": n, "host": a.host, "port": a.port} for n, a in self.nodes.items() if a not in self.down
            ],
            "controller_id": 1,
            "topics": [self._topic_row(name) for name in names],
        }

    def _topic_row(self, name: str) -> Body:
        rows = [
            {
                "error_code": 0,
                "partition_index": index,
                "leader_id": log.leader,
                "leader_epoch": log.term,
                "replica_nodes": [1],
                "isr_nodes": [1],
            }
            for (topic, index), log in self.logs.items()
            if topic == name
        ]
        code = errors.NONE if rows else errors.UNKNOWN_TOPIC_OR_PARTITION
        return {"error_code": code, "name": name, "topic_id": self.topic_ids.get(name, bytes(16)), "partitions": rows}

    def _led(self, number: int, topic: str, index: int) -> tuple[int, Log | None]:
        log = self.logs.get((topic, index))
        if log is None:
            return errors.UNKNOWN_TOPIC_OR_PARTITION, None
        return (errors.NONE, log) if log.leader == number else (errors.NOT_LEADER_OR_FOLLOWER, None)

    def _produce(self, number: int, body: Body) -> Body:
        responses = []
        for topic in body["topic_data"]:
            rows = []
            for part in topic["partition_data"]:
                code, log = self._led(number, topic["name"], part["index"])
                base = -1
                if log is not None:
                    code, base = log.append(part["records"])
                rows.append({"index": part["index"], "error_code": code, "base_offset": base})
            responses.append({"name": topic["name"], "partition_responses": rows})
        return {"responses": responses}

    def _fetch(self, number: int, body: Body) -> Body:
        responses = []
        for topic in body["topics"]:
            rows = []
            for part in topic["partitions"]:
                code, log = self._led(number, topic["topic"], part["partition"])
                row = {"partition_index": part["partition"], "error_code": code, "high_watermark": -1, "records": b""}
                if log is not None:
                    row.update(
                        high_watermark=log.end, log_start_offset=log.start, records=log.read(part["fetch_offset"])
                    )
                    row["last_stable_offset"] = log.end
                    if not log.start <= part["fetch_offset"] <= log.end:
                        row.update(error_code=errors.OFFSET_OUT_OF_RANGE, records=b"")
                rows.append(row)
            responses.append({"topic": topic["topic"], "partitions": rows})
        return {"responses": responses}

    def _list_offsets(self, number: int, body: Body) -> Body:
        topics = []
        for topic in body["topics"]:
            rows = []
            for part in topic["partitions"]:
                code, log = self._led(number, topic["name"], part["partition_index"])
                offset = -1 if log is None else log.start if part["timestamp"] == -2 else log.end
                rows.append({"partition_index": part["partition_index"], "error_code": code, "offset": offset})
            topics.append({"name": topic["name"], "partitions": rows})
        return {"topics": topics}
