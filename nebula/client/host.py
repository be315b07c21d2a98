"""The interface that `BaseClient` needs from threads, asyncio or Twisted: a running core, and a way to wait for it."""

import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Protocol

from nebula.client.core.client import Core
from nebula.client.core.consuming.consumer import Consumer
from nebula.client.core.jobs.policy import is_transient
from nebula.client.core.jobs.tracebacks import traceback_parts
from nebula.client.core.loop import Promise
from nebula.client.core.producing.batches import Outgoing, Published, Target
from nebula.client.core.producing.outputs import CollectedOutputs, LostOutputs, Output, error_of, unread_failures
from nebula.client.core.values import MAX_TIMEOUT_S
from nebula.client.exits import check_at_exit
from nebula.errors.client import ClientClosed, ClientError, NoSuchTopic, TransactionMisuse
from nebula.errors.words import printable_lines

if TYPE_CHECKING:
    from nebula.client.tracing import ClientTracer

log = logging.getLogger("nebula.client")
LOSS_REPORT_DELAY_S = 1.0
"""How long lost records are collected for one line of the log."""
READ_GRACE_S = 0.01
"""Seconds that the program's callbacks get to read a failure, before an attempt or a loop fails with it."""
FURTHER_OUTPUTS_S = 10.0
"""How long an attempt goes on taking outputs from its tasks after its handler has returned. A task may never end."""


def printable_traceback(text: str, error: BaseException | None) -> str:
    """Escape the control characters of an error's traceback, and mark the further lines of its messages.
    A job's error may quote its record, which must not forge a line of the log."""
    pending, seen = [error], set[int]()
    while pending:
        if (each := pending.pop()) is not None and id(each) not in seen:
            seen.add(id(each))
            pending += each.__cause__, each.__context__
            with suppress(Exception):  # the program's own `__str__` can raise anything
                for message in filter(None, (str(each), *getattr(each, "__notes__", ()))):
                    text = text.replace(message, message.replace("\n", "\n    | "))
    return printable_lines(text)


def _escape_traceback(record: logging.LogRecord) -> bool:
    """Make a logged traceback printable.
    Formatters use `exc_text` if it is set, and error trackers still get the exception."""
    if record.exc_info and not record.exc_text and (error := record.exc_info[1]) is not None:
        text = "".join(traceback_parts(error)).removesuffix("\n")
        if (escaped := printable_traceback(text, error)) != text.expandtabs():
            record.exc_text = escaped
    return True


log.addFilter(_escape_traceback)
type CoreCall[T] = Callable[[float], Coroutine[Any, Any, T]]
"""Starts a coroutine of the core with a deadline."""


def nothing(_result: Any) -> None:
    """Discard a result that no caller waits for. This is the default for results that need no cleanup."""


class FutureTarget(Target, Protocol):
    """Receives the outcome of one record, and settles a future or Deferred."""

    @property
    def future(self) -> Any: ...

    @property
    def output(self) -> Output: ...

    def refused(self, error: ClientError) -> None:
        """Fail a record that cannot be passed to the core. This is called in the caller's thread."""


