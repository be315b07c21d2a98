"""HttpRecords: /topics/TOPIC/records. A request becomes calls of Kafka's protocol, which the leaders answer as they would a client.

So rights, quotas and the rules of topics hold by themselves. Publishes are those of an idempotent producer, and a fail-over stores
nothing twice. Readers get what transactions have committed. Records are packed and unpacked on another thread.
"""

from __future__ import annotations

import base64
import json
import math
import re
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, DeferredList, DeferredQueue, TimeoutError, maybeDeferred

from nebula import wire
from nebula.broker.control.change_refusals import TooManyPartitions
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.http.rest.registry import Aside, SchemaRegistry, TaskProcess
from nebula.broker.http.source import HttpCall, HttpReply
from nebula.broker.kafka.auth.authorizer import Authorizer
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import DatedClock, pause, within
from nebula.broker.replicas.environment import ServeCall
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.configs import effective
from nebula.cluster.topics import BadTopicName, Topic, validate_name
from nebula.errors.registry import BY_KAFKA
from nebula.model import NebulaError, NodeName, Offset
from nebula.records.batch import HEADER_SIZE, walk
from nebula.records.partitioner import partition_of
from nebula.records.record import HeaderPair, Record, build_batch, read_records
from nebula.schemas import RegistryRefusal, read_json
from nebula.tables import FORMATS
from nebula.wire import errors

VERSIONS = {"InitProducerId": 1, "Produce": 9, "ListOffsets": 5, "Fetch": 11}
CLIENT_ID = "http"
"""What quotas and the audit log know such requests by."""
PATIENCE_S, CALL_S, AGAIN_S = 20.0, 5.0, 0.05
"""How long a partition may be without a leader that answers, how long one call may take, and the pause between two."""
WAIT_MS, QUIET_S = 2000, 10.0
"""How long a stream's fetch waits for records, and after how many quiet seconds a comment tells proxies that it lives."""
PIECE = 256 << 10
"""Bytes that are fetched from a leader at once, and that are written out at once."""
MAX_RECORDS, MAX_READERS, MAX_STREAM_PARTITIONS = 50_000, 64, 500
"""Records in one publish; answers that are being sent; and partitions of a stream, whose place must fit into a request's header."""
MAX_TABLE_RESPONSES = 4
"""Answers at a time that are tables. Each has a process."""
EXACT = 32
"""Partitions up to which each event of a stream has its place. With more only the last of a piece has: it is long."""
BYTES, LINES, EVENTS = "base64:", "application/x-ndjson", "text/event-stream"
READ_BY = ("from", "until", "partition", "limit", "format", "decode", "values", "type", "odd")
EARLIEST, LATEST = -2, -1
STATUS = {
    errors.TOPIC_AUTHORIZATION_FAILED: 403, errors.CLUSTER_AUTHORIZATION_FAILED: 403, errors.OFFSET_OUT_OF_RANGE: 416,
    errors.MESSAGE_TOO_LARGE: 413, errors.INVALID_RECORD: 422, errors.INVALID_TIMESTAMP: 422, errors.INVALID_TOPIC_EXCEPTION: 400,
}  # fmt: skip


class RecordRequestRefused(NebulaError):
    """A request by HTTP is refused with this status."""

    code = "NEB-2503"

    def __init__(self, status: int, text: str, seconds: float = 0.0) -> None:
        super().__init__(text)
        self.status, self.seconds = status, seconds

    @staticmethod
    def reply(error: NebulaError, **more: Any) -> HttpReply:
        """Any error in the form of the console's API."""
        seconds, status = getattr(error, "seconds", 0), getattr(error, "status", 503)
        said = {"error": {"code": error.code, "text": str(error), "todo": getattr(error, "remedy", "") or None}, **more}
        return _json(status, said)._replace(
            headers={"retry-after": str(math.ceil(seconds) or 1)} if status in (429, 503) else {}
        )


class PostedRecord(NamedTuple):
    """A record as somebody has sent it."""

    key: bytes | None
    value: bytes | None
    headers: Sequence[HeaderPair]
    timestamp: int
    partition: int | None


