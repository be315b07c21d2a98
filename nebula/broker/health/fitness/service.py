"""NodeFitness: observes this node once a second, applies the fitness table, and acts on the result."""

from collections.abc import Callable, Iterable, Iterator

from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.health.fitness.checks import (
    CHECKS,
    CLIENT_PORTS,
    COMMITS,
    DEAD_DISK_S,
    DISK_SPACE,
    LINKS,
    MAX_COMMIT_WAIT_S,
    MAX_SLOW_SYNCS_S,
    SLOW_SYNCS,
    FitnessCheck,
    Observations,
    Storage,
    describe_blocked,
    describe_slow,
)
from nebula.broker.health.fitness.client_ports import ClientPorts
from nebula.broker.health.fitness.handover import ClusterFitness, Handover
from nebula.broker.health.fitness.quorum import NodeLimits, NodePair, PartialFailures
from nebula.broker.health.fitness.recent_cuts import RecentCuts
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.calls import NodeStatus
from nebula.broker.network.link_monitor import LinkMonitor
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.process.clock import DatedClock, Timer
from nebula.broker.process.counters import Sample
from nebula.broker.process.repeated import Repeated
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.replicas.repair import Repairs
from nebula.broker.replicas.replica import Replica
from nebula.model import NodeName, Position
from nebula.raft.leader import majority_of

CHECK_INTERVAL_S, HANDOVER_INTERVAL_S = 1.0, 0.1
"""Seconds between observations, and between batches of transfers."""
MAX_ELAPSED_S = 1.5
"""The maximum time that one interval adds to a duration.

If this process was paused, the awaited messages may be unread in its buffers.
"""
SYNCS_PER_ELECTION = 4
"""An election waits for the candidate's ballot and then for a voter's, and each is synced to two files."""


