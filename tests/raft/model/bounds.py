"""The bounds of a search, and the commands that they allow a node."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from nebula.model import Position
from nebula.raft import Ballot
from tests.raft.model.node import Facts, Node

COUNTED = (
    "stand", "campaign", "propose", "change", "transfer", "beat", "probe", "steady", "read", "compact", "reboot",
    "damage", "slow", "delay", "repeat", "markers",
)  # fmt: skip
"""The commands whose number in a history can be limited. `tests/raft/script.py` explains them."""


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """A group, the way to its first state, and the bounds within which every history is explored."""

    name: str
    voters: str = "n1 n2 n3"
    learners: str = ""
    in_markers: bool = False
    """Whether changes of members go into term markers from the start. Otherwise `markers` begins that at a node."""
    run_bytes: int = 1 << 20
    start: tuple[str, ...] = ("campaign n1",)
    """Commands that lead to the first state. All their messages arrive, except appends to the nodes after a `/`."""
    ignored: tuple[str, ...] = ("Heartbeat",)
    """The kinds of messages that are always lost."""
    terms: int
    """The highest term."""
    free: tuple[str, ...] = ()
    """The commands that may be given any number of times."""
    counts: Mapping[str, int] = field(default_factory=dict)
    """How often each of the `COUNTED` commands may be given."""
    only: Mapping[str, str] = field(default_factory=dict)
    """The nodes to which a command is restricted."""
    memberships: tuple[str, ...] = ()
    """The sets of voters that a leader may be asked for. The other nodes are learners."""
    goals: Mapping[str, Callable[[Sequence[Facts]], bool]] = field(default_factory=dict)
    """States that must be reachable.
    They show that the bounds are not too narrow to mean anything, and that the group can recover."""

    @property
    def names(self) -> list[str]:
        return sorted(f"{self.voters} {self.learners}".split())

    @property
    def bounds(self) -> str:
        limits = {"terms": self.terms, **dict.fromkeys(self.free, "any"), **self.counts}
        return ", ".join(f"{name}={count}" for name, count in limits.items())

    def widened(self, more: Mapping[str, int]) -> Scenario:
        """Return this scenario with each named bound raised by the given number."""
        counts = {name: self.counts.get(name, 0) + more.get(name, 0) for name in COUNTED if name not in self.free}
        return replace(self, terms=self.terms + more.get("terms", 0), counts={k: n for k, n in counts.items() if n})

    def commands(self, node: Node) -> Iterator[tuple[str, ...]]:
        """Yield the commands that `node` may be given, apart from receiving a message."""
        return (words for words in self._possible(node) if words[0] == "sync" or self.allows(words[0], node))

    def allows(self, verb: str, node: Node) -> bool:
        name = node.raft.me.node
        return (verb in self.free or verb in self.counts) and name in self.only.get(verb, name).split()

    def _possible(self, node: Node) -> Iterator[tuple[str, ...]]:
        raft = node.raft
        if raft.lead is None:
            yield from [("campaign",), ("stand",)]
        else:
            yield from [("propose", "x"), ("beat",)]
            for peer in raft.lead.peers:
                yield from [("probe", peer.node), ("steady", peer.node), ("transfer", peer.node)]
            for voters in self.memberships:
                if voters.split() != [voter.node for voter in raft.voters]:
                    others = [name for name in self.names if name not in voters.split()]
                    yield "change", "voters", *voters.split(), *(["learners", *others] if others else [])
            if raft.serving and node.read is None:
                yield ("read",)
        if node.log.start() < raft.commit <= node.synced:
            yield ("compact",)
        if node.slow:
            yield ("sync",)
            for what, kind in ("ballot", Ballot), ("log", Position):
                if len(node.unsynced) > 1 and any(isinstance(write, kind) for write in node.unsynced):
                    yield "sync", what
        if not node.in_markers:
            yield ("markers",)
        yield ("reboot",)
        yield "damage", str(node.synced), "unknown"
        for link in node.facts().log if self.allows("damage", node) else ():
            if link.end <= node.synced:
                yield from [("damage", str(link.before), "known"), ("damage", str(link.before), "unknown")]
