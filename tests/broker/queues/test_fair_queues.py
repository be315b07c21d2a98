"""Queues whose keys take turns, on one node, as any client of Kafka's protocol meets them."""

import json

from nebula.broker.coordinators import share_states
from nebula.broker.coordinators.share_states import ShareStateShard
from nebula.broker.queues import fair_queue, key_reader, partition_manager
from nebula.cluster.commands import EditConfigs
from nebula.cluster.shares import RecordState, tenants
from nebula.cluster.shares.records import ShareKey
from nebula.levels import ELEVENTH
from nebula.model import TopicPartition
from nebula.records.batch import HEADER_SIZE, walk
from nebula.records.compression import ZSTD
from nebula.records.record import build_batch, sealed_batch
from nebula.wire import errors
from nebula.wire.queue_restrictions import FAIR_KEYS, MAX_RUNNING, MAX_RUNNING_PER_KEY, PAUSED
from tests.broker.queues import test_next_jobs, test_share_logs
from tests.broker.queues.share_group_case import ShareGroupTestCase

TIER = "quick"

ACCEPT, RELEASE = [1], [2]


class FairQueueCase(ShareGroupTestCase):
    """A job's key is the first letter of its value; "_" stands for none."""

    def setUp(self):
        super().setUp()
        self.config(FAIR_KEYS, "true")
        self.beat("m", 0, ["t"])
        self.epochs = {}

    def send(self, keys, partition=0, codec=0):
        rows = [(None if key == "_" else key.encode(), key.encode() + b"." * 20, (), 1000) for key in keys]
        self.send_batch(build_batch(rows, codec=codec), partition)

    def send_batch(self, batch, partition=0):
        data = {"name": "t", "partition_data": [{"index": partition, "records": batch}]}
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 1000, "topic_data": [data]}
        self.assertEqual(self.ask("Produce", 9, body)["responses"][0]["partition_responses"][0]["error_code"], 0)

    def next_request(self, count, *acknowledgements, member="m", **options):
        epoch = self.epochs[member] = self.epochs.get(member, -1) + 1
        body = self.request(member, epoch, *acknowledgements, max_records=count, **options)
        if not epoch:
            body["topics"][0]["partitions"].append({"partition_index": 1, "acknowledgement_batches": []})
        return body

    def take(self, count, *acknowledgements, **options):
        """The keys of the next jobs, in the order of the response."""
        self.response = self.ask("ShareFetch", 2, self.next_request(count, *acknowledgements, **options))
        return self.keys(self.response)

    def keys(self, response):
        return "".join(value[0] for value, _count in self.got(response))

    def waiting_fetch(self, count, member):
        return self.begin("ShareFetch", 2, self.next_request(count, member=member, max_wait_ms=20_000))

    def wait(self, seconds):
        until = self.node.clock.seconds() + seconds
        while self.node.clock.seconds() < until:
            self.node.step_on()

    def explanation(self):
        return " ".join(self.node.shares.reached_limits("g"))


