"""ClusterMembership: this node as a member of its cluster. The parts of `control` are joined here, once.

1. An empty node founds a cluster with others or joins one (`cluster_formation.py`); any other knows its own.
2. It opens the controller's log (`controller.py`) and holds the replicas that this says (`assigned_replicas.py`).
3. It registers itself and catches up (`Registration`). Then it is ready.
4. From then on it moves the groups that it leads to where they belong (`replica_mover.py`), lets replicas continue alone whose partners are
   lost (`LoneReplicas`), and deletes those that have left (`ReplicaRemoval`).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from attrs import define
from twisted.internet.defer import Deferred, gatherResults
from twisted.logger import Logger

from nebula.broker.control.assigned_replicas import TURN_S, AssignedReplicas
from nebula.broker.control.cluster_formation import LISTEN_S, ClusterFormation
from nebula.broker.control.controller import CONTROLLER_TOPIC, SEGMENT_BYTES, Controller, Propagation
from nebula.broker.control.identity import Identity, preferred_id
from nebula.broker.control.links import Addresses, Links
from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.control.securing import beyond_loopback
from nebula.broker.control.view import CHANGE_S, ClusterView
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import at_turn_end
from nebula.broker.replicas.environment import CONTROLLER, CallPeer, Hello, ServeCall
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replicas import Replicas
from nebula.broker.replicas.rounds import Rounds
from nebula.broker.settings import NodeSettings
from nebula.cluster.commands import Command, FinishReassign, RegisterNode
from nebula.cluster.results import Result
from nebula.cluster.state import PARTITIONS_PER_PART, ClusterState, NodeInfo
from nebula.levels import RACKS, Level
from nebula.model import TERMS, GroupID, NebulaError, NodeName, Offset, Position, Term, Voter

BUSY_PAUSE_S = 0.2
"""Seconds between batches of new replicas while many groups are awake: about the time that new ones take to become dormant."""
UNLED, LED_WITHIN_S = 100, 5.0
"""Replica creation pauses while more than `UNLED` awake groups have no leader, for at most `LED_WITHIN_S` seconds. On
an overloaded machine their elections would delay each other and keep restarting.
"""
MAX_REOPENS_AT_ONCE = 50
"""The maximum number of replicas opened per reactor turn at startup. On a busy machine, where each takes 10 ms,
`TURN_S` applies first.
"""
MAX_ANNOUNCEMENTS_AT_ONCE = 500
"""The number of another node's leaderships recorded per reactor turn."""
TICK_S, STARTING_TICK_S = 1.0, 0.05
"""Seconds between periodic ticks, normally and until this node is ready."""
MOVING_TICK_S = 0.1
"""Seconds between ticks while groups change members or leaders. Each step waits for the previous one and takes a few round trips."""


