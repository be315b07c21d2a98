"""ReplicaListener: what the other parts of a node hear of its replicas. StateMachine: what follows the log of one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from twisted.internet.defer import Deferred

from nebula.model import Position, Term, Voter
from nebula.records.entries import StartRecord

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica


class ReplicaListener:
    """Each method does nothing unless it is overridden. `Replicas.listen` registers a listener for all replicas of a node."""

    def opened(self, replica: Replica) -> None:
        """The replica is one of this node's now."""

    def closing(self, replica: Replica) -> None:
        """The replica's log is about to be closed: whatever uses its files must end now."""

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        """The replica sees another leader, or another term, than `before`: (term, leader)."""

    def members_changed(self, replica: Replica) -> None:
        """Others vote in the replica's group than before."""

    def start_lags(self, replica: Replica) -> None:
        """The replica's log begins before the place where its group wants it to. Repeated until it does not."""

    def rested(self, replica: Replica) -> None:
        """Nothing is expected to happen to the replica: it needs no ticks (see `dormancy.py`)."""

    def woken(self, replica: Replica) -> None:
        """The replica needs ticks again."""

    def confirmed_asleep(self, replica: Replica) -> Deferred[None] | None:
        """`Replica.confirmed` for one that sleeps; None: it has to wake for that."""
        return None


class StateMachine(Protocol):
    """A state machine that follows a group's committed records. `Replica.drive` attaches it."""

    def committed(self, commit: Position) -> None:
        """All records before `commit` are committed. The machine reports what it has applied by `Replica.applied_to`."""

    def installed(self, start: StartRecord) -> None:
        """The log was replaced by one that begins here, with the machine's state in it."""