class TurnTests(FairQueueCase):
    def test_a_job_passes_a_flood(self):
        """If this failed, a job would wait behind another key's, or its member get batches that it cannot use."""
        for codec in (0, ZSTD):
            self.send("a" * 2500, codec=codec)
        self.assertEqual(self.take(2), "aa")
        self.send("a" * 100 + "b" + "a" * 100 + "_c_", codec=ZSTD)
        self.assertEqual(self.take(5), "ab_c_")
        (row,) = self.response["responses"][0]["partitions"]
        ranges = [(each["first_offset"], each["last_offset"]) for each in row["acquired_records"]]
        self.assertEqual(ranges, [(2, 2), (5100, 5100), (5201, 5203)])
        headers = [header for chunk in row["records"] for _at, header in walk(chunk)]
        self.assertEqual([(each.base_offset, each.count) for each in headers], [(0, 1), (5000, 4)])
        self.assertEqual(self.take(1, (5100, 5100, ACCEPT)), "a")
        self.assertEqual(self.offsets("t"), [("t", 0, 5203)])

    def test_partitions_compete(self):
        """If this failed, a flood would get half of the handlers because it has a partition to itself."""
        self.send("aaaaaa")
        self.send("bcdbcd", partition=1)
        self.assertEqual(sorted(self.take(4)), list("abcd"))

    def test_a_waiting_member_gets_a_new_job(self):
        """If this failed, jobs of an idle fair queue would wait for a timer."""
        for key in "ab":
            fetch = self.waiting_fetch(5, "m")
            self.wait(1)
            self.send(key)
            self.assertEqual(self.keys(self.successResultOf(fetch)), key)

    def test_a_job_that_must_be_loaded_wakes_its_member(self):
        """If this failed, a job in tiered storage or on a cold disk would wait for its member's next fetch."""
        self.send("aa")
        self.take(1)
        self.wait(1)
        replica = self.node.replicas.by_name[TopicPartition("t", 0)]
        patch = self.patch(type(replica.cold_reads), "must_wait", lambda *_arguments: True)
        fetch = self.waiting_fetch(1, "m")
        self.assertNoResult(fetch)
        patch.restore()
        replica.wake_readers()
        self.node.run()
        self.assertEqual(self.keys(self.successResultOf(fetch)), "a")

    def test_a_reset_repeats_the_turns(self):
        """If this failed, the lines of the old position would hide the jobs that a reset repeats."""
        self.send("aaab")
        self.assertEqual(self.take(2), "ab")
        self.take(0, (0, 0, ACCEPT), (3, 3, ACCEPT), max_wait_ms=0)
        self.fetch("m", -1)
        self.beat("m", -1)
        topic = {"topic_name": "t", "partitions": [{"partition_index": 0, "start_offset": 0}]}
        self.ask("AlterShareGroupOffsets", 0, {"group_id": "g", "topics": [topic]})
        self.beat("next", 0, ["t"])
        self.assertEqual((self.take(2, member="next"), self.take(9, member="next")), ("ab", "aa"))

    def test_turns_can_be_switched(self):
        """If this failed, a change of the config would lose or repeat jobs, or miss those that are running."""
        self.send("aaaabbbb")
        self.assertEqual(self.take(2), "ab")
        self.config(FAIR_KEYS, "false")
        self.assertEqual(self.take(2, share_acquire_mode=1), "aa")
        self.config(FAIR_KEYS, "true")
        self.assertEqual((self.take(2), self.take(9)), ("bb", "ab"))

    def test_pause_and_total_limit(self):
        """If this failed, a fair queue would ignore the queue's other restrictions."""
        self.send("aaaabb")
        self.config(PAUSED, "true")
        self.assertEqual(self.take(9), "")
        self.config(MAX_RUNNING, "2")
        self.config(PAUSED, "false")
        self.assertEqual(self.take(9, max_wait_ms=5000) + self.take(9, max_wait_ms=1000) + self.take(9), "ab")

    def test_a_last_attempt_is_delivered_alone(self):
        """If this failed, a job that crashes its consumer would take other keys' jobs to the dead letters."""
        self.config("share.delivery.count.limit", "2")
        self.send("abcd")
        self.assertEqual(self.take(2), "ab")
        self.assertEqual([self.take(9, (0, 1, RELEASE)), self.take(9), self.take(9)], ["cd", "a", "b"])

    def test_a_busy_worker_skips_a_last_attempt(self):
        """If this failed, a job that must run alone would stop its key for as long as the workers have long jobs."""
        self.config("share.delivery.count.limit", "2")
        self.send("aaa")
        self.take(1)
        self.assertEqual((self.take(1, (0, 0, RELEASE), last_tries=1), self.response["last_try"]), ("", True))
        self.assertEqual(self.take(1, last_tries=3), "a")
        self.take(9)
        self.assertEqual([count for _value, count in self.got(self.response)], [2])

    def test_an_undecodable_batch_is_delivered(self):
        """If this failed, one producer's mistake would stop the partition."""
        batch = build_batch([(b"k", b"value", (), 1000)] * 2)
        self.send_batch(sealed_batch(bytes(batch[:HEADER_SIZE]), b"\xff" * (len(batch) - HEADER_SIZE)))
        self.send("a")
        (row, _other) = self.ask("ShareFetch", 2, self.next_request(9))["responses"][0]["partitions"]
        self.assertEqual([(each["first_offset"], each["last_offset"]) for each in row["acquired_records"]], [(0, 2)])

    def test_an_unreadable_log_is_reported(self):
        """If this failed, members would wait in silence for keys that cannot be read."""

        def fail(*_arguments):
            raise OSError("the disk is gone")

        self.assertEqual(self.take(1), "")
        replica = self.node.replicas.by_name[TopicPartition("t", 0)]
        self.patch(replica, "read_failed", lambda *_arguments: None)
        patch = self.patch(type(replica), "batches_at", fail)
        self.send("a")
        (row,) = self.ask("ShareFetch", 2, self.next_request(1))["responses"][0]["partitions"]
        self.assertEqual(row["error_code"], errors.KAFKA_STORAGE_ERROR)
        patch.restore()
        self.wait(1)
        self.assertEqual(self.take(1), "a")


