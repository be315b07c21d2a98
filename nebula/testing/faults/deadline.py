"""Ends a run of a test in this process when its time is up."""

import faulthandler
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

import pytest

from nebula.platforms import POSIX
from nebula.testing.faults.runs import FaultRun, calls_of

REPEAT_S = 5.0
"""How often a late run is interrupted again. Its `finally` blocks and fixtures may wait for the same thing."""
GRACE_S = 60.0
"""How long after the deadline the process exits if the run cannot be interrupted.

Python handles no signal while it is in most C functions.
"""
STDERR_FILENO = 2
EXIT_S = 15.0
"""How long the interpreter may take to exit after a failed run."""


@contextmanager
def run_deadline(
    run: FaultRun, name: str, show_output: Callable[[], object], is_debugged: Callable[[], bool]
) -> Iterator[None]:
    """Interrupt the block at the run's deadline, unless a debugger holds it. `show_output` ends pytest's capturing."""

    def interrupt(_number: int, frame: FrameType | None) -> None:
        __tracebackhide__ = True
        # pytest reports an exception as a failure only during a phase of the test.
        if not is_debugged() and any(each.f_code.co_name == "from_call" for each, _line in traceback.walk_stack(frame)):
            run.has_hung = True
            pytest.fail(run.timeout_text)

    def end_process() -> None:
        if is_debugged():
            return
        show_output()
        faults = calls_of([*run.required, *run.drawn]) or "none"
        print(f"\nnebula: {name} hangs, and cannot be interrupted. Its faults: {faults}", file=sys.stderr, flush=True)
        faulthandler.dump_traceback(STDERR_FILENO)
        os._exit(pytest.ExitCode.TESTS_FAILED)

    watchdog = threading.Timer(run.deadline_s + GRACE_S, end_process)
    watchdog.daemon = True
    watchdog.start()
    is_main = POSIX and threading.current_thread() is threading.main_thread()
    if is_main:
        previous = signal.signal(signal.SIGALRM, interrupt)
        signal.setitimer(signal.ITIMER_REAL, run.deadline_s, REPEAT_S)
    try:
        yield
    finally:
        watchdog.cancel()
        if is_main:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, previous or signal.SIG_DFL)


def limit_exit(status: int) -> None:
    """Keep the threads and processes that failed runs have left behind from blocking the interpreter's exit."""

    def exit_late() -> None:
        threading.main_thread().join()  # returns when the interpreter begins to wait for the other threads
        time.sleep(EXIT_S)
        sys.stdout.flush()
        os._exit(status)

    threading.Thread(target=exit_late, daemon=True).start()
