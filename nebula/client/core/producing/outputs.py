"""Outputs: published records whose results the program gets as futures or Deferreds, and so may never look at.

Rules:

1. An attempt, and the record of a loop, is finished only when its outputs are stored. Each collects them through the
   context variable `SCOPE`, whichever client has published them.
2. A failure that the program has *read* is the program's business. It reads one by asking the future for its result or
   its exception. Adding a callback is not enough.
3. Every other failure is raised: by the attempt or loop that has collected it, by `flush`, or by `close`.
   It is also logged, and makes the exit status 1 if the program calls neither.
4. A thread's `flush` raises no failure of another thread. The tasks of an event loop share their failures, but one
   task's `flush` hides none from the task that has published the record.

The program's threads and signal handlers use these objects without a lock, so each change is one atomic operation.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from typing import Protocol

from nebula.errors.words import format_count

MIN_PRUNED = 1000
"""The number of collected outputs from which the stored ones are dropped."""
MAX_FAILURES = 10_000
"""The unread failures that a client keeps, at about 1 kB each. Further ones are only logged."""


class Output(Protocol):
    """A published record, or the records of one call of `publish_many`."""

    scope: OutputScope | None
    error: BaseException | None
    """Why the record is not stored. It is set before `is_pending` becomes false."""
    was_raised: bool
    """Whether the `flush` of another scope has raised the error."""

    @property
    def is_pending(self) -> bool: ...

    @property
    def is_read(self) -> bool:
        """Whether the program knows of the error, or need not."""

    def mark_read(self) -> None: ...

    def notify(self, wake: Callable[[], object]) -> None:
        """Call `wake` once, in any thread, when the output is not pending."""


class NotifyingOutput:
    """The part of an `Output` that does not depend on the kind of its future."""

    scope: OutputScope | None = None
    error: BaseException | None = None
    was_raised = False
    is_pending = True
    _waiters: list[Callable[[], object]] | None = None

    def notify(self, wake: Callable[[], object]) -> None:
        self._waiter_list().append(wake)
        if not self.is_pending:
            self.end()

    def _waiter_list(self) -> list[Callable[[], object]]:
        """Create `_waiters` at its first use, atomically."""
        return self.__dict__.setdefault("_waiters", [])  # type: ignore[no-any-return]

    def end(self) -> None:
        self.is_pending = False
        while self._waiters:
            with suppress(IndexError):  # another thread has taken the last one
                self._waiters.pop()()


def is_stored(output: Output) -> bool:
    """Whether an output has ended without an error. That includes one which the program has withdrawn."""
    return not output.is_pending and output.error is None


def unread_failures(outputs: Iterable[Output]) -> list[Output]:
    return [each for each in outputs if each.error is not None and not each.is_read]


def error_of(failures: list[Output]) -> BaseException:
    """The error to raise for some failed outputs."""
    error = failures[0].error
    assert error is not None
    error.__notes__ = [f"{format_count(len(failures), 'earlier publish call')} failed without a check of the result."]
    return error


class CollectedOutputs(deque[Output]):
    """The outputs of an attempt, or of a loop's current record or batch."""

    is_open = True
    was_used = False
    _prune_at = MIN_PRUNED

    def add(self, output: Output) -> None:
        if self.is_open:
            self.was_used = True
            self.append(output)
            if len(self) > self._prune_at:
                self._prune()

    def _prune(self) -> None:
        """Bound the memory of a long attempt, and of a loop that the program has left but not closed."""
        outputs = self.take()
        pending = [each for each in outputs if each.is_pending]
        failed = [each for each in outputs if each.error is not None]
        self.extend((*sorted(failed, key=lambda each: each.is_read)[:MAX_FAILURES], *pending))
        self._prune_at = 2 * len(self) + MIN_PRUNED

    def take(self) -> list[Output]:
        """Remove the outputs. Those that other threads add meanwhile stay."""
        return [self.popleft() for _ in range(len(self))]

    def close(self) -> None:
        """Collect no more, and leave the failures to `flush` and `close`."""
        self.is_open = False
        self.clear()

    def dismiss(self) -> None:
        """Close after an attempt that has failed anyway, so that its outputs do not matter."""
        for each in self.take():
            each.mark_read()
        self.close()