class ClusterMembership(ReplicaListener):
    """Performs this node's duties as a cluster member."""

    log = Logger()

    def __init__(
        self,
        identity: Identity,
        host: ReplicaHost,
        links: Links,
        addresses: Addresses,
        settings: NodeSettings,
        clock: Clock,
        rng: random.Random,
        *,
        serve: ServeCall,
        joined: Callable[[str], None],
        caught_up: Callable[[], None],
        look_within: Callable[[float], None],
        may_take_over: Callable[[Replica, Voter], bool] = lambda _replica, _voter: True,
        is_expected: Callable[[], bool] = lambda: False,
    ) -> None:
        """`serve` registers peer calls. `joined` is called when this formerly empty node has a cluster, and `caught_up`
        when it is ready. `look_within` is called with the seconds within which the next tick is needed. For
        `may_take_over`, see `ReplicaMover`, and for `is_expected`, `ClusterFormation`.
        """
        self._identity = identity
        self._host = host
        self._links = links
        self._clock = clock
        self._serve = serve
        self._joined = joined
        self._look_within = look_within
        self._stopped = False
        replicas = host.replicas
        self.view = ClusterView(identity.me, replicas, host.presence, links, clock)
        host.level.now = self.view.state.level
        self.formation = ClusterFormation(identity, members(settings), links.hellos, rng, is_expected)
        self.formation.is_listening = not settings.peers and bool(beyond_loopback(settings))
        self.assignment = AssignedReplicas(identity.node, replicas, self._opened, self._later, clock.seconds)
        self.registration = Registration(
            self.view, addresses, clock, caught_up, lambda: identity.founded, settings.rack
        )
        self.mover = ReplicaMover(
            replicas, links.connected, self._reached,
            lambda voter: links.is_stable(voter.node, settings.leader_return),
            lambda group: self.view.state.changes_members_in_markers(group), may_take_over,
        )  # fmt: skip
        self.announcements = LeaderAnnouncements(replicas, links, clock)
        self._lone_replicas = LoneReplicas(replicas, links.call)
        self._removal = ReplicaRemoval(replicas, links.call)
        for listener in (self.view, self):
            replicas.listen(listener)
        serve("alive", self._applied_end, None)
        serve("wait_applied", self._wait_applied, int)
        serve("forgotten", self.registration.forgotten, None)
        serve("leads", self._led_elsewhere, [(int, TERMS, str)])
        self._lone_replicas.serve_peers(serve)

    # ── the beginning ───────────────────────────────────────────────────────────────────────────────────────────────

    def begin(self) -> None:
        """Resume in the cluster that this node belongs to, or look for one."""
        if self._identity.cluster:
            return self._open_controller()
        if self.formation.is_listening:
            self._clock.callLater(LISTEN_S, self._end_listening)
        self._try_formation()

    def _end_listening(self) -> None:
        self.formation.is_listening = False
        try:
            if not self._stopped:
                self._try_formation()
        except OSError as error:  # the node's identity is not durable (durability rule 3)
            self._host.drain.disk_failed(error)

    def known_members(self) -> set[NodeName]:
        """The names of the cluster's nodes. The controller's log names them before the node has applied any command."""
        controller = self._host.replicas.groups.get(CONTROLLER)
        followers = (*controller.members.voters, *controller.members.learners) if controller is not None else ()
        return {*self.view.state.nodes, *(each.node for each in followers)}

    def met(self, hello: Hello) -> None:
        """A peer was met, for the first time or again."""
        name, voter = hello["node"], Voter(hello["node"], hello["incarnation"])
        if self._stopped:
            return
        self.view.met(voter)
        try:
            self._try_formation()
        except OSError as error:  # the node's identity is not durable (durability rule 3)
            return self._host.drain.disk_failed(error)
        if not self.view.formed:
            return
        if name in self.view.state.former:
            self._links.call(name, "forgotten", None).addErrback(lambda _gone: None)
        self.announcements.announce_all(name)
        self._host.dormancy.met(voter, bool(hello.get("opening", False)))
        self._host.replicas.begin_elections(self._links.connected)

    def _try_formation(self) -> None:
        if self.formation.tick():
            self._joined(self._identity.cluster)
            self._links.greet_again()
            self._open_controller()

    def _open_controller(self) -> None:
        host, replicas = self._host, self._host.replicas
        try:
            replica = replicas.open(CONTROLLER, CONTROLLER_TOPIC, self._identity.voters, None, SEGMENT_BYTES)
        except OSError as error:  # the disk that ended the last run, most likely
            return host.drain.disk_failed(error)
        except NebulaError as error:
            self.log.critical(
                "NEB-1304 the controller's replica cannot be opened: {error}. If a restart does not help, and the other nodes have a "
                "quorum, start this node with a new --data-dir. Keep this one: it may have the only copy of a partition.",
                error=error,
            )
            return host.drain.disk_failed(error)
        later = partial(self._clock.callLater, 0)
        controller = Controller(replica, self._links.call, self._any_member, later, self._applied, self._restored)
        controller.propagation = Propagation(self._clock, self._links.call, partial(self._live_followers, replica))
        controller.serve_peers(self._serve)
        self.view.follow(controller)
        replica.prefer(min(replica.members.voters, default=None) == self._identity.me)
        replica.watch(self.view.advanced)
        files = replicas.reopen()
        with replicas.together():
            opened = _some(files, self._clock.seconds)
            host.dormancy.election_queue.begin()
            self._restored(controller.state)
        replicas.begin_elections(self._links.connected)
        self._opened_some(files, opened)

    def _reopen(self, files: Iterator[GroupID]) -> None:
        """Open the next batch of replicas that have files. Between batches, the node does other work and sends heartbeats."""
        if self._stopped:
            return
        replicas = self._host.replicas
        with replicas.together():
            opened = _some(files, self._clock.seconds)
            self._host.dormancy.election_queue.begin()
        self.assignment.reopened(opened)
        self._opened_some(files, opened)

    def _opened_some(self, files: Iterator[GroupID], opened: list[GroupID]) -> None:
        """After opening some replicas, spare them an election where another node is known to lead. Then continue with
        the next batch or, if none is left, let peers ask this node about dormant groups.
        """
        for group in opened:
            name, term = self.view.leader(group)
            if name is not None:
                self._host.dormancy.led_by(name, group, term)
        if opened:
            self._clock.callLater(0, self._reopen, files)
        else:
            self.assignment.all_open()
            self._links.greet_again()

    def _any_member(self) -> NodeName | None:
        return next((name for name, hello in sorted(self._links.hellos().items()) if hello["cluster"]), None)

    def become_current(self) -> None:
        """Create the missing replicas, now that all commands committed before this start are applied."""
        self.assignment.caught_up()
        self.view.become_current()

    def stop(self) -> None:
        self._stopped = True
        self.registration.stop()

    # ── what the controller decides ─────────────────────────────────────────────────────────────────────────────────

    def _applied(self, command: Command, outcome: Result) -> None:
        self._level_changed()
        self.assignment.applied(self.view.state, command, outcome)
        self.view.applied(command, outcome)
        self._removal.applied(command)
        self.registration.applied(command)

    def _restored(self, before: ClusterState) -> None:
        self._level_changed()
        self.assignment.restored(self.view.state)
        self.view.restored(before)
        self._removal.due = True

    def _level_changed(self) -> None:
        """Switch file formats to the finalized level, which may have changed."""
        self._host.level.now = self.view.state.level
        self._identity.reach(self.view.state.level)

    def _opened(self, replica: Replica, preferred: bool) -> None:
        replicas = self._host.replicas
        self.view.opened(replica)  # it may have gone through an election meanwhile
        replicas.start_lags(replica)
        if replica.leads:  # it was open before the controller's state was here
            self._leads(replica)
        replica.prefer(preferred)
        if preferred:
            self._host.dormancy.election_queue.first(replica)
        replicas.begin_elections(self._links.connected, [replica])

    def _later(self, call: Callable[[], None], were_new: bool) -> None:
        self.view.advanced()
        if were_new and self._host.replicas.crowded:
            self._clock.callLater(BUSY_PAUSE_S, self._open_more, call, self._clock.seconds() + LED_WITHIN_S)
        else:
            self._clock.callLater(0, call)

    def _open_more(self, call: Callable[[], None], until: float) -> None:
        """Create the next batch of replicas once the previous ones have leaders, or at `until` at the latest."""
        unled = sum(replica.leader is None for replica in self._host.replicas.active.values())
        if unled > UNLED and self._clock.seconds() < until:
            self._clock.callLater(BUSY_PAUSE_S, self._open_more, call, until)
        else:
            call()

    # ── what replicas report ────────────────────────────────────────────────────────────────────────────────────────

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        if replica.group == CONTROLLER:
            self.registration.advance_soon()
        elif replica.leads:
            self._leads(replica)

    def _led_elsewhere(self, rows: list[tuple[GroupID, Term, NodeName]]) -> None:
        """Record another node's leaderships. A newly connected node may announce thousands."""
        rows, rest = rows[:MAX_ANNOUNCEMENTS_AT_ONCE], rows[MAX_ANNOUNCEMENTS_AT_ONCE:]
        if rest:
            self._clock.callLater(0, self._led_elsewhere, rest)
        if self._stopped:
            return
        self.view.hinted(rows)
        for group, term, name in rows:
            self._host.dormancy.led_by(name, group, term)

    def _leads(self, replica: Replica) -> None:
        self.announcements.add(replica)
        partition = self.view.partition(replica.group)
        if partition is not None and not partition.settled:
            self._look_within(MOVING_TICK_S)  # as long as two vote that need each other, the next step must not wait

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def pause(self) -> float:
        """Seconds until the next tick."""
        if not self.view.caught_up:
            return STARTING_TICK_S
        return MOVING_TICK_S if self.mover.moving or self.mover.handing else TICK_S

    def tick(self) -> None:
        """Called about once a second, and more often at a start and while groups move."""
        controller = self.view.controller
        if controller is None:
            return
        controller.tick()
        self.view.tick()
        self.announcements.tick()
        self.registration.tick()
        if self.view.caught_up:
            now, state = self._clock.seconds(), controller.state
            self.mover.tick(
                now, self.assignment.goals(state), self.assignment.wanted.unsettled, registered_nodes(state)
            )
            self._lone_replicas.tick(now, state)
            self._removal.tick(controller)
            compact = partial(self._host.drain.call_replica, controller.replica, controller.compact)
            if len(state.topics.by_group) > PARTITIONS_PER_PART:  # defer it, to avoid stalling the reactor
                self._clock.callLater(0, compact)
            else:
                compact()

    def _reached(self, group: GroupID, goal: tuple[Voter, ...]) -> None:
        """Report a finished reassignment to the controller. A lost report is repeated at the next tick."""
        submitted = self.view.submit(FinishReassign(group, tuple(voter.node for voter in goal)))
        submitted.addErrback(lambda failure: failure.trap(NebulaError) and None)

    def _live_followers(self, controller: Replica) -> list[NodeName]:
        members = (*controller.members.voters, *controller.members.learners)
        return [each.node for each in members if self._links.connected(each) and self.view.is_there(each.node)]

    def _wait_applied(self, offset: Offset) -> Deferred[None]:
        return self.view.wait_until(lambda: self._applied_end() >= offset, CHANGE_S)

    def _applied_end(self) -> Offset:
        """How far this node has applied the controller's log; also a sign of life."""
        return self.view.controller.applied if self.view.controller is not None else 0


