"""One call of a program's handler: its argument, the hook around it, its context, and the wait for its result."""

import inspect
import sys
from annotationlib import Format
from collections.abc import Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from contextvars import Context, copy_context
from dataclasses import is_dataclass
from types import FrameType, TracebackType, coroutine
from typing import Any

from nebula.client.core.jobs.job import FetchedJob
from nebula.client.core.jobs.policy import is_transient
from nebula.client.core.producing.outputs import AttemptScope
from nebula.client.core.records.building import Message
from nebula.client.core.values import invalid_argument
from nebula.client.host import ClientHost
from nebula.client.serialization.instances import check_target
from nebula.client.started_tasks import ATTEMPT_MARK, StartedTasks
from nebula.errors.client import ClientError, InvalidArgument, UndecodableRecord

PLAIN_HANDLER = "a function that takes a record and does not yield"
ASYNC_HANDLER = "a plain function; for `async def`, use nebula.client.aio.Client"
HOOK = "a function that takes a record and returns a context manager, such as one with @contextmanager"
AttemptHook = Callable[[Message], AbstractContextManager[Any, Any] | AbstractAsyncContextManager[Any, Any]]
"""Returns the context manager in which one attempt runs."""
DeadLetterHook = Callable[[Message, Exception], object]
"""Takes a record that has become a dead letter, and its last error."""


class HandlerSlot:
    """One thread or task of a worker."""

    scope: AttemptScope
    hook_context: Context | None = None
    """The context variables within `around_attempt`, when its latest attempt began or failed."""
    job: FetchedJob[Any] | None = None
    """The job of the handler's latest attempt, unless that has failed or was cancelled."""
    has_ended = False


class WorkerFault(BaseException):
    """The worker's configuration prevents it from handling any record, so the record must not become a dead letter.

    The underlying error is `__cause__`. This is a BaseException, so that a hook which suppresses its handler's
    exceptions does not catch it.
    """


class Handler:
    """A program's handler, with the decoding of its argument and the hook around each attempt."""

    def __init__(
        self,
        function: Any,
        into: Any,
        decode: Callable[[Message, Any], Awaitable[Any]],
        host: ClientHost,
        hook: Any,
        on_dead_letter: DeadLetterHook | None,
    ) -> None:
        """:raises InvalidArgument: the function cannot be a handler.
        Otherwise each record would fail, and become a dead letter."""
        if not callable(function) or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise invalid_argument("handler", function, PLAIN_HANDLER)
        if host.blocks and inspect.iscoroutinefunction(function):
            raise invalid_argument("handler", function, ASYNC_HANDLER)
        self._with_record = into is not None and not _accepts(function, 1)
        if not _accepts(function, 2 if self._with_record else 1):
            raise invalid_argument(
                "handler", function, f"a function of {'(record)' if into is None else '(value) or (value, record)'}"
            )
        if into is not None and not check_target(into):
            raise invalid_argument(
                "into", into, "a class, such as a dataclass or a pydantic model, or a union of classes"
            )
        if hook is not None and not (callable(hook) and _accepts(hook, 1)):
            raise invalid_argument("around_attempt", hook, HOOK)
        if on_dead_letter is not None and not _accepts(on_dead_letter, 2):
            raise invalid_argument("on_dead_letter", on_dead_letter, "a function of (record, error)")
        if host.blocks and inspect.iscoroutinefunction(on_dead_letter):
            raise invalid_argument("on_dead_letter", on_dead_letter, ASYNC_HANDLER)
        self._on_dead_letter = on_dead_letter
        self._function, self._into, self._decode, self._host, self._hook = function, into, decode, host, hook
        if into is None and (wanted := _value_class(function)):
            raise InvalidArgument(f"the handler takes {wanted}, but would get a record: pass into={wanted}")

    def call(self, record: Message, slot: HandlerSlot) -> Coroutine[Any, Any, None]:
        """Call the handler, within the hook, and wait for its end and for its outputs."""
        return self._call(record, slot) if self._hook is None else self._call_in_hook(record, slot)

    async def report_dead_letter(self, record: Message, error: Exception) -> None:
        """Call `on_dead_letter`, and wait for its end and for its outputs."""
        if self._on_dead_letter is not None:
            scope = AttemptScope()
            try:
                await self._finish(self._on_dead_letter(record, error))
                await self._host.let_tasks_begin()
                await self._host.confirm(scope.outputs)
            finally:
                scope.end()

    async def _call_in_hook(self, record: Message, slot: HandlerSlot) -> None:
        slot.hook_context = None
        manager = self._hook(record)
        if isinstance(manager, AbstractAsyncContextManager) and not self._host.blocks:
            async with manager:
                await self._call_keeping_context(record, slot)
        elif isinstance(manager, AbstractContextManager):
            with manager:
                await self._call_keeping_context(record, slot)
        else:
            if inspect.iscoroutine(manager):
                manager.close()
            raise WorkerFault from invalid_argument("around_attempt", self._hook, HOOK)
        if slot.scope.outputs:  # as from Django's `on_commit`
            await self._host.confirm(slot.scope.outputs)

    async def _call_keeping_context(self, record: Message, slot: HandlerSlot) -> None:
        """Call the handler, and save the hook's context variables for error trackers.

        A failure is logged only after the hook has ended, because the hook may suppress or replace it.
        """
        slot.hook_context = copy_context()
        try:
            await self._call(record, slot)
        except Exception:
            slot.hook_context = copy_context()
            raise

    async def _call(self, record: Message, slot: HandlerSlot) -> None:
        tasks = StartedTasks(ATTEMPT_MARK) if self._host.has_tasks else None
        try:
            if self._into is None:
                result = self._function(record)
            else:
                try:
                    value = await self._decode(record, self._into)
                except ClientError as error:
                    if isinstance(error, UndecodableRecord) or is_transient(error):
                        raise
                    raise WorkerFault from error
                result = self._function(value, record) if self._with_record else self._function(value)
            if result is not None:
                await self._finish(result)
        except BaseException as error:
            if isinstance(error, Exception) or is_cancellation(error) or _stops_worker(error):
                raise
            raise RuntimeError(f"the handler has raised {type(error).__name__}") from error  # such as Rust's panic
        finally:
            if has_tasks := tasks is not None and tasks.check():
                slot.scope.outputs.was_used = True  # their later publishes must not count for the next attempt
        if has_tasks:
            await self._host.let_tasks_begin()
        if slot.scope.outputs:
            await self._host.confirm(slot.scope.outputs)

    async def _finish(self, result: Any) -> None:
        """Wait for all the work that a handler's result stands for. :raises Exception: some of it has failed."""
        # A coroutine can return a future in turn.
        # Some objects, such as rows of an ORM, return themselves when they are awaited.
        while result is not None and (outcome := await self._outcome(result)) is not result:
            result = outcome
        # Twisted's code reports an error by returning a Failure. The other two clients do not import Twisted.
        if (twisted := sys.modules.get("twisted.python.failure")) and isinstance(result, twisted.Failure):
            result.raiseException()
        for each in result if isinstance(result, list | tuple | set) else ():
            if hasattr(each, "add_done_callback") or hasattr(each, "addBoth"):
                await self._finish(each)

    async def _outcome(self, result: Any) -> Any:
        """Wait for a result that stands for unfinished work, and return its value.
        Any other result is returned as it is."""
        if inspect.isgenerator(result) or inspect.isasyncgen(result):  # a decorator has hidden that the handler yields
            raise WorkerFault from invalid_argument("handler", self._function, PLAIN_HANDLER)
        if not isinstance(result, Future) and not hasattr(result, "__await__"):
            return result
        if self._host.blocks and not isinstance(result, Future):
            getattr(result, "close", lambda: None)()
            raise WorkerFault from invalid_argument("handler", self._function, ASYNC_HANDLER)
        if hasattr(result, "addBoth"):  # a Deferred gives its result only to the first of the records that share it
            if (outcome := vars(result).get("_nebula_outcome")) is None:
                outcome = result._nebula_outcome = []
                result.addBoth(outcome.append)
            await result
            return outcome[0]
        return await (self._host.result_of(result) if isinstance(result, Future) else result)


