"""Breaking: a demo's nodes are killed, frozen and started again when the console asks.
The process that started them does it.

A node finds it by the variable NEBULA_CHAOS, a Unix socket that only the demo has. One line of JSON goes each way.
"""

from __future__ import annotations

import json
import os
import signal
from socketserver import StreamRequestHandler, ThreadingUnixStreamServer
from threading import Thread
from types import TracebackType
from typing import Any

from nebula.platforms import short_path
from nebula.testing.processes import ProcessCluster

DEEDS = ("kill", "freeze", "thaw", "start")


class Breaker:
    """Serves one cluster; to be entered before its nodes are started."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._frozen: set[str] = set()
        """Nodes that look dead and are not: to start one is to thaw it."""
        breaker = self

        class Handler(StreamRequestHandler):
            """One order."""

            def handle(self) -> None:
                """Inject the requested fault, and respond with a description and the equivalent command."""
                order = json.loads(self.rfile.readline(10_000))
                self.wfile.write(json.dumps(breaker.carry_out(order["node"], order["do"])).encode() + b"\n")

        path = os.path.join(cluster.directory, "chaos")
        with short_path(path) as short:
            self._server = ThreadingUnixStreamServer(short, Handler)
        self._server.daemon_threads = True
        cluster.add_settings({"CHAOS": path})

    def __enter__(self) -> Breaker:
        Thread(target=self._server.serve_forever, args=(0.1,), name="nebula-breaker", daemon=True).start()
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, tb: TracebackType | None) -> None:
        self._server.shutdown()
        self._server.server_close()

    def carry_out(self, node: str, do: str) -> dict[str, Any]:
        """``{"text", "command"}``, or ``{"error"}``."""
        if do == "heal":
            return self._heal()
        process = self._cluster.processes.get(node)
        if process is None or do not in DEEDS:
            return {"error": f"Cannot {do!r} {node!r}. Valid actions: {', '.join(DEEDS)}."}
        runs, pid = process.poll() is None, process.pid
        if do == "start" and runs and node in self._frozen:
            do = "thaw"
        if runs == (do == "start"):
            return {"error": f"{node} {'is already running' if runs else 'is not running'}."}
        if do == "start":
            self._cluster.spawn(node)
            return {"text": f"{node} was restarted.", "command": None}
        signal_name, past_tense = {
            "kill": ("KILL", "killed"),
            "freeze": ("STOP", "frozen"),
            "thaw": ("CONT", "thawed"),
        }[do]
        process.send_signal(signal.Signals[f"SIG{signal_name}"])
        (self._frozen.add if do == "freeze" else self._frozen.discard)(node)
        return {"text": f"{node} is {past_tense}.", "command": f"kill -{signal_name} {pid}"}

    def _heal(self) -> dict[str, Any]:
        """All nodes run."""
        self._frozen.clear()
        for name, process in list(self._cluster.processes.items()):
            if process.poll() is None:
                process.send_signal(signal.SIGCONT)
            else:
                self._cluster.spawn(name)
        return {"text": "All nodes are running.", "command": None}
