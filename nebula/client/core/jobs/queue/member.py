"""A member of a share group (KIP-932): members share a partition's records like a queue,
each of which goes to one of them.

A record is accepted when the program has processed it: when its loop asks for the next one, with the next poll, or with
`commit`. While the program works on it, the leader is asked for more time. If the program fails or ends, another member
gets the record.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from shlex import quote
from typing import Any

from nebula.client.core.administration.groups import GroupCalls
from nebula.client.core.connections.apis import SHARE_HEARTBEAT
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.consumer import DEFAULT_MAX_RECORDS, Consumer
from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.consuming.starts import Start
from nebula.client.core.jobs.queue.session import MAX_RECORDS_AT_ONCE, REJECT, RELEASE, ShareFetcher
from nebula.client.core.loop import Promise
from nebula.client.core.membership.commits import Coordinator, fetch_committed
from nebula.client.core.membership.coordinated_group import CoordinatedGroupConsumer, CoordinatedMembership
from nebula.client.core.membership.group import REST_S
from nebula.client.core.producing.outputs import Output
from nebula.client.core.records.building import Message
from nebula.client.core.settings import DEFAULT_MAX_POLL_INTERVAL
from nebula.client.core.values import invalid_argument
from nebula.errors.client import CancelledByCaller, ClientError, CommitFailed, UnsupportedByBroker
from nebula.errors.words import format_count
from nebula.model import TopicPartition
from nebula.records.retries import retry_topic

POLL_INTERVAL_S = 0.1
"""Seconds between checks of whether the program has finished its records."""
BACKLOG_TIMEOUT_S = 2.0
"""How long a new member waits for the lag of its group, which it needs only for the log."""


class ShareGroupConsumer(CoordinatedGroupConsumer):
    """A share group member, which reads its assigned partitions together with other members."""

    fetcher_class: type[ShareFetcher] = ShareFetcher
    logs_backlog = True
    """Whether the member warns that a new group begins with old records."""

    def __init__(self, cluster: Cluster, name: str, group: str, topics: Sequence[str], **options: Any) -> None:
        coordinator = Coordinator(cluster, group, name)
        membership = CoordinatedMembership(cluster, coordinator, topics, None, None, SHARE_HEARTBEAT)
        membership.from_start = options.get("start") != "latest"
        self._known_topics: set[str] | None = None
        """Topics that the group had begun before this member joined; None if no backlog is to be logged."""
        self._rejections: list[Promise[None]] = []
        """The rejections in progress, which may wait for the dead letter topic."""
        super().__init__(cluster, name, group, topics, membership=membership, **options)
        self._shares = self.fetcher_class(cluster, name, group, membership, self._wake, self.outage)
        self._fetcher: Any = self._shares

    async def _has_other_type(self, refusal: ClientError) -> bool:
        return True  # no group in use is converted to a share group

    async def _advice_for_other_type(self) -> str:
        """How a queue can continue where the consumer group of its name has stopped."""
        offsets = defaultdict[str, list[str]](list)
        deadline, topics = self._loop.now + self._cluster.settings.request_timeout, sorted(self.membership.topics)
        with suppress(ClientError):
            missing = await self._cluster.missing_topics(topics, deadline)
            known = [(topic, await self._cluster.topic(topic, deadline)) for topic in topics if topic not in missing]
            partitions = [TopicPartition(topic, number) for topic, each in known for number in range(len(each.leaders))]
            for tp, commit in sorted((await fetch_committed(self.coordinator, partitions, deadline, False)).items()):
                offsets[tp.topic].append(f"{tp.partition}:{commit.offset}")
        if not offsets:
            return "Use another name for the queue, which then starts at the beginning of its topics"
        name = f"{self.coordinator.group}-jobs"
        resets = (
            f"nebula group reset {quote(name)} -t {topic} --to {','.join(each)} --queue --yes"
            for topic, each in offsets.items()
        )
        return f"To keep its position, stop its members, use the group {name!r}, and first run `{' && '.join(resets)}`"

    async def _live(self) -> None:
        if self.membership.from_start and self.logs_backlog:
            lags = await self._lag_by_topic()
            self._known_topics = None if lags is None else set(lags)
        await super()._live()

    async def _lag_by_topic(self) -> Counter[str] | None:
        """The group's lag in each topic that it has begun; None if the coordinator does not report it promptly."""
        try:
            found = await GroupCalls(self._cluster).share_offsets(
                self.coordinator.group, self._loop.now + BACKLOG_TIMEOUT_S
            )
        except CancelledByCaller:
            raise
        except ClientError:
            return None
        lags = Counter[str]()
        for tp, (_start, lag) in found.items():
            lags[tp.topic] += max(0, lag)
        return lags

    async def _log_backlog(self, topics: set[str]) -> None:
        """Warn that the group begins with the old records of these topics: Kafka's clients would skip them."""
        for topic, lag in (await self._lag_by_topic() or {}).items():
            if topic in topics and lag:
                self._cluster.environment.warn(
                    f"share group {self.coordinator.group!r} starts at the beginning of {topic!r}, with a backlog of "
                    f"{format_count(lag, 'record')}. With offset='latest', a new group skips them"
                )

    def poll(self, max_records: int = DEFAULT_MAX_RECORDS, mark: bool = True) -> list[Message]:
        """Like `Consumer.poll`. Without `max_records`, it returns as many records as the program processes
        in about a second."""
        self._shares.max_records = min(max_records, MAX_RECORDS_AT_ONCE)
        self._shares.lost = False
        for each in self._shares.positions.values():
            each.given = None
            # A request for more means that earlier records are processed, even from before the loop.
            if each.taken == each.handed:
                each.done = each.handed
        return super().poll(max_records, mark)

    @property
    def is_drained(self) -> bool:
        """Like `Consumer.is_drained`. Every member of a share group gets partitions."""
        return bool(self.positions) and super().is_drained

    def wait(self) -> Promise[None]:
        """Like `Consumer.wait`. Processed records are acknowledged with the next fetch."""
        return Consumer.wait(self)

    def _idle_too_long(self) -> bool:
        """Whether the member has been idle for too long.

        A job may take any time unless the program has set a limit, because its lock is renewed and it holds back no
        others.
        """
        has_limit = self._cluster.settings.max_poll_interval is not DEFAULT_MAX_POLL_INTERVAL
        return (has_limit or self.dropped or self._may_leave_while_idle()) and super()._idle_too_long()

    async def _settle_records(self) -> None:
        await self._shares.release_unstarted()
        await super()._settle_records()

    async def leave(self, timeout: float) -> None:
        """Like `GroupConsumer.leave`.
        The records that the program has not received go back first, so that they lose no delivery."""
        while self._rejections:
            await self._rejections[0]
        if self.closed is None:
            await self._shares.release_unstarted()
        await super().leave(timeout)

    def _check_loop_dropped(self) -> None:
        super()._check_loop_dropped()
        if self._may_leave_while_idle():
            self._shares.max_records = 0  # a record that it took now would wait for the next loop
            self._loop.at(self._loop.now + REST_S, self._beat_soon)

    def _lose(self) -> None:
        super()._lose()
        if self._is_leaving_until_polled:
            self._shares.end_sessions()

    async def _starts(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, Start]:
        if self._known_topics is not None and (new := {tp.topic for tp in partitions} - self._known_topics):
            self._known_topics |= new
            await self._log_backlog(new - {retry_topic(self.coordinator.group)})
        return {}  # the leaders know what is to be read

    async def _hand_over(self, reads: Sequence[ReadPosition]) -> None:
        """Let the program finish the records that it has or that are in flight.
        Other members continue, and do not get these records."""
        partitions = {each.tp for each in reads}
        leaving = [each for tp, each in self._shares.positions.items() if tp in partitions]
        for each in leaving:
            each.leaving = True
        while self.closed is None and any(
            (each.fetching or not each.finished) and each is self.positions.get(each.tp) for each in leaving
        ):
            await self._loop.sleep(POLL_INTERVAL_S)
        await self._shares.answer()

    def _take_over(self, partitions: Sequence[TopicPartition], starts: Mapping[TopicPartition, Start]) -> None:
        before, wanted = self._shares.positions, set(partitions)
        identities = {tp: identity for identity, tp in self._reads.items()}
        for tp, each in before.items():
            if tp not in wanted:
                self._shares.lost = self._shares.lost or each.has_unacknowledged
                each.token += 1
        kept = {tp: each for tp, each in before.items() if each.identity == identities.get(tp)}
        self._shares.positions = {
            tp: kept.get(tp) or self._shares.position_class(tp, identities[tp], self._loop.new_lock())
            for tp in partitions
        }
        for each in self._shares.positions.values():
            each.leaving = False
        self.outage.keep(self.positions)
        self._shares.pump_soon()

    async def _commit_done(self, timeout: float) -> None:
        await self._shares.answer()

    def give_back(self, records: list[Message]) -> None:
        """Like `Consumer.give_back`. The records stay acquired by this member."""
        for record in reversed(records):
            each = self._shares.positions.get(TopicPartition(record.topic, record.partition))
            if each is not None and each.out and record.offset < each.taken:
                each.handed = min(each.handed, record.offset)
                each.take_back()

    def seek(self, tp: TopicPartition, start: Start) -> None:
        """:raises InvalidArgument: always, because the partition leaders decide which records a member gets."""
        raise invalid_argument("offset", start, "omitted in a share group; reset_group sets the group's position")

    async def release(self, record: Message, delay: float) -> None:
        """Give a record back: some member gets it again, after `delay` seconds at the earliest.

        :raises CommitFailed: it is not this member's any more. :raises UnsupportedByBroker: the brokers know no delays.
        """
        max_delay_s = self._shares.delay_max_ms / 1000
        if delay and not max_delay_s:
            raise UnsupportedByBroker("the brokers do not support delays, which are a feature of Nebula")
        if not 0 <= delay <= max_delay_s:
            raise invalid_argument("delay", delay, f"from 0 to {max_delay_s:g} seconds")
        await self._acknowledge_one(record, RELEASE, math.ceil(delay * 1000))

    async def repeat_records(self, failures: Set[Output]) -> None:
        """Release the records that have one of these outputs, which uses an attempt of each."""
        for position in list(self._shares.positions.values()):
            failed = [each for each in position.unconfirmed.copy() if not failures.isdisjoint(each.outputs)]
            if ranges := [ends for each in failed for ends in position.put_aside(each.start, each.end)]:
                await self._shares.answer_ranges(position, ranges, RELEASE, 0)  # if that fails, their locks expire

    async def reject(self, record: Message) -> None:
        """Reject a record, so that it is never redelivered. :raises CommitFailed: this member no longer holds it."""
        self._rejections.append(finished := self._loop.promise())
        try:
            await self._acknowledge_one(record, REJECT, 0)
        finally:
            self._rejections.remove(finished)
            finished.resolve(None)

    async def _acknowledge_one(self, record: Message, kind: int, delay_ms: int) -> None:
        if self.closed is not None:
            raise self.closed
        tp = TopicPartition(record.topic, record.partition)
        position, what = self._shares.positions.get(tp), f"{tp}, offset {record.offset}"
        if position is None or not (ranges := position.put_aside(record.offset, record.offset + 1)):
            raise CommitFailed(
                f"{what} is no longer acquired by this member: it was acknowledged, or its lock may have expired"
            )
        if kind == REJECT:  # only now, because a program that does not wait for this call would accept the record
            await self._shares.dead_letters.check()
        failures = await self._shares.answer_ranges(position, ranges, kind, delay_ms)
        if failures:
            raise CommitFailed(
                f"{what} may be redelivered to another member immediately: {failures[0].text or failures[0].what}"
            ) from failures[0]

    async def commit(self, deadline: float, offsets: Mapping[TopicPartition, Any] | None = None) -> None:
        """Accept all records that the program has received. :raises CommitFailed: others have some of them now."""
        if self.closed is not None:
            raise self.closed
        if offsets is not None:
            raise invalid_argument(
                "offsets", offsets, "omitted: a share group acknowledges records, and has no offsets to commit"
            )
        for position in self.positions.values():
            position.done = position.handed
        failures = await self._shares.answer()
        if failures:
            why = ": ".join(filter(None, (failures[0].text, failures[0].what)))
            raise CommitFailed(f"records may be redelivered to other members: {why}") from failures[0]
        if self._shares.lost or any(position.has_unacknowledged for position in self._shares.positions.values()):
            why = "their leader has changed or did not respond, or the group has removed this member"
            raise CommitFailed(f"records may be redelivered to other members: {why}")
