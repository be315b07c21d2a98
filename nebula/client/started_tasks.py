"""Finds out whether a handler or a loop's body may have started an asyncio task.

A new task runs only when its creator waits. If the creator finished its record first, the task's publishes would not
count for that record. Waiting after each record would be slow, and so would `asyncio.all_tasks`. But a task copies its
creator's context variables. So the creator puts an object into one, replaces it later, and checks that it is gone.
"""

from collections.abc import Callable
from contextvars import ContextVar
from weakref import ref


class ContextMark:
    """The value of a context variable during one record."""

    is_finished = False
    """Whether the loop has finished the record. Only the tasks that it has left behind still have this mark."""


LOOP_MARK = ContextVar[ContextMark]("nebula_loop_mark")
ATTEMPT_MARK = ContextVar[ContextMark]("nebula_attempt_mark")


class StartedTasks:
    """Watches the caller's context, from its creation on."""

    __slots__ = ("_former", "_mark", "_variable")

    def __init__(self, variable: ContextVar[ContextMark]) -> None:
        self._variable = variable
        variable.set(mark := ContextMark())
        self._mark: Callable[[], ContextMark | None] = ref(mark)
        self._former: Callable[[], ContextMark | None] = self._mark

    def check(self) -> bool:
        """Whether a task may have been started since the last check."""
        former, mark = self._mark, ContextMark()
        self._former, self._mark = former, ref(mark)
        # An inner loop or block may have replaced the mark. Until the token is dropped, it keeps the old value alive.
        return self._variable.set(mark).old_value is not former() or former() is not None

    def leave_behind(self) -> None:
        """Note that the record of the tasks that the last `check` has found is finished."""
        if (mark := self._former()) is not None:
            mark.is_finished = True