def _some(files: Iterator[GroupID], seconds: Callable[[], float]) -> list[GroupID]:
    """Open as many replicas as one reactor turn allows, and return their groups; empty if none are left."""
    opened, began = list[GroupID](), seconds()
    for group in files:
        opened.append(group)
        if len(opened) >= MAX_REOPENS_AT_ONCE or seconds() - began > TURN_S:
            break
    return opened


def members(settings: NodeSettings) -> frozenset[NodeName]:
    """The names that a node was started with, its own among them."""
    return frozenset({settings.node, *settings.peers})


def registered_nodes(state: ClusterState) -> frozenset[Voter]:
    """All registered nodes: each follows the controller's log, if not as voter then as learner."""
    return frozenset(Voter(name, info.incarnation) for name, info in state.nodes.items())


class LeaderAnnouncements:
    """Announces the groups that this node leads, so that other nodes can direct clients to it.

    Lost announcements are repeated when the nodes reconnect, or at the next tick if they are still connected or relayed.
    """

    def __init__(self, replicas: Replicas, links: Links, reactor: Clock) -> None:
        self._replicas = replicas
        self._links = links
        self._reactor = reactor
        self._news: list[Replica] = []
        """New leaderships that have not been announced yet."""
        self._missed: set[NodeName] = set()
        """The nodes that have not confirmed an announcement."""

    def tick(self) -> None:
        missed, self._missed = self._missed, set()
        for name in sorted(missed):
            if name in self._links.relays or self._links.up(name):
                self.announce_all(name)

    def add(self, replica: Replica) -> None:
        """Record a new leadership. Announcements are batched per reactor turn, because a node failure moves many
        leaderships at once.
        """
        if not self._news:
            at_turn_end(self._reactor, self._spread)
        self._news.append(replica)

    def _spread(self) -> None:
        news, self._news = self._news, []
        for name in (*self._links.hellos(), *sorted(self._links.relays.keys() - self._links.hellos().keys())):
            self._announce_to(name, news)

    def announce_all(self, name: NodeName) -> None:
        """Announce all leaderships to a newly connected node, which may have missed some."""
        self._replicas.visit(partial(self._announce_to, name))

    def _announce_to(self, name: NodeName, replicas: Iterable[Replica]) -> None:
        me = self._replicas.me.node
        rows = [[replica.group, replica.term, me] for replica in replicas if replica.leads]
        if rows:
            self._links.call(name, "leads", rows).addErrback(lambda _gone: self._missed.add(name))


