"""A consumer in a group: it joins, sends heartbeats, commits and rebalances without the program's help.

All this runs in the core, so a program that is busy with a record misses no heartbeat and causes no rebalance. When a
rebalance takes a partition away, the program gets no more of its records. The partition moves once the program has
finished those that it has, so that two members never work on one key. Only a program that exceeds `DRAIN_SHARE` of the
rebalance timeout overlaps with the next member.

This module has the parts that both protocols share. `classic_group` and `coordinated_group` get the assignments.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence, Set
from typing import Any, Protocol

from nebula.client.core.connections.cluster import Backoff, Cluster
from nebula.client.core.consuming.consumer import Consumer
from nebula.client.core.consuming.positions import ReadPosition, Unconfirmed
from nebula.client.core.consuming.starts import Start
from nebula.client.core.loop import Alarm, Promise
from nebula.client.core.membership.commits import CommittedOffset, Coordinator, commit, fetch_committed
from nebula.client.core.membership.hooks import HookCall, PartitionHook, PartitionHooks
from nebula.client.core.producing.outputs import Output
from nebula.client.core.records.building import Message
from nebula.errors.client import (
    CancelledByCaller,
    ClientClosed,
    ClientError,
    CommitFailed,
    FencedMember,
    MaxPollIntervalExceeded,
    TransactionAborted,
)
from nebula.model import TopicPartition
from nebula.wire import errors

LOST = frozenset(
    {
        errors.UNKNOWN_MEMBER_ID,
        errors.ILLEGAL_GENERATION,
        errors.FENCED_INSTANCE_ID,
        errors.FENCED_MEMBER_EPOCH,
        errors.GROUP_ID_NOT_FOUND,
    }
)
"""Codes that say that a member's partitions belong to others now."""
IDLE_COMMIT = 1.0
"""How soon a member that waits for records commits, in seconds,
so that a group that has read everything is not shown as behind."""
LAST_COMMIT = 3.0
"""The maximum seconds that a rebalance or a close waits for the last automatic commit."""
DRAIN_SHARE = 0.75
"""The share of the rebalance timeout for which a rebalance waits for the program.
The rest is for the commit and for rejoining."""
DROP_S, REST_S = 0.05, 2.0
"""Seconds from the end of its loop until a member leaves: if the program has dropped it, and if it has not."""
OUTPUT_CHECK_S = 0.005
"""Seconds between the checks of a closing member for the outputs of its last records."""
TOPIC_CHECK_INTERVAL_S = 0.5
"""Seconds between checks of whether a subscribed topic has been created."""
RETURN_S = 10.0
"""The maximum seconds that a loop waits for its partitions after rejoining, before its own timeout starts."""
RebalanceListener = Callable[[list[TopicPartition], list[TopicPartition]], object]


class MemberIdentity(Protocol):
    """A consumer's identity in its group."""

    member: str
    generation: int
    """The generation or, with the consumer protocol, the member's epoch. Commits name it."""
    instance: str | None

    @property
    def joined(self) -> bool:
        """Whether the member has joined its group."""

    def forget(self) -> None:
        """The group does not know it any more."""

    async def leave(self, retry_until: float) -> None:
        """Leave the group. A static member is expected to come back."""


class WorkerProgress(Protocol):
    """A worker's knowledge of which records are finished. Its handlers do not finish them in order."""

    def note_starts(self, commits: Mapping[TopicPartition, CommittedOffset]) -> dict[TopicPartition, int]:
        """The group has these commits for partitions that the member is about to read. Returns where reading begins."""

    def follow_positions(self) -> None:
        """The member's partitions may have changed."""

    def revoke(self, reads: Sequence[ReadPosition]) -> None:
        """Start no more handlers for these partitions."""

    def busy_positions(self) -> set[ReadPosition]:
        """The partitions for which handlers are running."""

    def uncommitted(self) -> dict[TopicPartition, CommittedOffset]:
        """The commits that have changed since the last one."""

    def note_committed(self, commits: Mapping[TopicPartition, CommittedOffset]) -> None:
        """The group has these commits."""


