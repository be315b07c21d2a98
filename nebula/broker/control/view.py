"""ClusterView: what this node knows of the cluster: its state, and who leads what.

Topics and nodes come from the controller's applied state; leaders of local groups from Raft itself; leaders of groups
elsewhere from hints that their nodes send when leadership changes. A hint that is stale costs a redirect, never data.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable
from functools import partial

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure

from nebula.broker.calls.declaration import PeerCall
from nebula.broker.calls.transport_calls import get_applied_offset
from nebula.broker.control.calls import ControllerUnreachable, Leadership
from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.control.controller import Controller
from nebula.broker.control.links import Links
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import Once, WaitList, at_turn_end
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.access.auth_modes import SetAuthMode
from nebula.cluster.access.tokens import TokenCommand
from nebula.cluster.access.users import UserCommand
from nebula.cluster.commands import Command, DeleteTopic, RecreatePartition
from nebula.cluster.groups import Committed
from nebula.cluster.results import Result
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import PartitionPlacement, Topic
from nebula.levels import Level
from nebula.model import GroupID, NebulaError, NodeName, NotLeading, Offset, Term, TopicPartition, Voter

CURRENT_S = 1.0
"""How long a request waits for the controller's read point. That takes a heartbeat round, usually under 10 ms."""
CHANGE_S, AGAIN_S = 5.0, 0.05
"""How long a mutating request may wait for the read point (longer than an election, shorter than client timeouts), and
the retry interval.
"""
CATCH_UP_WAIT_S = 0.25
"""How long a metadata response waits for changes that other nodes have already applied. A heartbeat delivers them."""
ELECTION_WAIT_S = 1.0
"""How long responses may wait for a leader after a group is first seen without one. An election takes about 0.1 s."""


