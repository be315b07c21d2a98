"""A coordinator for `World`: the server's own group state machine behind the calls."""

from collections.abc import Callable
from itertools import count
from typing import Any

from nebula import wire
from nebula.cluster.groups import Group, GroupError, GroupSettings, JoinRequest, JoinResult, RebalanceLog, SyncResult
from nebula.cluster.groups.group_error import OnSaved
from nebula.wire import errors
from tests.client.world import FakeLink, World
from tests.cluster.outcomes import asked, refusal
from tests.support.apis import Api

KEYS = (
    Api.OffsetCommit,
    Api.OffsetFetch,
    Api.FindCoordinator,
    Api.JoinGroup,
    Api.Heartbeat,
    Api.LeaveGroup,
    Api.SyncGroup,
)


class Coordinator:
    """Every group of a world, on one of its nodes."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.node = 1
        self.groups: dict[str, Group] = {}
        self.offset_metadata: dict[tuple[str, str, int], str] = {}
        self.offsets: dict[tuple[str, str, int], int] = {}
        self.calls: list[tuple[int, dict[str, Any]]] = []
        self._ids = count(1)
        self.rebalances = RebalanceLog()
        self.unstable: Callable[[tuple[str, str, int]], bool] = lambda _place: False
        """Has an open transaction offsets for this group's partition? Then who reads on has to wait."""
        world.on_request = self.request
        self._tick()

    def move(self, number: int) -> None:
        """Another node has the groups from now on."""
        self.node = number

    def _tick(self) -> None:
        for group in self.groups.values():
            group.tick(self.world.loop.now)
        self.world.loop.at(self.world.loop.now + 0.05, self._tick)

    def now(self) -> float:
        return self.world.loop.now

    def new_id(self) -> str:
        return f"m{next(self._ids)}"

    def persist(self, group: Group, then: OnSaved) -> None:
        then(None)

    def alarm(self, group: Group, at: float) -> None:
        """All groups are ticked all the time."""

    def account_memory(self, group: Group, nbytes: int, client_host: str = "") -> None:
        """Ignore a group's growth."""

    def has_space(self, nbytes: int, client_host: str = "") -> bool:
        return True

    def group(self, name: str) -> Group:
        if name not in self.groups:
            settings = GroupSettings(session_min_ms=1, initial_delay_s=0.0)
            self.groups[name] = Group(name, settings, self)
        return self.groups[name]

    def request(self, link: FakeLink, request: wire.Request) -> bool:
        if request.api_key not in KEYS:
            return False
        body, now = request.body, self.world.loop.now
        self.calls.append((request.api_key, body))
        if request.api_key == Api.FindCoordinator:
            address = self.world.nodes[self.node]
            link.answer(request, {"error_code": 0, "node_id": self.node, "host": address.host, "port": address.port})
            return True
        group = self.group(body["group_id"])
        if request.api_key == Api.JoinGroup:
            asked(group.join, self._ask(request), now, lambda joined: link.answer(request, _joined(joined)))
        elif request.api_key == Api.SyncGroup:
            parts = {row["member_id"]: bytes(row["assignment"]) for row in body["assignments"]}
            kind = body["protocol_type"], body["protocol_name"]
            asked(
                group.sync,
                body["member_id"],
                body["group_instance_id"],
                body["generation_id"],
                kind,
                parts,
                now,
                lambda synced: link.answer(request, _synced(synced)),
            )
        elif request.api_key == Api.Heartbeat:
            code = refusal(group.heartbeat, body["member_id"], body["group_instance_id"], body["generation_id"], now)
            link.answer(request, {"error_code": code})
        elif request.api_key == Api.LeaveGroup:
            for row in body["members"]:
                refusal(group.leave, row["member_id"], row["group_instance_id"], now)
            link.answer(request, {"error_code": 0, "members": []})
        else:
            link.answer(request, self._offsets(request, group))
        return True

    def _ask(self, request: wire.Request) -> JoinRequest:
        body = request.body
        protocols = tuple((row["name"], bytes(row["metadata"])) for row in body["protocols"])
        return JoinRequest(
            body["member_id"],
            body["group_instance_id"],
            "client",
            "host",
            body["session_timeout_ms"],
            body["rebalance_timeout_ms"],
            body["protocol_type"],
            protocols,
            True,
        )

    def _commit_code(self, body: dict[str, Any], version: int) -> int:
        """May this member commit?"""
        generation, now = body["generation_id_or_member_epoch"], self.world.loop.now
        try:
            self.group(body["group_id"]).check_commit(body["member_id"], body["group_instance_id"], generation, now)
        except GroupError as refused:
            return refused.kafka_code
        return 0

    def _offsets(self, request: wire.Request, group: Group) -> dict[str, Any]:
        body = request.body
        code = self._commit_code(body, request.version) if request.api_key == Api.OffsetCommit else 0
        topics = []
        for topic in body["topics"]:
            rows = []
            for part in topic["partitions"] if request.api_key == Api.OffsetCommit else topic["partition_indexes"]:
                number = part["partition_index"] if request.api_key == Api.OffsetCommit else part
                key = group.name, topic["name"], number
                if request.api_key == Api.OffsetCommit and not code:
                    self.offsets[key] = part["committed_offset"]
                    self.offset_metadata[key] = part["committed_metadata"]
                offset = self.offsets.get(key, -1)
                if request.api_key == Api.OffsetFetch and body["require_stable"] and self.unstable(key):
                    code = errors.UNSTABLE_OFFSET_COMMIT
                text = self.offset_metadata.get(key, "")
                rows.append(
                    {"partition_index": number, "committed_offset": offset, "error_code": code, "metadata": text}
                )
            topics.append({"name": topic["name"], "partitions": rows})
        return {"topics": topics, "error_code": 0}


def _joined(joined: JoinResult | GroupError) -> dict[str, Any]:
    if isinstance(joined, GroupError):
        return {
            "error_code": joined.kafka_code,
            "generation_id": -1,
            "leader": "",
            "member_id": joined.member_id,
            "members": [],
        }
    return {
        "error_code": 0,
        "generation_id": joined.generation,
        "protocol_type": joined.protocol_type,
        "protocol_name": joined.protocol,
        "leader": joined.leader,
        "member_id": joined.member_id,
        "members": [
            {"member_id": name, "group_instance_id": instance, "metadata": data}
            for name, instance, data in joined.members
        ],
    }


def _synced(synced: SyncResult | GroupError) -> dict[str, Any]:
    if isinstance(synced, GroupError):
        return {"error_code": synced.kafka_code, "assignment": b""}
    return {"error_code": 0, "assignment": synced.assignment}
