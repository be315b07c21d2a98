"""The bytes that a member gets for a part of a batch."""

from random import Random

from nebula.broker.queues import excerpts as share_excerpts
from nebula.broker.queues.excerpts import ShareExcerpts
from nebula.cluster.shares import Acquired
from nebula.records import excerpts
from nebula.records.batch import HEADER, HEADER_SIZE, LOG_APPEND_TIME, crc_ok, read_header, stamp, walk
from nebula.records.record import build_batch, read_records, sealed_batch
from tests.broker.queues.share_group_case import ShareGroupTestCase

TIER = "quick"

ACCEPT, RELEASE = 1, 2
CODECS = range(5)


def jobs(count, codec=0, base=0, **options):
    """A batch of jobs of 200 bytes, which compression halves."""
    dice = Random(1)
    rows = [(b"%d" % n, dice.randbytes(100).hex().encode(), [("h", None)], 1000 + 7 * n) for n in range(count)]
    stamp(batch := build_batch(rows, codec=codec, **options), base, 0)
    return batch


def with_records(batch, records, **fields):
    header = read_header(batch)
    length = header.length + len(records) - (len(batch) - HEADER_SIZE)
    return sealed_batch(HEADER.pack(*header._replace(length=length, **fields)), records)


class FetchTests(ShareGroupTestCase):
    def produce(self, batch):
        data = {"name": "t", "partition_data": [{"index": 0, "records": batch}]}
        self.ask("Produce", 9, {"transactional_id": None, "acks": -1, "timeout_ms": 1000, "topic_data": [data]})
        return [each.value.decode() for each in read_records(batch)]

    def take(self, epoch, *acknowledgements):
        """Fetch one job. Return it with its delivery count, and the bytes of the response's batches."""
        response = self.fetch("m", epoch, *acknowledgements, max_records=1, share_acquire_mode=1)
        (job,) = self.got(response)
        return job, sum(map(len, response["responses"][0]["partitions"][0]["records"]))

    def test_the_bytes_of_a_job(self):
        """If this failed, a worker would receive and parse the whole batch for each new or redelivered job."""
        for codec in CODECS:
            self.setUp()
            values = self.produce(jobs(400, codec))
            self.beat("m", 0, ["t"])
            taken = self.take(0), self.take(1, (0, 0, [ACCEPT])), self.take(2, (1, 1, [RELEASE]))
            self.assertEqual([job for job, _size in taken], [(values[0], 1), (values[1], 1), (values[1], 2)])
            self.assertLess(max(size for _job, size in taken), 300, codec)

    def test_whole_batches_between_excerpts(self):
        """If this failed, reducing a response's first or last batch would drop its neighbors, or not happen."""
        values = [value for count in (10, 1, 1, 1, 10) for value in self.produce(jobs(count))]
        self.beat("m", 0, ["t"])
        self.fetch("m", 0, max_records=8, share_acquire_mode=1)
        response = self.fetch("m", 1, max_records=7, share_acquire_mode=1)
        self.assertEqual(self.got(response), [(value, 1) for value in values[8:15]])
        chunks = response["responses"][0]["partitions"][0]["records"]
        self.assertEqual([[header.count for _at, header in walk(each)] for each in chunks], [[2], [1, 1, 1], [2]])

    def test_slow_jobs(self):
        """If this failed, a batch would be decompressed again for each job that takes longer than a tick."""
        calls, decompress = [], excerpts.decompress
        self.patch(excerpts, "decompress", lambda *arguments: calls.append(1) or decompress(*arguments))
        self.produce(jobs(400, codec=1))
        self.beat("m", 0, ["t"])
        for epoch in range(3):
            self.take(epoch)
            until = self.node.clock.seconds() + 1.0
            while self.node.clock.seconds() < until:
                self.node.step_on()
        self.assertEqual(len(calls), 1)