EVERY_S = 1.0
ASKED_AT_ONCE = 100
"""Groups queried per tick. The rest follow once these have leaders."""


def lost_partner(state: ClusterState, me: Voter, replica: Replica) -> tuple[Voter, list[NodeName]] | None:
    """If the other of two voters has lost its disk and this replica may continue alone, return that voter and the nodes
    to ask first.
    """
    members = replica.members
    if replica.leads or len(members.voters) != 2 or not members.may_stand:
        return None
    other = next(voter for voter in members.voters if voter != me)
    known, tp = state.nodes.get(other.node), state.topics.by_group.get(replica.group)
    if known is None or known.incarnation == other.incarnation or tp is None:
        return None
    info = state.topics.topics[tp[0]].partitions[tp[1]]
    is_one_of_two = len(info.replicas) > 1 and me.node in info.replicas and me.node in info.goal
    if not is_one_of_two and info.goal != (me.node,):
        return None
    return other, [name for name in info.hosts if name not in {me.node, other.node}]


def votes(replicas: Replicas, group: GroupID, since: list[int]) -> bool:
    """Whether this node's replica may be a voter in a membership later than `since`. True if it is not open."""
    replica = replicas.groups.get(group)
    if replica is None:
        return True
    members = replica.members
    return replicas.me in members.voters and members.since > Position(*since)


