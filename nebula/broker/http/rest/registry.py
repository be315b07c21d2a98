"""Serves Confluent's schema registry API on any node. `nebula.schemas.api` defines the requests.

1. Reads are served locally, once this node's copy is current. Without a leader, they are served from the copy as it
   is, except for compatibility checks.
2. Changes go to the leader of `_schemas`. It decides one at a time, and appends only if the log still ends where its
   copy ended when it began to decide. So no ID is assigned twice, despite leader changes and other writers to the
   topic.
3. Untrusted input is never parsed as a schema in the node's process.
"""

import base64
import json
import os
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from hashlib import sha256
from itertools import repeat
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, DeferredLock, TimeoutError

from nebula.broker.admin.decoders import DecodedRecord
from nebula.broker.calls.errors import OtherTerm
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.http.rest.calls import change_schema_registry
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.schema_topic import AGAIN_S, SchemaTopic
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.clock import DatedClock, Timer, pause, with_timeout
from nebula.broker.process.turns import Turns
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.configs import FENCED, effective_config, is_being_promoted
from nebula.model import NebulaError, NodeName, NotLeading
from nebula.records.batch import RefusedBatch
from nebula.records.record import Record, build_batch
from nebula.schemas import RegistryRefusal, SchemaText
from nebula.schemas.api import RegistryCall, RegistryRequest
from nebula.schemas.store import DEFAULT, SCHEMAS_TOPIC, context_of
from nebula.schemas.values import may_be_long, may_describe, parse_framing

CHANGE_S, LEADER_CHECK_INTERVAL_S = 8.0, 0.2
"""The time allowed for finding a leader for a change, and the interval between checks that it still leads."""
MAX_PENDING_REQUESTS = 200
"""The maximum number of concurrent requests. Further ones get 503, which clients retry."""
MAX_CACHE_BYTES = 16 << 20
"""The maximum size of the cached results of the parser. Every producer sends its schemas again when it starts."""
DECODER_BACKOFF_S = 60.0
MAX_DECODED_RECORDS, MAX_DECODED_BYTES = 500, 256 << 10
"""The records, and their size in memory, at which a task of the decoder is full."""
NO_LEADER = f"The topic {SCHEMAS_TOPIC} has no leader right now, or cannot accept a write"
NOT_ON_DISK = "but no quorum has it on disk yet; a disk may be full"
Aside = Callable[[Callable[[], Any]], Awaitable[Any]]
"""Calls a function on another thread."""


class TaskProcess:
    """A subprocess that runs tasks (`nebula.schemas.__main__`), and is started when needed.

    `do` blocks, so do not call it on the reactor's thread.
    """

    def __init__(self, module: str = "nebula.schemas", remembers: bool = False) -> None:
        """:param remembers: cache the results, for tasks that are deterministic."""
        self._module, self._remembers = module, remembers
        self._process: subprocess.Popen[bytes] | None = None
        self._folder: TemporaryDirectory[str] | None = None
        """The directory for the process's temporary files, which it cannot remove itself if it is killed."""
        self._lock = threading.Lock()
        self._stopped = False
        self._cached_responses: dict[bytes, bytes] = {}
        self._size = 0

    def do(self, *task: Any) -> Any:
        """:raises RegistryRefusal: a schema is not valid, or took too much time or memory (42209)."""
        line = json.dumps(task).encode() + b"\n"
        key = sha256(line).digest() if self._remembers else b""
        with self._lock:
            payload = self._cached_responses.get(key) or self._ask(line)
            response = json.loads(payload)
            if "result" not in response:
                raise RegistryRefusal(response["number"], response["text"])
            if self._remembers and key not in self._cached_responses:
                if self._size > MAX_CACHE_BYTES:
                    self._cached_responses, self._size = {}, 0
                self._cached_responses[key], self._size = payload, self._size + len(payload) + 200
        return response["result"]

    def _ask(self, line: bytes) -> bytes:
        for _ in range(2):  # it may have ended for being idle just now
            process = self._process or self._start()
            assert process.stdin is not None and process.stdout is not None
            with suppress(OSError):
                process.stdin.write(line)
                process.stdin.flush()
                payload = process.stdout.readline()
                if payload.endswith(b"\n"):
                    return payload
            if self._end():
                break
        raise RegistryRefusal(42209, "Parsing this takes too much time or memory")

    def _start(self) -> subprocess.Popen[bytes]:
        try:
            if self._stopped:
                raise OSError("the node is stopping")
            self._folder = TemporaryDirectory(
                prefix="nebula-schemas-", dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None
            )
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", self._module, self._folder.name],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                start_new_session=True,
            )
        except OSError as error:
            raise RegistryRefusal(50301, f"The parser process cannot be started: {error}") from error
        return self._process

    def _end(self) -> int:
        """Wait for the process to exit, and remove its files. Return its exit code."""
        process, self._process = self._process, None
        if process is not None:
            with suppress(OSError), process:
                pass
        if self._folder is not None:
            self._folder.cleanup()
        return process.wait() if process is not None else 0

    def tick(self) -> None:
        """Clean up if the process has exited by itself."""
        if self._process is not None and self._lock.acquire(blocking=False):
            if self._process is not None and self._process.poll() is not None:
                self._end()
            self._lock.release()

    def stop(self) -> None:
        self._stopped, process = True, self._process
        if process is not None:
            process.kill()
        with self._lock:
            self._end()


