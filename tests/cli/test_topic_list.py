"""`nebula topic list` in a cluster with many topics, and `nebula bench` in one that makes none by itself."""

import json

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from tests.cli.running import nebula
from tests.client.server import Server
from tests.support.tiers import in_tier

TIER = "quick"


class TopicListTests(SynchronousTestCase):
    """Against a node that answers Kafka's calls only."""

    def test_requests(self) -> None:
        """If this failed, the list of two thousand topics would take as many requests, and a quarter of a minute."""
        server = Server()
        self.addCleanup(server.close)
        counts = []
        for number in (2, 40):
            for more in range(number):
                server.world.topic(f"t{more}", 2)
            server.world.requests.clear()
            ran = nebula("topic", "list", "-o", "json", "-b", f"127.0.0.1:{server.address[1]}")
            self.assertEqual(ran.code, 0, ran)
            rows = json.loads(ran.out)
            self.assertEqual([row["topic"] for row in rows], sorted(["stars", *(f"t{more}" for more in range(number))]))
            self.assertEqual({(row["partitions"], row["records"], row["leaderless"]) for row in rows}, {(2, 0, 0)})
            counts.append(len(server.world.requests))
        self.assertEqual(counts[0], counts[1])


@in_tier("gate")
class BenchTests(SynchronousTestCase):
    """Against a node on which publishing creates no topic, as where clients log in."""

    def test_its_own_topic(self) -> None:
        """If this failed, the command would say that a topic is missing which nobody has typed."""
        with Broker(auto_create=False) as broker:
            for words, count in ((["publish", "-n", "20"], 20), (["latency", "other", "-r", "50", "-t", "0.1"], 5)):
                ran = nebula("bench", *words, "-o", "json", "-b", broker.bootstrap)
                self.assertEqual((ran.code, json.loads(ran.out or "{}").get("records")), (0, count), ran)