class ClusterView(ReplicaListener):
    """The cluster as this node sees it."""

    def __init__(self, me: Voter, replicas: Replicas, presence: Presence, links: Links, reactor: Clock) -> None:
        self.me = me
        """This node and its disk."""
        self.caught_up = False
        """Whether this node has applied all commands that were committed before its start. Until then it may not know
        of a topic."""
        self.is_stale = False
        """Other nodes have applied commands that do not reach this one, so its ACLs may be outdated.
        It serves no clients then."""
        self.behind_cut_links: frozenset[NodeName] = frozenset()
        """The nodes that can be called, if necessary through a third one, although a link to or from them is cut."""
        self.hung_disks: frozenset[NodeName] = frozenset()
        """The nodes whose syncs do not complete. The node's fitness checks set these three."""
        self.controller: Controller | None = None
        """This node's part of the controller; None until the cluster is formed."""
        self._replicas = replicas
        self._presence = presence
        self._links = links
        self._reactor = reactor
        self._unformed = ClusterState()
        self._listeners: list[ClusterListener] = []
        self._hints: dict[GroupID, tuple[Term, NodeName]] = {}
        """For each group, the term and the node of the latest leader announcement."""
        self._disks: dict[NodeName, str] = {}
        """The incarnation of each node's disk when this one met it last."""
        self._unled: dict[GroupID, float] = {}
        """Since when a group was found without a leader that can be reached."""
        self._waits = BoundedWaits(reactor)
        self.peer_check = PeerCheck(reactor, links, lambda: self.leader(CONTROLLER)[0])
        self.absence = UnreachableNodes(reactor.seconds, self.is_there)

    def listen(self, listener: ClusterListener) -> None:
        """Report to `listener` what happens to topics."""
        self._listeners.append(listener)

    # ── the cluster's state ─────────────────────────────────────────────────────────────────────────────────────────

    @property
    def formed(self) -> bool:
        """Whether this node belongs to a cluster."""
        return self.controller is not None

    @property
    def state(self) -> ClusterState:
        """The cluster state as applied on this node. Empty until the cluster is formed."""
        return self.controller.state if self.controller is not None else self._unformed

    def finalized(self, level: Level) -> bool:
        """Whether the cluster has finalized this level (`nebula.levels`), so that all nodes support and use it."""
        return self.state.finalized(level)

    def topic(self, name: str | None, topic_id: bytes | None = None) -> Topic | None:
        """The topic by its name or, where there is none, by its id; None if no topic here has it."""
        topics = self.state.topics
        if name:
            return topics.topics.get(name)
        return topics.by_id.get(topic_id.hex()) if topic_id else None

    def partition(self, group: GroupID) -> PartitionPlacement | None:
        """The partition that `group` replicates; None if there is none any more."""
        topics = self.state.topics
        tp = topics.by_group.get(group)
        return topics.topics[tp[0]].partitions[tp[1]] if tp is not None else None

    def node_id(self, name: NodeName | None) -> int:
        """A node's permanent id; -1 when unknown."""
        info = self.state.nodes.get(name) if name is not None else None
        return info.node_id if info is not None else -1

    @property
    def my_id(self) -> int:
        return self.node_id(self.me.node)

    @property
    def controller_id(self) -> int:
        """The ID of the node that leads the controller's log."""
        return self.node_id(self.leader(CONTROLLER)[0])

    def is_current_topic(self, name: str, row: Committed) -> bool:
        """Whether a committed offset belongs to the current topic of this name.
        A recreated topic starts over for every group."""
        topic = self.topic(name)
        return topic is None or not any(row.topic_id) or row.topic_id.hex() == topic.topic_id

    def submit(self, command: Command) -> Deferred[Result]:
        """Fires with what came of the command once it is applied at the controller.

        :raises ControllerUnreachable: (as failure) whether the command took effect is unknown.
        """
        if self.controller is None:
            return fail(ControllerUnreachable("the cluster is not formed yet"))
        return self.controller.submit(command)

    def follow(self, controller: Controller) -> None:
        """The cluster is formed: from now on its state is this controller's."""
        self.controller = controller

    # ── changes ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def applied(self, command: Command, outcome: Result) -> None:
        """A command was applied to the state."""
        if isinstance(command, DeleteTopic) and "error" not in outcome:
            self._unled.clear()
            for group in outcome["groups"]:
                self._hints.pop(group, None)
            self._notify_deleted(command.name, outcome["topic_id"])
        if isinstance(command, RecreatePartition) and "error" not in outcome:
            self._hints.pop(command.group, None)
            self._unled.pop(command.group, None)
            self._hint_changed(outcome["group"])
        if isinstance(command, UserCommand | TokenCommand | SetAuthMode):
            for listener in self._listeners:
                listener.credentials_changed()
        self._waits.changed()

    def restored(self, before: ClusterState) -> None:
        """The state came from a snapshot, this node's own or the leader's, and replaces `before`."""
        for topic_id in before.topics.by_id.keys() - self.state.topics.by_id.keys():
            self._notify_deleted(before.topics.by_id[topic_id].name, topic_id)
        for listener in self._listeners:
            listener.restored()
        self._hints = {group: hint for group, hint in self._hints.items() if not self._is_deleted(group)}
        self._unled.clear()
        self._waits.changed()

    def _notify_deleted(self, name: str, topic_id: str) -> None:
        for listener in self._listeners:
            listener.topic_deleted(name, topic_id)

    def _is_deleted(self, group: GroupID) -> bool:
        """Whether the group belonged to a deleted topic. Group IDs only grow, so a higher one may still be created."""
        return CONTROLLER < group < self.state.next_group and group not in self.state.topics.by_group

    def _notify_changed(self, name: str) -> None:
        for listener in self._listeners:
            listener.topic_changed(name)

    def advanced(self) -> None:
        """Recheck waiting responses after more commands were applied, replicas were opened, or a leader changed."""
        self._waits.changed()

    def become_current(self) -> None:
        """Record that all commands committed before this start are applied,
        which replicas and responses may be waiting for."""
        self.caught_up = True
        self._waits.changed()

    def opened(self, replica: Replica) -> None:
        self.members_changed(replica)
        self._waits.changed()

    def closing(self, replica: Replica) -> None:
        self.members_changed(replica)

    def members_changed(self, replica: Replica) -> None:
        if replica.tp is not None:
            self._notify_changed(replica.tp.topic)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        self.members_changed(replica)
        if replica.leader is not None:
            self._unled.pop(replica.group, None)
        self._waits.changed()

    # ── who is there ────────────────────────────────────────────────────────────────────────────────────────────────

    def tick(self) -> None:
        """Update which nodes are unreachable. Called once a second."""
        self.absence.tick(self.state.nodes)

    def is_there(self, name: NodeName) -> bool:
        """Whether a node runs and can be called, directly or through a third one."""
        return name == self.me.node or self._presence.there(name) or name in self.behind_cut_links

    @property
    def is_isolated(self) -> bool:
        """Whether this node has working links to no majority, while the others may form one.
        It then misses their elections."""
        unreachable_nodes = [
            name for name in self.state.nodes if name in self.behind_cut_links or not self.is_there(name)
        ]
        return 2 * sum(not self._links.ended(name) for name in unreachable_nodes) > len(self.state.nodes)

    def up(self) -> dict[NodeName, str]:
        """The nodes that are there, this one too, and the incarnations of their disks."""
        others = {
            name: str(hello["incarnation"]) for name, hello in self._links.hellos().items() if self.is_there(name)
        }
        nodes = self.state.nodes
        cut = {name: nodes[name].incarnation for name in self.behind_cut_links if name in nodes}
        return {self.me.node: self.me.incarnation} | cut | others

    def unwritable_disks(self) -> set[NodeName]:
        """The nodes whose disks are full or hung."""
        others = {name for name, hello in self._links.hellos().items() if hello.get("full", False)} | self.hung_disks
        return others | {self.me.node} if self._replicas.disk_full else others

    # ── leaders ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def leader(self, group: GroupID) -> tuple[NodeName | None, Term]:
        """The leader of `group`, as far as this node knows, and its term."""
        local = self._replicas.groups.get(group)
        hint = self._hints.get(group)
        # A replica has not heard of an election if the link to the new leader is cut.
        is_outdated = (
            local is not None and hint is not None and hint[0] > local.term and hint[1] in self.behind_cut_links
        )
        if local is not None and local.leader is not None and not is_outdated:
            return local.leader.node, local.term
        if hint is not None:
            return hint[1], hint[0]
        return None, local.term if local is not None else 0

    def live_leader(self, group: GroupID) -> tuple[NodeName | None, Term]:
        """Like `leader`, but no leader if this node is not connected to it."""
        name, term = self.leader(group)
        if name is None or not (name == self.me.node or self._is_leader_reachable(group, name)):
            return None, term
        self._unled.pop(group, None)
        return name, term

    def ask_leader[**P, R](
        self, group: GroupID, call: PeerCall[P, R], /, *args: P.args, **none: P.kwargs
    ) -> Deferred[R]:
        """Call the leader of a Raft group, which may be this node. :raises NotLeading: (as failure) there is none."""
        name, term = self.live_leader(group)
        if name is None:
            tp = self.state.topics.by_group.get(group)
            return fail(NotLeading(f"{TopicPartition(*tp) if tp else f'Raft group {group}'} has no leader"))
        return self._links.peer_calls.ask_in_term(name, group, term, call, *args, **none)

    def _is_leader_reachable(self, group: GroupID, name: NodeName) -> bool:
        """Whether the leader is reachable. A node that came back with a different disk is not the leader (if the disk
        is known), and a node that is missing from the broker list is never reported as leader.
        """
        if name in self.behind_cut_links:
            return True
        if name in self.absence:
            return False
        local = self._replicas.groups.get(group)
        leader = local.leader if local is not None else None
        return self._links.connected(leader) if leader is not None else self._links.up(name)

    def met(self, peer: Voter) -> None:
        """Handle a node's hello. If its disk has changed, forget its announced leaderships."""
        if self._disks.get(peer.node, peer.incarnation) != peer.incarnation:
            for group in [group for group, hint in self._hints.items() if hint[1] == peer.node]:
                del self._hints[group]
                self._hint_changed(group)
        self._disks[peer.node] = peer.incarnation

    def unled_lately(self, group: GroupID) -> bool:
        """Whether the group has only recently lost its leader.
        A group that stays leaderless is not worth waiting for."""
        if self.live_leader(group)[0] is not None:
            return False
        now = self._reactor.seconds()
        return bool(now - self._unled.setdefault(group, now) < ELECTION_WAIT_S)

    def hinted(self, rows: Iterable[Leadership]) -> None:
        """Record a peer's announcement of the groups that it leads."""
        for group, term, name in rows:
            known = self._hints.get(group, (0, ""))
            if term >= known[0] and (term, name) != known and not self._is_deleted(group):
                self._hints[group] = (term, name)
                self._hint_changed(group)
        self._waits.changed()

    def _hint_changed(self, group: GroupID) -> None:
        tp = self.state.topics.by_group.get(group)
        if tp is not None:
            self._notify_changed(tp[0])

    # ── waiting ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def wait_until(self, check: Callable[[], bool], seconds: float) -> Deferred[None]:
        """Fires when `check` is true or `seconds` have passed. `check` runs whenever topics or leaders change."""
        return self._waits.wait(check, seconds)

    def wait_for_seen_topics(self) -> Deferred[None]:
        """Fire once this node knows every topic that a client may have learned of from another node, or after
        CATCH_UP_WAIT_S.

        Nodes apply the controller's commands within milliseconds of each other. librdkafka discards its queued records
        for partitions that a response omits, so no response may be older than the previous one. Unlike
        `wait_for_controller`, this needs only a liveness check from the controller.
        """
        controller, peer_check = self.controller, self.peer_check
        if controller is None:
            return succeed(None)

        def wait_until_applied(_none: None) -> Deferred[None]:
            decided = peer_check.decided
            return self.wait_until(lambda: controller.applied >= decided, CATCH_UP_WAIT_S)

        return peer_check.wait().addCallback(wait_until_applied)

    async def confirm_state(self) -> bool:
        """Whether this node has applied all commands committed before this call.
        False if that is unknown after a short wait.

        A conclusion from the absence of a topic, or from its ID, needs this.
        A node that has just started may lead partitions while its cluster state is arbitrarily old.
        """
        if self.controller is None:
            return False
        controller = self.controller
        try:
            decided = await controller.read_point()
        except NebulaError:
            return False
        await self.wait_until(lambda: controller.applied >= decided, CURRENT_S)
        return controller.applied >= decided

    def wait_for_controller(self, patient: bool = False) -> Deferred[None]:
        """Fire once this node has applied all commands committed before this call. Never fails.

        Without a controller, it fires immediately, or retries if `patient`, since a change needs one anyway. If the
        controller does not respond, it fires after `CURRENT_S` or `CHANGE_S`. If the controller has responded, this
        node knows that it is behind, and waits up to `CHANGE_S`.
        """
        controller, decided = self.controller, list[Offset]()
        if controller is None:
            return succeed(None)

        def ask() -> None:
            controller.read_point().addCallbacks(on_read_point, unknown)

        def on_read_point(offset: Offset) -> None:
            decided.append(offset)
            self._waits.changed()

        def unknown(failure: Failure) -> None:
            failure.trap(NebulaError)
            if not patient:
                on_read_point(0)
            elif not done.called:
                self._reactor.callLater(AGAIN_S, ask)

        done = self.wait_until(lambda: bool(decided), CHANGE_S if patient else CURRENT_S)
        ask()
        return done.addCallback(
            lambda _none: self.wait_until(lambda: not decided or controller.applied >= decided[0], CHANGE_S)
        )


