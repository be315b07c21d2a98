"""A member of a classic group, in which the leader computes the assignment and all rejoin at each rebalance."""

from collections.abc import Coroutine, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.assignors import ASSIGNORS, AssignedPartitions, TopicSubscription
from nebula.assignors.protocol import decode_assignment, decode_subscription, encode_assignment, encode_subscription
from nebula.client.core.connections.apis import HEARTBEAT, JOIN_GROUP, LEAVE_GROUP, SYNC_GROUP, ApiKey, Body
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.membership.commits import Coordinator
from nebula.client.core.membership.group import TOPIC_CHECK_INTERVAL_S, GroupConsumer, is_lost
from nebula.errors.client import CancelledByCaller, ClientError, InconsistentGroup, InvalidGroup, RebalanceInProgress
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.wire import bodies

DEFAULT_ASSIGNORS = ("range", "cooperative-sticky")
"""Java's default, so that members of both can share a group."""
RECOUNT = 30.0
"""How often the group's leader checks whether its topics have new partitions, in seconds."""
RECOUNT_MISSING = TOPIC_CHECK_INTERVAL_S
"""How often the leader checks while one of the topics does not exist yet, in seconds."""


class ClassicGroupConsumer(GroupConsumer):
    """A member of a classic group, which takes part in each rebalance with JoinGroup and SyncGroup."""

    membership: GroupMembership

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        group: str,
        topics: Sequence[str],
        *,
        assignors: Sequence[str] = DEFAULT_ASSIGNORS,
        instance: str | None = None,
        **options: Any,
    ) -> None:
        coordinator = Coordinator(cluster, group, name, commits=True)
        membership = GroupMembership(cluster, coordinator, topics, assignors, instance)
        self._counts: dict[str, int] | None = None
        """How many partitions each topic has, if this member leads the group."""
        self._count_at = 0.0
        super().__init__(cluster, name, coordinator, membership, **options)

    def _interval(self) -> float:
        """Seconds between heartbeats."""
        return min(self._cluster.settings.heartbeat_interval, self._cluster.settings.session_timeout / 3)

    async def _live(self) -> None:
        while self.closed is None and not self._cluster.closed:
            try:
                if self._idle_too_long():
                    await self._leave_until_polled()
                while not self._stable:
                    await self._rebalance()
                    self._answers()
                is_missing = self._counts is not None and len(self._counts) < len(self.membership.topics)
                await self._loop.sleep(min(self._interval(), RECOUNT_MISSING) if is_missing else self._interval())
                if self._stable:
                    await self._beat()
            except CancelledByCaller:
                raise
            except ClientError as error:
                if self.closed is not None or self._cluster.closed:
                    return
                await self._handle_error(error)

    async def _handle_error(self, failed: ClientError) -> None:
        if isinstance(failed, RebalanceInProgress) and not is_lost(failed):
            self._stable = False  # the next iteration rejoins
        else:
            await super()._handle_error(failed)

    async def _beat(self) -> None:
        await self.membership.heartbeat()
        now = self._beat_at = self._loop.now
        self._answers()
        await self._commit_when_due()
        if self._counts is not None and now >= self._count_at:
            await self._recount(self._counts)

    async def _recount(self, before: dict[str, int]) -> None:
        counts = await self.membership.count(set(self.membership.topics))
        self._count_at = self._loop.now + (RECOUNT if len(counts) == len(self.membership.topics) else RECOUNT_MISSING)
        # A node that lags may not know a topic yet, so only a higher number counts.
        if any(count > before.get(topic, 0) for topic, count in counts.items()):
            self._stable = False

    async def _rebalance(self) -> None:
        eager = not self.membership.cooperative
        reads = list(self.positions.values())
        if eager:
            await self._with_heartbeats(self._hand_over(reads), finish=True)
        else:
            await self._commit_before_rebalance(reads)
        owned = list(self.positions)
        if eager:
            self._take_over([], {})
        joined = await self.membership.join(owned)
        self.rebalances += 1
        if joined.counts is not None:
            self._counts = {topic: joined.counts[topic] for topic in self.membership.topics if topic in joined.counts}
        else:
            self._counts = None
        self._count_at = self._loop.now + RECOUNT_MISSING
        self._beat_at = self._loop.now
        assigned = set(joined.assignment)
        added = [tp for tp in joined.assignment if tp not in self.positions]
        starts = await self._with_heartbeats(self._starts(added)) if added else {}
        lost = [each for tp, each in self.positions.items() if tp not in assigned]
        if lost:
            await self._with_heartbeats(self._hand_over(lost), finish=True)
        self._take_over(joined.assignment, starts)
        # Partitions that a cooperative member gave up are assigned in one more rebalance.
        self._stable = eager or not lost
        self._notify_listener(added, [tp for tp in owned if tp not in assigned])

    async def _with_heartbeats[T](self, step: Coroutine[Any, None, T], finish: bool = False) -> T:
        """Run a step of a rebalance that may take longer than a session,
        such as waiting for the program or for a transaction.

        :param finish: only the loss of the membership interrupts the step.
        :raises ClientError: the step has failed; or the group wants another rebalance, or has removed this member.
        """
        task = self._loop.spawn(step)
        try:
            while not task.done:
                pause = self._loop.sleep(self._interval())
                task.then(lambda _task, pause=pause: pause.resolve(None))  # type: ignore[misc]
                await pause
                if not task.done:
                    await self._heartbeat_while_waiting(finish)
            return task.value()
        finally:
            task.cancel()

    async def _heartbeat_while_waiting(self, finish: bool) -> None:
        try:
            await self.membership.heartbeat()
            self._beat_at = self._loop.now
        except ClientError as error:
            interrupts = not error.retriable or isinstance(error, RebalanceInProgress)
            if is_lost(error) or isinstance(error, CancelledByCaller) or (interrupts and not finish):
                raise


