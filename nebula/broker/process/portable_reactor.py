"""The broker's reactor where there is no epoll, as on macOS:
Twisted's own, with the end-of-turn hooks and without the fast path."""

from nebula.broker.process.turns import TurnEndHooks
from nebula.platforms import base_reactor


class PortableReactor(TurnEndHooks, base_reactor()):  # type: ignore[misc]
    def doIteration(self, timeout: float | None) -> None:
        super().doIteration(0 if self._turn_end else timeout)
        self._run_turn_end()