@dataclass
class PooledProducer:
    """An idempotent producer, which serves one request at a time."""

    id: int
    sequences: dict[tuple[str, int], int] = field(default_factory=dict)
    """The next, by the id of the topic and the partition."""


@dataclass
class HttpReading:
    """What somebody reads, and how far the answer is."""

    topic: Topic
    caller: Caller
    places: dict[int, Offset]
    """The next offset in each partition that is read."""
    ends: dict[int, Offset] | None
    """None for a stream."""
    left: float
    """Records."""
    whole: bool
    """Partitions that are added are read too."""
    schemas: SchemaRegistry | None
    """None: nothing is decoded."""

    def records(self, index: int, row: dict[str, Any]) -> Iterator[Record]:
        """Those of a fetch that are wanted. Only one batch at a time is unpacked."""
        from nebula.client.core.building import AbortedBatches  # few nodes need the client

        data, aborted = row["records"], AbortedBatches(row["aborted_transactions"] or ())
        end = math.inf if self.ends is None else self.ends[index]
        for at, header in walk(data):
            for record in () if aborted.covers(data, at, header) or header.is_control else read_records(data, at):
                if self.left and self.places[index] <= record.offset < end:
                    self.places[index], self.left = record.offset + 1, self.left - 1
                    yield record
            if not self.left:
                return
            self.places[index] = max(self.places[index], header.end_offset)

    def lines(self, index: int, row: dict[str, Any]) -> Iterator[bytes]:
        """The same as lines of JSON or as events, in pieces."""
        lines, size = list[str](), 0
        for record in self.records(index, row):
            line = self._line(index, record)
            if self.ends is None:
                line = f"{self.place() if len(self.places) <= EXACT else ''}data: {line}\n"
            lines.append(line + "\n")
            size += len(line)
            if size >= PIECE:
                yield "".join(lines).encode()
                lines, size = [], 0
        yield "".join(
            [*lines, self.place() + "\n"] if self.ends is None and len(self.places) > EXACT else lines
        ).encode()

    def place(self) -> str:
        """The line of an event with which a stream can be resumed."""
        return f"id: {','.join(f'{index}:{offset}' for index, offset in self.places.items())}\n"

    def _line(self, index: int, record: Record) -> str:
        row: dict[str, Any] = {
            "topic": self.topic.name, "partition": index, "offset": record.offset, "timestamp": record.timestamp,
            "key": _text(record.key), "value": _text(record.value), "headers": [[name, _text(each)] for name, each in record.headers],
        }  # fmt: skip
        for part in ("key", "value") if self.schemas is not None else ():
            found = self.schemas and self.schemas.decoded(self.topic.name, part, getattr(record, part), record.headers)
            row[part] = json.loads(found[1]) if found else row[part]
        return json.dumps(row)