class ExcerptTests(ShareGroupTestCase):
    def setUp(self):
        self.excerpts = ShareExcerpts(64 << 20)
        self.addCleanup(self.excerpts.forget)

    def reduce(self, batches, *ranges):
        return self.excerpts.reduce(batches, [Acquired(first, end, 1) for first, end in ranges])

    def test_records_are_unchanged(self):
        """If this failed, a job would be missing, or have another offset, timestamp or content."""
        for codec, attributes in (0, 0), (1, 0), (4, LOG_APPEND_TIME):
            batches = [jobs(100, codec, base, attributes=attributes) for base in (1000, 1100, 1200)]
            found = self.reduce(batches, (1003, 1005), (1070, 1071), (1099, 1202))
            self.assertIs(found[1], batches[1])
            self.assertTrue(all(map(crc_ok, found)))
            wanted = {1003, 1004, 1070, *range(1099, 1202)}
            self.assertEqual(
                [each for batch in found for each in read_records(batch)],
                [each for batch in batches for each in read_records(batch) if each.offset in wanted],
            )

    def test_a_compacted_batch(self):
        """If this failed, a member would get the neighbors of its jobs."""
        (compacted,) = self.reduce([jobs(100)], (10, 20), (50, 70))
        self.assertEqual([each.offset for each in read_records(*self.reduce([compacted], (18, 52)))], [18, 19, 50, 51])
        self.assertEqual(self.reduce([compacted], (30, 31)), [compacted])

    def test_records_that_compress_well(self):
        """If this failed, an excerpt would be larger than its batch, or all records would be sent for it."""
        batch = build_batch([(None, bytes(1000), (), 0)] * 1000, codec=1)
        (found,) = self.reduce([batch], (0, 100))
        self.assertEqual((len(read_records(found)), len(found) < len(batch) / 5), (100, True))

    def test_invalid_batches_are_sent_whole(self):
        """If this failed, bit rot would get a valid checksum, or a producer's mistake would fail the fetch."""
        batch, rotten = jobs(10), jobs(10)
        rotten[100] ^= 1
        records = batch[HEADER_SIZE:]
        for each in (
            rotten,
            with_records(batch, records[:-300]),
            with_records(batch, records * 2, count=20, last_offset_delta=19),
            with_records(batch, records, attributes=1),
        ):
            self.excerpts.forget()
            last = read_header(each).last_offset_delta
            self.assertEqual(self.reduce([each], (0, 1), (last, last + 1)), [each])

    def test_unused_batches_expire(self):
        """If this failed, idle queues would keep their batches, or the memory that busy queues need."""
        batch = jobs(10)
        self.excerpts, other = (ShareExcerpts(3 * len(batch) // 2) for _ in range(2))
        self.patch(share_excerpts, "_INDEXED", indexed := type(share_excerpts._INDEXED)())
        self.reduce([batch], (0, 1))
        other.reduce([batch], [Acquired(0, 1, 1)])
        for now, kept in ((100.0, 2), (101.0, 1), (100.0 + share_excerpts.KEPT_S, 0)):
            self.excerpts.expire(now)
            other.expire(now)
            self.assertEqual(len(indexed), kept)

    def test_a_batch_is_decompressed_once_and_released(self):
        """If this failed, each job would cost the node its whole batch, or batches would fill its memory."""
        batch, calls, decompress = jobs(10, codec=1), [], excerpts.decompress
        self.patch(excerpts, "decompress", lambda *arguments: calls.append(1) or decompress(*arguments))
        self.excerpts = ShareExcerpts(1)
        self.patch(share_excerpts, "_INDEXED", type(share_excerpts._INDEXED)())
        for offset in range(10):
            self.assertEqual(len(read_records(*self.reduce([batch], (offset, offset + 1)))), 1)
            (other,) = ShareExcerpts(1).reduce([batch], [Acquired(0, 1, 1)])
            self.assertEqual(other is batch, offset < 9)
        self.assertEqual(len(calls), 2)
