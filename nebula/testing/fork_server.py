"""Starts nodes as forks of a process that has imported the server already.
That saves most of what a start costs: the imports.

A program with threads must not fork. So the server of forks is a process of its own, with one thread, which follows its
owner's commands. When the owner ends, however it ends, its nodes end too.
"""

import atexit
import gc
import json
import math
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from pkgutil import resolve_name
from threading import Lock
from typing import Any

from nebula.platforms import HAS_PIDFD

NODE_MODULES = (
    "twisted.scripts.twistd", "nebula.tap", "nebula.broker.node", "nebula.broker.process.epoll",
    "nebula.broker.process.logs", "nebula.broker.process.supervisor", "nebula.cli.first_start",
    "nebula.broker.http.server",
)  # fmt: skip
"""The modules that a node imports, some of them only during startup."""
READ_AT_IMPORT = ("NEBULA_NATIVE", "PYTHONPATH")
"""Environment variables that are read at import time, so that a fork cannot change them."""
POLL_S = 0.01
"""The interval at which a process without a pidfd is polled."""
FunctionCalls = Sequence[tuple[str, Any]]
"""Functions by their full names ("package.module:function"), each with its argument, which must be valid JSON."""


class ForkedProcess:
    """A child of the fork server, with a part of the interface of `subprocess.Popen`."""

    def __init__(self, server: ForkServer, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._server = server
        self._lock = Lock()
        """The server reports an exit only once, because the system may then reuse the process ID."""
        self._handle = os.pidfd_open(pid) if HAS_PIDFD else None
        """A pidfd, which refers to this process even if its ID is reused."""

    def poll(self) -> int | None:
        """The exit code, or None while it runs."""
        with self._lock:
            if self.returncode is None:
                self.returncode = self._server.exit_code(self.pid)
            return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """The exit code, once it has ended. :raises TimeoutExpired: it runs longer than `timeout`."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        poller = select.poll()
        if self._handle is not None:
            poller.register(self._handle, select.POLLIN)
        while (code := self.poll()) is None:
            if (left_s := deadline - time.monotonic()) <= 0:
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0)
            poller.poll(1000 * min(left_s, POLL_S if self._handle is None else 60))
        return code

    def send_signal(self, sig: int) -> None:
        """Send a signal, unless the process has ended."""
        if self.poll() is not None:
            return
        if self._handle is not None:
            signal.pidfd_send_signal(self._handle, sig)
            return
        with self._lock:  # the number stays reserved until `poll` has reaped the process
            if self.returncode is None:
                os.kill(self.pid, sig)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def __del__(self) -> None:
        if self._handle is not None:
            os.close(self._handle)


class ForkServer:
    """The owner's handle on the process from which nodes are forked."""

    def __init__(self, connection: socket.socket, wait: Callable[[], object]) -> None:
        """`wait` returns when the process has ended."""
        self.owner = os.getpid()
        self._connection, self._wait = connection, wait
        self._lines = connection.makefile("rw")
        self._lock = Lock()

    def start(self, calls: FunctionCalls, environ: Mapping[str, str], directory: str, log: str) -> ForkedProcess:
        """Start a process that makes these calls, and then ends. `log` is the file for what it prints."""
        order = {"calls": [*calls], "environ": dict(environ), "directory": directory, "log": log}
        return ForkedProcess(self, self._request(order))

    def exit_code(self, pid: int) -> int | None:
        """Poll for a process's exit code; None while it runs."""
        return self._request(pid)

    def close(self) -> None:
        """Stop the fork server and all its children."""
        if self.owner == os.getpid():
            self._connection.shutdown(socket.SHUT_RDWR)
            self._wait()

    def _request(self, request: Any) -> Any:
        with self._lock:
            self._lines.write(json.dumps(request) + "\n")
            self._lines.flush()
            return json.loads(self._lines.readline())


_current_server: ForkServer | None = None
_lock = Lock()
usual = False
"""Whether this process's clusters fork their nodes by default. Nebula's own tests set it."""


def prepare() -> None:
    """Import all that a node needs, but for the reactor, which must not be shared."""
    from twisted.application.service import IServiceMaker
    from twisted.plugin import getPlugins

    from nebula import wire

    for module in NODE_MODULES:
        import_module(module)
    list(getPlugins(IServiceMaker))  # twistd imports them all to find one
    wire.prepare()
    if "twisted.internet.reactor" in sys.modules:
        raise RuntimeError("nodes cannot be forked from this process, because it has a reactor")
    gc.freeze()  # so that the forks continue sharing this memory


def fork_server() -> ForkServer:
    """Return this process's fork server, which is started on first use. This process may have threads."""
    global _current_server
    with _lock:
        if _current_server is None or _current_server.owner != os.getpid():
            _current_server = _start_server(prepare, {})
        return _current_server


def preload(library: str, prepare: Callable[[], object]) -> None:
    """Give this process a fork server that has preloaded a shared library, and has called `prepare`."""
    global _current_server
    _current_server = _start_server(prepare, {"LD_PRELOAD": library})
    atexit.register(_current_server.close)


def _start_server(prepare: Callable[[], object], variables: Mapping[str, str]) -> ForkServer:
    ours, theirs = socket.socketpair()
    with theirs:
        command = [sys.executable, "-m", __name__, str(theirs.fileno()), f"{prepare.__module__}:{prepare.__name__}"]
        # It finds whatever this process can import.
        environ = {**os.environ, **variables, "PYTHONPATH": os.pathsep.join(sys.path)}
        process = subprocess.Popen(command, pass_fds=[theirs.fileno()], start_new_session=True, env=environ)
    return ForkServer(ours, process.wait)


def fork_from_here(prepare: Callable[[], object] = prepare) -> None:
    """Make this process's fork server a fork of itself. This process has no threads yet.
    `prepare` is called in the fork."""
    global _current_server
    ours, theirs = socket.socketpair()
    pid = os.fork()
    if not pid:
        ours.close()
        os.setsid()
        try:
            prepare()
            _serve(theirs)
        finally:
            os._exit(0)
    theirs.close()
    _current_server = ForkServer(ours, partial(os.waitpid, pid, 0))
    atexit.register(_current_server.close)  # so that this process's resource usage includes its nodes'


def _serve(connection: socket.socket) -> None:
    """Serve the owner's requests until it closes the connection.
    A dict describes a process to start, and a number one to check."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    running: set[int] = set()
    with connection.makefile("rw") as lines:
        for line in iter(lines.readline, ""):
            request = json.loads(line)
            response: int | None
            if isinstance(request, dict):
                response = os.fork()
                if not response:
                    _run_child(**request)
                running.add(response)
            else:
                ended, status = os.waitpid(request, os.WNOHANG)
                response = os.waitstatus_to_exitcode(status) if ended else None
                running.discard(ended)
            lines.write(f"{json.dumps(response)}\n")
            lines.flush()
    for pid in running:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def twistd(arguments: list[str]) -> None:
    """Run `twistd`: the call that makes a process a node."""
    sys.argv = ["twistd", *arguments]
    from twisted.scripts.twistd import run

    run()


def _run_child(calls: FunctionCalls, environ: dict[str, str], directory: str, log: str) -> None:
    """Set up this fork's environment, make the calls, and exit."""
    code = 1
    try:
        os.setsid()
        signal.signal(signal.SIGINT, signal.default_int_handler)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        output = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        for number in (1, 2):
            os.dup2(output, number)
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        os.chdir(directory)
        os.environ.clear()
        os.environ.update(environ)
        for name, argument in calls:
            resolve_name(name)(argument)
        code = 0
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


if __name__ == "__main__":
    resolve_name(sys.argv[2])()
    _serve(socket.socket(fileno=int(sys.argv[1])))
