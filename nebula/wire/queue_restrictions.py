"""The pause and the limits of a queue, as clients see them: in group configs, and in responses to workers."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import NamedTuple

from nebula.errors.words import format_count

PAUSED, PAUSED_UNTIL = "nebula.paused", "nebula.paused.until"
MAX_RATE, MAX_RUNNING = "nebula.max.jobs.per.second", "nebula.max.running.jobs"
FAIR_KEYS, MAX_RUNNING_PER_KEY = "nebula.fair.keys", "nebula.max.running.jobs.per.key"
PAUSE_CONFIGS = PAUSED, PAUSED_UNTIL
NOW = "0"
"""The value of `PAUSED_UNTIL` that a node replaces with its time."""
RESUME_CHANGES: Mapping[str, str | None] = {PAUSED: None, PAUSED_UNTIL: NOW}

IS_PAUSED, IS_LIMITED, LACKS_SLOTS = 1, 2, 4
"""The bits of the field `restrictions` of ShareFetch and ShareAcknowledge.
`LACKS_SLOTS`: jobs wait until running ones are acknowledged."""


def pause_changes(until_ms: int | None) -> Mapping[str, str | None]:
    """The config changes that replace a queue's pause with one until this time, or else until it is resumed."""
    if until_ms is None:
        return {PAUSED: "true", PAUSED_UNTIL: None}
    return {PAUSED: None, PAUSED_UNTIL: str(until_ms)}


class QueueRestrictions(NamedTuple):
    """A queue's pause and limits at a point in time."""

    paused: bool = False
    paused_until_ms: int | None = None
    """The end of the current pause, in milliseconds since 1970; None if it has no end, or there is no pause."""
    max_jobs_per_second: float | None = None
    max_running_jobs: int | None = None
    max_running_jobs_per_key: int | None = None
    is_fair: bool = False
    """Whether the keys of its jobs take turns."""

    @classmethod
    def of(cls, configs: Mapping[str, str], now_ms: int) -> QueueRestrictions:
        """Read a group's configs."""
        is_endless, until_ms = configs.get(PAUSED) == "true", int(configs.get(PAUSED_UNTIL, 0))
        rate, running = float(configs.get(MAX_RATE, -1)), int(configs.get(MAX_RUNNING, -1))
        is_timed, per_key = now_ms < until_ms, int(configs.get(MAX_RUNNING_PER_KEY, -1))
        return cls(
            paused=is_endless or is_timed,
            paused_until_ms=until_ms if is_timed and not is_endless else None,
            max_jobs_per_second=rate if rate > 0 else None,
            max_running_jobs=running if running > 0 else None,
            max_running_jobs_per_key=per_key if per_key > 0 else None,
            is_fair=per_key > 0 or configs.get(FAIR_KEYS) == "true",
        )

    @property
    def is_limited(self) -> bool:
        return self.has_total_limit or self.max_running_jobs_per_key is not None

    @property
    def has_total_limit(self) -> bool:
        """Whether the jobs of all keys together are limited."""
        return self.max_jobs_per_second is not None or self.max_running_jobs is not None

    def describe_pause(self) -> str:
        """A phrase such as "paused until it is resumed"; empty without a pause."""
        if self.paused_until_ms is None:
            return "paused until it is resumed" if self.paused else ""
        return f"paused until {datetime.fromtimestamp(self.paused_until_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"

    def describe_limits(self) -> str:
        """A phrase such as "limited to 3 running jobs"; empty without limits."""
        limits = [] if self.max_jobs_per_second is None else [f"{self.max_jobs_per_second:,.10g} jobs/s"]
        if self.max_running_jobs is not None:
            limits.append(format_count(self.max_running_jobs, "running job"))
        if self.max_running_jobs_per_key is not None:
            limits.append(f"{format_count(self.max_running_jobs_per_key, 'running job')} per key")
        return f"limited to {' and '.join(limits)}" if limits else ""
