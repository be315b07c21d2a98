"""The fetch loops of one mirror on one node: one for each of the source's brokers,
for the partitions that this node leads.

A loop fetches committed records, appends them, waits for their commit, and fetches again.
So it holds one response at a time.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from attrs import define
from twisted.internet.defer import Deferred, DeferredLock, TimeoutError
from twisted.logger import Logger

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.mirrors.fetch_session import MAX_FETCH_BYTES, FetchedRows, FetchSession, WantedPartition
from nebula.broker.mirrors.partition_copy import PartitionCopy
from nebula.broker.mirrors.record_comparison import RecordComparison
from nebula.broker.mirrors.source_logs import NO_EPOCH, Diverged, EpochEnd, epoch_ends, source_ranges
from nebula.broker.mirrors.sources import SourceClient, describe_error
from nebula.broker.mirrors.types import CopyState, MirrorRefused
from nebula.broker.process.clock import DatedClock, with_timeout
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.broker.replicas.internal_producer import InternalProducer
from nebula.broker.replicas.replica import Replica
from nebula.cluster.json_forms import from_json
from nebula.cluster.mirrors import ClaimMirroredLogs, MirroredLog, SetMirroredLogs, is_same_topic
from nebula.cluster.topics import Topic
from nebula.errors.client import ClientError, from_kafka
from nebula.model import GroupID, NebulaError, NotLeading, Offset
from nebula.wire import errors

MAX_WAIT_MS = 500
LOGS_PER_COMMAND = 500
CONTACT_TIMEOUT_S = 15.0
"""The time without a response after which the lag is unknown."""
THROTTLED_RESPONSES = 5
"""The number of consecutive responses that a quota must have emptied before the status reports it."""
GATHER_S, GATHER_PER_PARTITION_S, MAX_GATHER_S = 0.05, 0.00045, 0.5
"""The pause after a response that was not full.
Fewer, larger fetches take less CPU time, and each costs some for every partition."""
COMMIT_WAIT_S = 0.5
"""How long a loop waits for commits. A partition that takes longer is left out of the next fetch."""
ASSIGN_S, ASSIGN_PER_PARTITION_S, MAX_ASSIGN_S = 0.2, 0.0005, 1.0
"""The interval between checks for leader changes.

It grows with the number of partitions, because each costs CPU time.
"""
COMPARISON_S = 30.0
"""How long a partition waits for a comparison of all its records. After that, a possible loss is reported."""
METADATA_S, URGENT_METADATA_S = 5.0, 0.5
FIRST_RETRY_S, MAX_RETRY_S = 0.1, 5.0
DELETED = "the source no longer has the topic"
RECREATED = "the topic was deleted and created again at the source"


@dataclass(slots=True, eq=False)
class FetchedCopy:
    """The fetch state of one mirrored partition."""

    copy: PartitionCopy
    broker: int = -1
    """The source's leader; -1 if it is unknown."""
    epoch: int = -1
    topic_id: bytes = b""
    """The id of the source's topic; empty if it has none."""
    stopped: str = ""
    error: str = ""
    failures: int = 0
    retry_at: float = 0.0
    served_at: float = 0.0
    """When the partition last got records. Those that have waited longest come first in a request."""
    stable_end: Offset = 0
    """The source's last stable offset."""
    in_flight: bool = False
    responded_at: float = 0.0
    """The time of the last response that covered this partition."""

    def is_in_contact(self, now: float) -> bool:
        return now - self.responded_at < CONTACT_TIMEOUT_S

    @property
    def is_behind(self) -> bool:
        return self.copy.position < self.stable_end

    @property
    def state(self) -> tuple[CopyState, str]:
        """The state, and the reason for it."""
        if stopped := self.copy.losses.diverged or self.stopped:
            return "stopped", stopped
        if self.error:
            return "failing", self.error
        return "copying" if self.copy.is_verified else "checking", ""


