"""Writes the dead letters of the retries that a reset or a deletion of their group drops.

Such a letter is that of a record in the retry topic, so a resend returns it there, and no other group gets it.
The leaders of the retry topic and of its schedules write the letters, and the coordinator then drops the retries.
"""

from collections.abc import Sequence
from functools import partial

from attrs import define
from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.change_refusals import ClusterChangeRefused, NotCaughtUp
from nebula.broker.control.view import ClusterView
from nebula.broker.queues.dead_letters import DeadLetters, GivenUpJob
from nebula.broker.queues.letter_topics import LetterTarget
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.retries.calls import give_up_due, give_up_scheduled
from nebula.broker.schedules.service import Schedules
from nebula.broker.schedules.steering import WaitingRetry
from nebula.broker.schedules.types import SteeringStep
from nebula.cluster.group_configs import share_settings
from nebula.cluster.groups import GroupError
from nebula.cluster.shares import ShareSettings
from nebula.cluster.topics import BadTopicName, Topic
from nebula.model import NebulaError, NotLeading, Offset, TopicPartition
from nebula.records.job_selection import JobRange, JobSelection
from nebula.records.record import Record
from nebula.records.retries import RetryState, retry_topic
from nebula.records.schedules import schedule_topic
from nebula.wire import errors

REASON = "its group was reset or deleted while it waited for a retry"


@define(eq=False, repr=False, slots=False)
class RetryLetters:
    _cluster: ClusterView
    _replicas: Replicas
    _schedules: Schedules
    _letters: DeadLetters

    def serve_peers(self, calls: PeerCalls) -> None:
        give_up_scheduled.serve(calls, self._give_up_scheduled)
        give_up_due.serve(calls, self._give_up_due)

    def are_wanted(self, group: str) -> bool:
        """Whether the group has dead letters."""
        return bool(self._settings(group).dead_letter_topic)

    def _settings(self, group: str) -> ShareSettings:
        return share_settings(group, self._cluster.state.group_configs.get(group, {}))

    async def check_writable(self, group: str, retries: Topic) -> None:
        """:raises GroupError: the letters cannot be written until an operator acts."""
        try:
            await self._letters.topics.prepare(group, self._settings(group), retries)
        except NotCaughtUp:
            raise
        except (ClusterChangeRefused, BadTopicName) as refused:
            text = f"The waiting retries of group {group} cannot become dead letters: {str(refused).rstrip('.')}."
            raise GroupError(errors.POLICY_VIOLATION, f"{text} `nebula job discard` deletes them.") from refused

    async def _give_up_scheduled(
        self, group: str, jobs: list[JobRange] | None, start: Offset, end: Offset
    ) -> SteeringStep:
        async def save(retries: list[WaitingRetry]) -> None:
            copies = [
                record._replace(key=schedule.key, value=schedule.value, headers=tuple(schedule.headers))
                for record, schedule in ((each.record, each.schedule) for each in retries)
            ]
            await self._write(group, 0, copies)

        steering = self._schedules.steering(schedule_topic(retry_topic(group)))
        return await steering.step("discard", JobSelection(jobs), start, end, save)

    async def _give_up_due(self, group: str, partition: int, offsets: list[Offset]) -> int:
        replica = self._replicas.by_name.get(TopicPartition(retry_topic(group), partition))
        if replica is None or not replica.serving:
            raise NotLeading("an election is in progress")
        async with self._letters.copies(replica, offsets[0], offsets[-1] + 1) as copies:
            if not copies:
                raise NotLeading(f"{replica.name} cannot be read")
            await self._write(group, partition, [copies[each] for each in offsets if each in copies])
            return sum(map(max(copies).__ge__, offsets))

    async def _write(self, group: str, partition: int, records: Sequence[Record]) -> None:
        """:raises NotLeading: the call should be repeated."""
        if not records or (retries := self._cluster.state.topics.retries_of(group)) is None:
            return
        try:
            target = await self._letters.topics.prepare(group, self._settings(group), retries)
            write = partial(self._write_one, target, group, retries, partition)
            writes = [Deferred.fromCoroutine(write(each)) for each in records]
            for _is_written, outcome in await DeferredList(writes, consumeErrors=True):
                if isinstance(outcome, Failure):
                    outcome.raiseException()
        except NebulaError as error:
            raise NotLeading(f"a dead letter cannot be written: {error}") from error

    async def _write_one(self, target: LetterTarget, group: str, retries: Topic, partition: int, retry: Record) -> None:
        state = RetryState.of(retry.headers)
        assert state is not None and retries.retries is not None
        reason = f"{REASON}, after {state.error}" if state.error else REASON
        letter = GivenUpJob(retries.name, partition, retry.offset, group, state.attempts, reason)
        # A letter without a copy names the job's own record. Workers write these headers, and could name any topic.
        offset = state.offset if state.topic in retries.retries.topics else -1
        without_copy = letter._replace(topic=state.topic, partition=state.partition, offset=offset)
        await self._letters.publish(target.topic, letter, retry if target.has_copies else None, without_copy)
