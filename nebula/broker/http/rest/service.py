"""RestService: authenticates HTTP requests for records and schemas, dispatches them, and formats their errors."""

import json
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula import __version__
from nebula.broker.admin.relay import KafkaRelay
from nebula.broker.admin.source import HttpCall, HttpReply, RecordRequestRefused
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.identity import Identity
from nebula.broker.control.view import ClusterView
from nebula.broker.disk.system import StoppableJobRunner
from nebula.broker.http.rest.cores import CorePool
from nebula.broker.http.rest.records import HttpRecords
from nebula.broker.http.rest.registry import SchemaRegistry
from nebula.broker.http.rest.schedules import HttpSchedules
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.jobs import REST_S, Job, JobRunner
from nebula.broker.schedules.service import Schedules
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.settings import NodeSettings
from nebula.model import NebulaError
from nebula.schemas import RegistryRefusal
from nebula.schemas.api import MAX_REQUEST_BYTES, RegistryRequest

REGISTRY_JSON = "application/vnd.schemaregistry.v1+json"


class RestService(NodeService):
    """The entry point of the records API and the schema registry."""

    log = Logger()

    def __init__(
        self,
        *,
        cluster: ClusterView,
        authorizer: Authorizer,
        settings: NodeSettings,
        registry: SchemaRegistry,
        topics: TopicCreation,
        relay: KafkaRelay,
        clock: DatedClock,
        jobs: Callable[[], StoppableJobRunner],
        reader: Callable[[str, str], Caller],
        identity: Identity,
        schedules: Schedules,
    ) -> None:
        """:param reader: authenticates an `Authorization` header from an address."""
        self._cluster, self._authorizer, self._settings, self._reader = cluster, authorizer, settings, reader
        self._identity = identity
        self.registry = registry
        self._threads = jobs(), jobs()
        in_thread = partial(run_in_thread, self._threads[0], True)
        self._cores = CorePool(cluster, relay, clock)
        self._records = HttpRecords(
            cluster=cluster,
            authorizer=authorizer,
            cores=self._cores,
            clock=clock,
            in_thread=in_thread,
            waiting=partial(run_in_thread, self._threads[1], False),
            schemas=self.registry,
            topics=topics,
        )
        self._schedules = HttpSchedules(cluster, self._records, schedules, clock, in_thread)

    async def answer(self, call: HttpCall) -> HttpReply:
        is_for_records = call.path[0] == "topics"
        content_type = _registry_media_type(call.headers.get("accept", ""))
        try:
            caller = self._admit(call)
            if is_for_records and call.path[2:] == ["schedules"]:
                return await self._schedules.answer(call, caller)
            if is_for_records:
                return await self._records.answer(call, caller, lambda: self._reader(*call.who))
            request = _registry_request(call)
            result = self._metadata_response(request) or await self.registry.answer(request, caller)
        except NebulaError as error:
            status = getattr(error, "status", 503)
            if is_for_records:
                return RecordRequestRefused.reply(error)
            error_body = {"error_code": getattr(error, "number", status * 100 + 1), "message": str(error)}
            headers = {"allow": _allowed_methods(call)} if status == 405 else {}
            return HttpReply(status, content_type, json.dumps(error_body).encode(), headers)
        if result is None:
            return HttpReply(204, content_type, b"")
        return HttpReply(
            200,
            content_type,
            (result if isinstance(result, str) else json.dumps(result, separators=(",", ":"))).encode(),
        )

    def _metadata_response(self, request: RegistryRequest) -> Any:
        """The cluster's id or the server's version, with which tools for Confluent's registry test their
        connection; or None."""
        clusters = {"kafka-cluster": self._identity.cluster, "schema-registry-cluster": "schema-registry"}
        responses: dict[tuple[str, ...], Any] = {
            ("GET", "v1", "metadata", "id"): {"scope": {"path": [], "clusters": clusters}, "id": ""},
            ("GET", "v1", "metadata", "version"): {"version": __version__, "commitId": "nebula"},
        }
        return responses.get((request.method, *request.path))

    def _admit(self, call: HttpCall) -> Caller:
        """:raises NebulaError: with a `status`."""
        cluster = self._cluster
        if call.foreign:
            raise RecordRequestRefused(
                403, "This request comes from a page on another site. To allow it, add its origin to http_origins."
            )
        # Users may be unknown yet, and 401 would end an EventSource permanently.
        if call.accepts_events and not cluster.caught_up:
            raise RecordRequestRefused(503, "This node has not caught up with its cluster yet.")
        caller = self._reader(*call.who)
        if not self._serves_data():
            raise RecordRequestRefused(
                403, "This node does not serve records or schemas over HTTP. Start it with --http-data on."
            )
        if not cluster.caught_up or cluster.is_stale:
            raise RecordRequestRefused(503, "This node has not caught up with its cluster yet.")
        return caller

    def _serves_like_client_port(self) -> bool:
        """An open node may expose its HTTP port more widely than its client port,
        for metrics or a read-only console."""
        settings = self._settings
        return self._authorizer.enabled or (
            not settings.listen_http and settings.console != "off" and settings.console_values
        )

    def _serves_data(self) -> bool:
        return self._settings.http_data == "on" or (
            self._settings.http_data == "auto" and self._serves_like_client_port()
        )

    def stopService(self) -> None:
        """End the threads, and before them the processes that they may wait for."""
        super().stopService()
        self._cores.stop()
        self.registry.end_processes()
        self._records.stop()
        for thread in self._threads:
            thread.stop()


def _registry_media_type(accepted: str) -> str:
    """The registry's own type, unless the client accepts only plain JSON."""
    return "application/json" if "application/json" in accepted and "schemaregistry" not in accepted else REGISTRY_JSON


def _registry_request(call: HttpCall) -> RegistryRequest:
    body = call.content()
    if len(body) > MAX_REQUEST_BYTES:
        raise RegistryRefusal(42209, f"The request is too large: it may have at most {MAX_REQUEST_BYTES >> 20} MiB")
    try:
        json.dumps([call.path, call.query], ensure_ascii=False).encode()
        return RegistryRequest(call.method, call.path, call.query, body.decode("utf-8-sig"))
    except UnicodeError:
        raise RegistryRefusal(400, "The request is not UTF-8") from None


def _allowed_methods(call: HttpCall) -> str:
    """The methods that the registry has a route for at this path."""
    allowed = []
    for method in ("GET", "POST", "PUT", "DELETE"):
        with suppress(RegistryRefusal):
            RegistryRequest(method, call.path, {}, "").route()
            allowed.append("GET, HEAD" if method == "GET" else method)
    return ", ".join(allowed)


def run_in_thread(jobs: JobRunner, rest: bool, function: Callable[[], Any]) -> Deferred[Any]:
    """Run a function on another thread.
    With `rest`, for CPU-bound work, the thread then pauses for as long as it ran, unless that was less than
    the shortest pause."""
    outcome: Deferred[Any] = Deferred()

    def job() -> Job[Any]:
        began = time.thread_time()
        result = function()
        if rest and time.thread_time() - began >= REST_S:
            yield
        return result

    jobs.run(job(), lambda found, error: outcome.callback(found) if error is None else outcome.errback(error))
    return outcome