class OutputScope:
    """A thread or task, or an attempt or some loops within it."""

    __slots__ = ("collectors", "has_ended", "publisher")

    def __init__(self, *collectors: CollectedOutputs, within: OutputScope | None = None) -> None:
        self.collectors = collectors
        self.has_ended = False
        """Whether this is an attempt that is over. Only the tasks that it has left behind are still in its scope."""
        self.publisher: object = object() if within is None else within.publisher
        """Identifies the thread or task."""

    @property
    def is_collected(self) -> bool:
        return any(each.is_open for each in self.collectors)


SCOPE: ContextVar[OutputScope] = ContextVar("nebula_output_scope")


def register(output: Output) -> None:
    """Attribute an output to the caller's scope."""
    if (scope := SCOPE.get(None)) is None:
        SCOPE.set(scope := OutputScope())
    output.scope = scope
    for each in scope.collectors:
        each.add(output)


def collect_for_loop(outputs: CollectedOutputs) -> None:
    """Add the caller's outputs to a loop's from now on, and still to those of its attempt and its other loops."""
    collectors = () if (scope := SCOPE.get(None)) is None else scope.collectors
    if outputs.is_open and not any(each is outputs for each in collectors):
        SCOPE.set(OutputScope(*(each for each in collectors if each.is_open), outputs, within=scope))


class AttemptScope:
    """Collects the caller's outputs for an attempt, and for nothing else, until `end`."""

    def __init__(self) -> None:
        self.outputs = CollectedOutputs()
        self._scope = OutputScope(self.outputs, within=SCOPE.get(None))
        self._token = SCOPE.set(self._scope)

    def end(self) -> None:
        self._scope.has_ended = True
        self.outputs.dismiss()
        with suppress(ValueError):  # the garbage collector closes an abandoned coroutine in another context
            SCOPE.reset(self._token)


class LostOutputs:
    """The failed outputs of one client. Only its core adds and removes them."""

    def __init__(self, is_shared: bool = True) -> None:
        """`is_shared`: the callers are the tasks of an event loop, and not threads."""
        self._is_shared = is_shared
        self._failures: deque[Output] = deque()
        self._unlogged: list[Output] = []
        self._uncounted = 0
        """The failures since the last log line for which there was no space."""

    def add(self, output: Output) -> bool:
        """Return whether this is the first failure since the last log line."""
        is_first = not self._unlogged
        if len(self._failures) >= MAX_FAILURES and (self._failures[0].is_read or self._failures[0].was_raised):
            self._failures.popleft()
        if len(self._failures) < MAX_FAILURES:
            self._failures.append(output)
        if len(self._unlogged) < MAX_FAILURES:
            self._unlogged.append(output)
        else:
            self._uncounted += 1
        return is_first

    def unread(self) -> list[Output]:
        """The failures that the program does not know of. May be called in any thread."""
        return [each for each in unread_failures(self._failures.copy()) if not each.was_raised]

    def prune(self) -> None:
        if self._failures:
            self._failures = deque(unread_failures(self._failures))

    def take_log_line(self) -> tuple[str, BaseException] | None:
        """Describe the failures since the last line that are still unread."""
        unread, self._unlogged = [each for each in unread_failures(self._unlogged) if not each.was_raised], []
        count, self._uncounted = len(unread) + self._uncounted, 0
        self.prune()
        if not unread or (error := unread[-1].error) is None:
            return None
        return f"{format_count(count, 'record')} not stored, and the result has not been checked. {error}", error

    def check(self, is_closing: bool = False) -> None:
        """Raise the first unread failure that concerns the caller. May be called in any thread."""
        if not self._failures:
            return
        scope, failures = SCOPE.get(None), []
        for each in unread_failures(self._failures.copy()):
            if each.scope is scope:
                each.mark_read()
            elif each.was_raised or not (is_closing or self._concerns(scope, each.scope)):
                continue
            each.was_raised = True
            failures.append(each)
        if failures:
            raise error_of(failures)

    def _concerns(self, caller: OutputScope | None, origin: OutputScope | None) -> bool:
        """Whether the caller's `flush` raises a failure of another scope."""
        if origin is not None and origin.is_collected:
            return False
        return self._is_shared or (caller is not None and origin is not None and caller.publisher is origin.publisher)
