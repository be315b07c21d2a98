"""Backups of a broker that has open transactions."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event

import confluent_kafka

from nebula.backup import transaction_cut
from nebula.backup.cluster_access import ClusterAccess
from nebula.errors.client import TimedOut
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import BackupCase, back_up, records, restore

TIER = "gate"


class OpenTransactionTests(BackupCase):
    """A transaction is open at the start of partition 0."""

    def setUp(self):
        super().setUp()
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
        self.assertEqual(sorted(records(self.other, "out")), [(0, 1), (1, 0)])  # the first one committed after the cut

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


class BusyApplicationTests(BackupCase):
    """Two workers copy records, one in each transaction, from their own inputs to the same partitions.
    One has an epoch for each transaction, and the other uses the older protocol."""

    INPUT = tuple(b"%d" % number for number in range(20_000))

    def copy_with_nebula(self, stopped):
        client = self.old.client(transactional_id="nebula")
        with client.consume("nebula", group="nebula") as source:
            while not stopped.is_set():
                batch = source.poll(timeout=1, max_records=1)
                with client.transaction(source):
                    for record in batch:
                        for partition in (0, 1):
                            client.publish_later("out", "nebula", record.value, partition=partition)

    def copy_with_librdkafka(self, stopped):
        settings = {"bootstrap.servers": self.old.bootstrap}
        producer = confluent_kafka.Producer(settings | {"transactional.id": "rdkafka", "linger.ms": 0})
        consumer = confluent_kafka.Consumer(settings | {"group.id": "rdkafka"})
        self.addCleanup(consumer.close)
        producer.init_transactions()
        for after, value in enumerate(self.INPUT, 1):
            producer.begin_transaction()
            for partition in (0, 1):
                producer.produce("out", value, "rdkafka", partition)
            offsets = [confluent_kafka.TopicPartition("rdkafka", 0, after)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
            producer.commit_transaction()
            if stopped.is_set():
                return

    def test_they_never_pause(self):
        """If this failed, each backup beside such an application would fail, or would divide its transactions."""
        workers = {"nebula": self.copy_with_nebula, "rdkafka": self.copy_with_librdkafka}
        self.client.create_topic("out", 2, 1)
        for name in workers:
            self.client.create_topic(name, 1, 1)
            self.client.publish_many(name, [(None, value) for value in self.INPUT])
        pool, stopped = self.enterContext(ThreadPoolExecutor()), Event()
        with ExitStack() as stack:
            for work in workers.values():
                stack.callback(pool.submit(work, stopped).result)
            stack.callback(stopped.set)
            eventually(
                "both commit",
                lambda: {row[0] for row in records(self.client, "out").values()} >= {b"nebula", b"rdkafka"},
            )
            for _ in range(3):
                self.assertEqual(back_up(self.client, self.place).catalog.incomplete, [])
                with Broker() as new:
                    restore(other := new.client(), self.place)
                    for name in workers:
                        (at,) = other.group_offsets(name).values()
                        for partition in (0, 1):
                            output = other.consume("out", partition, until_end=True)
                            values = tuple(each.value for each in output if each.key == name.encode())
                            self.assertEqual(values, self.INPUT[:at])
