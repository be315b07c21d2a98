"""Fetches the records of a consumer's partitions ahead of its polls, from their leaders or from nearby replicas."""

from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from nebula.client.core.connections.apis import BY_TOPIC_ID, FETCH, fetched_records
from nebula.client.core.connections.cluster import Cluster, pause
from nebula.client.core.connections.connection import Connection, NodeResponse
from nebula.client.core.consuming.offsets import EARLIEST, LATEST, fetch_body, list_offsets, offsets_at
from nebula.client.core.consuming.outage import NOTICE_S, Outage
from nebula.client.core.consuming.positions import CaughtUp, ReadPosition
from nebula.client.core.consuming.starts import Start, time_hint
from nebula.client.core.loop import Alarm, Loop
from nebula.errors.client import (
    ClientError,
    CorruptRecords,
    OffsetOutOfRange,
    ServerError,
    from_kafka,
)
from nebula.model import InvalidBatch, TopicPartition
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.wire import bodies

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
        self.isolation = 1 if self._settings.isolation == "read_committed" else 0
        self.positions: dict[TopicPartition, ReadPosition] = {}
        self.reset: Start | None = None
        """Where to continue if the next offset is out of range; None: the program gets the error."""
        self.latest: dict[str, dict[int, int]] = {}
        """The ends of some topics' partitions when the consumer was created. A later partition has only new records."""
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
                or each.awaits_hook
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
        return nearby if nearby != NO_REPLICA else self._cluster.metadata.leader(tp)

    def _fetch(self, node: int, positions: list[ReadPosition]) -> None:
        purpose = next((purpose for purpose in self._purposes if (node, purpose) not in self._busy), None)
        if purpose is not None:
            self._busy.add((node, purpose))
            for each in positions:
                each.fetching = True
            self._loop.background(self._run_fetch(node, purpose, positions))

    async def _run_fetch(self, node: int, purpose: str, positions: list[ReadPosition]) -> None:
        tokens = [each.token for each in positions]
        sent = CaughtUp(-1, self._loop.now, self._cluster.environment.wall_ms())
        try:
            try:
                connection = self._cluster.node(node, purpose)
                if connection.muted_until > self._loop.now:
                    await self._loop.sleep(connection.muted_until - self._loop.now)
                cluster_id = self._cluster.metadata.cluster_id
                ids = {each: each.topic_id(self._cluster.metadata) for each in positions}
                response = await self._ask(connection, ids)
            finally:  # before the response is handled, because an offset that is out of range sets the flag again
                for each in positions:
                    each.fetching = False
        except ClientError as error:
            for each in positions:
                self._handle_failure(each, error)
        else:
            self._take(response, dict(zip(positions, tokens, strict=True)), cluster_id, ids, sent)
        finally:
            self._busy.discard((node, purpose))
            self.pump_soon()

    def _ask(
        self, connection: Connection, ids: Mapping[ReadPosition, bytes]
    ) -> Coroutine[Any, None, NodeResponse[bodies.FetchResponse]]:
        settings, wanted = self._settings, {each.tp: each.fetch_at for each in ids}
        topic_ids = {each.tp: ids[each] for each in ids}
        body = fetch_body(wanted, settings.partition_fetch_bytes, settings.fetch_max_bytes, self.isolation, topic_ids)
        wait_s = self._outage.limit_wait(settings.fetch_max_wait)
        body |= {"max_wait_ms": int(wait_s * 1000), "rack_id": self._nearby.rack_for(wanted)}
        highest = BY_TOPIC_ID[FETCH] if all(ids.values()) else None
        return connection.call(FETCH, body, wait_s + settings.request_timeout, highest)

    # Handling responses.

    def _take(
        self,
        response: NodeResponse[bodies.FetchResponse],
        tokens: dict[ReadPosition, int],
        cluster_id: str | None,
        ids: Mapping[ReadPosition, bytes],
        sent: CaughtUp,
    ) -> None:
        # A response may have waited in the socket of a stopped process, so its time counts from the request.
        waited_s = min(self._loop.now - sent.at, self._settings.fetch_max_wait)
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
                    end = row.get("last_stable_offset", -1) if self.isolation else row["high_watermark"]
                    if not row["error_code"] and 0 <= end <= found.fetch_at:
                        wall_ms = sent.wall_ms + int(waited_s * 1000)
                        found.caught_up = CaughtUp(found.fetch_at, sent.at + waited_s, wall_ms)
        self._on_records()

    def _handle_partition(self, position: ReadPosition, row: bodies.FetchResponsePartitions) -> None:
        code = row["error_code"]
        if code and self._nearby.failed(position.tp):
            return
        if code == errors.NONE:
            nearby = row["preferred_read_replica"]
            if nearby != NO_REPLICA:  # one that has just joined may not be known here yet: then the leader has to serve
                self._nearby.set_preferred(
                    position.tp, nearby if nearby in self._cluster.metadata.nodes else NO_REPLICA
                )
            self._outage.answers(position.tp)
            position.high, position.low, position.failures = row["high_watermark"], row.get("log_start_offset", -1), 0
            try:
                has_batches = position.fetched(fetched_records(row), row.get("aborted_transactions") or [])
                is_at_end = 0 <= position.high <= position.fetch_at
                position.is_drained = is_at_end or (not has_batches and nearby == NO_REPLICA)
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
            high = (await list_offsets(self._cluster, {position.tp: LATEST}, deadline, self.isolation))[position.tp][0]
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

    def _start(self, position: ReadPosition) -> Start:
        """A position's start. After a seek, "latest" means the present end."""
        if position.start == "latest" and not position.token and position.tp.topic in self.latest:
            return self.latest[position.tp.topic].get(position.tp.partition, "earliest")
        return position.start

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
                self._cluster, {each.tp: self._start(each) for each in unresolved}, deadline, self.isolation, found
            )
        except ClientError as raised:
            error = raised
        finally:
            for each, token in unresolved.items():
                if each.token != token or each.fetch_at >= 0:
                    continue
                if each.tp in found:
                    each.resolved(found[each.tp])
                elif error is not None:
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
NO_REPLICA = -1


