"""ReplicaService: the node's replicas, with the timer of their Raft groups and the fast path."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from nebula import native
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.disk.descriptors import Descriptors
from nebula.broker.disk.files import RealDisk
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.bulk_queues import BulkQueues
from nebula.broker.network.peers import Peers
from nebula.broker.network.tls import why_not_on_fast_path
from nebula.broker.process.counters import Sample, Stalls
from nebula.broker.process.memory import MemoryLimits
from nebula.broker.process.repeated import Repeated
from nebula.broker.process.turns import at_turn_end
from nebula.broker.replicas.catch_up import CatchUpPacer
from nebula.broker.replicas.environment import ReplicaEnvironment
from nebula.broker.replicas.fast_path import FastPath
from nebula.broker.replicas.host import TICK, ReplicaHost
from nebula.broker.replicas.read_ahead import ReadAhead
from nebula.broker.replicas.repair import Repairs
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.samples import ReplicaSamples
from nebula.broker.settings import NodeSettings
from nebula.model import GroupID, NebulaError, Voter
from nebula.raft import RaftSettings

MAX_TICK_DELAY = 0.4
"""The longest wait of a tick for peers' messages, as a fraction of the election timeout.

Heartbeats must still be sent in time.
"""


class ReplicaService(NodeService):
    """Runs the Raft groups that have a replica in the data directory."""

    def __init__(
        self,
        env: NodeEnvironment,
        me: Voter,
        data: DataDirectory,
        peers: Peers,
        *,
        after_tick: Callable[[], None],
        reopen: Callable[[GroupID], object],
        on_disk_error: Callable[[BaseException], None],
        on_replica_error: Callable[[Replica, NebulaError], None],
    ) -> None:
        """:param after_tick: runs the coordinators' timers, which share the timer of the Raft groups.
        :param reopen: opens a replica again after its repair.
        """
        settings, reactor = env.settings, env.reactor
        self._clock, self._data, self._calls, self._after_tick = env.clock, data, peers.peer_calls, after_tick
        self._timer = Repeated(env.clock, self._tick_groups, lambda: self.host.pause, self._has_unread_messages)
        self._waiting_peers, self._max_wait_s = peers.waiting_connections, MAX_TICK_DELAY * settings.election_timeout
        self.stalls = Stalls()
        """The delays of the Raft groups' timer."""
        self._repair_thread = env.new_thread()
        repair_disk = RealDisk(Descriptors(0, env.system), env.system)
        self.repairs = Repairs(self._repair_thread, repair_disk, reactor.callLater, reopen)
        self._memory = MemoryLimits.of(settings)
        self._read_thread = env.new_thread()
        environment = ReplicaEnvironment(
            disk=data.disk,
            directory=data.path,
            space=data.space,
            background=data.background,
            removals=data.removals,
            peers=peers,
            log_syncs=data.log_syncs,
            ballot_syncs=data.ballot_syncs,
            at_turn_end=partial(at_turn_end, reactor),
            clock=env.clock.seconds,
            timers=env.clock,
            rng=env.system.rng,
            stirred=partial(self._timer.call_within, TICK),
            read_ahead=ReadAhead(self._read_thread, env.clock),
            catch_up=CatchUpPacer(reactor, BulkQueues(peers, self._memory.replication)),
        )
        raft_settings = RaftSettings(election_timeout=settings.election_timeout, heartbeat=settings.heartbeat)
        self.host = host = ReplicaHost(me, environment, raft_settings, on_disk_error, on_replica_error, self.repairs)
        self._samples = ReplicaSamples(host.replicas)
        disabled_reason = _why_no_fast_path(settings, reactor)
        self.fast_path_status = _fast_path_status(disabled_reason)
        if not disabled_reason:
            fast_path = FastPath(host.replicas, host.drain, peers, data.log_syncs, env.clock, env.clock.wall_ms)
            peers.attach_to(fast_path)
            reactor.wait_in(fast_path)

    def serve_peers(self) -> None:
        self.host.serve_peers(self._calls)

    def startService(self) -> None:
        super().startService()
        self._timer.start()

    def _has_unread_messages(self, late: float) -> bool:
        """Whether the tick has to wait for peers' messages that have arrived. Otherwise groups would time out while
        their heartbeats and votes wait here, and an overloaded cluster would repeat its elections without end."""
        return bool(self._waiting_peers) and late < self._max_wait_s

    def _tick_groups(self, late: float) -> None:
        self.stalls.observe(late, self._clock.seconds())
        self.host.tick(late)
        self._after_tick()

    def tick(self) -> None:
        self.host.drain.journal.expect_logs(len(self.host.replicas.groups), self._memory.journal_replay)
        self.host.drain.tick()

    def stopService(self) -> None:
        """Stop replicating. The logs stay open until `close_logs`, because other services may still read them."""
        super().stopService()
        self._timer.stop()
        self.host.drain.stop()
        self.repairs.stop()
        self._repair_thread.stop()
        self._read_thread.stop()

    def close_logs(self, *, checkpoint: bool) -> None:
        """Complete all syncs. With `checkpoint`, which requires a healthy disk, record that the logs are complete."""
        self.host.drain.sync_cached()
        self._data.stop()
        if checkpoint:
            self.host.replicas.close()
            self.host.ballots.close()

    def samples(self) -> Iterator[Sample]:
        yield from self.stalls.samples()
        yield from self._samples.samples()
        yield from self.host.drain.samples()


def _why_no_fast_path(settings: NodeSettings, reactor: Any) -> str:
    """Return why this node runs without the fast path, or an empty string if it uses it."""
    if not settings.fast_path:
        return "the setting fast_path=false"
    if native.EXTENSION is None:
        return native.REASON
    if not getattr(reactor, "supports_fast_path", False):
        return "it requires Nebula's own reactor on 64-bit Linux, and supports one node per process"
    return ""


def _fast_path_status(disabled_reason: str) -> str:
    if disabled_reason:
        return f"off: {disabled_reason}"
    why_no_tls = why_not_on_fast_path()
    return f"on, but not for TLS connections: {why_no_tls}" if why_no_tls else "on"
