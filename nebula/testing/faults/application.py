"""`Application`: a process under test, which is started again after it has failed or a fault has killed it."""

import os
import signal
import subprocess
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from nebula.platforms import kill_at_end_of_file

if TYPE_CHECKING:
    from nebula.testing.faults.requests import ClientRequest


class StillRunning(AssertionError):
    """An application has not ended in time."""


class Application:
    """A command in a process group of its own. `Broker.start_application` creates one."""

    def __init__(
        self, command: Sequence[str], max_restarts: int, before_restart: Callable[[Application], object], **options: Any
    ) -> None:
        """`options` are those of `subprocess.Popen`."""
        self._command, self._options = command, options
        self._max_restarts, self._before_restart = max_restarts, before_restart
        self.restarts = 0
        """How often the process has been started again."""
        self.failures = 0
        """The number of times that the application has failed by itself. Each run of a test counts from 0."""
        self.is_stopping = False
        self._has_crashed = False
        self.requests: dict[str, ClientRequest] = {}
        """The latest request of each client in the process, by client ID."""
        self._connections: dict[object, bool] = {}
        self._lock = threading.Lock()
        """Keeps `stop` from missing a process that is being started."""
        self._spawn()
        self._supervisor = threading.Thread(target=self._supervise, name="nebula-application", daemon=True)
        self._supervisor.start()

    def _spawn(self) -> None:
        read_end, write_end = os.pipe()
        # If the test's process dies, the pipe closes, and Linux kills the application.
        self._lifeline = open(write_end, "wb")  # noqa: SIM115
        with open(read_end, "rb"):
            self._process = subprocess.Popen(
                self._command, start_new_session=True, pass_fds=[read_end], **self._options
            )
            kill_at_end_of_file(read_end, self._process.pid)

    def _supervise(self) -> None:
        while True:
            status = self._process.wait()
            self._kill()  # its children
            self._lifeline.close()
            with self._lock:
                self.failures += status != 0 and not (self._has_crashed or self.is_stopping)
                if status == 0 or self.is_stopping or self.failures > self._max_restarts:
                    return
                self._has_crashed = False
                self._before_restart(self)
                self.restarts += 1
                self._spawn()

    def crash(self) -> None:
        """Kill the process, and start it again."""
        self._has_crashed = True
        self._kill()

    def _kill(self, signal_number: int = signal.SIGKILL) -> None:
        """Send a signal to the process and its children."""
        with suppress(ProcessLookupError, PermissionError):  # macOS raises PermissionError for a group of zombies
            if not self._lifeline.closed:
                os.killpg(self._process.pid, signal_number)

    def wait(self, timeout: float = 60.0) -> int:
        """Wait until the application has ended for good, and return its exit status.

        :raises AssertionError: it is still running after `timeout` seconds.
        """
        self._supervisor.join(timeout)
        if self._supervisor.is_alive():
            raise StillRunning(f"the application has not ended within {timeout:g} s")
        return self._process.returncode

    def stop(self, timeout: float = 30.0) -> int:
        """Send SIGTERM and, after `timeout` seconds, SIGKILL. Return the exit status."""
        with self._lock:
            self.is_stopping = True
        self._kill(signal.SIGTERM)
        self._supervisor.join(timeout)
        self._kill()
        return self.wait()

    def has_connection(self, connection: Any) -> bool:
        """Whether the other end of a broker's connection is in the process group. This works only on Linux."""
        if connection not in self._connections and connection.open:
            ports = connection.transport.getPeer().port, connection.transport.getHost().port
            self._connections[connection] = not _socket_names(*ports).isdisjoint(_open_files(self._process.pid))
        return self._connections.get(connection, False)


def _socket_names(local_port: int, remote_port: int) -> set[str]:
    """The names that descriptors of the TCP socket between two ports have in /proc. See proc_net(5)."""
    tables = [path.read_text() for path in map(Path, ("/proc/net/tcp", "/proc/net/tcp6")) if path.exists()]
    rows = [line.split() for table in tables for line in table.splitlines() if f":{local_port:04X} " in line]
    remote_address_column, inode_column = 2, 9
    return {
        f"socket:[{row[inode_column]}]" for row in rows if row[remote_address_column].endswith(f":{remote_port:04X}")
    }


def _open_files(process_group: int) -> set[str]:
    names = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # processes end and descriptors close meanwhile
            for descriptor in (process / "fd").iterdir() if os.getpgid(int(process.name)) == process_group else ():
                with suppress(OSError):
                    names.add(os.readlink(descriptor))
    return names
