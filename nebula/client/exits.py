"""The last step of a process that exits, and its exit status if it has lost records."""

import atexit
import gc
import io
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

from nebula.client.core.producing.outputs import LostOutputs

log = logging.getLogger("nebula.client")
MAX_CLIENTS = 100
"""The clients whose failures are kept until the exit. One unread failure decides the status."""
_losses: list[tuple[int, LostOutputs]] = []
"""The failed outputs that no `close` will raise, each with the ID of the process that has published them."""


class LastExitHandler:
    """Calls a function after all handlers of `atexit`, in whatever order they were registered.

    `atexit` releases its handlers when it has called the last one, so the function is called by the destructor. A child
    of multiprocessing releases them at its start too, without calling them. Then a new handler takes this one's place.
    """

    def __init__(self, function: Callable[[], object]) -> None:
        self._function, self._process = function, os.getpid()
        self._was_called = False
        atexit.register(self)

    def __call__(self) -> None:
        self._was_called = True

    def __del__(self) -> None:
        # A handler that is registered during the exit is not called.
        if self._was_called or self._process == os.getpid():
            self._function()
        else:
            LastExitHandler(self._function)


def check_at_exit(lost: LostOutputs) -> None:
    """Let the process fail if these outputs have an unread failure when it ends."""
    if (entry := (os.getpid(), lost)) not in _losses:
        if len(_losses) >= MAX_CLIENTS:
            _losses[:] = [(process, each) for process, each in _losses if process == entry[0] and each.unread()]
        if len(_losses) < MAX_CLIENTS:
            _losses.append(entry)


def forget_losses() -> None:
    """Leave the exit status to a program that has reported its failure."""
    _losses.clear()


def report_losses() -> bool:
    """Return whether this process has lost a record without the program's knowledge, and log that."""
    failures = [output for process, lost in _losses if process == os.getpid() for output in lost.unread()]
    if failures:
        log.error("the exit status is 1, because a published record was not stored. %s", failures[0].error)
    return bool(failures)


def exit_with_failure() -> NoReturn:
    """End the process with status 1, which an exit handler can do only with `os._exit`.
    That skips the destructors, so the files that the program has left open are flushed first."""
    try:
        gc.unfreeze()
        for each in gc.get_objects():
            if issubclass(type(each), io.TextIOWrapper | io.BufferedWriter | io.BufferedRandom):
                with suppress(OSError, ValueError):  # it is closed
                    each.flush()
    finally:
        os._exit(1)