class LoneReplicas:
    """Lets the surviving replica of two continue alone when the other's disk is permanently lost.

    Two voters decide only together, so the survivor can never be elected. But each has everything that they committed,
    so the survivor can continue alone once the following are certain.

    1. The other will not return: the controller knows its node with a new disk.
    2. There is no third voter. During a reassignment, the lost replica may have promoted a third node without this
       one's help. So every other node that may hold files is asked whether its own log makes it a voter, and since
       when.
    3. The lost replica had not continued alone itself, as it does at the end of a reassignment to it. That cannot be
       known. If the partition is to stay here alone, for example because the reassignment was cancelled, its owner has
       chosen this replica.

    This runs only after all commands committed before this node's start are applied.
    """

    log = Logger()

    def __init__(self, replicas: Replicas, ask: CallPeer) -> None:
        """`ask` makes a peer call. The method `votes` serves the call "votes"."""
        self._replicas = replicas
        self._ask = ask
        self._rounds = Rounds(replicas.groups)
        self._next = 0.0

    def serve_peers(self, serve: ServeCall) -> None:
        """Register the peer call that other nodes make before a replica continues alone."""
        serve("votes", partial(votes, self._replicas), (int, (int, int)))

    def tick(self, now: float, state: ClusterState) -> None:
        """Check at most once per `EVERY_S`, including dormant groups."""
        if now < self._next:
            return
        self._next = now + EVERY_S
        asked = 0
        for replica in self._rounds.some():
            found = lost_partner(state, self._replicas.me, replica)
            if found is None:
                continue
            lost, others = found
            go_on = partial(self._go_on, replica, lost, state.changes_members_in_markers(replica.group))
            if not others:
                go_on()
            elif asked < ASKED_AT_ONCE:
                asked += 1
                question = [replica.group, list(replica.members.since)]
                calls = [self._ask(name, "votes", question) for name in others]
                gatherResults(calls, consumeErrors=True).addCallbacks(
                    lambda answers, go_on=go_on: None if any(answers) else go_on(),
                    lambda _unreachable: None,
                )

    def _go_on(self, replica: Replica, lost: Voter, in_marker: bool) -> None:
        if replica.stopped or replica.leads:
            return  # it took a while to ask
        self.log.warn("{name}: the only other replica, on {other}, has lost its disk; this replica continues alone",
                      name=replica.name, other=lost.node)  # fmt: skip
        replica.members.continue_without(lost, in_marker)


