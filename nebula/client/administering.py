"""The methods for the cluster, its topics, configs, groups, users and rights: one list, from which all three clients have theirs."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from nebula.client.checked_calls import call, checked
from nebula.client.core.acls import Acl, AclFilter
from nebula.client.core.admin import (
    Config,
    Moving,
    Quorum,
    Quota,
    TopicInfo,
    User,
    alter_quota,
    quorums,
    quotas,
    reassign,
    reassignments,
    unregister,
)
from nebula.client.core.dead_letters import Resent, resend
from nebula.client.core.groups import GroupInfo, GroupRow, Lag, MemberInfo
from nebula.client.core.open_transactions import OpenTransaction, abort_transaction, open_transactions
from nebula.client.core.values import MAX_TIMEOUT_S
from nebula.model import TopicPartition

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from nebula.client.core.arguments import PartitionName
    from nebula.client.core.client import Core, Node
    from nebula.client.core.starts import Where

T = TypeVar("T")
OffsetOrEnd = int
"""-1 stands for the end."""
EVERY_ACL = AclFilter()


class Administration:
    """The part of `nebula.client.base.BaseClient` that administers. A method that is added here is one of all three clients."""

    if TYPE_CHECKING:

        @property
        def _core(self) -> Core: ...

        def _ask(self, begin: Callable[[float], Coroutine[Any, Any, T]], timeout: float | None) -> Awaitable[T]: ...

    # Publishing.

    @call
    async def flush(self, timeout: float | None = None) -> None:
        """Wait until every published record is acknowledged or has failed. :raises nebula.errors.TimedOut: some are not in time."""
        patience = MAX_TIMEOUT_S if timeout is None else timeout  # by then `delivery_timeout` has ended each of them
        return await self._ask(lambda deadline: self._core.publisher.flush(deadline), patience)

    @call
    async def room(self, timeout: float | None = None) -> None:
        """Wait until fewer than `buffer_bytes` are unacknowledged. :raises nebula.errors.BufferFull: there is no room in time."""
        return await self._ask(lambda deadline: self._core.publisher.room_by(deadline), timeout)

    @call
    async def resend_dead_letters(self, topic: str, *, dry_run: bool = False, timeout: float | None = None) -> Resent:
        """Publish the dead letters in `topic` again, each to the topic and partition where it was.

        Each goes back once: the group `TOPIC-resent` keeps in mind how far this has come. `timeout` is that of each step. Returns how
        many went back to which topic or, with `dry_run`, would go.
        """
        seconds = self._core.settings.timeout if timeout is None else timeout
        return await self._ask(lambda _deadline: resend(self._core, topic, seconds, dry_run), MAX_TIMEOUT_S)

    # The cluster.

    @call
    async def leader(self, topic: str | None = None, partition: int = 0, *, timeout: float | None = None) -> Node:
        """The node that leads the cluster (its controller) or, if `topic` is given, one of its partitions."""
        if topic is None:
            return await self._ask(lambda deadline: self._core.controller(deadline), timeout)
        return await self._ask(lambda deadline: self._core.leader(topic, partition, deadline), timeout)

    @call
    async def nodes(self, *, timeout: float | None = None) -> list[Node]:
        """The nodes of the cluster."""
        return await self._ask(self._core.nodes, timeout)

    @call
    async def cluster_id(self, *, timeout: float | None = None) -> str | None:
        """The cluster's id, by which it can be told from others; None from brokers that have none."""
        return await self._ask(self._core.cluster_id, timeout)

    @call
    async def topics(self, *, internal: bool = False, timeout: float | None = None) -> list[str]:
        """Names of the topics; with `internal` also the cluster's own."""
        return await self._ask(lambda deadline: self._core.topics(deadline, internal), timeout)

    # Topics.

    @call
    async def create_topic(
        self,
        name: str,
        partitions: int = -1,
        replicas: int = -1,
        configs: Mapping[str, Any] | None = None,
        *,
        timeout: float | None = None,
    ) -> None:
        """Create a topic, and return when it can be used. -1 leaves a number to the cluster.

        :raises nebula.errors.TopicExists: it exists already. :raises nebula.errors.InvalidConfig: a config is not valid.
        """
        return await self._ask(
            lambda deadline: self._core.admin.create(name, deadline, partitions, replicas, configs), timeout
        )

    @call
    async def delete_topic(self, name: str, *, timeout: float | None = None) -> None:
        """Delete a topic with all its records. :raises nebula.errors.NoSuchTopic: there is none."""
        return await self._ask(lambda deadline: self._core.admin.delete(name, deadline), timeout)

    @call
    async def describe_topic(self, name: str, *, offsets: bool = True, timeout: float | None = None) -> TopicInfo:
        """A topic's partitions: leaders, replicas and, with `offsets`, first and last offset.

        :raises nebula.errors.NoSuchTopic: there is none.
        """
        return await self._ask(lambda deadline: self._core.admin.describe(name, deadline, offsets), timeout)

    @call
    async def describe_topics(
        self,
        names: Iterable[str] | None = None,
        *,
        internal: bool = False,
        offsets: bool = True,
        timeout: float | None = None,
    ) -> list[TopicInfo]:
        """Like `describe_topic`, for all topics or those of these names, with few requests. With `internal` also the cluster's own."""
        return await self._ask(
            lambda deadline: self._core.admin.describe_many(names, deadline, internal, offsets), timeout
        )

    @call
    async def add_partitions(self, name: str, total: int, *, timeout: float | None = None) -> None:
        """Give a topic more partitions: `total` in all. New records of a key may then go to another partition than before."""
        return await self._ask(lambda deadline: self._core.admin.add_partitions(name, total, deadline), timeout)

    @call
    async def offsets(self, topic: str, *, timeout: float | None = None) -> dict[int, tuple[int, int]]:
        """For each partition: its first offset, and its end: the offset that the next record gets.

        An offset is -1 if no leader tells it within some seconds.
        """

        async def ends(deadline: float) -> dict[int, tuple[int, int]]:
            info = await self._core.admin.describe(topic, deadline, True)
            return {each.partition: (each.low, each.high) for each in info.partitions}

        return await self._ask(ends, timeout)

    @call
    async def delete_records(
        self, topic: str, partition: int, before: OffsetOrEnd, *, timeout: float | None = None
    ) -> int:
        """Delete the records below offset `before` (-1: all records). Returns the offset at which the partition now begins."""
        place = TopicPartition(topic, partition)
        return await self._ask(lambda deadline: self._core.admin.delete_records(place, before, deadline), timeout)

    @call
    async def quorums(
        self, places: Iterable[PartitionName], *, timeout: float | None = None
    ) -> dict[TopicPartition, Quorum]:
        """Which nodes vote on each partition, and which of them are in step, as its leader reports. Works with Nebula only.

        Partitions without a leader are left out.
        """
        return await self._ask(lambda deadline: quorums(self._core.cluster, checked(places), deadline), timeout)

    @call
    async def move_replicas(
        self, wanted: Mapping[TopicPartition, Sequence[int] | None], *, timeout: float | None = None
    ) -> None:
        """Say which nodes (ids) shall have which partitions; None cancels a move. The cluster copies them; `moving` says how far it is."""
        return await self._ask(lambda deadline: reassign(self._core.cluster, checked(wanted), deadline), timeout)

    @call
    async def moving(self, *, timeout: float | None = None) -> dict[TopicPartition, Moving]:
        """The partitions whose replicas are on their way to other nodes."""
        return await self._ask(lambda deadline: reassignments(self._core.cluster, deadline), timeout)

    @call
    async def remove_node(self, node: int, *, timeout: float | None = None) -> None:
        """Take a node off the cluster for good. It must be stopped, and have no replicas any more."""
        return await self._ask(lambda deadline: unregister(self._core.cluster, node, deadline), timeout)

    @call
    async def topic_configs(self, name: str, *, timeout: float | None = None) -> dict[str, Config]:
        """A topic's configs by name. :raises nebula.errors.NoSuchTopic: there is none."""
        return await self._ask(lambda deadline: self._core.admin.configs(name, deadline), timeout)

    @call
    async def node_configs(self, node: int, *, timeout: float | None = None) -> dict[str, Config]:
        """A node's configs by name, as the node itself reports them. Nebula's own begin with "nebula."."""
        return await self._ask(lambda deadline: self._core.admin.node_configs(node, deadline), timeout)

    @call
    async def group_configs(self, name: str, *, timeout: float | None = None) -> dict[str, Config]:
        """A group's configs by name, as they are in effect. The group need not exist."""
        return await self._ask(lambda deadline: self._core.admin.group_configs(name, deadline), timeout)

    @call
    async def alter_group_configs(
        self, name: str | None, changes: Mapping[str, Any], *, timeout: float | None = None
    ) -> None:
        """Set configs of a group, also before it exists; a value None resets one. With the name None: the defaults of all share groups.

        :raises nebula.errors.InvalidConfig: one is not valid.
        """
        return await self._ask(lambda deadline: self._core.admin.alter_group_configs(name, changes, deadline), timeout)

    @call
    async def alter_topic_configs(self, name: str, changes: Mapping[str, Any], *, timeout: float | None = None) -> None:
        """Set configs of a topic; None resets one to its default. :raises nebula.errors.InvalidConfig: one is not valid."""
        return await self._ask(lambda deadline: self._core.admin.alter_configs(name, changes, deadline), timeout)

    # Quotas.

    @call
    async def quotas(self, *, timeout: float | None = None) -> list[Quota]:
        """All quotas of users, client ids and addresses."""
        return await self._ask(lambda deadline: quotas(self._core.cluster, deadline), timeout)

    @call
    async def alter_quota(
        self, entity: Mapping[str, str | None], changes: Mapping[str, float | None], *, timeout: float | None = None
    ) -> None:
        """Set quotas: ``alter_quota({"user": "alice"}, {"producer_byte_rate": 1e6})``. A value of None removes one.

        In place of a name, None stands for all that have no quota of their own.
        """
        return await self._ask(lambda deadline: alter_quota(self._core.cluster, entity, changes, deadline), timeout)

    # Groups.

    def _ask_about(self, group: str, begin: Callable[[float], Awaitable[T]], timeout: float | None) -> Awaitable[T]:
        async def afterwards(deadline: float) -> T:
            await self._core.loops_left(group)
            return await begin(deadline)

        return self._ask(afterwards, timeout)

    @call
    async def groups(self, *, timeout: float | None = None) -> list[GroupRow]:
        """All groups. Groups whose coordinator does not answer are missing."""
        return await self._ask(self._core.groups.all, timeout)

    @call
    async def describe_group(self, group: str, *, timeout: float | None = None) -> GroupInfo:
        """A group's state and members. :raises nebula.errors.InvalidGroup: there is none."""
        return await self._ask_about(group, lambda deadline: self._core.groups.describe(group, deadline), timeout)

    @call
    async def report(self, path: str, *, node: int | None = None, timeout: float | None = None) -> Any:
        """What the console's API says below /api, as in `report("cluster")`; None from other brokers than Nebula's.

        :param node: the id of the node to ask; None: any.
        """
        return await self._ask(lambda deadline: self._core.admin.report(path, deadline, node), timeout)

    @call
    async def order(self, node: int, name: str, value: str = "", *, timeout: float | None = None) -> None:
        """Have a node of Nebula do something that Kafka's protocol has no call for, such as `nebula token create`."""
        return await self._ask(lambda deadline: self._core.admin.order(node, name, value, deadline), timeout)

    @call
    async def group_portrait(self, name: str, *, timeout: float | None = None) -> dict[str, Any] | None:
        """What a group's coordinator knows of its members and latest rebalances; None from other brokers than Nebula's."""
        return await self._ask(lambda deadline: self._core.groups.portrait(name, deadline), timeout)

    @call
    async def group_offsets(self, group: str, *, timeout: float | None = None) -> dict[TopicPartition, int]:
        """The offsets that the group has committed."""

        async def committed(deadline: float) -> dict[TopicPartition, int]:
            return {place: each.offset for place, each in (await self._core.groups.offsets(group, deadline)).items()}

        return await self._ask_about(group, committed, timeout)

    @call
    async def group_lag(self, group: str, *, seconds: bool = False, timeout: float | None = None) -> list[Lag]:
        """How far the group is behind in each partition; with `seconds` also for how long its next record has waited.

        :raises nebula.errors.InvalidGroup: there is none.
        """
        return await self._ask_about(group, lambda deadline: self._core.groups.lag(group, deadline, seconds), timeout)

    @call
    async def reset_group(
        self,
        group: str,
        topic: str,
        to: Where,
        partitions: Sequence[int] | None = None,
        *,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> dict[TopicPartition, int]:
        """Set where the group goes on reading: an offset, "earliest", "latest", a moment or an age, as for `consume`.

        Returns the offsets that were set or, with `dry_run`, would be set. A partition that does not reach so far goes on at its end.

        :raises nebula.errors.GroupNotEmpty: the group has members; stop them first.
        """
        return await self._ask_about(
            group,
            lambda deadline: self._core.groups.reset(group, topic, checked(to), deadline, partitions, dry_run),
            timeout,
        )

    @call
    async def remove_group_member(
        self, group: str, member: str, *, dry_run: bool = False, timeout: float | None = None
    ) -> MemberInfo:
        """Remove a member that hangs or is gone, so that others read its partitions at once. A program that still runs joins again.
        Returns what it was or, with `dry_run`, is.

        :param member: its id, or the name of its client or as a static member, if only one has that.
        :raises nebula.errors.InvalidGroup: there is no such group, or no such member.
        """
        return await self._ask(
            lambda deadline: self._core.groups.remove_member(group, member, deadline, dry_run), timeout
        )

    @call
    async def delete_group(self, group: str, *, timeout: float | None = None) -> None:
        """Delete a group and its offsets. :raises nebula.errors.GroupNotEmpty: it has members."""
        return await self._ask_about(group, lambda deadline: self._core.groups.delete(group, deadline), timeout)

    @call
    async def delete_group_offsets(
        self, group: str, places: Iterable[PartitionName], *, timeout: float | None = None
    ) -> None:
        """Delete the group's committed offsets for some partitions, each (topic, partition)."""
        return await self._ask_about(
            group, lambda deadline: self._core.groups.delete_offsets(group, checked(places), deadline), timeout
        )

    # Transactions.

    @call
    async def open_transactions(
        self, topic: str | None = None, *, timeout: float | None = None
    ) -> list[OpenTransaction]:
        """The transactions that are open now, the oldest first: all, or those that have records in `topic`.

        Consumers of committed records wait behind the first record of each.
        """
        return await self._ask(lambda deadline: open_transactions(self._core.cluster, deadline, topic), timeout)

    @call
    async def abort_transaction(self, transaction: OpenTransaction, *, timeout: float | None = None) -> None:
        """Abort one that `open_transactions` has named. Its producer is fenced: it ends, or begins anew."""
        return await self._ask(lambda deadline: abort_transaction(self._core.cluster, transaction, deadline), timeout)

    # Users.

    @call
    async def users(self, *, timeout: float | None = None) -> list[User]:
        """The users who can log in by password."""
        return await self._ask(lambda deadline: self._core.users.all(deadline), timeout)

    @call
    async def set_password(self, user: str, password: str, *, timeout: float | None = None) -> None:
        """Make a user, or give one another password. The broker gets neither the password nor anything to log in with.

        :raises nebula.errors.InvalidRequest: the user's name or the password is not valid.
        """
        salt = secrets.token_bytes(32)
        return await self._ask(lambda deadline: self._core.users.set_password(user, password, salt, deadline), timeout)

    @call
    async def remove_user(self, user: str, *, timeout: float | None = None) -> bool:
        """Take all passwords of a user away. Returns False if there was no such user."""
        return await self._ask(lambda deadline: self._core.users.remove(user, deadline), timeout)

    # ACLs.

    @call
    async def acls(self, wanted: AclFilter = EVERY_ACL, *, timeout: float | None = None) -> list[Acl]:
        """The rules that say who may do what: all, or those that are wanted.

        :raises nebula.errors.InvalidRequest: this cluster asks nobody for rights.
        """
        return await self._ask(lambda deadline: self._core.acls.listed(wanted, deadline), timeout)

    @call
    async def add_acls(self, acls: Iterable[Acl], *, timeout: float | None = None) -> None:
        """Add rules. One that is there already is no error.

        :raises nebula.errors.InvalidRequest: a rule can never fit anything. The others are added.
        """
        rules = list(acls)
        return await self._ask(lambda deadline: self._core.acls.add(rules, deadline), timeout)

    @call
    async def remove_acls(self, wanted: AclFilter, *, timeout: float | None = None) -> list[Acl]:
        """Remove the rules that are wanted, and return them."""
        return await self._ask(lambda deadline: self._core.acls.remove(wanted, deadline), timeout)
