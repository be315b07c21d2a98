"""Formats the tracebacks of failed jobs.

Python reads and parses the source of each frame that it formats, which takes longer than all other work for a dead
letter. Jobs fail at the same few places, so the text of each stack is kept.
"""

from traceback import StackSummary, TracebackException, extract_tb
from types import TracebackType
from typing import Any

MAX_STACKS = 100
"""The number of stacks whose text is kept."""


class FormattedStack(StackSummary):
    """A stack that is formatted only once."""

    def __init__(self, traceback: TracebackType | None) -> None:
        super().__init__(extract_tb(traceback))
        self._parts = super().format()

    def format(self, **_options: Any) -> list[str]:
        return self._parts


_stacks: dict[tuple[Any, ...], FormattedStack] = {}


def traceback_parts(error: BaseException) -> list[str]:
    """The parts of an error's traceback, as `traceback.format_exception` returns them."""
    whole = TracebackException.from_exception(error, limit=0, compact=True)
    pending: list[tuple[TracebackException | None, Any]] = [(whole, error)]
    while pending:
        summary, each = pending.pop()
        if summary is not None:
            summary.stack = _stack_of(each.__traceback__)
            pending += (summary.__cause__, each.__cause__), (summary.__context__, each.__context__)
            pending += zip(summary.exceptions, each.exceptions, strict=True) if summary.exceptions else ()
    return list(whole.format())


def _stack_of(traceback: TracebackType | None) -> FormattedStack:
    places, entry = [], traceback
    while entry is not None:
        code = entry.tb_frame.f_code
        places.append((code.co_filename, code.co_name, entry.tb_lineno, entry.tb_lasti))
        entry = entry.tb_next
    if (stack := _stacks.get(key := tuple(places))) is None:
        if len(_stacks) >= MAX_STACKS:
            _stacks.clear()
        stack = _stacks[key] = FormattedStack(traceback)
    return stack