def _value_class(function: Callable[..., Any]) -> str:
    """The name of the dataclass or pydantic model that annotates a function's first parameter; empty if none does."""
    with suppress(Exception):  # evaluating an annotation can raise anything
        first, *_others = inspect.signature(function, eval_str=True, follow_wrapped=False).parameters.values()
        cls = first.annotation
        if (is_dataclass(cls) or hasattr(cls, "model_validate")) and not issubclass(Message, cls):
            return str(cls.__name__)
    return ""


def _accepts(function: Callable[..., Any], arguments: int) -> bool:
    try:
        inspect.signature(function, annotation_format=Format.FORWARDREF).bind(*[None] * arguments)
    except TypeError:
        return False
    except ValueError:  # a built-in function without a signature
        pass
    return True


@coroutine
def in_new_context(steps: Coroutine[Any, Any, None]) -> Generator[Any, Any, bool]:
    """Await a coroutine in a copy of the current context, so that the context variables that it sets end with it.
    A task of its own would do that too, but takes an iteration of the event loop for each record.

    Returns whether the coroutine was suspended.
    """
    run = copy_context().run
    awaited = run(next, steps.__await__(), steps)  # most end without waiting, and this raises no StopIteration
    resume: Callable[[Any], Any]
    while awaited is not steps:
        try:
            resume, value = steps.send, (yield awaited)
        except GeneratorExit:
            run(steps.close)
            raise
        except BaseException as error:
            resume, value = steps.throw, error
        try:
            awaited = run(resume, value)
        except StopIteration:
            return True
    return False


def _stops_worker(error: BaseException) -> bool:
    """Whether an error that is no `Exception` asks for the end of the worker, and not only of its attempt."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(_stops_worker, error.exceptions))
    return isinstance(error, SystemExit | KeyboardInterrupt | GeneratorExit | WorkerFault)


def is_cancellation(error: BaseException) -> bool:
    """Whether an error is asyncio's `CancelledError`, which is no `Exception`. The other clients do not import it."""
    return (asyncio := sys.modules.get("asyncio")) is not None and isinstance(error, asyncio.CancelledError)


def traceback_of(call: Any, thread: int | None) -> TracebackType | None:
    """The traceback of where a coroutine is suspended or, if `thread` is given, where it blocks that thread."""
    frames: list[FrameType] = []
    if thread is None:
        while (frame := getattr(call, "cr_frame", None)) is not None:
            frames.insert(0, frame)
            call = call.cr_await
    else:
        frame, outermost = sys._current_frames().get(thread), call.cr_frame
        while frame is not None and outermost not in frames[-1:]:
            frames.append(frame)
            frame = frame.f_back
    traceback = None
    for frame in frames:
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno or 0)
    return traceback
