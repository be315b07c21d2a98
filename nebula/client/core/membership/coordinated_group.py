"""A group member with the consumer protocol (KIP-848), in which heartbeat responses carry the assignment.

The member converges on its assignment in steps, while heartbeats continue and the other partitions are read:

1. It revokes the partitions that it must give up: it waits for the program to finish their records, and commits.
2. An immediate heartbeat confirms that. Only then may other members get these partitions.
3. It takes the new partitions, starting at the group's committed offsets.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.client.core.connections.apis import GROUP_HEARTBEAT, LIST_GROUPS, METADATA, SHARE_HEARTBEAT
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.loop import Promise, Task
from nebula.client.core.membership.commits import Coordinator
from nebula.client.core.membership.group import TOPIC_CHECK_INTERVAL_S, GroupConsumer
from nebula.errors.client import (
    CancelledByCaller,
    ClientClosed,
    ClientError,
    InstanceInUse,
    InvalidGroup,
    UnsupportedByBroker,
    from_kafka,
)
from nebula.model import TopicPartition
from nebula.wire.errors import GROUP_ID_NOT_FOUND, UNKNOWN_TOPIC_OR_PARTITION

if TYPE_CHECKING:
    from nebula.wire import bodies

# Membership with the consumer protocol (KIP-848). One request, the heartbeat, serves to join, stay and leave, and its
# responses carry the assignment.

JOINS, LEAVES, PAUSES = 0, -1, -2
"""Epochs that a heartbeat names to join, to leave, and for a static member to leave for a while."""
WITH_PATTERNS = 1
"""The first version of the heartbeat that has regular expressions."""
OTHER_KIND = " is not a "
"""Part of Kafka's message for a group of another type. It decides only if the broker does not list the type."""
OLD_BROKER = "the brokers do not support this group protocol. Omit protocol=…"


class IdentifiedPartition(NamedTuple):
    """A partition by its topic's id. A later topic of the same name has another one."""

    topic_id: bytes
    partition: int


