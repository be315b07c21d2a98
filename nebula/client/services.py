"""The Twisted client in an application's tree of services, as in a `.tac` file."""

from collections.abc import Callable, Sequence
from typing import Any

from twisted.application.service import MultiService, Service
from twisted.internet.defer import CancelledError, Deferred, DeferredList, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.client.core.values import invalid_argument
from nebula.client.deferred import Client, ReactorHost
from nebula.errors.client import ClientClosed

__all__ = ["ClientMultiService", "WorkerService"]


def _check_client(client: object) -> None:
    if not isinstance(client, Client):
        raise invalid_argument("client", client, "a nebula.client.deferred.Client")


class ClientMultiService(MultiService):
    """The parent of the services that use a client. It closes the client when they all have stopped.

    The client then ignores the reactor's shutdown, so its children can finish their transactions and subscriptions.
    """

    log = Logger()

    def __init__(self, client: Client) -> None:
        super().__init__()
        _check_client(client)
        self.client = client

    @property
    def _host(self) -> ReactorHost:
        assert isinstance(self.client._host, ReactorHost)
        return self.client._host

    def startService(self) -> None:
        self._host.ignore_shutdown()
        super().startService()

    def stopService(self) -> Deferred[None]:
        Service.stopService(self)
        stops = [maybeDeferred(child.stopService).addErrback(self._log_failure) for child in reversed(self.services)]
        return self._host.watch_close(DeferredList(stops).addCallback(lambda _results: self.client.close()))

    def _log_failure(self, failure: Failure) -> None:
        self.log.failure("a service failed to stop", failure)


class WorkerService(Service):
    """A worker as a service: ``client.run(handler, topic, **options)``, from `startService` until `stopService`.

    An error that ends the worker, such as a refused password, is logged as a `Failure`. The worker is not restarted.
    """

    log = Logger()

    def __init__(
        self, client: Client, handler: Callable[..., object], topic: str | Sequence[str], *, group: str, **options: Any
    ) -> None:
        _check_client(client)
        self._group = group
        self._run: Callable[[], Any] = lambda: client.run(handler, topic, group=group, **options)
        self._worker: Deferred[None] | None = None
        self._failure: Failure | None = None
        self._has_ended = self._is_stopping = False
        self._waiting: list[Deferred[None]] = []

    def startService(self) -> None:
        """Start the worker. If the previous one is still stopping, the new one starts when that has ended."""
        super().startService()
        self._start_worker()

    def _start_worker(self) -> None:
        if self._worker is None:
            self._failure, self._has_ended, self._is_stopping = None, False, False
            self._worker = worker = maybeDeferred(self._run)
            worker.addBoth(self._worker_ended)

    def stopService(self) -> Deferred[None]:
        """Stop the worker. Fires when its running handlers have returned, and it has committed and left its group."""
        worker = self._worker
        super().stopService()
        if worker is None:
            return succeed(None)
        ended = self.when_ended().addErrback(lambda _logged: None)
        if not self._is_stopping:
            self._is_stopping = True
            worker.cancel()
        return ended

    def when_ended(self) -> Deferred[None]:
        """Fires when the worker has ended, or fails with the error that has ended it."""
        ended: Deferred[None] = Deferred()
        if self._has_ended:
            self._report_end(ended)
        else:
            self._waiting.append(ended)
        return ended

    def _worker_ended(self, result: object) -> None:
        if isinstance(result, Failure) and not (self._is_stopping and result.check(CancelledError, ClientClosed)):
            self._failure = result
            self.log.failure("the worker of the group {group} has failed, and is stopped", result, group=self._group)
        self._worker, self._has_ended = None, True
        waiting, self._waiting = self._waiting, []
        for ended in waiting:
            self._report_end(ended)
        if self._is_stopping and self.running:
            self._start_worker()

    def _report_end(self, ended: Deferred[None]) -> None:
        if self._failure is None:
            ended.callback(None)
        else:
            ended.errback(self._failure)
