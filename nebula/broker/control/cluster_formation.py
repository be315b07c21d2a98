"""Cluster formation: an empty node either founds a cluster with others or joins an existing one.

Membership rule 1: a cluster ID is created only when *all* peers named at a first start report that they are empty, and
name the same members. The member whose name sorts first creates the founding record; the others adopt it when they find
their own incarnation in it. A node that meets an existing cluster joins it as a learner. A foreign cluster is refused.

A node without peers may be the first node of a grown cluster, restarted after the loss of its disk. The other nodes
dial it twice a second. So if other machines can reach it, it listens for `LISTEN_S` before it founds a cluster, and
joins one that names it as a member. On loopback it founds at once, and `network/foreign_peers.py` ends it if another
cluster then claims it. A node with a secret keeps listening, unless `securing.why_not_to_found` lets it found.
"""

import random
from collections.abc import Callable, Mapping
from enum import Enum
from typing import NamedTuple

from attrs import define
from twisted.logger import Logger

from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Addresses
from nebula.broker.disk.space import DiskSpace
from nebula.broker.replicas.environment import Hello, counts_as_member
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.stage import SecurityStage
from nebula.levels import NEWEST, Level, level_of
from nebula.model import NodeName, Voter
from nebula.supervisor.names import is_one_machine

Hellos = Mapping[NodeName, Hello]
LISTEN_S = 1.0
"""Seconds for which a node without peers listens before it founds a cluster:
twice the longest pause between a peer's dials."""


def build_hello(
    identity: Identity,
    members: frozenset[NodeName],
    addresses: Addresses,
    trust: NodeTrust | None = None,
    space: DiskSpace | None = None,
    opening: Callable[[], bool] = lambda: False,
    tier: str = "",
) -> Hello:
    """Build the hello that this node sends on every connection to a peer.

    :param members: the node names that this node was started with, including its own.
    :param opening: whether it is still opening its replicas.
    """
    host, raft = addresses.raft_address
    return {
        "node": identity.node,
        "incarnation": identity.incarnation,
        "cluster": identity.cluster,
        "voters": [list(voter) for voter in identity.voters],
        "members": sorted(members),
        "host": host,
        "port": addresses.gossip[1],
        "raft": raft,
        "run": identity.run,
        "full": space is not None and space.full,
        "opening": opening(),
        "secured": trust.stage if trust is not None else SecurityStage.OPEN,
        "level": NEWEST,
        "founded": identity.founded,
        "finalized": identity.level,
        "tier": tier,
    }


class FormationStep(Enum):
    """The next action of an empty node."""

    CREATE = "created"
    TAKE_UP = "adopted"
    JOIN = "joins"
    WAIT = "waits"


class FormationDecision(NamedTuple):
    """A formation step with its arguments."""

    step: FormationStep
    cluster: str = ""
    """The id of the cluster that is there already."""
    voters: tuple[Voter, ...] = ()
    """The controller's voters when the cluster was founded. A node that joins later is not among them."""
    founded: Level = 0
    """The level of a cluster that this node founds with others: all of them know it."""
    why: str = ""
    """The reason for waiting, for the log."""


def decide_formation(me: Voter, members: frozenset[NodeName], hellos: Hellos) -> FormationDecision:
    """Decide the next action of an empty node (pure; see the rule above).

    :param members: the names that this node was started with, its own among them.
    :param hellos: the last hello of every peer that is connected.
    """
    for _name, peer_hello in sorted(hellos.items()):
        if peer_hello["cluster"]:
            if list(me) in peer_hello["voters"]:
                voters = tuple(Voter(*voter) for voter in peer_hello["voters"])
                return FormationDecision(
                    FormationStep.TAKE_UP, peer_hello["cluster"], voters, peer_hello.get("founded", 0)
                )
            return FormationDecision(FormationStep.JOIN, peer_hello["cluster"])
    missing = members - {me.node} - set(hellos)
    if missing:
        names = ", ".join(sorted(missing))
        return FormationDecision(
            FormationStep.WAIT, why=f"its first start requires all of --peers, and {names} cannot be reached yet"
        )
    for name, peer_hello in sorted(hellos.items()):
        if name in members and frozenset(peer_hello["members"]) != members:
            return FormationDecision(
                FormationStep.WAIT,
                why=f"{name} is configured with the nodes {', '.join(peer_hello['members'])}, but this node with "
                f"{', '.join(sorted(members))}: correct --peers",
            )
    if me.node != min(members):
        return FormationDecision(FormationStep.WAIT, why=f"waiting for {min(members)} to create the cluster")
    others = (Voter(peer_hello["node"], peer_hello["incarnation"]) for peer_hello in hellos.values())
    founded = min([NEWEST, *map(level_of, hellos.values())])
    return FormationDecision(FormationStep.CREATE, voters=tuple(sorted([me, *others])), founded=founded)


@define(eq=False, repr=False, slots=False)
class ClusterFormation:
    """Leads an empty node into a cluster."""

    log = Logger()

    _identity: Identity
    _members: frozenset[NodeName]
    _hellos: Callable[[], Hellos]
    _rng: random.Random
    _is_expected: Callable[[], bool] = lambda: False
    """Returns whether a node of another machine has dialled this one by name over TLS, with whatever secret."""
    _why_not_to_found: Callable[[], str] = lambda: ""
    """Returns why this node must not found a cluster alone; empty if it may."""

    def __attrs_post_init__(self) -> None:
        self.is_listening = False
        """Whether this node, which has no peers, still listens for a cluster that names it as a member."""
        self.awaited = ""
        """The reason why an empty node is waiting, for display."""

    def tick(self) -> bool:
        """Called at the start and on every hello.
        True if this node, which belonged to no cluster, belongs to one now."""
        identity = self._identity
        if identity.cluster:
            return False
        step, cluster, voters, founded, why = self._decide()
        if step is FormationStep.WAIT:
            if why != self.awaited:
                self.awaited = why
                self.log.info("{node} has not joined a cluster yet: {why}", node=identity.node, why=why)
            return False
        identity.adopt(cluster or "%032x" % self._rng.getrandbits(128), voters, founded)
        self.log.info("{node} {step} cluster {cluster}", node=identity.node, step=step.value, cluster=identity.cluster)
        return True

    def _decide(self) -> FormationDecision:
        me, hellos = self._identity.me, self._hellos()
        if not is_one_machine(self._members):
            return decide_formation(me, self._members, hellos)
        relevant = {
            name: peer_hello
            for name, peer_hello in hellos.items()
            if name in self._members or counts_as_member(peer_hello, me.node)
        }
        decision = decide_formation(me, self._members, relevant)
        if decision.step is not FormationStep.CREATE:
            return decision
        if self.is_listening:
            return FormationDecision(FormationStep.WAIT, why="it has no --peers, and listens for an existing cluster")
        if self._is_expected():
            why = (
                "a node with another secret has dialled it by name, so it seems to be a member of a secured cluster. "
                "Restart it with --peers, and with --join or that cluster's --secret-file. "
                "To found a new cluster instead, stop the other cluster's nodes, and restart this one"
            )
            return FormationDecision(FormationStep.WAIT, why=why)
        if why := self._why_not_to_found():
            return FormationDecision(FormationStep.WAIT, why=why.replace("\n", " "))
        return decision
