"""The classic group APIs (join, sync, heartbeat, leave), and listing, describing and deleting groups."""

from dataclasses import dataclass
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.coordinators.consumer_groups import AnyGroup, Coordinators, deferred_reply
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import code_of
from nebula.broker.kafka.rows import Rows
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.security.clients.authorizer import NOT_ASKED, Authorizer
from nebula.cluster.access.acls import Resource
from nebula.cluster.groups import Group, GroupError, JoinRequest, JoinResult
from nebula.cluster.groups.consumer import ConsumerGroup
from nebula.cluster.groups.migration import heartbeat_classic, join_classic, leave_classic, sync_classic
from nebula.cluster.groups.share import ShareGroup
from nebula.wire import bodies, errors


@dataclass(eq=False, repr=False)
class GroupApi:
    """Handles the classic group protocol, and the APIs common to all kinds of group."""

    authorizer: Authorizer
    groups: Coordinators
    turns: Turns

    DELETED = Rows("groups_names", "results", "group_id", in_slices=100)

    async def join_group(self, body: bodies.JoinGroupRequest, version: int, caller: Caller) -> bodies.JoinGroupResponse:
        """Handle JoinGroup. The response waits until the rebalance is over."""
        session = body["session_timeout_ms"]
        request = JoinRequest(
            member_id=body["member_id"],
            instance_id=body.get("group_instance_id"),
            client_id=caller.client_id or "",
            client_host=caller.host,
            session_ms=session,
            rebalance_ms=body["rebalance_timeout_ms"] if version >= 1 else session,
            protocol_type=body["protocol_type"],
            protocols=tuple((row["name"], bytes(row["metadata"])) for row in body["protocols"]),
            require_id=version >= 4,
            reason=body.get("reason") or "",
            can_skip=version >= 9,
            line=caller.connection,
        )
        try:
            joined = await self._join(body["group_id"], request)
        except GroupError as refused:
            member_id = request.member_id if refused.member_id is None else refused.member_id
            return {
                "error_code": code_of(refused),
                "generation_id": -1,
                "protocol_type": None,
                "protocol_name": None,
                "leader": "",
                "skip_assignment": False,
                "member_id": member_id,
                "members": [],
            }
        return {
            "error_code": 0,
            "generation_id": joined.generation,
            "protocol_type": joined.protocol_type,
            "protocol_name": joined.protocol,
            "leader": joined.leader,
            "skip_assignment": joined.skip_assignment,
            "member_id": joined.member_id,
            "members": [
                {"member_id": member_id, "group_instance_id": instance_id, "metadata": metadata}
                for member_id, instance_id, metadata in joined.members
            ],
        }

    def _join(self, name: str, request: JoinRequest) -> Deferred[JoinResult]:
        shard, now = self.groups.shard(name), self.groups.now()
        found = shard.groups.get(name)
        if isinstance(found, ConsumerGroup) and found.live:
            shard.settings.check_session(request.session_ms)
            return deferred_reply(partial(join_classic, found, request, self.groups.new_id(), now))
        group = shard.group(name)
        joined = deferred_reply(partial(group.join, request, now))
        shard.tidy(group)
        return joined

    async def sync_group(self, body: bodies.SyncGroupRequest, version: int, caller: Caller) -> bodies.SyncGroupResponse:
        """Handle SyncGroup. The response waits until the leader's assignment is committed."""
        member, now = (body["member_id"], body.get("group_instance_id"), body["generation_id"]), self.groups.now()
        protocol = (body.get("protocol_type"), body.get("protocol_name"))
        try:
            self.groups.shard(body["group_id"])  # NOT_COORDINATOR takes precedence
            if version >= 5 and None in protocol:
                raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL)
            group = self._require_group(body["group_id"])
            if isinstance(group, ConsumerGroup):
                synced = await deferred_reply(partial(sync_classic, group, *member, protocol, now))
            else:
                assignments = {row["member_id"]: bytes(row["assignment"]) for row in body["assignments"]}
                synced = await deferred_reply(partial(group.sync, *member, protocol, assignments, now))
        except GroupError as refused:
            return {"error_code": code_of(refused), "protocol_type": None, "protocol_name": None, "assignment": b""}
        return {
            "error_code": 0,
            "protocol_type": synced.protocol_type,
            "protocol_name": synced.protocol,
            "assignment": synced.assignment,
        }

    def heartbeat(self, body: bodies.HeartbeatRequest, version: int, caller: Caller) -> bodies.HeartbeatResponse:
        arguments = body["member_id"], body.get("group_instance_id"), body["generation_id"], self.groups.now()
        try:
            group = self._require_group(body["group_id"])
            if isinstance(group, ConsumerGroup):
                heartbeat_classic(group, *arguments)
            else:
                if member := group.members.get(body["member_id"]):
                    member.line = caller.connection
                group.heartbeat(*arguments)
        except GroupError as refused:
            # Hide COORDINATOR_LOAD_IN_PROGRESS, as Kafka does: the session restarts once the group is loaded, and
            # aiokafka treats the error as fatal.
            if refused.kafka_code != errors.COORDINATOR_LOAD_IN_PROGRESS:
                return {"error_code": code_of(refused)}
        return {"error_code": 0}

    def _require_group(self, name: str) -> Group | ConsumerGroup:
        """A group that may have members of the classic protocol. :raises GroupError: there is none here."""
        group = self.groups.shard(name).groups.get(name)
        if not isinstance(group, Group | ConsumerGroup):
            raise GroupError(errors.UNKNOWN_MEMBER_ID)
        return group

    def leave_group(self, body: bodies.LeaveGroupRequest, version: int, caller: Caller) -> bodies.LeaveGroupResponse:
        """LeaveGroup; from version 3 for several members at once."""
        if version < 3:
            return {"error_code": self._leave(body["group_id"], {"member_id": body["member_id"]})}
        try:
            self.groups.shard(body["group_id"])
        except GroupError as refused:
            return {"error_code": code_of(refused), "members": []}
        rows: list[bodies.LeaveGroupResponseMembers] = [
            {
                "member_id": row["member_id"],
                "group_instance_id": row.get("group_instance_id"),
                "error_code": self._leave(body["group_id"], row),
            }
            for row in body["members"]
        ]
        return {"error_code": 0, "members": rows}

    def _leave(self, name: str, row: bodies.LeaveGroupRequestMembers) -> int:
        """The error code of one member's row."""
        try:
            group = self._require_group(name)
            if isinstance(group, ConsumerGroup):
                leave_classic(group, row["member_id"], row.get("group_instance_id"))
            else:
                group.leave(row["member_id"], row.get("group_instance_id"), self.groups.now(), row.get("reason") or "")
        except GroupError as refused:
            return code_of(refused)
        return 0

    def describe_groups(
        self, body: bodies.DescribeGroupsRequest, version: int, caller: Caller
    ) -> bodies.DescribeGroupsResponse:
        """Handle DescribeGroups. An unknown group is reported as Dead, from version 6 with an error (KIP-1043)."""
        rows = [self._description_row(name, version) for name in body["groups"]]
        for row in rows:
            asked = body.get("include_authorized_operations") and not row["error_code"]
            row["authorized_operations"] = (
                self.authorizer.allowed(caller, Resource.GROUP, row["group_id"]) if asked else NOT_ASKED
            )
        return {"groups": rows}

    def _description_row(self, name: str, version: int) -> bodies.DescribeGroupsResponseGroups:
        row: bodies.DescribeGroupsResponseGroups = {
            "error_code": 0,
            "error_message": None,
            "group_id": name,
            "group_state": "",
            "protocol_type": "",
            "protocol_data": "",
            "members": [],
        }
        try:
            group = self.groups.shard(name, nameless=True).groups.get(name)
        except GroupError as refused:
            return {**row, "error_code": code_of(refused)}
        if not isinstance(group, Group):
            row["group_state"] = "Dead"
            if version >= 6:
                text = f"Group {name} not found." if group is None else f"Group {name} is not a classic group."
                row["error_code"], row["error_message"] = errors.GROUP_ID_NOT_FOUND, text
            return row
        stable = group.state == "Stable"
        members: list[bodies.DescribeGroupsResponseMembers] = [
            {
                "member_id": member.member_id,
                "group_instance_id": member.instance_id,
                "client_id": member.client_id,
                "client_host": member.client_host,
                "member_metadata": member.metadata(group.protocol) if stable else b"",
                "member_assignment": member.assignment,
            }
            for member in group.members.values()
        ]
        return {
            **row,
            "group_state": group.state,
            "protocol_type": group.protocol_type,
            "members": members,
            "protocol_data": (group.protocol or "") if stable else "",
        }

    async def list_groups(
        self, body: bodies.ListGroupsRequest, version: int, caller: Caller
    ) -> bodies.ListGroupsResponse:
        """Handle ListGroups: the groups that this node coordinates, collected in slices."""
        states = {state.lower() for state in body.get("states_filter") or []}
        types = {kind.lower() for kind in body.get("types_filter") or []}
        if self.groups.loading:
            return {"error_code": errors.COORDINATOR_LOAD_IN_PROGRESS, "groups": []}
        pace = Pace(self.turns)
        rows: list[bodies.ListGroupsResponseGroups] = []
        for shard in list(self.groups.shards()):
            async for name in pace.through(shard.groups, 3):
                if not shard.alive:  # its groups have moved, and their new coordinator may have responded already
                    return {"error_code": errors.COORDINATOR_LOAD_IN_PROGRESS, "groups": []}
                if isinstance(group := shard.groups.get(name), ConsumerGroup):
                    group.downgrade_if_due(self.groups.now())
                if (group := shard.groups.get(name)) is None:  # a downgrade replaces the group
                    continue
                state, kind = group.state, _kind(group)
                if (not states or state.lower() in states) and (not types or kind in types):
                    protocol = group.protocol_type
                    rows.append({"group_id": name, "protocol_type": protocol, "group_state": state, "group_type": kind})
        return {"error_code": 0, "groups": rows}

    async def delete_groups(self, body: bodies.DeleteGroupsRequest, version: int, caller: Caller) -> Any:
        """DeleteGroups: groups without members, with their offsets and retries."""

        async def delete(name: str) -> None:
            shard = self.groups.shard(name, nameless=True)
            if name not in shard.groups:
                raise GroupError(errors.GROUP_ID_NOT_FOUND)
            group = shard.groups[name]
            if isinstance(group, ShareGroup) and not group.live:
                with self.groups.retries.changing(name):  # first, or a later group of this name could get the retries
                    await self.groups.retries.discard_all(group)
            await shard.delete(group)

        return await self.DELETED.each(body, delete)


def _kind(group: AnyGroup) -> str:
    return "classic" if isinstance(group, Group) else group.protocol_type
