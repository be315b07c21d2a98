"""Assembles the replicas of one disk and everything that drives them.

The node, the simulator, the tests and the benchmarks all build this host, and differ only in its environment: a real
disk and sockets, or simulated ones. So the simulation covers the production code, including its wiring.
"""

from collections.abc import Callable

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.disk.space import retry_if_disk_full
from nebula.broker.process.clock import Clock, pause
from nebula.broker.replicas.calls import propose_dormancy, report_broken_replica
from nebula.broker.replicas.confirmation import DormantReads, UnconfirmedLeaders
from nebula.broker.replicas.dormancy import Dormancy
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.environment import CONTROLLER, ReplicaEnvironment
from nebula.broker.replicas.peer_disks import PeerDisks
from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.repair import Repairs
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import MANY_GROUPS, Replicas
from nebula.broker.replicas.steady import MANY_WATCHED
from nebula.model import NebulaError, NodeName, Voter
from nebula.raft import RaftSettings
from nebula.storage import BallotJournal

TICK = 0.02
"""Seconds between ticks of all groups while one of them may need an election; a fifth of the heartbeat interval."""
MAX_GROUPS_AT_FULL_RATE, MAX_TICK_S = 200, 0.05
"""Where more groups are awake, they are ticked less often: a tick of a thousand takes some milliseconds. At most this
long between two ticks: heartbeats are late by half their interval then, and elections by a twentieth of their timeout.
"""
TICK_CALM, TICK_IDLE = 0.1, 0.2
"""The maximum tick interval on a healthy node, and when all partitions are dormant too.
Groups and transactions use the same ticks."""

UNREACHED = 2.0
"""Election timeouts without a majority in reach until this node gives up the sleeping groups that it leads."""
HAND_OVER_S = 5.0
"""How long a stop waits for others to take over. A transfer takes milliseconds, on a busy machine a second.
Some supervisors kill ten seconds after the signal."""


class ReplicaHost:
    """The replicas of one disk, with their ballot journal, drain, dormancy and view of the other nodes."""

    def __init__(
        self,
        me: Voter,
        environment: ReplicaEnvironment,
        settings: RaftSettings,
        failed: Callable[[BaseException], None],
        gave_up: Callable[[Replica, NebulaError], None] = lambda _replica, _error: None,
        repairs: Repairs | None = None,
    ) -> None:
        """Open the ballots, and create the parts that the replicas share.

        :param failed: called when the disk has failed, which stops all replicas.
        :param gave_up: called when one replica has failed; the others continue.
        :param repairs: without it, a corrupt replica stays closed until the next start.
        """
        self.ballots = retry_if_disk_full(
            environment.space, BallotJournal.open, environment.disk, environment.directory
        )
        self._gave_up = gave_up
        self._calm_pause = min(max(TICK, settings.heartbeat), TICK_CALM)
        self._idle_pause = max(self._calm_pause, min(2 * settings.heartbeat, settings.election_timeout / 5, TICK_IDLE))
        self.presence = Presence(environment.peers, environment.clock, settings)
        self.peer_disks = PeerDisks(me, self.presence, self._detach_refusing_leaders)
        self.drain = Drain(
            environment,
            self.ballots,
            self.peer_disks,
            failed,
            self._broken,
            lambda: self.replicas.step_down_after_pause(),
            lambda group: self.replicas.find_chain(group),
            lambda: self.replicas.write_marks(),
        )
        self.replicas = Replicas(
            me,
            environment,
            self.ballots,
            self.drain,
            self.presence,
            settings,
            lambda replica: self.sleeping_reads.confirmed(replica),
            lambda asleep: self.doubted_leaders.doubt(asleep),
            repairs,
        )
        self.dormancy = Dormancy(
            self.replicas,
            self.presence,
            environment.peers,
            environment.clock,
            settings,
            lambda asleep: self.doubted_leaders.doubt(asleep),
        )
        self.sleeping_reads = DormantReads(
            self.replicas, self.presence, environment.clock, environment.at_turn_end, self.dormancy.steady.ask_follower
        )
        self.doubted_leaders = UnconfirmedLeaders(
            self.presence,
            self.sleeping_reads.confirmed,
            self.dormancy.election_queue.wait,
            environment.clock,
            UNREACHED * settings.election_timeout,
        )

    @property
    def pause(self) -> float:
        """Seconds until the next tick.
        Where all is well, nothing is due between heartbeats; an idle node leaves out every other one."""
        replicas, active = self.replicas, self.replicas.active
        if (
            CONTROLLER in active
            and not (self.presence.silent or replicas.is_changing or self.dormancy.has_work or self.doubted_leaders)
            and all(replica.raft.elector.is_calm for replica in active.values())
        ):
            if replicas.activity.watched > MANY_WATCHED:
                return max(TICK, self._calm_pause * MANY_WATCHED / replicas.activity.watched)
            return self._idle_pause if len(active) == 1 and not replicas.activity.watched else self._calm_pause
        return min(TICK * (1 + len(active) / MAX_GROUPS_AT_FULL_RATE), MAX_TICK_S)

    def tick(self, late: float = 0.0) -> None:
        """Let time pass for all replicas. `late`: by how many seconds this tick comes later than it was due."""
        if not self.replicas.step_down_after_pause():
            # first: with a heartbeat due no group falls asleep, and one may be due at every tick
            self.dormancy.propose_sleep()
            self.replicas.tick(late)
        self.dormancy.tick()
        self.sleeping_reads.tick()
        self.doubted_leaders.tick()

    async def hand_over(self, clock: Clock) -> None:
        """Before shutdown, transfer every leadership that a live node can take, and wait until others lead.

        All local writes are committed first, so their clients get responses. An abandoned transfer is restarted.
        Transfers wake dormant groups, so these go only as fast as others become dormant. If there are very many, the
        last ones elect a leader after this node has exited (`dormancy.py`).
        """
        deadline, active = clock.seconds() + HAND_OVER_S, self.replicas.active
        while clock.seconds() < deadline:
            awake = sum(replica.serving for replica in active.values())
            if not self.replicas.hand_over(self.presence.reached, awake + max(1, MANY_GROUPS - len(active))):
                return
            await pause(clock, TICK)

    def serve_peers(self, calls: PeerCalls) -> None:
        """Register the peer calls that replicas on other nodes make."""
        propose_dormancy.serve(calls, self.dormancy.asked)
        report_broken_replica.serve(calls, self.dormancy.gone)
        self.dormancy.steady.serve_peers(calls)

    def died(self, name: NodeName) -> None:
        """The process of `name` has ended.
        Groups that are awake look for another leader at once, the others in line."""
        self.replicas.suspect(name)
        self.presence.died(name)

    def gossip_lost(self, name: NodeName) -> None:
        """Handle gossip's report that `name` is dead. Gossip loses datagrams on a busy machine, so a node that is still
        heard counts as alive.
        """
        if not self.presence.hears(name):
            self.died(name)

    def _detach_refusing_leaders(self) -> None:
        """Take the leaders off the fast path whose followers lack disk space, because only Python refuses batches."""
        for replica in map(self.replicas.groups.get, self.replicas.leading):
            if replica is not None and self.peer_disks.blocking(replica):
                self.drain.detach(replica)

    def _broken(self, replica: Replica, error: NebulaError) -> None:
        self.replicas.give_up(replica, error)
        self.dormancy.gave_up(replica)
        self._gave_up(replica, error)
