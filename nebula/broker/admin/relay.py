"""Executes Kafka requests for the users of the console and of the HTTP API, on this node or on another one.

A request carries its user's principal and address, so it meets the same ACLs, quotas and audit log as a client's.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import maybeDeferred

from nebula import wire
from nebula.broker.admin.calls import forward_coordinator_request, forward_kafka_request
from nebula.broker.admin.console_users import http_caller
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.shard import coordinating_partition
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.service import NodeService
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS_TOPIC
from nebula.errors.client import LEVEL_TOO_LOW, UnsupportedByBroker
from nebula.levels import RELAYED_REQUESTS
from nebula.model import NebulaError, NodeName, NotLeading


def _keys(names: str) -> frozenset[int]:
    return frozenset(wire.NUMBERS[name] for name in names.split())


RECORD_APIS = _keys("InitProducerId Produce ListOffsets Fetch")
"""The APIs that nodes of 0.7.0 execute for their peers."""
NODE_APIS = RECORD_APIS | _keys("""
    OffsetForLeaderEpoch DescribeProducers WriteTxnMarkers AddPartitionsToTxn AddOffsetsToTxn TxnOffsetCommit EndTxn
    ListTransactions DescribeTransactions ListGroups DescribeGroups ConsumerGroupDescribe ShareGroupDescribe
    StreamsGroupDescribe OffsetFetch DescribeShareGroupOffsets
""")
"""The APIs that need a certain node. A late copy is harmless: it only reads, or has a producer's epoch."""
GROUP_APIS = _keys("OffsetCommit AlterShareGroupOffsets DeleteGroups")
"""The APIs that change a group. A late copy would undo later changes, so they name their coordinator's term."""


class KafkaRelay(NodeService):
    """Requests and responses are frames without their size."""

    def __init__(self, cluster: ClusterView, dispatch: Callable[[wire.Request, Caller], Any], calls: PeerCalls) -> None:
        self._cluster, self._dispatch, self._calls = cluster, dispatch, calls
        forward_kafka_request.serve(calls, self._handle_forwarded)
        forward_coordinator_request.serve(calls, self._handle_forwarded)

    async def send(self, node: NodeName, frame: bytearray, caller: Caller) -> bytes:
        """Execute a request that is addressed to a node. This node executes those that any node can.

        :raises UnsupportedByBroker: that node is not upgraded yet. :raises NebulaError: there is no response.
        """
        api, cluster = int.from_bytes(frame[:2]), self._cluster
        if node == cluster.me.node or api not in NODE_APIS | GROUP_APIS:
            return await self._execute(wire.decode_request(memoryview(frame)), caller)
        coordinated = _coordinated_key(api, frame)
        if (coordinated or api not in RECORD_APIS) and not self._is_upgraded(node):
            error = UnsupportedByBroker(f"this action needs {node}, which runs an earlier release. Use the command")
            error.code = LEVEL_TOO_LOW
            raise error
        arguments = b64encode(frame).decode(), caller.principal, caller.host.removeprefix("/")
        if coordinated is None:
            response = await self._calls.ask(node, forward_kafka_request, *arguments)
            return b64decode(response)
        if (topic := cluster.topic(coordinated[0])) is None:
            raise NotLeading(f"{coordinated[0]} does not exist yet")
        group = topic.partitions[coordinating_partition(coordinated[1], len(topic.partitions))].group
        response = await cluster.ask_leader(group, forward_coordinator_request, *arguments)
        return b64decode(response)

    def _is_upgraded(self, node: NodeName) -> bool:
        return self._cluster.finalized(RELAYED_REQUESTS) or self._calls.is_served_by(node, forward_coordinator_request)

    async def _handle_forwarded(self, frame: str, principal: str, host: str) -> str:
        request = wire.decode_request(memoryview(bytearray(b64decode(frame))))
        if request.api_key not in NODE_APIS | GROUP_APIS:
            raise NebulaError(f"API {request.api_key} is not forwarded")
        return b64encode(await self._execute(request, http_caller(principal, host))).decode()

    async def _execute(self, request: wire.Request, caller: Caller) -> bytes:
        body = await maybeDeferred(self._dispatch, request, caller._replace(client_id=request.client_id))
        return b"".join(wire.encode_response(request.api_key, request.version, request.correlation_id, body))[4:]


def _coordinated_key(api: int, frame: bytearray) -> tuple[str, str] | None:
    """The coordinators' topic, and the group or transactional ID, of a request that must name a term."""
    if api in GROUP_APIS:
        body = wire.decode_request(memoryview(frame)).body
        return OFFSETS_TOPIC, body["group_id"] if "group_id" in body else body["groups_names"][0]
    if api == wire.NUMBERS["InitProducerId"]:
        name = wire.decode_request(memoryview(frame)).body["transactional_id"]
        return None if name is None else (TRANSACTIONS_TOPIC, name)
    return None
