"""Counters with almost no overhead: plain integers without locks, collected on demand."""

from collections.abc import Iterator

Sample = tuple[str, tuple[str, ...], "float | Histogram"]
"""One figure of a metric: (its name, the values of its labels, how much).
`nebula/broker/health/monitoring/metrics.py` lists the metrics."""
SIZE = 27
"""Buckets of a histogram: up to 2**26 microseconds, which is 67 s; longer ones count in the last."""


class Histogram:
    """Durations in buckets that double: bucket n counts those below 2**n microseconds (and not below half of that)."""

    __slots__ = ("counts", "total_s")

    def __init__(self) -> None:
        self.counts = [0] * SIZE
        self.total_s = 0.0

    def observe(self, seconds: float, count: int = 1) -> None:
        """Count one, or several that took equally long."""
        bucket = int(seconds * 1e6).bit_length()
        self.counts[bucket if bucket < SIZE else SIZE - 1] += count
        self.total_s += seconds * count

    def cumulative(self, first: int = 6) -> list[tuple[str, int]]:
        """(upper bound in seconds, how many were below it), from 2**first microseconds on, as Prometheus wants it."""
        rows, count = [], sum(self.counts[:first])
        for bucket in range(first, SIZE - 1):
            count += self.counts[bucket]
            rows.append((f"{2**bucket / 1e6:g}", count))
        return [*rows, ("+Inf", count + self.counts[-1])]


class Stalls:
    """How long the reactor's thread was kept from its timers, at worst, in the last one to two minutes."""

    WINDOW_S = 60.0

    def __init__(self) -> None:
        self.histogram = Histogram()
        self._until = 0.0
        self._now_s = self._before_s = 0.0

    def observe(self, late_s: float, now: float) -> None:
        """A timer came `late_s` after it was due; `now` is a clock that is never set."""
        self.histogram.observe(late_s)
        if now >= self._until:
            gap = now >= self._until + self.WINDOW_S
            self._before_s, self._now_s, self._until = 0.0 if gap else self._now_s, 0.0, now + self.WINDOW_S
        self._now_s = max(self._now_s, late_s)

    def samples(self) -> Iterator[Sample]:
        yield "nebula_reactor_stall_seconds_max", (), self.max_s
        yield "nebula_reactor_stall_seconds", (), self.histogram

    @property
    def max_s(self) -> float:
        return max(self._now_s, self._before_s)