class CoordinatedMembership:
    """This member's identity in the group, and its heartbeats."""

    def __init__(
        self,
        cluster: Cluster,
        coordinator: Coordinator,
        topics: Sequence[str],
        assignor: str | None,
        instance: str | None,
        heartbeat: int = GROUP_HEARTBEAT,
    ) -> None:
        """`heartbeat` is the API key of the heartbeat request.
        The heartbeats of all kinds of groups use the same field names."""
        if not coordinator.group:
            raise InvalidGroup("the group id must not be empty")
        self.topics = sorted({topic for topic in topics if not is_pattern(topic)})
        self.pattern = "|".join(sorted({topic for topic in topics if is_pattern(topic)}))
        """A regular expression for the names of more topics; empty if there is none."""
        self.instance = instance
        self.member = "".join(f"{int(cluster.environment.random() * (1 << 40)):010x}" for _ in range(3))
        self.generation = JOINS
        """The member's epoch."""
        self.interval = 0.0
        """Seconds between two heartbeats, as the coordinator wants it."""
        self.from_start = True
        """A share group begins at the start of topics that are new to it.
        Heartbeats of other groups do not have this field."""
        self.deleted_topic_ids = set[bytes]()
        """The topics that were deleted while this member read them."""
        self._assignor = assignor
        self._heartbeat = heartbeat
        self._cluster = cluster
        self.coordinator = coordinator
        self._needs_full_heartbeat = True
        """Whether the next heartbeat must include all fields, because a response may have been lost."""
        self._has_sent_heartbeat = False
        """Whether anything was sent. If so, the group may know this member even though no response came."""

    @property
    def joined(self) -> bool:
        return self.generation > JOINS

    def forget(self) -> None:
        """The group does not know this member any more. The next heartbeat joins again."""
        self.generation, self._needs_full_heartbeat, self._has_sent_heartbeat = JOINS, True, False

    def add_topic(self, topic: str) -> None:
        """Subscribe to one more topic with the next heartbeat."""
        if topic not in self.topics:
            self.topics, self._needs_full_heartbeat = sorted([*self.topics, topic]), True

    def repeat_subscription(self) -> None:
        """Send the subscription with the next heartbeat, also if another heartbeat is in flight."""
        self.topics, self._needs_full_heartbeat = [*self.topics], True  # `beat` compares the lists by identity

    async def beat(self, owned: Iterable[IdentifiedPartition] | None) -> frozenset[IdentifiedPartition] | None:
        """Send a heartbeat, which joins the group if necessary. Returns the new assignment, or None if it is unchanged.

        :param owned: the partitions that the member reads now; None if they are unchanged.
        :raises ClientError: the member was removed or refused, or the coordinator does not respond.
        """
        joins, is_full, topics = not self.joined, self._needs_full_heartbeat, self.topics
        self._needs_full_heartbeat = self._has_sent_heartbeat = True
        owned_rows = None if joins or owned is None else _by_topic(owned)
        body: bodies.ConsumerGroupHeartbeatRequest = {
            **self._identity(self.generation),
            "rebalance_timeout_ms": int(self._cluster.settings.rebalance_timeout * 1000) if is_full else -1,
            "subscribed_topic_names": topics if is_full else None,
            "subscribed_topic_regex": self.pattern if is_full and self.pattern else None,
            "server_assignor": self._assignor if is_full else None,
            "topic_partitions": [] if joins else owned_rows,
        }
        response = await self._call(body, self._cluster.settings.request_timeout)
        self.generation, self.interval = response["member_epoch"], response["heartbeat_interval_ms"] / 1000
        self.member, self._needs_full_heartbeat = response["member_id"] or self.member, topics is not self.topics
        if response["assignment"] is None:
            return None
        rows = response["assignment"]["topic_partitions"]
        return frozenset(
            IdentifiedPartition(bytes(row["topic_id"]), number) for row in rows for number in row["partitions"]
        )

    async def leave(self, retry_until: float) -> None:
        """Leave the group. A static member is expected back: its partitions wait for it until its session is over."""
        if not self._has_sent_heartbeat:
            return
        body = self._identity(LEAVES if self.instance is None else PAUSES)
        self.forget()
        await self.coordinator.leave(lambda timeout: self._call(body, timeout), retry_until)

    def _identity(self, epoch: int) -> bodies.ConsumerGroupHeartbeatRequest:
        return {
            "group_id": self.coordinator.group,
            "member_id": self.member,
            "member_epoch": epoch,
            "instance_id": self.instance,
            "rack_id": None,
            "rebalance_timeout_ms": -1,
            "subscribed_topic_names": None,
            "subscribed_topic_regex": None,
            "server_assignor": None,
            "topic_partitions": None,
        }

    def _for_share_group(self, body: bodies.ConsumerGroupHeartbeatRequest) -> bodies.ShareGroupHeartbeatRequest:
        return {
            "group_id": body["group_id"],
            "member_id": body["member_id"],
            "member_epoch": body["member_epoch"],
            "subscribed_topic_names": body["subscribed_topic_names"],
            "from_start": self.from_start,
        }

    async def _call(
        self, body: bodies.ConsumerGroupHeartbeatRequest, timeout: float
    ) -> bodies.ConsumerGroupHeartbeatResponse:
        coordinator = self.coordinator
        try:
            connection = await coordinator.connection("group", self._cluster.loop.now + timeout)
            if self._heartbeat == SHARE_HEARTBEAT:
                version, response = await connection.call(SHARE_HEARTBEAT, self._for_share_group(body), timeout)
            else:
                version, response = await connection.call(GROUP_HEARTBEAT, body, timeout)
            if response["error_code"]:
                text = response["error_message"]
                coordinator.refused(response["error_code"], f": {text}" if text else "")
        except UnsupportedByBroker as old:
            raise UnsupportedByBroker(f"{OLD_BROKER}; {old.text}", kafka_code=old.kafka_code) from old
        except ClientError as failed:
            if failed.kafka_code is None and failed.retriable:
                coordinator.forget()
            raise
        if self.pattern and version < WITH_PATTERNS:
            raise UnsupportedByBroker(f"{connection.address} does not support subscriptions by regular expression")
        return response


