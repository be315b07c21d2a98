"""The retries of a queue's failed jobs. `nebula.records.retries` is their format.

A job waits for its next attempt in the first of these places that is possible:

1. In its partition, released with a delay, if the pause is short. That is the cheapest way, but it uses one of the
   group's deliveries and a place in the partition's window, and does not record when the job first failed.
2. In the group's retry topic, as a schedule. The job is accepted only after the schedule is stored.
3. In its partition after all, if the retry topic cannot be used and the job has a delivery left.
4. In the worker, which renews its lock. After a stop or a crash, the next worker starts it at once.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.client.core.administration.acls import OPERATIONS
from nebula.client.core.administration.admin import TopicCalls
from nebula.client.core.administration.groups import GroupCalls
from nebula.client.core.administration.letter_topics import size_for_copies
from nebula.client.core.connections.apis import METADATA
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.jobs.backlog import WorkItem
from nebula.client.core.loop import Promise, Task
from nebula.client.core.producing.producer import Publisher
from nebula.client.core.producing.schedules import UNSUPPORTED, cluster_level, find_schedule_topic, schedule_record
from nebula.client.core.records.building import Message, counted_deliveries, delivered
from nebula.client.core.shares.member import ShareGroupConsumer
from nebula.errors.client import (
    CancelledByCaller,
    ClientClosed,
    ClientError,
    NoSuchTopic,
    NotAuthorised,
    RecordTooLarge,
    TimedOut,
    TopicExists,
    UnsupportedByBroker,
)
from nebula.errors.permissions import command
from nebula.levels import SCHEDULES
from nebula.model import TopicPartition
from nebula.records.retries import RetryState, job_headers, retry_id, retry_topic
from nebula.records.schedules import DUE_MS, schedule_topic
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.wire import bodies

SHORT_PAUSE_S = 10.0
"""The longest pause for which a job stays in its partition. The default pauses are all shorter."""
MAX_RELEASED = 200
"""The jobs that one worker lets wait in their partitions at a time. A partition's window holds 2,000."""
MAX_WAITING = 1000
"""The failed jobs that a worker may have besides those for its handlers."""
DUE_STEPS_MS = (30.0, 1000), (3.0, 100), (0.0, 1)
"""From these pauses on, due times are rounded up to these steps. The broker delivers the retries that are due together
in one transaction, and with jitter each would otherwise need its own.
"""
MAX_ERROR_LENGTH = 200
"""The characters of the last error that a retry has. Each attempt stores them again."""
DISCOVERY_S = 30.0
"""Seconds between two checks of whether another worker has created the retry topic."""
SET_UP_AGAIN_S = 30.0
"""Seconds for which a worker does without a retry topic that it was refused."""
POLL_S = 0.1
"""Seconds between two checks of whether the group has begun to read the retry topic."""
MAX_PASS_ON_S = 60.0
"""The longest pause of a retry that keeps reaching workers which do not read its job's topic."""


class NextAttempt(NamedTuple):
    """When a failed job is to run again, and its history until then."""

    pause: float
    attempts: int
    """The failed attempts so far."""
    elapsed: float
    """Seconds from the first failure until the next attempt."""
    error: str
    counts: bool = True
    """False if the job was postponed without using an attempt."""


