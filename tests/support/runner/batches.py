"""Batches: the tests that run in one process, and their costs as recorded in `tests/costs.tsv`.

A batch has one tier. In the quick tier it is a folder. In the others it is a module, whose tests can share a cluster.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from tests.support import ROOT
from tests.support.tiers import TIERS, DeclaredModule, declared_modules

COSTS = ROOT / "tests" / "costs.tsv"
BatchKey = tuple[str, str]
"""A tier, and the name of a module or package."""


class Cost(NamedTuple):
    """The seconds that a batch took."""

    wall_s: float
    cpu_s: float
    """Includes the processes that it started."""
    waiting_s: float
    """The time for which its main thread was blocked. Waiting for a free core does not count."""

    @property
    def is_simulation(self) -> bool:
        """Whether it only computes. Any other batch waits for processes or timers, and so has deadlines."""
        return self.waiting_s < 0.1 * self.cpu_s

    @property
    def cores(self) -> float:
        return self.cpu_s / max(self.wall_s, 0.1)


UNMEASURED = Cost(wall_s=30.0, cpu_s=20.0, waiting_s=30.0)


@dataclass(frozen=True)
class Batch:
    tier: str
    name: str
    modules: tuple[DeclaredModule, ...]
    cost: Cost

    @property
    def key(self) -> BatchKey:
        return self.tier, self.name

    @property
    def needs(self) -> set[str]:
        """The quick tier may use no outside program, whatever the other tests of its modules need."""
        return set() if self.tier == "quick" else {need for module in self.modules for need in module.needs}


def batches_of(modules: Iterable[DeclaredModule], tiers: Collection[str] = TIERS) -> list[Batch]:
    """The batches that hold the modules' tests of these tiers."""
    costs, grouped = read_costs(), dict[BatchKey, list[DeclaredModule]]()
    for module in modules:
        for tier in sorted(module.tiers.intersection(tiers)):
            name = module.name.rpartition(".")[0] if tier == "quick" else module.name
            grouped.setdefault((tier, name), []).append(module)
    return [Batch(*key, tuple(members), costs.get(key, UNMEASURED)) for key, members in grouped.items()]


def read_costs() -> dict[BatchKey, Cost]:
    rows = (line.split("\t") for line in COSTS.read_text().splitlines()[1:])
    return {(tier, name): Cost(*map(float, seconds)) for tier, name, *seconds in rows}


def record_costs(measured: Mapping[Batch, Cost]) -> None:
    """Update the rows of the batches that ran whole, and remove the rows of those that do not exist."""
    costs, rows = read_costs(), [("tier", "name", *Cost._fields)]
    for batch in sorted(batches_of(declared_modules()), key=lambda built: (TIERS.index(built.tier), built.name)):
        if cost := measured.get(batch) or costs.get(batch.key):
            cost = cost._replace(wall_s=min(cost.wall_s, cost.cpu_s + cost.waiting_s))  # more is due to other load
            rows.append((*batch.key, *(f"{seconds:.1f}" for seconds in cost)))
    COSTS.write_text("".join("\t".join(row) + "\n" for row in rows))
