"""Produce and Fetch, in-process publishing, and schema validation."""

import json

from twisted.internet.defer import Deferred, succeed

from nebula.broker.kafka import schema_topic
from nebula.broker.kafka.publish import PublishFailed
from nebula.broker.kafka.refusals import CloseConnection
from nebula.broker.kafka.schema_topic import SCHEMAS_TOPIC
from nebula.cluster.access.acls import Operation
from nebula.cluster.admission import CODECS, RecordsRefused, recompressed
from nebula.cluster.commands import DeleteTopic, SetConfigs
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.model import NotLeading
from nebula.records.batch import CONTROL, TRANSACTIONAL, read_header
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.kafka.api_case import ApiTestCase, values
from tests.broker.security.clients.client import LoginClient

TIER = "quick"


def record(value=b"v", **options):
    return build_batch([(None, value, (), 1)], **options)


class RecordTests(ApiTestCase):
    auth = "on"

    def fetch(self, offset, topic="t", **overrides):
        rows = [{"fetch_offset": offset, "partition_max_bytes": 1000, **overrides}]
        return self.send("Fetch", 12, topics=[{"topic": topic, "partitions": rows}])

    def test_invalid_produce_requests_store_nothing(self):
        """If this failed, a batch would be stored or acknowledged although its request is invalid."""
        plain = record()
        zstd = recompressed(memoryview(plain), read_header(plain), CODECS["zstd"], None, 1000)[0]
        transactional = record(producer_id=1, producer_epoch=0, base_sequence=0, attributes=TRANSACTIONAL)
        for batch, extra, code in (
            (plain, {"acks": 2}, errors.INVALID_REQUIRED_ACKS),
            (plain, {"version": 13}, errors.UNKNOWN_TOPIC_ID),
            (None, {}, errors.CORRUPT_MESSAGE),
            (zstd, {"version": 6}, errors.UNSUPPORTED_COMPRESSION_TYPE),
            (transactional, {}, errors.INVALID_TXN_STATE),
            (transactional, {"transactional_id": "without a coordinator"}, errors.NOT_ENOUGH_REPLICAS),
        ):
            self.assert_errors(self.wait(self.send_batch(batch, **extra)), code)
        self.failureResultOf(self.send_batch(None, acks=0), CloseConnection)
        self.assertEqual(values(self.wait(self.send_batch(zstd, version=7)), "base_offset"), [0])
        self.assert_ok(self.wait(self.send_batch(plain, version=6)))

    def test_a_topic_id_bypasses_no_check(self):
        """If this failed, a client could write to a denied or an internal topic by naming its ID."""
        self.node.create(OFFSETS)
        self.allow(Operation.WRITE, OFFSETS)
        self.allow(Operation.DESCRIBE)
        data = [{"topic_id": self.topic_id(name), "partition_data": [{"records": record()}]} for name in (OFFSETS, "t")]
        self.assert_errors(
            self.ask("Produce", acks=-1, topic_data=data),
            errors.INVALID_TOPIC_EXCEPTION,
            errors.TOPIC_AUTHORIZATION_FAILED,
        )
        self.assertEqual(self.replica().end.offset, 0)
        self.assert_errors(self.wait(self.fetch(0)), errors.TOPIC_AUTHORIZATION_FAILED)

    def test_the_response_waits_for_every_partition(self):
        """If this failed, records without a majority would be acknowledged or read, also with acks=1."""
        replica = self.lead_replicated()
        data = [{"name": name, "partition_data": [{"records": record()}]} for name in "tr"]
        pending = self.send("Produce", 11, acks=1, topic_data=data)
        self.assertNoResult(pending)
        for offset in (0, 1):
            self.assertEqual(
                values(self.assert_ok(self.wait(self.fetch(offset, "r"))), "high_watermark", "records"), [0, b""]
            )
        beyond = [self.fetch(2, "r"), self.fetch(2, "r", last_fetched_epoch=1)]
        self.depose(replica)
        for deferred in (pending, *beyond):
            self.assert_errors(self.wait(deferred), errors.NOT_LEADER_OR_FOLLOWER)

    def test_a_new_leader_reports_no_high_watermark(self):
        """If this failed, consumers would see the end of a partition go back after an election."""
        self.lead_replicated(serving=False)
        self.assert_errors(self.wait(self.fetch(0, "r")), errors.NOT_LEADER_OR_FOLLOWER)

    def test_divergence(self):
        """If this failed, a consumer would miss a truncation, or rewind without one."""
        self.produce(1, 2)
        for offset, epoch, diverges in ((2, 1, False), (3, 1, True), (1, 2, True)):
            self.assertEqual(
                2 in values(self.assert_ok(self.wait(self.fetch(offset, last_fetched_epoch=epoch))), "end_offset"),
                diverges,
            )
        self.assert_errors(self.wait(self.fetch(3)), errors.OFFSET_OUT_OF_RANGE)

    def test_publishing_in_process(self):
        """If this failed, `publish` would report success without a leader, or not create its topic."""
        publish = self.node.broker.publisher.publish
        self.assertEqual(self.wait(publish("new", "k", "v", partition=0)), {"partition": 0, "offset": 0})
        self.assertRaises(TypeError, publish, "t", None, 5)
        self.add_nodes()
        self.node.create("leaderless", replicas=("n2",))
        pending = publish("leaderless", None, "v")
        self.node.clock.pump([0.1] * 101)
        self.failureResultOf(pending, PublishFailed)

    def test_a_node_can_refuse_all_clients(self):
        """If this failed, a node with outdated ACLs would keep serving, or never serve again."""
        client = LoginClient(self.node)
        self.node.server.refuse_clients("")
        self.assertFalse(client.closed)
        self.node.server.refuse_clients("it is stale")
        self.assertEqual((client.closed, LoginClient(self.node).closed), (True, True))
        self.node.server.refuse_clients("")
        self.assertFalse(LoginClient(self.node).closed)

    def test_one_refused_partition_closes_a_connection_without_acks(self):
        """If this failed, a producer with acks=0 would keep sending to a partition that drops its records."""
        rows = [{"index": index, "records": record()} for index in (0, 9, 1)]
        pending = self.send("Produce", 11, acks=0, topic_data=[{"name": "t", "partition_data": rows}])
        self.failureResultOf(pending, CloseConnection)

    def test_a_fetch_checks_each_topic_by_name_and_by_id(self):
        """If this failed, a topic could be read beside a permitted one, or through its ID."""
        self.node.create("u")
        self.produce(1)
        self.allow(Operation.WRITE)
        self.allow(Operation.READ, "u")
        topics = [{"topic": name, "topic_id": self.topic_id(name), "partitions": [{}]} for name in "ut"]
        for version in (12, None):
            response = self.assert_errors(self.ask("Fetch", version, topics=topics), errors.TOPIC_AUTHORIZATION_FAILED)
            self.assertEqual(values(response, "high_watermark", "records"), [0, b"", -1, b""])

    def test_a_retry_is_acknowledged_like_its_original(self):
        """If this failed, a retry would be confirmed before its original is committed, or with another time."""
        replica = self.lead_replicated()
        self.node.submit(SetConfigs("r", {"message.timestamp.type": "LogAppendTime"}))
        batch, requests = record(producer_id=1, producer_epoch=0, base_sequence=0), []
        for self.now_ms in (1000, 2000):
            requests.append(self.send_batch(batch, "r"))
            self.assertNoResult(requests[-1])
        self.replicate(replica)
        for pending in requests:
            self.assertEqual(values(self.assert_ok(self.wait(pending)), "base_offset", "log_append_time_ms"), [0, 1000])


