"""The search of one partition: its filters, and where a piece ends."""

from unittest.mock import Mock

from twisted.internet.defer import fail
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin import partition_search
from nebula.broker.admin.decoders import MAX_TEXT_LENGTH
from nebula.broker.admin.partition_search import NotHere, PartitionSearcher, RecordFilter
from nebula.broker.admin.search import MAX_DOWNLOAD_RECORDS, parse_search
from nebula.model import TopicPartition
from nebula.records.batch import read_header
from nebula.records.record import Record, build_batch, read_records
from tests.broker.http.nodes import append, finish, replica_of
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.threads import JobsAtOnce

TIER = "quick"


class FilterTests(SynchronousTestCase):
    def test_conditions(self):
        """If this failed, a search would miss a record, or show one that does not match."""
        batch = bytes(
            build_batch(
                [(b"key", b'{"a": {"id": 9007199254740993, "ok": true}}', [("trace", b"4bf9"), ("other", None)], 1000)]
            )
        )
        (record,) = read_records(batch)
        for name, matching, other in (
            ("key", "=key", "=ke"),
            ("value", "a.id=9007199254740993.0", "a.id=9007199254740992"),
            ("value", "a.ok=true", "ok=true"),
            ("header", "trace=bf", "trac=bf"),
            ("header", "bf", "trace=x"),
            ("from_ms", 1000, 1001),
            ("to_ms", 1001, 1000),
        ):
            record_filter = RecordFilter(**{name: matching})
            self.assertTrue(record_filter.may_be_in(batch) and record_filter.matches(record), matching)
            self.assertFalse(RecordFilter(**{name: other}).matches(record), other)

    def test_a_download_is_complete_and_ends(self):
        """If this failed, a download would have shortened values or only one page, or would never end."""
        request = parse_search({"download": ["csv"], "live": ["1"]}, 1, 0)
        self.assertEqual((request.whole, request.limit, request.live), (True, MAX_DOWNLOAD_RECORDS, False))

    def test_which_replica_is_searched(self):
        """If this failed, a replica that lacks records would be searched in the place of the leader."""
        follower = {"stopped": False, "leads": False, "leader": "n2", "has_cold_records": False, "high_watermark": 5}
        for state, expected in (
            ({}, True),
            ({"stopped": True}, False),
            ({"leader": None}, False),
            ({"high_watermark": 4}, False),
            ({"has_cold_records": True}, False),
            ({"has_cold_records": True, "leads": True}, True),
        ):
            replicas = Mock(by_name={TopicPartition("a", 0): Mock(**follower | state)})
            self.assertEqual(PartitionSearcher(replicas, JobsAtOnce(), False).has("a", 0, 5), expected, state)

    def test_the_bounds_of_transactions(self):
        """If this failed, a committed batch would be hidden by its neighbour's abort, or an aborted one be shown."""
        uncommitted = partition_search.UncommittedRecords({1: 8}, [(1, 1, 3), (1, 5, 7), (2, 3, 5)])
        states = [
            uncommitted.state(Mock(is_transactional=True, producer_id=1, base_offset=index)) for index in range(10)
        ]
        self.assertEqual(states, [None, "aborted", "aborted", None, None, "aborted", "aborted", None, "open", "open"])


