"""ManualHost: one node's replicas, controlled by a test.
The test ends each turn, and sees the messages to other nodes."""

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.disk.space import DiskSpace, Unlimited
from nebula.broker.replicas.environment import ReplicaEnvironment, Syncer
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.replicas.repair import Repairs
from nebula.broker.replicas.replica import Replica
from nebula.model import GroupID, TopicPartition, Voter
from nebula.raft import RaftSettings
from nebula.storage.disk import Disk
from tests.support.simulator.calls import calls_through
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.threads import SyncsAtOnce

ME = Voter("n1", "disk-1")


class ManualHost(ReplicaHost, SyncsAtOnce):
    """The production host over a simulated disk (or a given one). The test controls its time, turns and messages."""

    def __init__(
        self,
        disk: Disk | None = None,
        me: Voter = ME,
        *,
        directory: str = "/d",
        space: DiskSpace | None = None,
        syncs: Syncer | None = None,
        turns: list[Callable[[], None]] | None = None,
        repairs: Repairs | None = None,
        **environment_changes: Any,
    ) -> None:
        """
        :param syncs: syncs the logs' files. Without it every sync is done at once.
        :param turns: what to do at the end of the turn, for several hosts on one reactor.
        :param environment_changes: fields of the `ReplicaEnvironment`.
        """
        self.disk = disk or SimulatedDisk()
        self.now = 0.0
        self.turns = turns if turns is not None else []
        self.said: list[tuple[Voter, GroupID, Any]] = []
        """Messages to other nodes, oldest first."""
        self.heard: dict[str, float] = {}
        self.peer_calls = calls_through(lambda *call: self.call(*call), me.node)
        self.failures: list[BaseException] = []
        """Errors of the disk."""
        self.broken: list[Replica] = []
        """Replicas that stopped because of an error."""
        environment = ReplicaEnvironment(
            disk=self.disk,
            directory=directory,
            peers=self,
            log_syncs=syncs or self,
            ballot_syncs=self,
            at_turn_end=self.turns.append,
            clock=lambda: self.now,
            rng=random.Random(me.node),
            space=space or Unlimited(),
        )
        environment = replace(environment, **environment_changes)
        settings = RaftSettings(election_timeout=1.0, heartbeat=0.1)
        gave_up = lambda replica, _error: self.broken.append(replica)  # noqa: E731
        super().__init__(me, environment, settings, self._failed, gave_up, repairs)

    def _failed(self, error: BaseException) -> None:
        self.failures.append(error)
        raise error

    def open(self, group: GroupID, segment_bytes: int = 1 << 20, place: TopicPartition | None = None) -> Replica:
        """Open a replica whose group has no other member. It leads when this returns."""
        name = str(place) if place is not None else f"t-{group}"
        replica = self.replicas.open(group, name, (self.replicas.me,), place, segment_bytes)
        replica.tick(self.now)
        self.run()
        return replica

    def run(self) -> None:
        """End the turn, and all turns that follow from it."""
        while self.turns:
            self.turns.pop(0)()

    # ── the other nodes ──────────────────────────────────────────────────────────────────────────

    def send(self, to: Voter, group: GroupID, message: Any) -> None:
        self.said.append((to, group, message))

    def flush(self) -> None:
        """Does nothing, because `send` does not hold messages back."""

    def connected(self, _voter: Voter) -> bool:
        return True

    def call(self, _name: str, _method: str, _params: Any) -> Deferred[Any]:
        return Deferred()

    def is_urgent(self, _to: Voter, _group: int) -> bool:
        return False

    def beat(self) -> None:
        """Nobody listens for it."""
