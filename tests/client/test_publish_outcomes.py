"""The outcome of a publish or a transaction for each response: stored, certainly not stored, or unknown."""

from nebula import errors as raised
from nebula.client.core.connections import apis
from nebula.client.core.connections.connection import Connection
from nebula.client.core.producing.sender import DUPLICATE_SEQUENCE
from nebula.client.core.records.building import build
from nebula.records.batch import read_header
from nebula.wire import errors
from tests.client.coordinator import Coordinator
from tests.client.scripted import DISCONNECT, SILENCE, USUAL, ScriptedCase, one_partition, produced
from tests.client.transactor import Transactor

TIER = "quick"

DENIED = produced(errors.TOPIC_AUTHORIZATION_FAILED)
SECOND_IS_INVALID = produced(errors.INVALID_RECORD, record_errors=[{"batch_index": 1}])
PAIR = [(None, "a"), (None, "b")]


class PublishTests(ScriptedCase):
    def publish(self, value="v", **options):
        return self.client.publish("stars", None, value, **options)

    def test_timeout_says_whether_the_record_may_be_stored(self):
        """If this failed, a program would repeat a record that may be stored."""
        refused = produced(errors.NOT_ENOUGH_REPLICAS)
        for first, kind in (
            (refused, raised.DeliveryTimeout),
            (produced(errors.NOT_LEADER_OR_FOLLOWER), raised.DeliveryTimeout),
            (produced(errors.NOT_LEADER_OR_FOLLOWER, base_offset=0), raised.DeliveryUnknown),
            (produced(errors.NOT_ENOUGH_REPLICAS_AFTER_APPEND), raised.DeliveryUnknown),
            (produced(errors.REQUEST_TIMED_OUT), raised.DeliveryUnknown),
            (DISCONNECT, raised.DeliveryUnknown),
            (SILENCE, raised.DeliveryUnknown),
        ):
            self.begin(delivery_timeout=0.5)
            self.respond(apis.PRODUCE, first, *[refused] * 20)
            self.fails(kind, self.publish())
            self.assertEqual((self.core.left, self.core.producer.held), (0, 0))

    def test_final_refusals(self):
        """If this failed, a refused or omitted batch would be acknowledged, or block the next one."""
        for responses, kind in (
            ([DENIED], raised.NotAuthorised),
            ([{"responses": []}], raised.ServerError),
            ([DISCONNECT, DENIED], raised.DeliveryUnknown),
            ([DISCONNECT, SECOND_IS_INVALID], raised.DeliveryUnknown),
            ([DISCONNECT, produced(errors.OUT_OF_ORDER_SEQUENCE_NUMBER), DENIED], raised.NotAuthorised),
        ):
            self.begin()
            self.respond(apis.PRODUCE, *responses)
            self.fails(kind, self.client.publish_many("stars", PAIR))
            self.assertEqual(self.result(self.publish()), {"partition": 0, "offset": 0})

    def test_duplicate_is_stored_at_an_unknown_offset(self):
        """If this failed, a stored batch would be reported as lost, or with wrong offsets."""
        self.respond(apis.PRODUCE, produced(DUPLICATE_SEQUENCE, base_offset=5))
        self.assertEqual(self.result(self.client.publish_many("stars", PAIR)), [{"partition": 0, "offset": -1}] * 2)

    def test_request_has_the_configured_guarantees(self):
        """If this failed, records would be less durable than configured, or could overtake each other."""
        for settings, expected in (({}, (-1, 1, 2)), ({"acks": 1}, (1, -1, 1)), ({"idempotence": False}, (-1, -1, 1))):
            self.begin(batch_bytes=1, max_in_flight=2, **settings)
            self.always(apis.PRODUCE, SILENCE)
            self.client.publish_many("stars", PAIR * 2).addErrback(lambda why: why.trap(raised.ClientClosed))
            self.world.run(0.2)
            requests = self.sent(apis.PRODUCE)
            header = read_header(requests[0]["topic_data"][0]["partition_data"][0]["records"])
            self.assertEqual((requests[0]["acks"], header.producer_id, len(requests)), expected)

    def test_timeout_of_a_call_keeps_the_known_results(self):
        """If this failed, `results` would have an error for a stored record, and none for an unacknowledged one."""
        self.begin(batch_bytes=1, max_in_flight=1)
        self.respond(apis.PRODUCE, USUAL, SILENCE)
        error = self.fails(raised.DeliveryTimeout, self.client.publish_many("stars", [*PAIR, PAIR[0]], timeout=0.5))
        self.assertEqual(list(map(type, error.results)), [dict, raised.DeliveryUnknown, raised.DeliveryTimeout])

    def test_flush_and_close_do_not_hide_pending_records(self):
        """If this failed, a program would end believing that its records are stored."""
        self.begin(buffer_bytes=30, max_in_flight=1, batch_bytes=1)
        self.always(apis.PRODUCE, SILENCE)
        pending = [self.client.publish_later("stars", None, "v") for _ in range(3)]
        self.fails(raised.TimedOut, self.client.flush(0.2), "3 records")
        self.fails(raised.BufferFull, self.client.room(0.2))
        self.fails(raised.ClientClosed, self.client.close(0.2))
        self.assertEqual(self.core.left, 3)
        for deferred in pending:
            self.fails(raised.ClientClosed, deferred)

    def test_small_record_does_not_overtake_a_waiting_one(self):
        """If this failed, a full buffer would change the order of records."""
        self.begin(buffer_bytes=100)
        for value in ("a", "b" * 90, "c"):
            self.client.publish_later("stars", None, value)
        for pending in [self.publish(), self.client.publish_many("stars", PAIR)]:
            self.fails(raised.BufferFull, pending)
        self.result(self.client.flush())
        self.assertEqual(self.values(), [b"a", b"b" * 90, b"c"])

    def test_each_invalid_record_gets_its_own_error(self):
        """If this failed, a refused record would be reported as stored, and a valid neighbor be dropped."""
        record_errors = [{"batch_index": index} for index in (2, 0, 4, -1)]
        self.respond(apis.PRODUCE, produced(errors.INVALID_RECORD, record_errors=record_errors))
        error = self.fails(raised.RecordRefused, self.client.publish_many("stars", [(None, value) for value in "abcd"]))
        self.assertEqual([result["offset"] for result in error.results[1::2]], [0, 1])
        self.assertEqual(self.values(), [b"b", b"d"])

    def test_partitions_of_one_request_have_their_own_results(self):
        """If this failed, a record would get the acknowledgement of another topic or partition."""
        self.begin(partitions=2)
        self.world.topic("other")
        self.result(self.client.topics())
        parts = produced(errors.NONE, "other", base_offset=7), DENIED, produced(errors.NONE, index=1, base_offset=9)
        self.respond(apis.PRODUCE, {"responses": [part["responses"][0] for part in parts]})
        denied, *stored = [self.client.publish(topic, None, "v", partition=n) for topic, n in self.world.logs]
        self.fails(raised.NotAuthorised, denied)
        self.assertEqual([self.result(pending)["offset"] for pending in stored], [9, 7])

    def test_timeout_withdraws_only_the_records_of_its_call(self):
        """If this failed, a record would be stored after a DeliveryTimeout, or another call's record be lost."""
        for is_known in (False, True):
            self.begin()
            if is_known:
                self.result(self.client.topics())
            first = self.client.publish_many("stars", PAIR)
            late, last = self.client.publish_many("stars", PAIR, timeout=0.001), self.publish()
            self.fails(raised.DeliveryTimeout, late)
            self.assertEqual([row["offset"] for row in (*self.result(first), self.result(last))], [0, 1, 2])
            self.assertEqual((self.values(), self.core.producer.held), ([b"a", b"b", b"v"], 0))

    def test_close_counts_and_fails_records_that_wait_for_a_retry(self):
        """If this failed, a program would end without learning of records that were never stored."""
        self.begin(retry_first=5, retry_max=5)
        self.respond(apis.PRODUCE, produced(errors.NOT_ENOUGH_REPLICAS))
        pending = self.client.publish_many("stars", PAIR), self.client.publish("missing", None, "v")
        self.fails(raised.ClientClosed, self.client.close(0.1))
        self.assertEqual(self.core.left, 3)
        for deferred in pending:
            self.fails(raised.ClientClosed, deferred)

    def test_request_that_cannot_be_sent(self):
        """If this failed, a record that never left the client would be reported as sent, also with acks=0."""
        usual = Connection.version

        def version(connection, api_key, highest=None):
            if api_key == apis.PRODUCE:
                raise raised.UnsupportedByBroker
            return usual(connection, api_key, highest)

        self.patch(Connection, "version", version)
        for acks in (0, -1):
            self.begin(acks=acks)
            self.fails(raised.UnsupportedByBroker, self.publish())

    def test_batch_of_only_invalid_records(self):
        """If this failed, a flush would wait forever for a batch whose records were all refused."""
        self.respond(apis.PRODUCE, produced(errors.INVALID_RECORD, record_errors=[{"batch_index": n} for n in (0, 1)]))
        error = self.fails(raised.RecordRefused, self.client.publish_many("stars", PAIR))
        self.assertEqual((list(map(type, error.results)), self.core.producer.held), ([raised.RecordRefused] * 2, 0))


