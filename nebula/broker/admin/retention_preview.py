"""Finds out what a retention check would delete of a topic now, or after a change. Nothing is changed."""

import json
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from urllib.parse import parse_qsl

from attrs import define
from twisted.internet.defer import DeferredList

from nebula.broker.admin.calls import PartitionPlan, TopicReplicas, describe_replicas, plan_retention
from nebula.broker.admin.responses.topics import RetentionStatus
from nebula.broker.calls.declaration import PeerCall
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.change_refusals import ConfigRefused, NotCaughtUp, UnknownTopic
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumed_offsets import ConsumedRounds
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    ReportRequest,
    admin_report,
)
from nebula.broker.process.clock import NodeClock
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.rounds import visit_slowly
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.upkeep.retention import CHECK_US, Arrival, ReplicaCheck, latest_arrival, policy_of
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.retention_words import describe_retention, limit_command
from nebula.cluster.tiering import local_retention
from nebula.cluster.topics import Topic, preset_configs
from nebula.errors.words import format_count, format_duration, format_size, join_names, printable
from nebula.model import GroupID, NodeName, Offset

PartitionOffsets = list[tuple[int, Offset]]
MAX_LISTED_GROUPS = 100


@define(eq=False, repr=False, slots=False)
class RetentionPreview:
    _cluster: ClusterView
    _replicas: Replicas
    _calls: PeerCalls
    _clock: NodeClock
    _groups: ConsumedRounds
    _authorizer: Authorizer

    def _policy(self, topic: Topic, configs: Mapping[str, str]) -> RetentionConfig:
        return policy_of(topic, configs, self._cluster.state, self._clock.wall_ms())

    def serve_peers(self) -> None:
        describe_replicas.serve(self._calls, self._replicas_here)
        plan_retention.serve(self._calls, self._plans_here)

    @admin_report("retention/", AdminAcl.ALTER_TOPIC_CONFIGS)
    async def with_configs(self, request: ReportRequest) -> PartitionOffsets | None:
        """The new log start of each partition; None if one is unknown. The argument is `TOPIC/NAME=VALUE&…`.

        :raises NebulaError: there is no such topic, or a config is not valid.
        """
        name, _, query = request.argument.partition("/")
        topic, configs = self._topic(name), dict(parse_qsl(query))
        try:
            self._policy(topic, configs), local_retention(configs)
        except ValueError as error:
            raise ConfigRefused(f"a config is not valid: {error}") from None
        return await self._starts(topic, configs)

    @admin_report("released/", AdminAcl.DESCRIBE_TOPIC)
    async def without_groups(self, request: ReportRequest) -> list[tuple[int, Offset, Offset]] | None:
        """For each partition, the offsets that only some groups keep from being deleted; None if one is unknown.
        The argument is the topic, a slash, and the groups as a JSON list."""
        name, _, text = request.argument.partition("/")
        topic = self._topic(name)
        try:
            groups = [str(each) for each in json.loads(text)]
        except ValueError, TypeError:
            raise ConfigRefused("the groups are not a JSON list") from None
        self._authorizer.require(request.reader, Operation.DESCRIBE, Resource.GROUP, *groups)
        if not self._policy(topic, topic.configs).asks_groups:
            return []
        before, after = [await self._starts(topic, dict(topic.configs), each) for each in ((), groups)]
        if before is None or after is None:
            return None
        return [(index, first, end) for (index, first), (_index, end) in zip(before, after, strict=True) if first < end]

    @admin_report("idle-groups/", AdminAcl.BY_CONTENT)
    async def idle_groups(self, request: ReportRequest) -> list[str]:
        """The groups that the reader may describe, and that have been idle for the argument's milliseconds."""
        if not request.argument.isdecimal() or len(request.argument) > 18:
            raise ConfigRefused("the idle time is not a number of milliseconds")
        if (names := await self._groups.idle(int(request.argument))) is None:
            raise NotCaughtUp("a coordinator of groups is unavailable, or runs an earlier release")
        return list(filter(partial(self._authorizer.may, request.reader, Operation.DESCRIBE, Resource.GROUP), names))

    async def status(self, name: str, may_see_group: Callable[[str], bool]) -> RetentionStatus:
        """Describe a topic's retention. :raises UnknownTopic: there is no such topic."""
        topic, state = self._topic(name), self._cluster.state
        replicas, rows = await self._plans(topic, dict(topic.configs))
        times_ms = [row.oldest_ms for row in rows if row.oldest_ms is not None]
        oldest_ms = min((each for each in times_ms if each >= 0), default=None)
        delaying = await self._delaying(topic, rows)
        visible = list(filter(may_see_group, delaying or ()))[:MAX_LISTED_GROUPS]
        inherited = state.topics.defaults.keys() - topic.own.keys() - preset_configs(name, topic.own).keys()
        status: RetentionStatus = {
            "rule": describe_retention(name, topic.configs, inherited),
            "text": "",
            "command": limit_command(name, topic.configs),
            "bytes": sum(each.bytes for each in replicas.values()),
            "silent_nodes": sorted(_hosts_of(topic) - replicas.keys()),
            "oldest_s": None if oldest_ms is None else max(0, self._clock.wall_ms() - oldest_ms) / 1000,
            "unknown_partitions": len(topic.partitions) - len(times_ms),
            "delayed_by": None if delaying is None else visible,
            "other_groups": len(delaying or ()) - len(visible),
        }
        status["text"] = describe_status(status)
        return status

    async def _delaying(self, topic: Topic, rows: Sequence[PartitionPlan]) -> list[str] | None:
        """The groups without which a check would delete more now; None if that is unknown."""
        policy = self._policy(topic, topic.configs)
        if not policy.asks_groups:
            return []
        plans = {row.partition: row.plan for row in rows if row.plan is not None}
        if len(plans) < len(topic.partitions):
            return None
        limits = [
            (index, live if start < live else 0, every if start < every else 0)
            for index, (start, live, every) in plans.items()
            if start < max(live, every)
        ]
        return await self._groups.delaying(topic.name, policy.idle_ms, limits) if limits else []

    def _topic(self, name: str) -> Topic:
        if (topic := self._cluster.topic(name)) is None:
            raise UnknownTopic(f"there is no topic {name!r}")
        return topic

    async def _starts(
        self, topic: Topic, configs: dict[str, str], without: Sequence[str] = ()
    ) -> PartitionOffsets | None:
        _replicas, rows = await self._plans(topic, configs, without)
        starts = [(row.partition, row.plan.start) for row in rows if row.plan is not None]
        return starts if len(starts) == len(topic.partitions) else None

    async def _plans(
        self, topic: Topic, configs: dict[str, str], without: Sequence[str] = ()
    ) -> tuple[dict[NodeName, TopicReplicas], list[PartitionPlan]]:
        """The replicas of the nodes that respond, and the plans of the partitions whose leaders do, in order."""
        replicas = await self._ask_hosts(topic, describe_replicas, topic.name, configs)
        arrivals = [each for found in replicas.values() for each in found.arrivals]
        plans = await self._ask_hosts(topic, plan_retention, topic.name, configs, arrivals, list(without))
        by_partition = {row.partition: row for rows in plans.values() for row in rows}
        return replicas, [by_partition[index] for index in range(len(topic.partitions)) if index in by_partition]

    async def _ask_hosts[T](self, topic: Topic, call: PeerCall[..., T], *arguments: object) -> dict[NodeName, T]:
        hosts = sorted(_hosts_of(topic))
        nodes = [node for node in hosts if self._cluster.is_there(node) and self._calls.is_served_by(node, call)]
        responses = await DeferredList([self._calls.ask(node, call, *arguments) for node in nodes], consumeErrors=True)
        return {node: response for node, (succeeded, response) in zip(nodes, responses, strict=True) if succeeded}

    async def _replicas_here(self, name: str, configs: dict[str, str]) -> TopicReplicas:
        arrivals, nbytes = list[Arrival](), 0
        async for check in self._checks(name, configs):
            arrivals += check.arrivals()
            nbytes += check.replica.log.size_bytes
        return TopicReplicas(arrivals, nbytes)

    async def _plans_here(
        self, name: str, configs: dict[str, str], arrivals: list[Arrival], without: list[str]
    ) -> list[PartitionPlan]:
        if (topic := self._cluster.topic(name)) is None:
            return []
        policy, by_log, plans = self._policy(topic, configs), dict[GroupID, list[Arrival]](), []
        groups = await self._groups.ask([(policy.idle_ms, [name])] if policy.asks_groups else [], without)
        for each in arrivals:
            by_log.setdefault(each.group, []).append(each)
        async for check in self._checks(name, configs):
            if check.replica.serving:
                is_known = not policy.asks_groups or groups.needs(policy.idle_ms, check.tp).known
                arrived = partial(latest_arrival, by_log.get(check.replica.group, ()))
                plan = check.plan(groups, arrived) if is_known else None
                plans.append(PartitionPlan(check.tp.partition, plan, check.oldest_ms()))
        return plans

    async def _checks(self, name: str, configs: dict[str, str]) -> AsyncIterator[ReplicaCheck]:
        """The check of each local replica of a topic, as it would be after a roll that is due, or that groups allow."""
        if (topic := self._cluster.topic(name)) is None:
            return
        policy, local = self._policy(topic, configs), local_retention(configs)
        replicas = filter(None, (self._replicas.groups.get(each.group) for each in topic.partitions))
        async for replica in visit_slowly(list(replicas), self._clock, CHECK_US):
            if (tp := replica.tp) is not None and self._replicas.has(replica):
                check = ReplicaCheck(replica, tp, topic, policy, self._clock)
                if check.should_roll(local or policy, None):
                    check.assume_roll()
                yield check


def _hosts_of(topic: Topic) -> set[NodeName]:
    return {node for each in topic.partitions for node in each.hosts}


def describe_status(status: RetentionStatus) -> str:
    """The rule and the figures of a topic's retention in words. What is unknown is named as such."""
    sentences, silent, unknown = [status["rule"]], status["silent_nodes"], status["unknown_partitions"]
    if status["oldest_s"] is not None:
        sentences.append(f"The oldest is {'at least ' * bool(unknown)}{format_duration(status['oldest_s'])} old.")
    elif not unknown:
        sentences.append("It has no records.")
    if unknown:
        sentences.append(f"The records of {format_count(unknown, 'partition')} are unknown.")
    without = f", without those on {join_names(silent)}, whose size is unknown" if silent else ""
    sentences.append(f"Its replicas take {format_size(status['bytes'])}{without}.")
    names = [printable(each) for each in status["delayed_by"] or ()]
    names += [format_count(status["other_groups"], "other group")] if status["other_groups"] else []
    if status["delayed_by"] is None:
        sentences.append("It is unknown whether a group delays a deletion.")
    elif names:
        sentences.append(f"These groups delay a deletion: {', '.join(names)}.")
    return " ".join(sentences)
