"""Executes Kafka requests for the users of the console and of the HTTP API, on this node or on another one.

A request carries its user's principal and address, so it meets the same ACLs, quotas and audit log as a client's.
"""

from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from twisted.internet.defer import Deferred

from nebula import wire
from nebula.broker.admin.calls import forward_coordinator_request, forward_kafka_request
from nebula.broker.admin.console_users import http_caller
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.shard import coordinating_partition
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.broker.replicas.internal_producer import InternalProducer
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS_TOPIC
from nebula.model import GroupID, NebulaError, NodeName, NotLeading


def _keys(names: str) -> frozenset[int]:
    return frozenset(wire.NUMBERS[name] for name in names.split())


NODE_APIS = _keys("""
    InitProducerId Produce ListOffsets Fetch
    OffsetForLeaderEpoch DescribeProducers WriteTxnMarkers AddPartitionsToTxn AddOffsetsToTxn TxnOffsetCommit EndTxn
    ListTransactions DescribeTransactions ListGroups DescribeGroups ConsumerGroupDescribe ShareGroupDescribe
    StreamsGroupDescribe OffsetFetch DescribeShareGroupOffsets
""")
"""The APIs that need a certain node. A late copy is harmless: it only reads, or has a producer's epoch."""
GROUP_APIS = _keys("OffsetCommit AlterShareGroupOffsets DeleteGroups")
"""The APIs that change a group. A late copy would undo later changes, so they name their coordinator's term."""
RELAYED_APIS = NODE_APIS | GROUP_APIS
PRODUCE = wire.NUMBERS["Produce"]


def api_of(frame: bytearray) -> int:
    """The API key of a request."""
    return int.from_bytes(frame[:2])


class KafkaRelay(NodeService):
    """Requests and responses are frames without their size."""

    def __init__(
        self,
        cluster: ClusterView,
        dispatch: Callable[[wire.Request, Caller], Any],
        calls: PeerCalls,
        budget: CommitBudget,
    ) -> None:
        self._cluster, self._dispatch, self._calls, self._budget = cluster, dispatch, calls, budget
        forward_kafka_request.serve(calls, self._handle_forwarded)
        forward_coordinator_request.serve(calls, self._handle_forwarded)

    @property
    def own_node(self) -> tuple[NodeName, int]:
        """The name and the ID of this node."""
        return self._cluster.me.node, self._cluster.my_id

    async def send(self, node: NodeName, frame: bytearray, caller: Caller) -> bytes:
        """Execute a request that is addressed to a node. This node executes those that any node can.
        A produce request first waits for the commit budget.

        :raises NebulaError: there is no response.
        """
        request = wire.decode_request(memoryview(frame))
        caller = caller._replace(client_id=request.client_id)
        is_local = node == self._cluster.me.node or request.api_key not in RELAYED_APIS
        if request.api_key == PRODUCE:
            producer = InternalProducer(self._budget, caller.describe())
            await producer.wait_for_budget(len(frame), self._groups_of(request.body))
            if not is_local:  # a local leader reserves the bytes itself
                with producer.reserving(len(frame)):
                    return await self._forward(node, request, frame, caller)
        return await (self._execute(request, caller) if is_local else self._forward(node, request, frame, caller))

    def _groups_of(self, body: Mapping[str, Any]) -> Iterator[GroupID]:
        """The partitions of a produce request, as far as they exist."""
        for data in body["topic_data"]:
            partitions = topic.partitions if (topic := self._cluster.topic(data["name"])) is not None else ()
            for row in data["partition_data"]:
                if row["index"] < len(partitions):
                    yield partitions[row["index"]].group

    async def _forward(self, node: NodeName, request: wire.Request, frame: bytearray, caller: Caller) -> bytes:
        cluster, coordinated = self._cluster, _coordinated_key(request)
        arguments = b64encode(frame).decode(), caller.principal, caller.host.removeprefix("/")
        if coordinated is None:
            response = await self._calls.ask(node, forward_kafka_request, *arguments)
            return b64decode(response)
        if (topic := cluster.topic(coordinated[0])) is None:
            raise NotLeading(f"{coordinated[0]} does not exist yet")
        group = topic.partitions[coordinating_partition(coordinated[1], len(topic.partitions))].group
        response = await cluster.ask_leader(group, forward_coordinator_request, *arguments)
        return b64decode(response)

    async def _handle_forwarded(self, frame: str, principal: str, host: str) -> str:
        request = wire.decode_request(memoryview(bytearray(b64decode(frame))))
        if request.api_key not in RELAYED_APIS:
            raise NebulaError(f"API {request.api_key} is not forwarded")
        caller = http_caller(principal, host)._replace(client_id=request.client_id)
        return b64encode(await self._execute(request, caller)).decode()

    async def _execute(self, request: wire.Request, caller: Caller) -> bytes:
        if isinstance(body := self._dispatch(request, caller), Deferred):
            body = await body
        return b"".join(wire.encode_response(request.api_key, request.version, request.correlation_id, body))[4:]


def _coordinated_key(request: wire.Request) -> tuple[str, str] | None:
    """The coordinators' topic, and the group or transactional ID, of a request that must name a term."""
    body = request.body
    if request.api_key in GROUP_APIS:
        return OFFSETS_TOPIC, body["group_id"] if "group_id" in body else body["groups_names"][0]
    if request.api_key == wire.NUMBERS["InitProducerId"] and body["transactional_id"] is not None:
        return TRANSACTIONS_TOPIC, body["transactional_id"]
    return None
