"""Reads records of the partitions that a program or a group has assigned, in order, and keeps the position in each."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from nebula.client.core.connections.apis import BY_TOPIC_ID, FETCH, fetched_records
from nebula.client.core.connections.cluster import Cluster, pause
from nebula.client.core.connections.connection import Connection, NodeResponse
from nebula.client.core.consuming.offsets import EARLIEST, LATEST, fetch_body, list_offsets, offsets_at
from nebula.client.core.consuming.outage import NOTICE_S, Outage
from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.consuming.starts import Start, partition_offsets, time_hint
from nebula.client.core.loop import Alarm, Loop, Promise
from nebula.client.core.records.building import Message
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    CorruptRecords,
    InvalidArgument,
    NotAssigned,
    OffsetOutOfRange,
    ServerError,
    from_kafka,
)
from nebula.model import InvalidBatch, TopicPartition
from nebula.wire import errors
from nebula.wire.errors import OFFSET_OUT_OF_RANGE

if TYPE_CHECKING:
    from nebula.wire import bodies

DEFAULT_MAX_RECORDS = 1000
"""The default maximum number of records per poll."""


def one_by_one(consumer: Consumer, records: list[Message]) -> Iterator[Message]:
    """Iterate over the result of `records(mark=False)`.
    A record counts as processed when the program asks for the next one.

    Records that a seek or a rebalance has made invalid meanwhile are left out.
    May be called from another thread than the core's, because it only sets numbers.
    """
    positions: Mapping[tuple[str, int], ReadPosition] = dict(consumer.positions)  # type: ignore[arg-type]  # they equal tuples
    tokens = {tp: position.token for tp, position in positions.items()}
    for record in records:
        tp = record[0], record[1]
        position = positions.get(tp)
        if position is None or position.token != tokens[tp]:
            continue
        offset = record.offset
        position.tries, again = 0, True
        while again:
            with position.lock:
                if offset >= position.limit:
                    break
                position.given, position.handed = record, offset + 1
            yield record
            consumer.came_back = True
            again, position.again = position.again and position.token == tokens[tp], False
        else:
            if position.token == tokens[tp]:
                position.done = offset + 1
        position.given = None


class Consumer:
    """Reads partitions. `poll` returns the fetched records without waiting, and `wait` waits until there are some."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self.outage = Outage(cluster, self.fail)
        self._fetcher = Fetcher(cluster, name, self._wake, self.outage)
        self._waiting: list[Promise[None]] = []
        self._turn = 0
        self._has_raised = False
        """Whether the last poll has raised the error of a partition."""
        self._bounded = False
        self.on_news: Callable[[], object] = lambda: None
        """Called when `poll` may have records or an error. A worker uses this instead of `wait`."""
        self.batch: Sequence[Message] = ()
        """The records that the program has last polled."""
        self.closed: ClientError | None = None
        self.error: ClientError | None = None
        """An error of the whole consumer; the next poll raises it."""
        self.polled_at = cluster.loop.now
        """When the program last asked for records."""
        self.came_back = False
        """Whether the program has requested a record since the core last checked.
        Set from any thread; the core then updates `polled_at`."""
        self.reader: Any = None
        """The thread that has last asked for records, if the program has any."""
        self._warned_of_timeout = False
        self.loop_over = False
        """Whether the program's last wait for records has timed out."""
        self.dropped = False
        """Whether the program has dropped its iterator, as a loop does at its end. Set from any thread."""

    @property
    def positions(self) -> dict[TopicPartition, ReadPosition]:
        """The position in each assigned partition."""
        return self._fetcher.positions

    # Assignment.

    def assign(self, starts: Mapping[TopicPartition, Start], reset: Start | None = None) -> None:
        """Read exactly these partitions. Partitions that are already assigned keep their position."""
        self._fetcher.reset = reset
        kept = {tp: self.positions[tp] for tp in starts if tp in self.positions}
        for tp, each in self.positions.items():
            if tp not in kept:
                each.token += 1
        fresh = {tp: ReadPosition(tp, start, self._loop.new_lock()) for tp, start in starts.items() if tp not in kept}
        self._fetcher.positions = {**kept, **fresh}
        self.outage.keep(self.positions)
        self._fetcher.pump_soon()

    def position(self, tp: TopicPartition) -> ReadPosition:
        """The position in a partition. :raises NotAssigned: this consumer does not read it."""
        found = self.positions.get(tp)
        if found is None:
            raise NotAssigned(f"{tp} is not assigned to this consumer")
        return found

    def seek(self, tp: TopicPartition, start: Start) -> None:
        """Continue from another offset. :raises NotAssigned: this consumer does not read the partition."""
        if offsets := partition_offsets(start):
            if tp.partition not in offsets:
                raise InvalidArgument(f"the position {start!r} has no offset for {tp}")
            start = offsets[tp.partition]
        position = self.position(tp)
        position.seek(start)
        if position.is_recreated:
            position.forget_source()
        self.loop_over = False
        self._fetcher.pump_soon()

    def pause(self, partitions: Iterable[TopicPartition], paused: bool = True) -> None:
        """Pause or resume these partitions or, if none are named, all. Fetched records are kept.

        :raises NotAssigned: this consumer does not read one of them.
        """
        for each in [self.position(tp) for tp in partitions] or list(self.positions.values()):
            each.paused = paused
        self._fetcher.pump_soon()
        self._wake()

    # Records.

    def poll(self, max_records: int = DEFAULT_MAX_RECORDS, mark: bool = True) -> list[Message]:
        """Return the fetched records, at most `max_records`.
        With `mark`, the records returned before now count as processed.

        The error of a partition comes before the records of others, which may never run out. After an error, records
        come first, so that a lasting error stops no other partition.

        :raises OffsetOutOfRange: a partition does not hold the next offset.
        :raises ClientError: another error stops the consumer.
        """
        self._check()
        self.polled_at, self.loop_over = self._loop.now, False
        positions = list(self.positions.values())
        if mark:
            for each in positions:
                each.take_back()
                each.done = each.handed
        first = self._turn % (len(positions) or 1)
        in_turn = positions[first:] + positions[:first]
        stopped = [] if self._has_raised else [each for each in in_turn if each.has_reached_error]
        records: list[Message] = []
        for each in in_turn:
            if not stopped and each.has_records and len(records) < max_records:
                self._take(each, records, max_records, mark)
            each.settle()
        if not stopped:
            self._turn += 1
        self._has_raised = False
        self.batch = records if mark else ()
        self._fetcher.pump_soon()
        if not records:
            for each in stopped or in_turn:
                if each.error is not None:
                    self._has_raised = True
                    raise self._deliver_error(each, each.error)
        return records

    def _deliver_error(self, position: ReadPosition, error: ClientError) -> ClientError:
        """Return an error for the program. The partition is retried at the next poll, unless only a seek can help."""
        if not isinstance(error, OffsetOutOfRange | CorruptRecords):
            position.error, position.not_before = None, self._loop.now + self._cluster.settings.retry_max
            self._fetcher.pump_soon()
        return error

    def _take(self, position: ReadPosition, records: list[Message], max_records: int, mark: bool) -> None:
        """Add a partition's records. An iterator gets those of one response, which is as far as `take_back` reaches."""
        try:
            records += position.take(max_records - len(records), mark)
            while mark and position.has_records and len(records) < max_records:
                records += position.take(max_records - len(records), mark)
        except CorruptRecords as corrupt:
            position.error = corrupt

    def _check(self) -> None:
        if self.closed is not None:
            raise self.closed
        if self.error is not None:
            error, self.error = self.error, None
            raise error

    def wait(self) -> Promise[None]:
        """Resolved when `poll` would return records or raise an error; rejected when the consumer is closed."""
        promise: Promise[None] = self._loop.promise()
        if self.closed is not None:
            promise.reject(self.closed)
        elif self.error is not None or any(
            each.has_records or each.error is not None for each in self.positions.values()
        ):
            promise.resolve(None)
        else:
            self._waiting.append(promise)
            promise.canceller = lambda: self._waiting.remove(promise) if promise in self._waiting else None
        return promise

    async def records(self, max_records: int, timeout: float | None, mark: bool = True) -> list[Message]:
        """Wait for records and return them.
        Returns none after `timeout` seconds (None: wait forever), and at the end, if there is one."""
        deadline = None if timeout is None else self._loop.now + timeout
        while True:
            found = self.poll(max_records, mark)
            if found or self.at_end:
                return found
            waiting = self.wait()
            if deadline is not None:
                if self._loop.now >= deadline:
                    waiting.cancel()
                    if not mark and self.outage.error is None and not self.is_drained:
                        self._warn_of_timeout(timeout)
                    self._loop_ends(polls=mark)
                    return []
                timer = self._loop.at(deadline, waiting.resolve, None)
                try:
                    await waiting
                finally:
                    timer.cancel()
                    waiting.cancel()
                    if waiting in self._waiting:
                        self._waiting.remove(waiting)
            else:
                await waiting

    @property
    def is_drained(self) -> bool:
        """Whether the leader of each partition has reported that no further records wait."""
        return all(each.is_drained or each.paused or each.at_stop for each in self.positions.values())

    def _warn_of_timeout(self, timeout: float | None) -> None:
        if not self._warned_of_timeout:
            self._warned_of_timeout = True
            self._cluster.environment.warn(
                f"the loop ends by timeout={timeout:g} before the cluster has reported whether more records wait. "
                "To read them all, use a longer timeout or, without a group, until_end=True"
            )

    def _loop_ends(self, polls: bool) -> None:
        """Record that the program's wait has timed out, and that it has processed all earlier records.

        A program that `polls` may still ask again.
        """
        self.loop_over = True
        for each in self.positions.values():
            each.done = each.handed

    def give_back(self, records: list[Message]) -> None:
        """Read these records again, because they arrived just as the program stopped waiting for them."""
        first: dict[TopicPartition, Message] = {}
        last = {TopicPartition(record.topic, record.partition): record for record in records}
        for record in reversed(records):
            first[TopicPartition(record.topic, record.partition)] = record
        for tp, record in first.items():
            each = self.positions.get(tp)
            if each is None:
                continue
            # The position may have moved past transaction markers that follow the last record.
            if each.taken == last[tp].offset + 1 or each.done <= record.offset < each.taken:
                each.seek(record.offset)
        self._fetcher.pump_soon()

    def _wake(self) -> None:
        self.on_news()
        waiting, self._waiting = self._waiting, []
        for promise in waiting:
            promise.resolve(None)

    def fail(self, error: ClientError) -> None:
        """Make the next poll raise `error`."""
        self.error = error
        self._wake()

    # Bounded reading, and closing.

    async def end_at(self, ends: Mapping[TopicPartition, Start], deadline: float) -> None:
        """Stop reading there, or at the present end of a partition that does not reach so far.

        :raises OffsetOutOfRange: reading would begin after the present end.
        """
        isolation = 1 if self._cluster.settings.isolation == "read_committed" else 0
        found = await offsets_at(self._cluster, ends, deadline, isolation)
        self._bounded = True
        for tp, offset in found.items():
            self.positions[tp].stop = offset
        beyond = [tp for tp, stop in found.items() if self.positions[tp].fetch_at > stop]
        if not beyond or self._fetcher.reset is not None:
            return
        highs = await list_offsets(self._cluster, dict.fromkeys(beyond, LATEST), deadline)  # with open transactions
        lows = await list_offsets(self._cluster, dict.fromkeys(beyond, EARLIEST), deadline)
        for tp in beyond:
            start, low, high = self.positions[tp].fetch_at, lows[tp][0], highs[tp][0]
            if start > high:
                text = f"{tp} has the offsets {low} to {high}, which do not include {start}{time_hint(start)}"
                raise OffsetOutOfRange(text, low=low, high=high, kafka_code=OFFSET_OUT_OF_RANGE)

    @property
    def at_end(self) -> bool:
        """Whether the program has received all records before the end that `end_at` has set."""
        return self._bounded and all(each.at_stop for each in self.positions.values())

    @property
    def endless(self) -> bool:
        """Whether the consumer reads until it is closed."""
        return not self._bounded

    def close(self) -> None:
        """Close at once. Calls that wait fail with `ClientClosed`."""
        if self.closed is None:
            self.closed = ClientClosed("the consumer was closed")
            self._fetcher.close()
            waiting, self._waiting = self._waiting, []
            for promise in waiting:
                promise.reject(self.closed)


