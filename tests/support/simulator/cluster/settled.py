"""When a simulated cluster is at rest, and what must hold of its replicas then."""

from typing import TYPE_CHECKING

from nebula.broker.node import NebulaNode
from nebula.broker.replicas.replica import Replica
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.state import ClusterState
from nebula.model import GroupID, TopicPartition, Voter
from nebula.storage.layout import NodeLayout
from tests.support.simulator.cluster.member import DATA, Member
from tests.support.simulator.invariants import batches_from
from tests.support.simulator.partition.groups import disagreement

if TYPE_CHECKING:
    from tests.support.simulator.cluster.cluster import SimulatedCluster


def unsettled(cluster: SimulatedCluster) -> str:
    """What keeps the cluster from being whole; empty if all nodes have all that they shall have,
    on their present disks."""
    wanted = [member for member in cluster.members.values() if member.wanted]
    nodes = [member.node for member in wanted if member.node is not None and member.runs]
    if len(nodes) < len(wanted):
        return "not all nodes run"
    if not all(node.view.caught_up for node in nodes):
        return "not all nodes are ready"
    state = nodes[0].view.state
    if len({node.view.state.encode() for node in nodes}) > 1:
        return "the nodes have different states"
    if {name: info.incarnation for name, info in state.nodes.items()} != {
        node.identity.node: node.identity.incarnation for node in nodes
    }:
        return "not all disks are registered"
    moving = [topic.name for topic in state.topics.topics.values() if not all(p.settled for p in topic.partitions)]
    if moving:
        return f"{moving} are not where they are wanted"
    return _without_replicas(nodes, state) or _left_over(nodes, state)


def _without_replicas(nodes: list[NebulaNode], state: ClusterState) -> str:
    for group, goal in nodes[0].membership.assignment.goals(state).items():
        replicas = [node.replicas.groups.get(group) for node in nodes if node.identity.me in goal]
        ends = {(r.raft.commit, r.log.end(), frozenset(r.raft.voters)) for r in replicas if r is not None}
        if None in replicas or len(ends) > 1 or next(iter(ends))[2] != set(goal):
            return f"group {group}: {ends}, wanted {goal}"
        if not any(replica is not None and replica.leads for replica in replicas):
            return f"group {group} has no leader"
    return ""


def _left_over(nodes: list[NebulaNode], state: ClusterState) -> str:
    for node in nodes:
        found = {each.group for each in NodeLayout(DATA).replicas(node.disk)} | node.replicas.groups.keys()
        left = state.departed(node.identity.node, sorted(found))
        if left:
            return f"{node.identity.node} still holds {left}, which are deleted or moved away"
    return ""


def longer_corrupt_of_two(cluster: SimulatedCluster) -> Member | None:
    """A node whose corrupt replica had more than the only other one, so that neither can be elected."""
    nodes = {name: member.node for name, member in cluster.members.items() if member.node is not None}
    for name, node in nodes.items():
        for group, replica in node.replicas.groups.items():
            had, others = replica.log.quarantine, [each.node for each in replica.members.voters if each.node != name]
            if had is not None and replica.log.end() < had and len(others) == 1 and others[0] in nodes:
                other = nodes[others[0]].replicas.groups.get(group)
                if other and not other.leads and other.log.quarantine is None and other.log.end() < had:
                    return cluster.members[name]
    return None


def new_survivors_of_two(cluster: SimulatedCluster) -> dict[TopicPartition, list[int]]:
    """The node of each replica that an unfinished move has added, and whose only partner has lost its disk."""
    found = {}
    for node in filter(None, (member.node for member in cluster.members.values())):
        me, state = node.replicas.me, node.view.controller.state
        for tp, replica in node.replicas.by_name.items():
            others = [each for each in replica.members.voters if each != me]
            if len(others) == 1 and me in replica.members.voters and (topic := node.view.topic(tp.topic)):
                info, known = topic.partitions[tp.partition], state.nodes.get(others[0].node)
                is_lost = known is not None and known.incarnation != others[0].incarnation
                if is_lost and me.node in info.target and me.node not in info.replicas:
                    found[tp] = [state.nodes[me.node].node_id]
    return found


def outdated_hellos(cluster: SimulatedCluster) -> str:
    """The fields of a node's hello that a connected peer has another value of (call rule 3)."""
    nodes = {name: member.node for name, member in cluster.members.items() if member.node is not None}
    current = {name: node.peers.hello() for name, node in nodes.items()}
    return ", ".join(
        f"{name} has an outdated {field!r} of {peer}"
        for name, node in nodes.items()
        for peer, known in node.peers.hellos().items()
        for field, value in current.get(peer, {}).items()
        if field != "said" and known[field] != value
    )


def awake(cluster: SimulatedCluster) -> str:
    """Return the partitions that are still ticked. In a cluster that is whole, all become steady."""
    nodes = [member.node for member in cluster.members.values() if member.node is not None]
    return ", ".join(
        f"{replica.name} is awake on {node.identity.node}"
        for node in nodes
        for replica in node.replicas.active.values()
        if replica.tp is not None
    )


def weakened(cluster: SimulatedCluster) -> bool:
    """Would the loss of one more disk be too much? Not if every replica votes, with its present disk,
    and has that on disk."""
    members = [member for member in cluster.members.values() if member.wanted]
    nodes = [member.node for member in members if member.node is not None and member.runs]
    if len(nodes) < len(members):
        return True
    disks = {node.identity.node: node.identity.incarnation for node in nodes}
    for node in nodes:
        state = node.view.state
        if {name: info.incarnation for name, info in state.nodes.items()} != disks:
            return True
        for group, goal in node.membership.assignment.goals(state).items():
            if node.identity.me in goal and not _votes(node.replicas.groups.get(group), goal):
                return True
    return False


def _votes(replica: Replica | None, goal: tuple[Voter, ...]) -> bool:
    raft = replica and replica.raft
    if raft is None or raft.quarantine is not None:
        return False
    return set(raft.voters) == set(goal) and raft.members.since <= raft.persisted_end


def differing(cluster: SimulatedCluster) -> str:
    """What is not the same in all replicas of a partition, if anything.

    They are equal from where all of them begin. Replicas of a compacted topic are not, because each compacts its own.
    """
    kept = {topic.name for topic in cluster.topics.live() if not topic.recorded.compacted}
    groups: dict[GroupID, dict[str, Replica]] = {}
    nodes = {name: member.node for name, member in cluster.members.items() if member.node is not None}
    for name, node in nodes.items():
        for group, replica in node.replicas.groups.items():
            groups.setdefault(group, {})[name] = replica
    for group, replicas in groups.items():
        (first, *_) = replicas.values()
        topic = first.tp.topic if first.tp is not None else ""
        start = max(replica.local_start for replica in replicas.values())
        if topic in kept and len({batches_from(replica.log, start) for replica in replicas.values()}) > 1:
            return f"{first.name}: replicas differ at the end"
        if topic == OFFSETS:
            shards = [shard for node in nodes.values() for shard in node.coordinators.shards()]
            wrong = disagreement(replicas, [shard for shard in shards if shard.replica.group == group])
            if wrong:
                return f"{first.name}: {wrong}"
    return ""
