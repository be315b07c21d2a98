"""Simulated clusters whose faults follow a plan.
They reach moments that random faults meet once in thousands of seeds."""

from collections.abc import Callable

from nebula.broker.replicas.replica import Replica
from nebula.model import Position, Voter
from nebula.raft import RaftSettings
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.support.simulator.invariants import SimulationFailed
from tests.support.simulator.partition.node import SimulatedNode
from tests.support.simulator.partition.world import World


class Plot(World):
    """A world whose faults follow a plan. The seed still decides all delays, and what a crash leaves on disk."""

    size = 3

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.voters = tuple(Voter(f"n{i}", f"disk-n{i}") for i in range(1, self.size + 1))
        self.nodes = {v.node: SimulatedNode(self, v.node) for v in self.voters}
        self.delay, self.segment_bytes = 0.002, 1 << 20
        self.settings = RaftSettings(election_timeout=1.0, heartbeat=0.1, run_bytes=100)
        self.loss = self.repeat = 0.0
        self.faults_on = False

    def replica(self, name: str) -> Replica:
        replica = self.nodes[name].replica
        assert replica is not None
        return replica

    def wait(self, reached: Callable[[], bool], seconds: float = 20.0) -> None:
        """Event by event, so that what follows comes between this moment and the next message."""
        end = self.clock.now + seconds
        while not reached():
            self.clock.step()
            self._check_event()
            if self.clock.now > end:
                raise SimulationFailed(f"seed {self.seed}: the plot stands still at {self.clock.now:.3f} s")

    def elect(self, name: str) -> None:
        """Make `name` stand, and the others ready to hear of it."""

        def leads() -> bool:
            return self.replica(name).leads

        for _ in range(40):
            if leads():
                return
            for node in self.nodes.values():
                if node.up and node.replica is not None:
                    node.replica.suspect_leader()
                    node.replica.raft.elector.wait()
            self.replica(name).raft.campaign()
            end = self.clock.now + 0.5
            self.wait(lambda: leads() or self.clock.now > end)
        raise SimulationFailed(f"seed {self.seed}: {name} is not elected")

    def speak_only(self, name: str, *hearers: str) -> None:
        """From now on only `hearers` hear `name`."""
        self.cuts = {cut for cut in self.cuts if cut[0] != name}
        self.cuts |= {(name, other) for other in self.nodes if other not in hearers}

    def publish(self, name: str, value: bytes) -> Position:
        batch = build_batch([(None, value, (), 0)])
        self.replica(name).append(batch, read_header(batch)).addErrback(lambda failure: failure.trap(Exception))
        return self.replica(name).raft.end()

    def has(self, name: str, place: Position) -> Callable[[], bool]:
        return lambda: self.replica(name).raft.persisted_end >= place

    def tell(self) -> None:
        """What happens, up to the healing."""
        raise NotImplementedError

    def run(self) -> str:
        for node in self.nodes.values():
            node.start()
        self.tell()
        self.cuts.clear()
        for node in self.nodes.values():
            if not node.up:
                node.start()
        self._until(self.clock.now + 30, self._converged)
        self._check_end()
        return self.trace.hexdigest()


class ForgottenVote(Plot):
    """A voter dies right after its vote was counted, comes back, and is asked again in the same term."""

    def tell(self) -> None:
        self.speak_only("n3")
        self.speak_only("n1", "n2")
        self.replica("n1").raft.campaign()
        self.wait(self._counted)
        self.nodes["n2"].crash()
        self.wait(lambda: self.replica("n1").raft.elector.campaign is None)
        self.speak_only("n1")
        self.speak_only("n3", "n2")
        self.nodes["n2"].start()
        self.speak_only("n2", "n3")
        self.elect("n3")

    def _counted(self) -> bool:
        """Has n1 the vote of n2?"""
        raft = self.replica("n1").raft
        campaign = raft.elector.campaign
        return raft.lead is not None or (
            campaign is not None and not campaign.is_pre_vote and self.voters[1] in campaign.voters
        )


class FigureEight(Plot):
    """Figure 8 of the Raft paper: an entry of an older term is on a majority,
    and is overwritten all the same (§5.4.2)."""

    size = 5

    def tell(self) -> None:
        self.elect("n1")
        start = Position(self.replica("n1").raft.term, 0)
        self.wait(lambda: all(self.has(name, start)() for name in self.nodes))
        self._act_a_and_b()
        self._act_c_and_d()

    def _act_a_and_b(self) -> None:
        self.speak_only("n1", "n2")
        self.old = self.publish("n1", b"old")
        self.wait(self.has("n2", self.old))
        self.wait(self.has("n1", self.old))
        self.nodes["n1"].crash()
        self.speak_only("n2")
        self.elect("n5")
        self.speak_only("n5")
        self.wait(self.has("n5", self.publish("n5", b"new")))
        self.nodes["n5"].crash()

    def _act_c_and_d(self) -> None:
        self.nodes["n1"].start()
        for name in ("n1", "n2"):
            self.speak_only(name, *self.nodes)
        self.elect("n1")
        self.speak_only("n1", "n2", "n3")
        self.wait(self.has("n3", self.old))
        self.speak_only("n1", "n2")
        self._until(self.clock.now + 0.5)
        if self.replica("n3").raft.end() > self.old:
            return  # the marker slipped through too: rightly committed, and the plot is off
        self.nodes["n1"].crash()
        self.nodes["n5"].start()
        self.cuts.clear()
        self.speak_only("n2")  # it has the longest log, and would stand at once and win
        self.elect("n5")
