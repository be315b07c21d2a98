"""RetryTopics: the retry topics of the share groups that this node coordinates."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from twisted.internet.defer import Deferred, TimeoutError
from twisted.logger import Logger

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.change_refusals import ClusterChangeRefused, NotCaughtUp
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators, deferred_reply
from nebula.broker.kafka.refusals import code_of
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.queues.group_retries import GroupRetries
from nebula.broker.queues.retries.calls import scan_retries
from nebula.broker.queues.retries.due_retries import find_due_retries
from nebula.broker.queues.retries.log_scans import scan_partition
from nebula.broker.queues.retries.ownership import RetryOwnership, is_closed
from nebula.broker.queues.states import ShareStates
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.schedules.calls import get_schedule_status
from nebula.broker.schedules.steering import ask_for_step
from nebula.broker.schedules.types import RetryAction
from nebula.cluster.access.acls import Operation
from nebula.cluster.configs import BadConfig
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.share import NewState, ShareGroup
from nebula.cluster.shares.records import ShareKey, ShareState
from nebula.cluster.topics import BadTopicName, Topic
from nebula.levels import OWNED_RETRIES
from nebula.model import NebulaError, NotLeading
from nebula.records.job_selection import JobRange, JobSelection
from nebula.records.retries import PREFIX, RetryTopicStatus, retry_topic
from nebula.wire import errors


class RetryTopics(NodeService, GroupRetries):
    """Serves the group APIs, and checks the retry topics about once a second."""

    log = Logger()

    def __init__(
        self,
        *,
        cluster: ClusterView,
        replicas: Replicas,
        topics: TopicCreation,
        groups: Coordinators,
        states: ShareStates,
        calls: PeerCalls,
        turns: Turns,
    ) -> None:
        GroupRetries.__init__(self)
        self._cluster, self._replicas, self._calls, self._turns = cluster, replicas, calls, turns
        self._groups, self._states = groups, states
        self._ownership = RetryOwnership(cluster, topics)
        self._topics_version = -1
        self._has_topics = self._is_checking = False
        groups.retries = self

    def serve_peers(self) -> None:
        scan_retries.serve(self._calls, partial(scan_partition, self._replicas, self._turns))

    def tick(self) -> None:
        """Check all retry topics, because workers of 0.6.0 request no set-up, and a stopped queue has no workers."""
        cluster, topics = self._cluster, self._cluster.state.topics
        if topics.version != self._topics_version:
            self._topics_version = topics.version
            self._has_topics = any(name.startswith(PREFIX) for name in topics.topics)
        if self._has_topics and not self._is_checking and cluster.caught_up and cluster.finalized(OWNED_RETRIES):
            Deferred.fromCoroutine(self._check_all()).addErrback(
                lambda failure: self.log.failure("the retry topics could not be checked", failure)
            )

    async def _check_all(self) -> None:
        self._is_checking, pace = True, Pace(self._turns)
        try:
            shards = self._groups.shards()
            queues = [group for each in shards for group in each.groups.values() if isinstance(group, ShareGroup)]
            async for group in pace.through(queues, 10):
                with suppress(NebulaError, TimeoutError):
                    await self._ownership.adopt(group, is_wanted=False)
                    await self._ownership.follow(group)
        finally:
            self._is_checking = False

    async def set_up(
        self, group: ShareGroup, topics: Sequence[str], creates: bool, may: Callable[[Operation], bool]
    ) -> RetryTopicStatus:
        cluster, name = self._cluster, retry_topic(group.name)
        with _as_group_error(group.name):
            if cluster.topic(name) is None and name not in topics:
                # A mirror or a restore that is filling a topic may bring the retry topic too.
                if not creates or all(cluster.state.topics.topics[each].copies_offsets for each in topics):
                    return RetryTopicStatus.MISSING
                await self._ownership.create(group, topics)
            await self._ownership.adopt(group, is_wanted=name not in topics)
            if creates and name not in topics and may(Operation.READ) and may(Operation.WRITE):
                await self._ownership.adopt_unused(group)
            topic = cluster.state.topics.retries_of(group.name)
            if topic is None:
                is_used = (name, 0) in group.partitions and cluster.state.topics.schedules_of(name) is not None
                return RetryTopicStatus.MIXED if is_used and may(Operation.READ) else RetryTopicStatus.FOREIGN
            if not may(Operation.READ):
                return RetryTopicStatus.DENIED
            await self._ownership.follow(group, topics)
            return RetryTopicStatus.READY

    async def scheduled(self, group: str) -> int:
        topic = self._cluster.state.topics.schedules_of(retry_topic(group))
        if topic is None:
            return 0
        with _as_group_error(group):
            status = await self._cluster.ask_leader(topic.partitions[0].group, get_schedule_status, topic.name, 0)
            if status["pending"] is None:
                raise NotLeading(f"{topic.name} is {status['state']}")
            return status["pending"]

    async def count(self, group: ShareGroup, jobs: list[JobRange] | None) -> int:
        with _as_group_error(group.name):
            if (topic := await self._writable_topic(group)) is None:
                return 0
            scheduled = await self._apply_to_scheduled(group, "count", jobs)
            due, _positions = await self._find_due(group, topic, jobs)
            return scheduled + due

    async def discard(self, group: ShareGroup, jobs: list[JobRange]) -> None:
        with _as_group_error(group.name):
            if not jobs or (topic := await self._writable_topic(group)) is None:
                return
            shard = self._groups.shard(group.name)
            await self._apply_to_scheduled(group, "discard", jobs)  # first, because they may become due meanwhile
            _due, positions = await self._find_due(group, topic, jobs)
            if positions:
                if code := max(await shard.states.initialize(group, positions)):
                    raise GroupError(code)
                group.mark_initialized(positions)
                await deferred_reply(group.save)

    async def _writable_topic(self, group: ShareGroup) -> Topic | None:
        """The retry topic, if its retries may be discarded."""
        if self._cluster.finalized(OWNED_RETRIES):
            await self._ownership.adopt(group, is_wanted=False)
        topic = self._cluster.state.topics.retries_of(group.name)
        return None if topic is None or is_closed(topic) else topic

    async def _apply_to_scheduled(self, group: ShareGroup, action: RetryAction, jobs: list[JobRange] | None) -> int:
        """Count or discard the scheduled retries of these jobs, for as long as this node coordinates the group."""
        shard, step, count = self._groups.shard(group.name), None, 0
        while step is None or step.start < step.end:
            if not shard.alive or shard.groups.get(group.name) is not group:
                raise GroupError(errors.NOT_COORDINATOR)
            step = await ask_for_step(self._cluster, group.name, action, JobSelection(jobs), step)
            count += step.retries
        return count

    async def _find_due(
        self, group: ShareGroup, topic: Topic, jobs: list[JobRange] | None
    ) -> tuple[int, list[NewState]]:
        """The number of these jobs' unfinished retries in the retry topic, and the positions that skip them."""
        keys = [(ShareKey(group.name, topic.topic_id, partition), 0) for partition in range(len(topic.partitions))]
        count, positions = 0, []
        for partition, state in enumerate(await self._states.describe(keys, with_spans=True, strict=True)):
            initial_state = ShareState(0, start=topic.retries.start_of(partition) if topic.retries else 0)
            due = await find_due_retries(self._cluster, topic.partitions[partition].group, state or initial_state, jobs)
            if due.retries:
                count += due.retries
                tp = TopicIdPartition(bytes.fromhex(topic.topic_id), partition)
                positions.append(NewState(topic.name, tp, due.start, due.spans))
        return count, positions

    async def discard_all(self, group: ShareGroup) -> None:
        with _as_group_error(group.name):
            if (topic := await self._writable_topic(group)) is not None:
                await self._apply_to_scheduled(group, "discard", None)
                await self._ownership.skip_records(self._cluster.topic(topic.name) or topic)


@contextmanager
def _as_group_error(group: str) -> Iterator[None]:
    """Convert an error to one that the group APIs can return."""
    try:
        yield
    except GroupError:
        raise
    except (NebulaError, TimeoutError) as error:
        if isinstance(error, ClusterChangeRefused | BadTopicName | BadConfig) and not isinstance(error, NotCaughtUp):
            raise GroupError(code_of(error), str(error)) from error
        text = f"The retries of group {group} are unavailable: {error}"
        raise GroupError(errors.COORDINATOR_LOAD_IN_PROGRESS, text) from error
