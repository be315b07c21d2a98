"""The reads for which the console asks a coordinator or a partition's leader, and their retries."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError, maybeDeferred

from nebula import wire
from nebula.broker.admin.calls import JobPart, JobQuery, read_jobs, run_console_request
from nebula.broker.admin.console_users import http_caller
from nebula.broker.admin.partition_search import NotHere
from nebula.broker.admin.responses.jobs import JobRow
from nebula.broker.admin.tables import BadRequest
from nebula.broker.admin.user_clients import refusal_of
from nebula.broker.calls.errors import PeerGone
from nebula.broker.calls.retries import retry_while_transient
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.shard import coordinating_partition
from nebula.broker.health.failures.calls import get_resent_offsets
from nebula.broker.health.monitoring.calls import describe_group, describe_group_now
from nebula.broker.health.monitoring.report_types import DetailedGroupReport
from nebula.broker.kafka.api_table import Calls
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import Clock
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.errors.client import from_kafka
from nebula.model import GroupID, NotLeading, Offset
from nebula.records.letters import resend_group

OFFSET_FETCH_VERSION = 5
ELECTION_S = 2.0
MAX_READ_CALLS = 10
"""The calls for the jobs of one part. Each reads for a limited time."""


class LeaderCalls:
    """Finds coordinators and leaders, and reads the state of groups from them."""

    def __init__(self, cluster: ClusterView, reactor: Clock, calls: Calls) -> None:
        self._cluster, self._reactor = cluster, reactor
        self._calls = calls

    def here(self, call: str, body: Mapping[str, Any], principal: str, host: str) -> Deferred[Any]:
        """Handle the peer call "errand"."""
        if call != "OffsetFetch":
            raise BadRequest(f"the console does not support the API {call!r}")
        request = wire.Request(wire.NUMBERS[call], OFFSET_FETCH_VERSION, 1, "console", dict(body))
        return maybeDeferred(self._calls.dispatch, request, http_caller(principal, host))

    async def led_group(self, topic: str, partition: int) -> GroupID:
        """The Raft group of a partition. Waits briefly for the election in a new one.

        :raises LeaderMoving: it has no leader.
        """
        cluster = self._cluster
        known_topic = cluster.topic(topic)
        if known_topic is None:
            raise BadRequest(f"There is no topic {topic!r}.", "", 404)
        group = known_topic.partitions[partition].group
        await cluster.wait_until(lambda: cluster.live_leader(group)[0] is not None, ELECTION_S)
        if cluster.live_leader(group)[0] is None:
            raise LeaderMoving(f"{topic}-{partition} has no leader right now.")
        return group

    async def coordinator(self, key: str) -> GroupID:
        """The Raft group whose leader is the coordinator of a group."""
        known_topic = self._cluster.topic(OFFSETS_TOPIC)
        if known_topic is None:
            raise BadRequest("There are no groups yet.", "A group is created when its first consumer joins.", 404)
        try:
            return await self.led_group(OFFSETS_TOPIC, coordinating_partition(key, len(known_topic.partitions)))
        except LeaderMoving:
            raise LeaderMoving(f"{key} has no coordinator right now.") from None

    async def resent_offsets(self, topic: str) -> dict[int, tuple[Offset, str]]:
        """The offset and metadata that resends have committed for each partition of a dead letter topic."""
        group = resend_group(topic)

        async def attempt() -> dict[int, tuple[Offset, str]]:
            rows = await self._cluster.ask_leader(await self.coordinator(group), get_resent_offsets, topic)
            return {partition: (offset, metadata) for partition, offset, metadata in rows}

        return await with_retries(self._reactor, attempt) if self._cluster.topic(OFFSETS_TOPIC) else {}

    async def committed(self, group: str, topic: str, partition: int, reader: Caller) -> tuple[Offset, str]:
        """A consumer group's offset, or -1, and its metadata."""
        request = {"group_id": group, "topics": [{"name": topic, "partition_indexes": [partition]}]}
        params = "OffsetFetch", request, reader.principal, reader.host.removeprefix("/")

        async def attempt() -> tuple[Offset, str]:
            response = await self._cluster.ask_leader(await self.coordinator(group), run_console_request, *params)
            row = response if response["error_code"] else response["topics"][0]["partitions"][0]
            if row["error_code"]:
                error = from_kafka(row["error_code"])
                raise LeaderMoving(error.what) if error.retriable else refusal_of(error)
            return row["committed_offset"], row["metadata"] or ""

        return await with_retries(self._reactor, attempt)

    async def jobs(self, query: JobQuery, part: JobPart, limit: int) -> tuple[list[JobRow], bool]:
        """Up to `limit` jobs of a part, and whether these are all. :raises NebulaError: they cannot be read."""
        raft_group, rows, start = await self.led_group(part.topic, part.partition), list[JobRow](), 0
        for _ in range(MAX_READ_CALLS):
            try:
                found, after = await self._cluster.ask_leader(
                    raft_group, read_jobs, query, part, start, limit - len(rows)
                )
            except NotHere as error:
                raise LeaderMoving(f"The jobs of {query.group} cannot be read: {error}.") from error
            rows += found
            if after is None or len(rows) >= limit:
                return rows, after is None
            start = after
        return rows, False

    async def group(self, name: str, current: bool = False) -> DetailedGroupReport | None:
        """Fetch a group's description from its coordinator. With `current`, the coordinator measures the lag now."""
        call = describe_group_now if current else describe_group

        async def attempt() -> DetailedGroupReport | None:
            return await self._cluster.ask_leader(await self.coordinator(name), call, name)

        return await with_retries(self._reactor, attempt)


# An action of the console waits for a new controller, coordinator or leader, as a client does.

RETRY_TIMEOUT_S = 30.0
"""Seconds after which no further attempt begins, as in the Python client."""


class LeaderMoving(BadRequest):
    """The controller, coordinator or leader that has to be asked is being elected."""

    def __init__(self, text: str) -> None:
        super().__init__(text, "Try again in a few seconds.", 503)


MOVING = LeaderMoving, NotHere, NotLeading, PeerGone, TimeoutError


async def with_retries[T](clock: Clock, attempt: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `attempt`, retrying while leaders move.

    :raises LeaderMoving: they are still moving at the timeout.
    """
    try:
        return await retry_while_transient(clock, attempt, lambda error: isinstance(error, MOVING), RETRY_TIMEOUT_S)
    except MOVING as error:
        raise LeaderMoving(str(error) or "The request timed out.") from error