@define(eq=False, repr=False, slots=False)
class MirrorFetcher:
    """Copies the partitions of one mirror that this node leads."""

    log = Logger()

    _name: str
    _client: SourceClient
    _cluster: ClusterView
    _clock: DatedClock
    _turns: Turns
    _budget: CommitBudget
    _led: Callable[[], Iterator[tuple[Replica, Topic]]]
    """Yields the mirror's partitions that this node leads."""
    _on_skipped: Callable[[str, int], None]
    """Receives a topic and a number of expired offsets."""

    def __attrs_post_init__(self) -> None:
        self._metadata = self._client.cluster.metadata
        self.partitions: dict[GroupID, FetchedCopy] = {}
        self._brokers: set[int] = set()
        """The brokers that have a loop."""
        self._refreshed_at = -METADATA_S
        self._refresh_failures = 0
        self._comparing = DeferredLock()
        self._client.repeat(self._assign)
        self._client.repeat(self._claim_logs)

    def logs(self) -> list[list[Any]]:
        """The topic, the number and the `LocalLog` of each partition."""
        return [[*each.copy.tp, *each.copy.local_log] for each in self.partitions.values() if each.copy.is_current]

    async def _assign(self) -> float:
        """Follow the leaders on both sides, and start the loops that are missing."""
        mirror = self._cluster.state.mirrors.definitions.get(self._name)
        current = {}
        for replica, topic in self._led() if mirror is not None else ():
            known = self.partitions.get(replica.group)
            if known is None or not (known.copy.replica is replica and known.copy.is_current):
                known = FetchedCopy(PartitionCopy(replica, topic, self._cluster, self._clock))
            known.copy.topic = topic
            current[replica.group] = known
        self.partitions = current
        is_urgent = any(each.broker < 0 and not each.stopped for each in current.values())
        interval = min(METADATA_S, URGENT_METADATA_S * 2**self._refresh_failures) if is_urgent else METADATA_S
        if current and self._clock.seconds() - self._refreshed_at >= interval:
            await self._refresh()
        for broker in {each.broker for each in current.values()} - self._brokers - {-1}:
            self._brokers.add(broker)
            self._client.repeat(partial(self._fetch_from, broker, FetchSession(self._client, broker)))
        return max(ASSIGN_S, min(MAX_ASSIGN_S, ASSIGN_PER_PARTITION_S * len(current)))

    async def _claim_logs(self) -> float:
        """Get the source's epochs of the partitions that this node has begun to lead.
        Its own copy of the state may be behind."""
        waiting = {group: each for group, each in self.partitions.items() if each.copy.log is None}
        terms = tuple((group, each.copy.term) for group, each in waiting.items())
        try:
            for first in range(0, len(terms), LOGS_PER_COMMAND):
                command = ClaimMirroredLogs(terms[first : first + LOGS_PER_COMMAND])
                for group, log in result_or_raise(await self._cluster.submit(command))["logs"]:
                    if log[0] == waiting[group].copy.term:
                        waiting[group].copy.log = from_json(MirroredLog, log)
        except NebulaError as error:
            for each in waiting.values():
                each.error = describe_error(error)
        return ASSIGN_S

    async def _refresh(self) -> None:
        try:
            await self._client.refresh(sorted({each.copy.tp.topic for each in self.partitions.values()}))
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

    def _route(self, fetched: FetchedCopy) -> None:
        """Find a partition's leader at the source."""
        tp = fetched.copy.tp
        source_topic = self._metadata.topics.get(tp.topic)
        fetched.broker = -1
        fetched.stopped = ""
        if source_topic is None or source_topic.error == errors.UNKNOWN_TOPIC_OR_PARTITION:
            fetched.stopped = DELETED
        elif source_topic.error:
            fetched.error = describe_error(from_kafka(source_topic.error, f"describing topic {tp.topic}"))
        elif not is_same_topic(fetched.copy.topic.own, source_topic.id):
            fetched.stopped = RECREATED
        elif self._metadata.leader(tp) < 0:
            fetched.error = "the partition has no leader at the source"
        else:
            fetched.broker = self._metadata.leader(tp)
            fetched.epoch = self._metadata.term(tp)
            fetched.topic_id = source_topic.id if any(source_topic.id) else b""

    async def _fetch_from(self, broker: int, session: FetchSession) -> float | None:
        """Run one fetch. Return the seconds until the next one, or None if the broker leads no partition any more."""
        assigned = [each for each in self.partitions.values() if each.broker == broker]
        if not assigned:
            self._brokers.discard(broker)
            return None
        gather_s = min(MAX_GATHER_S, GATHER_S + GATHER_PER_PARTITION_S * len(self.partitions))
        due: list[FetchedCopy] = []
        try:
            await self._select(broker, assigned, due)
            checked = await self._check_epochs(broker, due)
            if not checked:
                return gather_s
            rows = await self._fetch(session, checked)
            served = await self._process(broker, checked, rows) if rows is not None else []
        except ClientError as failed:
            for each in due:
                self._fail(each, failed)
            return 0.0
        finally:
            for each in due:
                each.in_flight = False
        await self._wait_for_commits(served)
        return 0.0 if served and any(each.is_behind for each in checked) else gather_s

    async def _select(self, broker: int, assigned: list[FetchedCopy], due: list[FetchedCopy]) -> None:
        """Add the partitions that are ready for a fetch to `due`.
        The batches that they hold for comparisons fit into one response."""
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

    def _prepare(self, fetched: FetchedCopy) -> bool:
        if fetched.in_flight or fetched.retry_at > self._clock.seconds() or fetched.copy.losses.diverged:
            return False
        try:
            return fetched.copy.is_current and fetched.copy.prepare((fetched.broker, fetched.epoch))
        except NebulaError as error:
            self._fail(fetched, error)
            return False

    async def _check_epochs(self, broker: int, due: list[FetchedCopy]) -> list[FetchedCopy]:
        """Check the epochs that need it, and return the partitions that may be fetched."""
        unchecked = {each.copy.tp: each for each in due if each.copy.unchecked_epoch != NO_EPOCH}
        if not unchecked:
            return due
        wanted = {tp: (each.epoch, each.copy.unchecked_epoch) for tp, each in unchecked.items()}
        for tp, found in (await epoch_ends(self._client, broker, wanted)).items():
            await self._run_isolated(unchecked[tp], self._check_epoch(unchecked[tp], found))
        return [each for each in due if each.copy.unchecked_epoch == NO_EPOCH]

    async def _check_epoch(self, fetched: FetchedCopy, epoch_end: EpochEnd | ClientError) -> None:
        if isinstance(epoch_end, ClientError):
            raise epoch_end
        fetched.copy.check_epoch(epoch_end)

    async def _fetch(self, session: FetchSession, due: list[FetchedCopy]) -> FetchedRows | None:
        """Send a Fetch request. The leader epochs make the source refuse it after a leader change."""
        wanted = {
            each.copy.tp: WantedPartition(each.topic_id, each.epoch, each.copy.position, each.is_behind) for each in due
        }
        unknown = [each.copy.tp for each in due if not each.copy.has_row]
        session.require_rows(unknown)
        rows = await self._client.call(partial(session.fetch, wanted, 0 if unknown else MAX_WAIT_MS))
        if session.throttled >= THROTTLED_RESPONSES:
            for each in due:
                each.error = "a quota at the source throttles the mirror, whose client id is nebula-mirror"
        return rows

    async def _process(self, broker: int, due: list[FetchedCopy], rows: FetchedRows) -> list[FetchedCopy]:
        """Compare and append a response's batches. Return the partitions that have advanced."""
        pace = Pace(self._turns)
        now = self._clock.seconds()
        out_of_range = {}
        positions = {}
        for each in due:
            row = rows.get(each.copy.tp)
            each.responded_at = now
            if row is None:
                if each.copy.has_row:
                    each.error = ""
                    each.copy.follow_source()
            elif row["error_code"] == errors.OFFSET_OUT_OF_RANGE:
                out_of_range[each.copy.tp] = each
            else:
                positions[each] = each.copy.position
                await self._run_isolated(each, self._read(each, row, pace))
                if each.copy.is_ahead and not row["records"]:
                    out_of_range[each.copy.tp] = each
            if pace.spend(2 if row is None else 10):
                await pace.rest()
        if out_of_range:
            epochs = {tp: each.epoch for tp, each in out_of_range.items()}
            for tp, found in (await source_ranges(self._client, broker, epochs)).items():
                await self._run_isolated(out_of_range[tp], self._adjust(out_of_range[tp], found))
        await self._store_logs([each for each in due if each.copy.next_log is not None])
        served = []
        producer = InternalProducer(self._budget, f"the mirror {self._name}")
        for each, before in positions.items():
            await self._run_isolated(each, each.copy.append(pace, producer))
            if each.copy.has_row and each.copy.position > before:
                each.served_at = self._clock.seconds()
                served.append(each)
        return served

    async def _read(self, fetched: FetchedCopy, row: dict[str, Any], pace: Pace) -> None:
        if row["error_code"]:
            raise self._client.refusal(fetched.copy.tp, row["error_code"])
        await fetched.copy.read(row, pace)
        fetched.stable_end = row["last_stable_offset"]
        fetched.error = ""
        fetched.failures = 0
        if fetched.copy.needs_comparison:
            self._client.repeat(lambda: self._run_isolated(fetched, self._compare_logs(fetched.copy)))

    async def _compare_logs(self, copy: PartitionCopy) -> None:
        """Compare all records of a partition, while the others go on. :raises Diverged: two of them differ."""
        comparison = RecordComparison(self._client, copy.replica, copy.topic, Pace(self._turns))
        try:
            is_equal = False
            with suppress(TimeoutError, MirrorRefused):
                running = self._comparing.run(lambda: Deferred.fromCoroutine(comparison.run()))
                _count, difference = await with_timeout(self._clock, COMPARISON_S, running)
                is_equal = not difference
            if not copy.is_current:
                return
            if comparison.is_other_history:
                raise Diverged(difference)
            if not is_equal:
                await copy.report(tombstones=True)
            copy.is_compared = True
        finally:
            copy.needs_comparison = False

    async def _store_logs(self, changed: list[FetchedCopy]) -> None:
        """Commit each partition's `next_log`. A partition for which that fails appends nothing."""
        for first in range(0, len(changed), LOGS_PER_COMMAND):
            chunk = {each.copy.replica.group: each for each in changed[first : first + LOGS_PER_COMMAND]}
            logs = tuple((group, log) for group, each in chunk.items() if (log := each.copy.next_log))
            try:
                fenced = result_or_raise(await self._cluster.submit(SetMirroredLogs(logs)))["fenced"] if logs else []
            except NebulaError as error:
                for each in chunk.values():
                    self._fail(each, error)
                    each.copy.log = None  # the command may have been applied
                continue
            for group, each in chunk.items():
                each.copy.log, each.copy.next_log = each.copy.next_log, None
                if group in fenced:
                    self._fail(each, NotLeading(f"the leader of {each.copy.tp} has changed"))
                    each.copy.log = None

    async def _adjust(self, fetched: FetchedCopy, source_range: tuple[Offset, Offset] | ClientError) -> None:
        if isinstance(source_range, ClientError):
            raise source_range
        skipped = await fetched.copy.adjust(*source_range)
        if skipped:
            text = "{place}: {count} offsets expired at the source of mirror {name} before they were copied"
            self.log.error(text, place=str(fetched.copy.tp), count=skipped, name=self._name)
            self._on_skipped(fetched.copy.tp.topic, skipped)

    async def _run_isolated(self, fetched: FetchedCopy, work: Awaitable[None]) -> None:
        """Await one partition's work. Its errors do not affect the other partitions."""
        try:
            try:
                await work
            except Diverged as diverged:
                fetched.copy.reset()
                await fetched.copy.report(diverged=str(diverged))
                text = "{place} of mirror {name} is stopped: {why}"
                self.log.error(text, place=str(fetched.copy.tp), name=self._name, why=str(diverged))
        except NebulaError as error:
            self._fail(fetched, error)
        except Exception:
            fetched.copy.reset()  # the position may be beyond the log's end
            raise

    def _fail(self, fetched: FetchedCopy, error: NebulaError) -> None:
        fetched.copy.reset()
        fetched.error = describe_error(error)
        fetched.retry_at = self._clock.seconds() + min(MAX_RETRY_S, FIRST_RETRY_S * 2**fetched.failures)
        fetched.failures = min(fetched.failures + 1, 10)
        if isinstance(error, ClientError):
            fetched.broker = -1

    async def _wait_for_commits(self, due: list[FetchedCopy]) -> None:
        until = self._clock.seconds() + COMMIT_WAIT_S
        for each in due:
            if not each.copy.committed.called and self._clock.seconds() < until:
                done: Deferred[None] = Deferred()  # a timeout must not cancel the partition's own Deferred
                each.copy.committed.addCallback(done.callback)
                with suppress(TimeoutError):
                    await with_timeout(self._clock, max(0.0, until - self._clock.seconds()), done)
