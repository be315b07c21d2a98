"""Detects that the controller has lost its quorum permanently."""

from nebula.broker.control.view import ClusterView
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica_manager import Replicas


def is_quorum_lost(cluster: ClusterView, replicas: Replicas) -> bool:
    """Whether so many of the controller's voters have new disks that it can never elect a leader again."""
    controller = replicas.groups.get(CONTROLLER)
    if controller is None or cluster.live_leader(CONTROLLER)[0] is not None:
        return False
    up, voters = cluster.up(), controller.members.voters
    new_disks = [voter for voter in voters if voter.node in up and up[voter.node] != voter.incarnation]
    return bool(new_disks) and 2 * len(new_disks) >= len(voters)
