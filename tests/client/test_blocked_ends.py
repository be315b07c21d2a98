"""A range has the committed records behind an open transaction, or reading it fails."""

from contextlib import ExitStack
from threading import Timer
from types import SimpleNamespace
from unittest import mock
from urllib.error import HTTPError
from urllib.request import urlopen

from nebula.broker.http.rest import positions
from nebula.client.blocking import at_once
from nebula.client.core.consuming import blocked_ends, offsets
from nebula.errors import BlockedByTransaction
from nebula.model import TopicPartition
from nebula.testing import Broker
from tests.cli.fake_cluster import CommandCase

TIER = "quick"
ALSO_TESTS = ("cli", "tables", "broker/http")


class BlockedEndTests(CommandCase):
    def setUp(self):
        super().setUp()
        self.patch(blocked_ends, "MARKER_WAIT_S", 0.0)
        self.patch(positions, "TRANSACTION_WAIT_S", 0.0)
        self.broker = self.enterContext(Broker())
        self.address, self.client = self.broker.bootstrap, self.broker.client()
        self.client.create_topic("t", 1)
        self.client.publish("t", None, "first")
        self.writer = self.begin("writer", "open")

    def begin(self, name, value):
        """Open a transaction with one record. Closing the result commits it."""
        writer, block = self.broker.client(transactional_id=name), self.enterContext(ExitStack())
        block.enter_context(writer.transaction())
        writer.publish("t", None, value)
        return block

    def read(self, client=None, until="latest"):
        return [record.text() for record in (client or self.client).consume("t", until=until)]

    def test_uncommitted_records_are_not_waited_for(self):
        """If this failed, a program could not read a topic during its own transaction."""
        with self.assertRaises(KeyError), self.begin("other", "aborted"):
            raise KeyError
        self.assertEqual(self.read(), ["first"])

    def test_a_commit_of_earlier_records_is_not_waited_for(self):
        """If this failed, a marker behind an open transaction would stop a reader from whom nothing is hidden."""
        self.begin("later", "hidden")
        self.writer.close()
        self.patch(blocked_ends, "MARKER_WAIT_S", 0.5)
        self.assertEqual(self.read(), ["first", "open"])

    def test_readers_wait(self):
        """If this failed, an export would silently lack acknowledged records."""
        self.client.publish("t", None, "last")
        self.assertEqual(self.read(until=1), ["first"])
        self.assertEqual(self.read(self.broker.client(isolation="read_uncommitted")), ["first", "open", "last"])
        ending = Timer(0.2, self.writer.close)
        ending.start()
        self.addCleanup(ending.join)
        self.assertEqual(self.read(), ["first", "open", "last"])

    def test_a_commit_that_is_being_written(self):
        """If this failed, a program would miss the records that it has just committed."""
        self.patch(blocked_ends, "MARKER_WAIT_S", 30.0)
        ending = Timer(0.1, self.writer.close)
        ending.start()
        self.addCleanup(ending.join)
        self.assertEqual(self.client.table("t")["_value"].to_pylist(), ["first", "open"])

    def test_readers_fail_after_their_timeout(self):
        """If this failed, a part of a topic would pass for all of it."""
        self.client.publish("t", None, "last")
        self.patch(
            offsets, "wait_for_transactions", lambda *arguments: blocked_ends.wait_for_transactions(*arguments[:-1], 0)
        )
        self.assertIn("t-0", str(self.assertRaises(BlockedByTransaction, self.read)))
        self.assertRaises(BlockedByTransaction, self.client.table, "t")
        for command in "consume t -e", "consume t -s -5 -e", "sql 'from t' -o csv":
            self.assertEqual(self.expect(1, command, "at offset 1", "nebula txn list").out, "")
        for query in "", "format=csv", "until=0:3":
            with self.assertRaises(HTTPError) as refused:
                urlopen(f"{self.broker.registry_url}/topics/t/records?{query}")
            self.assertEqual((refused.exception.code, b"open transaction" in refused.exception.read()), (503, True))

    def test_records_that_cannot_be_examined(self):
        """If this failed, a range would end silently before records that its reader could not fetch."""
        lookup = SimpleNamespace(fetch=mock.AsyncMock(return_value=None))
        self.assertEqual(at_once(blocked_ends._first_committed(lookup, TopicPartition("t", 0), 1, 5)), 1)

    def test_another_transaction_has_committed(self):
        """If this failed, the records of a later transaction would be missing, or the error would be a timeout."""
        self.begin("other", "committed").close()
        self.patch(blocked_ends, "MARKER_WAIT_S", 0.5)
        self.assertRaises(BlockedByTransaction, self.read, self.broker.client(timeout=1.5))
