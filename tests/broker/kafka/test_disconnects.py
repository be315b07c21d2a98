"""Closing clients' connections, and the periodic work that expires other state."""

from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail

from nebula.broker.kafka.connection_limits import IdleClients
from nebula.broker.kafka.server import END_SOON_S
from nebula.broker.security.clients.passwords import credential
from nebula.cluster.access.users import DropCredential
from tests.broker.kafka.api_case import ApiTestCase
from tests.broker.security.clients.client import ALL_TOPICS, LoginClient
from tests.support.apis import Api

TIER = "quick"


class DisconnectTests(ApiTestCase):
    def test_a_request_that_cannot_be_answered_closes_the_connection(self):
        """If this failed, a producer with acks=0 would not notice lost records, or a client would hang after a bug."""
        client = LoginClient(self.node)
        client.ask(Api.Produce, 11, {"acks": 0, "topic_data": [{"name": "missing", "partition_data": [{}]}]})
        self.assertTrue(client.closed)
        for self.node.server.dispatch in (
            lambda *_request: 1 / 0,
            lambda *_request: fail(KeyError()),
            lambda *_request: {"brokers": 5},
        ):
            client = LoginClient(self.node)
            del client.connection.log  # log the failure where trial sees it
            self.assertEqual(
                (client.ask(Api.Metadata, 1, ALL_TOPICS), client.closed, len(self.flushLoggedErrors())), ({}, True, 1)
            )

    def test_only_an_idle_client_is_disconnected(self):
        """If this failed, a connection would be closed with a request in flight, whose outcome stays unknown."""
        quiet, waiting, sending, paused = clients = [LoginClient(self.node) for _ in range(4)]
        self.node.server.dispatch = lambda *_request: Deferred()
        waiting.ask(Api.Metadata, 1, ALL_TOPICS)
        sending.send(b"\0\0\0\x20\0")
        paused.connection.pause_requests(lambda: None)
        for client in clients:
            client.connection.end_soon()
        self.node.clock.advance(END_SOON_S)
        self.assertEqual([other_client for other_client in clients if other_client.closed], [quiet])

    def test_an_isolated_node_keeps_only_the_clients_that_it_can_serve(self):
        """If this failed, clients would keep asking a node that is cut off from its cluster."""
        self.patch(type(self.node.cluster), "is_isolated", True)
        self.node.client.end_soon = Mock()
        for name, is_sent_away in (("t", False), ("missing", True)):
            self.ask("Metadata", topics=[{"name": name}], allow_auto_topic_creation=False)
            self.assertEqual(self.node.client.end_soon.called, is_sent_away)

    def test_a_snapshot_revokes_sessions(self):
        """If this failed, a deleted user would stay connected to a node that catches up from a snapshot."""
        self.auth = "on"
        self.start()
        self.node.submit(credential("alice", "secret"))
        client = LoginClient(self.node)
        self.assert_ok(client.log_in())
        self.state.carry_out(DropCredential("alice", "SCRAM-SHA-256"))
        self.node.cluster.restored(self.state)
        self.assertEqual((client.ask(Api.Metadata, 1, ALL_TOPICS), client.closed), ({}, True))

    def test_periodic_work_reaches_every_part(self):
        """If this failed, idle clients would stay connected, or quotas and schemas from other nodes would not apply."""
        broker, ticked = self.node.broker, set()
        parts = {
            IdleClients,
            *map(type, (broker.server.sockets, broker.audit, broker.quotas, broker.follower_reads, broker.schemas)),
        }
        for kind in parts:
            self.patch(kind, "tick", lambda part: ticked.add(type(part)))
        broker.expire()
        self.assertEqual(ticked, parts)
