"""Removes and adds the members of a test broker's groups, with the requests that a client would send."""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred

from nebula.assignors.protocol import TopicSubscription, encode_subscription
from nebula.broker.node import NebulaNode
from nebula.cluster.groups import Group
from nebula.cluster.groups.consumer import ConsumerGroup
from nebula.testing.faults.requests import ClientRequest, has_error

Wait = Callable[[float], Awaitable[None]]
MEMBERSHIP_S = 0.3
"""How long an added member keeps its partitions."""
ASSIGNMENT_S = 2.0
"""How long a coordinator may take to compute a new assignment."""
NO_CHANGE = dict.fromkeys(("instance_id", "rack_id", "subscribed_topic_names", "server_assignor", "topic_partitions"))
"""The fields of a ConsumerGroupHeartbeat that are null unless they have changed."""


class CoordinatedGroup(NamedTuple):
    """A consumer group, and the node that coordinates it."""

    node: NebulaNode
    state: Group | ConsumerGroup

    @property
    def topics(self) -> frozenset[str]:
        return self.state.subscribed() or frozenset()

    def client_ids(self) -> dict[str, str]:
        """The client IDs by member ID."""
        return {name: member.client_id for name, member in self.state.members.items()}

    def member_of(self, request: ClientRequest) -> str:
        """The ID of the member that has sent a request. A Fetch has none, so its client ID decides, if it can."""
        candidates = (name for name, client_id in self.client_ids().items() if client_id == request.caller.client_id)
        return request.body.get("member_id") or next(candidates, next(iter(self.state.members)))

    def _send(self, request: ClientRequest, api: str, version: int, **body: Any) -> Deferred[Any]:
        return request.send_to(self.node, api, version, {"group_id": self.state.name, **body})

    async def remove_member(self, request: ClientRequest, member_id: str) -> bool:
        """Remove a member, as the coordinator does when its session expires. Return whether it was in the group."""
        row = {"member_id": member_id, "group_instance_id": None, "reason": "an injected fault"}
        response = await self._send(request, "LeaveGroup", 5, members=[row])
        if has_error(response):
            leaving = NO_CHANGE | {"member_id": member_id, "member_epoch": -1}
            response = await self._send(request, "ConsumerGroupHeartbeat", 0, **leaving)
        return not has_error(response)

    def add_temporary_member(self, request: ClientRequest, wait: Wait) -> bool:
        """Let a member join with the group's subscription, and leave again. Return whether that is possible."""
        group = self.state
        if isinstance(group, ConsumerGroup):
            Deferred.fromCoroutine(self._join_briefly(request, wait))
        elif group.protocol_type == "consumer" and group.protocol and group.protocol != "stream":
            Deferred.fromCoroutine(self._join_classic_briefly(request, group.protocol, wait))
        else:  # the group is not formed yet, or its assignor needs data that only the application has
            return False
        return True

    async def _join_briefly(self, request: ClientRequest, wait: Wait) -> None:
        """Stay until the other members have handed over a partition. They keep theirs if there are too few."""
        fields = NO_CHANGE | {"subscribed_topic_names": sorted(self.topics), "topic_partitions": []}
        heartbeat = partial(self._send, request, "ConsumerGroupHeartbeat", 0, rebalance_timeout_ms=60_000, **fields)
        joined = latest = await heartbeat(member_id="", member_epoch=0)
        for _ in range(int((joined["heartbeat_interval_ms"] / 1000 + ASSIGNMENT_S) / MEMBERSHIP_S)):
            await wait(MEMBERSHIP_S)
            if has_error(latest) or not self.node.running or (latest["assignment"] or {}).get("topic_partitions"):
                break
            latest = await heartbeat(member_id=joined["member_id"], member_epoch=latest["member_epoch"])
        if self.node.running and not has_error(joined):
            await self.remove_member(request, joined["member_id"])

    async def _join_classic_briefly(self, request: ClientRequest, assignor: str, wait: Wait) -> None:
        """The response to JoinGroup waits until the other members have joined again. As the leader, leave at once."""
        metadata = encode_subscription(TopicSubscription(self.topics, []), assignor)
        session_ms = int(max(self.node.settings.group_session_min, 1) * 1000)
        timeouts = {"session_timeout_ms": session_ms, "rebalance_timeout_ms": session_ms}
        protocols = {"protocol_type": "consumer", "protocols": [{"name": assignor, "metadata": metadata}]}
        joined = await self._send(request, "JoinGroup", 3, member_id="", **timeouts, **protocols)
        if joined["leader"] != joined["member_id"]:
            await wait(MEMBERSHIP_S)
        if self.node.running and not has_error(joined):
            await self.remove_member(request, joined["member_id"])


def coordinated_groups(nodes: Iterable[NebulaNode]) -> list[CoordinatedGroup]:
    return [
        CoordinatedGroup(node, group)
        for node in nodes
        for shard in (node.coordinators.shards() if node.running else ())
        for group in shard.groups.values()
        if isinstance(group, Group | ConsumerGroup)
    ]
