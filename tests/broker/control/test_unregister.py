"""A node that is gone for good is forgotten, and may come back all the same."""

from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.process_world import ThreeNodes, membership, voter_of

TIER = "full"


class UnregisterTests(ThreeNodes):
    """Three nodes."""

    def test_unregistered_and_back(self) -> None:
        """If this fails, a dead node is listed, and counted by the controller's quorum, indefinitely;
        or one that is needed is dropped."""
        cluster = self.cluster
        self.create("held", 1)
        with WireClient(cluster.client_address("n1")) as client:
            ids = {row["port"]: row["node_id"] for row in client.metadata([])["brokers"]}
            body = {"broker_id": ids[cluster.client_address("n3")[1]]}
            self.assertEqual(
                client.call(Api.UnregisterBroker, 0, body)["error_code"], errors.INVALID_REQUEST, "it is up"
            )
            cluster.kill("n3")

            def refused() -> bool:
                return "replicas of 1 topics" in str(client.call(Api.UnregisterBroker, 0, body)["error_message"])

            eventually("n3 is known to be down, and needed", refused)
            client.call(Api.DeleteTopics, 5, {"topic_names": ["held"], "timeout_ms": 5000})
            eventually("n3 unregistered", lambda: client.call(Api.UnregisterBroker, 0, body)["error_code"] == 0)
            self.assertEqual(client.call(Api.UnregisterBroker, 0, body)["error_code"], errors.BROKER_ID_NOT_REGISTERED)
            self.assertEqual(len(client.metadata([])["brokers"]), 2)
            two = {voter_of(cluster, "n1"), voter_of(cluster, "n2")}
            eventually("group 0 has two voters", lambda: membership(cluster, "n1", "-controller") == (two, set()))
        cluster.restart("n3")
        with WireClient(cluster.client_address("n3")) as client:
            self.assertIn(body["broker_id"], [row["node_id"] for row in client.metadata([])["brokers"]])
        three = {*two, voter_of(cluster, "n3")}
        eventually("group 0 has three voters", lambda: membership(cluster, "n1", "-controller") == (three, set()))