class HttpRecords:
    def __init__(
        self,
        cluster: ClusterView,
        authorizer: Authorizer,
        dispatch: Callable[[wire.Request, Caller], Any],
        peers: Links,
        clock: DatedClock,
        serve: ServeCall,
        caller: Callable[[str, str], Caller],
        aside: Aside,
        waiting: Aside,
        schemas: SchemaRegistry,
        topics: TopicCreation,
    ) -> None:
        """:param aside: computes on another thread. :param waiting: waits there for another process."""
        self._waiting, self._topics = waiting, topics
        self.tables: set[TaskProcess] = set()
        self._cluster, self._authorizer, self._dispatch, self._peers = cluster, authorizer, dispatch, peers
        self._clock, self._caller, self._aside, self._schemas = clock, caller, aside, schemas
        self._producers: list[PooledProducer] = []
        self._throttled: dict[tuple[str, str], float] = {}
        """Until when a principal has had enough of a call, by its quota."""
        self._readers = self._turn = 0
        serve("relay", lambda *said: Deferred.fromCoroutine(self._relayed(*said)), (str, str, str))

    async def answer(self, call: HttpCall, caller: Caller, still: Callable[[], object]) -> HttpReply:
        """:param still: fails once the caller's login is not valid any more. :raises RecordRequestRefused: with the reason."""
        if len(call.path) != 3 or call.path[2] != "records":
            raise RecordRequestRefused(404, "Records are at /topics/TOPIC/records.")
        if call.method not in ("GET", "POST"):
            raise RecordRequestRefused(405, "Records are published with POST, and read with GET.")
        name, posts = call.path[1], call.method == "POST"
        known = ("key", "partition", "header") if posts else READ_BY
        for strange in call.query.keys() - known:
            raise RecordRequestRefused(400, f"There is no parameter {strange[:50]!r}. There are: {', '.join(known)}.")
        operation = Operation.WRITE if posts else Operation.READ
        if not self._authorizer.may(caller, operation, Resource.TOPIC, name):
            raise RecordRequestRefused(403, self._authorizer.denied(caller, operation, Resource.TOPIC, name))
        seconds = self._held(caller, "Produce" if posts else "Fetch")
        if seconds:
            raise RecordRequestRefused(429, f"The quota is used up for {seconds:.1f} s.", seconds)
        return await (self._publish(call, name, caller) if posts else self._read(call, name, caller, still))

    # ── calls of Kafka's protocol ───────────────────────────────────────────────────────────────────────────────────

    async def _here(self, frame: bytearray, principal: str, host: str) -> bytes:
        request = wire.decode_request(memoryview(frame))
        if request.api_key not in [wire.NUMBERS[name] for name in VERSIONS]:
            raise NebulaError(f"call {request.api_key} is not passed on")
        body = await maybeDeferred(self._dispatch, request, self._caller(principal, host)._replace(client_id=CLIENT_ID))
        return b"".join(wire.encode_response(request.api_key, request.version, 0, body))[4:]

    async def _relayed(self, frame: str, principal: str, host: str) -> str:
        return base64.b64encode(await self._here(bytearray(base64.b64decode(frame)), principal, host)).decode()

    async def _call(
        self, node: NodeName | None, name: str, body: dict[str, Any], caller: Caller
    ) -> dict[str, Any] | None:
        """The node's answer; None if there is none, and another one may have to be asked."""
        key, who = wire.NUMBERS[name], [caller.principal, caller.host.removeprefix("/")]
        frame = bytearray(b"".join(wire.encode_request(key, VERSIONS[name], 0, CLIENT_ID, body))[4:])
        if node is None:
            return None
        try:
            if node == self._cluster.me.node:
                said = await within(self._clock, CALL_S, Deferred.fromCoroutine(self._here(frame, *who)))
            else:
                asked = self._peers.call(node, "relay", [base64.b64encode(frame).decode(), *who])
                said = base64.b64decode(await within(self._clock, CALL_S, asked))
        except (NebulaError, TimeoutError):
            return None
        answer = wire.decode_response(key, VERSIONS[name], memoryview(said))[1]
        if answer["throttle_time_ms"]:
            now = self._clock.seconds()
            self._throttled = {each: until for each, until in self._throttled.items() if until > now}
            self._throttled[caller.principal, name] = now + answer["throttle_time_ms"] / 1000
        return answer

    def _held(self, caller: Caller, name: str) -> float:
        return max(0.0, self._throttled.get((caller.principal, name), -math.inf) - self._clock.seconds())

    def _leader(self, topic: Topic, index: int) -> NodeName | None:
        """:raises RecordRequestRefused: the topic is gone."""
        now = self._cluster.topic(topic.name)
        if now is None or now.topic_id != topic.topic_id:
            raise RecordRequestRefused(404, f"The topic {topic.name} was deleted.")
        return self._cluster.live_leader(now.partitions[index].group)[0]

    async def _insist(
        self, node: Callable[[], NodeName | None], name: str, body: dict[str, Any], caller: Caller, *rows: str
    ) -> dict[str, Any]:
        """Make a call until it succeeds. Returns the first row of the first row, as `rows` name them."""
        until = self._clock.seconds() + PATIENCE_S
        while True:
            row = await self._call(node(), name, body, caller)
            for each in rows:
                row = row and row[each][0]
            if row is not None and not row["error_code"]:
                return row
            _bear(row, self._clock.seconds() > until)
            await pause(self._clock, AGAIN_S)

    async def _topic(self, name: str, create: bool) -> Topic:
        """:param create: it is made if it is not there."""
        cluster, until = self._cluster, self._clock.seconds() + PATIENCE_S
        try:
            validate_name(name)
        except BadTopicName as wrong:
            raise RecordRequestRefused(400, str(wrong)) from None
        if cluster.topic(name) is None:
            await cluster.wait_for_controller()
        while (topic := cluster.topic(name)) is None:
            if not create:
                raise RecordRequestRefused(404, f"There is no topic {name}.")
            refused = await self._topics.first_use(name)
            if isinstance(refused, TooManyPartitions) or self._clock.seconds() > until:
                raise RecordRequestRefused(503, f"The topic {name} cannot be created: {refused or 'it takes too long'}")
            await cluster.wait_until(lambda: cluster.topic(name) is not None, 10 * AGAIN_S)
        return topic

    def _may_create(self, name: str, caller: Caller) -> bool:
        """Does publishing create the topic, as it would for another client?"""
        places = (Resource.CLUSTER, CLUSTER_NAME), (Resource.TOPIC, name)
        return self._authorizer.auto_create and any(
            self._authorizer.may(caller, Operation.CREATE, *each) for each in places
        )

    # ── publishing ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def _publish(self, call: HttpCall, name: str, caller: Caller) -> HttpReply:
        if call.headers.get("content-encoding", "identity") != "identity":
            raise RecordRequestRefused(415, "A request that is compressed is not unpacked here.")
        many = call.headers.get("content-type", "").partition(";")[0].strip().lower() == LINES
        reading = partial(posted_records, call, many, self._clock.wall_ms())
        records: list[PostedRecord] = await self._aside(reading) if many else reading()
        topic = await self._topic(name, self._may_create(name, caller))
        if self._producers:
            producer = self._producers.pop()
        else:
            body = {"transactional_id": None, "transaction_timeout_ms": 0}
            producer = PooledProducer(
                (await self._insist(lambda: self._cluster.me.node, "InitProducerId", body, caller))["producer_id"]
            )
        self._turn += 1
        packing = partial(_batches, records, topic, self._turn, producer)
        batches = await self._aside(packing) if many else packing()
        places: list[dict[str, int] | None] = [None] * len(records)

        async def send(index: int) -> None:
            for numbers, batch in batches[index]:
                data = [{"name": name, "partition_data": [{"index": index, "records": batch}]}]
                body = {"transactional_id": None, "acks": -1, "timeout_ms": 4000, "topic_data": data}
                leader = partial(self._leader, topic, index)
                row = await self._insist(leader, "Produce", body, caller, "responses", "partition_responses")
                for at, number in enumerate(numbers):
                    places[number] = {"partition": index, "offset": row["base_offset"] + at}

        for sent, outcome in await _some_at_once([partial(send, index) for index in batches]):
            if not sent:  # the producer is not used again: nobody knows its sequence numbers
                outcome.trap(NebulaError)
                return RecordRequestRefused.reply(outcome.value, **({"records": places} if many else {}))
        if len(producer.sequences) < 1000 and max(producer.sequences.values(), default=0) < 1 << 30:
            self._producers.append(producer)
        return _json(200, {"records": places} if many else places[0])

    # ── reading ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _offsets(self, topic: Topic, indexes: Sequence[int], time: int, caller: Caller) -> dict[int, Offset]:
        """Where each partition begins, ends, or has its first record of a time; -1 if it has none."""
        found: dict[int, Offset] = {}

        async def ask(index: int) -> None:
            wanted = [{"name": topic.name, "partitions": [{"partition_index": index, "timestamp": time}]}]
            body = {"replica_id": -1, "isolation_level": 1, "topics": wanted}
            leader = partial(self._leader, topic, index)
            found[index] = (await self._insist(leader, "ListOffsets", body, caller, "topics", "partitions"))["offset"]

        for asked, outcome in await _some_at_once([partial(ask, index) for index in indexes]):
            if not asked:
                outcome.raiseException()
        return {index: found[index] for index in indexes}

    async def _places(
        self, name: str, said: str, topic: Topic, caller: Caller, first: dict[int, Offset], last: dict[int, Offset]
    ) -> dict[int, Offset]:
        """The offsets that a parameter means, between the `first` and the `last` of each partition."""
        if re.fullmatch(r"[0-9]{1,9}:[0-9]{1,18}(,[0-9]{1,9}:[0-9]{1,18})*", said):
            named = {int(each.split(":")[0]): int(each.split(":")[1]) for each in said.split(",")}
            if name == "until":
                return {index: min(named.get(index, end), end) for index, end in last.items()}
            for index in first.keys() & named:
                if not first[index] <= named[index] <= last[index]:
                    text = (
                        f"{topic.name}-{index} has the offsets {first[index]} to {last[index]}, and not {named[index]}."
                    )
                    raise RecordRequestRefused(416, text)
            return {index: named.get(index, start) for index, start in first.items()}
        where = (
            said
            if said in ("earliest", "latest")
            else await self._aside(partial(_start, name, said, self._clock.wall_ms()))
        )
        if isinstance(where, int):
            return {
                index: min(end, max(first[index], where if where >= 0 else end + where)) for index, end in last.items()
            }
        if not where.startswith("@"):
            return dict(first if where == "earliest" else last)
        found = await self._offsets(topic, list(first), int(where[1:]), caller)
        return {index: last[index] if offset < 0 else min(offset, last[index]) for index, offset in found.items()}

    async def _read(self, call: HttpCall, name: str, caller: Caller, still: Callable[[], object]) -> HttpReply:
        asked = {key: values[-1] for key, values in call.query.items()}
        form = asked.get("format") or ("events" if EVENTS in call.headers.get("accept", "") else "lines")
        if form not in ("lines", "events", *FORMATS):
            raise RecordRequestRefused(400, f"format is one of lines, events, {', '.join(FORMATS)}.")
        follows, limit = form == "events", _whole("limit", asked["limit"]) if "limit" in asked else math.inf
        topic = await self._topic(name, False)
        chosen = sorted({_partition(_whole("partition", each), topic) for each in call.query.get("partition", ())})
        indexes = chosen or range(len(topic.partitions))
        if follows and ("until" in asked or len(indexes) > MAX_STREAM_PARTITIONS):
            raise RecordRequestRefused(
                400, f"A stream has no `until`, and follows at most {MAX_STREAM_PARTITIONS} partitions."
            )
        first, last = [await self._offsets(topic, indexes, time, caller) for time in (EARLIEST, LATEST)]
        start = (follows and call.headers.get("last-event-id")) or asked.get(
            "from", "latest" if follows else "earliest"
        )
        places = await self._places("from", start, topic, caller, first, last)
        ends = (
            None if follows else await self._places("until", asked.get("until", "latest"), topic, caller, first, last)
        )
        schemas = self._schemas if asked.get("decode", "false").lower() not in ("false", "0") else None
        if self._readers >= MAX_READERS:
            raise RecordRequestRefused(503, f"{MAX_READERS} read at this node already.")
        reading = HttpReading(topic, caller, places, ends, limit, not chosen, schemas)
        if schemas is not None or form in FORMATS:
            await self._schemas.catch_up()
        if form in FORMATS:
            shape: dict[str, Any] = {key: asked[key] for key in ("values", "odd") if key in asked}
            shape["types"] = dict(each.partition("=")[::2] for each in call.query.get("type", ())) or None
            pieces = self._table(reading, form, shape, still)
            await anext(pieces)  # until here a refusal can have a status
            return HttpReply(200, FORMATS[form], pieces)
        return HttpReply(200, EVENTS if follows else LINES, self._pieces(reading, still))

    async def _table(
        self, reading: HttpReading, form: str, shape: dict[str, Any], still: Callable[[], object]
    ) -> AsyncGenerator[bytes, None]:
        """The answer as `table_process` makes it, behind an empty piece that comes once the types are known."""
        if len(self.tables) >= MAX_TABLE_RESPONSES:
            raise RecordRequestRefused(503, f"{MAX_TABLE_RESPONSES} tables are being made at this node already.")
        process, name = TaskProcess("nebula.broker.http.rest.table_process"), reading.topic.name
        self.tables.add(process)

        def pass_on(task: str, reading: HttpReading, row: dict[str, Any]) -> bytes:
            index, data = row["partition_index"], row["records"]
            span = reading.places[index], (reading.ends or {})[index]
            said, reading.left = process.do(
                task, index, *span, row["aborted_transactions"], base64.b64encode(data).decode()
            )
            reading.places[index] = max(header.end_offset for _at, header in walk(data))
            return base64.b64decode(said)

        async def once(task: str) -> AsyncGenerator[bytes, None]:
            anew = replace(reading, places=dict(reading.places))
            async for rows in self._fetches(anew):
                still()
                for row in rows:
                    yield await self._waiting(partial(pass_on, task, anew, row))

        try:
            await self._waiting(lambda: process.do("begin", name, form, reading.left, shape, self._schemas.texts(name)))
            async for _nothing in once("look"):
                pass
            said, again = await self._waiting(partial(process.do, "settle"))
            yield b""
            yield base64.b64decode(said)
            if again:
                async for piece in once("write"):
                    yield piece
            yield await self._waiting(lambda: base64.b64decode(process.do("close")))
        except RegistryRefusal as refused:
            raise RecordRequestRefused(refused.status, str(refused)) from None
        finally:
            self.tables.discard(process)
            self._waiting(process.stop)

    async def _pieces(self, reading: HttpReading, still: Callable[[], object]) -> AsyncGenerator[bytes, None]:
        """The answer. Nothing more is fetched or unpacked while the client has not taken what there is."""
        self._readers += 1
        try:
            yield f"retry: 1000\n{reading.place()}\n".encode() if reading.ends is None else b""
            sent = self._clock.seconds()
            async for rows in self._fetches(reading):
                still()
                for row in rows:
                    pieces = reading.lines(row["partition_index"], row)
                    while (piece := await self._aside(partial(next, pieces, None))) is not None:
                        sent = self._clock.seconds()
                        yield piece
                quiet = reading.ends is None and self._clock.seconds() - sent > QUIET_S
                sent = self._clock.seconds() if quiet else sent
                yield b": still here\n\n" if quiet else b""  # also so that a client that has gone is noticed
        finally:
            self._readers -= 1

    async def _fetches(self, reading: HttpReading) -> AsyncGenerator[list[dict[str, Any]], None]:
        """Rows with records. A range is read partition by partition; a stream has one fetch waiting at each leader."""
        arrived: DeferredQueue[tuple[NodeName | None, Any]] = DeferredQueue()
        flying: dict[NodeName | None, list[int]] = {}
        topic, places, ends = reading.topic, reading.places, reading.ends
        order, failing = dict.fromkeys(places), dict[int, float]()

        def arrive(rows: object, node: NodeName | None) -> None:
            arrived.put((node, rows))

        while reading.left:
            now = self._cluster.topic(topic.name)
            for index in (
                range(len(places), min(len(now.partitions), MAX_STREAM_PARTITIONS))
                if now and ends is None and reading.whole
                else ()
            ):
                places[index], order[index] = 0, None
            wanted = list(order) if ends is None else [index for index in order if places[index] < ends[index]][:1]
            if not wanted:
                return
            busy, idle = {index for each in flying.values() for index in each}, dict[NodeName | None, list[int]]()
            for index in (index for index in wanted if index not in busy):
                idle.setdefault(self._leader(topic, index), []).append(index)
            for node in idle.keys() - flying.keys():
                flying[node] = idle[node]
                Deferred.fromCoroutine(self._fetch(reading, node, idle[node])).addBoth(arrive, node)
            node, rows = await arrived.get()
            if not isinstance(rows, dict):
                rows.raiseException()
            for index in flying.pop(node):
                row = rows.get(index)
                if row is None or row["error_code"]:
                    _bear(row, self._clock.seconds() - failing.setdefault(index, self._clock.seconds()) > PATIENCE_S)
                    continue
                failing.pop(index, None)
                if row["records"] and ends is None:  # the others have their turn first next time
                    order[index] = order.pop(index)
                elif ends is not None and not row["records"] and row["last_stable_offset"] >= ends[index]:
                    places[index] = ends[index]  # only what no client sees was left
            yield [row for row in rows.values() if row["records"]]

    async def _fetch(self, reading: HttpReading, node: NodeName | None, indexes: list[int]) -> dict[int, Any]:
        while True:
            if self._held(reading.caller, "Fetch"):
                await pause(self._clock, self._held(reading.caller, "Fetch"))
            parts = [
                {"partition": each, "fetch_offset": reading.places[each], "partition_max_bytes": PIECE}
                for each in indexes
            ]
            body = {
                "replica_id": -1, "max_wait_ms": WAIT_MS if reading.ends is None else 100, "min_bytes": 1, "max_bytes": PIECE,
                "isolation_level": 1, "session_epoch": -1, "topics": [{"topic": reading.topic.name, "partitions": parts}],
                "forgotten_topics_data": [], "rack_id": "",
            }  # fmt: skip
            answer = await self._call(node, "Fetch", body, reading.caller)
            if answer is None or answer["responses"] or not answer["throttle_time_ms"]:
                break
        rows = {
            row["partition_index"]: row for each in (answer or {}).get("responses", ()) for row in each["partitions"]
        }
        if not rows or any(row["error_code"] for row in rows.values()):
            await pause(self._clock, AGAIN_S)
        return rows