def is_pattern(topic: str) -> bool:
    """Whether `topic` is a regular expression.
    Topic names cannot contain ^, and librdkafka uses the same convention."""
    return topic.startswith("^")


def _by_topic(partitions: Iterable[IdentifiedPartition]) -> list[bodies.ConsumerGroupHeartbeatRequestTopicPartitions]:
    rows: dict[bytes, list[int]] = {}
    for topic_id, number in sorted(partitions):
        rows.setdefault(topic_id, []).append(number)
    return [{"topic_id": topic_id, "partitions": numbers} for topic_id, numbers in rows.items()]


async def names_of(cluster: Cluster, ids: set[bytes]) -> dict[bytes, str]:
    """The names of topics, by their ids. Topics that are gone, or that no node knows yet, are left out."""

    def known() -> dict[bytes, str]:
        return {
            bytes(each.id): name for name, each in cluster.metadata.topics.items() if each.id in ids and not each.error
        }

    if len(known()) < len(ids):
        body: bodies.MetadataRequest = {
            "topics": [{"topic_id": each, "name": None} for each in sorted(ids)],
            "allow_auto_topic_creation": False,
        }
        response = (await cluster.any_node(METADATA, body, cluster.loop.now + cluster.settings.request_timeout)).body
        if response.get("error_code"):
            raise from_kafka(response["error_code"], "requesting topic names")
        cluster.metadata.take(response)
    return known()


IdentifiedPartitions = frozenset[IdentifiedPartition]
UNNAMED_S = 0.5
"""Seconds before the cluster is asked again for the name of a topic that no node knows yet."""


