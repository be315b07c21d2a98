"""`Broker`: a real broker for tests that know nothing of Twisted. Its reactor runs in a thread of its own."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, cast

from twisted.internet.defer import Deferred, DeferredLock
from twisted.python.failure import Failure

from nebula.broker.process.reactor import close_reactor, new_reactor
from nebula.testing.clock import deliver_schedules, total_seconds
from nebula.testing.embedded import EmbeddedCluster
from nebula.testing.faults.application import Application
from nebula.testing.faults.injector import SHORT_FETCHES_S, FaultInjector
from nebula.testing.faults.kinds import OWN_CLIENT, FaultEvent, FaultNotInjected, RequestFault
from nebula.testing.faults.named import NamedFaults
from nebula.testing.faults.runs import RUNNING_BROKERS, FaultRun
from nebula.testing.processes import ClusterFailed, close_test_client

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from datetime import timedelta

    from nebula.client import NebulaClient, aio

MAX_ADVANCE_S = 3600.0
"""The timeout of `advance`, which may deliver millions of schedules. A step without progress fails much sooner."""
CALL_TIMEOUT_S = 120.0
"""How long a start or a stop may take on a busy machine."""
ADDRESS_VARIABLES = "KAFKA_BOOTSTRAP_SERVERS", "NEBULA_BROKERS", "NEBULA_TEST_BROKERS"


class Broker(NamedFaults):
    """A cluster of one node or more inside this process: the server's own code, on free ports and in a new directory.

    ::

        with Broker() as broker:
            client = broker.client()
            client.publish("alerts", "key1", "Hello")

    Any Kafka client reaches it at `bootstrap`. Several brokers may run at the same time.
    Nothing is left of one that has stopped.

    Methods such as `lose_ack` and `rebalance` inject faults. The end of the `with` block calls `check_faults`.
    """

    def __init__(self, nodes: int = 1, **settings: Any) -> None:
        """`settings` are those of all nodes, by the names in `nebula.broker.settings.NodeSettings`."""
        self._reactor = new_reactor()
        self.cluster = EmbeddedCluster(self._reactor, nodes, **settings)
        """The nodes. Use them in the reactor's thread only."""
        self._clients: list[NebulaClient | aio.Client] = []
        self._lock = DeferredLock()
        """Held during each `_call`, and while a fault restarts the nodes."""
        self._injector: FaultInjector | None = None
        self._run: FaultRun | None = None
        """The run that has added faults. Those that it has drawn may prevent those that the test asks for."""
        self._paused_s = 0.0
        """The longest pause that was requested. A call may have to wait for its end."""
        self._stopping = threading.Event()
        """Ends a pause."""
        self._thread = threading.Thread(target=self._reactor.run, args=(False,), name="nebula-broker", daemon=True)

    @property
    def bootstrap(self) -> str:
        """The addresses of all nodes, "host:port,host:port":
        for this project's clients and, as `bootstrap.servers`, for all others."""
        return self.cluster.bootstrap

    @property
    def registry_url(self) -> str:
        """The URL for `schema.registry.url`, records by HTTP and the console.
        Its port opens when this is first asked for."""
        if self._thread.is_alive():
            return str(self._call(lambda: self.cluster.registry_url))
        return self.cluster.registry_url

    def client(self, **settings: Any) -> NebulaClient:
        """A new client of this broker and its schema registry. `stop` closes it."""
        from nebula.client import NebulaClient

        return self._adopt(NebulaClient(self.bootstrap, **settings))

    def aio_client(self, **settings: Any) -> aio.Client:
        """Like `client`, for asyncio."""
        from nebula.client import aio

        return self._adopt(aio.Client(self.bootstrap, **settings))

    def _adopt[TestClientT: (NebulaClient, aio.Client)](self, client: TestClientT) -> TestClientT:
        client._find_registry = lambda: self.registry_url
        self._clients = [*(each for each in self._clients if not each._host.core.cluster.closed), client]
        self._set_client_clocks(self.cluster.system.ahead_s)
        return client

    def start_application(
        self, command: Sequence[str], *, env: Mapping[str, str] | None = None, max_restarts: int = 10, **options: Any
    ) -> Application:
        """Run a command as a process that `crash` can kill. After a failure or a crash, it is started again.

        Its environment has `env`, and the broker's address in KAFKA_BOOTSTRAP_SERVERS. `options` are those of
        `subprocess.Popen`. The process ends with the broker.
        """
        injector = self._intercept()
        environ = {**os.environ, **dict.fromkeys(ADDRESS_VARIABLES, self.bootstrap), **(env or {})}

        def expire_sessions(ended: Application) -> None:
            self._call(lambda: injector.expire_sessions(ended))

        application = Application(command, max_restarts, expire_sessions, env=environ, **options)
        injector.applications.append(application)
        if self._run is not None:
            self._run.applications.append(application)
        return application

    def _set_client_clocks(self, ahead_s: float) -> None:
        for client in self._clients:
            client._clock_ahead_ms = int(ahead_s * 1000)

    def advance(
        self,
        by: timedelta | None = None,
        /,
        *,
        days: float = 0,
        hours: float = 0,
        minutes: float = 0,
        seconds: float = 0,
    ) -> None:
        """Set the broker's clock forward, for retention, locks, delays and schedules.
        Group members and transactions do not time out."""
        total = total_seconds(by, days=days, hours=hours, minutes=minutes, seconds=seconds)
        self._set_client_clocks(self.cluster.system.ahead_s + total)  # first: a due job may schedule the next one
        self._call(
            lambda: self.cluster.system.advance(list(self.cluster.nodes.values()), total), timeout_s=MAX_ADVANCE_S
        )

    def wait_until_consumed(self, group: str, *topics: str, timeout: float = 30.0) -> None:
        """Wait until a group has committed, or acknowledged, all records of the topics that it reads and of `topics`.

        A commit that `fail_commit` has rejected counts too, unless the group repeats it or rebalances within 2 s.

        :raises AssertionError: it has not within `timeout` seconds. The text has the group's state and its offsets.
        """
        from nebula.client import NebulaClient
        from nebula.testing.consumed import wait_until_consumed

        __tracebackhide__ = True
        injector, stalls_s = self._injector, self._run.stalls_s if self._run else 0.0
        with NebulaClient(self.bootstrap, client_id=OWN_CLIENT) as client:
            wait_until_consumed(
                client, group, topics, timeout, stalls_s, injector.abandoned_offsets if injector else None
            )

    def run_due_jobs(
        self,
        handler: Callable[..., object],
        topic: str | Sequence[str],
        *,
        group: str,
        raise_errors: bool = True,
        timeout: float = 30.0,
        **options: Any,
    ) -> Any:
        """Run a queue's due jobs in this thread, one after the other, and return the record of each attempt.
        With an ``async def`` handler, await the call; the jobs then run in the caller's task.

        That includes the jobs that the handler publishes. Scheduled jobs and retries wait until `advance` makes them
        due. `options` are those of `run_jobs`; `concurrency` and `time_limit` have no effect.

        :param raise_errors: raise a handler's exception, unless it is `Retry` or `GiveUp`. False: retry its job.
        :raises AssertionError: jobs are due, but none has arrived for `timeout` seconds.
        """
        from nebula.testing.due_jobs import run_due_jobs

        __tracebackhide__ = True
        self._call(lambda: deliver_schedules(list(self.cluster.nodes.values()), int(self.cluster.system.time() * 1000)))
        return run_due_jobs(self, handler, topic, raise_errors, timeout, options | {"group": group})

    def check_faults(self) -> None:
        """:raises AssertionError: a fault that was requested has not happened. It is then withdrawn."""
        __tracebackhide__ = True
        if (injector := self._injector) is not None:
            missed = [each for each in injector.pending if not each.by_plugin]  # a run checks its own at its end
            injector.pending = [each for each in injector.pending if each not in missed]
            if missed and not (self._run and self._run.drawn):
                raise FaultNotInjected.of([each.explain() for each in missed])

    def _begin_run(self, run: FaultRun) -> FaultInjector:
        injector = self._intercept()
        self._run, injector.traffic = run, run.traffic
        for application in injector.applications:
            application.failures = 0
        for fault in (*run.required, *run.drawn):
            self._add_fault(fault, by_plugin=True)
        return injector

    def _end_run(self) -> list[FaultEvent]:
        """Withdraw the faults of a run, and return its timeline."""
        injector, run = self._injector, self._run
        assert injector is not None and run is not None

        def withdraw() -> list[FaultEvent]:
            events = injector.timeline()
            injector.pending = [each for each in injector.pending if not (each.by_plugin or run.drawn)]
            self._run = injector.traffic = None
            injector.end_stalls()
            return events

        events: list[FaultEvent] = self._call(withdraw) if self._thread.is_alive() else withdraw()
        return events

    def _topics_and_groups(self) -> tuple[set[str], set[str]]:
        def names() -> tuple[set[str], set[str]]:
            nodes = [node for node in self.cluster.nodes.values() if node.running]
            topics = {name for node in nodes for name in node.view.state.topics.topics}
            groups = {name for node in nodes for shard in node.coordinators.shards() for name in shard.groups}
            return {name for name in topics if not name.startswith(("__", "_schemas"))}, groups

        found: tuple[set[str], set[str]] = self._call(names)
        return found

    def _intercept(self) -> FaultInjector:
        """Intercept the nodes' requests from now on."""

        def attach() -> FaultInjector:
            if self._injector is None:
                cluster = self.cluster
                self._injector = FaultInjector(
                    self._reactor,
                    self._restart_unless_stopped,
                    cluster.depose_leaders,
                    self._stopping.wait,
                    SHORT_FETCHES_S,
                )
                cluster.on_begin.append(self._injector.attach)
                for node in cluster.nodes.values():
                    self._injector.attach(node)
            return self._injector

        injector: FaultInjector = self._call(attach)
        return injector

    def _restart_unless_stopped(self) -> Deferred[Any]:
        return self._lock.run(lambda: self.cluster.restart() if self.cluster.node.running else None)

    def _add_fault(self, fault: RequestFault, by_plugin: bool = False) -> None:
        injector, self._paused_s = self._intercept(), max(self._paused_s, fault.seconds)
        self._call(lambda: injector.add(fault, by_plugin))

    def _inject_now(self, kind: str, topic: str = "", seconds: float = 0.0) -> None:
        if kind == "move_leader":
            self._call(lambda: self.cluster.move_leaders(topic))
        elif kind == "restart":
            self._call(self.cluster.restart)
        else:
            self._paused_s = max(self._paused_s, seconds)
            self._call(lambda: None, then=lambda: self._stopping.wait(seconds))

    def start(self) -> Broker:
        """Start the nodes, and return when they are ready.

        :raises nebula.model.StartRefused: a setting is not possible.
        """
        self._thread.start()
        try:
            self._call(self.cluster.start)
        except BaseException:
            self._end()
            raise
        RUNNING_BROKERS.append(self)
        if FaultRun.current is not None:
            FaultRun.current.attach(self)
        return self

    def stop(self) -> None:
        """End pauses and applications, close the clients, stop the nodes, and remove their data. May be repeated."""
        self._stopping.set()
        with suppress(ValueError):
            RUNNING_BROKERS.remove(self)
        if self._injector is not None and self._thread.is_alive():
            self._call(self._injector.end_stalls)
            for application in self._injector.applications:
                application.stop(timeout=1.0)
        while self._clients:
            close_test_client(self._clients.pop())
        if self._thread.is_alive():
            try:
                self._call(self.cluster.stop)
            finally:
                self._end()

    def _end(self) -> None:
        """End the reactor and its thread.
        Only then can its descriptors be closed, because `callFromThread` writes to one at its end."""
        self._reactor.callFromThread(self._reactor.stop)
        self._thread.join(CALL_TIMEOUT_S)
        if not self._thread.is_alive():
            close_reactor(self._reactor)

    def _call(
        self, function: Callable[[], Any], then: Callable[[], object] = lambda: None, timeout_s: float = 0
    ) -> Any:
        """Call `function` in the reactor's thread, and wait for its result.
        `then` is called there immediately afterwards."""
        if not self._thread.is_alive():
            raise ClusterFailed("the broker is not running")
        done = threading.Event()
        results: list[Any] = []
        failed: list[BaseException] = []

        def note(failure: Failure) -> None:
            failed.append(failure.value or ClusterFailed("no reason was given"))

        def begin() -> None:
            outcome: Deferred[Any] = self._lock.run(function)
            outcome.addCallbacks(results.append, note)
            outcome.addCallback(lambda _result: done.set())
            outcome.addCallback(lambda _result: then())

        self._reactor.callFromThread(begin)
        timeout_s = timeout_s or CALL_TIMEOUT_S
        if not done.wait(timeout_s + self._paused_s):
            raise ClusterFailed(f"the broker did not respond within {timeout_s:g} s")
        if failed:
            raise failed[0]
        return results[0]

    def __enter__(self) -> Broker:
        return self.start()

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, tb: TracebackType | None) -> None:
        self.stop()
        if kind is None:
            self.check_faults()


def _release_brokers() -> None:
    """In a forked child, release the brokers' sockets and locks, or no connection could close and no node restart.

    The descriptors stay open, because the objects that own them close them later.
    """
    for broker in cast(list[Broker], RUNNING_BROKERS):
        nodes = broker.cluster.nodes.values()
        transports = [connection.transport for node in nodes for connection in node.server.connections]
        sockets = [each.fileno() for each in (*broker._reactor.getReaders(), *transports)]
        with open(os.devnull) as null:
            for descriptor in (*sockets, *(node.data._lock._fd for node in nodes)):
                if descriptor >= 0:
                    os.dup2(null.fileno(), descriptor, inheritable=False)
    RUNNING_BROKERS.clear()
    FaultRun.current = None


os.register_at_fork(after_in_child=_release_brokers)
