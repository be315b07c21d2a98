"""A batch that is refused during a handover gets the hint of KIP-951."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.leader_hints import MAX_WAIT_S
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.simulator.cluster.scene import Scene

TIER = "quick"


class HandoverTests(SynchronousTestCase):
    def produce_during_handover(self, scene, sync_s, after_vote=False):
        """Return the old leader's replica, its successor's ID, the hint, and the seconds until the response."""
        topic = scene.create("t")
        scene.publish(topic)
        name = scene.leads(topic)
        replica = scene.replica(name, topic)
        parts = [
            {"index": 0, "records": bytes(build_batch([(b"k", b"v", (), scene.members[name].node.clock.wall_ms())]))}
        ]
        topics = [{"name": "t", "partition_data": parts}]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 1000, "topic_data": topics}
        connection = scene.admin._core.cluster.node(int(name[1:]))
        successor = next(voter for voter in replica.members.voters if voter.node != name)
        scene.members[successor.node].machine.files.latency_s = sync_s
        replica.members.transfer(successor)
        if after_vote:
            scene.wait("the leader has voted", lambda: not replica.leads, every=1)
        started_at = scene.clock.now

        async def produce(_deadline):
            return await connection.call(Api.Produce, body, 2.0, 11)

        (response,) = scene.do(scene.admin._ask(produce, None))
        row = response.body["responses"][0]["partition_responses"][0]
        self.assertEqual(row["error_code"], errors.NOT_LEADER_OR_FOLLOWER)
        self.assertEqual([endpoint["node_id"] for endpoint in response.body["node_endpoints"]], [1, 2, 3])
        self.assertEqual(replica._watchers, {})
        return replica, int(successor.node[1:]), row.get("current_leader"), scene.clock.now - started_at

    def test_the_response_names_the_successor(self):
        """If this failed, franz-go would pause a partition for up to five seconds when its preferred leader returns."""
        for after_vote in False, True:
            with Scene() as scene:
                replica, successor, hint, seconds = self.produce_during_handover(scene, 0.02, after_vote)
                self.assertEqual(hint, {"leader_id": successor, "leader_epoch": replica.term})
                self.assertLess(seconds, MAX_WAIT_S)

    def test_the_wait_is_bounded(self):
        """If this failed, one slow election would hold up all responses of a connection."""
        with Scene() as scene:
            _replica, _successor, hint, seconds = self.produce_during_handover(scene, 0.6)
            self.assertIsNone(hint)
            self.assertAlmostEqual(seconds, MAX_WAIT_S, places=1)
