"""The simulator's clock: a heap of events. `task.Clock` sorts all of them on every call, which is too slow here."""

import heapq
from collections.abc import Callable


class SimulatedClock:
    """Runs callbacks in the order of their times.
    Callbacks for the same time run in the order in which they were added."""

    def __init__(self) -> None:
        self.now = 0.0
        self.skipped_s = 0.0
        """The time that all wall clocks have jumped forward together. No timer notices it."""
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._serial = 0

    def later(self, delay: float, call: Callable[[], None]) -> None:
        """Run `call` `delay` simulated seconds from now."""
        self._serial += 1
        heapq.heappush(self._heap, (self.now + delay, self._serial, call))

    def step(self) -> bool:
        """Run the next event; False when there is none."""
        if not self._heap:
            return False
        self.now, _, call = heapq.heappop(self._heap)
        call()
        return True


class SimulatedTimer:
    """A call that is to come on a simulated node."""

    def __init__(self, call: Callable[[], object]) -> None:
        self._call: Callable[[], object] | None = call

    def active(self) -> bool:
        return self._call is not None

    def cancel(self) -> None:
        self._call = None

    def run(self) -> None:
        """Its time has come."""
        call, self._call = self._call, None
        if call is not None:
            call()


class BootClock:
    """The `DatedClock` of one boot of a simulated node."""

    def __init__(self, clock: SimulatedClock, later: Callable[[float, Callable[[], None]], None]) -> None:
        """`later` calls what the node is still there for."""
        self._clock = clock
        self._later = later

    def seconds(self) -> float:
        return self._clock.now

    def wall_ms(self) -> int:
        """The wall clock, which is never wrong here."""
        return int(self._clock.now * 1000)

    def doubt_ms(self) -> int:
        return 0

    def callLater(self, delay: float, call: Callable[..., object], /, *args: object) -> SimulatedTimer:
        timer = SimulatedTimer(lambda: call(*args))
        self._later(delay, timer.run)
        return timer
