"""A table has all committed records of its range, or reading it fails."""

import json

from nebula.client.core.connections import apis
from nebula.errors import (
    CorruptRecords,
    InvalidArgument,
    NotAuthorised,
    OffsetOutOfRange,
    RecordSchemaMismatch,
    TimedOut,
)
from nebula.schemas.store import SCHEMAS_TOPIC
from nebula.wire import errors
from tests.client.scripted import USUAL, ScriptedCase, one_partition
from tests.client.test_committed_batches import batch

TIER = "quick"


async def offsets_of(batches):
    return [offset async for batch in batches for offset in batch["_offset"].to_pylist()]


class TableRangeTests(ScriptedCase):
    def setUp(self):
        self.begin(partitions=2, timeout=0.2)
        for _ in range(3):
            self.append(b'{"a": 1}', b'{"a": 2}')

    def offsets(self, *bounds, **options):
        return self.result(self.client.table("stars", *bounds, **options))["_offset"].to_pylist()

    def test_bounds(self):
        """If this failed, a table would lack its first or last record, or have others."""
        self.assertEqual((self.offsets(), self.offsets(1, 5), self.offsets(5, 99)), ([*range(6)], [1, 2, 3, 4], [5]))
        self.assertEqual((self.offsets(3, 3), self.offsets(partitions=1)), ([], []))
        self.fails(InvalidArgument, self.client.table("stars", partitions=[0, 2]))

    def test_an_empty_topic_needs_the_permission_to_read(self):
        """If this failed, a user who may only describe a topic would seem able to read it, until it has records."""
        self.always(apis.FETCH, one_partition(errors.TOPIC_AUTHORIZATION_FAILED))
        self.fails(NotAuthorised, self.client.table("stars", partitions=1))

    def test_only_committed_records(self):
        """If this failed, a table would have records of open or aborted transactions."""
        self.respond(apis.LIST_OFFSETS, *[USUAL] * 4, one_partition(offset=2))
        aborted = [{"producer_id": 7, "first_offset": 0}]
        records = batch(0, 7) + batch(1, 8) + batch(2, 9)
        self.always(apis.FETCH, one_partition(records=records, aborted_transactions=aborted))
        self.assertEqual(self.offsets(partitions=0, values="bytes"), [1])
        requests = self.sent(apis.FETCH) + self.sent(apis.LIST_OFFSETS)[1:]  # the first looks for open transactions
        self.assertEqual({body["isolation_level"] for body in requests}, {1})

    def test_retention_while_reading(self):
        """If this failed, the records behind the deleted ones would be missing too."""
        batches = self.result(self.client.table_batches("stars"))
        self.world.logs["stars", 0].start = 3
        self.append(b"{}")
        self.assertEqual(self.result(offsets_of(batches)), [3, 4, 5])

    def test_failed_fetch(self):
        """If this failed, a truncated table would pass for a complete one."""
        batches = self.result(self.client.table_batches("stars"))
        for response, kind in (
            (one_partition(errors.TOPIC_AUTHORIZATION_FAILED), NotAuthorised),
            (one_partition(errors.OFFSET_OUT_OF_RANGE), OffsetOutOfRange),
            (one_partition(records=batch(0, 7)[:-1]), CorruptRecords),
            (one_partition(), TimedOut),
        ):
            self.always(apis.FETCH, response)
            self.assertIs(self.fails(kind, offsets_of(batches)), batches.failure)

    def test_records_outside_the_sample(self):
        """If this failed, a field would be dropped, or an invalid record would be skipped in silence."""
        self.append(b'{"b": 1}')
        self.assertEqual(self.result(self.client.table("stars"))["b"].to_pylist(), [None] * 6 + [1])
        for options in ({"thorough": True}, {"on_invalid": "skip"}):
            self.assertIn("b", self.result(self.client.table_batches("stars", **options)).schema.names)
        self.append(b"no JSON")
        self.fails(RecordSchemaMismatch, self.client.table("stars", values="json"))
        for since in (0, 6):
            with self.assertLogs("nebula.client") as logs:
                self.assertEqual(self.offsets(since, values="json", on_invalid="skip"), [*range(since, 7)])
            self.assertIn("1 invalid record of stars skipped", logs.output[-1])

    def test_a_late_long_number(self):
        """If this failed, the fractions before a long integer would not fit the decimal column that it causes."""
        self.append(b'{"a": 0.5}')
        for value in (b"0.125", b"%d" % (1 << 64), b"1"):
            self.append(*[b'{"a": 1}'] * 300, b'{"a": %s}' % value, *[b'{"a": 1}'] * 300, partition=value != b"0.125")
        found = self.result(self.client.table("stars"))["a"].to_pylist()
        self.assertEqual(set(found), {0.125, 0.5, 1, 2, 1 << 64})

    def register_schema(self, topic):
        schema = json.dumps({"type": "record", "name": "R", "fields": [{"name": "n", "type": "int"}]})
        self.world.topic(SCHEMAS_TOPIC)
        version = {"subject": f"{topic}-value", "version": 1}
        key, value = version | {"keytype": "SCHEMA", "magic": 1}, version | {"id": 1, "schema": schema}
        self.append(json.dumps(value).encode(), key=json.dumps(key).encode(), topic=SCHEMAS_TOPIC)

    def test_valid_records_outside_the_sample_are_not_skipped(self):
        """If this failed, a record with a schema or a binary key would count as invalid."""
        self.register_schema("stars")
        self.append(*[b'{"a": 1}'] * 300, b"\0\0\0\0\1\x0e")
        self.append(b'{"a": 1}', key=b"\xff")
        self.append(*[b'{"a": 1}'] * 300)
        for options in {}, {"columns": {"n": "int"}}:
            batches = self.result(self.client.table_batches("stars", on_invalid="skip", **options))
            self.assertEqual(self.result(offsets_of(batches)), [*range(608)])

    def test_schema_of_another_topic_needs_consent(self):
        """If this failed, bytes that only look like a reference would be decoded, or real references would not."""
        for topic, values, is_decoded in (("stars", "auto", True), ("other", "auto", False), ("other", "schema", True)):
            self.begin()
            self.register_schema(topic)
            self.append(b"\0\0\0\0\1\x80\x80\2")  # eight bytes, as a long has
            with (self.assertNoLogs if is_decoded else self.assertLogs)("nebula.client"):
                table = self.result(self.client.table("stars", values=values))
            self.assertEqual("n" in table.column_names, is_decoded)

    def test_each_partition_has_its_own_range(self):
        """If this failed, a table would lack a partition that a bound does not name, or have its records twice."""
        self.append(b'{"a": 1}', b'{"a": 2}', partition=1)
        self.assertEqual(self.offsets("0:4", "1:1", partitions=[1, 0, 1]), [4, 5, 0])
        batches = self.result(self.client.table_batches("stars"))
        self.world.logs["stars", 0].start = 6
        self.assertEqual(self.result(offsets_of(batches)), [0, 1])