async def _some_at_once(tasks: Sequence[Callable[[], Any]]) -> list[tuple[bool, Any]]:
    """Run coroutines, 32 at a time: a topic may have more partitions than a link takes calls. After a failure no more are begun."""
    outcomes: list[tuple[bool, Any]] = []
    for at in range(0, len(tasks), 32):
        if all(good for good, _outcome in outcomes):
            outcomes += await DeferredList(
                [Deferred.fromCoroutine(task()) for task in tasks[at : at + 32]], consumeErrors=True
            )
    return outcomes


def _bear(row: dict[str, Any] | None, late: bool) -> None:
    """A call has failed, without an answer or with this row. :raises RecordRequestRefused: it is not to be made again."""
    code = row["error_code"] if row is not None else errors.LEADER_NOT_AVAILABLE
    known = BY_KAFKA.get(code)
    if late or code in STATUS or known is None or not known.retriable:
        text = (row or {}).get("error_message") or (
            known.what if known is not None else f"Refused with Kafka's error {code}."
        )
        raise RecordRequestRefused(STATUS.get(code, 503), text)


def _json(status: int, said: object) -> HttpReply:
    return HttpReply(status, "application/json", json.dumps(said).encode() + b"\n")


def _whole(name: str, said: object) -> int:
    if isinstance(said, bool) or not re.fullmatch(r"[0-9]{1,18}", str(said)):
        raise RecordRequestRefused(400, f"{name} is {str(said)[:50]!r}, and no whole number.")
    return int(str(said))


