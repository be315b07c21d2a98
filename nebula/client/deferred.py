"""`Client`: the client for Twisted. It has the methods of `NebulaClient`; they return Deferreds."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, Unpack

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from nebula.client.checked_calls import Fires, adapted, at_once, checked_call, cluster, immediate, without_traceback
from nebula.client.core.batches import Published
from nebula.client.core.consumer import MOST, Consumer
from nebula.client.core.values import refused, whole
from nebula.client.face import AwaitedRecords, ClientFace, ClientHost, ClosedByAsyncWith, CoreCall, RecordsFace
from nebula.client.reactors import ReactorHost, TLSCreator
from nebula.errors.client import ClientError

if TYPE_CHECKING:
    from nebula.client.checked_calls import SettingArguments
    from nebula.client.core.building import Message
    from nebula.client.core.network import Brokers

T = TypeVar("T")
P = ParamSpec("P")


def _started(waiting: Any) -> Deferred[Any]:
    if isinstance(waiting, Deferred):
        return waiting
    return Deferred.fromCoroutine(waiting).addErrback(_plain)


def _plain(failure: Failure) -> Failure:
    return Failure(without_traceback(failure.value)) if isinstance(failure.value, ClientError) else failure


def fired(method: Callable[P, Any], run: Callable[[Any], Any] = _started) -> Callable[P, Deferred[Any]]:
    """A method of the face that begins at once, and returns a Deferred. That also gets the error for which it cannot even begin."""
    begin = checked_call(method, run)

    @wraps(method)
    def call(*args: P.args, **more: P.kwargs) -> Deferred[Any]:
        try:
            return begin(*args, **more)
        except ClientError as error:
            return fail(error)

    return call


def either_order(poll: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Take `poll(max_records, timeout)` too: releases have had both orders."""

    @wraps(poll)
    def call(self: Any, /, *args: Any, **more: Any) -> T:
        counts = [each for each in args if isinstance(each, int) and each > 0]
        if len(args) == 1 and "timeout" in more:
            more["max_records"], args = args[0], ()
        elif len(args) == len(counts) == 2:
            if args[0] != args[1]:
                args = min(counts), max(counts)
                named = f"poll(timeout={args[0]}, max_records={args[1]})"
                warnings.warn(f"this is taken as {named}: name the arguments", FutureWarning, stacklevel=2)
        elif len(args) == 2 and isinstance(args[0], int) and args[0]:
            args = args[::-1]
        elif len(args) == 1 and counts and not more:
            args *= 2
        return poll(self, *args, **more)

    return call


_seek, _pause, _resume = immediate(RecordsFace.seek), immediate(RecordsFace.pause), immediate(RecordsFace.resume)
_publish_later = fired(ClientFace[Any, Any, Any].publish_later, at_once)  # its future is the Deferred


@adapted(fired)
class Subscription(AwaitedRecords, Fires):
    """The consumer that `Client.consume` gives: call `poll`, or use ``async for`` in a coroutine. Such a loop ends when the reactor stops,
    unless it reads up to an end: then it fails with `ClientClosed`, for the rest is missing.

    It has the methods of the blocking client's `nebula.client.Records`; `poll`, `commit` and `close` return Deferreds.
    """

    seek, pause, resume = _seek, _pause, _resume  # type: ignore[assignment]
    _poll = fired(RecordsFace.poll)

    @either_order
    def poll(self, timeout: float | None = None, max_records: int = MOST) -> Deferred[list[Message]]:  # type: ignore[override]
        """Fires with at least one record, or with none when `timeout` seconds are over.

        Name the arguments. Of two whole numbers the larger counts as `max_records`, with a warning; one alone counts as both.
        """
        return self._poll(timeout, whole("max_records", max_records, 1))


@adapted(fired)
class Client(
    ClientFace[Subscription, Deferred[Published], AbstractAsyncContextManager[None, None]], ClosedByAsyncWith, Fires
):
    """A client of a Nebula or Kafka cluster for Twisted. Use it in the reactor's thread only.

    It has the methods of `NebulaClient`. All but `transaction` and `dead_letters` return Deferreds, which fail with
    `nebula.errors.ClientError`s. Cancelling one withdraws a record that was not sent yet; any other request may still be carried out.

    Records published in one reactor turn are sent together. While `buffer_bytes` are used up, `publish` and `publish_many` fail with
    `BufferFull` unless they have a `timeout`, and the record of `publish_later` waits in its turn: wait for `room` if you publish very
    many. The `timeout` of `consume` is for that call alone, and that of `close` is `delivery_timeout` by default.
    """

    def __init__(
        self,
        reactor: Any,
        brokers: Brokers | None = None,
        port: int | None = None,
        seeds: Iterable[tuple[str, int]] = (),
        *,
        tls: TLSCreator | None = None,
        **settings: Unpack[SettingArguments],
    ) -> None:
        """Create a client; it connects at its first call. The arguments are those of `NebulaClient`, but for these:

        :param tls: returns the TLS options for a host's name, as `twisted.internet.ssl.optionsForClientTLS` does.
        """
        if tls is not None and not callable(tls):
            raise refused(
                "tls", tls, "a function that returns the options for a host's name, such as optionsForClientTLS"
            )
        self._host = ReactorHost(reactor, *cluster(brokers, port, seeds, dict(settings)), tls)

    publish_later = _publish_later  # type: ignore[assignment]

    async def _records(self, host: ClientHost, begin: CoreCall[Consumer], timeout: float | None) -> Subscription:
        records = Subscription(host, begin, None)
        await records._opened(timeout)
        return records
