"""The requests that the fast path may handle without the checks of the general path."""

from unittest.mock import Mock

from nebula import wire
from nebula.broker.kafka.connection import Caller
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.access.quotas import FETCHED, PRODUCED, TIME, AlterQuotas
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.kafka.api_case import ADMIN, ALICE, ApiTestCase
from tests.broker.security.clients.client import LoginClient

TIER = "quick"


class ShortcutTests(ApiTestCase):
    auth = "on"

    def setUp(self):
        self.start()
        self.node.client.principal = ALICE
        self.caller = Caller(self.node.client, "c", principal=ALICE)
        self.fast_path = Mock()
        self.fast_path.partitions.topic().groups = [self.replica().group]

    def test_a_grant_needs_all_acls(self):
        """If this failed, the fast path would store records for a denied topic or transactional ID."""

        def granted(transactional_id, *names):
            body = {"transactional_id": transactional_id, "topic_data": [{"name": name} for name in names]}
            self.fast_path.rules = object()
            request = wire.Request(wire.NUMBERS["Produce"], 9, 1, "c", body)
            return self.node.broker.produce_grants.grant(self.fast_path, self.node.client, b"", request)

        self.node.create("u")
        self.allow(Operation.READ, "u")
        self.allow(Operation.WRITE)
        self.allow(Operation.WRITE, "x", Resource.TRANSACTIONAL_ID)
        self.allow(Operation.DESCRIBE, "y", Resource.TRANSACTIONAL_ID)
        self.assertEqual([granted(None, "t"), granted("x", "t")], [True] * 2)
        self.assertEqual([granted("y", "t"), granted(None, "t", "u"), granted(None, "u")], [False] * 3)
        self.fast_path.partitions.topic().accepts_produce = False
        self.assertFalse(granted(None, "t"))

    def test_grants_end_when_acls_begin_to_apply(self):
        """If this failed, connections from before a cluster was secured would keep all permissions."""
        self.auth = "auto"
        self.start()
        rules, writable = self.node.broker.produce_grants.current_rules, self.node.client.writable
        writable.granted(rules(), b"a")["t"] = True
        self.assertTrue(writable.granted(rules(), b"a"))
        self.node.broker.identity.auth_required = True
        self.assertFalse(writable.granted(rules(), b"a"))
        writable.granted(rules(), b"a")["t"] = True
        self.assertFalse(writable.granted(rules(), b"b"))

    def test_only_the_owners_permitted_session_is_handed_over(self):
        """If this failed, the fast path would serve records without the READ permission, or beyond a quota."""

        def handed_over(caller=self.caller):
            return bool(
                self.node.broker.fetches.hand_over(self.fast_path.partitions, self.node.client.fetch_session, caller)
            )

        self.allow(Operation.DESCRIBE)
        self.ask("Fetch", 11, session_epoch=0, topics=[{"topic": "t", "partitions": [{}]}])
        self.assertFalse(handed_over())
        self.allow(Operation.READ)
        self.assertFalse(handed_over(self.caller._replace(principal=ADMIN)))
        for key in (PRODUCED, FETCHED, TIME):
            limits = {**dict.fromkeys((PRODUCED, FETCHED, TIME)), key: 5.0}
            self.node.submit(AlterQuotas((("user", "alice"),), (*limits.items(),)))
            self.assertEqual(handed_over(), key == PRODUCED)

    def test_a_starting_node_reports_no_topic_as_missing(self):
        """If this failed, a producer would discard its records because one node has not caught up."""
        self.node.cluster.caught_up = False
        self.assert_errors(self.wait(self.send_batch(None, "new")), errors.NOT_LEADER_OR_FOLLOWER)

    def test_a_single_batch_counts_against_a_quota(self):
        """If this failed, a producer could avoid its quota by sending one batch in each request."""
        self.auth = "off"
        self.start()
        self.node.submit(AlterQuotas((("user", None),), ((PRODUCED, 1.0),)))
        self.node.broker.quotas.tick()
        data = [{"name": "t", "partition_data": [{"records": build_batch([(None, b"v", (), 1000)])}]}]
        response = LoginClient(self.node).ask(wire.NUMBERS["Produce"], 9, {"acks": -1, "topic_data": data})
        self.assertGreater(response["throttle_time_ms"], 0)
