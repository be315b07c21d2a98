"""The broker's reactor where there is no epoll, as on macOS: Twisted's own, with the end-of-turn hook and without the fast path."""

from __future__ import annotations

import time
from collections.abc import Callable

from twisted.python import log

from nebula.platforms import base_reactor

MAX_PASSES = 8


class PortableReactor(base_reactor()):  # type: ignore[misc]
    """Follows the rules in `nebula.broker.process.epoll`."""

    seconds = staticmethod(time.monotonic)

    def __init__(self) -> None:
        self._turn_end: list[Callable[[], None]] = []
        super().__init__()

    def at_turn_end(self, call: Callable[[], None]) -> None:
        self._turn_end.append(call)

    def doIteration(self, timeout: float | None) -> None:
        super().doIteration(0 if self._turn_end else timeout)
        for _ in range(MAX_PASSES):
            calls, self._turn_end = self._turn_end, []
            for call in calls:
                try:
                    call()
                except BaseException:  # as Twisted does for timed calls
                    log.err(None, "a call at the end of a reactor turn failed")