class CoordinatedGroupConsumer(GroupConsumer):
    """A consumer that reads the partitions assigned by the coordinator."""

    membership: CoordinatedMembership

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        group: str,
        topics: Sequence[str],
        *,
        assignor: str | None = None,
        instance: str | None = None,
        membership: CoordinatedMembership | None = None,
        **options: Any,
    ) -> None:
        """:param membership: replaces the default one, for another kind of group."""
        if membership is None:
            coordinator = Coordinator(cluster, group, name, commits=True)
            membership = CoordinatedMembership(cluster, coordinator, topics, assignor, instance)
        self._target = IdentifiedPartitions()
        """The target assignment."""
        self._reads: dict[IdentifiedPartition, TopicPartition] = {}
        """The partitions currently being read."""
        self._confirmed: IdentifiedPartitions | None = None
        """The assignment last confirmed to the coordinator; None if it may have received none."""
        self._beat_due = 0.0
        self._sleep: Promise[None] | None = None
        """The pause before the next heartbeat."""
        self._moving: Task[None] | None = None
        """The task that reconciles the member's partitions with its assignment."""
        self._refused_since: float | None = None
        """Since when another member has this one's instance id."""
        self._has_warned_of_kind = False
        """Whether the log says that the group is of another kind."""
        self._missing = set[str]()
        """The subscribed topics that `_watch_missing_topics` waits for."""
        self._watching: Task[None] | None = None
        super().__init__(cluster, name, membership.coordinator, membership, **options)
        cluster.on_metadata.append(self._on_metadata)

    async def _live(self) -> None:
        self._watch(self.membership.topics)
        while self.closed is None and not self._cluster.closed:
            try:
                if self._idle_too_long():
                    await self._leave_until_polled()
                if self._loop.now >= self._beat_due:
                    await self._beat()
                await self._commit_when_due()
                await self._pause()
            except CancelledByCaller:
                raise
            except ClientError as failed:
                if self.closed is not None or self._cluster.closed:
                    return
                self._beat_due = 0.0
                await self._handle_error(failed)

    def _on_metadata(self) -> None:
        if deleted := {each.topic_id: tp.topic for each, tp in self._reads.items() if self._is_deleted(each, tp)}:
            self.membership.deleted_topic_ids.update(deleted)
            self._watch(deleted.values())

    def _is_deleted(self, partition: IdentifiedPartition, tp: TopicPartition) -> bool:
        """Whether the latest metadata lacks a partition's topic, or has a new topic of its name."""
        if (known := self._cluster.metadata.topics.get(tp.topic)) is None:
            return False
        return known.error == UNKNOWN_TOPIC_OR_PARTITION if known.error else known.id != partition.topic_id

    def _watch(self, topics: Iterable[str]) -> None:
        self._missing.update(topics)
        if self._watching is None or self._watching.done:
            self._watching = self._loop.background(self._watch_missing_topics())

    async def _watch_missing_topics(self) -> None:
        """Ask for the assignment as soon as a topic exists that was missing at the start, or has been deleted.

        In a share group, ordinary heartbeats take two intervals, because the first only initializes the share state.
        The response to a heartbeat with a subscription waits for that state.
        """
        missing = self._missing
        while missing:
            await self._loop.sleep(TOPIC_CHECK_INTERVAL_S)
            if self.closed is not None or self._cluster.closed:
                return
            missing &= set(self.membership.topics)
            missing -= {tp.topic for each, tp in self._reads.items() if not self._is_deleted(each, tp)}
            if not missing or not self.membership.joined:
                continue
            deadline = self._loop.now + self._cluster.settings.request_timeout
            try:
                created = missing.difference(await self._cluster.missing_topics(sorted(missing), deadline))
            except CancelledByCaller:
                raise
            except ClientError:
                continue  # the heartbeats report an outage
            if created:
                missing -= created
                self.membership.repeat_subscription()
                self._beat_soon()

    async def _pause(self) -> None:
        """Sleep until a heartbeat or a commit is due."""
        due = min(self._beat_due, self._commit_at) if self._auto_commit else self._beat_due
        if due > self._loop.now:
            self._sleep = rest = self._loop.promise()
            timer = self._loop.at(due, rest.resolve, None)
            await rest
            timer.cancel()

    def _beat_soon(self) -> None:
        """Send the next heartbeat immediately."""
        self._beat_due = 0.0
        if self._sleep is not None:
            self._sleep.resolve(None)

    async def _beat(self) -> None:
        owned = IdentifiedPartitions(self._reads)
        self._beat_due = float("inf")  # unless something changes that this heartbeat does not report
        assignment = await self.membership.beat(None if owned == self._confirmed else owned)
        self._confirmed, self._stable, self._refused_since = owned, True, None
        self._beat_at = self._loop.now
        self._beat_due = min(self._beat_due, self._loop.now + self.membership.interval)
        self._answers()
        if assignment is not None:
            self._target = assignment
            self._move_soon()

    async def _handle_error(self, failed: ClientError) -> None:
        self._confirmed = None
        if failed.kafka_code == GROUP_ID_NOT_FOUND and not self.membership.joined:
            failed = await self._refusal_to_join(failed, await self._has_other_type(failed))
        if isinstance(failed, InstanceInUse) and self._may_be_predecessor():
            await self._loop.sleep(self._cluster.settings.retry_max)
        else:
            await super()._handle_error(failed)

    async def _has_other_type(self, refusal: ClientError) -> bool:
        """Whether the group's type rules this member out. A classic group may become convertible, or empty."""
        request: bodies.ListGroupsRequest = {"states_filter": [], "types_filter": []}
        with suppress(ClientError):
            response = await self.coordinator.call(
                "group", LIST_GROUPS, request, self._cluster.settings.request_timeout
            )
            for row in response["groups"]:
                if row["group_id"] == self.coordinator.group and row.get("group_type"):
                    return row["group_type"].lower() not in ("classic", "consumer")
        return OTHER_KIND in refusal.text

    async def _refusal_to_join(self, failed: ClientError, has_other_type: bool) -> ClientError:
        """The error to handle if the group has refused this member's protocol. A worker fails, and a loop retries."""
        text, remedy = f"cannot join {failed.text.rstrip('.')}", ""
        if has_other_type:
            remedy = (
                f". {await self._advice_for_other_type()}. Or delete the group, which deletes its offsets, so that all "
                f"records are handled again: nebula group delete {quote(self.coordinator.group)}"
            )
            if not self.waits_for_group_kind:
                return InvalidGroup(text + remedy)
        if not self._has_warned_of_kind:
            self._has_warned_of_kind = True
            self._cluster.environment.warn(f"{text}; retrying{remedy}")
        return failed

    async def _advice_for_other_type(self) -> str:
        return "Use another name for the group"

    def add_topic(self, topic: str) -> None:
        """Subscribe to one more topic, and ask for the assignment at once."""
        self.membership.add_topic(topic)
        self._beat_soon()

    def remove_topic(self, topic: str) -> None:
        """The inverse of `add_topic`."""
        self.membership.topics = [each for each in self.membership.topics if each != topic]
        self.membership.repeat_subscription()
        self._beat_soon()

    def _may_be_predecessor(self) -> bool:
        """Whether the member that holds this instance ID may be a killed predecessor, whose session expires soon."""
        now = self._loop.now
        if self._refused_since is None:
            self._refused_since = now
            self._cluster.environment.warn(
                f"{self._name} already has a member {self.membership.instance!r}; "
                "waiting until it leaves or its session expires"
            )
        return now - self._refused_since <= self._cluster.settings.session_timeout

    # Reconciling the assignment.

    def _move_soon(self) -> None:
        if self._target != self._reads.keys() and (self._moving is None or self._moving.done):
            self._moving = self._loop.background(self._move())

    async def _move(self) -> None:
        """Reconcile the member's partitions with the target assignment, which may change meanwhile."""
        self.rebalances += 1
        while self._target != self._reads.keys() and self.closed is None:
            try:
                if self._reads.keys() - self._target:
                    await self._revoke_unassigned()
                elif not await self._take_new():
                    await self._loop.sleep(UNNAMED_S)
            except CancelledByCaller, ClientClosed:
                raise
            except ClientError as failed:
                if failed.retriable:
                    self.outage.failed(self._name, failed)
                else:
                    self.fail(failed)
                await self._loop.sleep(self._cluster.settings.retry_max)

    async def _revoke_unassigned(self) -> None:
        """Revoke the partitions that are no longer assigned, and report that to the coordinator."""
        leaving = sorted(self._reads[tp] for tp in self._reads.keys() - self._target)
        await self._hand_over([self.positions[tp] for tp in leaving if tp in self.positions])
        gone = sorted(set(leaving) & set(self._reads.values()))  # if the target has changed, `_move` takes another step
        self._read({each: tp for each, tp in self._reads.items() if tp not in gone}, {})
        self._notify_listener([], gone)
        self._beat_soon()

    async def _take_new(self) -> bool:
        """Start reading newly assigned partitions whose topic names are known. Returns whether there were any."""
        target = self._target
        names = await names_of(self._cluster, {tp.topic_id for tp in target})
        added = {
            tp: TopicPartition(names[tp.topic_id], tp.partition)
            for tp in sorted(target - self._reads.keys())
            if tp.topic_id in names
        }
        starts = await self._starts(sorted(added.values())) if added else {}
        if target is not self._target:
            return True  # the target has changed meanwhile
        self._read({**self._reads, **added}, starts)
        self._notify_listener(sorted(added.values()), [])
        self._beat_soon()
        return bool(added)

    def _read(self, partitions: dict[IdentifiedPartition, TopicPartition], starts: dict[TopicPartition, Any]) -> None:
        self._reads = partitions
        self._take_over(list(partitions.values()), starts)

    def _lose(self) -> None:
        self._target, self._reads, self._confirmed = IdentifiedPartitions(), {}, None
        super()._lose()
        self._beat_soon()

    def start_over(self) -> None:
        """Like `GroupConsumer.start_over`, but the member stays in the group."""
        super().start_over()
        self._reads, self._stable = {}, True
        self._move_soon()

    def close(self) -> None:
        super().close()
        with suppress(ValueError):  # it may be closed twice
            self._cluster.on_metadata.remove(self._on_metadata)
        if self._moving is not None:
            self._moving.cancel()
