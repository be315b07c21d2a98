"""The creation of a share group's queue (KIP-932), and the work of its members.

Storms and simulated clusters share these functions, so they are coroutines (see `operations.py`).
"""

from collections.abc import Callable
from typing import Any

from nebula.errors.client import ClientError
from nebula.testing.history.judge import Violation
from nebula.testing.history.tasks import RecordedTasks
from nebula.testing.storm.operations import OperatedCluster, Refused

TOPIC, PARTITIONS, GROUP = "tasks", 2, "workers"
LOCK_S = 5
"""Seconds that a worker has for a task."""
UNREAD = -1
"""The lag of a partition that the group has not read yet."""
MAX_DELIVERIES = 25
"""How often a task is given out at most. Workers give up more rarely."""
INCREMENTAL_ALTER_CONFIGS, GROUP_RESOURCE = 44, 32


class GivesUp(Exception):
    """A worker ends before its tasks are done."""


async def make_queue(cluster: OperatedCluster) -> None:
    """Create the topic, and let the group begin at its start."""
    await cluster.admin.create_topic(TOPIC, PARTITIONS, 3, cluster.topics.tier_configs)
    configs = {
        "share.auto.offset.reset": "earliest",
        "share.record.lock.duration.ms": str(LOCK_S * 1000),
        "share.delivery.count.limit": str(MAX_DELIVERIES),
        "share.session.timeout.ms": "6000",
        "share.heartbeat.interval.ms": "500",
    }
    rows = [{"name": name, "config_operation": 0, "value": value} for name, value in configs.items()]
    group = {"resource_type": GROUP_RESOURCE, "resource_name": GROUP, "configs": rows}
    response = await cluster.call(INCREMENTAL_ALTER_CONFIGS, 1, {"resources": [group], "validate_only": False})
    (row,) = response["responses"]
    if row["error_code"]:
        raise Refused(f"the configs of group {GROUP}: {row['error_message']}")


async def work_on_tasks(
    records: Any, tasks: RecordedTasks, should_continue: Callable[[], object], gives_up: Callable[[], bool]
) -> None:
    """Take tasks and accept them, as one member of the group.
    `records` is its consumer, whose methods return awaitables.

    :raises GivesUp: the worker ends in the middle of its work, because `gives_up` says so.
    """
    while should_continue():
        taken = [record.key for record in await records.poll(timeout=0.5)]
        tasks.given(taken)
        if gives_up():
            raise GivesUp("in the middle of its work")
        await accept(records, tasks, taken)


async def drain_queue(
    admin: Any, records: Any, tasks: RecordedTasks, should_continue: Callable[[], object]
) -> list[Violation]:
    """Be the last worker, until each record of the queue was accepted or given up. Returns what is wrong.

    `admin` is a client whose methods return awaitables. `should_continue` says for how long the worker tries.
    """
    while True:
        taken = [record.key for record in await records.poll(timeout=0.5)]
        tasks.given(taken, last=True)
        await accept(records, tasks, taken)
        known = {row.partition: row.lag for row in await admin.group_lag(GROUP)}
        lags = {partition: known.get(partition, UNREAD) for partition in range(PARTITIONS)}
        if not any(lags.values()) or not should_continue():
            return tasks.judge(lags)


async def accept(records: Any, tasks: RecordedTasks, taken: list[bytes]) -> None:
    """Acknowledge the tasks of the last poll, and record whether the cluster confirmed that."""
    try:
        await records.commit()
        tasks.accepted(taken)
    except ClientError:
        tasks.unanswered(taken)
