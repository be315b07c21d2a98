"""A node with little memory refuses the batches that it cannot decode, and decodes the others in turns."""

import json

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.http.rest.records import MAX_LARGE_READS
from nebula.client.core.consuming.offsets import fetch_batches
from nebula.cluster.admission import Admission
from nebula.cluster.schedules import invalid_schedules
from nebula.model import InvalidBatch, TopicPartition
from nebula.records.batch import crc_ok, read_header
from nebula.records.batch_memory import PROCESS_MEMORY, PROCESSED, STORED, BatchExceedsMemory
from nebula.records.compression import GZIP, LZ4, SNAPPY, ZSTD, compress, decompress
from nebula.records.letters import CLIENT_PREFIX
from nebula.records.record import build_batch, read_records
from tests.broker.admin.test_console import ConsoleCase
from tests.broker.http.nodes import ROOT, SECURED, finish
from tests.broker.http.rest.case import RestCase
from tests.broker.queues.test_default_letters import LetterCase
from tests.broker.schedules.test_delivery import ScheduleCase, schedule
from tests.broker.upkeep.node import START_MS, UpkeepNode

TIER = "quick"
ALSO_TESTS = ("broker/schedules", "broker/upkeep", "broker/queues", "broker/http", "broker/admin", "records")

MEMORY = 64 << 20
FITS, ONLY_STORED, TOO_LARGE = (
    b"x" * size for size in (MEMORY // PROCESSED - 200, MEMORY // PROCESSED + 1, MEMORY // STORED)
)


class LittleMemory:
    def setUp(self):
        super().setUp()
        self.patch(PROCESS_MEMORY, "nbytes", MEMORY)

    def store(self, topic, value, codec, headers=()):
        batch = build_batch([(None, value, headers, START_MS)], codec=codec)
        finish(self.node, self.node.replicas.by_name[TopicPartition(topic, 0)].append(batch, read_header(batch)))


class AcceptanceTests(LittleMemory, SynchronousTestCase):
    def admit(self, value, codec, **configs):
        batch, rules = memoryview(build_batch([(b"k", value, (), 1000)], codec=codec)), Admission.of(configs)
        rules = rules._replace(max_bytes=64 << 20)
        rules.take("t-0", batch, rules.check("t-0", batch), 1000)

    def test_topics(self):
        """If this failed, a node would accept a batch that it cannot serve or compact, or refuse one that it can."""
        compacted = {"cleanup.policy": "compact"}
        self.admit(TOO_LARGE, ZSTD)
        self.admit(ONLY_STORED, 0)
        self.assertIn("max_memory", str(self.assertRaises(BatchExceedsMemory, self.admit, TOO_LARGE, 0)))
        for codec in (0, ZSTD):
            self.admit(FITS, codec, **compacted)
            self.assertRaises(BatchExceedsMemory, self.admit, ONLY_STORED, codec, **compacted)

    def test_schedules(self):
        """If this failed, a few kilobytes could schedule a record that the node cannot deliver."""
        batch = memoryview(schedule(b"a", value=ONLY_STORED, codec=ZSTD))
        self.assertRaises(BatchExceedsMemory, list, invalid_schedules(batch, read_header(batch), lambda _ids: ()))

    def test_codecs(self):
        """If this failed, a codec would ignore the memory, or a valid batch would count as corrupt."""
        for codec in (GZIP, SNAPPY, LZ4, ZSTD):
            self.assertTrue(decompress(codec, compress(codec, TOO_LARGE), MEMORY) == TOO_LARGE)
            packed = compress(codec, TOO_LARGE + b"x")
            self.assertRaises(BatchExceedsMemory, decompress, codec, packed, MEMORY)
            self.assertNotIsInstance(self.assertRaises(InvalidBatch, decompress, codec, packed, 9), BatchExceedsMemory)


class ScheduleTests(LittleMemory, ScheduleCase):
    def test_deliveries_take_turns(self):
        """If this failed, all topics would decode their large records at once, or one would keep its memory."""
        memory, used = self.calls.memory, []
        self.add(schedule(b"a", 1, ONLY_STORED, codec=ZSTD))
        memory.reserve(memory.limit)
        self.node.now_ms += 10
        self.assertEqual(self.delivered(), [])
        append_batch = self.node.replica().append
        self.patch(self.node.replica(), "append", lambda *batch: used.append(memory.used) or append_batch(*batch))
        memory.release(memory.limit)
        self.assertTrue(self.delivered() == [ONLY_STORED])
        self.assertGreater(used[0], len(ONLY_STORED))
        self.assertEqual(memory.used, 0)

    def test_a_stored_batch_that_is_too_large(self):
        """If this failed, its schedules and cancellations would be skipped, or the operator would not learn of it."""
        self.add(schedule(b"a", value=TOO_LARGE, codec=ZSTD), schedule(b"b"))
        self.assertEqual((self.delivered(), self.scheduler.status()["state"]), ([], "unavailable"))
        self.assertIn("max_memory", str(list(self.service.problems())))


class CompactionTests(LittleMemory, SynchronousTestCase):
    def test_a_stored_batch_that_is_too_large(self):
        """If this failed, the log would count as corrupt, or a key in that batch could outlast its tombstone."""
        node = UpkeepNode()
        node.create("t", cleanup_policy="compact", min_cleanable_dirty_ratio="0")
        node.write(build_batch([(b"k", TOO_LARGE, (), START_MS)], codec=ZSTD))
        node.segments(0, value=None)
        for memory, compacted in ((MEMORY, 0), (2 * MEMORY, 3)):
            PROCESS_MEMORY.nbytes = memory
            for _ in range(3):
                node.maintain()
            self.assertEqual((node.replica().stopped, node.replica().log.compacted), (False, compacted))


class LetterTests(LittleMemory, LetterCase):
    def test_copies_are_decoded_a_few_at_a_time(self):
        """If this failed, one read of compressed jobs would become gigabytes of copies."""

        async def read():
            async with self.node.broker.letters.copies(self.replica("t"), first, first + 2) as copies:
                return list(copies), self.node.broker.decoded.used > len(FITS)

        first = self.publish("t", FITS, codec=ZSTD)
        self.publish("t", FITS, codec=ZSTD)
        self.assertEqual(self.wait(Deferred.fromCoroutine(read())), ([first], True))
        self.assertEqual(self.node.broker.decoded.used, 0)

    def test_large_jobs(self):
        """If this failed, a large job would get no letter, or lose a copy that the node can make."""
        for value in (ONLY_STORED, TOO_LARGE):
            self.reject(self.publish("t", value, codec=ZSTD))
        self.assertEqual([len(each.value or b"") for each in self.records()], [len(ONLY_STORED), 0])


class HttpTests(LittleMemory, RestCase):
    def test_large_batches_are_read_in_turns(self):
        """If this failed, each reader would hold a large batch, or one that has waited would miss a record."""
        values = [b"a", FITS, b"b", FITS, b"c"]
        for value, codec in zip(values, (0, ZSTD, ZSTD, 0, 0), strict=True):
            self.store("orders", value, codec=codec)
        turns = self.rest._records._large_reads
        for _ in range(MAX_LARGE_READS):
            turns.acquire()

        async def read(reply):
            return [json.loads(line)["value"].encode() for line in b"".join([p async for p in reply.body]).splitlines()]

        reading = Deferred.fromCoroutine(read(self.reply("GET /topics/orders/records")))
        self.node.step_on(1)
        self.assertEqual((reading.called, len(turns.waiting)), (False, 1))
        turns.release()
        self.assertTrue(finish(self.node, reading) == values)
        self.assertEqual(turns.tokens, 1)

    def test_a_batch_that_is_too_large(self):
        """If this failed, the response would look complete without the record, or keep its turn."""
        self.store("orders", ONLY_STORED, codec=ZSTD)
        self.assertRaises(BatchExceedsMemory, self.body_of, self.reply("GET /topics/orders/records"))
        self.assertEqual(self.rest._records._large_reads.tokens, MAX_LARGE_READS)


class ConsoleTests(LittleMemory, ConsoleCase):
    settings = {**SECURED, "console": "write"}
    me = ROOT

    def test_download(self):
        """If this failed, a download would miss large records, or end without a reason at one that is too large."""

        async def download():
            return [line async for line in self.console.records({"topic": ["large"], "download": ["1"]}, self.me)]

        self.node.create("large")
        for value in (FITS, FITS, FITS, ONLY_STORED):
            self.store("large", value, codec=ZSTD)
        lines = self.wait(Deferred.fromCoroutine(download()))
        self.assertEqual([line["record"]["offset"] for line in lines if "record" in line], [0, 1, 2])
        self.assertIn("max_memory", lines[-1]["searched"]["why"])

    def test_resend(self):
        """If this failed, the node would decode all compressed letters of a fetch at once."""
        self.node.create("dead")
        for _ in range(2):
            self.store("dead", FITS, codec=ZSTD, headers=[(CLIENT_PREFIX + "topic", b"orders")])
        self.assertIn("Use the command", str(self.refused("topic-resend", topic="dead")))

    def test_a_fetch_is_decompressed_once(self):
        """If this failed, the check of a fetch's size would double the node's work, or change the records."""
        self.node.create("dead")
        self.store("dead", b"letter", codec=ZSTD, headers=[(CLIENT_PREFIX + "topic", b"orders")])
        tp = TopicPartition("dead", 0)
        fetching = self.console.clients.run(ROOT, lambda core, end: fetch_batches(core.cluster, tp, 0, 1000, end))
        data = finish(self.node, fetching).data
        self.assertEqual((read_header(data).codec, crc_ok(data), read_records(data)[0].value), (0, True, b"letter"))
