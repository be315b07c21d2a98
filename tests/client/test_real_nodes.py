"""The Python client and real nodes, in cases that wait for timeouts or heartbeats."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.errors import (
    ClientError,
    HTTPPort,
    NotKafka,
    TimedOut,
)
from tests.client.test_nebula_client import ConsumeCase, nodes

TIER = "full"


class PublishTests(SynchronousTestCase):
    """Publishing, with real sockets and real deaths."""

    def test_wrong_ports(self) -> None:
        """If this failed, a newcomer who takes the wrong one of a node's ports would not be told so."""
        raft = "127.0.0.1", nodes().port("n1") + 1000
        for address, kinds in ((raft, (NotKafka, TimedOut)),):
            with NebulaClient(*address, connect_timeout=1.0, request_timeout=1.0) as nebula:
                with self.assertRaises(ClientError) as caught:
                    nebula.publish("a", "b", "c")
                self.assertIsInstance(caught.exception, (*kinds, HTTPPort), str(caught.exception))


class ConsumeTests(ConsumeCase):
    """Reading back, by assignment and in groups."""

    def test_the_coordinator_assigns(self) -> None:
        """If this failed, protocol="consumer" (KIP-848) would not work,
        or not beside members that are not restarted yet."""
        self.share({"protocol": "consumer"}, {"protocol": "consumer"})
        self.share({"protocol": "classic"}, {"protocol": "consumer"})