class PieceTests(SynchronousTestCase):
    def setUp(self):
        self.patch(partition_search, "installed_decoders", dict)
        self.node = ManualBroker()
        self.node.create("a")
        append(self.node, "a", b"0", b"1", b"2", b"3" * (MAX_TEXT_LENGTH + 1))

    def scan(self, low, high, whole=False, schemas=None, **conditions):
        searcher = PartitionSearcher(self.node.replicas, JobsAtOnce(), False, schemas)
        return finish(self.node, searcher.scan("a", 0, low, high, RecordFilter(**conditions).said, whole))

    def test_a_piece_ends_at_the_first_record_that_it_lacks(self):
        """If this failed, a search would skip records, or give uncommitted ones to a node that cannot mark them."""
        self.patch(partition_search, "MAX_MATCHES", 2)
        append(self.node, "a", b"open", producer=1)
        for span, expected in {
            (1, 9): ([1, 2], 3, 2),
            (1, 2): ([1], 2, 1),
            (3, 9): ([3], 5, 1),
            (5, 9): ([], 5, 0),
        }.items():
            piece = self.scan(*span)
            self.assertEqual(([row["offset"] for row in piece.records], piece.until, piece.number), expected, span)
        self.assertEqual([self.scan(3, 4, whole).records[0]["value"]["cut"] for whole in (False, True)], [True, False])

    def test_values_are_matched_as_their_schema_shows_them(self):
        """If this failed, no field of an Avro record could be searched for."""

        def decoded(_topic, records, _parts, _as_declared):
            return ((each, {"value": ("avro", f'{{"id": {each.value[:1].decode()}}}')}) for each in records)

        schemas = Mock(decoded=decoded)
        (row,) = self.scan(0, 9, schemas=schemas, value="id=1").records
        self.assertEqual((row["offset"], row["value"]["text"], row["value"]["base64"]), (1, '{"id": 1}', "MQ=="))

    def test_a_read_error_is_reported(self):
        """If this failed, an unreadable partition would look empty, and would not be repaired."""
        replica, error = replica_of(self.node, "a"), OSError("I/O error")
        self.patch(replica, "await_batches", lambda *_: fail(error))
        self.patch(replica, "read_failed", Mock())
        self.assertRaises(NotHere, self.scan, 0, 9)
        replica.read_failed.assert_called_once_with(error)

    def test_records_above_the_high_watermark_are_not_searched(self):
        """If this failed, a search would show a record that a failover can lose, or a reset would skip it."""
        batch = build_batch([(None, b"not committed", (), 1000)])
        replica_of(self.node, "a").append(batch, read_header(batch))
        searcher = PartitionSearcher(self.node.replicas, JobsAtOnce(), False)
        self.assertEqual(self.successResultOf(searcher.span("a", 0, 0, 1 << 62))[:2], (0, 4))
        self.assertEqual(self.scan(4, 9)[:2], ([], 4))


class FieldTests(SynchronousTestCase):
    def test_a_field_is_found_however_it_is_spelled(self):
        """If this failed, a search would report no match for records that have the field, or match other values."""
        for wanted, value in (
            ("status=failed", b'\n {"status": "failed"}'),
            ("status = failed", b'{"status": "failed"}'),
            ('status="failed"', b'{"status": "failed"}'),
            ("'a.id' = '7'", b'{"a": {"id": 7}}'),
            ('say="hi"', rb'{"say": "\"hi\""}'),
            ("größe=XL", rb'{"gr\u00f6\u00dfe": "XL"}'),
            ("@type=Order", b'{"@type": "Order"}'),
            ("a/b=1", rb'{"a\/b": 1.0}'),
            ("tags.app.name=x", b'{"tags": {"app.name": "x"}}'),
            ("items.sku=b", b'[{"items": [{"sku": 7}, {"sku": "b"}]}]'),
            ("tags=b", b'{"tags": ["a", "b"]}'),
            ("total=12.50", b'{"total": 1.25e1}'),
            ("total=0", b'{"total": 0.0}'),
            ("city=Köln", rb'{"city": "K\u00f6ln"}'),
            ("url=a/b", rb'{"url": "a\/b"}'),
            ("tag=<b>", rb'{"tag": "\u003cb\u003e"}'),
            ("pair=[1, 2]", b'\xef\xbb\xbf{"pair":[1,2]}'),
        ):
            record = Record(0, 0, None, value, ())
            found = RecordFilter(value=wanted)
            self.assertTrue(found.may_be_in(value) and found.matches(record), wanted)
            self.assertFalse(RecordFilter(value=wanted + "2").matches(record), wanted)
