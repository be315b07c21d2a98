"""BlockedLoopWatch: a thread that disconnects the clients of a node whose event loop is blocked.

The loop writes, and makes small syncs, by itself. If the disk hangs in such a call, the other nodes elect new leaders
within seconds. But Kafka's clients wait for their pending requests, for 30 s or more, unless the connection closes.
"""

import threading
from collections.abc import Callable

from twisted.logger import Logger

from nebula.broker.lifecycle.service import NodeService

CHECK_S, MAX_MISSED_CHECKS = 1.0, 3
"""Checks are counted, and not seconds, so that a pause of the whole process is not taken for a blocked loop."""


class BlockedLoopWatch(NodeService):
    """Asks the event loop for a turn once a second, while a node that has its own process is ready."""

    name = "loop_watch"
    log = Logger()

    def __init__(self, in_next_turn: Callable[[Callable[[], None]], object], disconnect: Callable[[], int]) -> None:
        """Both are called on the thread. `disconnect` returns the number of clients that it has disconnected."""
        self._in_next_turn = in_next_turn
        self._disconnect = disconnect
        self._has_turned = threading.Event()
        self._has_turned.set()
        self._missed_checks = 0
        self._stopped = threading.Event()

    def check(self) -> None:
        """Ask for a turn, or count that the previous one has not come."""
        if self._has_turned.is_set():
            self._has_turned.clear()
            self._missed_checks = 0
            self._in_next_turn(self._has_turned.set)
            return
        self._missed_checks += 1
        if self._missed_checks == MAX_MISSED_CHECKS and (count := self._disconnect()):
            text = "the event loop was blocked, as by a hung disk: closed {count} client connections"
            self._in_next_turn(lambda: self.log.warn(text, count=count))

    def _run(self) -> None:
        while not self._stopped.wait(CHECK_S):
            self.check()

    def ready(self) -> None:
        threading.Thread(target=self._run, name="nebula-loop-watch", daemon=True).start()

    def stopping(self) -> None:
        self._stopped.set()
