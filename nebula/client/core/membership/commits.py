"""Reads and writes a group's committed offsets, and finds the group's coordinator."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple, TypedDict

from nebula.client.core.connections import apis
from nebula.client.core.connections.apis import ApiKey, Body
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.connections.connection import Connection
from nebula.client.core.connections.network import Address
from nebula.errors.client import ClientError, ConnectionRefused, NotCoordinator, from_kafka
from nebula.model import TopicPartition
from nebula.wire.errors import POLICY_VIOLATION, TOPIC_AUTHORIZATION_FAILED, UNKNOWN_MEMBER_ID

if TYPE_CHECKING:
    from nebula.wire import bodies

NOBODY = -1, ""
"""Generation and member id in requests from outside the group."""
LEAVING_S, LEAVING_PAUSE_S = 3.0, 0.1
"""The maximum time for leaving a group, and the pause between its attempts."""


class CommittedOffset(NamedTuple):
    """An offset with the text that was committed with it."""

    offset: int
    """The offset of the next record to read; -1 if nothing is committed."""
    metadata: str = ""


class CoordinatorKind(NamedTuple):
    """A type of coordinator."""

    key_type: int
    """The key type in FindCoordinator."""
    noun: str
    """The name of the coordinated thing in messages."""
    operation: str
    resource: str
    """The operation and the resource type of the ACL that requests require."""


class Coordinator:
    """The coordinator of one group. It is looked up again when it has changed."""

    kind = CoordinatorKind(0, "group", "READ", "GROUP")

    def __init__(self, cluster: Cluster, group: str, user: str = "", commits: bool = False) -> None:
        """:param commits: open both connections together, because the member reads offsets after it has joined."""
        self._commits = commits
        self.cluster = cluster
        self.group = group
        self._user = user
        """Distinguishes connections: two members in one program must not wait for each other's JoinGroup."""
        self._address: Address | None = None

    def forget(self) -> None:
        """Look the coordinator up again at the next request, because it did not respond or has changed."""
        self._address = None

    async def connection(self, purpose: str, deadline: float) -> Connection:
        """A connection to the coordinator for one purpose.

        :raises NotCoordinator: the group has no coordinator right now.
        """
        if self._address is None:
            body: bodies.FindCoordinatorRequest = {"key": self.group, "key_type": self.kind.key_type}
            response = (await self.cluster.any_node(apis.FIND_COORDINATOR, body, deadline)).body
            if response["error_code"]:
                what = f"finding the coordinator of {self.kind.noun} {self.group!r}"
                what += f": {response['error_message']}" if response.get("error_message") else ""
                raise self.cluster.refusal(
                    response["error_code"], what, self.kind.operation, self.kind.resource, self.group
                )
            self._address = Address(response["host"], response["port"])
            if self._commits and purpose == "group":
                self.cluster.connection(self._address, self._purpose("commit"))
        return self.cluster.connection(self._address, self._purpose(purpose), member=purpose == "group")

    def _purpose(self, purpose: str) -> str:
        return f"{purpose} of {self.group} {self._user}"

    def close(self) -> None:
        self.cluster.drop([self._purpose(purpose) for purpose in ("group", "commit", "main")])

    async def call[RequestT: Body, ResponseT: Body](
        self,
        purpose: str,
        api_key: ApiKey[RequestT, ResponseT],
        body: RequestT,
        timeout: float,
        highest: int | None = None,
    ) -> ResponseT:
        """Send one request. If the connection fails, the coordinator is looked up again at the next request.

        :raises ClientError: the request failed, or the response has an error code.
        """
        try:
            connection = await self.connection(purpose, self.cluster.loop.now + timeout)
            response = (await connection.call(api_key, body, timeout, highest)).body
            if code := response.get("error_code"):
                reason = response.get("error_message") if code == POLICY_VIOLATION else None
                self.refused(code, f": {reason}" if reason else "")
            return response
        except ClientError as error:
            if error.kafka_code is None and error.retriable:
                self.forget()
            raise

    async def leave(self, request: Callable[[float], Awaitable[object]], retry_until: float) -> None:
        """Make a member's last request, which takes a timeout. Give up after `LEAVING_S`.

        :param retry_until: the time after which no further attempt begins.
        :raises ClientError: the request is refused, or the cluster is down, for which closing must not wait.
        """
        loop = self.cluster.loop
        deadline = loop.now + min(LEAVING_S, self.cluster.settings.request_timeout)
        while True:
            is_found = False
            try:
                await self.connection("group", deadline)
                is_found = True
                await request(self.cluster.timeout(deadline))
                return
            except ClientError as error:
                if error.kafka_code == UNKNOWN_MEMBER_ID:  # an attempt whose response was lost may have succeeded
                    return
                if not error.retriable or (isinstance(error, ConnectionRefused) and not is_found):
                    raise
            if loop.now + LEAVING_PAUSE_S >= min(deadline, retry_until):
                return
            await loop.sleep(LEAVING_PAUSE_S)

    def refused(self, code: int, what: str = "", topic: str = "") -> None:
        """Raise the exception for an error code in a response. :raises ClientError: always.

        :param topic: the topic whose offset the code is about.
        """
        text = f"{self.kind.noun} {self.group!r}{what}"
        if code == TOPIC_AUTHORIZATION_FAILED:
            raise self.cluster.refusal(code, text, "READ", "TOPIC", topic) if topic else from_kafka(code, text)
        error = self.cluster.refusal(code, text, self.kind.operation, self.kind.resource, self.group)
        if isinstance(error, NotCoordinator):
            self.forget()
        raise error


