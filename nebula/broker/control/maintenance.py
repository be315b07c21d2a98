"""Maintenance: the operator's orders that drain a node, put it back,
and recreate a partition whose replicas are all lost."""

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.calls import is_replica_blank
from nebula.broker.control.change_refusals import ClusterChangeRefused, UnknownTopic, result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.lifecycle.operations import AdminAcl, admin_order
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.commands import RecreatePartition, SetDrained
from nebula.model import START, GroupID, NodeName

TERM_MARGIN = 1000
"""How far a recreated partition's terms begin above the last one known.
Nodes that have restarted since do not know the last one."""


class Maintenance(NodeService):
    def __init__(self, view: ClusterView, replicas: Replicas, calls: PeerCalls) -> None:
        self._view = view
        self._replicas = replicas
        self._calls = calls

    def serve_peers(self) -> None:
        is_replica_blank.serve(self._calls, self.is_blank)

    def is_blank(self, group: GroupID) -> bool:
        """Whether this node's replica is open and has never been a member of its group, as on a new disk."""
        replica = self._replicas.groups.get(group)
        if replica is None or replica.log.quarantine is not None:
            return False
        return not replica.members.voters and replica.end == START

    @admin_order("drain", AdminAcl.ALTER_CLUSTER, "Drain node")
    async def _drain(self, node: NodeName) -> None:
        result_or_raise(await self._view.submit(SetDrained(node, True)))

    @admin_order("undrain", AdminAcl.ALTER_CLUSTER, "Undrain node")
    async def _undrain(self, node: NodeName) -> None:
        result_or_raise(await self._view.submit(SetDrained(node, False)))

    @admin_order("recreate", AdminAcl.ALTER_CLUSTER, "Recreate partition")
    async def _recreate(self, partition: str) -> None:
        name, _, number = partition.rpartition("-")
        topic = self._view.topic(name)
        if topic is None or not number.isdecimal() or int(number) >= len(topic.partitions):
            raise UnknownTopic(f"There is no partition {partition}.")
        info = topic.partitions[int(number)]
        for host in info.hosts:
            if not await self._is_blank_at(host, info.group):
                raise ClusterChangeRefused(
                    f"{host} may still have records of {partition}. "
                    "Only a partition that has lost all its replicas can be recreated."
                )
        term = max(info.term, self._view.leader(info.group)[1]) + TERM_MARGIN
        result_or_raise(await self._view.submit(RecreatePartition(info.group, info.hosts, term)))

    async def _is_blank_at(self, host: NodeName, group: GroupID) -> bool:
        is_there = host == self._view.me.node or self._view.is_there(host)
        return is_there and await self._calls.ask(host, is_replica_blank, group) is True
