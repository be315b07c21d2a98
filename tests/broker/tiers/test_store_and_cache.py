"""The queues of requests to the bucket, and the cache of downloaded objects."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.tiers.cache import DEMAND_TIMEOUT_S, IN_USE_S, MAX_IN_USE_S, MIN_SIZE, ObjectCache
from nebula.broker.tiers.store import FAILING_S, FAILURE_EXPIRY_S, MAX_CONSECUTIVE_FAILURES, SLOW_UPLOAD_S, THREADS
from nebula.buckets import ObjectMissing, StoreError
from nebula.cluster.tiering import ListedObject
from nebula.records.tier_objects import placeholder_object
from tests.broker.tiers.node import queued_store
from tests.buckets.memory import MemoryBucket

TIER = "quick"


class StoreCase(SynchronousTestCase):
    def setUp(self):
        self.bucket, self.running, self.now = MemoryBucket(), [], 0
        self.store = queued_store(self.bucket, self.running, lambda: self.now)

    def finish(self):
        while self.running:
            self.running.pop(0)()


class StoreTests(StoreCase):
    def put(self):
        return self.store.request("put", lambda bucket: bucket.put("a", b""))

    def test_failures(self):
        """If this failed, an outage would be reported too early or indefinitely, or hidden by another operation."""
        self.bucket.failing = {"put": ""}
        for self.now, has_lasted in (0, False), (FAILING_S - 0.5, False), (FAILING_S, True):
            put, get = self.put(), self.store.request("get", lambda bucket: bucket.get("a"))
            self.finish()
            self.failureResultOf(put, StoreError)
            self.failureResultOf(get, ObjectMissing)
            self.assertEqual(
                {name: failure.has_lasted for name, failure in self.store.failures.items()}, {"put": has_lasted}
            )
        self.now += FAILURE_EXPIRY_S
        self.assertEqual((self.store.failures, self.store.requests["put", "error"]), ({}, 3))

    def test_queued_requests_fail_unsent(self):
        """If this failed, each request would wait for a hung store, or an unsent upload would count as done."""
        self.bucket.failing = {"put": ""}
        requests = [self.put() for _ in range(20)]
        self.finish()
        for request in requests:
            self.failureResultOf(request, StoreError)
        self.assertEqual(len(self.bucket.requests), THREADS + MAX_CONSECUTIVE_FAILURES - 1)

    def test_a_slow_link(self):
        """If this failed, uploads would time out together, stop altogether, or stay serial."""
        for seconds, concurrent in (SLOW_UPLOAD_S + 1, THREADS), (0, 1), (0, THREADS):
            for _ in range(THREADS):
                self.put()
            self.assertEqual(len(self.running), concurrent)
            self.now += seconds
            self.finish()

    def test_a_stopped_store(self):
        """If this failed, a stopped node would continue its work on closed logs."""
        request = self.put()
        self.store.stop()
        self.finish()
        self.assertNoResult(request)


class CacheTests(StoreCase):
    """The cache has space for two objects. The test is their owner."""

    prefix = "p"

    def setUp(self):
        super().setUp()
        self.cache, self.ended = ObjectCache(self.store, 2 * MIN_SIZE, lambda: self.now), []

    def downloaded(self, name, _error):
        self.ended.append(name.first)

    def listed(self, number, size=1):
        name, data = placeholder_object(number, number + 1, 0, 0)
        self.bucket.objects[f"p/{name}"] = data
        return ListedObject(name, size, 0)

    def get(self, *numbers):
        entries = [self.cache.get(self, self.listed(number)) for number in numbers]
        self.finish()
        return entries

    def tick(self, now):
        self.now = now
        self.cache.tick()
        self.finish()

    def test_finished_objects_make_space(self):
        """If this failed, the cache would exceed its size, or evict an object that is being read."""
        entries = self.get(0, 1, 2)
        self.assertEqual((self.ended, self.cache.waiting), ([0, 1], 1))
        self.now = IN_USE_S + 1
        self.cache.finish(entries[0])
        self.get(1)
        self.assertEqual((self.ended, self.cache.waiting, self.cache.size), ([0, 1, 2], 0, 2 * MIN_SIZE))

    def test_unused_objects(self):
        """If this failed, a consumer that has left would block the others, or its memory would never be freed."""
        self.get(0, 1, 2)
        for now, waiting in (IN_USE_S, 1), (IN_USE_S + 1, 0):
            self.tick(now)
            self.assertEqual(self.cache.waiting, waiting)
        self.tick(MAX_IN_USE_S + 1)
        self.assertEqual(self.cache.size, MIN_SIZE)

    def test_slow_readers(self):
        """If this failed, slow readers would starve a waiting one, or objects would be downloaded for nobody."""
        dropped = self.get(0, 1, 2)[2]
        waiting = Deferred.fromCoroutine(self.cache.load(self, self.listed(3, 10 * MIN_SIZE)))
        for self.now in (DEMAND_TIMEOUT_S + 1, MAX_IN_USE_S + 1):
            self.assertNoResult(waiting)
            self.get(0, 1)
            self.tick(self.now)
        self.assertEqual(
            (self.successResultOf(waiting).name.first, dropped.content, self.ended), (3, None, [0, 1, 2, 3])
        )

    def test_prefetching(self):
        """If this failed, prefetched objects would take the space of waiting readers."""
        for number in (0, 0, 1):
            self.cache.prefetch(self, self.listed(number))
        self.finish()
        self.assertEqual((self.ended, self.cache.size), ([0], MIN_SIZE))

    def test_a_failed_download(self):
        """If this failed, each failure would take memory permanently."""
        self.bucket.failing = {"get": ""}
        self.get(0, 1, 2)
        self.assertEqual((self.ended, self.cache.size), ([0, 1, 2], 0))