def _partition(index: int, topic: Topic) -> int:
    if index >= len(topic.partitions):
        raise RecordRequestRefused(
            400, f"{topic.name} has no partition {index}: it has 0 to {len(topic.partitions) - 1}."
        )
    return index


def _start(name: str, said: str, now_ms: int) -> int | str:
    from nebula.client.core.starts import start_of  # few nodes need the client

    try:
        return start_of(name, said, now_ms)
    except NebulaError:
        text = f"{name} is {said[:50]!r}. It is earliest, latest, an offset, -10, 10m, @SECONDS, a date, or 0:12,1:40 for each partition."
        raise RecordRequestRefused(400, text) from None


def _text(data: bytes | None) -> str | None:
    """Bytes as `nebula topic consume -J` prints them."""
    with suppress(UnicodeDecodeError):
        if data is None or not data.startswith(BYTES.encode()):
            return data if data is None else data.decode()
    return BYTES + base64.b64encode(data or b"").decode()


def _bytes(said: Any) -> bytes | None:
    if isinstance(said, str):
        return base64.b64decode(said.removeprefix(BYTES), validate=True) if said.startswith(BYTES) else said.encode()
    return None if said is None else json.dumps(said, allow_nan=False).encode()


def posted_records(call: HttpCall, many: bool, now_ms: int) -> list[PostedRecord]:
    """The body as one value, or as lines of JSON. The parameters hold for records that do not say otherwise.

    :raises RecordRequestRefused: something is no record. Then none is published.
    """
    given: dict[str, Any] = {name: values[-1] for name, values in call.query.items() if name != "header"}
    given["headers"] = [each.partition("=")[::2] for each in call.query.get("header", ())]
    lines = call.body.removeprefix(b"\xef\xbb\xbf").split(b"\n", 2 * MAX_RECORDS) if many else [b'{"value": null}']
    records: list[PostedRecord] = []
    for number, line in enumerate(lines, 1):
        if len(records) > MAX_RECORDS or number > 2 * MAX_RECORDS:
            raise RecordRequestRefused(413, f"One request has at most {MAX_RECORDS:,} records.")
        if not line.strip():
            continue
        try:
            row = read_json(line.decode())
            if not isinstance(row, dict) or "value" not in row:
                raise ValueError('it is no object with a "value"')
            for strange in row.keys() - {*PostedRecord._fields, "topic", "offset"}:
                raise ValueError(f"a record has no {strange[:50]!r}")
            row = given | row
            pairs = row["headers"].items() if isinstance(row["headers"], dict) else row["headers"] or ()
            if not all(isinstance(each, list | tuple) for each in pairs):
                raise ValueError("its headers are no names with values")
            headers = [(name.encode().decode(), _bytes(value)) for name, value in pairs]
            time = now_ms if row.get("timestamp") in (None, -1) else _whole("timestamp", row["timestamp"])
            index = None if row.get("partition") is None else _whole("partition", row["partition"])
            records.append(
                PostedRecord(_bytes(row.get("key")), _bytes(row["value"]) if many else call.body, headers, time, index)
            )
        except (ValueError, TypeError, AttributeError, RecordRequestRefused) as wrong:
            raise RecordRequestRefused(400, f"{f'Line {number}' if many else 'This'} is no record: {wrong}") from None
    return records


