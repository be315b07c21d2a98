"""Peers that this node rejects: those of another cluster,
and those whose release is below the cluster's finalized level.

Each is logged once, and is a health problem while it keeps connecting.
The operator is most likely watching the node that was just started, so a newly started node ends in four cases:

1. All of its --peers belong to other clusters. The cause is a mix-up of directories or addresses.
2. It is the only machine of its cluster, and another cluster counts it as a member.
   It has probably lost its disk and, having no --peers, founded a second cluster.
3. Its cluster has finalized a level that this release does not support.
4. It is empty, and meets a cluster that is older than `nebula.levels.OLDEST`.

A node that has been running for a while continues, whatever connects to it. In the second case it is not ready.
"""

from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from attrs import define
from twisted.logger import Logger

from nebula.addresses import text_of
from nebula.broker.process.clock import Clock
from nebula.broker.replicas.environment import Hello, counts_as_member, founders_in_hello
from nebula.errors.words import join_names
from nebula.levels import NEWEST, OLDEST_VERSION, is_too_old, level_of
from nebula.model import NodeName, StartRefused
from nebula.supervisor.names import is_one_machine

START_S = 10.0
"""Seconds for which a node counts as newly started. Running peers respond within milliseconds."""
RECENT_S = 15.0
"""Seconds for which a rejection counts.
A running peer reconnects twice a second, and a restarted one within a few seconds."""
MAX_REPORTED_PEERS = 1000
"""The number of rejected peers that are remembered. Anyone can connect under any name."""


class Rejection(NamedTuple):
    """Why a peer was rejected, and what to do about it."""

    about: NodeName
    """The node that needs the operator: the peer, or this node."""
    text: str
    todo: str


