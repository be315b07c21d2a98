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


class UpdateTests(SynchronousTestCase):
    def test_a_killed_leader(self):
        """If this failed, a failover would give one version two winners, lose an update, or store one twice."""
        for seed in range(2):
            with Scene(seed) as scene:
                self.count_with_kills(scene)

    def count_with_kills(self, scene):
        scene.do(scene.admin.create_topic("counts", 1, 3))
        users, done = [User(scene, f"user{number}", timeout=120) for number in range(4)], []

        def fold(numbers, record):
            return (*(numbers or ()), record.json())

        async def count(client):
            async with await client.view("counts", fold=fold) as view:
                for _ in range(10):
                    done.append(await view.update("n", lambda numbers: str(len(numbers or ()))))

        for user in users:
            user.begin(count(user.client))
        for reached in 5, 20:
            scene.wait("some updates are done", lambda reached=reached: len(done) >= reached)
            (leader,) = scene.do(scene.admin.leader("counts", 0))
            scene.members[f"n{leader.id}"].kill()
        scene.wait("all updates are done", lambda: not any(user.works for user in users))
        (view,) = scene.do(scene.admin.view("counts", fold=fold))
        self.assertEqual((view["n"], len({each["offset"] for each in done})), (tuple(range(40)), 40))
        scene.do(view.close(), scene.admin.delete_topic("counts"))