class NodeFitness(NodeService):
    """The fitness of one node, and what it knows of the others'."""

    log = Logger()

    def __init__(
        self,
        cluster: ClusterView,
        host: ReplicaHost,
        peers: Peers,
        data: DataDirectory,
        repairs: Repairs,
        clock: DatedClock,
        *,
        listeners: Listeners,
        refuse_clients: Callable[[str], None],
        on_cut: Callable[[NodeName], None],
        election_timeout: float,
    ) -> None:
        """`refuse_clients` gets the reason, or an empty string when it has ended.
        `on_cut` gets a node whose link was just cut."""
        self._cluster = cluster
        self._replicas = host.replicas
        self._presence = host.presence
        self._steady = host.dormancy.steady
        self._data = data
        self._repairs = repairs
        self._clock = clock
        self._refuse_clients = refuse_clients
        self._on_cut = on_cut
        self._listeners = listeners
        self._election_timeout = election_timeout
        self._me = cluster.me.node
        self._recent_cuts = RecentCuts()
        self.links = LinkMonitor(peers, self._status)
        self.client_ports = ClientPorts(self._me, peers, listeners)
        self.handover = Handover(host.replicas, host.presence.reached, clock.seconds)
        self.failed: dict[FitnessCheck, str] = {}
        """The checks that this node fails, with their findings."""
        self._found_at: dict[FitnessCheck, float] = {}
        self._timer = Repeated(clock, self._tick, lambda: CHECK_INTERVAL_S)
        self._observed_at = clock.seconds()
        self._sync_age_s = 0.0
        self._metadata_lag = 0, 0.0
        """The applied offset, and for how long it has stayed behind a peer's."""
        self._commit_waits: dict[Replica, tuple[Position, float]] = {}
        """The leaders with uncommitted entries: their commit, and for how long it has not moved."""
        self._is_unfit = False
        self._next_batches: list[Timer] = []

    def serve_peers(self) -> None:
        self.links.serve_peers()
        self.client_ports.serve_peers()

    def startService(self) -> None:
        super().startService()
        self._timer.start()

    def disk_failed(self) -> None:
        self.stopping()

    def stopping(self) -> None:
        self._timer.stop()
        for timer in self._next_batches:
            if timer.active():
                timer.cancel()
        self.client_ports.stop()

    # ── reports ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def findings(self) -> list[str]:
        """The reasons why this node is unfit."""
        return [text for check, text in self.failed.items() if check.is_unfit]

    def faults(self) -> Iterator[tuple[ProblemKind, NodeName, str, str]]:
        """The kind, node, finding and advice of this node's faults, even if all have them, and of peers with faulty
        links to it.
        """
        for check, text in self.failed.items():
            if check.kind is not None:
                yield check.kind, self._me, text, self._advice(check)
        if CLIENT_PORTS not in self.failed and (blocked := self.client_ports.blocked):
            yield ProblemKind.FITNESS, self._me, describe_blocked(self._me, blocked), self._advice(CLIENT_PORTS)
        if SLOW_SYNCS not in self.failed and (seconds := self._slow_sync_s()):
            yield ProblemKind.FITNESS, self._me, describe_slow(self._me, seconds), self._advice(SLOW_SYNCS)
        cuts = _peers_by_node(self._recent_cuts.links)
        for name, status in self.links.statuses.items():
            if status.link_fault and self._me in cuts.get(name, ()):
                yield ProblemKind.FITNESS, name, status.link_fault, LINKS.advice

    def _advice(self, check: FitnessCheck) -> str:
        return check.advice.format(node=self._me)

    @property
    def limits(self) -> NodeLimits:
        """The effects of this node's failed checks on the other nodes."""
        limiting = [check for check in self.failed if check.storage or check.stops_writes]
        return NodeLimits(
            max((check.storage for check in limiting), default=Storage.RELIABLE),
            not any(check.stops_writes for check in limiting),
            self._advice(limiting[0]) if limiting else "",
        )

    @property
    def suspected_peers(self) -> list[NodeName]:
        """The peers whose links have an overdue probe, or were cut recently."""
        return sorted(_peers_by_node(self._recent_cuts.links).get(self._me, set()).union(self.links.overdue))

    @property
    def is_disk_dead(self) -> bool:
        return self._sync_age_s > DEAD_DISK_S

    def samples(self) -> Iterator[Sample]:
        for check in CHECKS.values():
            if check.is_unfit:
                yield "nebula_unfit", (check.name,), int(check in self.failed)

    def _status(self) -> NodeStatus:
        controller = self._cluster.controller
        return NodeStatus(
            self._me,
            [check.sent_as or check.name for check in self.failed if check.is_unfit],
            controller.applied if controller is not None else 0,
            controller is not None and controller.replica.members.has_live_leader,
            self.links.unanswered,
            self.links.cut,
            list(filter(self.links.passes_small_packets, self.links.cut)),
            self.failed.get(LINKS, ""),
            self._data.is_stalled(),
        )

    def _slow_sync_s(self) -> float:
        slow = self._data.slow_syncs
        return slow.latest_s if slow.lasting_s >= MAX_SLOW_SYNCS_S else 0.0

    # ── one round ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _tick(self, _late: float) -> None:
        now = self._clock.seconds()
        elapsed, self._observed_at = min(now - self._observed_at, MAX_ELAPSED_S), now
        self._data.tick()
        if not self._cluster.formed:
            return
        self.links.tick(name for name in self._cluster.state.nodes if name != self._me)
        cut_links, unanswered = self._links(lambda each: each.cut), self._links(lambda each: each.unanswered)
        self._recent_cuts.tick(now, cut_links, unanswered, {self._me, *self.links.statuses})
        cuts, recent_cuts = _peers_by_node(cut_links), _peers_by_node(self._recent_cuts.links)
        self.client_ports.tick(name for name in self.links.statuses if name not in cuts.get(self._me, ()))
        stalled = self._stalled_leaders(elapsed, cuts)
        self._run_checks(self._observe(elapsed, recent_cuts, stalled), now)
        self._update_view(cuts)
        was_unfit, unfit = self._is_unfit, self._unfit_nodes()
        self._is_unfit = self._me in unfit
        if not was_unfit:  # wait one round for the others' statuses: replicas fill their disks at the same time
            unfit.discard(self._me)
        self.handover.fitness = ClusterFitness(
            unfit,
            self._with_suspected(recent_cuts),
            stalled={each.group for each in stalled if COMMITS in self.failed},
            failures=self._failures(cut_links, unanswered | self._recent_cuts.links),
            accepts_writes=self.limits.accepts_writes,
            blocked=() if self.client_ports.blocked else self.client_ports.blocked_peers,
        )
        self._hand_over()

    def _hand_over(self) -> None:
        if self._cluster.caught_up and self.handover.tick():
            pending = (timer for timer in self._next_batches if timer.active())
            self._next_batches = [*pending, self._clock.callLater(HANDOVER_INTERVAL_S, self._hand_over)]

    def _observe(self, elapsed: float, cuts: dict[NodeName, set[NodeName]], stalled: list[Replica]) -> Observations:
        self._sync_age_s = min(self._data.sync_age_s, self._sync_age_s + elapsed)
        own = cuts.get(self._me, set())
        cut_from = sorted(name for name in own if len(cuts[name]) <= len(own))
        return Observations(
            self._me,
            is_disk_full=self._data.space.is_disk_full,
            lacks_descriptors=self._data.space.lacks_descriptors,
            lacks_inodes=self._data.usage.lacks_inodes,
            has_free_bytes=self._data.usage.free > 0 or not self._data.usage.size,  # some file systems report no size
            is_in_memory=self._data.is_in_memory,
            expired_certificates=[
                each.location for each in self._listeners.own_certificates if each.has_expired(self._clock.wall_ms())
            ],
            sync_age_s=self._sync_age_s,
            slow_sync_s=self._slow_sync_s(),
            has_faster_peer=not all(each.was_sync_slow for each in self.links.statuses.values()),
            repairs=len(self._repairs),
            metadata_lag_s=self._metadata_lag_s(elapsed),
            stalled=[replica.name for replica in stalled],
            cut_from=cut_from,
            loses_large_packets=any(self.links.loses_large_packets(self._me, name) for name in cut_from),
            blocked_ports=self.client_ports.blocked,
            reaches_client_ports=self.client_ports.reaches_peers,
        )

    def _statuses(self) -> tuple[NodeStatus, ...]:
        return self._status(), *self.links.statuses.values()

    def _links(self, peers_of: Callable[[NodeStatus], list[NodeName]]) -> frozenset[NodePair]:
        """The links that either end lists in its status."""
        return frozenset(frozenset((each.node, peer)) for each in self._statuses() for peer in peers_of(each))

    def _failures(self, cuts: frozenset[NodePair], suspected_cuts: frozenset[NodePair]) -> PartialFailures:
        """The failures that decide whether a node can be elected."""
        slow = self._failing_nodes(lambda check: check.storage is Storage.UNRELIABLE)
        # A peer does not report how slow it is.
        # If all disks are slow and the election timeout allows for this one, it stands for all.
        if not 0 < self._data.slow_syncs.latest_s <= self._election_timeout / SYNCS_PER_ELECTION:
            slow.update(each.node for each in self._statuses() if each.was_sync_slow)
        unwritable = self._failing_nodes(lambda check: check.storage is Storage.FAILED)
        unwritable |= self._cluster.unwritable_disks() - self._cluster.hung_disks
        return PartialFailures(frozenset(unwritable), cuts, suspected_cuts, unreliable=frozenset(slow))

    def _with_suspected(self, cuts: dict[NodeName, set[NodeName]]) -> dict[NodeName, set[NodeName]]:
        """Add the peers' unanswered probes of the nodes from which this one is cut off.

        A peer's status is a round old.
        Two nodes that find their cuts in the same round would each take the other for fitter.
        """
        own = cuts.get(self._me, set())
        return cuts | {
            name: cuts.get(name, set()) | own.intersection(status.unanswered)
            for name, status in self.links.statuses.items()
        }

    def _metadata_lag_s(self, elapsed: float) -> float:
        applied, (before, lag_s) = self._status().applied, self._metadata_lag
        is_behind = any(each.has_controller and each.applied > applied for each in self.links.statuses.values())
        lag_s = lag_s + elapsed if is_behind and applied == before and self._cluster.caught_up else 0.0
        self._metadata_lag = applied, lag_s
        return lag_s

    def _stalled_leaders(self, elapsed: float, cuts: dict[NodeName, set[NodeName]]) -> list[Replica]:
        """The leaders whose commits stand still for no known reason."""
        before, self._commit_waits = self._commit_waits, {}
        steady, self._steady.stalled = self._steady.stalled, {}
        if self._replicas.crowded:  # thousands of elections take their time, and more would not help
            return []
        for replica in dict.fromkeys((*before, *steady, *self._replicas.active.values())):
            if replica.leads and replica.commit < replica.end:
                commit, waited_s = before.get(replica, (None, 0.0))
                self._commit_waits[replica] = replica.commit, waited_s + elapsed if commit == replica.commit else 0.0
        overdue = [
            replica for replica, (_commit, waited_s) in self._commit_waits.items() if waited_s > MAX_COMMIT_WAIT_S
        ]
        known_faulty = self._unfit_nodes() | cuts.get(self._me, set()) if overdue else set()
        return [replica for replica in overdue if self._has_fit_majority(replica, known_faulty)]

    def _has_fit_majority(self, replica: Replica, known_faulty: set[NodeName]) -> bool:
        voters = replica.members.voters
        present = (each for each in voters if each.node == self._me or self._presence.reached(each))
        return sum(each.node not in known_faulty for each in present) >= majority_of(len(voters))

    def _run_checks(self, observations: Observations, now: float) -> None:
        previously_failed, self.failed = self.failed, {}
        for check in CHECKS.values():
            if finding := check.finds(observations):
                self.failed[check], self._found_at[check] = finding, now
            elif check in previously_failed and now < self._found_at[check] + check.hold_s:
                self.failed[check] = previously_failed[check]
            if check is DISK_SPACE or (check in self.failed) == (
                check in previously_failed
            ):  # `Space` logs a full disk
                continue
            if check in previously_failed:
                self.log.info("{node} passes the fitness check {check} again", node=self._me, check=check.name)
            elif check.is_unfit:
                text = "NEB-1320 {finding} Its leaderships move only where a fitter node can be elected. {advice}"
                self.log.warn(text, finding=finding, advice=self._advice(check))
            else:
                self.log.warn("{finding} {advice}", finding=finding, advice=self._advice(check))

    def _failing_nodes(self, is_relevant: Callable[[FitnessCheck], bool]) -> set[NodeName]:
        """The nodes that fail a relevant check.

        An unknown check, which a later release has added, counts as relevant.
        """
        statuses = self._statuses()
        return {
            each.node
            for each in statuses
            if any(name not in CHECKS or is_relevant(CHECKS[name]) for name in each.unfit)
        }

    def _unfit_nodes(self) -> set[NodeName]:
        """The nodes that should lead nothing."""
        # A certificate that all nodes share expires on all. Other listeners may work, so other faults must still move
        # leaderships.
        ignored = CLIENT_PORTS if all(CLIENT_PORTS.name in each.unfit for each in self._statuses()) else None
        unfit = self._failing_nodes(lambda check: check.affects_all and check is not ignored)
        return unfit | self._cluster.unwritable_disks()

    def _update_view(self, cuts: dict[NodeName, set[NodeName]]) -> None:
        cluster = self._cluster
        cluster.hung_disks = frozenset(self._failing_nodes(lambda check: check.storage is not Storage.RELIABLE))
        before = cluster.behind_cut_links
        cluster.behind_cut_links = frozenset(filter(self.links.can_call, cuts.get(self._me, ())))
        for name in sorted(cluster.behind_cut_links - before):
            self._on_cut(name)
        refusal = next((text for check, text in self.failed.items() if check.refuses_clients), "")
        if bool(refusal) != cluster.is_stale:
            cluster.is_stale = bool(refusal)
            self._refuse_clients(refusal)


def _peers_by_node(links: Iterable[NodePair]) -> dict[NodeName, set[NodeName]]:
    """For each node, the other ends of its `links`."""
    peers: dict[NodeName, set[NodeName]] = {}
    for link in links:
        for name in link:
            peers.setdefault(name, set()).update(link - {name})
    return peers
