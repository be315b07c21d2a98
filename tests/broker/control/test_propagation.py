"""An acknowledged change of configs or access is in force at every live node."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.controller import PROPAGATION_TIMEOUT_S, Propagation
from tests.support.simulator.calls import calls_through
from tests.support.simulator.cluster.scene import Scene
from tests.support.tiers import in_tier

TIER = "quick"


@in_tier("gate")
class ClusterTests(SynchronousTestCase):
    def test_in_force_when_acknowledged(self) -> None:
        """If this failed, a node would enforce the old config after a change was acknowledged,
        or wait for a heartbeat."""
        with Scene(size=4) as scene:  # the fourth node does not vote, so no commit waits for it
            scene.create("t")
            nodes = [member.node for member in scene.members.values() if member.node is not None]
            durations = []
            for limit in range(1000, 1009):
                scene.run_for(0.33)
                started_at = scene.clock.now
                scene.do(scene.admin.alter_topic_configs("t", {"max.message.bytes": limit}))
                durations.append(scene.clock.now - started_at)
                values = {node.view.state.topics.topics["t"].configs.get("max.message.bytes") for node in nodes}
                self.assertEqual(values, {str(limit)})
            self.assertLess(sorted(durations)[len(durations) // 2], nodes[0].settings.heartbeat / 2)


class PropagationTests(SynchronousTestCase):
    def test_a_slow_node_delays_once(self) -> None:
        """If this failed, one node with a slow disk would add the whole timeout to each of a thousand ACL changes."""
        clock = Clock()
        requests: list[Deferred[None]] = []

        def call(_name: str, _method: str, _offset: Any) -> Deferred[None]:
            requests.append(Deferred())
            return requests[-1]

        propagation = Propagation(clock, calls_through(call), lambda: ["n2"])
        first = propagation.wait(1)
        self.assertNoResult(first)
        clock.advance(PROPAGATION_TIMEOUT_S)
        self.successResultOf(first)
        self.successResultOf(propagation.wait(2))
        requests.pop().callback(None)
        third = propagation.wait(3)
        self.assertNoResult(third)
        requests.pop().callback(None)
        self.successResultOf(third)
