"""The confirmations of a transaction coordinator, and the markers that a partition's leader writes."""

from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed

from nebula.broker.calls.errors import PeerGone
from nebula.broker.coordinators import calls, transaction_coordinators, transaction_shard
from nebula.broker.coordinators.transaction_coordinators import (
    EXPIRY_CHECK_S,
    EXPIRY_MS,
    MAX_TRANSACTION_TIMEOUT_MS,
    TIMEOUT_CHECK_S,
)
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.commands import DeleteTopic, SetConfigs
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.transactions.delegation import MIN_PARTITIONS, Delegation
from nebula.cluster.transactions.records import TOPIC as TRANSACTION_STATES
from nebula.cluster.transactions.transitions import ProducerEpoch
from nebula.model import NotLeading
from nebula.records.batch import TRANSACTIONAL, read_header
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.kafka.api_case import ADMIN, ApiTestCase, values

TIER = "quick"


class CoordinatorTestCase(ApiTestCase):
    auth = "on"
    internal_topics = (OFFSETS, TRANSACTION_STATES)

    def setUp(self):
        self.start()
        self.producer = {"transactional_id": "x", **self.assert_ok(self.init())}

    def init(self, name="x", timeout_ms=60_000, **more):
        return self.ask("InitProducerId", transactional_id=name, transaction_timeout_ms=timeout_ms, **more)

    def add(self, *partitions, version=3, topic="t", **more):
        body = {**self.producer, "topics": [{"name": topic, "partitions": partitions}], **more}
        older = {f"v3_and_below_{name}": value for name, value in body.items()}
        return self.ask("AddPartitionsToTxn", version, transactions=[body], **older)

    def commit(self):
        return self.send("EndTxn", 4, committed=True, **self.producer)

    def status(self):
        return values(self.ask("DescribeTransactions", transactional_ids=["x"]), "transaction_state")[0]


