"""A node that may open few files, or serve few clients."""

import os
from contextlib import ExitStack

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api

TIER = "full"

PARTITIONS = 400


class FewDescriptorTests(SynchronousTestCase):
    """One node under `ulimit -n 512`, soft and hard."""

    def created(self, client: WireClient) -> bool:
        row = {"name": "many", "num_partitions": PARTITIONS, "replication_factor": 1, "assignments": [], "configs": []}
        answer = client.call(Api.CreateTopics, 5, {"topics": [row], "timeout_ms": 30_000, "validate_only": False})
        return answer["topics"][0]["error_code"] in (0, 36)

    def led(self, client: WireClient) -> bool:
        rows = client.metadata(["many"])["topics"][0]["partitions"]
        return len(rows) == PARTITIONS and all(row["leader_id"] > 0 for row in rows)

    def test_more_partitions_than_descriptors(self) -> None:
        """Broken: where a service may open few files, a node with many partitions ends,
        or loses what it acknowledged."""
        cluster = ProcessCluster(1)
        cluster.wrapper = ["sh", "-c", 'ulimit -n 512 && exec "$@"', "sh"]
        with cluster:
            with WireClient(cluster.client_address("n1"), 60) as client:
                eventually("created", lambda: self.created(client), 60)
                eventually("led", lambda: self.led(client), 60)
                for turn in range(2):
                    for number in range(PARTITIONS):
                        answer = client.produce("many", number, [(None, b"%d %d" % (turn, number))])
                        self.assertEqual(answer["error_code"], 0)
            self.assertLess(len(os.listdir(f"/proc/{cluster.processes['n1'].pid}/fd")), 512 * 3 // 4)
            cluster.kill("n1")
            cluster.restart("n1")
            with WireClient(cluster.client_address("n1"), 60) as client:
                eventually("led again", lambda: self.led(client), 60)
                for number in range(PARTITIONS):
                    answer = client.produce("many", number, [(None, b"2 %d" % number)])
                    self.assertEqual(answer["base_offset"], 2)
                    before, after = client.fetch("many", number, 0)["values"], client.fetch("many", number, 2)["values"]
                    self.assertEqual([*before, *after], [(turn, b"%d %d" % (turn, number)) for turn in range(3)])


class ConnectionLimitTests(SynchronousTestCase):
    """The settings that say how many clients may be connected."""

    def test_the_setting_counts(self) -> None:
        """If this failed, a node would go by its own limits,
        whatever `max_connections_per_ip` and the quotas of addresses say."""
        with ProcessCluster(1, settings={"MAX_CONNECTIONS_PER_IP": "3"}) as cluster, ExitStack() as stack:

            def connected() -> bool:
                return bool(stack.enter_context(cluster.client("n1")).metadata([]))

            for _ in range(3):
                eventually("a client is served", connected)
            self.assertRaises(OSError, connected)
