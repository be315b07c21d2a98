"""The report of the queues that are paused or limited."""

from collections.abc import Callable, Mapping
from typing import TypedDict

from nebula.wire.queue_restrictions import QueueRestrictions


class RestrictedQueue(TypedDict):
    group: str
    pause: str
    """A phrase that describes its pause; empty without one."""
    limits: str
    """A phrase that describes its limits; empty without any."""


class RestrictedQueuesReport(TypedDict):
    rows: list[RestrictedQueue]


def restricted_queues(
    group_configs: Mapping[str, Mapping[str, str]], now_ms: int, may_describe: Callable[[str], bool]
) -> RestrictedQueuesReport:
    """List the groups with a pause or limits that the reader may describe, whether they exist yet or not."""
    rows: list[RestrictedQueue] = []
    for group, configs in sorted(group_configs.items()):
        restrictions = QueueRestrictions.of(configs, now_ms)
        if (restrictions.paused or restrictions.is_limited) and may_describe(group):
            rows.append(
                {"group": group, "pause": restrictions.describe_pause(), "limits": restrictions.describe_limits()}
            )
    return {"rows": rows}
