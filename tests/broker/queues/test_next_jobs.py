"""NextJobs on one node: the acknowledgements that its responses confirm,
and the checks that it shares with ShareFetch."""

import random
from types import SimpleNamespace

from twisted.internet.defer import Deferred

from nebula.broker.kafka.response_memory import SMALL_BYTES
from nebula.cluster.access.acls import Filter, Operation, RemoveRules, Resource
from nebula.records.record import build_batch
from nebula.wire import errors, next_jobs
from nebula.wire.queue_restrictions import MAX_RATE, MAX_RUNNING, PAUSED
from tests.broker.kafka.api_case import ADMIN, ALICE, BOB, UNKNOWN_ID, values
from tests.broker.queues import test_share_acknowledgements

TIER = "quick"

CORRELATION_ID = 7


class NextJobsCase(test_share_acknowledgements.QueueTestCase):
    """The partition has six jobs, and alice's worker holds the first."""

    def setUp(self):
        super().setUp()
        self.produce(400, 500, 600)
        self.reset(0)
        self.allow(Operation.READ, "g", Resource.GROUP)
        self.allow(Operation.READ)
        self.client = self.node.client
        self.client.principal = ALICE
        self.assertEqual(self.acquire(), [0])

    def send(self, api, version=None, /, **body):
        worker = {"is_worker": True, "accepts_late": True, "last_tries": 1, "share_acquire_mode": 1, "next_jobs": True}
        return super().send(api, version, **body | (worker if api == "ShareFetch" else {}))

    def exchange(self, *ranges, must_store=False, jobs=1):
        self.client.frame_received(memoryview(next_jobs.encode_request(CORRELATION_ID, must_store, jobs, ranges))[4:])
        return self.response()

    def next(self, offset, **options):
        return self.exchange((self.topic_id(), 0, offset, offset), **options)

    def response(self):
        """The offsets of the jobs; None if there is no response."""
        self.node.run()
        if not self.client.answers:
            return None
        rows = next_jobs.decode_response(memoryview(self.client.answers.pop()))
        return [offset for _tp, first, end, *_rest in rows for offset in range(first, end)]

    def stored(self):
        self.node.run()
        return self.node.shares.states.shard_with(self.key).states[self.key].start

    def is_offered(self):
        return bool(self.wait(self.request()).get("next_jobs"))


class ConfirmationTests(NextJobsCase):
    def test_only_must_store_writes(self):
        """If this failed, each job would wait for a write, or a confirmation would omit earlier requests."""
        self.assertEqual((self.next(0), self.next(1), self.stored()), ([1], [2], 0))
        self.assertEqual((self.exchange(must_store=True, jobs=2), self.stored()), ([3, 4], 2))

    def test_the_response_waits_for_the_write(self):
        """If this failed, a worker would forget finished jobs that the next leader delivers again."""
        for code, expected in (errors.NONE, [1]), (errors.FENCED_LEADER_EPOCH, []):
            self.setUp()
            written = Deferred()
            self.node.shares.known(self.key)._batcher._write = lambda _states, written=written: written
            self.assertIsNone(self.next(0, must_store=True))
            written.callback([code])
            self.assertEqual(self.response(), expected)

    def test_a_state_that_was_loaded_again(self):
        """If this failed, a response would confirm acknowledgements that were lost with the earlier state."""
        self.next(0)
        self.node.shares.known(self.key).end(errors.NOT_LEADER_OR_FOLLOWER)
        self.assertEqual((self.acquire(), self.exchange(), self.exchange(must_store=True)), ([0], [1], []))

    def test_accepting_again_confirms(self):
        """If this failed, a worker could not have its jobs confirmed by another kind of request."""
        self.assertEqual((self.exchange(), self.next(1), self.next(2)), ([1], [2], [3]))
        self.assert_ok(self.wait(self.request("ShareAcknowledge", 1)))
        self.assertEqual(self.positions(), [0, 4])

    def test_a_stop_or_a_closed_connection_stores(self):
        """If this failed, stopping a node and its workers together would repeat finished jobs."""
        for end in lambda: self.node.broker.share_sessions.stop_delivering(), lambda: self.client._close():
            self.setUp()
            self.next(0)
            self.node.shares.keep_locks()
            end()
            self.assertEqual(self.stored(), 1)
            self.assertFalse(self.client.open and self.next(1))

    def test_metrics_and_memory(self):
        """If this failed, the requests would be invisible, or their responses would not count as memory."""
        self.user = ADMIN
        self.wait(self.send_batch(build_batch([(None, bytes(SMALL_BYTES), (), 1)])))
        self.assertEqual((self.next(0), self.next(1, jobs=9)), ([1], [2, 3, 4, 5, 6]))
        self.assertGreater(self.node.server.response_memory.used, SMALL_BYTES)
        [timing] = [value for _name, labels, value in self.node.broker.samples() if labels == ("next_jobs",)]
        self.assertEqual(sum(timing.counts), 2)


