"""Whole nodes whose commit budget is so small that every burst is a large request, and waits."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.broker.kafka.apis.produce import ProduceApi
from nebula.broker.kafka.divided_requests import DividedRequest
from nebula.broker.replicas import commit_budget
from nebula.broker.replicas.slow_followers import SlowFollowers
from tests.native.test_functions import compiled_extension
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.scene import Scene
from tests.support.tiers import in_tier

TIER = "gate"
ALSO_TESTS = ("native",)


class LargeRequestTests(SynchronousTestCase):
    def setUp(self):
        self.patch(native, "EXTENSION", compiled_extension())
        self.patch(reactor, "WITH_FAST_PATH", 1.0)
        self.enterContext(
            mock.patch.multiple(commit_budget, MIN_BYTES=100, MAX_BYTES=300, LIGHT_BYTES=0, USUAL_REQUEST_BYTES=300)
        )

    def watch(self, cls, name):
        return self.enterContext(mock.patch.object(cls, name, autospec=True, side_effect=getattr(cls, name)))

    def test_load_leaves_no_request_to_python(self):
        """If this failed, a backlog would select the slower path, which makes the backlog longer."""
        self.patch(reactor, "UNREST", (0.0,))
        with Scene() as scene:
            topic = scene.create("t", 18)
            for _ in range(4):
                scene.publish(topic, 40)
            in_python, samples = self.watch(ProduceApi, "_produce_all"), self.watch(SlowFollowers, "sample")
            for _ in range(4):
                scene.publish(topic, 40)
                scene.run_for(0.3)
            self.assertEqual(in_python.call_count, 0)
            self.assertGreater(samples.call_count, 0)

    @in_tier("full")
    def test_python_takes_over_between_two_pieces(self):
        """If this failed, a hand-over or a crash in the middle of a request would lose or repeat records."""
        self.patch(reactor, "UNREST", (0.2,))
        finished = self.watch(DividedRequest, "finish")
        for seed in range(2):
            with Scene(seed) as scene:
                topic = scene.create("t", 18)
                for number in range(12):
                    for _ in range(60):
                        scene.writer.publish(topic)
                    scene.run_for(0.002 * number)
                    if number == 8:
                        scene.members["n1"].cut_power()
                    scene.wait("the records are acknowledged", lambda scene=scene: not scene.writer.waiting)
        self.assertGreater(finished.call_count, 3)
