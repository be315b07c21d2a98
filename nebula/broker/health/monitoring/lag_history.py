"""The trend of a group's lag, and its series for graphs."""

from collections.abc import Iterable

from nebula.broker.health.monitoring.types import LagForecast, LagSeries

MAX_HISTORY_POINTS = 360
"""The number of points in a group's lag history: an hour, at one every ten seconds while the console is in use."""
HISTORY_S = 3600.0
LONG_STEP_S = 60
SHORT_STEP_S, SHORT_HISTORY_S = 15, 900.0
"""The step of a short history, and the length up to which it is short. The step exceeds the sampling interval."""
TREND_S = 180.0
"""The period over which the trend is computed."""
MIN_TREND_S = 20.0
STEADY_RECORDS, STEADY_DIVISOR = 10, 20
"""A lag is steady if it changes by at most 10 records, or by a twentieth. It fluctuates between a group's commits."""
LagPoint = tuple[float, int]
"""Seconds since 1970, and the lag in records."""


def _seconds_between(earlier: LagPoint, later: LagPoint) -> float:
    return later[0] - earlier[0]


def trend(points: Iterable[LagPoint]) -> LagForecast:
    """Compute whether the lag is rising or falling, and when it will reach zero."""
    unknown: LagForecast = {"trend": None, "caught_up_in_s": None}
    history = list(points)
    recent = [point for point in history if _seconds_between(point, history[-1]) <= TREND_S]
    if len(recent) < 2 or _seconds_between(recent[0], recent[-1]) < MIN_TREND_S:
        return unknown
    (first_at, first_lag), (now, lag) = recent[0], recent[-1]
    per_s = (lag - first_lag) / (now - first_at)
    if abs(lag - first_lag) <= max(STEADY_RECORDS, first_lag // STEADY_DIVISOR):
        return {"trend": "steady", "caught_up_in_s": None}
    if per_s > 0:
        return {"trend": "rising", "caught_up_in_s": None}
    return {"trend": "falling", "caught_up_in_s": round(lag / -per_s, 1)}


def series(points: Iterable[LagPoint]) -> LagSeries:
    """The lag of the last hour in equal steps; None for a step without a measurement."""
    history = list(points)
    step = LONG_STEP_S if history and _seconds_between(history[0], history[-1]) >= SHORT_HISTORY_S else SHORT_STEP_S
    lag_by_step = {int(seconds // step): lag for seconds, lag in history}
    last = max(lag_by_step, default=0)
    first = max(min(lag_by_step, default=1), last - int(HISTORY_S // step) + 1)
    return {"step_s": step, "lag": [lag_by_step.get(number) for number in range(first, last + 1)]}
