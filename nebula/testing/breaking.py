"""Kills, freezes and restarts a demo's nodes at the console's request.

The process that started the nodes injects the faults. A node reaches it through the Unix socket that the variable
NEBULA_CHAOS names, which only the demo sets. A request and its response are one line of JSON each.
"""

import json
import os
import signal
from socketserver import StreamRequestHandler, ThreadingUnixStreamServer
from threading import Thread
from types import TracebackType
from typing import Any

from nebula.platforms import short_path
from nebula.testing.processes import ProcessCluster

ACTIONS = ("kill", "freeze", "thaw", "start")


class Breaker:
    """The fault server of one cluster. Enter it before the cluster's nodes are started."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._frozen: set[str] = set()
        """The nodes that were stopped with SIGSTOP. Starting one of them resumes it."""
        breaker = self

        class Handler(StreamRequestHandler):
            """Handles one request."""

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

    def carry_out(self, node: str, action: str) -> dict[str, Any]:
        """Apply an action to a node. Return the fields `text` and `command`, or the field `error`."""
        if action == "heal":
            return self._heal()
        process = self._cluster.processes.get(node)
        if process is None or action not in ACTIONS:
            return {"error": f"Cannot {action!r} {node!r}. Valid actions: {', '.join(ACTIONS)}."}
        is_running, pid = process.poll() is None, process.pid
        if action == "start" and is_running and node in self._frozen:
            action = "thaw"
        if is_running == (action == "start"):
            return {"error": f"{node} {'is already running' if is_running else 'is not running'}."}
        if action == "start":
            self._cluster.spawn(node)
            return {"text": f"{node} was restarted.", "command": None}
        signal_name, past_tense = {
            "kill": ("KILL", "killed"),
            "freeze": ("STOP", "frozen"),
            "thaw": ("CONT", "thawed"),
        }[action]
        process.send_signal(signal.Signals[f"SIG{signal_name}"])
        if action == "freeze":
            self._frozen.add(node)
        else:
            self._frozen.discard(node)
        return {"text": f"{node} is {past_tense}.", "command": f"kill -{signal_name} {pid}"}

    def _heal(self) -> dict[str, Any]:
        """Resume the frozen nodes, and restart the dead ones."""
        self._frozen.clear()
        for name, process in list(self._cluster.processes.items()):
            if process.poll() is None:
                process.send_signal(signal.SIGCONT)
            else:
                self._cluster.spawn(name)
        return {"text": "All nodes are running.", "command": None}