UNREACHABLE_S = 10.0
"""Seconds after which a node is left out; Kafka's broker.session.timeout.ms is 9 s."""


class UnreachableNodes:
    """The nodes that have been unreachable for a while. Metadata omits them, as Kafka omits fenced brokers.

    Tools query every listed node for its groups, and fail or hang for half a minute if one is down. A node that merely
    restarts stays listed, so that clients keep its address. A node that reaches no majority omits none: the fault may
    be its own, and clients forget the brokers that are not listed.

    Reachability is polled, so a failure is noticed up to a second late.
    """

    def __init__(self, clock: Callable[[], float], is_reachable: Callable[[NodeName], bool]) -> None:
        self._clock = clock
        self._there = is_reachable
        self._since: dict[NodeName, float] = {}
        """When each unreachable registered node was first missed."""
        self._has_majority = True

    def tick(self, registered: Collection[NodeName]) -> None:
        """Update the set of registered nodes that are unreachable."""
        now = self._clock()
        self._since = {name: self._since.get(name, now) for name in registered if not self._there(name)}
        self._has_majority = 2 * len(self._since) < len(registered)

    def __contains__(self, name: NodeName) -> bool:
        """Whether the node has been unreachable for long, and still is. A node that is back may lead immediately and
        must be listed: an unlisted leader permanently stops kafka-python's producer from sending anything.
        """
        if name not in self._since or not self._has_majority:
            return False
        return self._clock() - self._since[name] >= UNREACHABLE_S and not self._there(name)


