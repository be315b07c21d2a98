"""LimitedWarnings: log lines about input that makes no sense, only a few a minute of each kind.

Anybody may connect and send nonsense as fast as the network carries it. Without a bound the log would fill the disk.
"""

from collections.abc import Callable
from time import monotonic
from typing import Any

from twisted.logger import Logger
from twisted.python.failure import Failure

LINES = 10
"""The maximum lines of one kind per period: enough to identify the source, and at most about 3 MB a day."""
PERIOD_S = 60.0


class LimitedWarnings:
    """Counts lines by kind. Kinds are the callers' own constants, so there are few."""

    def __init__(self, seconds: Callable[[], float] = monotonic) -> None:
        self._seconds = seconds
        self._kinds: dict[str, tuple[float, int]] = {}
        """When the kind's period began, and how many came in it."""

    def warn(self, log: Logger, kind: str, text: str, failure: Failure | None = None, **fields: Any) -> None:
        """Log a warning or a `failure`, unless its kind is over the limit.
        The next line logged reports how many were suppressed."""
        now = self._seconds()
        began, count = self._kinds.get(kind, (now, 0))
        if now - began >= PERIOD_S:
            left_out, began, count = count - LINES, now, 0
            if left_out > 0:
                text += " ({left_out} similar messages were suppressed before this one)"
                fields["left_out"] = left_out
        count += 1
        self._kinds[kind] = began, count
        if count == LINES:
            text += " (similar messages are suppressed for the next minute)"
        if count > LINES:
            return
        if failure is None:
            log.warn(text, **fields)
        else:
            log.failure(text, failure, **fields)