class NearbyReplicas:
    """Tracks the replicas in the client's rack that serve fetches instead of the leader (KIP-392).
    A leader names such a replica in a response without records."""

    def __init__(self, loop: Loop, rack: str, max_age_s: float) -> None:
        """:param max_age_s: seconds after which the leader is asked again."""
        self._loop = loop
        self._rack = rack
        self._max_age_s = max_age_s
        self._serving: dict[TopicPartition, tuple[int, float]] = {}
        """Each partition's serving node and its expiry time. `NO_REPLICA` means that the leader must serve it."""

    def serving(self, tp: TopicPartition) -> int:
        """The node to read from; `NO_REPLICA`: the leader."""
        node, until = self._serving.get(tp, (NO_REPLICA, 0.0))
        return node if self._loop.now < until else NO_REPLICA

    def rack_for(self, partitions: Iterable[TopicPartition]) -> str:
        """The rack to name in a fetch of these partitions. Without one a leader serves them itself."""
        now = self._loop.now
        known = (self._serving.get(tp, (NO_REPLICA, 0.0)) for tp in partitions) if self._rack else ()
        return "" if any(node == NO_REPLICA and now < until for node, until in known) else self._rack

    def set_preferred(self, tp: TopicPartition, node: int) -> None:
        """Record a leader's preferred read replica.
        `NO_REPLICA` means that the replica is unusable, so the leader must serve the partition."""
        self._serving[tp] = node, self._loop.now + self._max_age_s

    def failed(self, tp: TopicPartition) -> bool:
        """Record a failed fetch.

        Return whether it went to a nearby replica, in which case the leader serves from now.
        """
        if self.serving(tp) == NO_REPLICA:
            return False
        self._serving[tp] = NO_REPLICA, self._loop.now + AVOIDED_S
        return True
