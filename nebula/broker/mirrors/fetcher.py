"""The fetch loops of one mirror on one node: one for each of the source's brokers, for the partitions that this node leads.

A loop fetches committed records, appends them, waits for their commit, and fetches again. So it holds one response at a time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError
from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.mirrors.partition_copy import Diverged, PartitionCopy, source_ranges
from nebula.broker.mirrors.sources import SourceClient, describe_error
from nebula.broker.mirrors.types import CopyState
from nebula.broker.process.clock import DatedClock, within
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.client.core.apis import FETCH, HIGHEST
from nebula.client.core.offsets import COMMITTED
from nebula.cluster.mirrors import origin
from nebula.cluster.topics import Topic
from nebula.errors.client import ClientError, from_kafka
from nebula.model import GroupID, NebulaError, TopicPartition
from nebula.wire import errors

MAX_FETCH_BYTES = 8 << 20
MAX_WAIT_MS = 500
BY_ID = 13
"""The first version of Fetch with topic ids. With them, a re-created topic can never be taken for the old one."""
GATHER_S, GATHER_PER_PARTITION_S, MAX_GATHER_S = 0.05, 0.0003, 0.5
"""The pause after a response that was not full. Fewer, larger fetches take less CPU time, and each costs some for every partition."""
COMMIT_WAIT_S = 0.5
"""How long a loop waits for commits. A partition that takes longer is left out of the next fetch."""
ASSIGN_S = 0.2
METADATA_S, URGENT_METADATA_S = 5.0, 0.5
FIRST_RETRY_S, MAX_RETRY_S = 0.1, 5.0
DELETED = "the source no longer has the topic"
RECREATED = "the topic was deleted and created again at the source"


@dataclass(slots=True, eq=False)
class FetchedCopy:
    """A partition's place in the fetch loops."""

    copy: PartitionCopy
    broker: int = -1
    """The source's leader; -1 if it is unknown."""
    epoch: int = -1
    stopped: str = ""
    error: str = ""
    failures: int = 0
    retry_at: float = 0.0
    served_at: float = 0.0
    """When the partition last got records. Those that have waited longest come first in a request."""
    in_flight: bool = False

    @property
    def state(self) -> tuple[CopyState, str]:
        """The state, and the reason for it."""
        if stopped := self.copy.losses.diverged or self.stopped:
            return "stopped", stopped
        if self.error:
            return "failing", self.error
        return "copying" if self.copy.is_verified else "checking", ""