class BoundTests(FairQueueCase):
    def test_memory(self):
        """If this failed, many keys would fill the node's memory, or the jobs behind them never run."""
        self.patch(key_reader, "STEP_RECORDS", 2)
        self.node.shares._key_reader._memory = 8 * tenants.LINE_BYTES
        self.send(keys := "abcdefghijklmnop")
        found = self.take(1)
        self.assertIn("the jobs of t-0 from offset 4 on are delivered in order", self.explanation())
        while len(found) < len(keys):
            self.assertTrue(more := self.take(9))
            found += more
        self.assertEqual((found, self.explanation()), (keys, ""))

    def test_keys(self):
        """If this failed, the stored state would grow without a bound, or nothing would say why a key waits."""
        self.patch(key_reader, "STEP_RECORDS", 2)
        self.patch(tenants, "MAX_LINES", 2)
        self.send("aaabbbcccddd")
        self.assertEqual(self.take(1), "a")
        self.assertIn("offset 4 on are delivered in order: the broker looks past at most 2 waiting", self.explanation())
        self.assertEqual(sorted("".join(self.take(9) for _ in range(8))), list("aabbbcccddd"))
        self.assertEqual(self.explanation(), "")

    def test_a_lasting_bound_is_a_health_problem(self):
        """If this failed, a queue could stand still at a bound while `doctor` finds nothing."""
        self.patch(key_reader, "STEP_RECORDS", 2)
        self.patch(tenants, "MAX_LINES", 2)
        self.patch(partition_manager, "LASTING_LIMIT_S", 2.0)
        self.send("aaabbbcccddd")
        self.assertEqual((self.take(1), self.node.shares.lasting_limits()), ("a", []))
        self.wait(3)
        self.assertEqual(self.node.shares.lasting_limits(), [("g", self.explanation())])


class PagedPositionTests(FairQueueCase):
    """Each of 80 keys has two adjacent jobs, and the first ones are finished."""

    KEYS = [chr(0x100 + number) for number in range(80)]

    def setUp(self):
        super().setUp()
        self.send(key for key in self.KEYS for _ in range(2))
        self.take(1)
        for offset in range(0, 158, 2):
            self.take(1, (offset, offset, ACCEPT))
        self.share_key = ShareKey("g", self.topic_id.hex(), 0)
        self.shard = self.node.shares.states.shard_with(self.share_key)

    def finish_last(self):
        self.take(0, (158, 158, ACCEPT), max_wait_ms=0)

    def assert_second_jobs_wait(self):
        """Load the state from its log, send it as between nodes, and let a new leader deliver the rest."""
        loaded = ShareStateShard(0, self.shard.replica, self.node.clock)
        while not loaded.loaded:
            loaded.load(1 << 20)
        state = loaded.state_of(self.share_key)
        self.assertEqual((state, len(state.pages)), (self.shard.state_of(self.share_key), 256))
        self.assertEqual(share_states._decode_state(json.loads(json.dumps(share_states._encode_state(state)))), state)
        self.assertEqual(len(loaded.describe(self.share_key, with_spans=True).spans), 80)
        self.assertEqual(self.offsets("t"), [("t", 1, 80)])
        self.node.shares.known(self.share_key).end(errors.NOT_LEADER_OR_FOLLOWER)
        self.assertEqual(self.take(500, member="next", max_wait_ms=5000), "".join(self.KEYS))

    def test_a_write_has_only_the_changed_page(self):
        """If this failed, each acknowledgement would store all keys, or a new leader would lose or repeat jobs."""
        before = self.shard.replica.high_watermark
        self.finish_last()
        self.assertEqual(self.shard.replica.high_watermark - before, 2)
        self.assert_second_jobs_wait()

    def test_a_failed_write_is_repeated_with_its_pages(self):
        """If this failed, a finished job would run again after a write had failed."""

        def refuse(_rows, then):
            patch.restore()
            then(errors.COORDINATOR_NOT_AVAILABLE)

        patch = self.patch(self.shard, "write", refuse)
        self.finish_last()
        self.assert_second_jobs_wait()


