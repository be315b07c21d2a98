"""ClusterMembership: this node as a member of its cluster. The parts of `control` are joined here, once.

1. An empty node founds a cluster with others or joins one (`cluster_formation.py`); any other knows its own.
2. It opens the controller's log (`controller.py`) and holds the replicas that this says (`assigned_replicas.py`).
3. It registers itself and catches up (`Registration`). Then it is ready.
4. From then on it moves the groups that it leads to where they belong (`replica_mover.py`), lets replicas continue
   alone whose partners are lost (`LoneReplicas`), and deletes those that have left (`ReplicaRemoval`).
"""

import random
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.calls.errors import OtherTerm
from nebula.broker.calls.transport_calls import call_in_term, get_applied_offset
from nebula.broker.control.assigned_replicas import AssignedReplicas
from nebula.broker.control.calls import Leadership, announce_leaderships, report_unregistered, wait_until_applied
from nebula.broker.control.cluster_formation import LISTEN_S, ClusterFormation
from nebula.broker.control.controller import CONTROLLER_TOPIC, SEGMENT_BYTES, Controller, Propagation
from nebula.broker.control.identity import Identity
from nebula.broker.control.leader_announcements import MAX_ANNOUNCEMENTS_AT_ONCE, LeaderAnnouncements
from nebula.broker.control.links import Addresses, Links
from nebula.broker.control.lone_replicas import LoneReplicas
from nebula.broker.control.registration import Registration
from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.control.replica_removal import ReplicaRemoval
from nebula.broker.control.securing import beyond_loopback
from nebula.broker.control.view import CHANGE_S, ClusterView
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.clock import Clock
from nebula.broker.replicas.environment import CONTROLLER, Hello
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.settings import NodeSettings
from nebula.cluster.commands import Command, FinishReassign
from nebula.cluster.results import Result
from nebula.cluster.state import PARTITIONS_PER_PART, ClusterState
from nebula.model import GroupID, NebulaError, NodeName, Offset, Term, Voter

BUSY_PAUSE_S = 0.2
"""Seconds between batches of new replicas while many groups are awake:
about the time that new ones take to become dormant."""
UNLED, LED_WITHIN_S = 100, 5.0
"""Replica creation pauses while more than `UNLED` awake groups have no leader, for at most `LED_WITHIN_S` seconds. On
an overloaded machine their elections would delay each other and keep restarting.
"""
MAX_REOPENS_AT_ONCE, REOPEN_TURN_S = 50, 0.015
"""The maximum number of replicas opened per reactor turn at startup. On a busy machine, where each takes 10 ms,
the limit in seconds applies first.
"""
TICK_S, STARTING_TICK_S = 1.0, 0.05
"""Seconds between periodic ticks, normally and until this node is ready."""
MOVING_TICK_S = 0.1
"""Seconds between ticks while groups change members or leaders.
Each step waits for the previous one and takes a few round trips."""


