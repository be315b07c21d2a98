"""The Kafka requests that the console makes for a user.
They take the same path as a client's, through the same ACLs and audit log."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, TypeVar

from twisted.internet.defer import Deferred, TimeoutError, maybeDeferred

from nebula import wire
from nebula.broker.admin.calls import run_console_request
from nebula.broker.admin.console_users import http_caller
from nebula.broker.admin.partition_search import NotHere
from nebula.broker.admin.tables import BadRequest
from nebula.broker.calls.errors import OtherTerm, PeerGone
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.shard import coordinating_partition
from nebula.broker.health.failures.calls import get_resent_offsets
from nebula.broker.health.monitoring.calls import describe_group, describe_group_now
from nebula.broker.health.monitoring.report_types import DetailedGroupReport
from nebula.broker.kafka.api_table import Calls
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import Clock, pause, with_timeout
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.errors.registry import BY_KAFKA
from nebula.levels import OWNED_RETRIES
from nebula.model import GroupID, NotLeading, Offset
from nebula.records.group_resets import PartitionReset
from nebula.records.letters import resend_group
from nebula.records.retries import retry_topic
from nebula.wire import errors

VERSIONS = {
    "CreateTopics": 5, "DeleteTopics": 6, "IncrementalAlterConfigs": 1, "OffsetCommit": 6, "DeleteGroups": 2,
    "UnregisterBroker": 0, "AlterPartitionReassignments": 0, "CreateAcls": 2, "DeleteAcls": 2,
    "AlterShareGroupOffsets": 0, "InitProducerId": 4, "DescribeProducers": 0, "WriteTxnMarkers": 1,
    "FindCoordinator": 1, "DescribeTransactions": 0, "OffsetFetch": 5, "DescribeShareGroupOffsets": 0,
}  # fmt: skip
"""The calls that are made, and in which version.
Their topic IDs and spans are in hexadecimal, so that they can also travel between nodes."""
TIMEOUT_MS = 10_000
"""The `timeout_ms` of requests that wait for the controller."""
CALL_S = 15.0
ELECTION_S = 2.0
FindGroup = Callable[[], Awaitable[GroupID]]
"""Looks up the Raft group whose leader has to execute a request, and waits briefly for it to have one."""


class InternalCalls:
    """Runs Kafka requests for console users, on this node or at a coordinator."""

    def __init__(self, cluster: ClusterView, reactor: Clock, calls: Calls) -> None:
        self._cluster, self._reactor = cluster, reactor
        self._calls = calls

    def here(self, call: str, body: Mapping[str, Any], principal: str, host: str) -> Deferred[Any]:
        """Execute a Kafka request on this node, for a console user of this or another node."""
        if call not in VERSIONS:
            raise BadRequest(f"the console does not support the API {call!r}")
        fields: dict[str, Any] = dict(body)
        if call == "DeleteTopics":
            fields["topics"] = [each | {"topic_id": bytes.fromhex(each["topic_id"])} for each in fields["topics"]]
        if call == "AlterShareGroupOffsets":
            fields["topics"] = [
                each
                | {"partitions": [row | {"spans": bytes.fromhex(row.get("spans", ""))} for row in each["partitions"]]}
                for each in fields["topics"]
            ]
        request = wire.Request(wire.NUMBERS[call], VERSIONS[call], 1, "console", fields)
        response: Deferred[Any] = maybeDeferred(self._calls.dispatch, request, http_caller(principal, host))
        return with_timeout(self._reactor, CALL_S, response).addCallback(_without_bytes)

    async def run(
        self,
        call: str,
        body: Mapping[str, object],
        reader: Caller,
        rows: str = "",
        coordinator: FindGroup | None = None,
    ) -> Any:
        """Run a request, locally or at a coordinator, retrying while the responsible node changes.

        :param rows: the path of the response's lists that hold errors, such as "topics.partitions". Without it, the
        error is at the top level.
        :raises BadRequest: the request was refused.
        """
        params = call, body, reader.principal, reader.host.removeprefix("/")
        may_have_succeeded = False
        """Whether an earlier attempt may have succeeded. An "already done" error then means success."""

        async def attempt() -> Any:
            nonlocal may_have_succeeded
            group = None if coordinator is None else await coordinator()
            before, may_have_succeeded = may_have_succeeded, not body.get("validate_only")
            try:
                if group is None:
                    response = await self.here(*params)
                else:
                    response = await self._cluster.ask_leader(group, run_console_request, *params)
            except OtherTerm:
                may_have_succeeded = before
                raise
            found = [response]
            for name in filter(None, rows.split(".")) if not response.get("error_code") else ():
                found = [row for each in found for row in each[name]]
            codes = {row["error_code"] for row in found}
            may_have_succeeded = before or (may_have_succeeded and errors.REQUEST_TIMED_OUT in codes)
            for row in found:
                if row["error_code"] in TRANSIENT_ERRORS:
                    raise LeaderMoving(row.get("error_message") or BY_KAFKA[row["error_code"]].what)
            check(
                row for row in found if not (may_have_succeeded and row["error_code"] == ALREADY_DONE_ERRORS.get(call))
            )
            return response

        return await with_retries(self._reactor, attempt)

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

    async def coordinator(self, key: str, topic: str = OFFSETS_TOPIC) -> GroupID:
        """The Raft group whose leader is the coordinator of a group or, with the topic of transactions,
        of a transactional id."""
        known_topic = self._cluster.topic(topic)
        if known_topic is None:
            raise BadRequest("There are no groups yet.", "A group is created when its first consumer joins.", 404)
        try:
            return await self.led_group(topic, coordinating_partition(key, len(known_topic.partitions)))
        except LeaderMoving:
            raise LeaderMoving(f"{key} has no coordinator right now.") from None

    async def has_offsets(self, group: str, topic: str) -> bool:
        """Whether a group has a position in a topic."""
        if not (self._cluster.topic(topic) and self._cluster.topic(OFFSETS_TOPIC)):
            return False
        found = await self.group(group, current=True)
        return found is not None and any(row["topic"] == topic for row in found["partitions"])

    async def resent_offsets(self, topic: str) -> dict[int, tuple[Offset, str]]:
        """The offset and metadata that resends have committed for each partition of a dead letter topic."""
        group = resend_group(topic)

        async def attempt() -> dict[int, tuple[Offset, str]]:
            try:
                rows = await self._cluster.ask_leader(await self.coordinator(group), get_resent_offsets, topic)
            except PeerGone:
                if self._cluster.finalized(get_resent_offsets.since):
                    raise
                rows = [(*each, "") for each in offsets_of(await self.group(group), topic).items()]  # it may run 0.5.0
            return {partition: (offset, metadata) for partition, offset, metadata in rows}

        return await with_retries(self._reactor, attempt) if self._cluster.topic(OFFSETS_TOPIC) else {}

    async def commit(self, group: str, topic: str, offsets: Mapping[int, tuple[Offset, str]], reader: Caller) -> None:
        """Set offsets, with their metadata, of a consumer group that has no members."""
        if self._cluster.topic(OFFSETS_TOPIC) is None:  # this request creates it
            await self.run("FindCoordinator", {"key": group, "key_type": 0}, reader)
        rows = [
            {"partition_index": index, "committed_offset": at, "committed_leader_epoch": -1, "committed_metadata": text}
            for index, (at, text) in offsets.items()
        ]
        topics = [{"name": topic, "partitions": rows}]
        request = {"group_id": group, "generation_id_or_member_epoch": -1, "member_id": "", "topics": topics}
        await self.run("OffsetCommit", request, reader, "topics.partitions", partial(self.coordinator, group))

    async def committed(
        self, group: str, topic: str, indices: list[int], reader: Caller
    ) -> dict[int, tuple[Offset, str]]:
        """A consumer group's offset, or -1, and its metadata in each of these partitions."""
        request = {"group_id": group, "topics": [{"name": topic, "partition_indexes": indices}]}
        response = await self.run("OffsetFetch", request, reader, "topics.partitions", partial(self.coordinator, group))
        rows = response["topics"][0]["partitions"]
        return {row["partition_index"]: (row["committed_offset"], row["metadata"] or "") for row in rows}

    async def share_states(self, group: str, topic: str, reader: Caller) -> dict[int, tuple[Offset, bytes]]:
        """A share group's start offset and packed spans in each partition of a topic that it has read."""
        request = {"groups": [{"group_id": group, "topics": None, "with_spans": True}]}
        coordinator = partial(self.coordinator, group)
        response = await self.run("DescribeShareGroupOffsets", request, reader, "groups", coordinator)
        topics = response["groups"][0]["topics"]
        check(rows := [row for each in topics if each["topic_name"] == topic for row in each["partitions"]])
        return {row["partition_index"]: (row["start_offset"], bytes.fromhex(row.get("spans", ""))) for row in rows}

    async def retries_before(self, group: str, offsets: Mapping[tuple[str, int], Offset] | None, reader: Caller) -> int:
        """The number of a group's jobs before these offsets that wait in its retry topic. None counts all."""
        if self._cluster.topic(retry_topic(group)) is None or not self._cluster.finalized(OWNED_RETRIES):
            return 0
        rows = [
            {"topic_name": topic, "partition_index": index, "offset": at}
            for (topic, index), at in (offsets or {}).items()
        ]
        request = {
            "groups": [{"group_id": group, "topics": [], "retries_before": rows, "all_retries": offsets is None}]
        }
        coordinator = partial(self.coordinator, group)
        response = await self.run("DescribeShareGroupOffsets", request, reader, "groups", coordinator)
        return int(response["groups"][0]["retries"])

    async def set_share_states(
        self, group: str, topic: str, plans: Mapping[int, PartitionReset], reader: Caller
    ) -> None:
        """The inverse of `share_states`, for a group that has no members."""
        rows = [
            {"partition_index": index, "start_offset": plan.offset, "skips_before": plan.skips_before}
            | ({"spans": plan.spans.hex()} if plan.spans else {})
            for index, plan in plans.items()
        ]
        request = {"group_id": group, "topics": [{"topic_name": topic, "partitions": rows}]}
        coordinator = partial(self.coordinator, group)
        await self.run("AlterShareGroupOffsets", request, reader, "responses.partitions", coordinator)

    async def group(self, name: str, current: bool = False) -> DetailedGroupReport | None:
        """Fetch a group's description from its coordinator. With `current`, the coordinator measures the lag now."""
        call = describe_group_now if current else describe_group

        async def attempt() -> DetailedGroupReport | None:
            return await self._cluster.ask_leader(await self.coordinator(name), call, name)

        return await with_retries(self._reactor, attempt)


