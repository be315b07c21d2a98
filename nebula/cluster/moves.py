"""Reassignment of replicas: how a partition's row changes when a reassignment begins, is cancelled, or ends.

The row only names the target. The group's leader changes its members one at a time
(`broker/control/replica_mover.py`), and reports the end with FinishReassign. Until then `hosts` names every node
that may have files.
"""

from dataclasses import replace

from nebula.cluster.topics import PartitionPlacement
from nebula.model import NodeName


def asked(info: PartitionPlacement, replicas: tuple[NodeName, ...]) -> PartitionPlacement:
    """Start reassigning the partition to `replicas`.
    Reordering the same nodes takes effect at once, and changes only the preferred leader."""
    if set(replicas) == set(info.replicas) and info.settled:
        return replace(info, replicas=replicas)
    left = [name for name in (*info.target, *info.leaving) if name not in info.replicas and name not in replicas]
    return replace(info, target=replicas, leaving=tuple(dict.fromkeys(left)))


def given_up(info: PartitionPlacement) -> PartitionPlacement:
    """Cancel a reassignment: return to the previous replicas, and mark the added nodes as leaving."""
    new = [name for name in (*info.target, *info.leaving) if name not in info.replicas]
    return replace(info, target=(), leaving=tuple(dict.fromkeys(new)))


def reached(info: PartitionPlacement, goal: tuple[NodeName, ...]) -> PartitionPlacement | None:
    """Finish the reassignment to `goal`. Return None if the partition has another goal by now.

    The founders are forgotten here.
    A node that makes a replica from now on may have had one before, and must not begin as a founding voter again.
    """
    if info.settled or set(goal) != set(info.goal):
        return None
    return replace(info, replicas=info.goal, target=(), leaving=(), founders=())


def adding(info: PartitionPlacement) -> tuple[NodeName, ...]:
    """The replicas that a reassignment in progress is adding."""
    return tuple(name for name in info.target if name not in info.replicas)


def removing(info: PartitionPlacement) -> tuple[NodeName, ...]:
    """The replicas that a reassignment in progress is removing."""
    return tuple(name for name in info.replicas if name not in info.target) if info.target else ()