FETCH_CONNECTIONS = 2
"""Fetches at one node at the same time. While one waits for new records, another partition may become ready."""


class Fetcher:
    """Prefetches the partitions of one consumer: one fetch per node, and a second for partitions that become ready
    meanwhile.

    It reads from leaders or, if the client has a rack, from replicas in that rack.

    It keeps `positions` filled with records. `on_records` is called when one has records or an error, and failures are
    reported to `outage`.
    """

    def __init__(self, cluster: Cluster, name: str, on_records: Callable[[], None], outage: Outage) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self._settings = cluster.settings
        self._on_records = on_records
        self._outage = outage
        self._purposes = [f"fetch {name} {number}" for number in range(FETCH_CONNECTIONS)]
        self._busy: set[tuple[int, str]] = set()
        self._is_pump_scheduled = False
        self._alarm = Alarm(cluster.loop, self.pump_soon)
        self._resolving = False
        self._refreshing = False
        self._nearby = NearbyReplicas(self._loop, self._settings.rack, self._settings.metadata_max_age)
        self._isolation = 1 if self._settings.isolation == "read_committed" else 0
        self.positions: dict[TopicPartition, ReadPosition] = {}
        self.reset: Start | None = None
        """Where to continue if the next offset is out of range; None: the program gets the error."""
        self.closed = False

    def pump_soon(self) -> None:
        """Schedule the possible fetches, once per loop iteration."""
        if not self._is_pump_scheduled and not self.closed:
            self._is_pump_scheduled = True
            self._loop.soon(self._pump)

    def close(self) -> None:
        self.closed = True
        self._cluster.drop(self._purposes)

    # Sending fetches.

    def _pump(self) -> None:
        self._is_pump_scheduled = False
        if self.closed or self._cluster.closed:
            return
        now, wake = self._loop.now, float("inf")
        free_bytes = self._settings.read_ahead_bytes - sum(each.held for each in self.positions.values())
        by_node: dict[int, list[ReadPosition]] = {}
        lacks_leader = False
        for each in self.positions.values():
            if (
                each.error is not None
                or each.fetching
                or each.paused
                or (each.stop is not None and each.fetch_at >= each.stop)
            ):
                continue
            if each.not_before > now:
                wake = min(wake, each.not_before)
            elif each.fetch_at < 0:
                self._resolve_soon()
            elif each.failures and self._is_recreated(each):
                each.is_recreated = each.fetching = True  # until the partition's first and last offset are known
                self._loop.background(self._out_of_range(each, each.token))
            elif (node := self._source(each.tp)) < 0:
                lacks_leader = True
            elif each.held < self._settings.partition_fetch_bytes and (free_bytes > 0 or not each.held):
                by_node.setdefault(node, []).append(each)
        for node, positions in by_node.items():
            self._fetch(node, positions)
        if lacks_leader:
            self._refresh_soon()
        self._alarm.at(wake)

    def _is_recreated(self, position: ReadPosition) -> bool:
        """Whether another topic has the name of the one that was read.
        If nothing of that was read, the new one is read instead."""
        metadata = self._cluster.metadata
        if metadata.topic_id(position.tp.topic) in (b"", position.topic_id(metadata)):
            return False
        if not position.fetch_at:
            position.forget_source()
        return position.fetch_at > 0

    def _source(self, tp: TopicPartition) -> int:
        """The node to read a partition from; negative if its leader is not known."""
        nearby = self._nearby.serving(tp)
        return nearby if nearby != NOBODY else self._cluster.metadata.leader(tp)

    def _fetch(self, node: int, positions: list[ReadPosition]) -> None:
        purpose = next((purpose for purpose in self._purposes if (node, purpose) not in self._busy), None)
        if purpose is not None:
            self._busy.add((node, purpose))
            for each in positions:
                each.fetching = True
            self._loop.background(self._run_fetch(node, purpose, positions))

    async def _run_fetch(self, node: int, purpose: str, positions: list[ReadPosition]) -> None:
        tokens = [each.token for each in positions]
        try:
            connection = self._cluster.node(node, purpose)
            if connection.muted_until > self._loop.now:
                await self._loop.sleep(connection.muted_until - self._loop.now)
            cluster_id = self._cluster.metadata.cluster_id
            ids = {each: each.topic_id(self._cluster.metadata) for each in positions}
            response = await self._ask(connection, ids)
        except ClientError as error:
            for each in positions:
                self._handle_failure(each, error)
        else:
            self._take(response, dict(zip(positions, tokens, strict=True)), cluster_id, ids)
        finally:
            self._busy.discard((node, purpose))
            for each in positions:
                each.fetching = False
            self.pump_soon()

    def _ask(
        self, connection: Connection, ids: Mapping[ReadPosition, bytes]
    ) -> Coroutine[Any, None, NodeResponse[bodies.FetchResponse]]:
        settings, wanted = self._settings, {each.tp: each.fetch_at for each in ids}
        topic_ids = {each.tp: ids[each] for each in ids}
        body = fetch_body(wanted, settings.partition_fetch_bytes, settings.fetch_max_bytes, self._isolation, topic_ids)
        body |= {"max_wait_ms": int(settings.fetch_max_wait * 1000), "rack_id": self._nearby.rack_for(wanted)}
        highest = BY_TOPIC_ID[FETCH] if all(ids.values()) else None
        return connection.call(FETCH, body, settings.fetch_max_wait + settings.request_timeout, highest)

    # Handling responses.

    def _take(
        self,
        response: NodeResponse[bodies.FetchResponse],
        tokens: dict[ReadPosition, int],
        cluster_id: str | None,
        ids: Mapping[ReadPosition, bytes],
    ) -> None:
        by_partition = {(topic, each.tp.partition): each for each in tokens for topic in (each.tp.topic, ids[each])}
        if response.body.get("error_code"):
            error = from_kafka(response.body["error_code"], "fetching")
            for each in tokens:
                self._handle_failure(each, error)
            return
        for topic in response.body["responses"]:
            for row in topic["partitions"]:
                found = by_partition.get((topic.get("topic") or bytes(topic["topic_id"]), row["partition_index"]))
                if found is not None and found.token == tokens[found]:
                    if not topic.get("topic") and not row["error_code"]:
                        found.source = cluster_id, ids[found]
                    self._handle_partition(found, row)
        self._on_records()

    def _handle_partition(self, position: ReadPosition, row: bodies.FetchResponsePartitions) -> None:
        code = row["error_code"]
        if code and self._nearby.failed(position.tp):
            return
        if code == errors.NONE:
            nearby = row["preferred_read_replica"]
            if nearby != NOBODY:  # one that has just joined may not be known here yet: then the leader has to serve
                self._nearby.named(position.tp, nearby if nearby in self._cluster.metadata.nodes else NOBODY)
            self._outage.answers(position.tp)
            position.high, position.low, position.failures = row["high_watermark"], row.get("log_start_offset", -1), 0
            try:
                has_batches = position.fetched(fetched_records(row), row.get("aborted_transactions") or [])
                position.is_drained = 0 <= position.high <= position.fetch_at or not (has_batches or nearby != NOBODY)
            except InvalidBatch as bad:
                self._fail(position, CorruptRecords(f"{position.tp} at offset {position.fetch_at}: {bad}"))
        elif code == errors.OFFSET_OUT_OF_RANGE:
            position.fetching = True  # until the partition's first and last offset are known
            self._loop.background(self._out_of_range(position, position.token))
        else:
            error = self._cluster.refusal(code, f"fetching from {position.tp}", "READ", "TOPIC", position.tp.topic)
            hinted = self._cluster.metadata.hint(position.tp, row)
            if code == errors.CORRUPT_MESSAGE:
                self._fail(position, error)
            elif not hinted:
                self._handle_failure(position, error)

    def _fail(self, position: ReadPosition, error: ClientError) -> None:
        position.error = error
        self._on_records()

    def _handle_failure(self, position: ReadPosition, error: ClientError) -> None:
        """Handle a failed fetch: retry after a pause, perhaps at another node, or else pass the error to the program.

        As in Kafka's own consumer, an unknown server error is retried.
        """
        if self._nearby.failed(position.tp):
            return
        if not error.retriable and not isinstance(error, ServerError):
            self._fail(position, error)
            return
        self._cluster.metadata.lost(position.tp)
        position.not_before = self._loop.now + pause(self._settings, self._cluster.environment, position.failures)
        position.failures += 1
        self._outage.failed(position.tp, error)

    async def _out_of_range(self, position: ReadPosition, token: int) -> None:
        """Handle an offset that is out of range: continue at one end of the partition, or report its bounds."""
        low = high = -1
        deadline = self._loop.now + self._settings.request_timeout
        try:
            low = (await list_offsets(self._cluster, {position.tp: EARLIEST}, deadline))[position.tp][0]
            high = (await list_offsets(self._cluster, {position.tp: LATEST}, deadline, self._isolation))[position.tp][0]
        except ClientError:
            pass  # the ends stay unknown, but the position is wrong anyway
        finally:
            position.fetching = False
        if position.token == token and (position.is_recreated or not low <= position.fetch_at <= high):
            if self.reset is not None:
                position.seek(self.reset)
                position.forget_source()
            elif position.is_recreated:
                text = (
                    f"the topic of {position.tp} was deleted and created again, and offset {position.fetch_at} belongs "
                    "to the old one"
                )
                self._fail(position, OffsetOutOfRange(text, low=low, high=high, kafka_code=errors.OFFSET_OUT_OF_RANGE))
            else:
                text = (
                    f"{position.tp} has the offsets {low} to {high}, which do not include "
                    f"{position.fetch_at}{time_hint(position.fetch_at)}"
                )
                self._fail(position, OffsetOutOfRange(text, low=low, high=high, kafka_code=errors.OFFSET_OUT_OF_RANGE))
        self.pump_soon()

    # Starts given by name or time, and unknown leaders.

    def _resolve_soon(self) -> None:
        if not self._resolving:
            self._resolving = True
            self._loop.background(self._resolve())

    async def _resolve(self) -> None:
        unresolved = {
            position: position.token
            for position in self.positions.values()
            if position.fetch_at < 0 and position.error is None
        }
        deadline = self._loop.now + min(self._settings.timeout, NOTICE_S)
        found: dict[TopicPartition, int] = {}
        error: ClientError | None = None
        try:
            await offsets_at(
                self._cluster, {each.tp: each.start for each in unresolved}, deadline, self._isolation, found
            )
        except ClientError as raised:
            error = raised
        finally:
            for each, token in unresolved.items():
                if each.token == token and each.tp in found:
                    each.resolved(found[each.tp])
                elif each.token == token and error is not None:
                    self._handle_failure(each, error)
            self._resolving = False
            self.pump_soon()
            self._on_records()

    def _refresh_soon(self) -> None:
        if not self._refreshing:
            self._refreshing = True
            self._loop.background(self._refresh())

    async def _refresh(self) -> None:
        failures = 0
        try:
            while not self.closed and not self._cluster.closed:
                if not self._leaderless():
                    break
                error: ClientError | None = None
                try:
                    await self._cluster.refresh({tp.topic for tp in self._leaderless()})
                except ClientError as failed:
                    error = failed
                leaderless = self._leaderless()
                for tp in leaderless:
                    self._outage.failed(tp, error or self._why_leaderless(tp))
                if leaderless:
                    await self._loop.sleep(pause(self._settings, self._cluster.environment, failures))
                    failures += 1
                self.pump_soon()
        finally:
            self._refreshing = False

    def _leaderless(self) -> list[TopicPartition]:
        return [tp for tp in self.positions if self._cluster.metadata.leader(tp) < 0]

    def _why_leaderless(self, tp: TopicPartition) -> ClientError:
        known = self._cluster.metadata.topics.get(tp.topic)
        code = known.error if known is not None and known.error else errors.LEADER_NOT_AVAILABLE
        return self._cluster.refusal(code, f"{tp} on {self._cluster.where()}", "READ", "TOPIC", tp.topic)