class RefusalTests(NextJobsCase):
    def test_a_revoked_acl(self):
        """If this failed, a busy worker would keep reading and accepting jobs."""
        for name in "t", "g":
            self.setUp()
            self.node.submit(RemoveRules((Filter(name=name),)))
            self.assertEqual((self.next(0, must_store=True), self.stored(), self.is_offered()), ([], 0, False))

    def test_an_acl_that_is_revoked_during_a_fetch(self):
        """If this failed, a waiting ShareFetch would extend a permission to the requests after it."""
        self.next(0, jobs=5)
        waiting = self.request()
        self.node.submit(RemoveRules((Filter(name="g"),)))
        self.user = ADMIN
        self.produce(700, 800)
        self.assertFalse(self.wait(waiting).get("next_jobs"))
        self.assertEqual(self.exchange(), [])

    def test_authentication(self):
        """If this failed, a worker would outlast its SASL session, or keep the permissions of an earlier user."""
        self.client.principal = BOB
        self.assertEqual(self.next(0), [])
        self.client.principal, self.client.gate = ALICE, SimpleNamespace(admits=lambda _frame: False)
        self.assertIsNone(self.next(0))

    def test_a_quota(self):
        """If this failed, a worker would not be throttled."""
        entity = [{"entity_type": "user", "entity_name": "alice"}]
        for key in "consumer_byte_rate", "request_percentage":
            self.setUp()
            self.user = ADMIN
            self.assert_ok(
                self.ask("AlterClientQuotas", entries=[{"entity": entity, "ops": [{"key": key, "value": 90.0}]}])
            )
            self.user = ALICE
            self.assertEqual((self.next(0), self.is_offered(), self.next(0)), ([], False, []))

    def test_a_pause_or_a_limit(self):
        """If this failed, a busy worker would ignore them."""
        for name, value in (PAUSED, "true"), (MAX_RATE, "1"), (MAX_RUNNING, "1"):
            self.setUp()
            self.configure(name, value)
            self.assertEqual((self.next(0), self.is_offered(), self.next(0)), ([], False, []))

    def test_a_job_that_has_started_before(self):
        """If this failed, a job that has started before would not be marked as redelivered."""
        for extra in {}, {"not_started": True, "interrupted": True}:
            self.setUp()
            self.assert_ok(self.wait(self.request("ShareAcknowledge", 0, kind=2, **extra)))
            self.assertEqual(self.exchange(), [])
            self.assertEqual(values(self.wait(self.request()), "first_offset"), [0])

    def test_invalid_ranges(self):
        """If this failed, a faulty client could accept jobs that it does not hold, or cause an exception."""
        rng, offsets = random.Random(1), [-(1 << 63), -1, 0, 1, 5, (1 << 63) - 1]
        for _ in range(200):
            tp = rng.choice([(self.topic_id(), 0)] * 5 + [(self.topic_id(), -1), (UNKNOWN_ID, 0)])
            self.assertEqual(self.exchange((*tp, rng.choice(offsets), rng.choice(offsets[3:])), must_store=True), [])
        self.assertEqual(self.next(0), [1])
