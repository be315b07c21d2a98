"""A queue's retry topic, in which failed jobs wait as schedules. `nebula.records.retries` is their format."""

import math
import shlex
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import quote

from nebula.client.core.administration.acls import OPERATIONS
from nebula.client.core.administration.groups import GroupCalls
from nebula.client.core.connections.apis import METADATA
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.jobs.job import AttemptHistory, NextAttempt, RetryReason
from nebula.client.core.jobs.queue.acknowledgements import QueueJob
from nebula.client.core.jobs.queue.member import ShareGroupConsumer
from nebula.client.core.loop import Task
from nebula.client.core.producing.producer import Publisher
from nebula.client.core.producing.schedules import UNSUPPORTED, cluster_level, find_schedule_topic, schedule_record
from nebula.client.core.records.building import Message, counted_deliveries, delivered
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
from nebula.model import TopicPartition
from nebula.records.retries import (
    CREATE_TOPIC,
    FIND_TOPIC,
    GROUP_CONFIG,
    RetryState,
    RetryTopicStatus,
    job_headers,
    retry_id,
    retry_topic,
)
from nebula.records.schedules import DUE_MS, schedule_topic
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.wire import bodies

DUE_STEPS_MS = (30.0, 1000), (3.0, 100), (0.0, 1)
"""Pairs of a minimum pause in seconds, and the step to which its due times are rounded up. The broker delivers the
retries that are due together in one transaction, and with jitter each would otherwise need its own."""
MAX_ERROR_LENGTH = 200
"""The characters of the last error that a retry has. Each attempt stores them again."""
DISCOVERY_S = 30.0
"""Seconds between two checks of whether another worker has created the retry topic."""
SET_UP_AGAIN_S = 30.0
"""Seconds until a worker tries again to set up a retry topic that was refused."""
POLL_S = 0.1
"""Seconds between two checks of whether the group has begun to read the retry topic."""
MAX_PASS_ON_S = 60.0
"""The longest pause of a retry that keeps reaching workers which do not read its job's topic."""
MIN_UNREAD_PAUSE_S = 10.0
"""The shortest pause of a retry whose topic no member of the group reads. Its workers may only be restarting."""
READERS_S = 2.0
"""The timeout of the check whether a member reads a topic, and the seconds for which its result is used."""
FOREIGN_TOPIC = "a user's own topic has that name. If it is meant for the retries, give it the config {config}"


