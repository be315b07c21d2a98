"""Chaos: nodes of clusters for coding are broken on purpose.

What ends or stops a process is done by whoever started it, who listens on a Unix socket (`nebula.testing.breaking`).
All else is done by the nodes themselves (`injected_faults.py`).
"""

from __future__ import annotations

import json
import os
import socket
import time
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from nebula.broker.http.console.injected_faults import SLOW_S, InjectedFault, current, note
from nebula.broker.http.console.responses.changes import ChaosResponse, FaultRow
from nebula.broker.http.console.tables import ActionBody, ActionOutcome, BadRequest, body_integer, suggest_name, text
from nebula.model import NodeName
from nebula.platforms import short_path

TIMEOUT_S = 10.0
LASTS_S, MAX_FAULT_S = 60, 3600
"""Seconds after which a fault ends by itself."""
PROCESS = ("kill", "freeze", "thaw", "start")
FAULTS = {
    "cut": "{node} cannot reach {other}", "slow": f"each fsync on {{node}} takes {SLOW_S * 1000:.0f} ms longer",
    "fill": "the disk of {node} is full",
}  # fmt: skip


class Chaos:
    """The action of that name, and what is wrong now."""

    def __init__(self, path: Callable[[], str], aside: Callable[..., Deferred[Any]] = deferToThread) -> None:
        """:param path: of the socket; empty where nothing is broken on purpose."""
        self._path = path
        self._aside = aside

    @property
    def there(self) -> bool:
        """Whether this is a development cluster, in which faults can be injected."""
        return bool(self._path())

    def _actions(self) -> list[str]:
        path = self._path()
        return [*(PROCESS if path and os.path.exists(path) else ()), *(FAULTS if path else ()), "heal"]

    def status(self) -> ChaosResponse:
        """The available faults, and the active ones."""
        rows: list[FaultRow] = [
            {"do": each.do, "node": each.node, "other": each.other, "until": each.until, "text": _describe_fault(each)}
            for each in (current(self._path()) if self.there else ())
        ]
        return {"deeds": self._actions() if self.there else [], "mishaps": rows}

    async def act(self, body: ActionBody, nodes: list[NodeName], doing: bool) -> ActionOutcome:
        """Inject the requested fault into a node.

        :raises BadRequest: this is not a development cluster, or the fault is not possible.
        """
        if not self.there:
            raise BadRequest(
                "Fault injection is not enabled on these nodes.",
                "Run `nebula demo --keep` for a cluster that supports it.",
                403,
            )
        do = text(body, "do")
        if do not in self._actions():
            raise BadRequest(f"The action {do!r} is not available here.", suggest_name(do, self._actions()), 404)
        if do == "heal":
            return await self._heal(doing)
        node, other = (str(body.get(name) or "") for name in ("node", "other"))
        for name in (node, *filter(None, [other])):
            if name not in nodes:
                raise BadRequest(f"There is no node {name!r}.", suggest_name(name, nodes), 404)
        if do in FAULTS:
            return self._inject(InjectedFault(do, node, other, time.time() + self._lasts(body)), doing)
        return await self._order(node, do) if doing else ActionOutcome(f"{do} would be applied to {node}.")

    def _lasts(self, body: ActionBody) -> int:
        seconds = body_integer(body, "seconds", LASTS_S)
        if not 0 < seconds <= MAX_FAULT_S:
            raise BadRequest(f"seconds is {seconds}.", f"It must be between 1 and {MAX_FAULT_S}.")
        return seconds

    def _inject(self, fault: InjectedFault, doing: bool) -> ActionOutcome:
        if doing:
            others = [each for each in current(self._path()) if each[:3] != fault[:3]]
            note(self._path(), [*others, fault])
        return ActionOutcome(f"For {fault.until - time.time():.0f} s, {_describe_fault(fault)}.")

    async def _heal(self, doing: bool) -> ActionOutcome:
        """Undo all injected faults."""
        if doing:
            note(self._path(), [])
            if "start" in self._actions():
                await self._order("", "heal")
        return ActionOutcome("All links, disks and nodes work again." if doing else "All faults would be healed.")

    async def _order(self, node: str, do: str) -> ActionOutcome:
        response = await self._aside(self._request_fault, node, do)
        if "error" in response:
            raise BadRequest(response["error"], "", 409)
        return ActionOutcome(response["text"], response["command"])

    def _request_fault(self, node: str, do: str) -> dict[str, Any]:
        """Send a fault to the process that manages the nodes. Runs on a thread, because that may take a moment."""
        try:
            with socket.socket(socket.AF_UNIX) as line, short_path(self._path()) as short:
                line.settimeout(TIMEOUT_S)
                line.connect(short)
                line.sendall(json.dumps({"node": node, "do": do}).encode() + b"\n")
                return json.loads(line.makefile("rb").readline())
        except (OSError, ValueError) as error:
            return {"error": f"The demo does not respond: {error}"}


def _describe_fault(fault: InjectedFault) -> str:
    return FAULTS[fault.do].format(node=fault.node, other=fault.other or "any other node")
