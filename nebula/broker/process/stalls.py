"""Detects event-loop stalls: reactor turns that take more than 50 ms of their thread's CPU time, and what they were
doing.

This adds no cost to normal iterations. The OS interrupts the process after each 10 ms of CPU time, and so never while
it is idle. The handler schedules a call for the next iteration. If the handler runs again before that call, the
iteration is still running, and the stack shows where. Time spent in other processes does not count.
"""

import atexit
import signal
import time
from collections import Counter, deque
from collections.abc import Callable
from types import FrameType
from typing import NamedTuple

from twisted.logger import Logger

from nebula.broker.lifecycle.service import NodeService

LONG_S = 0.05
STEP_S = 0.01
"""CPU time between interrupts. A stall may have lasted this long before the first one."""
RECENT_S = 600.0
LOGGED = 20
"""Lines in the log within RECENT_S."""
NAMED = 4
"""The number of functions that describe a stall."""
Stack = tuple[str, ...]
"""Nebula's functions that run, the outermost first."""


class Stall(NamedTuple):
    """One event-loop stall."""

    at: float
    """The time of the stall, on the monotonic clock."""
    seconds: float
    doing: str


def stack_of(frame: FrameType | None) -> Stack:
    """The functions of Nebula that lead to a frame."""
    names = []
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if module.startswith("nebula.") and frame.f_code.co_name != "<lambda>":
            names.append(f"{module.rpartition('.')[2]}.{frame.f_code.co_qualname.partition('.<locals>')[0]}")
        frame = frame.f_back
    return tuple(dict.fromkeys(reversed(names)))


def doing(stacks: list[Stack]) -> str:
    """Describe a stall by the innermost functions that most of its stack samples share."""
    seen = Counter(stack[:depth] for stack in stacks for depth in range(1, len(stack) + 1))
    common = max((path for path, count in seen.items() if 2 * count > len(stacks)), key=len, default=())
    return " > ".join(common[-NAMED:]) or "many small tasks"


def interrupt(handler: Callable[[int, FrameType | None], None] | None) -> None:
    """Call `handler` on the main thread after every STEP_S of CPU time. None stops that."""
    signal.setitimer(signal.ITIMER_PROF, 0)
    signal.signal(signal.SIGPROF, handler or signal.SIG_IGN)
    signal.siginterrupt(signal.SIGPROF, False)
    atexit.unregister(interrupt)
    if handler is not None:
        atexit.register(interrupt, None)  # Python forgets its handlers at its end, and the signal would end the process
        signal.setitimer(signal.ITIMER_PROF, STEP_S, STEP_S)


class StallProfiler(NodeService):
    """Records a node's event-loop stalls, but only as the child of a node that has its own process."""

    name = "stall_profiler"
    log = Logger()

    def __init__(self, in_next_turn: Callable[[Callable[[], None]], object], seconds: Callable[[], float]) -> None:
        """`in_next_turn` may be called from a signal's handler."""
        self._in_next_turn = in_next_turn
        self._seconds = seconds
        self._began: float | None = None
        """The thread's processor time at the first interruption of the present turn."""
        self._stacks: list[Stack] = []
        self._turns: deque[Stall] = deque(maxlen=1000)
        self.count = 0

    def recent(self) -> list[Stall]:
        """The stalls of the last ten minutes."""
        since = self._seconds() - RECENT_S
        return [turn for turn in self._turns if turn.at >= since]

    def _interrupted(self, _number: int, frame: FrameType | None) -> None:
        if self._began is None:
            self._began = time.thread_time()
            self._in_next_turn(self._over)
        elif time.thread_time() - self._began >= STEP_S / 2 * (len(self._stacks) + 1):  # else another thread works
            self._stacks.append(stack_of(frame))

    def _over(self) -> None:
        if self._began is None:  # an interruption of the handler itself has asked for this call too
            return
        took, stacks = time.thread_time() - self._began + STEP_S, self._stacks
        self._stacks, self._began = [], None
        if took > LONG_S:
            self.count += 1
            self._turns.append(Stall(self._seconds(), took, doing(stacks)))
            if len(self.recent()) <= LOGGED:
                self.log.info(
                    "event-loop stall: {ms} ms of CPU time, sampled {seen} times, in {doing}",
                    ms=round(took * 1000),
                    seen=len(stacks) + 1,
                    doing=self._turns[-1].doing,
                )

    # A node that is starting or stopping leads nothing, so its stalls delay no client.

    def ready(self) -> None:
        interrupt(self._interrupted)

    def stopping(self) -> None:
        interrupt(None)
