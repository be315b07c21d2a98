"""A member of a share group (KIP-932): it joins the group, and follows its assignment.

Members share a partition's records, each of which goes to one of them. A `QueueSource` hands them out as jobs.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from shlex import quote
from typing import Any

from nebula.client.core.administration.groups import GroupCalls
from nebula.client.core.connections.apis import SHARE_HEARTBEAT
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.consuming.starts import Start
from nebula.client.core.jobs.queue.acknowledgements import JobPosition
from nebula.client.core.jobs.queue.fetcher import JobFetcher
from nebula.client.core.membership.commits import Coordinator, fetch_committed
from nebula.client.core.membership.coordinated_group import CoordinatedGroupConsumer, CoordinatedMembership
from nebula.errors.client import CancelledByCaller, ClientError
from nebula.errors.words import format_count
from nebula.model import TopicPartition
from nebula.records.retries import retry_topic

FLUSH_POLL_S = 0.01
"""Seconds between checks of whether all acknowledgements are sent."""
POLL_INTERVAL_S = 0.1
"""Seconds between checks of whether the program has finished its records."""
BACKLOG_TIMEOUT_S = 2.0
"""How long a new member waits for the lag of its group, which it needs only for the log."""
_ERROR = attrgetter("error")


class ShareGroupConsumer(CoordinatedGroupConsumer):
    """A share group member, which reads its assigned partitions together with other members."""

    logs_backlog = True
    """Whether the member warns that a new group begins with old records."""
    checks_dead_letters_at_start = True

    def __init__(self, cluster: Cluster, name: str, group: str, topics: Sequence[str], **options: Any) -> None:
        coordinator = Coordinator(cluster, group, name)
        membership = CoordinatedMembership(cluster, coordinator, topics, None, None, SHARE_HEARTBEAT)
        membership.from_start = options.get("start") != "latest"
        self._known_topics: set[str] | None = None
        """Topics that the group had begun before this member joined; None if no backlog is to be logged."""
        super().__init__(cluster, name, group, topics, membership=membership, **options)
        self.fetcher = JobFetcher(cluster, name, membership, self._wake, self.outage)
        self._fetcher: Any = self.fetcher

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

    def tick(self) -> None:
        """Do what `poll` does, for the source that has the member's jobs. :raises ClientError: reading has failed."""
        self._check()
        self.polled_at = self._loop.now
        if any(map(_ERROR, self.fetcher.positions.values())):
            self.poll(0, mark=False)

    @property
    def is_drained(self) -> bool:
        """Like `Consumer.is_drained`. Every member of a share group gets partitions."""
        return bool(self.positions) and super().is_drained

    def _idle_too_long(self) -> bool:
        """A worker limits each job's time instead."""
        return False

    async def leave(self, timeout: float) -> None:
        """Like `GroupConsumer.leave`, after all acknowledgements are sent."""
        if self.closed is None:
            await self._flush(timeout)
        await super().leave(timeout)

    async def _flush(self, timeout: float) -> None:
        """Wait until all is acknowledged. A stopped worker also returns the jobs of fetches in flight."""
        await self._wait_for_leaders(self._cluster.settings.request_timeout, waits_for_fetches=True)

    async def _wait_for_leaders(self, timeout: float, waits_for_fetches: bool) -> None:
        fetcher, deadline = self.fetcher, self._loop.now + timeout
        while not fetcher.closed and self._loop.now < deadline:
            if fetcher.is_idle and not (waits_for_fetches and fetcher.requested) and not fetcher.unconfirmed_jobs():
                break
            fetcher.pump_soon()
            await self._loop.sleep(FLUSH_POLL_S)
        fetcher.abandon_unconfirmed()

    def _lose(self) -> None:
        """The group removes a member that is blocked for long, but its locks last.
        So it keeps its jobs, and fetches no more until it has joined again."""
        held = self.fetcher.positions
        super()._lose()
        if self.fetcher.may_block:
            self.fetcher.positions = held
            for each in held.values():
                each.leaving = True

    async def _starts(self, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, Start]:
        if self._known_topics is not None and (new := {tp.topic for tp in partitions} - self._known_topics):
            self._known_topics |= new
            await self._log_backlog(new - {retry_topic(self.coordinator.group)})
        return {}  # the leaders know what is to be read

    async def _hand_over(self, reads: Sequence[ReadPosition]) -> None:
        """Let the program finish the records that it has or that are in flight.
        Other members continue, and do not get these records."""
        partitions = {each.tp for each in reads}
        leaving = [each for tp, each in self.fetcher.positions.items() if tp in partitions]
        for each in leaving:
            each.leaving = True
        while self.closed is None and any(
            (each.fetching or not each.finished) and each is self.positions.get(each.tp) for each in leaving
        ):
            await self._loop.sleep(POLL_INTERVAL_S)

    def _take_over(self, partitions: Sequence[TopicPartition], starts: Mapping[TopicPartition, Start]) -> None:
        """Also keep the partitions of running jobs, even if the group has removed this member during an outage."""
        before, needed = self.fetcher.positions, self.fetcher.running_locks.needed_positions()
        identities = {tp: identity for identity, tp in self._reads.items()}
        kept = {tp: each for tp, each in before.items() if each.identity == identities.get(tp)}
        positions = {tp: kept.get(tp) or JobPosition(tp, identities[tp], self._loop.new_lock()) for tp in partitions}
        for each in positions.values():
            each.leaving = False
        self.outage.keep(positions)
        for each in needed:
            if each.tp not in positions:
                positions[each.tp], each.leaving = each, True
        self.fetcher.positions = positions
        self.fetcher.pump_soon()

    async def _commit_done(self, timeout: float) -> None:
        """Do nothing: acknowledgements are sent as soon as possible."""