class TransactionTests(ScriptedCase):
    def begin(self, **settings):
        super().begin(transactional_id="t", topic_wait=0, **settings)
        self.groups = Coordinator(self.world)
        self.transactor = Transactor(self.world, self.groups)

    async def transact(self, *calls, records=None):
        """Commit one record and those of `calls`, whose results the program ignores."""
        async with self.client.transaction(records, timeout=1):
            await self.client.publish("stars", None, "first")
            for call in calls:
                call().addErrback(lambda _failure: None)

    def check_aborted(self):
        self.assertEqual([body["committed"] for body in self.sent(apis.END_TXN)], [False])
        self.result(self.transact())
        self.assertEqual(self.transactor.committed, [("stars", b"first")])

    def test_record_that_the_client_refuses_aborts(self):
        """If this failed, a transaction would be committed without one of its records."""
        for kind, call in (
            (raised.InvalidRecord, lambda: self.client.publish("stars", 5, "v")),
            (raised.InvalidRecord, lambda: self.client.publish("stars", 5, "v", timeout=1)),
            (raised.InvalidRecord, lambda: self.client.publish_later(5, None, "v")),
            (raised.InvalidRecord, lambda: self.client.publish_many("stars", [(5, "v")])),
            (raised.InvalidRecord, lambda: self.client.publish_many(5, PAIR)),
            (raised.InvalidRecord, lambda: self.client.publish_many(5, PAIR, timeout=1)),
            (raised.InvalidArgument, lambda: self.client.publish("stars", None, "v", at=5)),
            (raised.NoSuchTopic, lambda: self.client.publish("missing", None, "v")),
            (raised.NoSuchTopic, lambda: self.client.publish("stars", None, "v", partition=1)),
            (raised.TransactionAborted, lambda: self.client.publish("missing", None, "v", timeout=0.001)),
        ):
            self.begin()
            self.fails(kind, self.transact(call))
            self.check_aborted()

    def test_record_without_buffer_space_aborts(self):
        """If this failed, a transaction would be committed without a record that was never sent."""
        self.begin(buffer_bytes=1)
        calls = (lambda each=each: self.client.publish("stars", None, "v", timeout=each) for each in (1, 0.001))
        self.fails(raised.TransactionAborted, self.transact(*calls))
        self.check_aborted()

    def test_one_invalid_record_of_a_batch_aborts(self):
        """If this failed, a transaction would be committed without the record that the broker has refused."""
        self.respond(apis.PRODUCE, USUAL, SECOND_IS_INVALID)
        self.fails(raised.RecordRefused, self.transact(lambda: self.client.publish_many("stars", PAIR)))
        self.check_aborted()

    def test_exception_in_the_block_aborts(self):
        """If this failed, half of a program's work would be committed, or its error would be hidden."""
        self.fails(ZeroDivisionError, self.transact(lambda: 1 / 0))
        self.check_aborted()

    def test_unacknowledged_record_prevents_the_commit(self):
        """If this failed, a commit would not wait for its records."""
        self.respond(apis.PRODUCE, USUAL, SILENCE)
        self.fails(raised.TransactionAborted, self.transact(lambda: self.client.publish("stars", None, "v")))
        self.assertEqual(self.transactor.committed, [])

    def test_failed_commit_is_certain_only_without_an_unclear_attempt(self):
        """If this failed, a program would repeat a transaction that may be committed."""
        fenced, denied = ({"error_code": n} for n in (errors.PRODUCER_FENCED, errors.CLUSTER_AUTHORIZATION_FAILED))
        for ends, renewal, kind in (
            ([denied], USUAL, raised.NotAuthorised),
            ([DISCONNECT, denied], USUAL, raised.TransactionUnknown),
            ([{"error_code": errors.NOT_COORDINATOR}, denied], USUAL, raised.TransactionUnknown),
            ([fenced], fenced, raised.ProducerFenced),
            ([fenced], denied, raised.TransactionAborted),
            ([DISCONNECT, fenced], USUAL, raised.TransactionAborted),
            ([DISCONNECT, fenced], fenced, raised.TransactionUnknown),
        ):
            self.begin()
            self.respond(apis.END_TXN, *ends)
            self.respond(apis.INIT_PRODUCER_ID, USUAL, renewal)
            self.fails(kind, self.transact())

    def test_input_is_read_again_after_a_failure(self):
        """If this failed, records would be skipped although their results were not committed."""
        denied = errors.GROUP_AUTHORIZATION_FAILED
        for api_key, responses, kind in (
            (apis.TXN_OFFSET_COMMIT, [one_partition(denied)], raised.NotAuthorised),
            (apis.TXN_OFFSET_COMMIT, [one_partition(errors.ILLEGAL_GENERATION)], raised.TransactionAborted),
            (apis.ADD_OFFSETS_TO_TXN, [{"error_code": errors.INVALID_TXN_STATE}], raised.TransactionAborted),
            (apis.END_TXN, [DISCONNECT, {"error_code": denied}], raised.TransactionUnknown),
        ):
            self.begin(heartbeat_interval=0.2)
            self.append(b"input")
            records = self.result(self.client.consume("stars", group="g"))
            self.result(records.poll())
            self.respond(api_key, *responses)
            self.fails(kind, self.transact(records=records))
            self.assertEqual(self.result(records.poll())[0].offset, 0)
            self.result(records.poll(timeout=1.5))
            self.assertEqual((self.transactor.committed, self.groups.offsets), ([], {}))

    def test_settings_that_would_break_atomicity(self):
        """If this failed, a transaction could be committed with records that are lost or repeated."""
        for settings in ({"acks": 1}, {"idempotence": False}):
            self.assertRaises(raised.InvalidArgument, self.begin, **settings)

    def test_no_record_is_accepted_after_a_failure(self):
        """If this failed, a fenced producer or a failed transaction would keep publishing."""

        async def program():
            async with self.client.transaction():
                self.client.publish("stars", 5, "v").addErrback(lambda _failure: None)
                self.failureResultOf(self.client.publish("stars", None, "v"), raised.InvalidRecord)

        self.fails(raised.InvalidRecord, program())
        self.respond(apis.PRODUCE, produced(errors.INVALID_PRODUCER_EPOCH))
        self.respond(apis.INIT_PRODUCER_ID, {"error_code": errors.PRODUCER_FENCED})
        for call in (self.transact, self.transact, lambda: self.client.publish("stars", None, "v")):
            self.fails(raised.ProducerFenced, call())
        self.assertEqual(self.values(), [])

    def test_partition_that_cannot_be_added(self):
        """If this failed, records would be sent outside the transaction, or wait without an error."""
        self.transactor.refuse[apis.ADD_PARTITIONS_TO_TXN] = [errors.TOPIC_AUTHORIZATION_FAILED]
        self.fails(raised.NotAuthorised, self.transact())
        self.assertEqual(self.sent(apis.PRODUCE), [])

    def test_batches_of_any_size_belong_to_their_transaction(self):
        """If this failed, the records of a large batch would survive an abort, or be stored twice after a retry."""
        for count in (1, 100):
            for is_transactional in (False, True):
                header = read_header(build([(None, b"", (), 0)] * count, 0, (7, 8, 9), is_transactional))
                observed = header.producer_id, header.producer_epoch, header.base_sequence, header.is_transactional
                self.assertEqual(observed, (7, 8, 9, is_transactional))

    def test_abort_returns_to_the_last_commit_of_each_partition(self):
        """If this failed, input would be skipped or processed twice, or be committed only together with output."""

        async def process(divisor):
            async with self.client.transaction(records):
                return 1 / divisor

        def poll():
            self.world.run(0.6)
            return sorted((record.partition, record.offset) for record in self.result(records.poll()))

        self.begin(partitions=2)
        self.append(b"0")
        records = self.result(self.client.consume("stars", group="g", auto_commit=False))
        self.assertEqual(poll(), [(0, 0)])
        self.result(process(1))
        self.assertEqual(self.groups.offsets["g", "stars", 0], 1)
        for number in range(2):
            self.append(b"next", partition=number)
        self.assertEqual(poll(), [(0, 1), (1, 0)])
        self.fails(ZeroDivisionError, process(0))
        self.assertEqual(poll(), [(0, 1), (1, 0)])

    def test_one_lost_partition_with_input_prevents_the_commit(self):
        """If this failed, output would be committed for input that is read again, if another partition was idle."""
        self.begin(partitions=2, heartbeat_interval=0.2)
        self.append(b"input")
        records = self.result(self.client.consume("stars", group="g", auto_commit=False))
        self.result(records.poll())
        self.respond(apis.HEARTBEAT, {"error_code": errors.UNKNOWN_MEMBER_ID})
        self.groups.groups.clear()
        self.world.run(0.5)
        self.fails(raised.TransactionAborted, self.transact(records=records), "rebalance")
        self.result(self.transact(records=records))
        self.assertEqual(self.transactor.committed, [("stars", b"first")])

    def test_interrupt_in_the_block_aborts(self):
        """If this failed, Ctrl-C would commit half of a transaction."""

        def interrupt():
            raise KeyboardInterrupt

        self.fails(KeyboardInterrupt, self.transact(interrupt))
        self.check_aborted()

    def test_consumer_must_be_a_member_of_this_client(self):
        """If this failed, a transaction would commit its output without the offsets of its input."""
        foreign = self.result(self.client.consume("stars", group="g"))
        self.begin()
        for records in (foreign, self.result(self.client.consume("stars")), []):
            self.fails(raised.InvalidArgument, self.transact(records=records))

    def test_decorated_coroutine_runs_inside_the_transaction(self):
        """If this failed, the transaction would be committed before its function has run."""

        @self.client.transaction()
        async def program():
            await self.client.publish("stars", None, "v")
            raise KeyError

        self.fails(KeyError, program())
        self.check_aborted()