# A group's membership protocol: JoinGroup, SyncGroup with the leader's assignment, Heartbeat and LeaveGroup.

PROTOCOL_TYPE = "consumer"
JOIN_GRACE_S = 5.0
"""Seconds added to the rebalance timeout for the timeout of a JoinGroup or SyncGroup."""


class GroupAssignment(NamedTuple):
    """The result of a rebalance for this member."""

    generation: int
    assignor: str
    assignment: AssignedPartitions
    counts: dict[str, int] | None
    """How many partitions each topic has. Only the group's leader gets this; the others get None."""


class GroupMembership:
    """This member's identity in the group, and the requests that use it."""

    def __init__(
        self,
        cluster: Cluster,
        coordinator: Coordinator,
        topics: Sequence[str],
        assignors: Sequence[str],
        instance: str | None,
    ) -> None:
        if not coordinator.group:
            raise InvalidGroup("the group id must not be empty")
        unknown = [name for name in assignors if name not in ASSIGNORS]
        if unknown or not assignors:
            raise InconsistentGroup(
                f"assignors {list(assignors)!r}; the supported assignors are {', '.join(ASSIGNORS)}"
            )
        self.topics = sorted(set(topics))
        self.assignors = list(assignors)
        self.instance = instance
        self.member = ""
        self.generation = -1
        self._cluster = cluster
        self._coordinator = coordinator

    @property
    def cooperative(self) -> bool:
        """Whether this member keeps its partitions during a rebalance, which all its assignors must support."""
        return all(name == "cooperative-sticky" for name in self.assignors)

    @property
    def joined(self) -> bool:
        return bool(self.member)

    def forget(self) -> None:
        """Reset the identity: the group does not know this member any more."""
        self.member, self.generation = "", -1

    async def join(self, owned: AssignedPartitions) -> GroupAssignment:
        """Take part in one rebalance. :raises ClientError: it has to be repeated, or is refused permanently."""
        settings = self._cluster.settings
        subscription = TopicSubscription(self.topics, owned, self.generation)
        protocols: list[bodies.JoinGroupRequestProtocols] = [
            {"name": name, "metadata": encode_subscription(subscription, name)} for name in self.assignors
        ]
        body: bodies.JoinGroupRequest = {
            "group_id": self._coordinator.group,
            "session_timeout_ms": int(settings.session_timeout * 1000),
            "rebalance_timeout_ms": int(settings.rebalance_timeout * 1000),
            "member_id": self.member,
            "group_instance_id": self.instance,
            "protocol_type": PROTOCOL_TYPE,
            "protocols": protocols,
        }
        response = await self._call(JOIN_GROUP, body, settings.rebalance_timeout + JOIN_GRACE_S, raises=False)
        code = response["error_code"]
        if code == errors.MEMBER_ID_REQUIRED:  # the broker wants a second JoinGroup with this id (KIP-394)
            self.member = response["member_id"]
            request: bodies.JoinGroupRequest = {**body, "member_id": self.member}
            response = await self._call(JOIN_GROUP, request, settings.rebalance_timeout + JOIN_GRACE_S)
        elif code:
            self._coordinator.refused(code)
        self.member, self.generation = response["member_id"], response["generation_id"]
        assignor = response["protocol_name"] or ""
        counts: dict[str, int] | None = None
        parts: Mapping[str, AssignedPartitions] = {}
        if response["leader"] == self.member:
            counts, parts = await self._compute_assignment(response["members"], assignor)
        return await self._sync(assignor, counts, parts)

    async def _sync(
        self, assignor: str, counts: dict[str, int] | None, parts: Mapping[str, AssignedPartitions]
    ) -> GroupAssignment:
        rows: list[bodies.SyncGroupRequestAssignments] = [
            {"member_id": name, "assignment": encode_assignment(partitions)} for name, partitions in parts.items()
        ]
        body: bodies.SyncGroupRequest = {
            **self._identity(),
            "protocol_type": PROTOCOL_TYPE,
            "protocol_name": assignor,
            "assignments": rows,
        }
        response = await self._call(SYNC_GROUP, body, self._cluster.settings.rebalance_timeout + JOIN_GRACE_S)
        return GroupAssignment(self.generation, assignor, decode_assignment(memoryview(response["assignment"])), counts)

    async def _compute_assignment(
        self, members: Sequence[bodies.JoinGroupResponseMembers], assignor: str
    ) -> tuple[dict[str, int], dict[str, AssignedPartitions]]:
        """The leader's task: count the partitions and run the assignor."""
        if assignor not in ASSIGNORS:
            raise InconsistentGroup(f"the group chose {assignor!r}, which this member did not offer")
        subscriptions = {
            row["member_id"]: decode_subscription(memoryview(row["metadata"]), assignor, row.get("group_instance_id"))
            for row in members
        }
        counts = await self.count({topic for each in subscriptions.values() for topic in each.topics})
        return counts, ASSIGNORS[assignor](counts, subscriptions)

    async def count(self, topics: set[str]) -> dict[str, int]:
        """How many partitions each topic has. Topics that do not exist (yet) are left out."""
        await self._cluster.refresh(topics)
        counted = {topic: self._cluster.metadata.partitions(topic) for topic in topics}
        return {topic: count for topic, count in counted.items() if count}

    async def heartbeat(self) -> None:
        """Send a heartbeat.

        :raises ClientError: a rebalance is in progress, the membership is lost, or the coordinator does not respond.
        """
        await self._call(HEARTBEAT, self._identity(), self._cluster.settings.request_timeout)

    async def leave(self, retry_until: float) -> None:
        """Leave the group. A static member does not leave: it is expected to come back."""
        if not self.member or self.instance is not None:
            return
        row: bodies.LeaveGroupRequestMembers = {"member_id": self.member, "group_instance_id": None}
        body: bodies.LeaveGroupRequest = {
            "group_id": self._coordinator.group,
            "member_id": self.member,
            "members": [row],
        }
        self.forget()
        await self._coordinator.leave(lambda timeout: self._call(LEAVE_GROUP, body, timeout), retry_until)

    def _identity(self) -> bodies.HeartbeatRequest:
        return {
            "group_id": self._coordinator.group,
            "generation_id": self.generation,
            "member_id": self.member,
            "group_instance_id": self.instance,
        }

    async def _call[RequestT: Body, ResponseT: Body](
        self, api_key: ApiKey[RequestT, ResponseT], body: RequestT, timeout: float, raises: bool = True
    ) -> ResponseT:
        if raises:
            return await self._coordinator.call("group", api_key, body, timeout)
        deadline = self._cluster.loop.now + timeout
        try:
            connection = await self._coordinator.connection("group", deadline)
            return (await connection.call(api_key, body, timeout)).body
        except ClientError as error:
            if error.retriable and error.kafka_code is None:
                self._coordinator.forget()
            raise
