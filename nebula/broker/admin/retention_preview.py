"""Finds out what a retention check would delete of a topic if it had other configs. Nothing is changed."""

from collections.abc import AsyncIterator, Awaitable, Callable
from urllib.parse import parse_qsl

from attrs import define
from twisted.internet.defer import DeferredList

from nebula.broker.admin.calls import PartitionOffsets, find_arrivals, find_starts
from nebula.broker.calls.declaration import PeerCall
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.change_refusals import ConfigRefused, UnknownTopic
from nebula.broker.control.view import ClusterView
from nebula.broker.lifecycle.operations import ReportRequest
from nebula.broker.process.clock import NodeClock
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.rounds import visit_slowly
from nebula.broker.upkeep.retention import CHECK_US, GroupNeeds, GroupNeedsQuery, ReplicaCheck, policy_of
from nebula.cluster.tiering import local_retention
from nebula.cluster.topics import Topic
from nebula.model import TopicPartition


@define(eq=False, repr=False, slots=False)
class RetentionPreview:
    _cluster: ClusterView
    _replicas: Replicas
    _calls: PeerCalls
    _clock: NodeClock
    _consumed: Callable[[GroupNeedsQuery], Awaitable[GroupNeeds]]
    """Asks the groups' coordinators for their offsets."""

    def serve_peers(self) -> None:
        find_arrivals.serve(self._calls, self._arrivals)
        find_starts.serve(self._calls, self._starts)

    async def report(self, request: ReportRequest) -> PartitionOffsets | None:
        """The new log start of each partition; None if one is unknown. The argument is `TOPIC/NAME=VALUE&…`.

        :raises NebulaError: there is no such topic, or a config is not valid.
        """
        name, _, query = request.argument.partition("/")
        if (topic := self._cluster.topic(name)) is None:
            raise UnknownTopic(f"there is no topic {name!r}")
        configs = dict(parse_qsl(query))
        try:
            policy_of(topic, configs), local_retention(configs)
        except ValueError as error:
            raise ConfigRefused(f"a config is not valid: {error}") from None
        arrivals = await self._ask_all(find_arrivals, name, configs)
        starts = await self._ask_all(find_starts, name, configs, arrivals)
        return starts if len(starts) == len(topic.partitions) else None

    async def _ask_all(self, call: PeerCall[..., PartitionOffsets], *arguments: object) -> PartitionOffsets:
        """The largest offset that any responding node has for each partition."""
        nodes = filter(self._cluster.is_there, self._cluster.state.nodes)
        responses = await DeferredList([self._calls.ask(node, call, *arguments) for node in nodes], consumeErrors=True)
        return list(dict(sorted(row for succeeded, rows in responses if succeeded for row in rows)).items())

    async def _arrivals(self, name: str, configs: dict[str, str]) -> PartitionOffsets:
        return [(index, check.arrived()) async for index, check in self._checks(name, configs)]

    async def _starts(self, name: str, configs: dict[str, str], arrivals: PartitionOffsets) -> PartitionOffsets:
        if (topic := self._cluster.topic(name)) is None:
            return []
        idle_ms, arrived = policy_of(topic, configs).idle_ms, dict(arrivals)
        groups, starts = await self._consumed([(idle_ms, [name])]), PartitionOffsets()
        async for index, check in self._checks(name, configs):
            is_known = check.replica.serving and groups.needs(idle_ms, TopicPartition(name, index)).known
            if is_known and (plan := check.plan(groups, arrived.get(index, 0))) is not None:
                starts.append((index, plan.start))
        return starts

    async def _checks(self, name: str, configs: dict[str, str]) -> AsyncIterator[tuple[int, ReplicaCheck]]:
        """The check of each local replica of a topic, as it would be after a roll that is due."""
        if (topic := self._cluster.topic(name)) is None:
            return
        policy, local = policy_of(topic, configs), local_retention(configs)
        async for replica in visit_slowly(self._local_replicas(topic), self._clock, CHECK_US):
            if (tp := replica.tp) is not None and self._replicas.has(replica):
                check = ReplicaCheck(replica, tp, topic, policy, self._clock)
                if check.is_roll_due(local or policy):
                    check.assume_roll()
                yield tp.partition, check

    def _local_replicas(self, topic: Topic) -> list[Replica]:
        return [replica for each in topic.partitions if (replica := self._replicas.groups.get(each.group)) is not None]