class CoordinatorTests(CoordinatorTestCase):
    def test_a_description_omits_hidden_topics(self):
        """If this failed, an ACL on a transactional ID would reveal the topics that its producer writes."""
        self.node.create("u")
        for topic in "tu":
            self.assert_ok(self.add(0, topic=topic))
        self.allow(Operation.DESCRIBE, "x", Resource.TRANSACTIONAL_ID)
        self.allow(Operation.DESCRIBE, "u")
        response = self.assert_ok(self.ask("DescribeTransactions", transactional_ids=["x"]))
        self.assertEqual(values(response, "topic"), ["u"])

    def test_refused_additions_open_no_transaction(self):
        """If this failed, a fenced producer, an invalid request or a verification would open a transaction."""
        self.assert_errors(self.add(0, producer_epoch=5, version=2), errors.PRODUCER_FENCED)
        self.assert_errors(self.add(0, producer_epoch=5, version=1), errors.INVALID_PRODUCER_EPOCH)
        self.assert_errors(self.ask("AddOffsetsToTxn", **self.producer | {"producer_epoch": 5}), errors.PRODUCER_FENCED)
        self.assert_errors(self.add(0, 2), errors.OPERATION_NOT_ATTEMPTED, errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.assert_errors(self.add(0, version=4, verify_only=True), errors.TRANSACTION_ABORTABLE)
        self.assert_errors(self.init(producer_id=1), errors.INVALID_REQUEST)
        self.assertEqual(self.status(), "Empty")

    def test_each_of_the_acls_is_needed(self):
        """If this failed, a user could fence another's producer, or put markers into a denied topic."""
        self.allow(Operation.WRITE)
        self.allow(Operation.DESCRIBE, CLUSTER_NAME, Resource.CLUSTER)
        self.assertEqual(self.ask("ListTransactions")["transaction_states"], [])
        self.allow(Operation.ALL, "y", Resource.GROUP)
        self.allow(Operation.DESCRIBE, "x", Resource.TRANSACTIONAL_ID)
        for response in (self.init(), self.add(0), self.ask("FindCoordinator", key_type=1, coordinator_keys=["y"])):
            self.assert_errors(response, errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        self.allow(Operation.WRITE, "x", Resource.TRANSACTIONAL_ID)
        self.assert_errors(self.add(0, topic="u"), errors.TOPIC_AUTHORIZATION_FAILED)
        self.assert_errors(self.add(0, version=4), errors.CLUSTER_AUTHORIZATION_FAILED)
        self.assert_errors(
            self.ask("AddOffsetsToTxn", group_id="g", **self.producer), errors.GROUP_AUTHORIZATION_FAILED
        )
        self.assert_ok(self.add(0))

    def test_a_decision_that_is_not_stored_has_no_effect(self):
        """If this failed, a commit would be confirmed, and the next coordinator would abort its transaction."""
        self.add(0)
        self.refuse_appends(TRANSACTION_STATES)
        self.assert_errors(self.wait(self.commit()), errors.COORDINATOR_NOT_AVAILABLE)
        self.assertEqual((self.status(), self.replica().end.offset), ("Ongoing", 0))

    def test_one_change_at_a_time(self):
        """If this failed, a transaction could be both committed and aborted, or expire while it begins."""
        self.add(0)
        first, second = (
            self.node.ask("EndTxn", 4, {**self.producer, "committed": each}, ADMIN) for each in (True, False)
        )
        self.assert_ok(self.wait(first))
        self.assert_errors(self.wait(second), errors.CONCURRENT_TRANSACTIONS)
        pending = self.node.ask("AddOffsetsToTxn", 3, {**self.producer, "group_id": "g"}, ADMIN)
        self.node.transactions.shard("x").forget(["x"], self.now_ms)
        self.assert_ok(self.wait(pending))
        self.assertEqual(self.status(), "Ongoing")

    def test_limits(self):
        """If this failed, clients could exhaust the coordinator's memory, or existing producers would be refused."""
        self.patch(transaction_shard, "MAX_SHARD_BYTES", 1)
        self.patch(transaction_shard, "MAX_TRANSACTION_PARTITIONS", 1)
        self.assert_errors(self.init("y", MAX_TRANSACTION_TIMEOUT_MS), errors.POLICY_VIOLATION)
        self.assert_ok(self.add(0))
        self.assert_errors(self.add(1), errors.POLICY_VIOLATION)

    def test_the_timeout_runs_from_the_first_partition(self):
        """If this failed, a step of the wall clock would abort a transaction, or additions would prolong it."""
        self.add(0)
        self.now_ms += 10**6
        self.add(1)
        for seconds, status in ((59, "Ongoing"), (TIMEOUT_CHECK_S, "CompleteAbort")):
            self.node.step_on(seconds)
            self.node.step_on()
            self.assertEqual(self.status(), status)

    def test_expiry_allows_for_a_wrong_clock(self):
        """If this failed, a node whose clock is ahead would delete transactional IDs that are in use."""
        self.patch(type(self.node.clock), "doubt_ms", lambda _clock: 5)
        self.setUp()
        for passed_ms, status in ((EXPIRY_MS + 4, "Empty"), (1, "")):
            self.now_ms += passed_ms
            self.node.step_on(EXPIRY_CHECK_S + 1)
            self.assertEqual(self.status(), status)

    def test_the_next_coordinator_continues_the_timeout(self):
        """If this failed, a failover would abort a transaction early, or keep it open for longer than its timeout."""
        self.add(0)
        began_ms, clock = self.now_ms, self.node.clock
        for passed_ms, left_s in ((20_000, 40), (-500, 60), (10**6, 0)):
            self.now_ms = began_ms + passed_ms
            shard = transaction_shard.TransactionShard(0, self.replica(TRANSACTION_STATES), clock, lambda _topic: 2)
            while not shard.loaded:
                shard.load(1 << 20)
            self.assertAlmostEqual(shard.ongoing["x"] - clock.seconds(), left_s)

    def test_a_refused_addition_reserves_nothing(self):
        """If this failed, its retry would be acknowledged from memory, and the next coordinator would not know it."""
        self.add(0)
        self.refuse_appends(TRANSACTION_STATES)
        for _ in range(2):
            self.assert_errors(self.add(1), errors.COORDINATOR_NOT_AVAILABLE)

    def test_a_commit_applies_the_offsets_of_all_its_groups_and_no_others(self):
        """If this failed, acknowledged offsets would be lost, or those of an open transaction would be visible."""
        rows = [{"partition_index": index, "committed_offset": 5} for index in (9, 0)]
        other = {"transactional_id": "y", **self.init("y")}
        for group, producer in (("a", self.producer), ("b", self.producer), ("c", other)):
            response = self.ask(
                "TxnOffsetCommit", 5, group_id=group, topics=[{"name": "t", "partitions": rows}], **producer
            )
            self.assert_errors(response, errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.assert_ok(self.wait(self.commit()))
        found = [values(self.ask("OffsetFetch", 7, group_id=group), "committed_offset") for group in "abc"]
        self.assertEqual(found, [[5], [5], []])

    def test_a_refused_batch_opens_its_transaction_but_is_not_stored(self):
        """If this failed, an oversized batch would be acknowledged, or its producer would have nothing to abort."""
        self.node.submit(SetConfigs("t", {"max.message.bytes": "100"}))
        batch = build_batch(
            [(None, bytes(200), (), 1)],
            producer_id=self.producer["producer_id"],
            producer_epoch=0,
            base_sequence=0,
            attributes=TRANSACTIONAL,
        )
        self.assert_errors(
            self.wait(self.send_batch(batch, version=12, transactional_id="x")), errors.MESSAGE_TOO_LARGE
        )
        self.assertEqual((self.status(), self.replica().end.offset), ("Ongoing", 0))


class MarkerTests(CoordinatorTestCase):
    def test_a_transaction_is_complete_only_with_all_markers(self):
        """If this failed, a transaction would hang in a partition whose leader has refused its marker."""
        self.add_nodes()
        self.node.create("r", replicas=("n2",))
        self.add(0)
        self.add(0, topic="r")
        self.assert_ok(self.wait(self.commit()))
        self.node.cluster.hinted([(self.node.cluster.topic("r").partitions[0].group, 1, "n2")])
        for code in (
            errors.REQUEST_TIMED_OUT,
            errors.TRANSACTION_COORDINATOR_FENCED,
            errors.NOT_LEADER_OR_FOLLOWER,
            errors.INVALID_PRODUCER_EPOCH,
        ):
            self.assertEqual(self.status(), "PrepareCommit")
            self.node.call = lambda *_call, code=code: succeed([code])
            self.node.step_on(0.2)
        self.assertEqual(self.status(), "CompleteCommit")

    def test_a_lagging_coordinator_takes_no_topic_for_deleted(self):
        """If this failed, a partition of a new topic would never get its marker."""
        self.add(0)
        self.node.submit(DeleteTopic("t"))
        controller = self.node.cluster.controller
        controller.read_point = lambda: succeed(controller.applied + 1)
        self.wait(self.commit())
        self.assertEqual(self.status(), "PrepareCommit")
        del controller.read_point
        self.node.step_on(0.2)
        self.assertEqual(self.status(), "CompleteCommit")

    def test_a_marker_is_written_only_in_its_term(self):
        """If this failed, a late copy of a marker would end the producer's next transaction."""
        term = self.replica().term
        rows = [("t", partition, 7, 0, True, 1, each) for partition, each in ((0, term - 1), (1, term), (0, term + 1))]
        refused = errors.NOT_LEADER_OR_FOLLOWER
        self.assertEqual(self.wait(self.node.transactions.markers.write_in_term(rows)), [refused, errors.NONE, refused])
        self.assertEqual([self.replica(partition=each).end.offset for each in (0, 1)], [0, 1])

    def test_markers_that_are_not_written(self):
        """If this failed, a marker would shift a mirror's offsets, miss a group's offsets,
        or count without a majority."""

        def write(topic):
            return self.node.transactions.markers.write([(topic, 0, 7, 0, True, 1)])

        self.create_mirrored("copy")
        self.assertEqual((self.wait(write("copy")), self.replica("copy").end.offset), ([errors.NONE], 0))
        self.node.submit(DeleteTopic(OFFSETS))
        replica = self.lead_replicated(OFFSETS)
        self.assertEqual(self.wait(write(OFFSETS)), [errors.COORDINATOR_LOAD_IN_PROGRESS])
        self.node.step_on()
        pending = write(OFFSETS)
        self.depose(replica)
        self.assertEqual(self.wait(pending), [errors.NOT_LEADER_OR_FOLLOWER])

    def test_a_fenced_marker_commits_no_offsets(self):
        """If this failed, a marker that the log has refused would move a group."""
        self.producer |= self.init()
        topics = [{"name": "t", "partitions": [{"committed_offset": 5}]}]
        self.assert_ok(self.ask("TxnOffsetCommit", 5, group_id="g", topics=topics, **self.producer))
        for topic, code in ((OFFSETS, errors.INVALID_PRODUCER_EPOCH), ("t", errors.NONE)):
            self.assertEqual(
                self.wait(self.node.transactions.markers.write([(topic, 0, self.producer["producer_id"], 0, True, 1)])),
                [code],
            )
        self.assertEqual(self.ask("OffsetFetch", 7, group_id="g")["topics"], [])

    def test_a_loading_coordinator_lists_nothing(self):
        """If this failed, an operator would take a live transaction for a hanging one, and abort it."""
        self.node.submit(DeleteTopic(TRANSACTION_STATES))
        self.lead_replicated(TRANSACTION_STATES)
        markers = [{"producer_id": 7, "topics": [{"name": "t", "partition_indexes": [0]}]}]
        self.node.transactions.tick = lambda: None
        self.assert_errors(self.ask("WriteTxnMarkers", markers=markers), errors.COORDINATOR_NOT_AVAILABLE)
        batch = build_batch([(b"k", None, (), 1)])
        self.replica(TRANSACTION_STATES).append(batch, read_header(batch))
        self.node.run()
        self.assert_errors(self.ask("ListTransactions"), errors.COORDINATOR_LOAD_IN_PROGRESS)

    def test_offsets_of_a_fenced_epoch_are_refused(self):
        """If this failed, a commit that the log has refused would be confirmed, or never get a response."""
        self.wait(self.node.transactions.markers.write([(OFFSETS, 0, self.producer["producer_id"], 1, False, 1)]))
        response = self.ask(
            "TxnOffsetCommit", 5, group_id="g", topics=[{"name": "t", "partitions": [{}]}], **self.producer
        )
        self.assert_errors(response, errors.INVALID_PRODUCER_EPOCH)

    def test_markers_without_a_producer_or_a_replica(self):
        """If this failed, an invalid marker would be stored, or one for a moved partition would count as written."""
        rows = [(*row, True, 1, self.replica().term) for row in (("t", 0, -1, 0), ("t", 0, 7, -1), ("moved", 0, 7, 0))]
        self.assertEqual(
            self.wait(self.node.transactions.markers.write_in_term(rows)),
            [errors.INVALID_PRODUCER_EPOCH] * 2 + [errors.NOT_LEADER_OR_FOLLOWER],
        )

    def test_a_transaction_from_before_a_restore_is_ended(self):
        """If this failed, an open transaction would hang once its topic is closed to producers."""
        batch = build_batch(
            [(None, b"", (), 1)], producer_id=7, producer_epoch=0, base_sequence=0, attributes=TRANSACTIONAL
        )
        self.wait(self.replica().append(batch, read_header(batch)))
        self.node.submit(SetConfigs("t", {"nebula.restoring": "true"}))
        self.wait(self.node.transactions.markers.write([("t", 0, 7, 0, False, 1)]))
        self.assertEqual(self.replica().producers.state.transactions.open, {})

    def test_a_decided_transaction_cannot_be_aborted_by_an_operator(self):
        """If this failed, an acknowledged commit could be aborted in a partition that still waits for its marker."""
        self.add_nodes()
        self.node.create("r", replicas=("n2",))
        self.add(0, topic="r")
        self.assert_ok(self.wait(self.commit()))
        markers = [{**self.producer, "topics": [{"name": "r", "partition_indexes": [0]}]}]
        self.assert_errors(self.ask("WriteTxnMarkers", markers=markers), errors.INVALID_TXN_STATE)
        self.node.submit(DeleteTopic(TRANSACTION_STATES))
        self.node.create(TRANSACTION_STATES, replicas=("n2",))
        self.assert_errors(self.ask("WriteTxnMarkers", markers=markers), errors.COORDINATOR_NOT_AVAILABLE)

    def test_a_topic_that_appears_while_catching_up_gets_its_marker(self):
        """If this failed, a lagging coordinator would leave a transaction open in a new topic."""
        self.add(0)
        topic, controller, read_point = self.node.cluster.topic("t"), self.node.cluster.controller, Deferred()
        self.state.topics.remove("t")
        controller.read_point = lambda: read_point
        self.wait(self.commit())
        self.state.topics.add(topic)
        read_point.callback(controller.applied)
        self.node.step_on(0.2)
        self.assertEqual((self.status(), self.replica().end.offset), ("CompleteCommit", 1))


class PermitTests(CoordinatorTestCase):
    """The open transaction has both partitions, and qualifies for permits."""

    def setUp(self):
        super().setUp()
        self.add(0)
        self.add(1)
        self.shard, self.who = self.node.transactions.shard("x"), ProducerEpoch(self.producer["producer_id"], 0)
        self.shard.note_end("x", self.who, MIN_PARTITIONS)

    def test_permits_are_for_the_current_undecided_transaction(self):
        """If this failed, a partition would accept records after the decision, or lose its marker to a late recall."""
        self.assertFalse(self.shard.delegate("x", self.who._replace(epoch=1), "n2"))
        self.assertTrue(self.shard.delegate("x", self.who, "n2"))
        self.shard.remove_unused("x", Delegation(self.who, set()), {("t", 0)})
        pending = self.node.ask("EndTxn", 5, {**self.producer, "committed": True}, ADMIN)
        self.assertFalse(self.shard.delegate("x", self.who, "n3"))
        self.shard.remove_unused("x", self.shard.delegations["x"], {("t", 1)})
        self.assertEqual(len(self.shard.rows["x"].partitions), 2)
        self.assert_ok(self.wait(pending))

    def test_a_response_without_a_write_needs_confirmed_leadership(self):
        """If this failed, a replaced coordinator would admit a late batch,
        or tell a live producer that it is fenced."""
        self.shard.replica.confirmed = lambda: fail(NotLeading("replaced"))
        for more in ({}, {"producer_epoch": 5}, {"version": 4, "verify_only": True}):
            self.assert_errors(self.add(0, **more), errors.NOT_COORDINATOR)


class RemoteCoordinatorTests(ApiTestCase):
    def test_a_batch_needs_the_coordinators_consent(self):
        """If this failed, a leader would store a batch that another node's coordinator has refused or never seen."""
        self.add_nodes()
        self.node.create(TRANSACTION_STATES, replicas=("n2",))
        self.node.cluster.hinted([(self.node.cluster.topic(TRANSACTION_STATES).partitions[0].group, 1, "n2")])
        self.patch(transaction_coordinators, "ENTER_TIMEOUT_S", 0)
        for number, (version, call) in enumerate([(11, calls.verify_transaction), (12, calls.delegate_transaction)]):
            batch = build_batch(
                [(None, b"", (), 1)], producer_id=number, producer_epoch=0, base_sequence=0, attributes=TRANSACTIONAL
            )
            for given, expected in (
                (None, errors.NOT_ENOUGH_REPLICAS),
                (errors.PRODUCER_FENCED, errors.INVALID_PRODUCER_EPOCH),
                (errors.NONE, errors.NONE),
            ):
                self.node.call = Mock(return_value=fail(PeerGone("down")) if given is None else succeed((given, [])))
                self.assert_errors(self.wait(self.send_batch(batch, version=version, transactional_id="x")), expected)
                self.assertEqual(self.node.call.call_args.args[:2], ("n2", call.name))
            self.assertEqual(self.replica().end.offset, number + 1)
