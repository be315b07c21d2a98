"""The calls between nodes that concern the controller and the membership."""

from collections.abc import Sequence

from nebula.broker.calls.declaration import CALL_NUMBER, LEADER_TERM, READ_ONLY, ReceiverChecks, peer_call
from nebula.broker.calls.json_types import CheckedTerm
from nebula.cluster.results import Result
from nebula.model import GroupID, NebulaError, NodeName, NotLeading, Offset, Position, Term

Leadership = tuple[GroupID, CheckedTerm, NodeName]


class ControllerUnreachable(NebulaError):
    """Group 0 has no reachable leader right now; the caller tries again."""

    code = "NEB-2301"


@peer_call("submit_here", LEADER_TERM, ControllerUnreachable)
def submit_command(encoded: str, /) -> Result:
    """Append a command to the controller's log, as its leader. Returns the result once the command is applied."""


@peer_call("submit", CALL_NUMBER, ControllerUnreachable)
def submit_through_peer(encoded: str, /) -> Result:
    """Pass the registration of a node on to the leader, to which that node has no link yet."""


@peer_call("controller", READ_ONLY)
def find_controller() -> tuple[NodeName | None, Term]:
    """The controller's leader and its term, as far as the receiver knows."""


@peer_call("read_point", READ_ONLY, NotLeading)
def get_read_point() -> Offset:
    """The controller's commit offset, once the receiver has confirmed that it is the leader."""


@peer_call("departed", READ_ONLY, ControllerUnreachable)
def find_departed_replicas(node: NodeName, groups: list[GroupID], /) -> list[GroupID]:
    """The groups, among these, whose replicas a node no longer needs to store."""


@peer_call("wait_applied", READ_ONLY)
def wait_until_applied(offset: Offset, /) -> None:
    """Returns when the receiver has applied the controller's log up to an offset, or after a short time."""


@peer_call("forgotten", CALL_NUMBER)
def report_unregistered() -> None:
    """Report that the receiver was removed from the cluster's nodes, so that it registers again."""


@peer_call("leads", ReceiverChecks("each row's term"))
def announce_leaderships(rows: Sequence[Leadership], /) -> None:
    """Report groups that the caller leads, so that the receiver can direct clients to it."""


@peer_call("votes", READ_ONLY)
def may_be_voter(group: GroupID, since: Position, /) -> bool:
    """Whether the receiver's replica may be a voter in a later membership than the one at `since`."""


@peer_call("is_blank", READ_ONLY)
def is_replica_blank(group: GroupID, /) -> bool:
    """Whether the receiver's replica is open and has never been a member of its group, as on a new disk."""
