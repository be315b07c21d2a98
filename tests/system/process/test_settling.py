"""The responses of real nodes to one request, without retries, just after a leader dies or a topic appears."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api

TIER = "full"


class SettlingTests(SynchronousTestCase):
    """Three nodes."""

    def setUp(self) -> None:
        self.cluster = ProcessCluster(3)
        self.addCleanup(self.cluster.close)
        self.cluster.start()

    def test_the_first_answer_after_a_kill_names_the_new_leader(self) -> None:
        """If this fails, clients are told the dead leader, and librdkafka asks again only a second later."""
        victim = self.cluster.leader_of("stars", 0)
        others = [name for name in self.cluster.names if name != victim]
        with WireClient(self.cluster.client_address(others[0])) as client:
            self.cluster.kill(victim)
            (row,) = [
                partition
                for partition in client.metadata(["stars"])["topics"][0]["partitions"]
                if partition["partition_index"] == 0
            ]
        self.assertEqual(row["error_code"], 0)
        self.assertIn(self.cluster.node_of(row["leader_id"]), others)

    def test_the_first_answer_about_a_new_topic_names_its_leaders(self) -> None:
        """If this fails, the first publish to a topic nobody created waits for the client's back-off (two seconds)."""
        with WireClient(self.cluster.client_address("n1")) as client:
            topic = client.metadata(["fresh"])["topics"][0]
        self.assertEqual(topic["error_code"], 0)
        self.assertEqual([partition["error_code"] for partition in topic["partitions"]], [0, 0, 0])

    def test_a_returning_node_learns_the_leaders(self) -> None:
        """If this fails, a node that comes back does not know leaders elected meanwhile until they change again."""
        self.cluster.leader_of("stars", 0)
        self.cluster.kill("n3")
        self.cluster.restart("n3")

        def led() -> bool:
            with WireClient(self.cluster.client_address("n3")) as client:
                return all(
                    partition["error_code"] == 0 for partition in client.metadata(["stars"])["topics"][0]["partitions"]
                )

        eventually("all leaders known to n3", led)

    def test_no_node_knows_less_than_another_did(self) -> None:
        """If this failed, librdkafka would fail what it holds for new partitions once it asks another
        node about them."""
        self.cluster.leader_of("stars", 0)
        nodes = [WireClient(self.cluster.client_address(name)) for name in self.cluster.names]
        for client in nodes:
            self.addCleanup(client.close)
        topic = {"name": "stars", "assignments": None}
        for count in range(4, 19):
            body = {"topics": [topic | {"count": count}], "timeout_ms": 5000, "validate_only": False}
            self.assertEqual(nodes[count % 3].call(Api.CreatePartitions, 2, body)["results"][0]["error_code"], 0)
            counts = [len(client.metadata(["stars"])["topics"][0]["partitions"]) for client in nodes]
            self.assertEqual(counts, [count] * 3)
        self.check_comings_and_goings(nodes)

    def check_comings_and_goings(self, nodes: list[WireClient]) -> None:
        """Check each node's metadata after a topic's creation is acknowledged, and after its deletion is."""
        for number in range(6):
            name = f"comet{number}"
            topic = {"name": name, "num_partitions": 1, "replication_factor": 3, "assignments": [], "configs": []}
            requests: list[tuple[int, dict[str, Any], str, int]] = [
                (19, {"topics": [topic], "validate_only": False}, "topics", 0),
                (20, {"topic_names": [name]}, "responses", 3),
            ]
            for api_key, body, rows, code in requests:
                response = nodes[number % 3].call(api_key, 4, body | {"timeout_ms": 5000})
                self.assertEqual([row["error_code"] for row in response[rows]], [0])
                codes = [client.metadata([name], create=False)["topics"][0]["error_code"] for client in nodes]
                self.assertEqual(codes, [code] * 3, name)

    def test_a_node_that_has_not_caught_up_denies_no_topic(self) -> None:
        """If this fails, clients treat a topic as deleted, and fail what they were to publish,
        when one node is back before the others."""
        self.cluster.leader_of("stars", 0)
        for name in self.cluster.names:
            self.cluster.kill(name)
        self.cluster.wipe("n3")
        for name in ("n3", "n1"):
            self.cluster.spawn(name)
            eventually(f"{name} listens", lambda: WireClient(self.cluster.client_address(name)).close() or True)
            self.check_answers(name)
            if name == "n3":
                self.cluster.kill(name)
        for name in ("n2", "n3"):
            self.cluster.spawn(name)

        def known() -> bool:
            with WireClient(self.cluster.client_address("n3")) as client:
                by_name, listed = client.metadata(["stars", "nobody"], create=False), client.metadata(None)
            codes = [row["error_code"] for row in by_name["topics"]]
            return codes == [0, 3] and "stars" in [row["name"] for row in listed["topics"]]

        eventually("n3 has caught up", known)

    def check_answers(self, name: str) -> None:
        """Check the responses of a node that was started alone, and so cannot know how much of its log is committed."""
        with WireClient(self.cluster.client_address(name)) as client:
            self.assertRaises(ConnectionResetError, client.metadata, None)
        with WireClient(self.cluster.client_address(name)) as client:
            client.call(Api.ApiVersions, 3, {"client_software_name": "nebula", "client_software_version": "1"})
            rows = client.metadata(["stars", "nobody"], create=False)["topics"]
            self.assertEqual([row["error_code"] for row in rows], [5, 5], name)
            listed = client.metadata(None)
            self.assertEqual((listed["topics"], listed["brokers"]), ([], []), name)
            body = {"topics": [{"name": "nobody"}], "response_partition_limit": 10, "cursor": None}
            self.assertEqual(client.call(Api.DescribeTopicPartitions, 0, body)["topics"][0]["error_code"], 5, name)
            self.assertEqual(client.produce("nobody", 0, [(None, b"v")])["error_code"], 6, name)
