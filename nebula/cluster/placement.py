"""Replica placement. It is deterministic, and balances leaders first and then replicas.
The replicas of one partition go to different machines and racks as far as possible.

Racks are given by node. A machine that names none is a rack of its own. Nodes' names say which of them are worker nodes
of one machine (`nebula.supervisor.names`); where nodes are given by number, `machines` maps them to machines.

The type `P` is a partition, as its topic and its number. `N` is a node, by its number or by its name.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from typing import Any

from nebula.model import NodeName
from nebula.supervisor.names import machine_of

NO_RACKS: Mapping[Any, str] = {}
NO_MACHINES: Mapping[Any, str] = {}
DEFAULT_REPLICAS = 3
"""The lowest replication factor that tolerates the failure of a node."""


def _domains(racks: Mapping[Any, str], machines: Mapping[Any, str]) -> Callable[[Any], tuple[object, object]]:
    """Return a function that gives a node's machine and rack."""

    def domains(node: int | str) -> tuple[object, object]:
        machine = (machines.get(node) or (machine_of(node) if isinstance(node, str) else node),)
        return machine, racks.get(node) or machine

    return domains


def _sharing(racks: Mapping[Any, str], machines: Mapping[Any, str]) -> Callable[[Any, Iterable[Any]], list[bool]]:
    """Return a function that tells whether a node shares its machine, and whether it shares its rack,
    with any of some others."""
    domains_of = cache(_domains(racks, machines))

    def shared(node: int | str, others: Iterable[int | str]) -> list[bool]:
        taken = {domain for each in others for domain in enumerate(domains_of(each))}
        return [domain in taken for domain in enumerate(domains_of(node))]

    return shared


def choose[N: (int, str)](
    nodes: Iterable[N],
    count: int,
    racks: Mapping[N, str],
    chosen: Sequence[N] = (),
    machines: Mapping[N, str] = NO_MACHINES,
) -> list[N]:
    """Choose `count` nodes. Each is from the machine with the fewest chosen nodes, and among such machines from the
    rack with the fewest. The order of `nodes` breaks ties."""
    candidates: list[N] = list(nodes)
    found: list[N] = []
    domains_of = _domains(racks, machines)
    counts = Counter(domain for each in chosen for domain in enumerate(domains_of(each)))
    for _ in range(min(count, len(candidates))):
        best = min(candidates, key=lambda each: [counts[domain] for domain in enumerate(domains_of(each))])
        candidates.remove(best)
        found.append(best)
        counts.update(enumerate(domains_of(best)))
    return found


def controller_voters(nodes: Sequence[NodeName], racks: Mapping[NodeName, str]) -> list[NodeName]:
    """Choose the controller's voters: an odd number of nodes, at most five.

    With three or more machines, each has at most one voter. With fewer, losing a machine can always cost the majority,
    but three voters at least survive the loss of a worker node.
    """
    machines = len({machine_of(node) for node in nodes})
    count = machines if machines > 2 else len(nodes)
    odd = min(5, count - (1 - count % 2)) if count else 0
    return sorted(choose(nodes, odd, racks), key=nodes.index)


