"""RetryTopics: the retry topics of the share groups that this node coordinates."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from twisted.internet.defer import Deferred, TimeoutError
from twisted.logger import Logger

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.change_refusals import ClusterChangeRefused, NotCaughtUp
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators, deferred_reply
from nebula.broker.coordinators.group_retries import GroupRetries
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.kafka.refusals import code_of
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.retries.calls import give_up_due, give_up_scheduled, scan_passed_retries, scan_retries
from nebula.broker.retries.due_retries import DueRetries, find_due_retries
from nebula.broker.retries.giving_up import RetryLetters
from nebula.broker.retries.log_scans import scan_partition
from nebula.broker.retries.ownership import RetryOwnership
from nebula.broker.schedules.calls import get_schedule_status
from nebula.broker.schedules.steering import ask_for_step
from nebula.broker.schedules.types import RetryAction, SteeringStep
from nebula.cluster.access.acls import Operation
from nebula.cluster.configs import BadConfig
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.share import NewState, ShareGroup
from nebula.cluster.shares.records import ShareKey, ShareState
from nebula.cluster.topics import BadTopicName, Topic
from nebula.model import NebulaError, NotLeading
from nebula.records.job_selection import JobRange, JobSelection
from nebula.records.retries import PREFIX, RetryTopicStatus, retry_topic
from nebula.wire import errors

MAX_OFFSETS_PER_CALL = 200
"""The due retries whose dead letters one call asks for."""
NextStep = Callable[[SteeringStep | None], Awaitable[SteeringStep]]
"""Runs the step of an action on scheduled retries that follows the given one."""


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
        letters: RetryLetters,
    ) -> None:
        GroupRetries.__init__(self)
        self._cluster, self._replicas, self._calls, self._turns = cluster, replicas, calls, turns
        self._groups, self._states, self._letters = groups, states, letters
        self._ownership = RetryOwnership(cluster, topics)
        self._topics_version = -1
        self._has_topics = self._is_checking = False
        groups.retries = self

    def serve_peers(self) -> None:
        scan_passed_retries.serve(self._calls, partial(scan_partition, self._replicas, self._turns))
        scan_retries.serve(self._calls, partial(scan_partition, self._replicas, self._turns))
        self._letters.serve_peers(self._calls)

    def tick(self) -> None:
        """Check all retry topics, because workers of 0.6.0 request no set-up, and a stopped queue has no workers."""
        cluster, topics = self._cluster, self._cluster.state.topics
        if topics.version != self._topics_version:
            self._topics_version = topics.version
            self._has_topics = any(name.startswith(PREFIX) for name in topics.topics)
        if self._has_topics and not self._is_checking and cluster.caught_up:
            Deferred.fromCoroutine(self._check_all()).addErrback(
                lambda failure: self.log.failure("the retry topics could not be checked", failure)
            )

    async def _check_all(self) -> None:
        self._is_checking, pace = True, Pace(self._turns)
        try:
            shards = self._groups.shards()
            queues = [group for each in shards for group in each.active.values() if isinstance(group, ShareGroup)]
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
            scheduled = await self._apply_to_scheduled(group, self._step(group, "count", jobs))
            return scheduled + sum(len(each.offsets) for each in await self._find_due(group, topic, jobs))

    async def discard(self, group: ShareGroup, jobs: list[JobRange], as_letters: bool) -> None:
        with _as_group_error(group.name):
            if not jobs or (topic := await self._writable_topic(group)) is None:
                return
            shard, topic_id = self._groups.shard(group.name), bytes.fromhex(topic.topic_id)
            positions = [
                NewState(topic.name, TopicIdPartition(topic_id, partition), due.start, due.spans)
                for partition, due in enumerate(await self._drop_scheduled(group, topic, jobs, as_letters))
                if due.offsets
            ]
            if positions:
                if code := max(await shard.states.initialize(group, positions)):
                    raise GroupError(code)
                group.mark_initialized(positions)
                await deferred_reply(group.save)

    async def discard_all(self, group: ShareGroup) -> None:
        with _as_group_error(group.name):
            if (topic := await self._writable_topic(group)) is not None:
                await self._drop_scheduled(group, topic, None, as_letters=True)
                await self._ownership.skip_records(self._cluster.topic(topic.name) or topic)

    async def _drop_scheduled(
        self, group: ShareGroup, topic: Topic, jobs: list[JobRange] | None, as_letters: bool
    ) -> list[DueRetries]:
        """Drop the scheduled retries of these jobs, and then return the due ones, which the caller must skip.
        In this order, none is missed that becomes due meanwhile.

        :param as_letters: write the dead letters of both.
        """
        name, ask = group.name, self._cluster.ask_leader
        if not as_letters or not self._letters.are_wanted(name):
            await self._apply_to_scheduled(group, self._step(group, "discard", jobs))
            return await self._find_due(group, topic, jobs)
        if not await self.count(group, jobs):
            return []
        await self._letters.check_writable(name, topic)
        if (schedules := self._cluster.state.topics.schedules_of(topic.name)) is not None:

            def give_up(last: SteeringStep | None) -> Awaitable[SteeringStep]:
                start, end = (0, -1) if last is None else last[1:]
                return ask(schedules.partitions[0].group, give_up_scheduled, name, jobs, start, end)

            await self._apply_to_scheduled(group, give_up)
        found = await self._find_due(group, topic, jobs)
        for partition, due in enumerate(found):
            done, log = 0, topic.partitions[partition].group
            while offsets := due.offsets[done : done + MAX_OFFSETS_PER_CALL]:
                done += await ask(log, give_up_due, name, partition, offsets)
        return found

    async def _writable_topic(self, group: ShareGroup) -> Topic | None:
        """The retry topic, if its retries may be discarded."""
        await self._ownership.adopt(group, is_wanted=False)
        topic = self._cluster.state.topics.retries_of(group.name)
        return None if topic is None or topic.is_closed else topic

    def _step(self, group: ShareGroup, action: RetryAction, jobs: list[JobRange] | None) -> NextStep:
        return partial(ask_for_step, self._cluster, group.name, action, JobSelection(jobs))

    async def _apply_to_scheduled(self, group: ShareGroup, next_step: NextStep) -> int:
        """Run all steps of an action, for as long as this node coordinates the group. Return its number of retries."""
        shard, step, count = self._groups.shard(group.name), None, 0
        while step is None or step.start < step.end:
            if not shard.alive or shard.groups.get(group.name) is not group:
                raise GroupError(errors.NOT_COORDINATOR)
            step = await next_step(step)
            count += step.retries
        return count

    async def _find_due(self, group: ShareGroup, topic: Topic, jobs: list[JobRange] | None) -> list[DueRetries]:
        """The unfinished retries of `jobs` in each partition of the retry topic."""
        keys = [(ShareKey(group.name, topic.topic_id, partition), 0) for partition in range(len(topic.partitions))]
        found = []
        for partition, state in enumerate(await self._states.describe(keys, with_spans=True, strict=True)):
            initial_state = ShareState(0, start=topic.retries.start_of(partition) if topic.retries else 0)
            log = topic.partitions[partition].group
            found.append(await find_due_retries(self._cluster, log, state or initial_state, jobs))
        return found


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