class ClusterMembership(NodeService, ReplicaListener):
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
        joined: Callable[[str], None],
        caught_up: Callable[[], None],
        look_within: Callable[[float], None],
        may_take_over: Callable[[Replica, Voter], bool] = lambda _replica, _voter: True,
        is_expected: Callable[[], bool] = lambda: False,
        why_not_to_found: Callable[[], str] = lambda: "",
    ) -> None:
        """`joined` is called when this formerly empty node has a cluster, and `caught_up`
        when it is ready. `look_within` is called with the seconds within which the next tick is needed. For
        `may_take_over`, see `ReplicaMover`, and for the last two, `ClusterFormation`.
        """
        self._identity = identity
        self._host = host
        self._links = links
        self._clock = clock
        self._calls = calls = links.peer_calls
        self._joined = joined
        self._look_within = look_within
        self._stopped = False
        replicas = host.replicas
        self.view = ClusterView(identity.me, replicas, host.presence, links, clock)
        self.formation = ClusterFormation(
            identity, configured_members(settings), links.hellos, rng, is_expected, why_not_to_found
        )
        self.formation.is_listening = not settings.peers and bool(beyond_loopback(settings))
        self.assignment = AssignedReplicas(identity.node, replicas, self._opened, self._later, clock.seconds)
        self.registration = Registration(
            self.view, addresses, clock, caught_up, lambda: identity.founded, settings.rack
        )
        self.mover = ReplicaMover(
            replicas,
            host.presence.reached,
            self._report_reassignment,
            lambda voter: links.is_stable(voter.node, settings.leader_return),
            lambda group: self.view.state.changes_members_in_markers(group),
            may_take_over,
        )
        self.announcements = LeaderAnnouncements(replicas, links, clock)
        self._lone_replicas = LoneReplicas(replicas, calls)
        self._removal = ReplicaRemoval(replicas, calls)
        for listener in (self.view, self):
            replicas.listen(listener)
        get_applied_offset.serve(calls, self._applied_end)
        call_in_term.serve(calls, self._call_in_term)
        wait_until_applied.serve(calls, self._wait_applied)
        report_unregistered.serve(calls, self.registration.forgotten)
        announce_leaderships.serve(calls, self._led_elsewhere)
        self._lone_replicas.serve_peers()

    # ── the beginning ───────────────────────────────────────────────────────────────────────────────────────────────

    def startService(self) -> None:
        """Resume in the cluster that this node belongs to, or look for one."""
        super().startService()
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
        self._host.peer_disks.update(name, bool(hello.get("full", False)))
        try:
            self._try_formation()
        except OSError as error:  # the node's identity is not durable (durability rule 3)
            return self._host.drain.disk_failed(error)
        if not self.view.formed:
            return
        if name in self.view.state.former:
            self._calls.ask(name, report_unregistered).addErrback(lambda _gone: None)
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
                "NEB-1304 the controller's replica cannot be opened: {error}. "
                "If a restart does not help, and the other nodes have a "
                "quorum, start this node with a new --data-dir. Keep this one: "
                "it may have the only copy of a partition.",
                error=error,
            )
            return host.drain.disk_failed(error)
        later = partial(self._clock.callLater, 0)
        controller = Controller(replica, self._calls, self._any_member, later, self._on_applied, self._on_restored)
        controller.propagation = Propagation(self._clock, self._calls, partial(self._live_followers, replica))
        controller.serve_peers()
        self.view.follow(controller)
        replica.prefer(min(replica.members.voters, default=None) == self._identity.me)
        replica.watch(self.view.advanced)
        files = replicas.reopen()
        with replicas.together():
            opened = _some(files, self._clock.seconds)
            host.dormancy.election_queue.begin()
            self._on_restored(controller.state)
        replicas.begin_elections(self._links.connected)
        self._opened_some(files, opened)

    def _reopen(self, files: Iterator[GroupID]) -> None:
        """Open the next batch of replicas that have files.
        Between batches, the node does other work and sends heartbeats."""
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

    def stopping(self) -> None:
        self._stopped = True
        self.registration.stop()

    # ── what the controller decides ─────────────────────────────────────────────────────────────────────────────────

    def _on_applied(self, command: Command, outcome: Result) -> None:
        self._level_changed()
        self.assignment.applied(self.view.state, command, outcome)
        self.view.applied(command, outcome)
        self._removal.applied(command)
        self.registration.applied(command)

    def _on_restored(self, before: ClusterState) -> None:
        self._level_changed()
        self.assignment.restored(self.view.state)
        self.view.restored(before)
        self._removal.due = True

    def _level_changed(self) -> None:
        """Store the finalized level, which may have changed."""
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
        def unless_stopped() -> None:
            if not self._host.drain.stopped:  # the node's files may be closed by now
                call()

        self.view.advanced()
        if were_new and self._host.replicas.crowded:
            self._clock.callLater(BUSY_PAUSE_S, self._open_more, unless_stopped, self._clock.seconds() + LED_WITHIN_S)
        else:
            self._clock.callLater(0, unless_stopped)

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

    def _led_elsewhere(self, rows: Sequence[Leadership]) -> None:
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

    def _report_reassignment(self, group: GroupID, goal: tuple[Voter, ...]) -> None:
        """Report a finished reassignment to the controller. A lost report is repeated at the next tick."""
        submitted = self.view.submit(FinishReassign(group, tuple(voter.node for voter in goal)))
        submitted.addErrback(lambda failure: failure.trap(NebulaError) and None)

    def _live_followers(self, controller: Replica) -> list[NodeName]:
        members = (*controller.members.voters, *controller.members.learners)
        return [each.node for each in members if self._links.connected(each) and self.view.is_there(each.node)]

    def _call_in_term(self, group: GroupID, term: Term, name: str, params: Any) -> Deferred[Any]:
        """Execute a peer's call to a group's leader, unless its retry may have gone to another one (call rule 2)."""
        replica = self._host.replicas.groups.get(group)
        if replica is None or not replica.leads or replica.term != term:
            label = replica.name if replica is not None else f"Raft group {group}"
            raise OtherTerm(f"{self._identity.node} is not the leader of {label} in term {term}")
        return self._calls.answer(name, params)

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
        if len(opened) >= MAX_REOPENS_AT_ONCE or seconds() - began > REOPEN_TURN_S:
            break
    return opened


def configured_members(settings: NodeSettings) -> frozenset[NodeName]:
    """The names that a node was started with, its own among them."""
    return frozenset({settings.node, *settings.peers})


def registered_nodes(state: ClusterState) -> frozenset[Voter]:
    """All registered nodes: each follows the controller's log, if not as voter then as learner."""
    return frozenset(Voter(name, info.incarnation) for name, info in state.nodes.items())
