"""Backups of a broker that has open transactions."""

from contextlib import ExitStack
from itertools import islice

from nebula.backup import making as making_module
from nebula.backup import transaction_cut
from nebula.backup.catalog_state import CatalogState
from nebula.backup.cluster_access import ClusterAccess
from nebula.errors.client import TimedOut
from tests.backup.test_backup import BackupCase, back_up, records, restore

TIER = "gate"


class OpenTransactionTests(BackupCase):
    """A transaction is open at the start of partition 0."""

    def setUp(self):
        super().setUp()
        self.patch(transaction_cut, "MARKERS_S", 0.2)
        self.client.create_topic("out", 2, 1)
        self.open = self.enterContext(ExitStack())
        first, self.second = (self.old.client(transactional_id=name) for name in "ab")
        self.open.enter_context(first.transaction())
        first.publish("out", None, "open", partition=0)

    def commit_behind_it(self):
        with self.second.transaction():
            for partition in (0, 1):
                self.second.publish("out", None, "committed", partition=partition)
        next(self.client.consume("out"))

    def test_the_backup_waits_for_it(self):
        """Broken: a backup had only some records of a committed transaction, and its group offsets,
        so a restore lost output."""
        self.commit_behind_it()
        wait = ClusterAccess.offsets_when_stable

        def commit_during_the_long_wait(cluster, written, seconds):
            if seconds == transaction_cut.OPEN_S:
                self.open.close()
            return wait(cluster, written, seconds)

        self.patch(ClusterAccess, "offsets_when_stable", commit_during_the_long_wait)
        self.assertEqual(back_up(self.client, self.place).catalog.incomplete, [])
        restore(self.other, self.place)
        self.assertEqual(sorted(records(self.other, "out")), [(0, 0), (0, 1), (1, 0)])

    def test_it_stays_open(self):
        """Broken: such a backup was reported as complete."""
        self.commit_behind_it()
        self.patch(transaction_cut, "OPEN_S", 0.2)
        [[topic, what]] = back_up(self.client, self.place).catalog.incomplete
        self.assertEqual(topic, "out")
        self.assertIn("committed transactions in out-0 from offset 0 on", what)

    def test_no_committed_transaction_is_behind_it(self):
        """If this failed, every long transaction would delay a backup and make it fail."""
        with self.assertRaises(KeyError), self.second.transaction():
            self.second.publish("out", None, "aborted", partition=0)
            raise KeyError
        catalog = back_up(self.client, self.place).catalog
        self.assertEqual((catalog.incomplete, catalog.records), ([], 0))

    def test_the_check_fails(self):
        """If this failed, an outage would end the whole backup,
        or one that was not checked would be reported as complete."""

        def fail(*_arguments):
            raise TimedOut("no response")

        self.patch(ClusterAccess, "fetch_uncommitted", fail)
        [[_topic, what]] = back_up(self.client, self.place).catalog.incomplete
        self.assertEqual(what, "a check that it has all records of committed transactions (no response)")


class CommitDuringBackupTests(BackupCase):
    """Transactions commit between the reading of the groups and that of the end offsets."""

    def back_up(self, count):
        self.client.create_topic("out", 1, 1)
        self.client.create_topic("in", 1, 1)
        self.client.publish_many("in", [(None, "input")] * 9)
        writer, read, numbers = self.old.client(transactional_id="a"), CatalogState.read_positions, iter(range(count))

        def read_and_commit(reader, topics):
            read(reader, topics)
            for number in islice(numbers, 1):
                with writer.transaction():
                    writer.publish("out", None, "output")
                self.client.reset_group("g", "in", number + 1)

        self.patch(CatalogState, "read_positions", read_and_commit)
        return back_up(self.client, self.place)

    def test_the_groups_are_read_again(self):
        """If this failed, a backup would have output without the offsets of its input, which a restore repeats."""
        making = self.back_up(2)
        ends = making.catalog.topics["out"].partitions
        self.assertEqual((making.notes, making.catalog.groups["g"][0].offset, ends), ([], 2, [(0, 4)]))

    def test_they_never_pause(self):
        """If this failed, such a backup would not end, or would count as complete with a divided transaction."""
        self.patch(making_module, "MAX_CUTS", 2)
        ((topic, what),) = self.back_up(9).catalog.incomplete
        self.assertEqual((topic, "--partial-transactions" in what), ("out", True))
