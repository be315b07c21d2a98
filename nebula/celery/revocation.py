"""Revokes tasks that are scheduled.

Workers forget a revocation when they restart, so the schedule itself must change. But Celery finishes a revocation only
in a worker that has the task's message. So the schedule is replaced by the same message, expired and due now.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from kombu.utils import json

from nebula.celery.options import log
from nebula.celery.queue_admin import schedule_topics
from nebula.client import Message, NebulaClient
from nebula.client.core.consuming.offsets import fetch_batches
from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.client.core.records.building import read
from nebula.errors.client import NoSuchTopic, NotAuthorised, OffsetOutOfRange
from nebula.model import TopicPartition
from nebula.records.schedules import AT, MAX_ID_BYTES, target_of

MAX_IDS_PER_REQUEST = 50
"""The maximum number of task IDs in a request. In hexadecimal, they must fit into a string of Kafka's protocol."""
EXPIRED = "2000-01-01T00:00:00+00:00"
"""A time that has passed by the clock of any worker."""


def revoke_schedules(client: NebulaClient, prefix: str, task_ids: Sequence[str]) -> None:
    """Revoke the schedules of tasks in all topics of a namespace. A task's ID does not name its queue.
    A schedule that cannot be read is cancelled."""
    ids = [each.encode() for each in task_ids if 0 < len(each.encode()) <= MAX_ID_BYTES]
    for schedules in schedule_topics(client, [each for each in client.topics() if each.startswith(prefix)]):
        pending: dict[bytes, Message] = {}
        with suppress(NotAuthorised, NoSuchTopic):
            for start in range(0, len(ids), MAX_IDS_PER_REQUEST):
                pending |= pending_schedules(client, schedules, ids[start : start + MAX_IDS_PER_REQUEST])
        try:
            client.publish_many(schedules, [_replacement(each, pending.get(each)) for each in ids])
        except NotAuthorised as error:
            log.warning("revoked tasks may stay scheduled in %s: %s", schedules, error)


def pending_schedules(client: NebulaClient, schedules: str, ids: Sequence[bytes]) -> dict[bytes, Message]:
    """The records of these pending schedules. A node that no longer leads the topic finds none."""
    core, tp, target = client._core, TopicPartition(schedules, 0), target_of(schedules)

    async def find(deadline: float) -> dict[bytes, Message]:
        await core.cluster.leader(tp, deadline)
        path = f"scheduled/offsets/{target}/{','.join(each.hex() for each in ids)}"
        offsets = await core.admin.report(path, deadline, core.cluster.metadata.leader(tp), target)
        found: dict[bytes, Message] = {}
        if not isinstance(offsets, list):
            return found
        for offset in (each for each in offsets if each is not None):
            with suppress(OffsetOutOfRange):
                data = (await fetch_batches(core.cluster, tp, offset, 1, deadline)).data
                records = read(data[: measure_whole_batches(data)[0]], offset, tp)
                found |= {each.key or b"": each for each in records if each.offset == offset}
        return found

    return client._call(find, None)


def _replacement(task_id: bytes, schedule: Message | None) -> tuple[Any, ...]:
    """The record that follows a task's schedule: its expired message, or else a tombstone."""
    if schedule is None or schedule.value is None:
        return task_id, None
    try:
        envelope = json.loads(schedule.value)
        envelope["headers"].update(eta=None, expires=EXPIRED)
    except ValueError, TypeError, KeyError, AttributeError:  # it is not a message of the transport
        return task_id, None
    headers = [*(each for each in schedule.headers if each[0] != AT), (AT, b"%d" % (time.time() * 1000))]
    return task_id, json.dumps(envelope).encode(), headers