class GroupConsumer(Consumer):
    """A consumer whose partitions are assigned by a group."""

    waits_for_group_kind = True
    """Whether a member whose group is of another kind warns and keeps trying to join, instead of failing."""

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        coordinator: Coordinator,
        membership: MemberIdentity,
        *,
        start: Start = "earliest",
        reset: Start | None = None,
        auto_commit: bool = True,
        commit_on_close: bool | None = None,
        listener: RebalanceListener | None = None,
        end_earlier: Callable[[float], Awaitable[None]] | None = None,
        on_assign: PartitionHook | None = None,
        on_revoke: PartitionHook | None = None,
    ) -> None:
        """`start` is for partitions without a committed offset;
        `listener(assigned, revoked)` is called in the core's thread."""
        super().__init__(cluster, name)
        self.coordinator = coordinator
        self.name = name
        self._name = f"group {coordinator.group}"
        self.membership = membership
        self.rebalances = 0
        """How many rebalances this member has been through."""
        self.worker: WorkerProgress | None = None
        """Decides what is committed, if a worker reads this consumer."""
        self._start = start
        self.reset = reset
        self._auto_commit = auto_commit
        self.commit_on_close = commit_on_close
        self._listener = listener
        self.hooks = PartitionHooks(self, on_assign, on_revoke) if on_assign or on_revoke else None
        self._end_earlier = end_earlier
        """Ends the open transaction of this client's predecessor, which may hold the group's offsets back."""
        self._stable = False
        self._beat_at = 0.0
        """The time of the coordinator's last response."""
        self._commit_at = 0.0
        self._idle = False
        """A commit is due because the program waits for records."""
        self._committed: dict[TopicPartition, int] = {}
        self._taken_away = False
        """A partition went to another member while the program had records of it that were not committed."""
        self._transactional = False
        """Transactions commit the offsets."""
        self._in_transaction = False
        self._transaction_over: Promise[None] | None = None
        """A rebalance waits for this."""
        self._polls = False
        self._after_loop = Alarm(self._loop, self._check_loop_dropped)
        self._left_while_idle = False
        """Whether the consumer left the group after its loop ended, and has not read since."""
        self._is_leaving_until_polled = False
        self._leaving: Promise[None] | None = None
        self._backoff = Backoff(cluster.settings, cluster.environment)
        self._task = self._loop.background(self._live())

    @property
    def stable(self) -> bool:
        """Whether the member has joined its group, and need not join again."""
        return self._stable

    @property
    def is_drained(self) -> bool:
        return self._stable and super().is_drained

    # Joining and heartbeats.

    async def _live(self) -> None:
        """Join, send heartbeats and follow the group's assignment, until the consumer is closed."""
        raise NotImplementedError

    def _answers(self) -> None:
        self._backoff.reset()
        self.outage.answers(self._name)

    async def _handle_error(self, failed: ClientError) -> None:
        """React to an error: join again, or try again."""
        if is_lost(failed):
            self._lose()
            self.membership.forget()
            if isinstance(failed, FencedMember):
                self.fail(failed)
                await self._loop.sleep(self._cluster.settings.session_timeout)
            await self._loop.sleep(self._backoff.next())
            return
        if not failed.retriable:
            self.fail(failed)
            await self._loop.sleep(self._cluster.settings.retry_max)
        else:
            if self._stable and self._loop.now - self._beat_at > self._cluster.settings.session_timeout:
                self._lose()  # by now the group has removed this member
            self.outage.failed(self._name, failed)
        await self._loop.sleep(self._backoff.next())

    async def _commit_when_due(self) -> None:
        now = self._loop.now
        if self._auto_commit and now >= self._commit_at:
            self._commit_at = now + self._cluster.settings.auto_commit_interval
            await self._commit_done(self._cluster.settings.request_timeout)

    def _idle_too_long(self) -> bool:
        if self.has_requested_record:
            self.has_requested_record, self.polled_at = False, self._loop.now
        limit = REST_S if self._may_leave_while_idle() else self._cluster.settings.max_poll_interval
        late = self._loop.now - self.polled_at >= limit
        return late and self.worker is None and not self._waiting and self.membership.joined

    async def _leave_until_polled(self) -> None:
        """Leave the group until the program polls again."""
        is_idle = self._left_while_idle = self._may_leave_while_idle()
        self._is_leaving_until_polled = True
        try:
            await self._settle_records()
            await self.membership.leave(self._loop.now + self._cluster.settings.timeout)
            self._lose()
        finally:
            self._is_leaving_until_polled = False
        if is_idle:
            while self.has_timed_out and self.closed is None:
                self.leave_if_dropped()
                await self._loop.sleep(4 * DROP_S)
            return
        self.fail(
            MaxPollIntervalExceeded(f"the application did not poll for {self._cluster.settings.max_poll_interval:g} s")
        )
        since = self.polled_at
        while self.polled_at == since and self.closed is None:
            await self._loop.sleep(self._cluster.settings.retry_max)

    async def _settle_records(self) -> None:
        """Report the processed records before leaving."""
        await self._commit_done(LAST_COMMIT)

    # The end of the program's loop. Other members must not wait for one that is no longer read.

    def _loop_ends(self, polls: bool) -> None:
        super()._loop_ends(polls)
        self._polls = polls
        self._after_loop.at(self._loop.now + DROP_S)

    def _check_loop_dropped(self) -> None:
        self.leave_if_dropped()

    def leave_if_dropped(self) -> Promise[None] | None:
        """Leave permanently if the program has let go of a loop that is over. The promise is resolved after that."""
        if self._leaving is None and self.dropped and self.has_timed_out:
            self._leaving = self._loop.background(self.leave(self._cluster.settings.timeout))
        return self._leaving

    def _may_leave_while_idle(self) -> bool:
        """Whether the member can leave until the program reads again, and then continue as if it had stayed."""
        if not self.has_timed_out or self.dropped:
            return self.has_timed_out
        stays = self._polls or self.membership.instance is not None or any(p.paused for p in self.positions.values())
        return not stays and (self._auto_commit or not self._pending_commits(done=False))

    async def records(self, max_records: int, timeout: float | None, mark: bool = True) -> list[Message]:
        """Like `Consumer.records`, except that a short timeout does not end the loop while the member
        rejoins its group."""
        self.has_timed_out, self.polled_at = False, self._loop.now
        has_left, self._left_while_idle, until = self._left_while_idle, False, self._loop.now + RETURN_S
        while has_left and not mark and self.closed is None and self._loop.now < until:
            if self.positions and not self._is_leaving_until_polled:  # a record from before that would be repeated
                break
            await self._loop.sleep(DROP_S)
        return await super().records(max_records, timeout, mark)

    # Rebalances.

    async def _hand_over(self, reads: Sequence[ReadPosition]) -> None:
        """Let the program finish its records of these partitions, and commit them.
        The caller must then give the partitions up."""
        deadline = self._loop.now + DRAIN_SHARE * self._cluster.settings.rebalance_timeout
        if reads and not self._transactional:
            await self._drain(reads)
        await self._await_on_revoke(reads, deadline)
        await self._commit_before_rebalance(reads)

    async def _commit_before_rebalance(self, reads: Sequence[ReadPosition]) -> None:
        if reads and (self._in_transaction or (self._transactional and self._has_uncommitted(reads))):
            await self._end_of_transaction()
        if reads:
            await self._commit_last(LAST_COMMIT)

    async def _drain(self, reads: Sequence[ReadPosition]) -> None:
        """Stop delivering from these partitions, and wait until the program has finished the records that it has."""
        for each in reads:
            each.revoke()
        if self.worker is not None:
            self.worker.revoke(reads)
        max_wait_s = DRAIN_SHARE * self._cluster.settings.rebalance_timeout
        deadline = self._loop.now + max_wait_s
        while self.closed is None and (busy := self._busy(reads)):
            if self._loop.now >= deadline:
                self._cluster.environment.warn(
                    f"{self._name} rebalances, and records of {busy[0].tp} are still being handled after "
                    f"{max_wait_s:g} s. "
                    "Another member may now handle them too. If handlers need that long, raise rebalance_timeout"
                )
                return
            await self._loop.sleep(DROP_S)

    def _busy(self, reads: Sequence[ReadPosition]) -> list[ReadPosition]:
        """The given partitions that are still this member's, and on whose records the program is working."""
        if self.worker is not None:
            busy = self.worker.busy_positions()
        else:
            busy = set() if self.dropped or self._waiting else {each for each in reads if each.handed > each.done}
            busy.update(filter(_has_pending_output, reads))
        return [each for each in reads if each in busy and each is self.positions.get(each.tp)]

    async def _await_on_revoke(self, reads: Sequence[ReadPosition], deadline: float) -> None:
        if (hooks := self.hooks) is None:
            return
        for each in reads:
            each.revoke()
        hooks.hand_over(reads)
        while self.closed is None and not self.dropped and any(map(hooks.is_in_use, reads)):
            if self._loop.now >= deadline:
                self._cluster.environment.warn(f"{self._name} hands partitions over before on_revoke has returned")
                return
            await self._loop.sleep(OUTPUT_CHECK_S)

    def begin_hook(self, revokes_all: bool) -> HookCall | None:
        """The next call of a hook. A loop is between two records, so it gives back those that it has not reached."""
        assert self.hooks is not None
        if self.closed is not None:
            return None
        if self.worker is None:
            for each in self.positions.values():
                each.take_back()
        elif not self.hooks.lost.isdisjoint(self.worker.busy_positions()):
            return None
        return self.hooks.begin(revokes_all)

    async def wait_for_hook(self) -> bool:
        """Wait until a worker has to run a hook. False: the consumer is closed."""
        while True:
            await self._loop.sleep(DROP_S)
            if self.closed is not None or self.is_hook_due:
                return self.closed is None

    def _notify_listener(self, assigned: list[TopicPartition], revoked: list[TopicPartition]) -> None:
        if self._listener is not None and (assigned or revoked):
            try:
                self._listener(assigned, revoked)
            except Exception as error:
                self._loop.on_error(error)

    async def _starts(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, Start]:
        deadline = self._loop.now + self._cluster.settings.timeout
        if self._end_earlier is not None:
            await self._end_earlier(deadline)
        found = await fetch_committed(self.coordinator, partitions, deadline)
        known = {tp: each.offset for tp, each in found.items() if each.offset >= 0}
        self._committed.update(known)
        if self.worker is not None:
            known |= self.worker.note_starts(found)
        return {tp: known.get(tp, self._start) for tp in partitions}

    def _take_over(self, partitions: Sequence[TopicPartition], starts: Mapping[TopicPartition, Start]) -> None:
        """Read exactly these partitions.
        Those that are already assigned keep their position; the others begin at `starts`."""
        gone = [self.positions[tp] for tp in self.positions.keys() - set(partitions)]
        self._taken_away = self._taken_away or self._has_uncommitted(gone)
        self.assign({tp: starts.get(tp, self._start) for tp in partitions}, self.reset)
        self._committed = {tp: offset for tp, offset in self._committed.items() if tp in self.positions}
        if self.hooks is not None:
            self.hooks.follow_positions()
        if self.worker is not None:
            self.worker.follow_positions()

    def _lose(self) -> None:
        """Stop reading and committing all partitions: they belong to other members now."""
        gone = list(self.positions)
        if gone and self.worker is not None:
            self._cluster.environment.warn(
                f"this worker of {self._name} has lost its partitions, so the records since its last commit are "
                "handled again"
            )
        self._stable = False
        self._take_over([], {})
        self._notify_listener([], gone)

    # Commits.

    def _pending_commits(self, done: bool) -> dict[TopicPartition, CommittedOffset]:
        """The offsets to commit: those that have changed since the last commit."""
        if self.worker is not None:
            return self.worker.uncommitted()
        commits = {}
        for tp, each in self.positions.items():
            # With such a commit, the next member would skip the new records before its offset.
            if each.is_recreated or (done and each.past_end):
                continue
            offset = each.committable if done else each.handed
            if offset >= 0 and self._committed.get(tp, -1) != offset:
                commits[tp] = CommittedOffset(offset)
        return commits

    def wait(self) -> Promise[None]:
        """Like `Consumer.wait`. With auto_commit, the processed records are committed soon."""
        self.commit_soon()
        return super().wait()

    def commit_soon(self) -> None:
        """With auto_commit, commit the processed records within `IDLE_COMMIT` seconds."""
        if self._auto_commit and not self._idle:
            self._idle = True
            self._loop.at(self._loop.now + IDLE_COMMIT, self._commit_idle)

    def _commit_idle(self) -> None:
        self._idle = False
        if self._stable and self.closed is None:
            self._loop.background(self._commit_done(self._cluster.settings.request_timeout))
        if self._waiting and (outputs := self.unconfirmed_outputs()):
            if any(each.is_pending for each in outputs):
                self.commit_soon()
            elif any(each.error is not None for each in outputs):
                self.is_interrupted = True
                self._wake()

    async def _commit_done(self, timeout: float) -> None:
        """Commit the processed records, with auto_commit.
        A failure is ignored: the next commit has the same offsets."""
        commits = self._pending_commits(done=True) if self._auto_commit else {}
        if commits:
            try:
                await self._commit(commits, self._loop.now + timeout)
            except ClientError as error:
                if isinstance(error, ClientClosed | CancelledByCaller):
                    raise

    async def _commit_last(self, timeout: float) -> None:
        """Commit before partitions move.
        A worker retries for up to `request_timeout`: without its commit, keys would lose their order."""
        if self.worker is None:
            await self._commit_done(timeout)
            return
        deadline = self._loop.now + self._cluster.settings.request_timeout
        while (commits := self.worker.uncommitted()) and self.closed is None:
            try:
                await self._commit(commits, deadline)
                return
            except CancelledByCaller, ClientClosed:
                raise
            except ClientError as error:
                if self._loop.now >= deadline or not error.retriable:
                    self._cluster.environment.warn(
                        f"{self._name} may get finished records again: the commit failed. {error}"
                    )
                    return
            await self._loop.sleep(2 * DROP_S)

    async def _commit(self, commits: Mapping[TopicPartition, CommittedOffset], deadline: float) -> None:
        member = self.membership
        identity = member.generation, member.member, member.instance
        metadata = self._cluster.metadata
        ids = {tp: self.positions[tp].topic_id(metadata) if tp in self.positions else b"" for tp in commits}
        try:
            await commit(self.coordinator, commits, deadline, *identity, ids=ids)
        except ClientError as error:
            if self.worker is None or error.kafka_code != errors.OFFSET_METADATA_TOO_LARGE:
                raise
            # The broker's limit is below Kafka's default.
            # Without the metadata, some finished records are delivered again.
            plain = {tp: CommittedOffset(each.offset) for tp, each in commits.items()}
            await commit(self.coordinator, plain, deadline, *identity, ids=ids)
        self.note_committed(commits)

    def note_committed(self, offsets: Mapping[TopicPartition, CommittedOffset]) -> None:
        """The group has these offsets."""
        if self.worker is not None:
            self.worker.note_committed(offsets)
        for tp, each in offsets.items():
            if tp in self.positions:
                self._committed[tp] = self.positions[tp].base = each.offset

    async def commit(self, deadline: float, offsets: Mapping[TopicPartition, Any] | None = None) -> None:
        """Commit all records that the program has got, or these offsets.
        During a rebalance this is retried while the partitions are ours.

        :raises CommitFailed: the partitions belong to another member now.
        :raises NotAssigned: `offsets` names a partition that this consumer does not read.
        """
        if self.closed is not None:
            raise self.closed
        for tp in offsets or {}:
            self.position(tp)
        commits = (
            self._pending_commits(done=False)
            if offsets is None
            else {tp: committed(each) for tp, each in offsets.items()}
        )
        reads = {tp: (self.positions[tp], self.positions[tp].token) for tp in commits}
        for tp, each in commits.items():
            self.positions[tp].done = each.offset  # otherwise auto-commit would undo this commit

        async def attempt() -> None:
            if any(self.positions.get(tp) is not each or each.token != token for tp, (each, token) in reads.items()):
                raise CommitFailed("a rebalance has revoked the partitions, or a seek has changed the position")
            if any(each.is_recreated for each, _token in reads.values()):
                raise CommitFailed("the topic was deleted and created again")
            if not commits:
                return
            member = self.membership
            sent_as = member.member, member.generation
            try:
                await self._commit(commits, deadline)
            except ClientError as error:
                if not is_lost(error):
                    raise
                if sent_as == (member.member, member.generation):  # otherwise it has joined again meanwhile
                    self._lose()
                    member.forget()
                raise CommitFailed(f"the group has removed this member ({type(error).__name__})") from error

        await self._cluster.retried("committing offsets", attempt, deadline)

    # The outputs of the program's loop. `ReadPosition.committable` stays before a record until they are stored.

    def hold_outputs(self) -> None:
        """Attribute the latest outputs to the record or batch that the program has now. May be called in any thread."""
        if self.outputs and (published := self.outputs.take()):
            for each in list(self.positions.values()):
                if each.handed > each.done or each.given is not None:
                    each.unconfirmed.append(Unconfirmed(each.done, each.handed, published))

    def unconfirmed_outputs(self) -> list[Output]:
        """May be called in any thread."""
        positions = [each for each in list(self.positions.values()) if each.unconfirmed]
        return list(dict.fromkeys(output for each in positions for output in each.unconfirmed_outputs()))

    def confirm_outputs(self) -> bool:
        """Apply `ReadPosition.confirm` to all partitions, in the program's thread. False: a failure is unread."""
        results = [each.confirm() for each in list(self.positions.values()) if each.unconfirmed]
        return all(results)

    async def repeat_records(self, failures: Set[Output]) -> None:
        """Read each partition again from its first record that has one of these outputs."""
        for tp, position in self.positions.items():
            starts = [each.start for each in position.unconfirmed.copy() if not failures.isdisjoint(each.outputs)]
            if starts:
                base = position.base
                self.seek(tp, starts[0])
                position.base = min(base, starts[0])

    # Transactions.

    def enter_transaction(self) -> None:
        """Let transactions commit the offsets from now on. A rebalance waits for the end of the current one."""
        self._auto_commit = False
        self._transactional = self._in_transaction = True
        self.outputs.close()

    def leave_transaction(self) -> None:
        """The transaction is over."""
        self._in_transaction = False
        if self._transaction_over is not None:
            self._transaction_over.resolve(None)

    @staticmethod
    def _has_uncommitted(positions: Iterable[ReadPosition]) -> bool:
        """Whether the program has received records from these positions that are not committed."""
        return any(each.handed > each.base for each in positions)

    async def _end_of_transaction(self) -> None:
        """Wait until the program has committed its records, but not so long that the group removes this member."""
        settings, over = self._cluster.settings, self._loop.promise()
        self._transaction_over = over
        max_wait_s = min(settings.session_timeout, settings.rebalance_timeout) / 2
        timer = self._loop.at(self._loop.now + max_wait_s, over.resolve, None)
        await over
        timer.cancel()

    def uncommitted_offsets(self) -> dict[TopicPartition, CommittedOffset]:
        """The offsets that a transaction commits: those after all records that the program has received.

        :raises TransactionAborted: other members read some of it again.
        """
        if self._taken_away:
            raise TransactionAborted("a rebalance revoked partitions whose records are part of it")
        return self._pending_commits(done=False)

    def rewind(self) -> None:
        """The transaction was aborted: give its records to the program again."""
        self._taken_away = False
        for tp, each in self.positions.items():
            if each.handed > each.base >= 0 and not each.is_recreated:
                self.seek(tp, each.base)

    def start_over(self) -> None:
        """Resume at the group's committed offsets, because it is unknown whether the last commit succeeded."""
        self._take_over([], {})
        self._taken_away = self._stable = False

    def end_normally(self, may_run: bool = False) -> None:
        """The program closes this consumer without an exception. Apply `commit_on_close` to the records that it
        received last.

        :param may_run: whether another thread has read them, and may still be working on them.
        """
        last = [each for each in self.positions.values() if each.has_unprocessed and not each.again]
        if last and self._auto_commit and self.closed is None and self._commits_last(may_run):
            self.hold_outputs()
            for each in last:
                each.done = each.handed

    def _commits_last(self, may_run: bool) -> bool:
        """Whether a normal close commits the last record or batch. If not, this warns."""
        # A loop that has let go of its consumer may have ended with an exception, which the program has caught since.
        if self.commit_on_close and not self.dropped and not may_run:
            return True
        if self.commit_on_close is not False:
            self._cluster.environment.warn(
                f"{self._name} will receive the last record or batch again, because it was not committed before "
                "closing. If it is "
                "finished, call commit() first, or use `with client.consume(…, commit_on_close=True)`. "
                "False hides this warning"
            )
        return False

    async def leave(self, timeout: float) -> None:
        """Commit the processed records (with auto_commit), leave the group, and close.

        The record or batch that the program received last is not committed: a close does not show whether its handler
        returned, raised, was cancelled or is still running. The next member receives it again.
        """
        if self.closed is not None:
            return
        try:
            deadline, give_up_at = self._loop.now + timeout, self._loop.now + timeout / 2
            while self._loop.now < give_up_at and any(map(_has_pending_output, self.positions.values())):
                await self._loop.sleep(OUTPUT_CHECK_S)
            if self.worker is not None and self.hooks is not None:
                self.hooks.end_assignments()
                await self._await_on_revoke(list(self.positions.values()), give_up_at)
            await self._commit_last(min(timeout, LAST_COMMIT))
            self._task.cancel()
            await self.membership.leave(deadline)
        except ClientError:
            pass  # the group will notice after the session timeout
        finally:
            self.close()

    def close(self) -> None:
        """Close at once, without leaving the group."""
        super().close()
        for each in self.positions.values():
            each.token += 1  # a running loop ends after its current record: the fetched ones go to other members
        self._task.cancel()
        self.coordinator.close()


def _has_pending_output(position: ReadPosition) -> bool:
    return any(each.is_pending for each in position.unconfirmed_outputs())


def committed(given: Any) -> CommittedOffset:
    """An offset to commit, from a number or from (number, text)."""
    return CommittedOffset(*given) if isinstance(given, tuple) else CommittedOffset(given)


def is_lost(error: ClientError) -> bool:
    """Whether the error means that this member has lost its partitions."""
    return error.kafka_code in LOST