def offsets_of(group: DetailedGroupReport | None, topic: str) -> dict[int, Offset]:
    rows = group["partitions"] if group is not None else ()
    return {
        row["partition"]: row["committed"] for row in rows if row["topic"] == topic and row["committed"] is not None
    }


def _without_bytes(response: Any) -> Any:
    """A response without its topic ids, which the console does not need and JSON cannot carry to a peer."""
    if isinstance(response, list):
        return [_without_bytes(each) for each in response]
    if isinstance(response, dict):
        fields = response | {"spans": response["spans"].hex()} if "spans" in response else response
        return {name: _without_bytes(each) for name, each in fields.items() if not isinstance(each, bytes)}
    return response


def check(rows: Iterable[dict[str, Any]]) -> None:
    """:raises BadRequest: one of the rows has an error."""
    for code, message in ((row["error_code"], row.get("error_message")) for row in rows):
        if code:
            known, status = BY_KAFKA.get(code), 403 if code in DENIED else 409
            if message or known is None:  # the message includes its own remedy
                raise BadRequest(message or f"Rejected with Kafka error code {code}.", "", status)
            raise BadRequest(known.what, known.remedy, status)


DENIED = (
    errors.TOPIC_AUTHORIZATION_FAILED, errors.GROUP_AUTHORIZATION_FAILED, errors.CLUSTER_AUTHORIZATION_FAILED,
    errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
)  # fmt: skip
TRANSIENT_ERRORS = (
    errors.COORDINATOR_LOAD_IN_PROGRESS, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR,
    errors.REQUEST_TIMED_OUT, errors.CONCURRENT_TRANSACTIONS,
)  # fmt: skip
"""Transient errors, usually over within a second: a coordinator or the controller is moving."""
ALREADY_DONE_ERRORS = {
    "CreateTopics": errors.TOPIC_ALREADY_EXISTS, "DeleteTopics": errors.UNKNOWN_TOPIC_ID,
    "DeleteGroups": errors.GROUP_ID_NOT_FOUND, "UnregisterBroker": errors.BROKER_ID_NOT_REGISTERED,
}  # fmt: skip
"""The error that a request gets if it was already executed. The other APIs are safe to repeat."""


# An action of the console waits for a new controller, coordinator or leader, as a client does.

T = TypeVar("T")
RETRY_TIMEOUT_S, PAUSE_S = 30.0, 0.1
"""Seconds after which no further attempt begins, as in the Python client, and seconds between attempts."""


class LeaderMoving(BadRequest):
    """The controller, coordinator or leader that has to be asked is being elected."""

    def __init__(self, text: str) -> None:
        super().__init__(text, "Try again in a few seconds.", 503)


async def with_retries(clock: Clock, attempt: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `attempt`, retrying while leaders move.

    :raises LeaderMoving: they are still moving at the timeout.
    """
    deadline = clock.seconds() + RETRY_TIMEOUT_S
    while True:
        try:
            return await attempt()
        except (LeaderMoving, NotHere, NotLeading, PeerGone, TimeoutError) as error:
            if clock.seconds() >= deadline:
                raise LeaderMoving(str(error) or "The request timed out.") from error
        await pause(clock, PAUSE_S)
