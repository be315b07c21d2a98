"""`nebula log` on the files of a stopped node."""

import contextlib
import json
import os
import shutil
from glob import glob
from itertools import islice
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.files import RealDisk
from nebula.broker.disk.offline import PartitionFiles
from nebula.model import START, Position, TopicPartition, Voter
from nebula.records.batch import read_header, stamp
from nebula.records.control import ends_transaction, term_marker
from nebula.records.entries import DATA, TERM_MARKER, Entry, StartRecord
from nebula.records.record import build_batch
from nebula.storage import NebulaLog, SyncMarks
from nebula.storage.layout import LogLayout, NodeLayout, name_file
from nebula.testing import Broker
from tests.cli.running import nebula
from tests.support.simulator.host import ManualHost
from tests.support.tiers import in_tier

TIER = "quick"

RECORDS = 40


class LogTests(SynchronousTestCase):
    """A data directory with one partition of three segments."""

    def setUp(self) -> None:
        self.data = os.path.abspath(self.mktemp())
        self.directory = os.path.join(self.data, "partitions", "00000001-t-0")
        disk = RealDisk()
        disk.makedirs(os.path.dirname(self.directory))
        NebulaLog.create(disk, self.directory, StartRecord(START, (), (Voter("n1", "i"),), (), b"", b""))
        log = NebulaLog.open(disk, self.directory, segment_bytes=2048)
        log.append([Entry(Position(1, 0), term_marker(1, 0, 0), TERM_MARKER)])
        for number in range(RECORDS):
            batch = build_batch([(b"k%d" % number, b"line\n%d" % number + bytes(60), [("h", None)], 1_700_000_000_000)])
            stamp(batch, number, 1)
            log.append([Entry(Position(1, number + 1), batch, DATA)])
        for file in log.dirty_files():
            file.sync()
        log.synced(log.end(), log.end())
        log.close()

    def segments(self) -> list[str]:
        return sorted(name for name in os.listdir(self.directory) if name.endswith(".log"))

    def test_a_name_that_was_cut(self) -> None:
        """If this failed, records of a topic with a long name would be rescued into another topic, or not at all."""
        name = "long" * 62 + "-0"
        path = NodeLayout(self.data).log(1, name)
        os.rename(self.directory, path)
        with open(name_file(path), "w") as file:
            file.write(name)
        (row,) = json.loads(nebula("log", "ls", self.data, "-o", "json").out)
        self.assertEqual(row["partition"], f"00000001-{name}")

    def test_ls(self) -> None:
        """If this failed, one could not see what a stopped node holds."""
        for place in (self.data, self.directory):
            rows = json.loads(nebula("log", "ls", place, "-o", "json").out)
            self.assertEqual(
                [(r["partition"], r["start"], r["end"], r["term"], r["segments"] > 2, r["state"]) for r in rows],
                [("00000001-t-0", 0, RECORDS, 1, True, "ok")],
            )

    def test_dump(self) -> None:
        """If this failed, records could not be rescued from a stopped node, or would be shown at other offsets."""
        lines = nebula("log", "dump", self.directory, "--offset", "17", "-n", "5", "-o", "json").out.splitlines()
        rows = [json.loads(line) for line in lines]
        self.assertEqual([row["offset"] for row in rows], [17, 18, 19, 20, 21])
        self.assertEqual((rows[0]["key"], rows[0]["headers"]), ("k17", [["h", None]]))
        self.assertTrue(rows[0]["value"].startswith("line\n17"))
        text = nebula("log", "dump", self.directory, "-n", "1").out
        self.assertIn("value=line\\n0", text)
        self.assertEqual(len(text.splitlines()), 1)
        kinds = nebula("log", "dump", self.directory, "--batches").out
        self.assertEqual((kinds.count("kind=marker"), kinds.count("kind=data")), (1, RECORDS))

    def test_dump_of_a_whole_node(self) -> None:
        """If this failed, the records of several partitions would be printed as one's."""
        os.makedirs(os.path.join(self.data, "partitions", "00000002-t-1"))
        with open(os.path.join(self.directory, "start"), "rb") as start:
            data = start.read()
        with open(os.path.join(self.data, "partitions", "00000002-t-1", "start"), "wb") as copy:
            copy.write(data)
        ran = nebula("log", "dump", self.data)
        self.assertEqual(ran.code, 2)
        self.assertIn("00000001-t-0, 00000002-t-1", ran.err)

    def test_verify(self) -> None:
        """If this failed, damage would be called health, or the other way round; or the files would be changed."""
        before = {name: os.stat(os.path.join(self.directory, name)).st_mtime_ns for name in os.listdir(self.directory)}
        self.assertEqual(nebula("log", "verify", self.data).code, 0)
        for victim, ends in ((self.segments()[1], False), (self.segments()[-1], True)):
            path = os.path.join(self.directory, victim)
            with open(path, "r+b") as file:
                file.seek(300)
                byte = file.read(1)
                file.seek(300)
                file.write(bytes([byte[0] ^ 0x40]))
            ran = nebula("log", "verify", self.data)
            self.assertEqual(ran.code, 10, ran)
            self.assertIn("DAMAGED", ran.out)
            self.assertIn(victim, ran.out)
            self.assertEqual("according to the node's record of synced offsets" in ran.out, ends)
            with open(path, "r+b") as file:
                file.seek(300)
                file.write(byte)
        self.assertEqual(before.keys(), set(os.listdir(self.directory)))

    def test_each_partition_has_its_own_state(self) -> None:
        """If this failed, a later partition would hide a corrupt one, or one that lacks records be called ok."""
        other = shutil.copytree(self.directory, NodeLayout(self.data).log(2, "u-0"))
        Path(LogLayout(other).quarantine).touch()
        segment = Path(self.directory, self.segments()[0])
        segment.write_bytes(segment.read_bytes().replace(b"line", b"lime", 1))
        ran = nebula("log", "verify", self.data, "-o", "json")
        self.assertEqual(
            (ran.code, [row["state"] for row in json.loads(ran.out)]), (10, ["DAMAGED", "waits for repair"])
        )

    def test_the_log_of_the_controller_is_not_dumped_verbatim(self) -> None:
        """If this failed, a dump for a bug report would contain the users' credentials."""
        path = shutil.move(self.directory, NodeLayout(self.data).log(0, "controller"))
        self.assertIn("value=66 bytes of an unknown kind", nebula("log", "dump", path, "-n", "1").out)

    def test_rot_behind_the_checkpoint(self) -> None:
        """If this failed, rot in what was published last would be called a healthy end;
        the node's marks know better."""
        os.remove(os.path.join(self.directory, "checkpoint"))
        marks = SyncMarks(RealDisk(), os.path.join(self.data, "marks"))
        marks.write(1, PartitionFiles.open(self.directory).generation, Position(1, RECORDS))
        marks.close()
        self.assertEqual(nebula("log", "verify", self.data).code, 0)
        with open(os.path.join(self.directory, self.segments()[-1]), "r+b") as file:
            file.seek(100)
            file.write(b"\xff\xff")
        self.assertEqual(nebula("log", "verify", self.data).code, 10)

    def test_a_torn_tail_is_no_damage(self) -> None:
        """If this failed, every crashed node would be reported as damaged."""
        with open(os.path.join(self.directory, self.segments()[-1]), "ab") as file:
            file.write(b"\0\0\0\0\0\0\0\x28torn")
        self.assertEqual(nebula("log", "verify", self.data).code, 0)

    def test_what_is_no_log(self) -> None:
        """If this failed, a wrong directory would give a traceback, or an empty table."""
        empty = self.mktemp()
        os.makedirs(empty)
        ran = nebula("log", "ls", empty)
        self.assertEqual((ran.code, ran.out), (1, ""))
        self.assertIn("NEB-1305", ran.err)
        self.assertEqual(nebula("log", "ls", "/does/not/exist").code, 2)
        with open(os.path.join(self.directory, "start"), "r+b") as file:
            file.write(b"garbage")
        ran = nebula("log", "dump", self.directory)
        self.assertEqual(ran.code, 1)
        self.assertIn("is corrupt", ran.err)


