"""The supervisor of a machine's worker nodes. It only starts, monitors and stops them.

At a machine's first start, the first worker node starts alone, because it may found a cluster and create its secret.
The others join through it.

A worker node that exits is restarted, with growing backoff if it exits again before it is ready.
If a worker node refuses its first start, the machine stops: retrying would not fix a setting.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from typing import Any

from attrs import define
from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.protocol import ProcessProtocol
from twisted.logger import Logger

from nebula.addresses import text_of
from nebula.broker.process.clock import Timer
from nebula.broker.process.logs import LINE, escape_controls
from nebula.broker.process.signals import stop_reactor
from nebula.broker.process.supervisor import STOP_S, WATCHDOG_S, Supervisor
from nebula.broker.settings import NodeSettings
from nebula.model import NodeName
from nebula.ports import Ports
from nebula.supervisor.derived_settings import in_cluster, unstarted, worker_settings
from nebula.supervisor.notices import CAUGHT_UP, NOTICES

REFUSED = 1
"""The exit code of a node that refuses to start."""
PAUSE_S, MAX_PAUSE_S = 0.1, 30.0
"""The initial and the maximum backoff before a worker node that has exited is restarted.
The backoff doubles each time."""


class Machine(Service):
    """A service of twistd in the place of a node."""

    log = Logger()

    def __init__(self, settings: NodeSettings, words: Sequence[str], log_format: str, reactor: Any) -> None:
        """`words` are the arguments of `twistd nebula`, which each worker node gets too.
        `log_format` is text or json."""
        self.exit_code = 0
        self._settings = [worker_settings(settings, number + 1) for number in range(settings.workers)]
        self._name = settings.node
        self._is_known = in_cluster(settings, 1)
        self._words = words
        self._log_format = log_format
        self._reactor = reactor
        self._systemd = Supervisor(os.environ, reactor, str) if Supervisor.is_there(os.environ) else None
        self._stopping = False
        self._been_ready = set[str]()
        self._ends: dict[str, int] = {}
        """How often a worker node has ended since it was ready."""
        self._restart: Deferred[None] | None = None
        for name in unstarted(settings):
            text = (
                "{name} has data on this machine but is not started, because there are only {count} worker nodes. "
                "Run it until `nebula members drain {name}` has finished, then remove it with "
                "`nebula members remove {name} --yes`"
            )
            self.log.warn(text, name=name, count=settings.workers)

    def startService(self) -> None:
        super().startService()
        self._reactor.callWhenRunning(signal.signal, signal.SIGUSR2, self._asked)
        environ = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        self.workers = [
            WorkerProcess(
                s.node,
                self._command(s.worker),
                environ,
                self._reactor,
                partial(self._wrote, s.node),
                partial(self._ended, s.node),
            )
            for s in self._settings
        ]
        if self._systemd is not None:
            self._systemd.privilegedStartService()
        self._reactor.callWhenRunning(self._start)

    def _command(self, number: int) -> list[str]:
        entry = f"from nebula.supervisor.entry import run; run({os.getpid()})"
        return [
            sys.executable,
            "-P",
            "-c",
            entry,
            "-n",
            "--pidfile=",
            "nebula",
            *self._words,
            "--worker",
            str(number),
            "--log-format",
            self._log_format,
        ]

    def _start(self) -> None:
        """Start the first worker node, and the others when it has begun."""
        first, *others = self.workers
        for worker in self.workers:
            worker.wait(WorkerStage.READY).addCallback(self._ready, worker)
        first.start()
        if self._is_known:
            self._start_all(None, others)
        else:
            first.wait(WorkerStage.BEGUN).addCallback(self._start_all, others)

    def _start_all(self, _begun: None, workers: Sequence[WorkerProcess]) -> None:
        for worker in workers:
            self._start_again(worker)

    def _start_again(self, worker: WorkerProcess) -> None:
        if not self._stopping:
            worker.start()

    def _ready(self, _reached: None, worker: WorkerProcess) -> None:
        self._been_ready.add(worker.name)
        if len(self._been_ready) < len(self.workers) or self._stopping:
            return
        clients = [
            at for s in self._settings for at in s.listen_clients or [text_of((s.host, Ports.of(s.port).clients))]
        ]
        pages = self._settings[0].listen_http or f"http://127.0.0.1:{Ports.of(self._settings[0].port).http}"
        self.log.info(
            "{name} is ready with {count} workers: clients on {clients}; shared console on {pages}",
            name=self._name,
            count=len(self.workers),
            clients=", ".join(clients),
            pages=pages,
        )
        if self._systemd is not None:
            self._systemd.ready()

    # ── what worker nodes do ──────────────────────────────────────────────────────────────────────────────────────────

    def _wrote(self, name: str, line: str) -> None:
        """A line of a worker node's log, or something else that its process has printed."""
        if self._log_format == "text":
            self.log.info("{line}", **{"line": (text := f"{name} | {escape_controls(line)}"), LINE: text})
        elif line.startswith("{") and line.endswith("}"):  # one that was killed may leave half a line
            self.log.info("{line}", **{"line": line, LINE: line})
        elif line:
            self.log.warn("{name}: {line}", name=name, line=line)

    def _ended(self, name: str, code: int) -> None:
        """A worker node has ended that was to run."""
        if self._stopping:
            return
        if code == REFUSED and name not in self._been_ready:
            self.log.critical("{name} refused to start, so all worker nodes are stopping", name=name)
            self.exit_code = REFUSED
            return stop_reactor(self._reactor)
        (worker,) = (each for each in self.workers if each.name == name)
        ends = self._ends[name] = self._ends.get(name, -1) + 1
        pause = min(PAUSE_S * 2**ends, MAX_PAUSE_S)
        how = f"on signal {-code}" if code < 0 else f"with status {code}"
        self.log.error("{name} exited {how}; restarting it in {pause:.1f} s", name=name, how=how, pause=pause)
        self._reactor.callLater(pause, self._start_again, worker)
        worker.wait(WorkerStage.READY).addCallback(lambda _ready: self._ends.pop(name, None))

    # ── restart and stop ────────────────────────────────────────────────────────────────────────────────────────────

    def _asked(self, _signal: int, _frame: object) -> None:
        self._reactor.callFromThread(self.restart)

    def restart(self) -> None:
        """Restart the worker nodes one at a time. Each catches up before the next one stops."""
        if self._restart is None and not self._stopping:
            self._restart = Deferred.fromCoroutine(self._one_by_one())
            self._restart.addErrback(lambda failure: failure.trap(CancelledError) and None)
            self._restart.addBoth(self._restarted)

    def _restarted(self, _outcome: object) -> None:
        self._restart = None

    async def _one_by_one(self) -> None:
        for worker in self.workers:
            self.log.info("restarting {name}", name=worker.name)
            await worker.stop()
            worker.start()
            await worker.wait(WorkerStage.CAUGHT_UP)
        self.log.info("all worker nodes of {name} were restarted", name=self._name)

    def stopService(self) -> Deferred[None]:
        super().stopService()
        self._stopping = True
        if self._restart is not None:
            self._restart.cancel()
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        """Stop the worker nodes one at a time, so that each can transfer its leaderships to a running one."""
        if self._systemd is not None:
            self._systemd.stopping()
        for worker in reversed(self.workers):
            await worker.stop()
        if self._systemd is not None:
            self._systemd.stopService()