@define(eq=False, repr=False, slots=False)
class ForeignPeers:
    """Tracks and reports the peers that one node rejects."""

    log = Logger()

    _me: NodeName
    _contacts: Collection[NodeName]
    """The names in --peers."""
    _members: Callable[[], Collection[NodeName]]
    """Returns the names that this node's cluster has registered."""
    _data_dir: str
    _clock: Clock
    _refuse: Callable[[StartRefused], None]

    def __attrs_post_init__(self) -> None:
        self._began = self._clock.seconds()
        self._is_ending = False
        self._rejected: dict[tuple[NodeName, str], tuple[Rejection, float]] = {}
        """The latest rejection of each peer and its time, by the peer's name and cluster."""
        self._found: set[NodeName] = set()
        """The contacts whose addresses turned out to belong to a foreign peer."""

    def met(self, hello: Hello, own: Hello, dialled: NodeName | None) -> None:
        """Handle a rejected peer, which connected to this node or responded at the address of `dialled`.
        `own` is this node's hello."""
        name, mine, theirs = hello["node"], own["cluster"], hello["cluster"]
        if not mine or not theirs or mine == theirs:
            self._met_other_release(hello, own)
        elif counts_as_member(hello, self._me) and is_one_machine([self._me, *self._contacts, *self._members()]):
            rejection = self._claimed(hello, mine)
            self._record("NEB-1205", hello, rejection)
            self._end(f"NEB-1205 {rejection.text} {rejection.todo}")
        elif name != self._me and name in self._members() and founders_in_hello(hello) == [name]:
            text = (
                f"{name} is a member of this cluster, but has founded cluster {theirs}, probably because it "
                "lost its disk."
            )
            todo = (
                f"Restart {name} with --peers and a new --data-dir. Keep its present one if clients have written to it."
            )
            self._record("NEB-1205", hello, Rejection(name, text, todo))
        else:
            text = f"{_located(hello)} was rejected: it belongs to cluster {theirs}, and not to {mine}."
            about = _located(hello) if name == self._me else name  # another cluster may use the same names
            self._record("NEB-1205", hello, Rejection(about, text, f"Check --peers and --data-dir of {about}."))
            self._found_at(dialled, mine, theirs)

    def problems(self) -> Iterator[Rejection]:
        """The recent rejections that concern this node or another member of its cluster."""
        recent = dict.fromkeys(self._recent())
        members = {self._me, *self._contacts, *self._members()} if recent else set()
        return (each for each in recent if each.about in members)

    def refusals(self) -> list[str]:
        """The reasons why this node is not ready."""
        return [each.text for each in self._recent() if each.about == self._me][:1]

    def _recent(self) -> Iterator[Rejection]:
        since = self._clock.seconds() - RECENT_S
        return (rejection for rejection, at in self._rejected.values() if at > since)

    def _claimed(self, hello: Hello, mine: str) -> Rejection:
        text = (
            f"{self._me} runs cluster {mine} alone, but {_located(hello)} counts it as a member of cluster "
            f"{hello['cluster']}. "
            "A node founds a cluster if it has neither data nor --peers."
        )
        todo = (
            f"If {self._me} has lost its disk, start it with --peers "
            f"{hello['node']}:{text_of((hello['host'], hello['port']))} and a "
            f"new --data-dir, and keep {self._data_dir} if clients have written to it. Otherwise stop {hello['node']}."
        )
        return Rejection(self._me, text, todo)

    def _met_other_release(self, hello: Hello, own: Hello) -> None:
        name = hello["node"]
        if not own["cluster"] and is_too_old(hello):
            self._end(too_old_text([name]))
        elif level_of(hello) < own.get("finalized", 0):
            text = (
                f"{_located(hello)} was rejected: its release of Nebula supports level {level_of(hello)}, "
                f"but the cluster has finalized level {own['finalized']}."
            )
            todo = f"Install the other nodes' release of Nebula on {name}, and restart it."
            self._record("NEB-1212", hello, Rejection(name, text, todo))
        else:
            text = (
                f"The cluster of {name} has finalized level {hello.get('finalized')}, but {self._me} supports only "
                f"level {NEWEST}."
            )
            todo = f"Install the other nodes' release of Nebula on {self._me}, and restart it."
            self._record("NEB-1212", hello, Rejection(self._me, text, todo))
            self._end(f"NEB-1212 {text} {todo}")

    def _found_at(self, dialled: NodeName | None, mine: str, theirs: str) -> None:
        if dialled is None or dialled not in self._contacts:
            return
        self._found.add(dialled)
        if self._found == set(self._contacts):
            self._end(
                f"NEB-1205 {self._data_dir} belongs to cluster {mine}, but all of --peers "
                f"({', '.join(sorted(self._contacts))}) belong "
                f"to {theirs} or other clusters. Check --peers and --data-dir, here and on those nodes. "
                "To move this node to their "
                f"cluster, give it a new --data-dir, and keep {self._data_dir} while its records are needed. "
                "No records were changed."
            )

    def _record(self, code: str, hello: Hello, rejection: Rejection) -> None:
        who = hello["node"], hello["cluster"]
        if who not in self._rejected:
            if len(self._rejected) >= MAX_REPORTED_PEERS:
                return
            self.log.warn(code + " {text} {todo}", text=rejection.text, todo=rejection.todo)
        self._rejected[who] = rejection, self._clock.seconds()

    def _end(self, reason: str) -> None:
        """End this node, if it is newly started."""
        if not self._is_ending and self._clock.seconds() - self._began < START_S:
            self._is_ending = True
            self._refuse(StartRefused(reason))


def too_old_text(names: Collection[NodeName]) -> str:
    """Why a node does not start beside these running nodes, and both ways to upgrade them."""
    return (
        f"NEB-1212 {join_names(sorted(names))} still {'run' if len(names) > 1 else 'runs'} a release before "
        f"{OLDEST_VERSION}, or an upgrade to it that is not finalized. No data was changed.\n"
        "Either stop all nodes, and then start them with this release, which migrates the cluster. "
        f"Or, without downtime, upgrade one node at a time to {OLDEST_VERSION}, run `nebula upgrade`, "
        "and then upgrade to this release."
    )


def _located(hello: Hello) -> str:
    return f"{hello['node']} at {text_of((hello['host'], hello['port']))}"
