"""The pauses and limits of queues, as `nebula doctor`, `explain`, `job list` and `group describe` report them."""

import time
from collections.abc import Iterator
from shlex import quote
from typing import TYPE_CHECKING

from nebula.cli.doctor.findings import Finding
from nebula.cli.terminal import TERMINAL
from nebula.errors.client import ClientError
from nebula.operations import report_paths
from nebula.operations.reports import REPORT_TIMEOUT_S, fetch_report
from nebula.wire.queue_restrictions import QueueRestrictions

if TYPE_CHECKING:
    from nebula.broker.health.monitoring.restricted_queues import RestrictedQueue
    from nebula.client import NebulaClient

PAUSE_CHECK = "paused"


def restriction_findings(client: NebulaClient, node: int | None) -> Iterator[Finding]:
    """Name the queues that are paused or limited. Neither changes the exit status."""
    try:
        rows = _restricted_queues(client, node)
    except ClientError as error:
        yield Finding("unknown", "queues", None, f"not checked: {error.text or error.what}")
        return
    for row in rows:
        if row["pause"]:
            yield Finding(
                "warn", PAUSE_CHECK, None, f"The queue {row['group']} is {row['pause']}.", _advice(row["group"])
            )
        if row["limits"]:
            yield Finding("ok", "queues", None, f"{row['group']} is {row['limits']}")


def describe_restrictions(client: NebulaClient, group: str) -> list[str] | None:
    """A line each for a queue's pause, turns and limits, if it has them. None if they cannot be read.

    They are read from the group's configs, because the report of all queues needs a permission for the cluster.
    """
    with TERMINAL.leaving_out("the queue's pause and limits"):
        configs = client.group_configs(group, timeout=REPORT_TIMEOUT_S).values()
        own = {each.name: each.value for each in configs if each.value and not each.default}
        restrictions = QueueRestrictions.of(own, int(time.time() * 1000))
        lines = [f"It is {restrictions.describe_pause()}. {_advice(group)}"] if restrictions.paused else []
        lines += ["Its keys take turns."] if restrictions.is_fair else []
        return [*lines, f"It is {restrictions.describe_limits()}."] if restrictions.is_limited else lines
    return None


def _restricted_queues(client: NebulaClient, node: int | None) -> list[RestrictedQueue]:
    report = fetch_report(client, report_paths.RESTRICTED_QUEUES, node)
    return report["rows"] if report else []


def _advice(group: str) -> str:
    return f"To let its jobs start, run `nebula group resume {quote(group)}`."