class MirrorFetcher:
    """Copies the partitions of one mirror that this node leads."""

    log = Logger()

    def __init__(
        self,
        name: str,
        client: SourceClient,
        cluster: ClusterView,
        clock: DatedClock,
        turns: Turns,
        led: Callable[[], Iterator[tuple[Replica, Topic]]],
        on_skipped: Callable[[str, int], None],
    ) -> None:
        """`led` yields the mirror's partitions that this node leads. `on_skipped` receives a topic and a number of expired offsets."""
        self._name = name
        self._client = client
        self._cluster = cluster
        self._clock = clock
        self._turns = turns
        self._led = led
        self._on_skipped = on_skipped
        self._metadata = client.cluster.metadata
        self.partitions: dict[GroupID, FetchedCopy] = {}
        self._brokers: set[int] = set()
        """The brokers that have a loop."""
        self._refreshed_at = -METADATA_S
        self._refresh_failures = 0
        client.repeat(self._assign)

    async def _assign(self) -> float:
        """Follow the leaders on both sides, and start the loops that are missing."""
        mirror = self._cluster.state.mirrors.definitions.get(self._name)
        current = {}
        for replica, topic in self._led() if mirror is not None else ():
            known = self.partitions.get(replica.group)
            if known is None or known.copy.replica is not replica or not known.copy.is_current:
                known = FetchedCopy(
                    PartitionCopy(replica, topic, self._cluster, self._clock, mirror.created_ms if mirror else 0)
                )
            known.copy.topic = topic
            current[replica.group] = known
        self.partitions = current
        is_urgent = any(each.broker < 0 and not each.stopped for each in current.values())
        interval = min(METADATA_S, URGENT_METADATA_S * 2**self._refresh_failures) if is_urgent else METADATA_S
        if current and self._clock.seconds() - self._refreshed_at >= interval:
            await self._refresh()
        for broker in {each.broker for each in current.values()} - self._brokers - {-1}:
            self._brokers.add(broker)
            self._client.repeat(partial(self._fetch_from, broker))
        return ASSIGN_S

    async def _refresh(self) -> None:
        try:
            await self._client.refresh(sorted({each.copy.place.topic for each in self.partitions.values()}))
        except ClientError as failed:
            self._refresh_failures = min(self._refresh_failures + 1, 10)
            for each in self.partitions.values():
                if each.broker < 0:
                    each.error = describe_error(failed)
        else:
            self._refresh_failures = 0
            for each in self.partitions.values():
                self._route(each)
        self._refreshed_at = self._clock.seconds()

    def _route(self, each: FetchedCopy) -> None:
        """Find a partition's leader at the source."""
        place = each.copy.place
        known = self._metadata.topics.get(place.topic)
        each.broker = -1
        each.stopped = ""
        if known is None or known.error == errors.UNKNOWN_TOPIC_OR_PARTITION:
            each.stopped = DELETED
        elif known.error:
            each.error = describe_error(from_kafka(known.error, f"describing topic {place.topic}"))
        elif known.id.hex() != origin(each.copy.topic.own)[1]:
            each.stopped = RECREATED
        elif self._metadata.leader(place) < 0:
            each.error = "the partition has no leader at the source"
        else:
            each.broker = self._metadata.leader(place)
            each.epoch = self._metadata.term(place)

    async def _fetch_from(self, broker: int) -> float | None:
        """Run one fetch. Return the seconds until the next one, or None if the broker leads no partition any more."""
        assigned = [each for each in self.partitions.values() if each.broker == broker]
        if not assigned:
            self._brokers.discard(broker)
            return None
        gather_s = min(MAX_GATHER_S, GATHER_S + GATHER_PER_PARTITION_S * len(self.partitions))
        due: list[FetchedCopy] = []
        try:
            await self._select(broker, assigned, due)
            if not due:
                return gather_s
            rows = await self._client.call(partial(self._fetch, broker, due))
            await self._process(rows)
        except ClientError as failed:
            for each in due:
                self._fail(each, failed)
            return 0.0
        finally:
            for each in due:
                each.in_flight = False
        await self._wait_for_commits(due)
        is_behind = any(row["records"] and each.copy.position < row["last_stable_offset"] for each, row in rows)
        return 0.0 if is_behind else gather_s

    async def _select(self, broker: int, assigned: list[FetchedCopy], due: list[FetchedCopy]) -> None:
        """Add the partitions that are ready for a fetch to `due`. The batches that they hold for comparisons fit into one response."""
        pace = Pace(self._turns)
        held = 0
        for each in sorted(assigned, key=lambda each: each.served_at):
            may_hold = held < MAX_FETCH_BYTES or each.copy.is_verified
            if each.broker == broker and may_hold and self._prepare(each):
                each.in_flight = True
                due.append(each)
                held += each.copy.held_bytes
            if pace.spend(5 if each.copy.is_verified else 200):
                await pace.rest()

    def _prepare(self, each: FetchedCopy) -> bool:
        if each.in_flight or each.retry_at > self._clock.seconds() or each.copy.losses.diverged:
            return False
        try:
            return each.copy.is_current and each.copy.prepare((each.broker, each.epoch))
        except NebulaError as error:
            self._fail(each, error)
            return False

    async def _fetch(
        self, broker: int, due: list[FetchedCopy], _deadline: float
    ) -> list[tuple[FetchedCopy, dict[str, Any]]]:
        """Send a Fetch request, and return each partition's row. The leader epochs make the source refuse it after a leader change."""
        topics: dict[str, dict[str, Any]] = {}
        for each in due:
            name, number = each.copy.place
            topic_id = bytes.fromhex(origin(each.copy.topic.own)[1])
            part = {"partition": number, "current_leader_epoch": each.epoch, "fetch_offset": each.copy.position}
            row = topics.setdefault(name, {"topic": name, "topic_id": topic_id, "partitions": []})
            row["partitions"].append({**part, "partition_max_bytes": MAX_FETCH_BYTES})
        names = {row["topic_id"]: name for name, row in topics.items()}
        is_verified = all(each.copy.is_verified for each in due)
        body = {
            "max_wait_ms": MAX_WAIT_MS if is_verified else 0,
            "min_bytes": 1,
            "max_bytes": MAX_FETCH_BYTES,
            "isolation_level": COMMITTED,
            "session_epoch": -1,
            "rack_id": "",
            "topics": list(topics.values()),
            "forgotten_topics_data": [],
        }
        cluster = self._client.cluster
        highest = BY_ID if all(map(any, names)) else HIGHEST[FETCH]
        response = await cluster.node(broker, "mirror").call(FETCH, body, cluster.settings.request_timeout, highest)
        if response.body.get("error_code"):
            raise from_kafka(response.body["error_code"], "fetching from the source")
        by_place = {each.copy.place: each for each in due}
        return [
            (by_place[TopicPartition(topic.get("topic") or names[topic["topic_id"]], row["partition_index"])], row)
            for topic in response.body["responses"]
            for row in topic["partitions"]
        ]

    async def _process(self, rows: list[tuple[FetchedCopy, dict[str, Any]]]) -> None:
        pace = Pace(self._turns)
        outside = []
        for each, row in rows:
            if row["error_code"] == errors.OFFSET_OUT_OF_RANGE:
                outside.append(each)
                continue
            await self._guarded(each, self._take(each, row, pace))
            if each.copy.is_ahead and not row["records"]:
                outside.append(each)
            if pace.spend(10):
                await pace.rest()
        if outside:
            ranges = await source_ranges(self._client, [each.copy.place for each in outside])
            for each in outside:
                await self._guarded(each, self._adjust(each, *ranges[each.copy.place]))

    async def _take(self, each: FetchedCopy, row: dict[str, Any], pace: Pace) -> None:
        place = each.copy.place
        if row["error_code"] == errors.UNKNOWN_LEADER_EPOCH:  # the client would never believe a lower epoch
            self._metadata.topics.pop(place.topic, None)
        if row["error_code"]:
            raise self._client.cluster.refusal(row["error_code"], f"reading {place}", "READ", "TOPIC", place.topic)
        await each.copy.take(row, pace)
        each.error = ""
        each.failures = 0
        if row["records"]:
            each.served_at = self._clock.seconds()

    async def _adjust(self, each: FetchedCopy, start: int, end: int) -> None:
        skipped = await each.copy.adjust(start, end)
        if skipped:
            text = "{place}: {count} offsets expired at the source of mirror {name} before they were copied"
            self.log.error(text, place=str(each.copy.place), count=skipped, name=self._name)
            self._on_skipped(each.copy.place.topic, skipped)

    async def _guarded(self, each: FetchedCopy, work: Awaitable[None]) -> None:
        """Await one partition's work. Its errors do not affect the other partitions."""
        try:
            try:
                await work
            except Diverged as diverged:
                each.copy.reset()
                await each.copy.report(diverged=str(diverged))
                text = "{place} of mirror {name} is stopped: {why}"
                self.log.error(text, place=str(each.copy.place), name=self._name, why=str(diverged))
        except NebulaError as error:
            self._fail(each, error)
        except Exception:
            each.copy.reset()  # the position may be beyond the log's end
            raise

    def _fail(self, each: FetchedCopy, error: NebulaError) -> None:
        each.copy.reset()
        each.error = describe_error(error)
        each.retry_at = self._clock.seconds() + min(MAX_RETRY_S, FIRST_RETRY_S * 2**each.failures)
        each.failures = min(each.failures + 1, 10)
        if isinstance(error, ClientError):
            each.broker = -1

    async def _wait_for_commits(self, due: list[FetchedCopy]) -> None:
        until = self._clock.seconds() + COMMIT_WAIT_S
        for each in due:
            if not each.copy.committed.called and self._clock.seconds() < until:
                done: Deferred[None] = Deferred()  # a timeout must not cancel the partition's own Deferred
                each.copy.committed.addCallback(done.callback)
                with suppress(TimeoutError):
                    await within(self._clock, max(0.0, until - self._clock.seconds()), done)