class RetryTopic:
    """A worker's use of its group's retry topic: it finds or creates the topic, subscribes, and writes schedules."""

    def __init__(
        self, cluster: Cluster, publisher: Publisher, consumer: ShareGroupConsumer, clock_ahead_ms: Callable[[], int]
    ) -> None:
        self._clock_ahead_ms = clock_ahead_ms
        self._cluster, self._loop = cluster, cluster.loop
        self._publisher = publisher
        self._consumer = consumer
        self._group = consumer.coordinator.group
        self.name = retry_topic(self._group)
        self._schedules = schedule_topic(self.name)
        self._topics = consumer.membership.topics
        """The topics that the program has named."""
        self.is_checked = False
        """Whether the worker has looked for retries that earlier workers have left."""
        self._set_up: Task[bytes] | None = None
        """The latest set-up. Its result is the ID of the schedule topic."""
        self._refused_until = -math.inf
        self._warned: set[object] = set()
        self._reader_checks: dict[str, Task[bool | None]] = {}
        """For each topic, the latest result of `_has_reader`."""
        self._reader_checks_until = -math.inf

    # Setting up.

    async def discover(self) -> None:
        """Subscribe once the topic exists, because any worker of the group must be able to run a retry."""
        while self._consumer.closed is None:
            try:
                if self.name not in self._consumer.membership.topics:
                    status = await self._status(FIND_TOPIC, self._loop.now + self._cluster.settings.request_timeout)
                    if status in (RetryTopicStatus.READY, RetryTopicStatus.MIXED):
                        self._consumer.add_topic(self.name)
                    if status == RetryTopicStatus.READY:
                        await self.set_up()
                elif all(tp.topic != self.name for tp in self._consumer.positions):
                    await self._warn_if_denied()
            except CancelledByCaller, ClientClosed:
                raise
            except ClientError:
                pass
            finally:
                self.is_checked = True
            await self._loop.sleep(DISCOVERY_S)
        self.is_checked = True

    async def _warn_if_denied(self) -> None:
        """Warn if the group has gained a topic that this worker may not read, because its retries then wait."""
        deadline = self._loop.now + self._cluster.settings.request_timeout
        if await self._status(FIND_TOPIC, deadline) == RetryTopicStatus.DENIED:
            self.warn_unusable(self._denial())

    def _denial(self) -> ClientError:
        return self._cluster.refusal(errors.TOPIC_AUTHORIZATION_FAILED, self.name, "READ", "TOPIC", self.name)

    def tolerate(self, topic: str, error: ClientError) -> bool:
        """Whether the worker can continue after a refused fetch. It does without the retry topic if that is denied."""
        if topic != self.name or topic in self._topics or not isinstance(error, NotAuthorised):
            return False
        if topic in self._consumer.membership.topics:
            self.warn_unusable(error)
            self._set_up = None
            self._consumer.remove_topic(topic)
        return True

    async def _status(self, request: int, deadline: float) -> int:
        """Ask the group's coordinator for the topic, once the group exists."""
        if not await cluster_level(self._cluster, deadline):
            return RetryTopicStatus.UNMANAGED
        ask = partial(GroupCalls(self._cluster).retry_topic_status, self._group, self._topics, request, deadline)
        while (status := await ask()) == RetryTopicStatus.NO_GROUP:
            if self._loop.now >= deadline or self._consumer.closed is not None:
                raise TimedOut(f"no worker has joined group {self._group!r}")
            await self._loop.sleep(POLL_S)
        return status

    async def _create(self, deadline: float) -> None:
        """Create the topic, unless it exists. :raises ClientError: this worker cannot store retries in it."""
        match await self._status(CREATE_TOPIC, deadline):
            case RetryTopicStatus.MISSING:
                raise NoSuchTopic(f"no topic of group {self._group!r} is open yet")
            case RetryTopicStatus.MIXED if self.name not in self._topics:
                pass  # the group's workers already use it, under its own ACLs
            case RetryTopicStatus.FOREIGN | RetryTopicStatus.MIXED:
                raise TopicExists(FOREIGN_TOPIC.format(config=f"{GROUP_CONFIG}={quote(self._group)}"))
            case RetryTopicStatus.DENIED:
                raise self._denial()
            case RetryTopicStatus.UNMANAGED:
                raise UnsupportedByBroker(UNSUPPORTED)

    def set_up(self) -> Task[bytes]:
        """Make the topic ready for schedules, unless it is. The task fails with a ClientError if that is impossible."""
        if self._set_up is None or (self._set_up.error is not None and self._loop.now >= self._refused_until):
            self._set_up = self._loop.spawn(self._prepare())
        return self._set_up

    async def _prepare(self) -> bytes:
        cluster, deadline = self._cluster, self._loop.now + self._cluster.settings.timeout
        try:
            await self._create(deadline)
            cluster.metadata.topics.pop(self._schedules, None)  # it may have been deleted
            await find_schedule_topic(
                cluster, self._schedules, deadline, only_cancels=lambda: False, is_ordinary=lambda: False
            )
            identity = (await cluster.topic(self._schedules, deadline)).id
            while not (await self._is_readable() and await self._has_begun(deadline)):
                if self._loop.now >= deadline or self._consumer.closed is not None:
                    raise TimedOut(f"group {self._group!r} has not begun to read {self.name}")
                await self._loop.sleep(POLL_S)
        except ClientError as error:
            self._refused_until = self._loop.now + (POLL_S if error.retriable else SET_UP_AGAIN_S)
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
                raise self._denial()
        return any(not row["error_code"] for row in response.body["topics"])

    async def _has_begun(self, deadline: float) -> bool:
        """Subscribe, and return whether the group has stored a start offset for each partition.
        A group that starts at the latest offset would skip a retry that arrives before that."""
        self._consumer.membership.repeat_subscription()  # the coordinator ignores the topic while it is denied
        self._consumer.add_topic(self.name)
        partitions = range(len((await self._cluster.topic(self.name, deadline)).leaders))
        begun = await GroupCalls(self._cluster).share_offsets(self._group, deadline)
        return all(TopicPartition(self.name, number) in begun for number in partitions)

    # Storing and restoring jobs.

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
        except NoSuchTopic, NotAuthorised:  # the group's permissions end with the topic
            if self._set_up is set_up:
                self._set_up = None
            raise

    def state_for(self, job: QueueJob, attempt: NextAttempt) -> RetryState:
        """Return the origin, history and due time to store with a job's retry."""
        message, due_ms = job.message, self.now_ms(job) + math.ceil(attempt.pause * 1000)
        added_ms = _rounding_ms(due_ms, attempt.pause)
        elapsed_ms = math.ceil(attempt.elapsed * 1000) + added_ms if attempt.elapsed or attempt.history.attempts else 0
        history = attempt.history.attempts, message.deliveries or 1, elapsed_ms, due_ms + added_ms
        return RetryState(
            message.topic,
            message.partition,
            message.offset,
            message.timestamp,
            *history,
            attempt.error[:MAX_ERROR_LENGTH],
        )

    def restore(self, job: QueueJob, pause_end_ms: int) -> RetryState | None:
        """Give a record of this topic the form and the history of its job. None: it is not a retry.
        The time for which a due retry has waited for the end of its queue's pause does not count."""
        record = job.record
        if (state := RetryState.of(record.headers)) is None:
            return None
        original = Message(
            state.topic,
            state.partition,
            state.offset,
            state.timestamp,
            record.key,
            record.value,
            job_headers(record.headers),
        )
        counted = state.attempts + counted_deliveries(record)
        job.message = delivered(original, counted, state.deliveries + (record.deliveries or 1) - counted, True)
        could_start_ms = max(state.due_ms, pause_end_ms)
        failing_since = self._loop.now - (state.elapsed_ms + max(0, self.now_ms(job) - could_start_ms)) / 1000
        job.set_history(AttemptHistory(counted - 1, failing_since if state.attempts or state.elapsed_ms else None))
        return state

    async def pass_on(self, job: QueueJob, state: RetryState) -> tuple[NextAttempt, int]:
        """The next attempt and the due time of a retry that another worker must run, because this one does not read
        its job's topic. The pause grows with the time for which the retry has been due."""
        if self._loop.now >= self._reader_checks_until:
            self._reader_checks, self._reader_checks_until = {}, self._loop.now + READERS_S
        if state.topic not in self._reader_checks:
            self._reader_checks[state.topic] = self._loop.spawn(self._has_reader(state.topic))
        has_reader = await self._reader_checks[state.topic]
        late_s = self._late_s(job, state)
        if has_reader is False or (has_reader is None and late_s >= MAX_PASS_ON_S):
            self._warn(
                state.topic,
                f"retries in {self.name} wait for a worker of their group that reads the topic {state.topic!r}. "
                f"Start one, or discard them; `nebula job list {shlex.quote(self._group)}` shows them",
            )
        pause = min(max(late_s, MIN_UNREAD_PAUSE_S) if has_reader is False else max(late_s / 4, POLL_S), MAX_PASS_ON_S)
        due_ms = self.now_ms(job) + math.ceil(pause * 1000)
        attempt = NextAttempt(RetryReason.POSTPONED, pause, job.history, 0.0, state.error)
        return attempt, due_ms + _rounding_ms(due_ms, MAX_PASS_ON_S if has_reader is False else pause)

    async def _has_reader(self, topic: str) -> bool | None:
        """Whether a member of the group reads a topic; None if this worker cannot tell."""
        cluster, deadline = self._cluster, self._loop.now + READERS_S
        try:
            members = await GroupCalls(cluster).share_members(self._group, deadline)
            if any(tp.topic == topic for member in members for tp in member.assignment):
                return True
            is_missing = await cluster.missing_topics([topic], deadline)
        except CancelledByCaller, ClientClosed:
            raise
        except ClientError:
            return None
        # A group is described without the topics that the user may not see.
        return False if is_missing or cluster.metadata.partitions(topic) else None

    def now_ms(self, job: QueueJob) -> int:
        """The time, which is no earlier than the broker's when it delivered a retry."""
        now_ms = self._cluster.environment.wall_ms() + self._clock_ahead_ms()
        return max(now_ms, job.record.timestamp) if job.message.topic != job.record.topic else now_ms

    def _late_s(self, job: QueueJob, state: RetryState) -> float:
        return max(0, self.now_ms(job) - state.due_ms) / 1000

    def warn_unusable(self, error: ClientError) -> None:
        """Log that jobs cannot wait here, once for each kind of error."""
        if isinstance(error, NotAuthorised) and error.kafka_code == errors.TOPIC_AUTHORIZATION_FAILED:
            grant = command(self._cluster.settings.user or "USER", "CREATE,READ,WRITE", "TOPIC", self.name)
            error = NotAuthorised(
                f"the worker needs `read` on all topics of its group. Otherwise, an administrator can run: {grant}"
            )
        which = "a job" if isinstance(error, RecordTooLarge) else "jobs"
        self._warn(
            type(error),
            f"{which} cannot wait in {self.name}, so retries wait in their partitions or in the worker, "
            f"where many of them delay other jobs: {error}",
        )

    def _warn(self, subject: object, text: str) -> None:
        if subject not in self._warned:
            self._warned.add(subject)
            self._cluster.environment.warn(text)


def _rounding_ms(due_ms: int, pause_s: float) -> int:
    """The milliseconds by which a due time is rounded up after a pause of this length."""
    return -due_ms % next(step for shortest, step in DUE_STEPS_MS if pause_s >= shortest)
