"""Both ends of the `steady` call, for a Raft node without a broker around it.

The rows are made and applied by the broker's own `SteadyGroups`. Only the replica and the node around it are stand-ins.
"""

from types import SimpleNamespace
from typing import NamedTuple

from twisted.internet.defer import Deferred

from nebula.broker.replicas.steady import SteadyGroups, SteadyRow
from nebula.model import Position, Voter
from nebula.raft import RaftNode


class SteadyCall(NamedTuple):
    """The call for one group."""

    row: SteadyRow

    @property
    def term(self) -> int:
        return self.row[1]

    @property
    def commit(self) -> Position:
        return Position(*self.row[2:4])


def make_call(raft: RaftNode, follower: Voter) -> SteadyCall:
    """Return the call that the leader `raft` makes to `follower`."""
    rows = []
    links = SimpleNamespace(
        peer_calls=SimpleNamespace(ask=lambda _node, _call, _me, sent: rows.extend(sent) or Deferred())
    )
    groups, replica = _steady_groups(raft, links)
    groups.ask_follower(follower, [replica])
    return SteadyCall(*rows)


def serve_call(raft: RaftNode, leader: Voter, call: SteadyCall) -> bool:
    """Apply the call of `leader`, and return whether `raft` accepts it and becomes steady."""
    handlers = {}
    groups, _ = _steady_groups(raft, None)
    groups.serve_peers(SimpleNamespace(register=lambda call, handler: handlers.update({call.name: handler})))
    refused, _compacted = handlers["steady"](leader, [call.row])
    return not refused


def _steady_groups(raft, links):
    replica = SimpleNamespace(group=raft.group, raft=raft, log=raft.tail.log, stopped=False, unusual=False)
    replica.busy = raft.former_end_unknown
    replica.touch = replica.recheck = replica.rest = _ignore
    replicas = SimpleNamespace(me=raft.me, groups={raft.group: replica}, activity=None, listen=_ignore, advance=_ignore)
    presence = SimpleNamespace(lives=lambda voter: True)
    return SteadyGroups(replicas, presence, links, lambda: raft.now, raft.settings, _ignore), replica


def _ignore(*_arguments) -> None:
    """Stand in for a method that only schedules work."""