class RetryTopic:
    """A worker's use of its group's retry topic: it finds or creates the topic, subscribes, and writes schedules."""

    def __init__(self, cluster: Cluster, publisher: Publisher, consumer: ShareGroupConsumer) -> None:
        self._cluster, self._loop = cluster, cluster.loop
        self._publisher = publisher
        self._consumer = consumer
        self._group = consumer.coordinator.group
        self.name = retry_topic(self._group)
        self._schedules = schedule_topic(self.name)
        self.is_checked = False
        """Whether the worker has looked for retries that earlier workers have left."""
        self._set_up: Task[bytes] | None = None
        """The latest set-up. Its result is the ID of the schedule topic."""
        self._refused_until = -math.inf

    async def discover(self) -> None:
        """Subscribe once the topic exists, because any worker of the group must be able to run a retry."""
        while self._consumer.closed is None and self.name not in self._consumer.membership.topics:
            try:
                if await self._is_readable():
                    await self.set_up()
            except (CancelledByCaller, ClientClosed):
                raise
            except NotAuthorised:
                return  # each further refusal would be in the broker's log
            except ClientError:
                pass
            finally:
                self.is_checked = True
            await self._loop.sleep(DISCOVERY_S)
        self.is_checked = True

    def set_up(self) -> Task[bytes]:
        """Make the topic ready for schedules, unless it is. The task fails with a ClientError if that is impossible."""
        if self._set_up is None or (self._set_up.error is not None and self._loop.now >= self._refused_until):
            self._set_up = self._loop.spawn(self._prepare())
        return self._set_up

    async def _prepare(self) -> bytes:
        cluster, deadline = self._cluster, self._loop.now + self._cluster.settings.timeout
        try:
            if await cluster_level(cluster, deadline) < SCHEDULES:
                raise UnsupportedByBroker(UNSUPPORTED)
            if await cluster.missing_topics([self.name], deadline):
                admin = TopicCalls(cluster)
                size = await size_for_copies(admin, self._consumer.membership.topics, deadline)
                with suppress(TopicExists):
                    await admin.create(self.name, deadline, 1, configs={"max.message.bytes": size})
            cluster.metadata.topics.pop(self._schedules, None)  # it may have been deleted
            await find_schedule_topic(cluster, self._schedules, deadline, bool, bool)
            identity = (await cluster.topic(self._schedules, deadline)).id
            while not (await self._is_readable() and await self._has_begun(deadline)):
                if self._loop.now >= deadline or self._consumer.closed is not None:
                    raise TimedOut(f"group {self._group!r} has not begun to read {self.name}")
                await self._loop.sleep(POLL_S)
        except ClientError as failed:
            self._refused_until = self._loop.now + (POLL_S if failed.retriable else SET_UP_AGAIN_S)
            raise
        return identity

    async def _is_readable(self) -> bool:
        """Whether the schedule topic exists, which has the ACLs of its target.

        :raises NotAuthorised: the worker may not read it. A subscription would then stop the worker.
        """
        cluster = self._cluster
        body: bodies.MetadataRequest = {
            "topics": [{"name": self._schedules}],
            "allow_auto_topic_creation": False,
            "include_topic_authorized_operations": True,
        }
        response = await cluster.any_node(METADATA, body, self._loop.now + cluster.settings.request_timeout)
        for row in response.body["topics"]:
            may_read = row.get("topic_authorized_operations", 0) >> OPERATIONS["read"] & 1
            if row["error_code"] == errors.TOPIC_AUTHORIZATION_FAILED or not (row["error_code"] or may_read):
                raise cluster.refusal(errors.TOPIC_AUTHORIZATION_FAILED, self.name, "READ", "TOPIC", self.name)
        return any(not row["error_code"] for row in response.body["topics"])

    async def _has_begun(self, deadline: float) -> bool:
        """Subscribe, and return whether the group has stored a start offset for each partition.
        A group that starts at the latest offset would skip a retry that arrives before that."""
        self._consumer.add_topic(self.name)
        partitions = range(len((await self._cluster.topic(self.name, deadline)).leaders))
        begun = await GroupCalls(self._cluster).share_offsets(self._group, deadline)
        return all(TopicPartition(self.name, number) in begun for number in partitions)

    async def schedule(self, job: Message, state: RetryState, due_ms: int) -> None:
        """Store a job's retry. :raises ClientError: it may not be stored, or may never be read."""
        set_up, metadata = self.set_up(), self._cluster.metadata
        if set_up.done and set_up.error is None and not metadata.partitions(self.name):
            self._set_up = None  # a fetch has found the topic deleted, and publishing would wait for its timeout
            set_up = self.set_up()
        identity = await set_up
        record = job.key, job.value, None, state.headers(job.headers), None
        at, now_ms = min(due_ms, DUE_MS.stop - 1000) / 1000, self._cluster.environment.wall_ms()
        stored = schedule_record(record, at, retry_id(state, job.key, job.value), now_ms)
        try:
            await self._publisher.one(self._schedules, self._publisher.prepared(*stored))
            if (known := metadata.topics.get(self._schedules)) is not None and known.id != identity:
                raise NoSuchTopic(f"{self.name} was deleted")
        except NoSuchTopic:
            if self._set_up is set_up:
                self._set_up = None
            raise


