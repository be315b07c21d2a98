"""Removal of the replicas that have left this node."""

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.calls import find_departed_replicas
from nebula.broker.control.controller import Controller
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.commands import Command, FinishReassign
from nebula.cluster.state import ClusterState
from nebula.model import GroupID

MAX_GROUPS_PER_CALL = 100
"""The groups that the controller is asked about in one call."""


class ReplicaRemoval:
    """Closes and deletes replicas that no longer belong to this node, once the controller's leader confirms that.

    A starting node replays old commands. One of them may remove a replica that later came back; deleting it then would
    make a voter forget what it acknowledged. So the leader, whose state is complete, is asked.

    A node keeps a group that it leads, whatever the controller says: a node with an outdated goal may have moved the
    group back here, and this may be the only replica. As its leader, this node first moves it to where it belongs.

    Checked once a second; does nothing until `due` is set.
    """

    def __init__(self, replicas: Replicas, calls: PeerCalls) -> None:
        self._replicas = replicas
        self._calls = calls
        self.due = True
        """Whether a replica may have left: set at startup, and whenever a reassignment to other nodes ends."""
        self._is_requesting = False

    def applied(self, command: Command) -> None:
        """Schedule a check if `command` moved a replica away. New partitions are also reported as settled, and checking
        all replicas for each of thousands would be slow.
        """
        if isinstance(command, FinishReassign) and self._replicas.me.node not in command.goal:
            self.due = True

    def tick(self, controller: Controller) -> None:
        if not self.due or self._is_requesting:
            return
        me, state = self._replicas.me.node, controller.state
        gone = state.departed(me, self._replicas.held())
        groups = [group for group in gone if not self._leads(state, group)][:MAX_GROUPS_PER_CALL]
        if not groups:
            self.due = bool(gone)
        elif controller.knows_all:
            self._delete(groups, controller)
        elif controller.leader not in (None, me):
            self._is_requesting = True
            asked = self._calls.ask(controller.leader, find_departed_replicas, me, groups)
            asked.addCallbacks(self._delete, lambda _gone: None, (controller,)).addBoth(self._on_finished)

    def _on_finished(self, _outcome: object) -> None:
        self._is_requesting = False

    def _delete(self, groups: list[GroupID], controller: Controller) -> None:
        """Delete the replicas that the controller has released,
        except those that were reassigned to this node meanwhile."""
        gone = controller.state.departed(self._replicas.me.node, groups)
        self._replicas.delete(*(group for group in gone if not self._leads(controller.state, group)))

    def _leads(self, state: ClusterState, group: GroupID) -> bool:
        """Whether this node leads the group, and its partition still exists."""
        replica = self._replicas.groups.get(group)
        return replica is not None and replica.leads and group in state.topics.by_group
