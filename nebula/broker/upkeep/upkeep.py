"""Assembles the background maintenance of a node's logs. The node and the simulator both use it."""

import math
from collections.abc import Awaitable, Callable, Iterator

from nebula.broker.health.problems import HealthProblem
from nebula.broker.process.clock import NodeClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.jobs import JobRunner
from nebula.broker.process.memory import MemoryLimits
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.replicas.replica import Replica
from nebula.broker.upkeep.backlogs import Backlogs
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.broker.upkeep.compaction import CompactionRounds
from nebula.broker.upkeep.growth import DiskGrowth
from nebula.broker.upkeep.producer_expiry import ProducerExpiry
from nebula.broker.upkeep.retention import GroupNeeds, GroupNeedsQuery, RetentionRounds
from nebula.broker.upkeep.scrubber import ROUND_S, Scrubber
from nebula.cluster.state import ClusterState
from nebula.storage.rewriting import MAP_BYTES


class Upkeep:
    """Runs retention, compaction, scrubbing and producer expiry. Call `tick` about once a second."""

    def __init__(
        self,
        host: ReplicaHost,
        jobs: JobRunner,
        clock: NodeClock,
        *,
        every_s: float,
        state: Callable[[], ClusterState],
        consumed: Callable[[GroupNeedsQuery], Awaitable[GroupNeeds]],
        queued_files: Callable[[], int] = lambda: 0,
        memory: MemoryLimits | None = None,
        free: Callable[[], float] = lambda: math.inf,
    ) -> None:
        """Create the parts.

        :param every_s: the interval between rounds of retention.
        :param state: returns the cluster's state.
        :param consumed: asks the group coordinators which records their groups still need.
        :param queued_files: counts the tasks of the thread that writes small files.
        :param free: returns the bytes that the disk still has for records.
        """
        replicas, call_replica = host.replicas, host.drain.call_replica
        self._replicas = replicas
        self._clock = clock
        self._state = state
        self.cleaner = Cleaner(jobs, call_replica, replicas.has)
        self._growth = DiskGrowth(replicas.me.node, clock.seconds, state, free)
        self.retention = RetentionRounds(
            every_s,
            state,
            replicas,
            self.cleaner,
            clock,
            consumed,
            self._growth.add,
            lambda: replicas.disk_full or bool(host.drain.peer_disks.full),
        )
        map_bytes = min(MAP_BYTES, (memory or MemoryLimits()).compaction_keys)
        self.compaction = CompactionRounds(
            every_s, state, replicas.me.node, replicas, self.cleaner, clock, map_bytes, self.retention.passed
        )
        self._scrubber = Scrubber(jobs, replicas.groups.values, call_replica, min(every_s, ROUND_S))
        self._producers = ProducerExpiry(clock)
        self._queued_files = queued_files
        self.backlogs = Backlogs(replicas.me.node, clock.seconds, self._backlog_sizes, self.compaction.delay_s)
        replicas.listen(self.cleaner)

    def tick(self, is_caught_up: bool) -> None:
        """Start the work that is due. Retention, compaction and expiry need current configs, so they wait until the
        node has caught up with the controller."""
        self._scrubber.tick(may_restart_round=not is_caught_up)
        self.cleaner.begin_moves()
        self.backlogs.tick()
        if is_caught_up:
            configs = self._state().cluster_configs
            self._producers.tick(self._replicas.groups.values(), self._clock.seconds(), configs)
            self.retention.tick()
            self.compaction.tick()

    def clean(self, replica: Replica) -> None:
        """Delete a replica's files before its log start or its local goal."""
        self.cleaner.call_replica(replica, self.cleaner.move, replica)

    def samples(self) -> Iterator[Sample]:
        yield "nebula_scrubbed_bytes", (), self._scrubber.checked_bytes
        yield from self.retention.deleted_jobs.samples()
        yield from self._growth.samples()
        yield from self.backlogs.samples()

    def problems(self) -> Iterator[HealthProblem]:
        yield from self.retention.deleted_jobs.problems()
        yield from self.backlogs.problems()
        yield from self._growth.problems()

    def _backlog_sizes(self) -> dict[str, int]:
        replicas, segments = self._replicas.removal.backlog
        return {
            "compaction": len(self.compaction.due_since),
            "retention": self.cleaner.expired_segments,
            "segment_removal": segments,
            "replica_removal": replicas,
            "small_files": self._queued_files(),
        }