AVOIDED_S = 30.0
"""Seconds for which a partition is read from its leader after a nearby replica has failed."""
NOBODY = -1


class NearbyReplicas:
    """Tracks the replicas in the client's rack that serve fetches instead of the leader (KIP-392).
    A leader names such a replica in a response without records."""

    def __init__(self, loop: Loop, rack: str, max_age_s: float) -> None:
        """:param max_age_s: seconds after which the leader is asked again."""
        self._loop = loop
        self._rack = rack
        self._max_age_s = max_age_s
        self._serving: dict[TopicPartition, tuple[int, float]] = {}
        """Each partition's serving node and its expiry time. `NOBODY` means that the leader must serve it."""

    def serving(self, tp: TopicPartition) -> int:
        """The node to read from; `NOBODY`: the leader."""
        node, until = self._serving.get(tp, (NOBODY, 0.0))
        return node if self._loop.now < until else NOBODY

    def rack_for(self, partitions: Iterable[TopicPartition]) -> str:
        """The rack to name in a fetch of these partitions. Without one a leader serves them itself."""
        now = self._loop.now
        known = (self._serving.get(tp, (NOBODY, 0.0)) for tp in partitions) if self._rack else ()
        return "" if any(node == NOBODY and now < until for node, until in known) else self._rack

    def named(self, tp: TopicPartition, node: int) -> None:
        """Record a leader's preferred read replica.
        `NOBODY` means that the replica is unusable, so the leader must serve the partition."""
        self._serving[tp] = node, self._loop.now + self._max_age_s

    def failed(self, tp: TopicPartition) -> bool:
        """Record a failed fetch.

        Return whether it went to a nearby replica, in which case the leader serves from now.
        """
        if self.serving(tp) == NOBODY:
            return False
        self._serving[tp] = NOBODY, self._loop.now + AVOIDED_S
        return True
