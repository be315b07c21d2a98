"""The process of one worker node: its output, its startup stages, its watchdog and its exit."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from typing import Any

from attrs import define
from twisted.internet.defer import Deferred
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.protocol import ProcessProtocol
from twisted.logger import Logger

from nebula.broker.process.clock import Timer
from nebula.broker.process.supervisor import STOP_S, WATCHDOG_S
from nebula.model import NodeName
from nebula.supervisor.notices import CAUGHT_UP, NOTICES

MAX_LINE_BYTES = 1 << 16
"""The length at which an unterminated line is logged. A node's own messages have at most 8192 characters."""


class WorkerStage(Enum):
    """The startup stage that a worker node has reached."""

    STARTED = "started"
    """The worker node has its data directory, secret and ports."""
    READY = "ready"
    """The worker node is registered in the cluster and serves clients."""
    CAUGHT_UP = "caught up"
    """The worker node's replicas have caught up."""
    ENDED = "ended"


class _WorkerProtocol(ProcessProtocol):
    """Receives a process's output line by line, and its exit."""

    def __init__(
        self, write: Callable[[str], None], on_notification: Callable[[str], None], on_exit: Callable[[int], None]
    ) -> None:
        """`on_notification` receives the notifications for the supervisor, and `write` the log lines."""
        self._write = write
        self._on_notification = on_notification
        self._on_exit = on_exit
        self._partial_lines: dict[int, bytes] = {}

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        *lines, rest = (self._partial_lines.get(childFD, b"") + data).split(b"\n")
        if len(rest) > MAX_LINE_BYTES:
            lines, rest = [*lines, rest], b""
        self._partial_lines[childFD] = rest
        for line in lines:
            handle = self._on_notification if childFD == NOTICES else self._write
            handle(line.decode(errors="replace"))

    def processEnded(self, reason: Any) -> None:
        for rest in filter(None, self._partial_lines.values()):
            self._write(rest.decode(errors="replace"))
        code, signum = reason.value.exitCode, reason.value.signal
        self._on_exit(code if code is not None else -(signum or 0))


@define(eq=False, repr=False, slots=False)
class WorkerProcess:
    """The supervisor's handle on one worker node's process, which reports its stages and writes log lines.
    It can be restarted after it exits."""

    log = Logger()

    name: NodeName
    _command: Sequence[str]
    _environ: Mapping[str, str]
    _reactor: Any
    _write: Callable[[str], None]
    _on_exit: Callable[[int], None]
    """Called with the exit status of a process that exited unexpectedly; a signal's number is negative."""

    def __attrs_post_init__(self) -> None:
        self._process: Any = None
        self._stopping = False
        self._watchdog: Timer | None = None
        self._reached = set[WorkerStage]()
        self._waiting: list[tuple[WorkerStage, Deferred[None]]] = []

    def start(self) -> None:
        """Start the process, unless it runs."""
        if self._process is None:
            self._reached.clear()
            self._stopping = False
            self._process = self._reactor.spawnProcess(
                _WorkerProtocol(self._write, self._on_notification, self._handle_exit),
                self._command[0],
                self._command,
                self._environ,
                childFDs={0: "w", 1: "r", 2: "r", NOTICES: "r"},
            )

    def reached(self, stage: WorkerStage) -> bool:
        """Whether the current process has reached `stage`."""
        return stage in self._reached

    def wait(self, stage: WorkerStage) -> Deferred[None]:
        """Fire when the current process, or a later one, has reached `stage`."""
        done: Deferred[None] = Deferred()
        self._waiting.append((stage, done))
        self._notify_waiters()
        return done

    async def stop(self) -> None:
        """Stop the process with SIGTERM, and kill it if it does not exit in time."""
        self._stopping = True
        if self._process is None:
            return
        self._signal("TERM")
        kill_timer = self._reactor.callLater(STOP_S, self._kill, f"did not stop within {STOP_S} s")
        try:
            await self.wait(WorkerStage.ENDED)
        finally:
            if kill_timer.active():
                kill_timer.cancel()

    def _on_notification(self, state: str) -> None:
        """Handle a state notification from the worker node, in the format of sd_notify(3)."""
        self._restart_watchdog()
        self._reach(WorkerStage.STARTED)
        if state == "READY=1":
            self._reach(WorkerStage.READY)
        elif state == CAUGHT_UP:
            self._reach(WorkerStage.CAUGHT_UP)

    def _restart_watchdog(self) -> None:
        """Restart the worker node's watchdog timer."""
        if self._watchdog is not None and self._watchdog.active():
            self._watchdog.cancel()
        self._watchdog = self._reactor.callLater(WATCHDOG_S, self._kill, f"has been unresponsive for {WATCHDOG_S} s")

    def _kill(self, why: str) -> None:
        self.log.error("{name} {why}: killing it", name=self.name, why=why)
        self._signal("KILL")

    def _signal(self, name: str) -> None:
        if self._process is not None:
            with suppress(ProcessExitedAlready):
                self._process.signalProcess(name)

    def _reach(self, stage: WorkerStage) -> None:
        if stage not in self._reached:
            self._reached.add(stage)
            self._notify_waiters()

    def _notify_waiters(self) -> None:
        waiting, self._waiting = self._waiting, []
        for stage, done in waiting:
            if stage in self._reached:
                self._reactor.callLater(0, _fire, done)
            elif not done.called:  # not cancelled
                self._waiting.append((stage, done))

    def _handle_exit(self, code: int) -> None:
        if self._watchdog is not None and self._watchdog.active():
            self._watchdog.cancel()
        self._process = None
        self._reached.clear()
        self._reach(WorkerStage.ENDED)
        if not self._stopping:
            self._on_exit(code)


def _fire(done: Deferred[None]) -> None:
    if not done.called:
        done.callback(None)