@define(eq=False, repr=False, slots=False)
class Registration:
    """Registers this node and its addresses in the cluster state, then catches up until it is ready.

    It is checked regularly, because registration may be needed again: addresses change, and nodes are unregistered.
    """

    _view: ClusterView
    _addresses: Addresses
    _reactor: Clock
    _caught_up: Callable[[], None]
    """Called once, when all that was decided before this node's start is applied here."""
    _founded: Callable[[], Level]
    """The level at which this node founded the cluster with others; 0 if it joined."""
    _rack: str = ""

    def __attrs_post_init__(self) -> None:
        self._stopped = False
        self._forgotten = False
        """Whether a peer reports that this node was unregistered while it was down. The local log may not show that yet."""
        self._asking = False
        """Whether a request to the controller is in flight."""
        self._read_point: Offset | None = None
        """The controller's commit offset, as its leader reported it after this node started."""

    def tick(self) -> None:
        """Register this node if its registration is missing or outdated. Otherwise continue catching up."""
        controller, wanted = self._view.controller, self._wanted()
        if controller is None or wanted is None or self._stopped:
            return
        known = controller.state.nodes.get(wanted.name)
        if known is not None and _matches(known, wanted) and not self._forgotten:
            if not self._view.caught_up:
                self._catch_up(controller)
        elif not self._asking:
            self._asking = True
            controller.submit(wanted).addCallback(self._registered).addBoth(self._answered)

    def _wanted(self) -> RegisterNode | None:
        """The desired registration of this node; None until all its listeners are bound."""
        me, at = self._view.me, self._addresses
        if at.client_addresses is None:
            return None
        host, port = at.gossip
        preferred = preferred_id(me.node)
        return RegisterNode(
            me.node, me.incarnation, host, port, at.client_addresses, preferred, at.raft_address, self._founded(),
            self._rack if self._view.finalized(RACKS) else "",
        )  # fmt: skip

    def _registered(self, _outcome: object) -> None:
        self._forgotten = False

    def _answered(self, _outcome: object) -> None:
        self._asking = False

    def _catch_up(self, controller: Controller) -> None:
        """Ready once everything that was decided before this start is applied here: a client must not miss a topic."""
        if self._read_point is None and not self._asking:
            self._asking = True
            asked = controller.read_point().addCallback(self._on_read_point)
            asked.addErrback(lambda failure: failure.trap(NebulaError)).addBoth(self._answered)
        if self._read_point is not None and controller.applied >= self._read_point:
            self._caught_up()

    def _on_read_point(self, point: Offset) -> None:
        self._read_point = point
        self.advance_soon()

    def advance_soon(self) -> None:
        """Try the next startup step without waiting for a tick, after a leader, a response or this node's registration has appeared."""
        if not self._view.caught_up:
            at_turn_end(self._reactor, self._go_on)

    def _go_on(self) -> None:
        if not self._view.caught_up:
            self.tick()

    def applied(self, command: Command) -> None:
        """The cluster's state has changed."""
        if isinstance(command, RegisterNode) and command.name == self._view.me.node:
            self.advance_soon()

    def forgotten(self) -> None:
        """Register this node again, because a peer reports that it was unregistered."""
        self._forgotten = True

    def stop(self) -> None:
        self._stopped = True


def _matches(known: NodeInfo, wanted: RegisterNode) -> bool:
    """Whether the node's registration matches the desired one."""
    return (known.incarnation, known.host, known.port, known.client_addresses, known.raft, known.rack) == (
        wanted.incarnation, wanted.host, wanted.port, wanted.clients, wanted.raft, wanted.rack,
    )  # fmt: skip


class ReplicaRemoval:
    """Closes and deletes replicas that no longer belong to this node, once the controller's leader confirms that.

    A starting node replays old commands. One of them may remove a replica that later came back; deleting it then would
    make a voter forget what it acknowledged. So the leader, whose state is complete, is asked.

    A node keeps a group that it leads, whatever the controller says: a node with an outdated goal may have moved the
    group back here, and this may be the only replica. As its leader, this node first moves it to where it belongs.

    Checked once a second; does nothing until `due` is set.
    """

    def __init__(self, replicas: Replicas, ask: CallPeer) -> None:
        """`ask` makes a peer call. The controller serves the call "departed"."""
        self._replicas = replicas
        self._ask = ask
        self.due = True
        """Whether a replica may have left: set at startup, and whenever a reassignment to other nodes ends."""
        self._asking = False

    def applied(self, command: Command) -> None:
        """Schedule a check if `command` moved a replica away. New partitions are also reported as settled, and checking
        all replicas for each of thousands would be slow.
        """
        if isinstance(command, FinishReassign) and self._replicas.me.node not in command.goal:
            self.due = True

    def tick(self, controller: Controller) -> None:
        if not self.due or self._asking:
            return
        me, state = self._replicas.me.node, controller.state
        gone = state.departed(me, self._replicas.held())
        groups = [group for group in gone if not self._leads(state, group)][:ASKED_AT_ONCE]
        if not groups:
            self.due = bool(gone)
        elif controller.knows_all:
            self._delete(groups, controller)
        elif controller.leader not in (None, me):
            self._asking = True
            asked = self._ask(controller.leader, "departed", [me, groups])
            asked.addCallbacks(self._delete, lambda _gone: None, (controller,)).addBoth(self._over)

    def _over(self, _outcome: object) -> None:
        self._asking = False

    def _delete(self, groups: list[GroupID], controller: Controller) -> None:
        """Delete the replicas that the controller has released, except those that were reassigned to this node meanwhile."""
        gone = controller.state.departed(self._replicas.me.node, groups)
        self._replicas.delete(*(group for group in gone if not self._leads(controller.state, group)))

    def _leads(self, state: ClusterState, group: GroupID) -> bool:
        """Whether this node leads the group, and its partition still exists."""
        replica = self._replicas.groups.get(group)
        return replica is not None and replica.leads and group in state.topics.by_group
