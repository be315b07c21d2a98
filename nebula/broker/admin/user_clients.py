"""Runs the Python client's core inside the node, as a console user. So an action exists once, whoever asks for it."""

import itertools
from collections.abc import Callable, Coroutine
from typing import Any

from nebula import wire
from nebula.broker.admin.in_process import FETCH, InProcessHost
from nebula.broker.admin.relay import KafkaRelay, api_of
from nebula.broker.admin.tables import BadRequest
from nebula.broker.kafka.connection import ANONYMOUS, Caller
from nebula.broker.process.clock import Clock
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.client.core.client import Core
from nebula.client.core.connections.connection import EXTERNAL
from nebula.client.core.settings import Settings
from nebula.cluster.access.acls import Operation, Resource
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    DeliveryError,
    InvalidArgument,
    InvalidGroup,
    InvalidRequest,
    NoSuchTopic,
    NotAuthorised,
    RecordTooLarge,
    ResendRefused,
)
from nebula.errors.permissions import user_name
from nebula.model import Buffer, InvalidBatch, NodeName
from nebula.records.batch import HEADER_SIZE, crc_ok, walk
from nebula.records.batch_memory import PROCESSED, BatchExceedsMemory, check_batch_size
from nebula.records.columns import decompress_batch
from nebula.records.record import sealed_batch

TIMEOUT_S = 30.0
"""The timeout of a call, as in the Python client."""
STATUS: dict[type[ClientError], int] = {
    InvalidArgument: 400, NotAuthorised: 403, NoSuchTopic: 404, InvalidGroup: 404, ClientClosed: 503,
    DeliveryError: 503,
}  # fmt: skip
"""The HTTP status of an error. Any other has 503 if it may pass, and otherwise 409."""
REMEDIES: dict[type[ClientError], str] = {
    InvalidRequest: "",
    ResendRefused: "They stay dead letters. If every group of their topic may get them, send them to all groups.",
}
"""The remedies that replace the client's, which name options that the console lacks, or add nothing to its message."""


def refusal_of(error: ClientError) -> BadRequest:
    """The console's response for an error of the client. It has the code that the CLI prints."""
    status = next((each for kind, each in STATUS.items() if isinstance(error, kind)), 503 if error.retriable else 409)
    text, remedy = error.text or error.what, REMEDIES.get(type(error), error.remedy)
    remedy = "" if remedy in text else remedy  # the node's own client may have passed it on
    return BadRequest(text if text.endswith((".", "?")) else f"{text}.", remedy, status, error.code)


class UserClients:
    """Creates a core for each call, and closes it afterwards."""

    def __init__(self, relay: KafkaRelay, authorizer: Authorizer, clock: Clock, wall_ms: Callable[[], int]) -> None:
        self._relay, self._authorizer, self._clock, self._wall_ms = relay, authorizer, clock, wall_ms
        self._seeds = itertools.count()
        self._running: list[ConsoleHost] = []

    async def run[T](self, caller: Caller, call: Callable[[Core, float], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine of the core as a user. `call` gets the core and a deadline.

        :raises BadRequest: it has raised a client's error.
        """
        user = "" if caller.principal == ANONYMOUS else user_name(caller.principal)
        settings = Settings(
            client_id="console", user=user, mechanism=EXTERNAL, timeout=TIMEOUT_S, stall_timeout=5.0, topic_wait=0
        )
        host = ConsoleHost(self._relay, self._clock, self._wall_ms, caller, settings, next(self._seeds))
        host.core.cluster.explain_denial = lambda _user, operation, resource, name: self._authorizer.explain(
            caller, Operation[operation], Resource[resource], name
        )
        try:
            coroutine = call(host.core, host.core.deadline(None))
            self._running.append(host)
            return await host.run(coroutine).addBoth(self._end_call, host)
        except ClientError as error:
            raise refusal_of(error) from error

    def _end_call[T](self, outcome: T, host: ConsoleHost) -> T:
        """Not in a `finally`: the garbage collector runs that too, and stopping the core would resume its caller."""
        self._running.remove(host)
        host.stop()
        return outcome

    def stop(self) -> None:
        """Fail the calls in progress."""
        for host in list(self._running):
            host.stop()


class ConsoleHost(InProcessHost):
    """Hosts a core that decodes all records of a fetch at once. It gets them without compression, and within the node's
    memory."""

    async def send(self, node: NodeName, request: bytearray) -> bytes:
        """:raises RecordTooLarge: the fetched records exceed the node's memory."""
        response = await super().send(node, request)
        if api_of(request) != FETCH:
            return response
        version, size = int.from_bytes(request[2:4]), 0
        correlation_id, body = wire.decode_response(FETCH, version, memoryview(response))
        for row in (row for topic in body["responses"] for row in topic["partitions"] if row["records"]):
            try:
                row["records"] = _decompressed(row["records"], size)
            except BatchExceedsMemory:
                raise RecordTooLarge("these records are too large for the node's memory. Use the command") from None
            size += len(row["records"])
        return b"".join(wire.encode_response(FETCH, version, correlation_id, body))[4:]


def _decompressed(data: memoryview, earlier_bytes: int) -> bytes:
    """Batches without their compression. An invalid batch and all after it stay as they are, for the core to report.

    :raises BatchExceedsMemory: they are too large, together with `earlier_bytes`.
    """
    batches, end, size = list[Buffer](), 0, earlier_bytes
    try:
        for at, header in walk(data):
            if not crc_ok(stored := data[at : at + header.size]):
                break
            plain = decompress_batch(stored, header, PROCESSED)
            check_batch_size(size := size + len(plain), PROCESSED)
            batches.append(
                sealed_batch(bytes(plain[:HEADER_SIZE]), bytes(plain[HEADER_SIZE:])) if header.codec else plain
            )
            end = at + header.size
    except BatchExceedsMemory:
        raise
    except InvalidBatch:
        pass
    return b"".join([*batches, data[end:]])