def place(
    nodes: Sequence[NodeName],
    partitions: int,
    rf: int,
    load: Mapping[NodeName, int],
    racks: Mapping[NodeName, str] = NO_RACKS,
) -> tuple[tuple[NodeName, ...], ...]:
    """The replicas of each partition, preferred leader first.

    `load` says how many partitions each node leads already. A partition's leader is the node that leads the fewest so
    far, and its followers are the nodes with the fewest replicas of this topic. Ties are decided by the order of
    `nodes`, rotated by one for each round of partitions. So the followers of one leader are not always the same nodes,
    which would otherwise take over all its work if it died.

    :raises ValueError: `rf` is not between 1 and the number of nodes.
    """
    if not 1 <= rf <= len(nodes):
        raise ValueError(f"replication factor {rf} is invalid for {len(nodes)} nodes")
    leader_counts = {name: load.get(name, 0) for name in nodes}
    replica_counts = dict.fromkeys(nodes, 0)
    placed = []

    @cache
    def ring(leader: NodeName, rotation: int) -> list[NodeName]:
        start = (nodes.index(leader) + 1 + rotation) % len(nodes)
        return [name for name in (*nodes[start:], *nodes[:start]) if name != leader]

    chosen = cache(lambda leader, *others: (leader, *choose(others, rf - 1, racks, (leader,))))
    for index in range(partitions):
        leader = nodes[min(zip(leader_counts.values(), replica_counts.values(), range(len(nodes)), strict=True))[2]]
        replicas = chosen(
            leader, *sorted(ring(leader, index // len(nodes) % len(nodes)), key=replica_counts.__getitem__)
        )
        leader_counts[leader] += 1
        for name in replicas:
            replica_counts[name] += 1
        placed.append(replicas)
    return tuple(placed)


def plan_drain[P: tuple[str, int], N: (int, str)](
    known: Mapping[P, Sequence[N]],
    node: N,
    others: Iterable[N],
    fewer: bool = False,
    racks: Mapping[N, str] = NO_RACKS,
    machines: Mapping[N, str] = NO_MACHINES,
) -> tuple[dict[P, list[N]], list[P]]:
    """Plan to move each replica of `node` to the node with the fewest replicas.
    Return the new replicas by partition, and the partitions for which no other node is left.

    :param fewer: let such a partition continue with its other replicas, if it has any.
    """
    load = Counter(dict.fromkeys(others, 0))
    load.update(each for nodes in known.values() for each in nodes if each in load)
    moves: dict[P, list[N]] = {}
    stuck = []
    for tp, nodes in sorted(known.items()):
        if node not in nodes:
            continue
        free = [each for each in load if each not in nodes]
        if free:
            free.sort(key=lambda each: (load[each], each))
            (successor,) = choose(free, 1, racks, [each for each in nodes if each != node], machines)
            load[successor] += 1
            moves[tp] = [successor if each == node else each for each in nodes]
        elif fewer and len(nodes) > 1:
            moves[tp] = [each for each in nodes if each != node]
        else:
            stuck.append(tp)
    return moves, stuck


def plan_replication[P: tuple[str, int], N: (int, str)](
    known: Mapping[P, Sequence[N]],
    nodes: Sequence[N],
    factor: int,
    racks: Mapping[N, str] = NO_RACKS,
    machines: Mapping[N, str] = NO_MACHINES,
) -> dict[P, list[N]]:
    """The new nodes of each partition that has fewer than `factor` replicas, as far as `nodes` has any to add.

    The present replicas and the preferred leader stay. Other machines and racks are chosen first, and then the nodes
    with the fewest replicas.
    """
    load = Counter(each for held in known.values() for each in held)
    moves: dict[P, list[N]] = {}
    for partition in sorted(each for each in known if len(known[each]) < factor):
        present = known[partition]
        free = sorted((each for each in nodes if each not in present), key=load.__getitem__)
        added = choose(free, factor - len(present), racks, present, machines)
        if added:
            load.update(added)
            moves[partition] = list(present) + added
    return moves


def spread_over_racks[P: tuple[str, int], N: (int, str)](
    known: Mapping[P, Sequence[N]], nodes: Sequence[N], racks: Mapping[N, str], machines: Mapping[N, str] = NO_MACHINES
) -> dict[P, list[N]]:
    """The new nodes of each partition that has two replicas on one machine or in one rack though `nodes` has one
    elsewhere. Leaders stay."""
    load = Counter(dict.fromkeys(nodes, 0))
    load.update(each for held in known.values() for each in held if each in load)
    shared = _sharing(racks, machines)
    moves: dict[P, list[N]] = {}
    for partition, held in sorted(known.items()):
        goal = list(held)
        for at, old in enumerate(goal):
            now, others = shared(old, goal[:at]), goal[:at] + goal[at + 1 :]
            free = [each for each in nodes if each not in goal and shared(each, others) < now] if any(now) else []
            if free:
                goal[at] = min(free, key=lambda each: (shared(each, others), load[each], each))
                load[goal[at]] += 1
                load[old] -= 1
        if goal != list(held):
            moves[partition] = goal
    return moves


def plan_balance[P: tuple[str, int], N: (int, str)](
    known: Mapping[P, Sequence[N]],
    nodes: Sequence[N],
    racks: Mapping[N, str] = NO_RACKS,
    machines: Mapping[N, str] = NO_MACHINES,
) -> dict[P, list[N]]:
    """Plan the reassignments that give `nodes` equal numbers of replicas and of preferred leaders,
    of each topic and in total.

    Racks and machines come first: partitions are spread over them, and no later step undoes that. Replication factors
    stay, and so do replicas on other nodes than `nodes`. The result has the new replicas, preferred leader first, of
    each partition that changes.
    """
    spread = spread_over_racks(known, nodes, racks, machines)
    goals = {partition: list(spread.get(partition, held)) for partition, held in sorted(known.items())}
    shared = _sharing(racks, machines)

    @cache
    def targets(held: tuple[N, ...], at: int) -> list[N]:
        others = held[:at] + held[at + 1 :]
        now = shared(held[at], others)
        return [each for each in nodes if each not in held and shared(each, others) <= now]

    _even_out(goals, nodes, None, targets)
    _even_out(goals, nodes, 1, lambda held, _at: [each for each in held[1:] if each in nodes])
    return {partition: goal for partition, goal in goals.items() if goal != list(known[partition])}


def _even_out[P: tuple[str, int], N: (int, str)](
    goals: Mapping[P, list[N]], nodes: Sequence[N], slots: int | None, targets: Callable[[tuple[N, ...], int], list[N]]
) -> None:
    """Even out how often each node stands in the first `slots` places (None:
    all) of the replica lists, which are changed in place.

    `targets` names the nodes that may take one place of a list. A node that is already in the list swaps places. Every
    step makes a topic more even, or keeps the topic as even and makes the totals more even, so the search ends.
    """
    of_topic: defaultdict[str, Counter[N]] = defaultdict(Counter)
    total: Counter[N] = Counter()
    for (topic, _index), held in goals.items():
        of_topic[topic].update(held[:slots])
        total.update(held[:slots])

    def improve(held: list[N], counts: Counter[N], above: int) -> bool:
        for old in sorted(held[:slots], key=lambda each: (-counts[each], -total[each])):
            at = held.index(old)
            choices = targets(tuple(held), at) if old in nodes and counts[old] > above else []
            new = min(choices, key=lambda each: (counts[each], total[each]), default=None)
            if new is not None and (counts[old] - counts[new], total[old] - total[new]) > (1, 1):
                if new in held:
                    held[held.index(new)] = old
                held[at] = new
                for counter in (counts, total):
                    counter[old] -= 1
                    counter[new] += 1
                return True
        return False

    # Nodes above their share give first. Otherwise one could give a replica away, only to be sent another.
    shares = {topic: -(-counts.total() // len(nodes)) for topic, counts in of_topic.items()}
    for limits in (shares, dict.fromkeys(shares, 0)):
        while sum(improve(held, of_topic[topic], limits[topic]) for (topic, _index), held in goals.items()):
            pass
