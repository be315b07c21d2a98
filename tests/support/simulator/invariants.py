"""The invariants between the replicas of one Raft group, which are checked after every event of a simulation."""

from nebula.model import InvariantBroken, NodeName, Offset, Position
from nebula.raft import RaftNode
from nebula.raft.invariants import SeenState, check_state, check_step
from nebula.records.batch import walk
from nebula.storage import NebulaLog


class SimulationFailed(AssertionError):
    """A check failed. The text has the seed, the simulated time and what is wrong."""


class ClusterInvariants:
    """Compares the replicas of one group with each other, and each with its state after the event before."""

    def __init__(self) -> None:
        self._seen: dict[NodeName, tuple[RaftNode, SeenState]] = {}
        self._states: dict[NodeName, tuple[object, ...]] = {}
        self._leaders: dict[int, NodeName] = {}
        self._committed = Position(0, 0)
        self.deleted = False
        """The deletion of the group's topic is committed, so replicas may delete their files at any moment. A node that
        crashes now and applies the topic's creation again begins with an empty log. So nobody must have the committed
        records any more. Terms, votes and each replica's own steps are still checked."""

    def check(self, name: NodeName, raft: RaftNode) -> bool:
        """Check one replica. True if its state has changed since the last call.

        :raises InvariantBroken: the text says what is wrong.
        """
        state = raft, raft.ballot, raft.commit, raft.persisted_end, raft.lead, raft.leader_epoch
        if state == self._states.get(name):  # nearly always: most events are of other groups
            return False
        self._states[name] = state
        now, (known, before) = SeenState.of(raft), self._seen.get(name, (None, None))
        changed = known is not raft or now != before
        check_state(raft)
        if before is not None and known is raft:
            check_step(before, raft)
        self._seen[name] = (raft, now)
        if raft.role == "leader":
            self._check_leader(name, raft)
        self._committed = max(self._committed, raft.commit)
        return changed

    def _check_leader(self, name: NodeName, raft: RaftNode) -> None:
        term = raft.leader_epoch
        first = self._leaders.setdefault(term, name)
        if first != name:
            raise InvariantBroken(f"election safety: term {term} has two leaders, {first} and {name} (§5.2)")
        newest = term == max(self._leaders)
        if newest and not self.deleted and not raft.tail.contains(self._committed):
            raise InvariantBroken(
                f"leader completeness: {name} leads term {term} without {self._committed}, which was committed (§5.4)"
            )


def batches_from(log: NebulaLog, start: Offset) -> bytes:
    """The batches that reach beyond `start`. What lies before need not be equal at all replicas."""
    place, chunks = log.start(), []
    while place < log.end():
        run = log.read(place, 1 << 20)
        for chunk in run.chunks:
            chunks += [bytes(chunk[at : at + h.size]) for at, h in walk(chunk) if h.end_offset > start]
        place = run.end
    return b"".join(chunks)
