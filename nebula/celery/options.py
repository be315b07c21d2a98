"""The transport options, and warnings about settings that have no effect. docs/celery.md has the options."""

import logging
from bisect import bisect
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from nebula.errors.client import InvalidArgument

log = logging.getLogger("nebula.celery")
TRANSPORT_OPTIONS = {
    "client", "priority_steps", "queue_order_strategy", "max_retries", "interval_start", "interval_step",
    "interval_max", "connect_retries_timeout", "errback", "callback", "body_encoding",
}  # fmt: skip
"""The options that have an effect. kombu implements all but the first three."""
PRIORITIES = range(10)
QUEUE_ORDERS = "round_robin", "priority", "sorted"
Rank = tuple[int | str, ...]
"""The place of a topic in a worker's order. Lower ranks are read first, and equal ones take turns."""


class QueueOrder(NamedTuple):
    """The order in which a worker reads its tasks, as with Celery's Redis transport."""

    steps: tuple[int, ...]
    """The lowest priority number of each topic of a queue. 0 is the most urgent."""
    strategy: str

    def step_of(self, priority: int) -> int:
        return self.steps[bisect(self.steps, max(0, priority)) - 1]

    def rank(self, step: int, queue: str, position: int) -> Rank:
        """The rank of a queue's topic. `position` is the number of consumers that the channel had before this one."""
        return step, position if self.strategy == "priority" else 0, queue if self.strategy == "sorted" else ""


def queue_order(options: Mapping[str, Any]) -> QueueOrder:
    """Check the transport options. :raises InvalidArgument: one has a wrong value."""
    steps, strategy = options.get("priority_steps") or (), options.get("queue_order_strategy") or "round_robin"
    if not isinstance(steps, list | tuple | range) or not all(type(each) is int and each >= 0 for each in steps):
        raise InvalidArgument(f"the transport option priority_steps is {steps!r}: use a list of numbers from 0 to 9")
    if strategy not in QUEUE_ORDERS:
        raise InvalidArgument(f"the transport option queue_order_strategy is {strategy!r}: use one of {QUEUE_ORDERS}")
    client = options.get("client", {})
    if not isinstance(client, Mapping) or client.get("transactional_id"):
        raise InvalidArgument(
            "the transport option client must be a dict of the client's settings, without transactional_id"
        )
    # kombu limits priorities to 9, so no task reaches a higher step.
    return QueueOrder(tuple(each for each in PRIORITIES if not each or each in steps), strategy)


def warn_ignored(what: str, names: Iterable[str], advice: str = "") -> None:
    """Warn, once per process, that the settings in `names` have no effect. Do nothing if there are none."""
    if found := sorted(names):
        suffix = f". {advice}" if advice else ""
        _warn(f"Nebula ignores the {what} {found}{suffix}")


@lru_cache(maxsize=1000)
def _warn(text: str) -> None:
    log.warning("%s", text)
