"""The plan of a storm, drawn from a seed."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from importlib.util import find_spec
from random import Random

from nebula.testing.storm.consumers import CONSUMERS, MODULES
from nebula.testing.storm.faults import FAULTS, LINK_OUTAGE
from nebula.testing.storm.producers import PRODUCERS
from nebula.testing.storm.transactors import TRANSACTORS


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The settings of a storm."""

    seed: int = 1
    seconds: float = 60.0
    nodes: int = 4
    faults: tuple[str, ...] = ()
    """The kinds of faults that are played."""
    tiered: bool = False
    """Whether the cluster has a tier, which the topics use unless they are compacted."""
    store_faults: tuple[str, ...] = ()
    """The kinds of faults of the tier's object store. They are played in turn, independently of the nodes' faults."""
    breakers: int = 2
    """How many faults there may be at the same time."""
    producers: tuple[str, ...] = tuple(PRODUCERS)
    """The library of each writer."""
    consumers: tuple[str, ...] = tuple(CONSUMERS)
    """The libraries that readers use."""
    readers: int = 2
    transactors: tuple[str, ...] = tuple(TRANSACTORS)
    """The library of each program that writes in transactions."""
    workers: int = 3
    """How many programs share a queue. 0: there is none."""
    appenders: int = 0
    """How many programs compete for IDs and versions."""
    operators: int = 2
    """How many operations run at the same time."""
    pause_s: float = 4.0
    """The longest pause between two operations of one operator."""
    fault_pause_s: float = 8.0
    """The longest pause before a fault."""
    patience: int = 1
    """The factor by which the nodes' timeouts are extended.
    On a busy machine they would otherwise change leaders constantly."""
    auto_create: bool = False
    """Clients create topics by writing to them.
    So a busy topic that is deleted may come back by itself; then it is not judged."""

    @property
    def copies(self) -> tuple[int, ...]:
        """How many replicas a new topic may have."""
        return (3,) if self.partial or any(FAULTS[name].loses for name in self.faults) else (1, 3, 3)

    @property
    def partial(self) -> bool:
        """Whether some fault is a partial failure."""
        return any(FAULTS[name].symptoms is not None for name in self.faults)

    @property
    def link_outages(self) -> bool:
        """Whether the storm has link outages, and the workload that belongs to them."""
        return LINK_OUTAGE in self.faults

    @property
    def coordinator_partitions(self) -> int:
        """The partitions of each internal topic. For link outages, every node is a coordinator."""
        return self.nodes if self.link_outages else 2

    @property
    def kept_partitions(self) -> int:
        """Partitions of the topic that is never deleted. A power failure should find many logs in the journal."""
        return 50 if any(name.startswith("power-cut") for name in self.faults) else 3

    @property
    def settings(self) -> dict[str, str]:
        return {
            "AUTO_CREATE": str(self.auto_create),
            "RETENTION_CHECK": "5",
            "OFFSETS_PARTITIONS": str(self.coordinator_partitions),
            "ELECTION_TIMEOUT": str(1.0 * self.patience),
            "HEARTBEAT": str(0.1 * self.patience),
        }

    @property
    def images(self) -> bool:
        """Whether some fault needs the storm's own disk images."""
        return any(FAULTS[name].mounts for name in self.faults)

    @property
    def network(self) -> bool:
        """Whether some fault affects the links between nodes."""
        return any(FAULTS[name].network for name in self.faults)

    @property
    def makes_unfit(self) -> bool:
        """Whether a node may fail a fitness check, although it has no disk error."""
        return self.network or "slow-disk" in self.faults

    @property
    def reported(self) -> bool:
        """Whether nodes are expected to report disk errors."""
        return any(FAULTS[name].reported for name in self.faults)


def drawn(seed: int, seconds: float, allowed: Sequence[str], tiered: bool = False, nodes: int = 4) -> Plan:
    """Draw a seed's plan: a few of the allowed faults, and a few of the installed client libraries.

    Half of the storms have transactions, and half a queue. An upgrade is always played if it is allowed, and begins
    with a version that may know neither, nor the newer groups, nor IDs. A storm with link outages always has
    transactions, and shorter pauses between its faults.
    """
    rng = Random(f"{seed} plan")
    node_faults = sorted(name for name in allowed if FAULTS[name].nodes)
    kinds = rng.sample(node_faults, min(len(node_faults), rng.randint(2, 4)))
    is_current_version = "upgrade" not in allowed
    if not (is_current_version or "upgrade" in kinds):
        kinds.append("upgrade")
    producers = sorted(name for name, kind in PRODUCERS.items() if find_spec(kind.module))
    consumers = sorted(name for name, module in MODULES.items() if find_spec(module))
    transactors = sorted(name for name in TRANSACTORS if find_spec(MODULES[name]))
    plan = Plan(
        seed=seed,
        seconds=seconds,
        nodes=nodes,
        faults=tuple(kinds),
        breakers=rng.choice((1, 2, 2)),
        tiered=tiered,
        store_faults=tuple(name for name in allowed if name not in node_faults),
        producers=tuple(rng.sample(producers, min(2, len(producers)))),
        consumers=tuple(name for name in consumers if is_current_version or not name.endswith("-coordinated")),
        auto_create=rng.random() < 0.1,
        patience=rng.choice((1, 3, 3, 3)),
        transactors=tuple(transactors if rng.random() < 0.5 and is_current_version else ()),
        workers=3 if rng.random() < 0.5 and is_current_version else 0,
        appenders=4 if is_current_version else 0,
    )
    if plan.link_outages:
        return replace(plan, transactors=tuple(transactors), breakers=1, operators=1, fault_pause_s=3.0)
    return plan