class JournalTests(SynchronousTestCase):
    """A data directory after a power cut that has taken the last batches from a segment,
    and left them in the journal."""

    def setUp(self) -> None:
        self.data = os.path.abspath(self.mktemp())
        self.directory = NodeLayout(self.data).log(1, "t-0")
        os.makedirs(self.data)
        self.node = ManualHost(RealDisk(), directory=self.data)
        self.addCleanup(self.node.ballots.close)
        replica = self.node.open(1, place=TopicPartition("t", 0))
        self.node.drain.tick()
        for number in range(5):
            batch = build_batch([(None, b"%d" % number, (), 1_700_000_000_000)])
            replica.append(batch, read_header(batch))
            self.node.run()
        self.node.replicas.checkpoint()

    def lose_the_tail(self) -> None:
        self.addCleanup(self.node.replicas.close)
        (segment,) = glob(f"{self.directory}/*.log")
        os.truncate(segment, os.path.getsize(segment) - 170)

    def test_dump_and_verify(self) -> None:
        """If this failed, acknowledged records would look lost, or nobody would learn that a copy needs the journal."""
        self.lose_the_tail()
        dumped = nebula("log", "dump", self.directory, "-o", "json")
        self.assertEqual([json.loads(line)["value"] for line in dumped.out.splitlines()], list("01234"))
        verified = nebula("log", "verify", self.data, "-o", "json")
        self.assertEqual([row["state"] for row in json.loads(verified.out)], ["waits for replay"])
        for ran in (dumped, verified):
            self.assertIn("journal is not empty", ran.err)

    def test_rescue(self) -> None:
        """If this failed, a rescue from the last disk would leave out its newest acknowledged records."""
        self.lose_the_tail()
        with Broker() as new:
            ran = nebula("log", "rescue", self.data, "--yes", "-b", new.bootstrap)
            self.assertEqual([record.text() for record in new.client().consume("t", until_end=True)], list("01234"))
        self.assertIn("journal is not empty", ran.err)

    @in_tier("gate")
    def test_rescue_of_an_absent_topic(self) -> None:
        """If this failed, a rescue would succeed without a mistyped topic, and the user might discard its only copy."""
        self.lose_the_tail()
        with Broker() as new:
            ran = nebula("log", "rescue", self.data, "-t", "t", "-t", "typo", "--yes", "-b", new.bootstrap)
            self.assertEqual((ran.code, new.client().topics()), (2, []))
        self.assertIn("contains no partition of typo", ran.err)

    def test_a_clean_stop(self) -> None:
        """If this failed, every stopped node would seem to need its journal."""
        self.node.replicas.close()
        verified = nebula("log", "verify", self.data, "-o", "json")
        self.assertEqual(
            ([row["state"] for row in json.loads(verified.out)], "journal" in verified.err), (["ok"], False)
        )