def _batches(
    records: list[PostedRecord], topic: Topic, turn: int, producer: PooledProducer
) -> dict[int, list[tuple[list[int], bytearray]]]:
    """For each partition its batches, with the numbers of their records. Those without a key stay together, and so in order."""
    most, count = int(effective(topic.configs, "max.message.bytes")) - HEADER_SIZE, len(topic.partitions)
    groups: dict[int, list[list[int]]] = {}
    room: dict[int, int] = {}
    total = 0
    for number, (key, value, headers, _time, index) in enumerate(records):
        index = (
            _partition(index, topic) if index is not None else turn % count if key is None else partition_of(key, count)
        )
        size = (
            32
            + len(key or b"")
            + len(value or b"")
            + sum(10 + len(name.encode()) + len(each or b"") for name, each in headers)
        )
        total += size
        if total > 16 << 20:  # a key or header among the parameters is repeated for each record
            raise RecordRequestRefused(413, "The records of one request have at most 16 MiB.")
        if size > room.get(index, 0):
            groups.setdefault(index, []).append([])
            room[index] = most
        groups[index][-1].append(number)
        room[index] -= size
    batches: dict[int, list[tuple[list[int], bytearray]]] = {}
    for index, numbers in ((index, numbers) for index, each in groups.items() for numbers in each):
        first = producer.sequences.get((topic.topic_id, index), 0)
        producer.sequences[topic.topic_id, index] = first + len(numbers)
        batch = build_batch(
            (records[each][:4] for each in numbers), producer_id=producer.id, producer_epoch=0, base_sequence=first
        )
        batches.setdefault(index, []).append((numbers, batch))
    return batches
