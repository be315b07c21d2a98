"""Task queues: each is a topic that the workers consume as a share group of the same name."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Literal

from nebula.celery.topics import NamespaceTopics, known_offsets, live_keys
from nebula.client import Consume, Message, NebulaClient, TopicPartition
from nebula.client.core.backlog import WorkItem
from nebula.client.core.feed import FeedOptions
from nebula.client.core.job_feed import JobConsumer, JobPosition
from nebula.client.core.share_sessions import MAX_RECORDS_AT_ONCE, REJECT
from nebula.errors.client import ClientClosed, InvalidGroup, TimedOut
from nebula.records.schedules import schedule_topic

Settlement = Literal["accept", "reject", "requeue", "return"]
"""The end of a delivery. "return" is a requeue that does not count towards the delivery limit."""
MAX_BUFFERED_S = 1.0
"""Seconds after which fetched tasks that Celery has not taken go back to the queue, for other workers."""
DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"


def enable_dead_letters(client: NebulaClient, topics: NamespaceTopics, queue: str) -> None:
    """Give a queue's group a dead letter topic, unless it has one. Otherwise tasks at the delivery limit would be lost."""
    group = topics.queue_name(queue)
    if not client.group_configs(group)[DEAD_LETTER_TOPIC].value:
        configs = {DEAD_LETTER_TOPIC: topics.dead_letters(queue), "errors.deadletterqueue.copy.record.enable": "true"}
        client.alter_group_configs(group, configs)


def queue_length(client: NebulaClient, topic: str) -> int:
    """The number of unacknowledged records. It can include transaction markers, which follow scheduled tasks."""
    offsets = known_offsets(client, topic)
    lengths = {partition: high - low for partition, (low, high) in offsets.items()}
    with suppress(InvalidGroup):  # no worker has consumed the queue yet
        for row in client.group_lag(topic):
            if row.topic == topic and row.lag >= 0:
                lengths[row.partition] = min(row.lag, lengths[row.partition])
    return sum(lengths.values())


def purge(client: NebulaClient, topic: str) -> int:
    """Delete the waiting and scheduled tasks of a queue, and return their number."""
    existing, schedules = client.topics(internal=True), schedule_topic(topic)
    if topic not in existing:
        return 0
    pending = live_keys(client, schedules) if schedules in existing else []
    if pending:
        client.publish_many(schedules, [(key, None) for key in pending])
    length = queue_length(client, topic)
    for partition in client.offsets(topic):
        client.delete_records(topic, partition, -1)
    return len(pending) + length


class TaskReader:
    """A member of a queue's share group. It uses the feed of the client's workers, with Celery in place of the handlers."""

    def __init__(self, client: NebulaClient, topic: str, capacity: Callable[[], int], wake: Callable[[], None]) -> None:
        """The client's thread calls `capacity` for the number of tasks that Celery wants, and `wake` when `take` has a result."""
        self._client = client
        self._host = client._host.live
        self._capacity = capacity
        self._wake = wake
        self._stalled = False
        """Whether Celery has left tasks untaken. No more are fetched until it asks again."""
        client._call(lambda deadline: self._join(topic, deadline), None)

    @property
    def has_records(self) -> bool:
        """Whether `take` has something to do."""
        return self._stalled or bool(self._feed.backlog.ready)

    def take(self) -> WorkItem | None:
        """The next task, if there is one and Celery wants it. :raises ClientError: reading has failed."""
        if self._feed.error is not None:
            raise self._feed.error
        if self._capacity() <= 0:
            return None
        self._stalled = False
        return self._feed.backlog.take()

    def settle(self, item: WorkItem, how: Settlement) -> None:
        """Acknowledge a task, without waiting for the broker."""
        with suppress(ClientClosed):
            self._host.schedule(self._settle, item, how)

    def cancel(self) -> None:
        """Fetch no more, and leave the group when all taken tasks are settled."""
        with suppress(ClientClosed):
            self._host.schedule(self._feed.stop)

    def wait_closed(self, timeout: float) -> None:
        with suppress(ClientClosed, TimedOut):
            self._client._call(lambda _deadline: self._feed.ended(), timeout)

    # The rest runs in the client's thread.

    async def _join(self, topic: str, deadline: float) -> None:
        core = self._host.core
        options = FeedOptions(MAX_RECORDS_AT_ONCE, order=None, buffer=MAX_RECORDS_AT_ONCE, stop_timeout=math.inf)
        self._feed = await core.feed([topic], deadline, Consume(group=topic, protocol="share"), options)
        assert isinstance(self._feed.consumer, JobConsumer)
        self._jobs = self._feed.consumer.jobs
        self._add_to_backlog = self._jobs.deliver
        self._jobs.free, self._jobs.deliver = self._wanted, self._fetched
        core.loop.background(self._feed.ended()).then(lambda _ended: self._wake())

    def _wanted(self) -> int:
        return 0 if self._feed.stopping or self._stalled else self._capacity() - self._feed.backlog.ready

    def _fetched(self, position: JobPosition, records: list[Message]) -> None:
        self._add_to_backlog(position, records)
        loop = self._host.core.loop
        loop.at(loop.now + MAX_BUFFERED_S, self._return_untaken, {(each.partition, each.offset) for each in records})
        self._wake()

    def _return_untaken(self, fetched: set[tuple[int, int]]) -> None:
        backlog = self._feed.backlog
        if ready := backlog.ready:
            backlog.drop(lambda item: not item.started and (item.record.partition, item.record.offset) in fetched)
            if backlog.ready < ready:
                self._stalled = True
                self._wake()

    def _settle(self, item: WorkItem, how: Settlement) -> None:
        item.started = how != "return"
        self._feed.backlog.settle(item, finished=how == "accept")
        self._feed.pump_soon()
        if how == "reject":  # the feed only accepts and releases, so its release is replaced before it is sent
            self._feed.pump()
            position = self._jobs.positions.get(TopicPartition(item.record.topic, item.record.partition))
            if position is not None and item.record.offset in position.outcomes:
                position.acknowledge(item.record.offset, REJECT)