# Short, bounded waits for a condition of the cluster, such as a topic existing or leaders being known.
#
# Clients request metadata the moment a leader fails or a topic is created. An immediate response would be useless, and
# they would retry only after a backoff that is longer than the election (librdkafka: 0.1 to 1 s).

NOTICE_S = 0.05
"""How long to wait for a peer's liveness response. A live one responds in a millisecond or two."""
DECISION_S = 0.25
"""How long to wait for the controller's response, without which recently created or grown topics are unknown."""
WAITS_PER_TURN = 250
"""The waits that are checked in one reactor turn. Each is checked whenever a leader changes."""


class PeerCheck:
    """Detects nodes that have just failed, and learns how far peers have applied the controller's log.

    A client that loses its connection to a dying node asks for metadata immediately, possibly before this node's own
    connection closes: the OS closes a process's sockets one by one, over tens of milliseconds. So every peer is pinged,
    and one that responds was alive after the client's request. Each response has the peer's applied offset in the
    controller's log, since the client may have come from that peer. One round runs at a time; later callers wait for
    the next.
    """

    def __init__(self, reactor: Clock, links: Links, controller: Callable[[], NodeName | None] = lambda: None) -> None:
        self.reactor = reactor
        self.links = links
        self.controller = controller
        """Names the node that leads the controller's group. No other has applied more of its log."""
        self.decided: Offset = 0
        """The highest end of the controller's log that a peer has reported."""
        self._asked = WaitList[None]()
        """The callers waiting for the next round."""
        self._in_progress = False

    def wait(self) -> Deferred[None]:
        """Fires when all peers have responded or are gone, at the latest after the time of two rounds. Never fails."""
        done = self._asked.add()
        if not self._in_progress:
            self._round()
        return done

    def _round(self) -> None:
        asked, self._asked, self._in_progress = self._asked, WaitList(), True

        def finished() -> None:
            self._in_progress = False
            if self._asked:
                self._round()
            asked.fire(None)

        PeerCheckRound(self, finished).begin()