class CallerPermissions(NamedTuple):
    """`TopicPermissions` of one caller."""

    authorizer: Authorizer
    caller: Caller

    def may(self, operation: str, topic: str | None) -> bool:
        return self.authorizer.may(self.caller, Operation[operation], *_resource(topic))

    def denied(self, operation: str, topic: str | None) -> str:
        return self.authorizer.denied(self.caller, Operation[operation], *_resource(topic))


def _belongs_to_topic(subject: str, topic: str) -> bool:
    return context_of(subject)[1].startswith(f"{topic}-")


def _resource(topic: str | None) -> tuple[Resource, str]:
    return (Resource.CLUSTER, CLUSTER_NAME) if topic is None else (Resource.TOPIC, topic)


class SchemaRegistry(NodeService):
    """One node's schema registry."""

    def __init__(
        self,
        schemas: SchemaTopic,
        cluster: ClusterView,
        topics: TopicCreation,
        authorizer: Authorizer,
        calls: PeerCalls,
        clock: DatedClock,
        caller: Callable[[str, str], Caller],
        in_thread: Aside,
        end_thread: Callable[[], None] = lambda: None,
    ) -> None:
        self._end_thread = end_thread
        self._schemas, self._cluster, self._topics, self._authorizer = schemas, cluster, topics, authorizer
        self._clock, self._caller, self._in_thread = clock, caller, in_thread
        self.processes = self._parser, self._decoder = TaskProcess(remembers=True), TaskProcess()
        """Separate processes, so that a search through invalid records cannot keep a producer from starting."""
        self._turns = Turns(clock)
        self._deciding = DeferredLock()
        self._waiting = 0
        self._undecodable_until: dict[str, float] = {}
        """The topics with a value that crashed the decoder, and the time until which their values are not decoded."""
        self._calls = calls

    def serve_peers(self) -> None:
        change_schema_registry.serve(self._calls, self._change_here)

    def tick(self) -> None:
        for process in self.processes:
            process.tick()

    def stopService(self) -> None:
        super().stopService()
        self.end_processes()
        self._end_thread()

    def end_processes(self) -> None:
        """End the processes that the node's threads may wait for."""
        for process in self.processes:
            process.stop()

    async def answer(self, request: RegistryRequest, caller: Caller) -> Any:
        """:raises RegistryRefusal: with Confluent's code."""
        if self._waiting >= MAX_PENDING_REQUESTS:
            raise RegistryRefusal(50301, "Too many requests are already waiting")
        self._waiting += 1
        try:
            return await (self._change if request.changes else self._answer_read)(request, caller)
        finally:
            self._waiting -= 1

    def _call(self, request: RegistryRequest, caller: Caller) -> RegistryCall:
        topic = self._schemas.topic
        if topic is not None and len(topic.partitions) > 1:
            text = (
                f"The topic {SCHEMAS_TOPIC} has {len(topic.partitions)} partitions, but the registry "
                "requires exactly one"
            )
            raise RegistryRefusal(50001, text)
        return request.handler(
            self._schemas.store,
            self._parse,
            CallerPermissions(self._authorizer, caller),
            request,
            self._turns.next,
        )

    def _parse(self, *task: Any) -> Awaitable[Any]:
        return self._in_thread(partial(self._parser.do, *task))

    async def _answer_read(self, request: RegistryRequest, caller: Caller) -> Any:
        name = request.route()[0]
        # The same id may have come to be in the subject's own context meanwhile.
        if name == "by_guid" or (name == "by_id" and len(self._schemas.store.last_ids) <= 1):
            with suppress(RegistryRefusal):
                return await self._call(request, caller).answer()
        current = await self._schemas.catch_up()
        if not current and (name == "check" or not self._schemas.offset):  # an outdated copy could approve a schema
            raise RegistryRefusal(50301, NO_LEADER)
        try:
            return await self._call(request, caller).answer()
        except RegistryRefusal as refused:
            if refused.status == 404 and not current:
                raise RegistryRefusal(50301, NO_LEADER) from None
            raise

    async def _change(self, request: RegistryRequest, caller: Caller) -> Any:
        identity = caller.principal, caller.host.removeprefix("/")
        payload = request.method, list(request.path), request.query, request.body, *identity
        until, reason = self._clock.seconds() + CHANGE_S, NO_LEADER
        while self._clock.seconds() < until:
            if self._schemas.topic is None and await self._schemas.catch_up() and self._schemas.topic is None:
                call = self._call(request, caller)
                response = await call.answer()  # a rejected request must not create the topic
                if not call.records:
                    return response
                with suppress(NebulaError):  # another node was first, or no controller leads
                    await self._topics.create(
                        self._topics.plan(SCHEMAS_TOPIC, 1, configs={"cleanup.policy": "compact"})
                    )
                    until = self._clock.seconds() + CHANGE_S  # parsing may have taken all the time
            leader, topic = self._schemas.leader, self._schemas.topic
            if leader is not None and topic is not None:
                try:
                    forwarded = self._cluster.ask_leader(topic.partitions[0].group, change_schema_registry, *payload)
                    result = await (
                        forwarded if leader == self._cluster.me.node else self._while_leading(leader, forwarded)
                    )
                except NebulaError as error:
                    # Done twice, a deletion might delete two latest versions.
                    if request.method == "DELETE" and not isinstance(error, OtherTerm):
                        raise RegistryRefusal(50002, f"It is not known whether it was deleted: {error}") from error
                    result = {"again": str(error)}
                if "number" in result:
                    raise RegistryRefusal(result["number"], result["text"])
                if "answer" in result:
                    return result["answer"]
                reason = f"{NO_LEADER}: {result['again']}"
            await pause(self._clock, AGAIN_S)
        raise RegistryRefusal(50301, reason)

    async def _while_leading(self, leader: NodeName, call: Deferred[dict[str, Any]]) -> dict[str, Any]:
        """The response to a forwarded change. A hung leader is awaited only until another is elected.

        :raises NebulaError: there is no response.
        """
        timer: Timer

        def check_leader() -> None:
            nonlocal timer
            if self._schemas.leader in (leader, None):
                timer = self._clock.callLater(LEADER_CHECK_INTERVAL_S, check_leader)
            else:
                call.cancel()

        timer = self._clock.callLater(LEADER_CHECK_INTERVAL_S, check_leader)
        try:
            return await call
        except CancelledError:
            raise NotLeading(f"{leader} did not respond, and is no longer the leader") from None
        finally:
            if timer.active():
                timer.cancel()

    async def _change_here(
        self, method: str, path: list[str], query: Any, body: str, principal: str, host: str
    ) -> dict[str, Any]:
        """Decide and write a change. `again` in the result means nothing was written.

        :raises NebulaError: the outcome is unknown.
        """
        schemas, caller = self._schemas, self._caller(principal, host)
        await self._deciding.acquire()
        try:
            try:
                schemas.led_here()
                if not await schemas.catch_up():
                    raise NotLeading("it cannot be read")
                store, offset = schemas.store, schemas.offset
                call = self._call(RegistryRequest(method, path, query, body), caller)
                response = await call.answer()
                if not call.records:
                    return {"answer": response}
                replica = schemas.led_here()
                if (schemas.store, replica.end.offset) != (store, offset):
                    raise NotLeading(f"another change was written, {NOT_ON_DISK}")
                batch = memoryview(build_batch((key, value, (), self._clock.wall_ms()) for key, value in call.records))
                written = replica.append(batch, replica.admit(self._configs()).check(replica.name, batch))
            except RegistryRefusal as refused:
                return {"number": refused.number, "text": str(refused)}
            except RefusedBatch as refused:
                return {"number": 42209, "text": f"The schema is too large for the topic {SCHEMAS_TOPIC}: {refused}"}
            except NebulaError as error:
                return {"again": str(error)}
            try:  # on a full disk a write would block, and delay all later changes
                await with_timeout(self._clock, CHANGE_S, written)
            except TimeoutError:
                raise NotLeading(f"the change may be stored later, {NOT_ON_DISK}") from None
        finally:
            self._deciding.release()
        self._authorizer.audit.changed(caller, f"{method} in the schema registry", ["/".join(path)])
        await schemas.announce_write()
        return {"answer": response}

    def _configs(self) -> Any:
        """The configs of `_schemas`. :raises RegistryRefusal: the topic accepts no writes."""
        configs = self._schemas.topic.configs if self._schemas.topic is not None else {}
        if effective_config(configs, "nebula.mirror"):
            raise RegistryRefusal(
                42205, f"The registry is read-only until the mirror that fills {SCHEMAS_TOPIC} is promoted"
            )
        if effective_config(configs, "nebula.restoring") == "true":
            raise RegistryRefusal(50301, f"The topic {SCHEMAS_TOPIC} is being restored from a backup")
        if effective_config(configs, FENCED) == "true":
            raise RegistryRefusal(42205, "The registry is read-only, because another cluster has taken over")
        if is_being_promoted(configs):
            raise NotLeading("its promotion is not finished yet")
        if effective_config(configs, "cleanup.policy") != "compact":
            text = (
                "Retention would delete the schemas. If `nebula log rescue` is running, wait; if it was interrupted,"
                f" rerun it. Otherwise run: nebula topic alter {SCHEMAS_TOPIC} -c cleanup.policy=compact"
            )
            raise RegistryRefusal(50001, text)
        return configs

    def catch_up(self) -> Deferred[bool]:
        """Fires once this node knows the schemas of all records that are stored now, or has failed to catch up."""
        return self._schemas.catch_up()

    def describes(self, topic: str) -> bool:
        """Whether the topic has a subject for its keys or its values."""
        return any(f"{topic}-{part}" in self._schemas.store.subjects for part in ("key", "value"))

    async def reshapes(self, topic: str) -> bool:
        """Whether the newest schema of the topic's values decodes them to other fields than it declares."""
        store = self._schemas.store
        with suppress(RegistryRefusal):
            for newest in store.versions(f"{topic}-value")[-1:]:
                return bool(await self._parse("is_reshaped", store.text(newest.subject, newest.content)))
        return False

    def texts(self, topic: str) -> dict[str, SchemaText]:
        """The schemas that `decoded` would use for a topic, its own first. Not for the reactor's thread.

        The keys are GUIDs, "key ID", "value ID" and "latest". " ID" also finds the schemas of other topics.
        """
        store, found, size = self._schemas.store, dict[str, SchemaText](), 0
        for subject in sorted(
            store.subjects.copy(), key=lambda each: (not _belongs_to_topic(each, topic), context_of(each)[0])
        ):
            for each in store.versions(subject, deleted=True):
                if size < MAX_CACHE_BYTES and (not self._authorizer.enabled or _belongs_to_topic(subject, topic)):
                    with suppress(RegistryRefusal):
                        text = found[each.guid] = store.text(subject, each.content)
                        for part in (part for part in ("key", "value") if may_describe(subject, topic, part)):
                            found.setdefault(f"{part} {each.id}", text)
                        if context_of(subject)[0] == DEFAULT:
                            found.setdefault(f" {each.id}", text)
                        if subject == f"{topic}-value" and not each.deleted:
                            found["latest"] = text
                        size += 2 * (len(text.text) + sum(len(payload) for _name, payload in text.imports))
        return found

    def decoded(
        self, topic: str, records: Iterable[Record], parts: Sequence[str], as_declared: bool
    ) -> Iterator[DecodedRecord]:
        """Decode the keys or values of records, many in each task of the decoder. Not for the reactor's thread.

        With authorization, the schema's subject must begin with the topic's name; otherwise a record could reveal any
        schema's fields.
        """
        schema_named = cache(partial(self._schema_named, topic))
        for group in _groups(records):
            wanted = {
                (at, part): (schema, framed[1])
                for at, record in enumerate(group)
                for part in parts
                if (framed := parse_framing(data := getattr(record, part), record.headers, part))
                and (schema := schema_named(part, framed[0], may_be_long(data)))
            }
            results = self._decode(topic, list(wanted.values()), as_declared)
            for at, record in enumerate(group):
                yield record, {part: found for part in parts if (at, part) in wanted and (found := next(results))}

    def _schema_named(self, topic: str, part: str, name: int | str, may_be_number: bool) -> SchemaText | None:
        store = self._schemas.store
        found = store.named(name, f"{topic}-{part}")
        found = [each for each in found if not self._authorizer.enabled or _belongs_to_topic(each.subject, topic)]
        if isinstance(name, int) and may_be_number:
            found = [each for each in found if may_describe(each.subject, topic, part)]
        try:
            return store.text(found[0].subject, found[0].content) if found else None
        except RegistryRefusal:
            return None

    def _decode(
        self, topic: str, values: list[tuple[SchemaText, bytes]], as_declared: bool
    ) -> Iterator[tuple[str, str] | None]:
        """The schema type and the JSON text of each value; None if it cannot be decoded."""
        numbers = {schema: at for at, schema in enumerate({schema for schema, _data in values})}
        rows, done = [(numbers[schema], base64.b64encode(data).decode()) for schema, data in values], 0
        while done < len(rows) and self._undecodable_until.get(topic, 0) <= self._clock.seconds():
            try:
                texts = self._decoder.do("decode", list(numbers), rows[done:], as_declared)
            except RegistryRefusal as refused:
                if refused.number == 42209:
                    self._undecodable_until[topic] = self._clock.seconds() + DECODER_BACKOFF_S
                break
            for text in texts:
                yield None if text is None else (values[done][0].kind.lower(), text)
                done += 1
        yield from repeat(None, len(rows) - done)


def _groups(records: Iterable[Record]) -> Iterator[list[Record]]:
    """The records in groups for the decoder."""
    group, size = list[Record](), 0
    for record in records:
        group.append(record)
        size += len(record.key or b"") + len(record.value or b"")
        for name, content in record.headers:
            size += len(name) + len(content or b"") + 100
        if len(group) == MAX_DECODED_RECORDS or size >= MAX_DECODED_BYTES:
            yield group
            group, size = [], 0
    yield group