MAX_LINE_BYTES = 1 << 16
"""Bytes after which a line is written though it has not ended.
The longest that a node writes has a message of 8192 characters."""


class WorkerStage(Enum):
    """The startup stage that a worker node has reached."""

    BEGUN = "begun"
    """The worker node has its data directory, secret and ports."""
    READY = "ready"
    """The worker node is registered in the cluster and serves clients."""
    CAUGHT_UP = "caught up"
    """The worker node's replicas have caught up."""
    ENDED = "ended"


class _Output(ProcessProtocol):
    """Receives a process's output line by line, and its exit."""

    def __init__(
        self, write: Callable[[str], None], heard: Callable[[str], None], ended: Callable[[int], None]
    ) -> None:
        """`heard` receives the notifications for the supervisor, and `write` the log lines."""
        self._write = write
        self._heard = heard
        self._ended = ended
        self._rest: dict[int, bytes] = {}

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        *lines, rest = (self._rest.get(childFD, b"") + data).split(b"\n")
        if len(rest) > MAX_LINE_BYTES:
            lines, rest = [*lines, rest], b""
        self._rest[childFD] = rest
        for line in lines:
            (self._heard if childFD == NOTICES else self._write)(line.decode(errors="replace"))

    def processEnded(self, reason: Any) -> None:
        for rest in filter(None, self._rest.values()):
            self._write(rest.decode(errors="replace"))
        code, signum = reason.value.exitCode, reason.value.signal
        self._ended(code if code is not None else -(signum or 0))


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
    _ended: Callable[[int], None]
    """Called with the exit status of a process that exited unexpectedly; a signal's number is negative."""

    def __attrs_post_init__(self) -> None:
        self._process: Any = None
        self._stopping = False
        self._watch: Timer | None = None
        self._reached = set[WorkerStage]()
        self._waiting: list[tuple[WorkerStage, Deferred[None]]] = []

    def start(self) -> None:
        """Start the process, unless it runs."""
        if self._process is None:
            self._reached.clear()
            self._stopping = False
            self._process = self._reactor.spawnProcess(
                _Output(self._write, self._heard, self._has_ended),
                self._command[0],
                self._command,
                self._environ,
                childFDs={0: "w", 1: "r", 2: "r", NOTICES: "r"},
            )

    def reached(self, stage: WorkerStage) -> bool:
        """Whether the current process has reached `stage`."""
        return stage in self._reached

    def wait(self, stage: WorkerStage) -> Deferred[None]:
        """Fires when the worker node has come so far, with this process or a later one."""
        done: Deferred[None] = Deferred()
        self._waiting.append((stage, done))
        self._notify_waiters()
        return done

    async def stop(self) -> None:
        """Let it end in order. One that does not is killed."""
        self._stopping = True
        if self._process is None:
            return
        self._signal("TERM")
        late = self._reactor.callLater(STOP_S, self._kill, f"did not stop within {STOP_S} s")
        try:
            await self.wait(WorkerStage.ENDED)
        finally:
            if late.active():
                late.cancel()

    def _heard(self, state: str) -> None:
        """Handle a state notification from the worker node, in the format of sd_notify(3)."""
        self._restart_watchdog()
        self._reach(WorkerStage.BEGUN)
        if state == "READY=1":
            self._reach(WorkerStage.READY)
        elif state == CAUGHT_UP:
            self._reach(WorkerStage.CAUGHT_UP)

    def _restart_watchdog(self) -> None:
        """Restart the worker node's watchdog timer."""
        if self._watch is not None and self._watch.active():
            self._watch.cancel()
        self._watch = self._reactor.callLater(WATCHDOG_S, self._kill, f"has been unresponsive for {WATCHDOG_S} s")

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

    def _has_ended(self, code: int) -> None:
        if self._watch is not None and self._watch.active():
            self._watch.cancel()
        self._process = None
        self._reached.clear()
        self._reach(WorkerStage.ENDED)
        if not self._stopping:
            self._ended(code)


def _fire(done: Deferred[None]) -> None:
    if not done.called:
        done.callback(None)
