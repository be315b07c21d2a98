"""The supervisor of a machine's worker nodes. It only starts, monitors and stops them.

At a machine's first start, the first worker node starts alone, because it may found a cluster and create its secret.
The others join through it.

A worker node that exits is restarted, with growing backoff if it exits again before it is ready.
If a worker node refuses its first start, the machine stops: retrying would not fix a setting.
"""

import os
import signal
import sys
from collections.abc import Sequence
from functools import partial
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from nebula.addresses import text_of
from nebula.broker.process.logs import LINE, escape_controls
from nebula.broker.process.signals import stop_reactor
from nebula.broker.process.supervisor import Supervisor
from nebula.broker.settings import NodeSettings
from nebula.ports import Ports
from nebula.supervisor.derived_settings import in_cluster, worker_settings
from nebula.supervisor.worker_process import WorkerProcess, WorkerStage

REFUSED = 1
"""The exit code of a node that refuses to start."""
PAUSE_S, MAX_PAUSE_S = 0.1, 30.0
"""The initial and the maximum backoff before a worker node that has exited is restarted.
The backoff doubles each time."""


class Machine(Service):
    """The service that twistd runs instead of a node if `--workers` is given."""

    log = Logger()

    def __init__(self, settings: NodeSettings, arguments: Sequence[str], log_format: str, reactor: Any) -> None:
        """`arguments` are the arguments of `twistd nebula`, which each worker node gets too.
        `log_format` is text or json."""
        self.exit_code = 0
        self._settings = [worker_settings(settings, number + 1) for number in range(settings.workers)]
        self._name = settings.node
        self._has_joined = in_cluster(settings, 1)
        self._arguments = arguments
        self._log_format = log_format
        self._reactor = reactor
        self._systemd = Supervisor(os.environ, reactor, lambda: "") if Supervisor.is_configured(os.environ) else None
        self._stopping = False
        self._ever_ready = set[str]()
        self._restarts: dict[str, int] = {}
        """For each worker node that has exited: its failed restarts since it was last ready."""
        self._restart: Deferred[None] | None = None

    def startService(self) -> None:
        super().startService()
        self._reactor.callWhenRunning(signal.signal, signal.SIGUSR2, self._on_restart_signal)
        environ = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        self.workers = [
            WorkerProcess(
                node_settings.node,
                self._command(node_settings.worker),
                environ,
                self._reactor,
                partial(self._forward_output, node_settings.node),
                partial(self._handle_exit, node_settings.node),
            )
            for node_settings in self._settings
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
            *self._arguments,
            "--worker",
            str(number),
            "--log-format",
            self._log_format,
        ]

    def _start(self) -> None:
        """Start the worker nodes. At a machine's first start, the others wait until the first one has started."""
        first, *others = self.workers
        for worker in self.workers:
            worker.wait(WorkerStage.READY).addCallback(self._handle_ready, worker)
        first.start()
        if self._has_joined:
            self._start_all(None, others)
        else:
            first.wait(WorkerStage.STARTED).addCallback(self._start_all, others)

    def _start_all(self, _started: None, workers: Sequence[WorkerProcess]) -> None:
        for worker in workers:
            self._start_unless_stopping(worker)

    def _start_unless_stopping(self, worker: WorkerProcess) -> None:
        if not self._stopping:
            worker.start()

    def _handle_ready(self, _reached: None, worker: WorkerProcess) -> None:
        self._ever_ready.add(worker.name)
        if len(self._ever_ready) < len(self.workers) or self._stopping:
            return
        clients = [
            address
            for node_settings in self._settings
            for address in node_settings.listen_clients
            or [text_of((node_settings.host, Ports.of(node_settings.port).clients))]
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

    # ── output and exits ──────────────────────────────────────────────────────────────────────────────────────────────

    def _forward_output(self, name: str, line: str) -> None:
        """Log one line of a worker node's output."""
        if self._log_format == "text":
            self.log.info("{line}", **{"line": (text := f"{name} | {escape_controls(line)}"), LINE: text})
        elif line.startswith("{") and line.endswith("}"):  # one that was killed may leave half a line
            self.log.info("{line}", **{"line": line, LINE: line})
        elif line:
            self.log.warn("{name}: {line}", name=name, line=line)

    def _handle_exit(self, name: str, code: int) -> None:
        """Handle the unexpected exit of a worker node."""
        if self._stopping:
            return
        if code == REFUSED and name not in self._ever_ready:
            self.log.critical("{name} refused to start, so all worker nodes are stopping", name=name)
            self.exit_code = REFUSED
            return stop_reactor(self._reactor)
        (worker,) = (each for each in self.workers if each.name == name)
        restarts = self._restarts[name] = self._restarts.get(name, -1) + 1
        pause = min(PAUSE_S * 2**restarts, MAX_PAUSE_S)
        how = f"on signal {-code}" if code < 0 else f"with status {code}"
        self.log.error("{name} exited {how}; restarting it in {pause:.1f} s", name=name, how=how, pause=pause)
        self._reactor.callLater(pause, self._start_unless_stopping, worker)
        worker.wait(WorkerStage.READY).addCallback(lambda _ready: self._restarts.pop(name, None))

    # ── restart and stop ────────────────────────────────────────────────────────────────────────────────────────────

    def _on_restart_signal(self, _signal: int, _frame: object) -> None:
        self._reactor.callFromThread(self.restart)

    def restart(self) -> None:
        """Restart the worker nodes one at a time. Each catches up before the next one stops."""
        if self._restart is None and not self._stopping:
            self._restart = Deferred.fromCoroutine(self._rolling_restart())
            self._restart.addErrback(lambda failure: failure.trap(CancelledError) and None)
            self._restart.addBoth(self._restarted)

    def _restarted(self, _outcome: object) -> None:
        self._restart = None

    async def _rolling_restart(self) -> None:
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
