"""Recognizes the occurrences of recurring schedules that a worker with `skip_superseded` does not run."""

from collections import OrderedDict
from collections.abc import Callable

from nebula.client.core.records.building import Message
from nebula.records.schedules import DELIVERY_ID, INVALID, NEXT, due_time

MAX_RULES = 100_000
"""The maximum number of rules for which a worker tracks its skipping. Beyond that, it forgets the oldest."""


class SupersededOccurrences:
    """Decides which occurrences to skip. An occurrence is superseded once the next one is due.

    A worker that is always more than an interval behind would then never run the rule. So it skips only up to the
    occurrence that was current at its first skip. That one, or a later one, runs however late it is.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._skipping_since = OrderedDict[bytes, int]()
        """For each rule, the time of the first skip after its latest run. Threads share it without a lock."""

    def should_skip(self, record: Message) -> bool:
        """Whether to skip a record that is about to start."""
        headers = dict(record.headers)
        rule, is_occurrence, _due = (headers.get(DELIVERY_ID) or b"").partition(b".")
        if not is_occurrence or (next_ms := due_time(headers.get(NEXT))) == INVALID:
            return False
        if next_ms > self._skipping_since.setdefault(rule, self._now_ms()):
            self._skipping_since.pop(rule, None)
            return False
        if len(self._skipping_since) > MAX_RULES:
            self._skipping_since.popitem(last=False)
        return True