class ClientHost(ABC):
    """Runs a core, and lets a program wait for it in its own way."""

    core: Core
    blocks = False
    """Whether waiting blocks the caller's thread, so that no coroutine of `BaseClient` is ever suspended."""
    has_tasks = False
    """Whether a handler can see the task that runs it, and so cancel it or leave state in it."""
    holds_back = True
    """Whether a caller that publishes faster than the cluster stores can be made to wait."""
    _has_warned_of_late_publish = False

    @property
    @abstractmethod
    def live(self) -> ClientHost:
        """The host for a call that begins now, in this process."""

    @abstractmethod
    def schedule(self, act: Callable[..., object], *args: Any) -> None:
        """Schedule `act` in the core, ahead of all later calls. :raises ClientClosed: the core has stopped."""

    @abstractmethod
    def ask[T](
        self, begin: Callable[[], Promise[T]], timeout_s: float, unwanted: Callable[[T], object]
    ) -> Awaitable[T]:
        """Call `begin` in the core, and wait for its promise, which settles within `timeout_s`. Cancelling the wait
        cancels the promise.

        :param unwanted: called in the core with a result that arrived just as the wait was cancelled.
        """

    @abstractmethod
    def target(self, topic: str) -> FutureTarget:
        """Create the `FutureTarget` for one record."""

    @abstractmethod
    def sleep(self, seconds: float) -> Awaitable[None]:
        """Wait for `seconds`."""

    @abstractmethod
    def wakeup(self) -> tuple[Callable[[], object], Callable[[], Awaitable[None]]]:
        """Return a function that wakes the caller, and one with which it waits for that. Each is called once.
        The core and other handlers may call the first, also before the wait begins or after it was cancelled."""

    @abstractmethod
    def shut(self, timeout: float | None) -> Awaitable[None]:
        """Let the core end as `Core.shut` does, and stop running it."""

    @abstractmethod
    def delay_exit(self) -> None:
        """Delay the termination of the process, from now on, until the core has shut down."""

    @abstractmethod
    def work[T](self, job: Callable[[], T]) -> Awaitable[T]:
        """Run a long computation without blocking other work."""

    @abstractmethod
    def start(self, task: Coroutine[Any, Any, None]) -> Callable[[], object]:
        """Run a coroutine beside the caller, as a thread or task.
        Returns a function that cancels it, where that is possible."""

    def run[T](
        self, begin: CoreCall[T], timeout: float | None, unwanted: Callable[[T], object] = nothing
    ) -> Awaitable[T]:
        """Run a coroutine in the core, and wait for its result."""
        core = self.core
        timeout_s = core.settings.timeout if timeout is None else timeout
        return self.ask(lambda: core.loop.spawn(begin(core.deadline(timeout_s))), timeout_s, unwanted)

    async def do(self, act: Callable[[], object]) -> None:
        """Run a non-blocking function in the core. Its exception is passed to the caller."""

        async def once(_deadline: float) -> None:
            act()

        await self.run(once, None)

    def published[T](self, begin: Callable[[float | None], Promise[T]], timeout: float | None) -> Awaitable[T]:
        """Wait for published records to be acknowledged. `begin` receives the core's timeout in seconds."""
        return self.ask(lambda: begin(timeout), MAX_TIMEOUT_S, nothing)

    def publish_one(self, topic: str, row: Outgoing, timeout: float | None) -> Awaitable[Published]:
        """Publish a record, and wait for its acknowledgement."""
        return self.published(partial(self.core.publisher.one, topic, row), timeout)

    def publish_later(self, topic: str, row: Outgoing, target: FutureTarget) -> None:
        """Hand a record to the core, ahead of all later calls. :raises ClientClosed: the core has stopped."""
        self.schedule(self.core.publisher.publish, topic, row, target)

    def refuse(self, target: FutureTarget, error: ClientError) -> None:
        """Fail a record that cannot be handed to the core. Its transaction fails too: the future may be ignored."""
        target.refused(error)
        with suppress(ClientClosed):
            self.schedule(self.core.producer.spoil, error)
        self.report_failure(target.output)

    def report_failure(self, output: Output) -> None:
        """Do what `note_failure` does, from the caller's thread."""
        try:
            self.schedule(self.note_failure, output)
        except ClientClosed:
            self.lost.add(output)
            self.check_lost_at_exit()
            self.log_lost()

    @cached_property
    def lost(self) -> LostOutputs:
        return LostOutputs(is_shared=not self.blocks)

    def note_failure(self, output: Output) -> None:
        """Keep a failed output for `flush`, `close` and the log. This is called in the core."""
        assert output.error is not None
        self.claim(output.error)
        if self.core.producer.transactions is not None and not isinstance(output.error, TransactionMisuse):
            output.mark_read()  # the end of the transaction reports it
        elif self.lost.add(output):
            self.core.loop.at(self.core.loop.now + LOSS_REPORT_DELAY_S, self.log_lost)
        if self.core.cluster.closed:
            self.check_lost_at_exit()

    def check_lost_at_exit(self) -> None:
        """Leave the unread failures to the exit status, because no `close` will raise them."""
        check_at_exit(self.lost)

    def log_lost(self) -> None:
        """Log how many records were not stored although the program may think so."""
        if (line := self.lost.take_log_line()) is not None:
            self.log_failure(*line)

    async def let_tasks_begin(self) -> None:
        """Let the tasks that the caller has started run until they first wait, so that their publishes count."""
        if self.has_tasks:
            await self.sleep(0)

    async def wait_for_outputs(self, outputs: Sequence[Output]) -> None:
        """Wait until these outputs, of any client, are stored or have failed."""
        for each in reversed(outputs):  # the others usually end before the last
            if each.is_pending:
                wake, wait = self.wakeup()
                each.notify(wake)
                await wait()
        if unread_failures(outputs):
            await self.sleep(READ_GRACE_S)

    async def confirm(self, collected: CollectedOutputs) -> None:
        """Wait for the outputs of an attempt, and for those that its tasks publish meanwhile.

        :raises ClientError: one has failed, and nobody has read that.
        """
        deadline = self.now() + FURTHER_OUTPUTS_S
        while outputs := collected.take():
            try:
                await self.wait_for_outputs(outputs)
                if failures := unread_failures(outputs):
                    raise error_of(failures)
            except BaseException:
                for each in outputs:  # the attempt fails, so they do not matter
                    each.mark_read()
                raise
            if collected and self.now() >= deadline:
                collected.clear()  # `flush` and `close` raise their failures
                self.warn_of_late_publish()

    def warn_of_late_publish(self) -> None:
        """Log, once for each client, that a publish does not hold back the record for which its task was started."""
        if not self._has_warned_of_late_publish:
            self._has_warned_of_late_publish = True
            self.core.cluster.environment.warn(
                "a task publishes after the record or job for which it was started has been finished, so a failure "
                "or a crash loses that output. Await the task before the handler returns or the loop goes on"
            )

    def room(self, timeout: float | None) -> Awaitable[None]:
        """Wait until the buffer has space, after all records that were handed to the core before."""
        return self.run(self.core.publisher.room_by, timeout)

    def must_wait_for_space(self) -> bool:
        """Whether a caller has to wait for buffer space before `publish_later`."""
        return False

    def now(self) -> float:
        """The time on the core's clock. Unlike `Loop.now`, it is current even after the process has stalled."""
        return time.monotonic()

    def tracer(self, group: str | None = None) -> ClientTracer | None:
        """The tracer for a client, or for its member of a group. None if tracing is off."""
        if self.core.settings.tracing is False:
            return None
        from nebula.client.tracing import ClientTracer

        return ClientTracer(self.core.cluster, group)

    def claim(self, error: BaseException) -> None:
        """Mark a client's error with the cluster that it concerns, before the program gets it."""
        if isinstance(error, ClientError):
            cluster = self.core.cluster
            addresses = frozenset(map(str, (*cluster.seeds, *cluster.metadata.nodes.values())))
            vars(error).setdefault("_cluster", (cluster.metadata.cluster_id, addresses))

    def is_own_outage(self, error: Exception) -> bool:
        """Whether an error means that this client's cluster is unavailable. A missing topic does not, and neither does
        the error of a client of another cluster. If either cluster ID is unknown, the addresses are compared.
        """
        if not is_transient(error) or isinstance(error, NoSuchTopic) or isinstance(error.__cause__, NoSuchTopic):
            return False
        if (origin := vars(error).get("_cluster")) is None:
            return True
        cluster_id, addresses = origin
        own = self.core.cluster
        if cluster_id and own.metadata.cluster_id:
            return bool(cluster_id == own.metadata.cluster_id)
        return not addresses.isdisjoint(map(str, (*own.seeds, *own.metadata.nodes.values())))

    def log_failure(self, text: str, error: BaseException) -> None:
        """Log an error of the program with its exception, which error trackers such as Sentry report."""
        log.error("%s", text, exc_info=error)

    async def result_of[T](self, future: Future[T]) -> T:
        """Wait for a future that another thread settles. A host that must not block overrides this."""
        return future.result()

    def ends_loop(self, consumer: Consumer) -> bool:
        """Whether a loop over this closed consumer ends normally, instead of raising an error."""
        return True
