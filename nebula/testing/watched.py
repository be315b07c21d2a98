"""`WatchedCluster`: a cluster of processes for benchmarks and load tests, which fail if a node ends by itself."""

import signal
from typing import Any

from nebula.platforms import SIGKILL
from nebula.testing.processes import ClusterFailed, ProcessCluster


class NodeEnded(ClusterFailed):
    """A node's process has exited without a request to stop."""


class WatchedCluster(ProcessCluster):
    """Raises `NodeEnded` when it is closed, unless all nodes that ended were asked to by `kill`,
    `stop` or `send_signal`."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._expected: dict[str, set[int]] = {}
        """The exit statuses that the signals sent to each node's current process explain."""

    def send_signal(self, name: str, how: int) -> None:
        """Send a node a signal, and do not wait."""
        process = self.processes[name]
        if process.poll() is None:
            if how in (SIGKILL, signal.SIGTERM, signal.SIGINT):
                self._expected.setdefault(name, set()).update((0, -how))
            process.send_signal(how)

    def kill(self, name: str, how: int = SIGKILL) -> int:
        self.send_signal(name, how)
        return super().kill(name, 0)

    def spawn(self, name: str) -> None:
        """:raises NodeEnded: a node has ended by itself, which its restart would hide."""
        self.check()
        self._expected.pop(name, None)
        super().spawn(name)

    def check(self) -> None:
        """:raises NodeEnded: a node has ended by itself. The text has the end of its log."""
        for name, process in list(self.processes.items()):
            status = process.poll()
            if status is not None and status not in self._expected.get(name, ()):
                raise NodeEnded(f"{name} ended unexpectedly with status {status}:\n{self.log(name)[-2000:]}")

    def close(self, judge: bool = True) -> None:
        """:raises NodeEnded: also if `judge` is false, because it explains the error that is being handled."""
        try:
            self.check()
        except NodeEnded:
            judge = False
            raise
        finally:
            for name in self.processes:
                self.send_signal(name, SIGKILL)
            super().close(judge)
