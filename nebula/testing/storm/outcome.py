"""The result of a storm."""

from collections import Counter
from dataclasses import dataclass, field

from nebula.testing.history.judge import Violation
from nebula.testing.storm.plan import Plan


@dataclass(slots=True)
class Outcome:
    """The result of a storm: its operations, its observations, and the rules that were broken."""

    plan: Plan
    directory: str = ""
    """Where the nodes' logs and files are."""
    violations: list[Violation] = field(default_factory=list)
    written: int = 0
    """How many records were acknowledged, with those of deleted topics."""
    checked: int = 0
    """How many records were there in the end and were checked."""
    cold: int = 0
    """How many of the checked offsets were only in the tier."""
    read: int = 0
    """How many records readers got during the storm."""
    operations: Counter[str] = field(default_factory=Counter)
    undecided: Counter[str] = field(default_factory=Counter)
    """Operations that failed while a node had a fault. They may have been carried out."""
    faults: Counter[str] = field(default_factory=Counter)
    given_up: int = 0
    """The number of records whose delivery failed during faults. They may still be stored."""
    sizes: dict[str, list[tuple[float, int, int]]] = field(default_factory=dict)
    """For each node: (time, MiB of memory, open descriptors)."""
