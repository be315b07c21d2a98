"""Views of the Twisted client in a simulated cluster, whose nodes are killed."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.users import User

TIER = "quick"


class OutageTests(SynchronousTestCase):
    def test_an_outage(self):
        """If this failed, a view would hide an outage, lose its keys in it, or not follow its topic afterwards."""
        with Scene() as scene:
            client = User(scene, "cache").client
            scene.do(scene.admin.create_topic("prices", 2, 3))
            scene.do(scene.admin.publish("prices", "a", "1"))
            (view,) = scene.do(client.view("prices"))
            scene.do(scene.operator.pause(10))
            self.assertEqual((view.copy(), view.stale_for < 1, view.outage), ({"a": 1}, True, None))
            for member in scene.members.values():
                member.away_s = (45, 45)
                member.kill()
            scene.do(scene.operator.pause(40))
            self.assertEqual((view.copy(), round(view.stale_for, -1), view.outage is None), ({"a": 1}, 40, False))
            scene.heal()
            (results,) = scene.do(scene.admin.publish_many("prices", [("a", None), ("b", "2")]))
            scene.do(view.wait_for(results), scene.operator.pause(3))
            self.assertEqual((view.copy(), view.stale_for < 1, view.outage), ({"b": 2}, True, None))
            scene.do(view.close(), scene.admin.delete_topic("prices"))