class RescueTests(SynchronousTestCase):
    """The files of a node whose topic has deleted records, and transactions of all kinds."""

    def test_only_what_consumers_got(self) -> None:
        """If this failed, records that were deleted or never valid would come back, or be dumped like the others."""
        disk = os.path.abspath(self.mktemp())
        with Broker(directory=disk) as old:
            client, writer = old.client(), old.client(transactional_id="bills")
            client.create_topic("bills", partitions=1)
            client.publish_many("bills", [("k", "deleted"), ("k", "plain")])
            for value in ("aborted", "committed"):
                with contextlib.suppress(KeyError), writer.transaction():
                    writer.publish("bills", "k", value)
                    if value == "aborted":
                        raise KeyError
            self.assertEqual(len(list(islice(client.consume("bills"), 3))), 3)  # the commit has reached the partition
            client.delete_records("bills", 0, 1)
            with writer.transaction():
                writer.publish("bills", "k", "open")
                data = shutil.copytree(os.path.join(disk, "data_n1"), self.mktemp())
        (directory,) = glob(f"{data}/partitions/*-bills-0")
        rows = map(json.loads, nebula("log", "dump", directory, "-o", "json").out.splitlines())
        states = {"deleted": "deleted", "plain": None, "aborted": "aborted", "committed": None, "open": "undecided"}
        self.assertEqual({row["value"]: row.get("state") for row in rows}, states)
        self.assertIn("transaction=aborted", nebula("log", "dump", directory, "--batches").out)
        with Broker() as new:
            for to, more, wanted in (("a", [], []), ("b", ["--undecided"], ["open"])):
                ran = nebula("log", "rescue", data, "--to", to, *more, "--yes", "-b", new.bootstrap)
                found = [record.text() for record in new.client().consume(to, until_end=True)]
                self.assertEqual(found, ["plain", "committed", *wanted])
                self.assertIn("skipped: 1 record of aborted transactions", ran.err)
                self.assertEqual("Add --undecided to publish them" in ran.err, not more)

    def test_a_corrupt_end_of_a_transaction(self) -> None:
        """If this failed, a transaction would get the outcome of its producer's next one:
        aborted records would be rescued."""
        disk = os.path.abspath(self.mktemp())
        values = ["commit 0", "abort 1", "commit 2", "abort 3", "commit 4"]
        with Broker(directory=disk) as old:
            client, writer = old.client(), old.client(transactional_id="bills")
            client.create_topic("bills", partitions=1)
            for value in values:
                with contextlib.suppress(KeyError), writer.transaction():
                    writer.publish("bills", "k", value)
                    if value.startswith("abort"):
                        raise KeyError
            self.assertEqual(len(list(islice(client.consume("bills"), 3))), 3)  # the commit has reached the partition
        (directory,) = glob(f"{disk}/data_n1/partitions/*-bills-0")
        (segment,) = glob(f"{directory}/*.log")
        ends = [each for _, each in PartitionFiles.open(directory).batches(check=True) if ends_transaction(each.header)]
        with open(segment, "r+b") as file:
            for batch in ends[1:3]:
                file.seek(batch.at + batch.header.size - 1)
                file.write(b"\xff")
        rows = map(json.loads, nebula("log", "dump", directory, "-o", "json").out.splitlines())
        states = [None, "undecided", "undecided", "aborted", None]
        self.assertEqual([(row["value"], row.get("state")) for row in rows], list(zip(values, states, strict=True)))
