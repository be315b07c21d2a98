"""Gives the internal topics three replicas once the cluster has three machines.

A cluster that began with one node has created them with one replica. Users know their own topics, and choose how to
replicate them. They do not know these, although the loss of one takes the offsets of every group with it.
"""

from collections.abc import Collection
from itertools import islice
from typing import Any

from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.lifecycle.service import NodeService
from nebula.cluster.commands import Reassign
from nebula.cluster.placement import DEFAULT_REPLICAS, plan_replication
from nebula.cluster.state import ClusterState
from nebula.model import NodeName
from nebula.schemas.store import SCHEMAS_TOPIC
from nebula.supervisor.names import machine_of

TICKS_PER_CHECK = 3
"""A check visits every topic, so it is not made at every tick."""
MAX_REASSIGNMENTS_PER_CHECK = 200
"""Each is a command in the controller's log. The others follow at the next checks."""


def missing_replicas(state: ClusterState, usable: Collection[NodeName]) -> list[Reassign]:
    """The reassignments that add the missing replicas of internal partitions, on the `usable` nodes.

    Two replicas tolerate no failure and need both nodes, so nothing is added below three machines. A partition is left
    alone while it moves, or has a replica on a node that is not usable: an operator is then at work on it.
    """
    if len({*map(machine_of, usable)}) < DEFAULT_REPLICAS:
        return []
    known = {
        (topic.name, index): info.replicas
        for topic in state.topics.topics.values()
        if topic.is_internal or topic.name == SCHEMAS_TOPIC
        for index, info in enumerate(topic.partitions)
        if info.settled and all(name in usable for name in info.replicas)
    }
    moves = plan_replication(known, list(usable), DEFAULT_REPLICAS, state.racks)
    return [Reassign(*partition, tuple(goal)) for partition, goal in islice(moves.items(), MAX_REASSIGNMENTS_PER_CHECK)]


class InternalReplication(NodeService):
    """Starts those reassignments while this node leads the controller."""

    log = Logger()

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._ticks = 0
        self._submitted: Deferred[Any] | None = None

    def tick(self) -> None:
        view = self._view
        self._ticks += 1
        if self._ticks % TICKS_PER_CHECK or (self._submitted is not None and not self._submitted.called):
            return
        if not view.caught_up or view.controller is None or not view.controller.replica.serving:
            return
        unwritable = view.unwritable_disks()
        usable = [name for name in view.state.active_nodes if view.is_there(name) and name not in unwritable]
        if commands := missing_replicas(view.state, usable):
            self.log.info(
                "raising the replication factor of internal topics to {factor}: {topics}",
                factor=DEFAULT_REPLICAS,
                topics=", ".join(dict.fromkeys(command.topic for command in commands)),
            )
            # The next check repeats what has failed.
            self._submitted = DeferredList([view.submit(command) for command in commands], consumeErrors=True)