class NonMemberCoordinator(Coordinator):
    """A group's coordinator, for clients that are not members.

    All groups share one connection to each node, so querying a thousand groups does not authenticate a thousand times.
    """

    def _purpose(self, purpose: str) -> str:
        return "groups"

    def close(self) -> None:
        """Leave the connection to the other groups."""


async def fetch_committed(
    coordinator: Coordinator, partitions: Iterable[TopicPartition] | None, deadline: float, stable: bool = True
) -> dict[TopicPartition, CommittedOffset]:
    """The committed offsets of these partitions, or of all.
    :raises ClientError: they could not be read before the deadline.

    :param stable: wait for transactions that are about to commit others (KIP-447):
        a consumer needs that, and monitoring does not.
    """
    return committed_offsets(await fetch_offset_rows(coordinator, partitions, deadline, stable))


def committed_offsets(
    rows: Mapping[TopicPartition, bodies.OffsetFetchResponsePartitions],
) -> dict[TopicPartition, CommittedOffset]:
    """The offsets in the result of `fetch_offset_rows`."""
    return {tp: CommittedOffset(row["committed_offset"], row["metadata"] or "") for tp, row in rows.items()}


async def fetch_offset_rows(
    coordinator: Coordinator, partitions: Iterable[TopicPartition] | None, deadline: float, stable: bool
) -> dict[TopicPartition, bodies.OffsetFetchResponsePartitions]:
    """Like `fetch_committed`, with each partition's complete row of the response."""
    rows: list[bodies.OffsetFetchRequestTopics] | None = (
        None
        if partitions is None
        else [
            {"name": topic, "partition_indexes": [tp.partition for tp in tps]}
            for topic, tps in apis.by_topic(partitions)
        ]
    )
    body: bodies.OffsetFetchRequest = {"group_id": coordinator.group, "topics": rows, "require_stable": stable}

    async def ask() -> dict[TopicPartition, bodies.OffsetFetchResponsePartitions]:
        response = await coordinator.call("commit", apis.OFFSET_FETCH, body, coordinator.cluster.timeout(deadline))
        found = {}
        for topic in response["topics"]:
            for row in topic["partitions"]:
                tp = TopicPartition(topic["name"], row["partition_index"])
                if row["error_code"]:
                    coordinator.refused(row["error_code"], f", {tp}", tp.topic)
                found[tp] = row
        return found

    return await coordinator.cluster.retried("reading committed offsets", ask, deadline)


class TransactionalProducer(TypedDict):
    """The fields that identify the producer in each request of a transaction."""

    transactional_id: str
    producer_id: int
    producer_epoch: int


async def commit(
    coordinator: Coordinator,
    offsets: Mapping[TopicPartition, CommittedOffset],
    deadline: float,
    generation: int = NOBODY[0],
    member: str = NOBODY[1],
    instance: str | None = None,
    producer: TransactionalProducer | None = None,
    highest: int | None = None,
    tags: Mapping[TopicPartition, bodies.OffsetCommitRequestPartitions] | None = None,
    ids: Mapping[TopicPartition, bytes] | None = None,
) -> None:
    """Commit offsets, without retries. :raises ClientError: one was refused.

    :param producer: the producer in whose open transaction the offsets are committed.
    :param highest: the highest version of the request, if it is not the usual one.
    :param tags: Nebula's own fields for the rows of some partitions.
    :param ids: the ID of the topic that each offset belongs to.
        Brokers that support IDs refuse an offset of a deleted topic.
    """
    rows: dict[TopicPartition, bodies.OffsetCommitRequestPartitions] = {
        tp: {"partition_index": tp.partition, "committed_offset": offset, "committed_metadata": metadata}
        for tp, (offset, metadata) in offsets.items()
    }
    for tp, fields in (tags or {}).items():
        rows[tp].update(fields)
    timeout = coordinator.cluster.timeout(deadline)
    if producer is None:
        ids = ids if ids and all(ids.values()) else {}
        body: bodies.OffsetCommitRequest = {
            "group_id": coordinator.group,
            "generation_id_or_member_epoch": generation,
            "member_id": member,
            "group_instance_id": instance,
            "topics": [
                {"name": topic, "topic_id": topic_id, "partitions": [rows[tp] for tp in tps]}
                for (topic, topic_id), tps in apis.by_topic_id(rows, ids)
            ],
        }
        highest = apis.BY_TOPIC_ID[apis.OFFSET_COMMIT] if ids else highest
        names = {topic_id: tp.topic for tp, topic_id in ids.items()}
        for topic in (await coordinator.call("commit", apis.OFFSET_COMMIT, body, timeout, highest))["topics"]:
            _check_commit(coordinator, topic.get("name") or names[topic["topic_id"]], topic["partitions"])
    else:
        request: bodies.TxnOffsetCommitRequest = {
            **producer,
            "group_id": coordinator.group,
            "generation_id": generation,
            "member_id": member,
            "group_instance_id": instance,
            "topics": [{"name": topic, "partitions": [rows[tp] for tp in tps]} for topic, tps in apis.by_topic(rows)],
        }
        for each in (await coordinator.call("commit", apis.TXN_OFFSET_COMMIT, request, timeout, highest))["topics"]:
            _check_commit(coordinator, each["name"], each["partitions"])


def _check_commit(coordinator: Coordinator, topic: str, rows: Iterable[bodies.OffsetCommitResponsePartitions]) -> None:
    for row in rows:
        if row["error_code"]:
            coordinator.refused(row["error_code"], f", {topic}-{row['partition_index']}", topic)
