"""Installs a handler for the signals that terminate a process, and makes sure that it runs.

Python runs a handler in the main thread, between two instructions. If the signal arrives just before that thread
blocks, or during a long call of a C library, the handler waits as long as the thread does, which can be forever. The
signal alone would have ended the process. So a thread learns of each signal through `signal.set_wakeup_fd`, and
interrupts the main thread with SIGURG. If that has no effect, the thread calls the handler itself.

An event loop that uses the wakeup descriptor keeps it: the signal then wakes that loop.
"""

import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import FrameType

from nebula.platforms import POSIX

TERMINATING = [number for number in signal.Signals if number.name in ("SIGTERM", "SIGHUP")]
"""The signals that terminate a process unless it handles them."""
RESPONSE_S = 1.0
"""How long the main thread may take to run its signal handlers."""
PAUSE = 0
"""The byte that ends the watching thread. No signal has this number."""


def in_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


class TerminationHandler:
    """The handler of those terminating signals that the program neither handles nor ignores."""

    def __init__(self, handle: Callable[[int, FrameType | None], object]) -> None:
        self._handle = handle
        self._has_handler = False
        self.is_installed = False
        """Whether `install` has nothing more to do in this process."""
        self._sockets: tuple[socket.socket, socket.socket] | None = None
        """The reading and the writing end of the wakeup descriptor."""
        self._thread: threading.Thread | None = None
        self._has_responded = False
        self._masks: dict[int, Iterable[int]] = {}
        """The blocked signals of each thread that is forking, by its identifier."""
        if POSIX:
            os.register_at_fork(
                before=self._before_fork, after_in_parent=self._after_fork, after_in_child=self._after_fork_in_child
            )

    def install(self) -> None:
        """Install the handler. Python allows that only in the main thread; in others, this does nothing."""
        if self.is_installed or not in_main_thread():
            return
        self.is_installed = True
        with suppress(ValueError):  # this is not the main interpreter
            if not self._has_handler:
                self._has_handler = True
                for number in TERMINATING:
                    if signal.getsignal(number) is signal.SIG_DFL:
                        signal.signal(number, self._handle)
            if POSIX and any(map(self._handles, TERMINATING)):
                self._take_wakeup_descriptor()

    def _handles(self, number: int) -> bool:
        return signal.getsignal(number) is self._handle

    def _take_wakeup_descriptor(self) -> None:
        self._sockets = _reader, writer = socket.socketpair()
        writer.setblocking(False)
        if (other := signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)) != -1:
            signal.set_wakeup_fd(other)
            return self._close_sockets()
        if signal.getsignal(signal.SIGURG) is signal.SIG_DFL:
            signal.signal(signal.SIGURG, self._respond)
        self._start_thread()

    def _close_sockets(self) -> None:
        for each in self._sockets or ():
            each.close()
        self._sockets = None

    def _start_thread(self) -> None:
        if self._sockets is not None:
            reader = self._sockets[0]
            self._thread = threading.Thread(target=self._watch, args=(reader,), name="nebula-signals", daemon=True)
            self._thread.start()

    def _watch(self, reader: socket.socket) -> None:
        reader.setblocking(True)  # despite `socket.setdefaulttimeout`
        while (received := reader.recv(1)) and (number := received[0]) != PAUSE:
            # The signal may have gone to a handler of the program, which has put this one back since.
            # So the main thread is only interrupted, and not sent the same signal again.
            if self._handles(number) and not self._main_thread_responds() and self._handles(number):
                self._handle(number, None)

    def _main_thread_responds(self) -> bool:
        self._has_responded = signal.getsignal(signal.SIGURG) != self._respond  # with another handler, it is unknown
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGURG)
        time.sleep(RESPONSE_S)
        return self._has_responded

    def _respond(self, _number: int, _frame: FrameType | None) -> None:
        self._has_responded = True

    # Forks.

    def _before_fork(self) -> None:
        # Python forgets the signals that a new child gets, and the child would report them to its parent's thread.
        if self._has_handler:
            self._masks[threading.get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, TERMINATING)
        if self._sockets is not None and self._thread is not None and in_main_thread():
            self._sockets[1].send(bytes([PAUSE]))  # Python warns of a fork in a process with threads
            self._thread.join()
            self._thread = None

    def _after_fork(self) -> None:
        if (mask := self._masks.pop(threading.get_ident(), None)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        if self._thread is None and in_main_thread():
            self._start_thread()

    def _after_fork_in_child(self) -> None:
        """Leave the child without a wakeup descriptor until its next `install`, because a daemon closes all
        descriptors. A process of multiprocessing gets one at its start: its pool ends it with SIGTERM."""
        if self._sockets is not None and (other := signal.set_wakeup_fd(-1)) != self._sockets[1].fileno():
            signal.set_wakeup_fd(other)
        self._close_sockets()
        self.is_installed, self._thread = False, None
        if self._has_handler and (util := sys.modules.get("multiprocessing.util")) is not None:
            util.register_after_fork(self, TerminationHandler.install)
        self._after_fork()