class JobRetries:
    """Lets the failed jobs of one worker wait, in the places that the module's docstring lists."""

    def __init__(self, feed: Any, cluster: Cluster, topic: RetryTopic, clock_ahead_ms: Callable[[], int]) -> None:
        """`feed` is the worker's `QueueFeed`, and `clock_ahead_ms` is as in its options."""
        self._feed = feed
        self._cluster, self._loop = cluster, cluster.loop
        self.topic = topic
        self._clock_ahead_ms = clock_ahead_ms
        self._is_timed = feed.options.retries_are_timed
        self._released: list[float] = []
        """A heap of the times at which the jobs that this worker has released are due."""
        self._warned: set[object] = set()
        self._loop.background(topic.discover())
        if self._is_timed:  # a missing permission is then reported at the start, and not in the first outage
            topic.set_up().then(self._check_set_up)

    def _check_set_up(self, task: Promise[bytes]) -> None:
        if isinstance(task.error, ClientError) and not task.error.retriable:
            self._warn_unusable(task.error)

    def restore(self, item: WorkItem) -> None:
        """Give a record of the retry topic the form and the history of its job."""
        record = item.record
        if (state := RetryState.of(record.headers)) is None:
            return
        job = Message(
            state.topic, state.partition, state.offset, state.timestamp, *record[4:6], job_headers(record.headers)
        )
        counted = state.attempts + counted_deliveries(record)
        item.job = delivered(job, counted, state.deliveries + (record.deliveries or 1) - counted, True)
        item.history = state
        if state.attempts:
            item.failing_since = self._loop.now - (state.elapsed_ms + self._late_ms(item, state)) / 1000

    def _now_ms(self, item: WorkItem) -> int:
        """The time, which is no earlier than the broker's when it delivered a retry."""
        now_ms = self._cluster.environment.wall_ms() + self._clock_ahead_ms()
        return now_ms if item.history is None else max(now_ms, item.record.timestamp)

    def _late_ms(self, item: WorkItem, state: RetryState) -> int:
        return max(0, self._now_ms(item) - state.due_ms, item.record.timestamp - state.due_ms)

    def postpone(self, item: WorkItem, attempt: NextAttempt) -> None:
        """Let a job wait whose handler has ended. It counts as running until that is arranged, so a stop waits."""
        while self._released and self._released[0] <= self._loop.now:
            heappop(self._released)
        is_short = attempt.pause <= SHORT_PAUSE_S and len(self._released) < MAX_RELEASED and not self._is_timed
        if is_short and self._release(item, attempt):
            return
        job, due_ms = item.job, self._now_ms(item) + math.ceil(attempt.pause * 1000)
        added_ms = -due_ms % next(step for shortest, step in DUE_STEPS_MS if attempt.pause >= shortest)
        due_ms += added_ms
        history = attempt.attempts, job.deliveries or 1, math.ceil(attempt.elapsed * 1000) + added_ms, due_ms
        origin = job.topic, job.partition, job.offset, job.timestamp
        self._schedule_soon(item, RetryState(*origin, *history, attempt.error[:MAX_ERROR_LENGTH]), due_ms, attempt)

    def pass_on(self, item: WorkItem) -> None:
        """Schedule a retry again, unchanged, for a worker of the group that reads its job's topic."""
        state = item.history
        assert state is not None
        late_s = self._late_ms(item, state) / 1000
        if late_s >= MAX_PASS_ON_S:
            self._warn(
                state.topic,
                f"a retry in {self.topic.name} waits for a worker of its group that reads the topic {state.topic!r}",
            )
        pause = min(max(late_s / 4, POLL_S), MAX_PASS_ON_S)
        unchanged = NextAttempt(pause, state.attempts, 0.0, state.error, counts=False)
        self._schedule_soon(item, state, self._now_ms(item) + math.ceil(pause * 1000), unchanged)

    def _schedule_soon(self, item: WorkItem, state: RetryState, due_ms: int, attempt: NextAttempt) -> None:
        fetcher = self._feed.fetcher
        if len(fetcher.waiting) < MAX_WAITING:
            fetcher.waiting.add(item)
            fetcher.pump_soon()
        self._loop.background(self._schedule(item, state, due_ms, attempt))

    async def _schedule(self, item: WorkItem, state: RetryState, due_ms: int, attempt: NextAttempt) -> None:
        feed, due_at = self._feed, self._loop.now + attempt.pause
        try:
            await self.topic.schedule(item.job, state, due_ms)
        except (CancelledByCaller, ClientClosed):
            raise
        except ClientError as failed:
            if feed.delivery_limit or self._is_timed:  # with Kafka, the worker is the usual place
                self._warn_unusable(failed)
            attempt = attempt._replace(pause=max(0.0, due_at - self._loop.now))
            if not self._release(item, attempt):
                feed.backlog.pause(item)
                feed.retry(item, attempt.pause)
        else:
            feed.backlog.settle(item)
        feed.pump_soon()

    def _release(self, item: WorkItem, attempt: NextAttempt) -> bool:
        """Let a job wait in its partition. False: the broker would give it up, or count what is no attempt."""
        has_delivery = counted_deliveries(item.record) < self._feed.delivery_limit
        if not (has_delivery and attempt.counts and attempt.pause * 1000 <= self._feed.fetcher.delay_max_ms):
            return False
        heappush(self._released, self._loop.now + attempt.pause)
        item.delay = attempt.pause
        self._feed.backlog.settle(item, finished=False)
        self._feed.pump_soon()
        return True

    def _warn_unusable(self, error: ClientError) -> None:
        if self._feed.stopping:
            return
        if isinstance(error, NotAuthorised) and error.kafka_code == errors.TOPIC_AUTHORIZATION_FAILED:
            grant = command(self._cluster.settings.user or "USER", "CREATE,READ,WRITE", "TOPIC", self.topic.name)
            error = NotAuthorised(f"the worker must create, read and write that topic. To allow it, run: {grant}")
        which = "a job" if isinstance(error, RecordTooLarge) else "jobs"
        self._warn(
            type(error),
            f"{which} cannot wait in {self.topic.name}, so retries wait in their partitions or in the worker, "
            f"where many of them delay other jobs: {error}",
        )

    def _warn(self, subject: object, text: str) -> None:
        if subject not in self._warned:
            self._warned.add(subject)
            self._cluster.environment.warn(text)