class LimitTests(FairQueueCase):
    def setUp(self):
        super().setUp()
        self.config(FAIR_KEYS, "false")

    def test_positions_wait_for_their_level(self):
        """If this failed, a node of 0.8.0 could not read the state after a rollback, or an upgrade free no key."""
        self.patch(tenants, "CACHED_RUNS", 64)
        self.config(MAX_RUNNING_PER_KEY, "1")
        self.send("ab" * 100)
        cluster, finalized = self.node.shares._cluster, self.node.shares._cluster.finalized
        self.patch(cluster, "finalized", lambda level: level < ELEVENTH)
        self.assertEqual(self.take(2, max_wait_ms=5000), "ab")
        for offset in range(1, 199, 2):
            if offset == 41:
                self.assertEqual({span.state for span in self.stored_spans()}, {RecordState.ACKNOWLEDGED})
                self.patch(cluster, "finalized", finalized)
                self.wait(1)
            self.assertEqual(self.take(1, (offset, offset, ACCEPT), max_wait_ms=10_000), "b")
        self.assertLessEqual(len(self.stored_spans()), 5)

    def stored_spans(self):
        states = [state for shard in self.node.shares.states.shards() for state in shard.states.values()]
        return [span for state in states for span in state.spans]

    def test_a_key_at_its_limit_holds_back_no_other(self):
        """If this failed, a key would exceed its limit with several partitions or members, or a slot stay empty."""
        self.send("aaaa")
        self.assertEqual(self.take(1, share_acquire_mode=1), "a")
        self.send("aaaabbb", partition=1)
        self.config(MAX_RUNNING_PER_KEY, "2")
        self.assertEqual(sorted(self.take(9, max_wait_ms=5000)), list("abb"))
        other = self.waiting_fetch(9, "other")
        self.wait(2)
        self.assertNoResult(other)
        self.take(0, (0, 0, ACCEPT), max_wait_ms=0)
        self.assertEqual(self.keys(self.successResultOf(other)), "a")

    def test_a_long_wait_is_reported(self):
        """If this failed, a key whose jobs hang would go unnoticed, or one that makes progress would be reported."""
        self.patch(fair_queue, "LONG_WAIT_S", 2.0)
        self.patch(partition_manager, "LASTING_LIMIT_S", 0.5)
        self.config(MAX_RUNNING_PER_KEY, "1")
        self.send("aaab")
        self.assertEqual(self.take(9, max_wait_ms=5000), "ab")
        self.wait(3.5)
        self.assertRegex(self.explanation(), "^t-0 has 1 key .* the job at offset 1 has been its key's next for 3")
        self.assertEqual(self.node.shares.lasting_limits(), [("g", self.explanation())])
        self.assertEqual(self.take(9, (0, 0, ACCEPT), max_wait_ms=5000), "a")
        self.wait(1)
        self.assertEqual((self.explanation(), self.node.shares.lasting_limits()), ("", []))

    def test_a_lost_member_frees_its_keys(self):
        """If this failed, a crashed worker's jobs would count against their key for good."""
        self.config(MAX_RUNNING_PER_KEY, "1")
        self.send("aa")
        self.assertEqual(self.take(9, max_wait_ms=5000), "a")
        other = self.waiting_fetch(9, "other")
        self.fetch("m", -1)
        self.assertEqual([count for _value, count in self.got(self.successResultOf(other))], [2])

    def test_zero_is_refused(self):
        """If this failed, a limit of 0 would silently mean no limit."""
        edit = {"name": MAX_RUNNING_PER_KEY, "config_operation": 0, "value": "0"}
        resource = {"resource_type": 32, "resource_name": "g", "configs": [edit]}
        response = self.ask("IncrementalAlterConfigs", 1, {"resources": [resource], "validate_only": False})
        self.assertEqual(response["responses"][0]["error_code"], errors.INVALID_CONFIG)


class FairTransactionTests(test_share_logs.TransactionTests):
    """The tests of plain queues, whose jobs are all one tenant's."""

    def setUp(self):
        super().setUp()
        self.config(FAIR_KEYS, "true")

    def test_much_aborted(self):
        """If this failed, a member would get empty responses for aborted records, whose keys are read ahead."""
        self.end(self.transaction("x", "aborted"), False)
        self.publish("two")
        self.assertEqual(self.got(self.fetch("a", 0, max_bytes=80)), [("two", 1)])


class FairDeletionTests(test_share_logs.DeletionTests):
    def setUp(self):
        super().setUp()
        self.config(FAIR_KEYS, "true")


class NextJobsTests(test_next_jobs.NextJobsCase):
    def test_a_fair_queue_has_the_short_path(self):
        """If this failed, each job of a fair queue would wait for a write, or one with a limit would be prefetched."""
        self.restrict(FAIR_KEYS, "true")
        self.assertTrue(self.is_offered())
        self.assertEqual((self.next(0, jobs=2), self.stored()), ([2, 3], 0))
        self.restrict(MAX_RUNNING_PER_KEY, "9")
        self.assertFalse(self.is_offered())

    def restrict(self, name, value):
        self.node.submit(EditConfigs("group", "g", ((name, "set", value),)))