class PeerCheckRound:
    """One question to all peers. A peer that hangs is waited for until NOTICE_S, the controller until DECISION_S."""

    def __init__(self, peer_check: PeerCheck, finished: Callable[[], None]) -> None:
        self._peer_check = peer_check
        self._on_finished = finished
        self._silent = dict.fromkeys(peer_check.links.hellos())
        self._late = False
        self._timers = [
            peer_check.reactor.callLater(NOTICE_S, self._overdue),
            peer_check.reactor.callLater(DECISION_S, self._end),
        ]

    def begin(self) -> None:
        for name in [*self._silent]:
            self._peer_check.links.peer_calls.ask(name, get_applied_offset).addBoth(self._on_response, name)
        self._check()

    def _on_response(self, response: object, name: NodeName) -> None:
        if isinstance(response, int):
            self._peer_check.decided = max(self._peer_check.decided, response)
        self._silent.pop(name, None)
        self._check()

    def _overdue(self) -> None:
        self._late = True
        self._check()

    def _check(self) -> None:
        if not self._silent or (self._late and self._peer_check.controller() not in self._silent):
            self._end()

    def _end(self) -> None:
        timers, self._timers = self._timers, []
        for timer in timers:
            if timer.active():
                timer.cancel()
        if timers:
            self._on_finished()


class BoundedWaits:
    """Checks that wait to become true. Their number is bounded by the requests in flight."""

    def __init__(self, reactor: Clock) -> None:
        self._reactor = reactor
        self._waits: dict[Deferred[None], Callable[[], bool]] = {}
        self._check_soon = Once(partial(at_turn_end, reactor), self._begin_pass)
        self._unchecked: deque[Deferred[None]] = deque()
        """The rest of the current pass."""
        self._needs_pass = False

    def wait(self, check: Callable[[], bool], seconds: float) -> Deferred[None]:
        """Fires when `check` is true after a change, or when `seconds` are over; it never fails."""
        done: Deferred[None] = Deferred()
        if check():
            done.callback(None)
            return done
        self._waits[done] = check
        timer = self._reactor.callLater(seconds, self._end, done)

        def finished(outcome: None) -> None:
            if timer.active():
                timer.cancel()
            return outcome

        return done.addBoth(finished)

    def changed(self) -> None:
        """Schedule one check of the waiting conditions at the end of this reactor turn."""
        if self._waits:
            self._check_soon()

    def _begin_pass(self) -> None:
        self._needs_pass = True
        if not self._unchecked:
            self._check_some()

    def _check_some(self) -> None:
        if not self._unchecked:
            self._unchecked, self._needs_pass = deque(self._waits), False
        some = [self._unchecked.popleft() for _ in range(min(len(self._unchecked), WAITS_PER_TURN))]
        if self._unchecked:
            self._reactor.callLater(0, self._check_some)
        elif self._needs_pass:
            self._reactor.callLater(0, self._begin_pass)
        for done in [done for done in some if done in self._waits and self._waits[done]()]:
            self._end(done)

    def _end(self, done: Deferred[None]) -> None:
        if self._waits.pop(done, None) is not None:
            done.callback(None)
