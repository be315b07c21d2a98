"""The console's action that injects faults into a development cluster.

The process that started the nodes kills and freezes them, on requests to its Unix socket (`nebula.testing.breaking`).
The nodes simulate all other faults themselves (`injected_faults.py`).
"""

import json
import os
import socket
import time
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from nebula.broker.admin.injected_faults import SLOW_S, InjectedFault, active_faults, write_faults
from nebula.broker.admin.responses.changes import ChaosResponse, FaultRow
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, body_integer, suggest_name, text
from nebula.model import NodeName
from nebula.platforms import short_path

TIMEOUT_S = 10.0
DEFAULT_FAULT_S, MAX_FAULT_S = 60, 3600
"""The default and the maximum duration of a fault."""
PROCESS_ACTIONS = ("kill", "freeze", "thaw", "start")
FAULTS = {
    "cut": "{node} cannot reach {other}", "slow": f"each fsync on {{node}} takes {SLOW_S * 1000:.0f} ms longer",
    "fill": "the disk of {node} is full",
}  # fmt: skip


class Chaos:
    """Handles the action `chaos`, and reports the active faults."""

    def __init__(self, path: Callable[[], str], aside: Callable[..., Deferred[Any]] = deferToThread) -> None:
        """:param path: returns the path of the socket; empty if fault injection is disabled."""
        self._path = path
        self._in_thread = aside

    @property
    def there(self) -> bool:
        """Whether this is a development cluster, in which faults can be injected."""
        return bool(self._path())

    def _actions(self) -> list[str]:
        path = self._path()
        return [
            *(PROCESS_ACTIONS if path and os.path.exists(path) else ()),
            *(FAULTS if path else ()),
            "reconnect",
            "heal",
        ]

    def status(self) -> ChaosResponse:
        """The available faults, and the active ones."""
        rows: list[FaultRow] = [
            {"do": each.do, "node": each.node, "other": each.other, "until": each.until, "text": _describe_fault(each)}
            for each in (active_faults(self._path()) if self.there else ())
        ]
        return {"deeds": self._actions() if self.there else [], "mishaps": rows}

    async def act(self, body: ActionBody, nodes: list[NodeName], execute: bool) -> ActionOutcome:
        """Inject the requested fault into a node.

        :raises BadRequest: this is not a development cluster, or the fault is not possible.
        """
        if not self.there:
            raise BadRequest(
                "Fault injection is not enabled on these nodes.",
                "Run `nebula demo --keep` for a cluster that supports it.",
                403,
            )
        action = text(body, "do")
        if action not in self._actions():
            raise BadRequest(
                f"The action {action!r} is not available here.", suggest_name(action, self._actions()), 404
            )
        if action == "heal":
            return await self._heal(execute)
        node, other = (str(body.get(name) or "") for name in ("node", "other"))
        for name in (node, *filter(None, [other])):
            if name not in nodes:
                raise BadRequest(f"There is no node {name!r}.", suggest_name(name, nodes), 404)
        if action == "reconnect":
            return self._reconnect(node, execute)
        if action in FAULTS:
            return self._inject(InjectedFault(action, node, other, time.time() + self._duration_s(body)), execute)
        return (
            await self._apply_to_process(node, action)
            if execute
            else ActionOutcome(f"{action} would be applied to {node}.")
        )

    def _duration_s(self, body: ActionBody) -> int:
        seconds = body_integer(body, "seconds", DEFAULT_FAULT_S)
        if not 0 < seconds <= MAX_FAULT_S:
            raise BadRequest(f"seconds is {seconds}.", f"It must be between 1 and {MAX_FAULT_S}.")
        return seconds

    def _inject(self, fault: InjectedFault, execute: bool) -> ActionOutcome:
        if execute:
            others = [each for each in active_faults(self._path()) if each[:3] != fault[:3]]
            write_faults(self._path(), [*others, fault])
        return ActionOutcome(f"For {fault.until - time.time():.0f} s, {_describe_fault(fault)}.")

    def _reconnect(self, node: NodeName, execute: bool) -> ActionOutcome:
        if execute:
            faults = active_faults(self._path())
            write_faults(self._path(), [each for each in faults if each.do != "cut" or node not in each[1:3]])
        return ActionOutcome(f"The links of {node} {'work' if execute else 'would work'} again.")

    async def _heal(self, execute: bool) -> ActionOutcome:
        """Undo all injected faults."""
        if execute:
            write_faults(self._path(), [])
            if "start" in self._actions():
                await self._apply_to_process("", "heal")
        return ActionOutcome("All links, disks and nodes work again." if execute else "All faults would be healed.")

    async def _apply_to_process(self, node: str, action: str) -> ActionOutcome:
        response = await self._in_thread(self._request_fault, node, action)
        if "error" in response:
            raise BadRequest(response["error"], "", 409)
        return ActionOutcome(response["text"], response["command"])

    def _request_fault(self, node: str, action: str) -> dict[str, Any]:
        """Send a fault to the process that manages the nodes. Runs on a thread, because that may take a moment."""
        try:
            with socket.socket(socket.AF_UNIX) as connection, short_path(self._path()) as short:
                connection.settimeout(TIMEOUT_S)
                connection.connect(short)
                connection.sendall(json.dumps({"node": node, "do": action}).encode() + b"\n")
                return json.loads(connection.makefile("rb").readline())
        except (OSError, ValueError) as error:
            return {"error": f"The demo does not respond: {error}"}


def _describe_fault(fault: InjectedFault) -> str:
    return FAULTS[fault.do].format(node=fault.node, other=fault.other or "any other node")
