"""The admin methods for the cluster, topics, configs, groups, users and ACLs, shared by all three clients."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from nebula.client.checked_calls import Duration, as_converted, call
from nebula.client.core.administration.acls import Acl, AclFilter
from nebula.client.core.administration.admin import (
    Config,
    Moving,
    Quorum,
    Quota,
    TopicInfo,
    alter_quota,
    describe_quorums,
    describe_quotas,
    list_reassignments,
    reassign,
    unregister,
)
from nebula.client.core.administration.groups import GroupInfo, GroupReset, GroupRow, Lag, MemberInfo
from nebula.client.core.administration.open_transactions import OpenTransaction, abort_transaction, open_transactions
from nebula.client.core.administration.users import User
from nebula.client.core.jobs.resending import Resend, Resent
from nebula.client.core.producing.schedules import TopicSchedules, list_schedules, schedule_key, topic_for_schedules
from nebula.client.core.values import MAX_TIMEOUT_S, invalid_argument
from nebula.model import TopicPartition
from nebula.wire.queue_restrictions import PAUSE_CONFIGS, RESUME_CHANGES, pause_changes

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from nebula.client.core.arguments import PartitionName
    from nebula.client.core.client import Core, Node
    from nebula.client.core.consuming.starts import Where
    from nebula.client.host import ClientHost

OffsetOrEnd = int
"""-1 stands for the end."""
EVERY_ACL = AclFilter()


class Administration:
    """The admin part of `nebula.client.base.BaseClient`. A method added here appears in all three clients."""

    if TYPE_CHECKING:
        _host: ClientHost
        _clock_ahead_ms: int

        @property
        def _core(self) -> Core: ...

        def _ask[T](self, begin: Callable[[float], Coroutine[Any, Any, T]], timeout: float | None) -> Awaitable[T]: ...

        def _publish(self, topic: str, timeout: float | None, *record: Any) -> Awaitable[Any]: ...

    # Publishing.

    @call
    async def flush(self, timeout: float | None = None) -> None:
        """Wait until every published record is acknowledged or has failed.

        :raises nebula.errors.ClientError: a record was not stored, and the program has not read its result.
            In a transaction, the end of the transaction raises that.
        :raises nebula.errors.TimedOut: some are still pending.
        """
        timeout_s = MAX_TIMEOUT_S if timeout is None else timeout  # by then `delivery_timeout` has ended each of them
        host = self._host.live

        async def flush(deadline: float) -> None:
            host.lost.prune()
            await host.core.publisher.flush(deadline)

        await host.run(flush, timeout_s)
        host.lost.check()

    @call
    def room(self, timeout: float | None = None) -> Awaitable[None]:
        """Wait until fewer than `buffer_bytes` are unacknowledged.

        :raises nebula.errors.BufferFull: the buffer stayed full.
        """
        return self._host.live.room(timeout)

    @call
    async def cancel_schedule(self, topic: str, schedule_id: str, *, timeout: float | None = None) -> None:
        """Cancel a scheduled record. If this returns before the record is due, it is not delivered.
        An unknown ID is not an error."""
        await self._publish(topic_for_schedules(topic), timeout, schedule_key(schedule_id), None, 0, (), None)

    @call
    async def schedules(
        self, topic: str | None = None, *, limit: int = 100, recurring: bool = False, timeout: float | None = None
    ) -> list[TopicSchedules]:
        """How many scheduled records are pending and late: one row for `topic`,
        or one for each topic that has had schedules.

        :param limit: with a `topic`, how many of its next schedules to list; at most 1,000.
        :param recurring: list only the schedules that recur. The counts still include all.
        """
        return await self._ask(
            lambda deadline: list_schedules(self._core.admin, topic, limit, deadline, recurring), timeout
        )

    @call
    async def resend_dead_letters(
        self,
        topic: str,
        *,
        dry_run: bool = False,
        allow: Iterable[str] | None = None,
        to: str | None = None,
        group: str | None = None,
        all_groups: bool = False,
        timeout: float | None = None,
    ) -> Resent:
        """Send the dead letters in `topic` back, each to the group that has failed with it.

        The group `TOPIC-resent` tracks the progress, in transactions with the same ID. `timeout` applies to each step.
        Returns the number of records resent per topic or, with `dry_run`, the number that would be.

        :param allow: topics that get their letters even if a writer of `topic` could not have written to them.
        :param to: publish to this existing topic instead.
        :param group: resend only this group's letters.
        :param all_groups: publish to the original topics, even if other groups then get the records again.
        :raises nebula.errors.ResendRefused: other groups would get a letter. The letters before it were sent.
        :raises nebula.errors.NotAuthorised: a letter names a topic that needs `allow`. The letters before it were sent.
        :raises nebula.errors.ProducerFenced: a later resend of this topic has taken over.
        """
        if to == topic:
            raise invalid_argument("to", to, "another topic than that of the dead letters")
        seconds = self._core.settings.timeout if timeout is None else timeout
        return await self._ask(
            lambda _deadline: Resend(self._core, topic, seconds, allow or (), to, group, all_groups=all_groups).run(
                dry_run
            ),
            MAX_TIMEOUT_S,
        )

    # The cluster.

    @call
    async def leader(self, topic: str | None = None, partition: int = 0, *, timeout: float | None = None) -> Node:
        """Return the cluster's controller or, if `topic` is given, the leader of one of its partitions."""
        if topic is None:
            return await self._ask(lambda deadline: self._core.controller(deadline), timeout)
        return await self._ask(lambda deadline: self._core.leader(topic, partition, deadline), timeout)

    @call
    async def nodes(self, *, timeout: float | None = None) -> list[Node]:
        """The nodes of the cluster."""
        return await self._ask(self._core.nodes, timeout)

    @call
    async def cluster_id(self, *, timeout: float | None = None) -> str | None:
        """Return the cluster's unique ID; None from brokers that have none."""
        return await self._ask(self._core.cluster_id, timeout)

    @call
    async def topics(self, *, internal: bool = False, timeout: float | None = None) -> list[str]:
        """List the topic names. With `internal`, include the internal topics."""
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
        """Create a topic, and return when it is usable. For `partitions` and `replicas`, -1 selects the cluster's
        default.

        :raises nebula.errors.TopicExists: the topic already exists.
        :raises nebula.errors.InvalidConfig: a config is invalid.
        """
        return await self._ask(
            lambda deadline: self._core.admin.create(name, deadline, partitions, replicas, configs), timeout
        )

    @call
    async def delete_topic(self, name: str, *, timeout: float | None = None) -> None:
        """Delete a topic with all its records. :raises nebula.errors.NoSuchTopic: the topic does not exist."""
        return await self._ask(lambda deadline: self._core.admin.delete(name, deadline), timeout)

    @call
    async def describe_topic(self, name: str, *, offsets: bool = True, timeout: float | None = None) -> TopicInfo:
        """Describe a topic's partitions: leaders, replicas and, with `offsets`, the start and end offsets.

        :raises nebula.errors.NoSuchTopic: the topic does not exist.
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
        """Like `describe_topic`, for all topics or the named ones, in few requests.
        With `internal`, include the internal topics."""
        return await self._ask(
            lambda deadline: self._core.admin.describe_many(names, deadline, internal, offsets), timeout
        )

    @call
    async def add_partitions(self, name: str, total: int, *, timeout: float | None = None) -> None:
        """Increase a topic's partition count to `total`.
        New records of a key may then go to a different partition than before."""
        return await self._ask(lambda deadline: self._core.admin.add_partitions(name, total, deadline), timeout)

    @call
    async def offsets(self, topic: str, *, timeout: float | None = None) -> dict[int, tuple[int, int]]:
        """Return each partition's start offset and end offset (the offset of the next record).

        An offset is -1 if no leader reports it within a few seconds.
        """

        async def ends(deadline: float) -> dict[int, tuple[int, int]]:
            info = await self._core.admin.describe(topic, deadline, True)
            return {each.partition: (each.low, each.high) for each in info.partitions}

        return await self._ask(ends, timeout)

    @call
    async def delete_records(
        self, topic: str, partition: int, before: OffsetOrEnd, *, timeout: float | None = None
    ) -> int:
        """Delete the records below offset `before` (-1: all records).
        Returns the offset at which the partition now begins.

        :raises NoSuchTopic: the topic or the partition does not exist.
        """
        tp = TopicPartition(topic, partition)
        return await self._ask(lambda deadline: self._core.admin.delete_records(tp, before, deadline), timeout)

    @call
    async def quorums(
        self, places: Iterable[PartitionName], *, timeout: float | None = None
    ) -> dict[TopicPartition, Quorum]:
        """Return each partition's voters and in-sync replicas (ISR), as its leader reports them. Works only with
        Nebula.

        Partitions without a leader are omitted.
        """
        return await self._ask(
            lambda deadline: describe_quorums(self._core.cluster, as_converted(places), deadline), timeout
        )

    @call
    async def move_replicas(
        self, wanted: Mapping[TopicPartition, Sequence[int] | None], *, timeout: float | None = None
    ) -> None:
        """Reassign partitions to the given node IDs; None cancels a reassignment. The cluster copies the data, and
        `moving` shows the progress.
        """
        return await self._ask(lambda deadline: reassign(self._core.cluster, as_converted(wanted), deadline), timeout)

    @call
    async def moving(self, *, timeout: float | None = None) -> dict[TopicPartition, Moving]:
        """List the partition reassignments in progress."""
        return await self._ask(lambda deadline: list_reassignments(self._core.cluster, deadline), timeout)

    @call
    async def remove_node(self, node: int, *, timeout: float | None = None) -> None:
        """Permanently remove a node from the cluster. The node must be stopped and have no replicas."""
        return await self._ask(lambda deadline: unregister(self._core.cluster, node, deadline), timeout)

    @call
    async def topic_configs(self, name: str, *, timeout: float | None = None) -> dict[str, Config]:
        """A topic's configs by name. :raises nebula.errors.NoSuchTopic: the topic does not exist."""
        return await self._ask(lambda deadline: self._core.admin.configs(name, deadline), timeout)

    @call
    async def node_configs(self, node: int, *, timeout: float | None = None) -> dict[str, Config]:
        """A node's configs by name, as the node itself reports them. Nebula's own begin with "nebula."."""
        return await self._ask(lambda deadline: self._core.admin.node_configs(node, deadline), timeout)

    @call
    async def group_configs(self, name: str, *, timeout: float | None = None) -> dict[str, Config]:
        """Return a group's effective configs by name. The group need not exist."""
        return await self._ask(lambda deadline: self._core.admin.group_configs(name, deadline), timeout)

    @call
    async def alter_group_configs(
        self, name: str | None, changes: Mapping[str, Any], *, timeout: float | None = None
    ) -> None:
        """Set a group's configs; a value of None resets one. The group need not exist. If `name` is None, set the
        defaults of all share groups.

        :raises nebula.errors.InvalidConfig: a config is invalid.
        """
        return await self._ask(lambda deadline: self._core.admin.alter_group_configs(name, changes, deadline), timeout)

    @call
    async def pause_group(self, name: str, duration: Duration | None = None, *, timeout: float | None = None) -> None:
        """Let a queue start no more jobs, for a time or until `resume_group`. This replaces an earlier pause.

        Running jobs finish. Waiting uses neither an attempt nor the time of `retry_for`.

        :raises nebula.errors.InvalidGroup: there is no share group of this name.
        """

        async def pause(deadline: float) -> None:
            await self._core.groups.require_pausable(name, deadline)
            now_ms = self._core.cluster.environment.wall_ms() + self._clock_ahead_ms
            until_ms = None if duration is None else now_ms + round(as_converted(duration) * 1000)
            await self._core.admin.alter_group_configs(name, pause_changes(until_ms), deadline)

        return await self._ask(pause, timeout)

    @call
    async def resume_group(self, name: str, *, timeout: float | None = None) -> None:
        """End a queue's pause, if it has one. Its limits stay.

        :raises nebula.errors.InvalidGroup: there is no share group of this name, and no pause was set for one.
        """

        async def resume(deadline: float) -> None:
            configs = await self._core.admin.group_configs(name, deadline)
            if all(configs[key].default for key in PAUSE_CONFIGS if key in configs):
                await self._core.groups.require_pausable(name, deadline)
            await self._core.admin.alter_group_configs(name, RESUME_CHANGES, deadline)

        return await self._ask(resume, timeout)

    @call
    async def alter_topic_configs(self, name: str, changes: Mapping[str, Any], *, timeout: float | None = None) -> None:
        """Set configs of a topic; None resets one to its default.

        :raises nebula.errors.InvalidConfig: a config is invalid.
        """
        return await self._ask(lambda deadline: self._core.admin.alter_configs(name, changes, deadline), timeout)

    # Quotas.

    @call
    async def quotas(self, *, timeout: float | None = None) -> list[Quota]:
        """All quotas of users, client ids and addresses."""
        return await self._ask(lambda deadline: describe_quotas(self._core.cluster, deadline), timeout)

    @call
    async def alter_quota(
        self, entity: Mapping[str, str | None], changes: Mapping[str, float | None], *, timeout: float | None = None
    ) -> None:
        """Set quotas: ``alter_quota({"user": "alice"}, {"producer_byte_rate": 1e6})``. A value of None removes one.

        A name of None sets the default for all entities without a quota of their own.
        """
        return await self._ask(lambda deadline: alter_quota(self._core.cluster, entity, changes, deadline), timeout)

    # Groups.

    def _ask_about[T](self, group: str, begin: Callable[[float], Awaitable[T]], timeout: float | None) -> Awaitable[T]:
        """Run a request about a group, after this client's finished loops over the group have committed and left."""

        async def after_loops_left(deadline: float) -> T:
            await self._core.loops_left(group)
            return await begin(deadline)

        return self._ask(after_loops_left, timeout)

    @call
    async def groups(self, *, timeout: float | None = None) -> list[GroupRow]:
        """List all groups, except those whose coordinator does not respond."""
        return await self._ask(self._core.groups.all, timeout)

    @call
    async def describe_group(self, group: str, *, timeout: float | None = None) -> GroupInfo:
        """A group's state and members. :raises nebula.errors.InvalidGroup: the group does not exist."""
        return await self._ask_about(group, lambda deadline: self._core.groups.describe(group, deadline), timeout)

    @call
    async def report(self, path: str, *, node: int | None = None, timeout: float | None = None) -> Any:
        """Return the console API's response for a path below /api, as in `report("cluster")`; None if the broker is not
        Nebula.

        :param node: the ID of the node to ask; None for any node.
        """
        return await self._ask(lambda deadline: self._core.admin.report(path, deadline, node), timeout)

    @call
    async def order(self, node: int, name: str, value: str = "", *, timeout: float | None = None) -> None:
        """Run a Nebula operation that has no Kafka API on a node, such as `nebula token create`."""
        return await self._ask(lambda deadline: self._core.admin.order(node, name, value, deadline), timeout)

    @call
    async def group_portrait(self, name: str, *, timeout: float | None = None) -> dict[str, Any] | None:
        """Return the coordinator's details of a group's members and recent rebalances;
        None if the broker is not Nebula."""
        return await self._ask(lambda deadline: self._core.groups.portrait(name, deadline), timeout)

    @call
    async def group_offsets(self, group: str, *, timeout: float | None = None) -> dict[TopicPartition, int]:
        """The offsets that the group has committed."""

        async def committed(deadline: float) -> dict[TopicPartition, int]:
            return {tp: each.offset for tp, each in (await self._core.groups.offsets(group, deadline)).items()}

        return await self._ask_about(group, committed, timeout)

    @call
    async def group_lag(self, group: str, *, seconds: bool = False, timeout: float | None = None) -> list[Lag]:
        """Return the group's consumer lag per partition. With `seconds`, include how long the next record has been
        waiting.

        :raises nebula.errors.InvalidGroup: the group does not exist.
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
    ) -> GroupReset:
        """Reset a group's offsets to an offset, "earliest", "latest", a time or an age, as for `consume`.

        Returns the offsets that were set or, with `dry_run`, would be set, with the numbers of records that are skipped
        and repeated. A target beyond a partition's end selects the end.

        A reset to a later offset or time keeps the records that workers have finished, so the new offset is that of
        the next unfinished record. Any other reset repeats all records from the target on. A queue's jobs before the
        target lose their waiting retries.

        :raises nebula.errors.GroupNotEmpty: the group has members; stop them first.
        """
        return await self._ask_about(
            group,
            lambda deadline: self._core.groups.reset(group, topic, as_converted(to), deadline, partitions, dry_run),
            timeout,
        )

    @call
    async def remove_group_member(
        self, group: str, member: str, *, dry_run: bool = False, timeout: float | None = None
    ) -> MemberInfo:
        """Remove a hung or dead member, so that its partitions are reassigned immediately. A program that is still
        running rejoins.

        Returns the member that was removed or, with `dry_run`, would be.

        :param member: the member ID, or its client ID or static instance ID if that is unique.
        :raises nebula.errors.InvalidGroup: the group or the member does not exist.
        """
        return await self._ask(
            lambda deadline: self._core.groups.remove_member(group, member, deadline, dry_run), timeout
        )

    @call
    async def delete_group(self, group: str, *, timeout: float | None = None) -> None:
        """Delete a group, its offsets and its waiting retries.

        :raises nebula.errors.GroupNotEmpty: the group has members.
        """
        return await self._ask_about(group, lambda deadline: self._core.groups.delete(group, deadline), timeout)

    @call
    async def delete_group_offsets(
        self, group: str, places: Iterable[PartitionName], *, timeout: float | None = None
    ) -> None:
        """Delete the group's committed offsets for some partitions, each (topic, partition)."""
        return await self._ask_about(
            group, lambda deadline: self._core.groups.delete_offsets(group, as_converted(places), deadline), timeout
        )

    # Transactions.

    @call
    async def open_transactions(
        self, topic: str | None = None, *, timeout: float | None = None
    ) -> list[OpenTransaction]:
        """List the open transactions, oldest first: all of them, or those with records in `topic`.

        Consumers of committed records cannot read past the first record of an open transaction.
        """
        return await self._ask(lambda deadline: open_transactions(self._core.cluster, deadline, topic), timeout)

    @call
    async def abort_transaction(self, transaction: OpenTransaction, *, timeout: float | None = None) -> None:
        """Abort a transaction returned by `open_transactions`. Its producer is fenced, and must stop or start over.

        :raises InvalidArgument: the transaction is committed, or has ended since it was listed.
        """
        return await self._ask(lambda deadline: abort_transaction(self._core.cluster, transaction, deadline), timeout)

    # Users.

    @call
    async def users(self, *, timeout: float | None = None) -> list[User]:
        """List the users that can authenticate with a password."""
        return await self._ask(lambda deadline: self._core.users.all(deadline), timeout)

    @call
    async def set_password(self, user: str, password: str, *, timeout: float | None = None) -> None:
        """Create a user, or change a user's password. The broker receives only a salted form, never the password
        itself.

        :raises nebula.errors.InvalidRequest: the user name or the password is invalid.
        """
        salt = secrets.token_bytes(32)
        return await self._ask(lambda deadline: self._core.users.set_password(user, password, salt, deadline), timeout)

    @call
    async def remove_user(self, user: str, *, timeout: float | None = None) -> bool:
        """Delete all credentials of a user. Returns False if there was no such user."""
        return await self._ask(lambda deadline: self._core.users.remove(user, deadline), timeout)

    # ACLs.

    @call
    async def acls(self, wanted: AclFilter = EVERY_ACL, *, timeout: float | None = None) -> list[Acl]:
        """List all ACLs, or those that match the filter `wanted`.

        :raises nebula.errors.InvalidRequest: authorization is disabled in this cluster.
        """
        return await self._ask(lambda deadline: self._core.acls.listed(wanted, deadline), timeout)

    @call
    async def add_acls(self, acls: Iterable[Acl], *, timeout: float | None = None) -> None:
        """Add ACLs. Adding one that already exists is not an error.

        :raises nebula.errors.InvalidRequest: an ACL can never match anything. The others are still added.
        :raises nebula.errors.InvalidArgument: a field is invalid, such as an unknown operation. Nothing is added.
        """
        rules = list(acls)
        return await self._ask(lambda deadline: self._core.acls.add(rules, deadline), timeout)

    @call
    async def remove_acls(self, wanted: AclFilter, *, timeout: float | None = None) -> list[Acl]:
        """Remove the ACLs that match the filter `wanted`, and return them."""
        return await self._ask(lambda deadline: self._core.acls.remove(wanted, deadline), timeout)