class SchemaValidationTests(ApiTestCase):
    internal_topics = (SCHEMAS_TOPIC,)

    def setUp(self):
        self.start()
        self.node.submit(SetConfigs("t", {"confluent.value.schema.validation": "true"}))
        self.schemas, self.publish = self.node.broker.schemas, self.node.broker.publisher.publish
        for number, (subject, deleted) in enumerate((("t-value", False), ("t-value", True), ("t-key", False)), 1):
            key = {"keytype": "SCHEMA", "subject": subject, "version": number}
            self.wait(
                self.publish(
                    SCHEMAS_TOPIC, json.dumps(key), json.dumps({"id": number, "schema": '"int"', "deleted": deleted})
                )
            )

    def write(self, schema_id):
        return self.wait(self.send_batch(record(schema_id.to_bytes(5) + b"x")))

    def test_only_the_subjects_live_schemas_are_accepted(self):
        """If this failed, a topic would accept undecodable records, or refuse a new schema permanently."""
        self.assert_errors(self.write(1), errors.NOT_ENOUGH_REPLICAS)
        self.assert_ok(self.write(1))
        self.assert_ok(self.wait(self.send_batch(record(None))))
        for schema_id in (2, 3, 4):
            self.write(schema_id)  # may be refused for a lookup
            self.assert_errors(self.write(schema_id), errors.INVALID_RECORD)
        self.assert_errors(self.wait(self.send_batch(record())), errors.INVALID_RECORD)
        self.failureResultOf(self.publish("t", None, "v"), RecordsRefused)

    def test_the_store_is_current_only_after_a_confirmed_read(self):
        """If this failed, the registry would respond from an old copy, or keep the schemas of a deleted topic."""
        self.node.cluster.caught_up = False
        self.assertFalse(self.wait(self.schemas.catch_up(False)))
        self.node.cluster.caught_up = True
        self.assertEqual((self.wait(self.schemas.catch_up()), self.schemas.offset), (True, 3))
        self.node.submit(DeleteTopic(SCHEMAS_TOPIC))
        self.assertEqual((self.wait(self.schemas.catch_up(False)), self.schemas.store.subjects), (True, {}))
        replica = self.lead_replicated(SCHEMAS_TOPIC)
        pending = self.schemas.catch_up()
        self.depose(replica)
        self.assertFalse(self.wait(pending))

    def test_every_part_of_every_record_is_validated(self):
        """If this failed, a valid key or an earlier valid record would let an invalid one pass."""
        self.node.submit(SetConfigs("t", {f"confluent.{part}.schema.validation": "true" for part in ("key", "value")}))
        key, value = ((number).to_bytes(5) + b"x" for number in (3, 1))
        for last, code in (
            ((key, value), errors.NONE),
            ((key, key), errors.INVALID_RECORD),
            ((value, value), errors.INVALID_RECORD),
            ((None, b""), errors.INVALID_RECORD),
        ):
            batch = build_batch([(key, value, (), 1), (*last, (), 1)])
            self.wait(self.send_batch(batch))  # may be refused for a lookup
            self.assert_errors(self.wait(self.send_batch(batch)), code)

    def test_catching_up_reads_every_piece(self):
        """If this failed, a node would call its schemas current after the first part of their topic."""
        self.patch(schema_topic, "PIECE", 1)
        self.assertEqual((self.wait(self.schemas.catch_up()), self.schemas.offset), (True, 3))

    def test_settings_are_rewritten_only_for_a_level_that_needs_it(self):
        """If this failed, an upgrade would be finalized without the registry's settings in their new form."""
        self.wait(self.schemas.catch_up())
        self.patch(type(self.schemas.store), "globalizing_records", lambda _store: [(b"key", b"value")])
        for self.state.level, end in (5, 3), (4, 4):
            self.wait(Deferred.fromCoroutine(self.schemas.convert_settings()))
            self.assertEqual(self.replica(SCHEMAS_TOPIC).high_watermark, end)
        self.schemas.catch_up = lambda: succeed(False)
        self.failureResultOf(self.schemas.convert_settings(), NotLeading)


class RestoreTests(ApiTestCase):
    def test_a_restored_batch_belongs_to_no_producer(self):
        """If this failed, a restore could open or end transactions."""
        self.node.create("copy", nebula_restoring="true")
        for extra in ({"producer_id": 0}, {"attributes": TRANSACTIONAL}, {"attributes": CONTROL}, {}):
            batch = (~0).to_bytes(8, signed=True) + record(**extra)[8:]
            self.assert_errors(
                self.wait(self.send_batch(batch, "copy")), errors.INVALID_RECORD if extra else errors.NONE
            )

    def test_only_a_restoring_topic_takes_a_clients_offsets(self):
        """If this failed, any producer could choose offsets and skip validation."""
        self.wait(self.send_batch((~5).to_bytes(8, signed=True) + record()[8:]))
        self.assertLessEqual(self.replica().end.offset, 1)
