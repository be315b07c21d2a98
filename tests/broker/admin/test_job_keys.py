"""The jobs of a queue by key, and the discarding of those that wait in its partitions."""

import json
import random
import re

from nebula.broker.admin.jobs import discarding, listing, reading
from nebula.broker.admin.tables import BadRequest
from nebula.client.core.administration import jobs as job_calls
from nebula.cluster.shares.records import ShareKey
from nebula.wire import errors
from tests.broker.admin.test_jobs import QueueCase
from tests.broker.http.nodes import ALICE, allow_only, append, end_transaction, finish, replica_of
from tests.broker.http.responses import unlike

TIER = "quick"


class KeyCase(QueueCase):
    def publish(self, keys, **options):
        """Append a job for each letter, from offset 8 on."""
        for key in keys:
            append(self.node, "orders", b"v", key=key.encode(), **options)

    def keys(self, top_keys="5", **query):
        """The running, retrying, dead and ready jobs of each key."""
        page = self.page(top_keys=top_keys, rows="0", **query)
        self.assertEqual(unlike("jobs/NAME", page), [])
        self.gaps = page["keys_incomplete"]
        return {row["key"]: (row["running"], row["retrying"], row["dead"], row["ready"]) for row in page["keys"]}

    def share_key(self):
        return ShareKey("g", self.node.cluster.topic("orders").topic_id, 0)

    def acquire(self, offset):
        """Let a member run one job, and return the partition."""
        led = self.node.broker.shares.get(self.share_key(), replica_of(self.node, "orders", 0))
        self.pass_time()
        led.machine.acquire("m", offset, offset + 1, 1, self.node.clock.seconds() + 1000, led.settings)
        return led

    def discard(self, **body):
        """The number of jobs in the response."""
        found = re.match(r"\d+", self.act("job-discard", group="g", **body)["text"])
        return int(found[0]) if found else 0

    def ready(self):
        return [int(row["id"].partition("@")[2]) for row in self.page(state="ready", rows="500")["rows"]]


class SumTests(KeyCase):
    def test_sums(self):
        """If this failed, a tenant's jobs would be miscounted, or markers and aborted records would count."""
        self.publish("kkab")
        self.publish("k", time_ms=400)
        for producer, is_committed in (1, False), (2, True):
            self.publish("a", producer=producer)
            end_transaction(self.node, "orders", producer, is_committed)
        self.acquire(8)
        expected = {"k": (1, 3, 0, 2), None: (0, 0, 3, 2), "a": (0, 0, 0, 2), "b": (0, 0, 0, 1)}
        self.assertEqual((list(self.keys().items()), self.gaps), (list(expected.items()), None))
        self.assertEqual(self.page(top_keys="1")["keys"][0]["oldest_ms"], 400)
        self.assertEqual(list(self.keys("1")), ["k", None])
        self.assertEqual(self.keys(key="k", error="404"), {"k": (0, 1, 0, 0)})
        self.assertEqual(self.listed(key="k"), "running 8, retrying 2, retrying 1, retrying 0, ready 9, ready 12")
        self.patch(reading, "SEARCH_S", 0)
        self.assertEqual(self.keys(), expected, "each step reads one job")

    def test_bounds_are_reported(self):
        """If this failed, the sums of a part of a long backlog would look complete, or lose the largest key."""
        self.publish("abcdeffff")
        for module in listing, reading:
            self.patch(module, "MAX_TALLIED_KEYS", 2)
        self.assertEqual(self.keys(state="ready"), {"f": (0, 0, 0, 4), None: (0, 0, 0, 2)})
        self.assertIn("more than 2 keys", self.gaps)
        self.patch(listing, "KEYS_S", 0)
        self.assertEqual(self.keys(), {})
        self.assertIn("Only 0 jobs could be read", self.gaps)

    def test_keys_need_read(self):
        """If this failed, a user who may not read a topic would learn its keys, or could discard its jobs."""
        self.publish("a")
        self.me = ALICE
        allow_only(self.node, "all group g", "describe topic *", "read topic retry.g")
        self.assertNotIn("a", self.keys())
        self.assertIn("Keys need `read`", self.gaps)
        self.assertEqual(self.assertRaises(BadRequest, self.page, key="a").status, 403)
        for is_preview in True, False:
            self.assertEqual(self.refused("job-discard", group="g", key="a", preview=is_preview).status, 403)
        body = json.dumps({"group": "g", "key": "a", "step": ["orders", 0, [[0, 9]], 0]})
        self.assertEqual(self.order(body, verb="archive")["error_code"], errors.GROUP_AUTHORIZATION_FAILED)


class DiscardTests(KeyCase):
    def test_selections(self):
        """If this failed, a discard would take other jobs than the selected ones, or log a key."""
        self.publish("kakab")
        self.assertEqual(self.discard(key="k", preview=True), 5)
        self.assertEqual((self.discard(key="k", state="retrying", preview=True), self.audited), (3, []))
        self.assertEqual((self.discard(key="k", state="ready"), self.ready()), (2, [6, 7, 9, 11, 12]))
        self.assertEqual(self.audited_actions(), [("DiscardJobs", ["g", "by key", "ready"])])
        self.assertEqual(self.discard(jobs=["orders-0@0", "orders-0@8", "orders-0@9", "orders-1@6"]), 2)
        self.act("job-retry", group="g", key="k", error="404")
        self.pass_time()
        self.assertEqual((self.discard(all=True), self.ready()), (1, [6, 7, 11, 12, 1]))
        self.assertEqual((self.discard(key="k"), self.ready()), (1, [6, 7, 11, 12]))
        self.assertEqual((self.discard(all=True, state="ready"), self.listed()), (4, "dead 3, dead 4, dead 5"))
        self.assertEqual(finish(self.node, self.node.broker.shares.states.read(self.share_key(), 99)).start, 13)

    def test_a_confirmation_applies_its_plan(self):
        """If this failed, a confirmation would delete a job that its preview has not counted, or one that runs."""
        self.publish("aaaa")
        led = self.acquire(9)
        preview = self.act("job-discard", group="g", key="a", preview=True)
        self.assertIn("3 jobs", preview["text"])
        led.release("m")
        self.acquire(10)
        self.publish("a")
        self.assertEqual(self.discard(key="a", plan=preview["plan"]), 2)
        self.assertEqual(self.listed(key="a"), "running 10, ready 9, ready 12")

    def test_an_open_transaction_is_left_alone(self):
        """If this failed, a discard would also delete the jobs of a transaction that commits later."""
        self.publish("a")
        self.publish("b", producer=1)
        self.publish("a")
        self.assertEqual(self.discard(key="a"), 1)
        end_transaction(self.node, "orders", 1, True)
        self.assertEqual(self.ready(), [6, 7, 9, 10])

    def test_scattered_jobs(self):
        """If this failed, a discard could make the group's state too large to store, or hide what it has left."""
        self.patch(discarding, "MAX_ARCHIVED_RANGES", 2)
        self.publish("aababab")
        text = self.act("job-discard", group="g", key="a", preview=True)["text"]
        self.assertIn("3 jobs of g would be discarded. Those from orders-0@13 on are left out", text)
        self.assertEqual((self.discard(key="a"), self.ready()), (3, [6, 7, 10, 12, 13, 14]))
        self.assertEqual((self.discard(all=True, state="ready"), self.ready()), (6, []))

    def test_previews_are_exact(self):
        """If this failed, some order of keys, transactions and steps would make a discard differ from its preview."""
        rng, keys, producer = random.Random(1), {6: "", 7: ""}, 0
        self.patch(job_calls, "RANGES_PER_REQUEST", 2)
        for _ in range(12):
            self.patch(discarding, "STEP_RANGES", rng.choice((1, 2, 500)))
            self.patch(discarding, "SEARCH_S", rng.choice((0, 1)))
            for key in rng.choices("abc", k=8):
                offset, is_committed = (
                    replica_of(self.node, "orders", 0).high_watermark,
                    rng.choice((None, True, False)),
                )
                producer += 1
                append(
                    self.node, "orders", b"v", b"v", key=key.encode(), producer=is_committed is not None and producer
                )
                if is_committed is not None:
                    end_transaction(self.node, "orders", producer, is_committed)
                if is_committed is not False:
                    keys |= {offset: key, offset + 1: key}
            self.acquire(running := rng.choice(list(keys)))
            del keys[running]
            wanted = rng.choice("abc")
            count, keys = [*keys.values()].count(wanted), {at: key for at, key in keys.items() if key != wanted}
            found = [self.discard(key=wanted, preview=True), self.discard(key=wanted)]
            self.assertEqual((found, self.ready()), ([count] * 2, sorted(keys)))

    def test_bad_values(self):
        """If this failed, an empty key or a malformed step would stand for all jobs."""
        for body in (
            *({"key": key} for key in ("", 1, "\ud800")),
            {"key": "k", "all": True},
            {"key": "k", "jobs": ["orders-0@6"]},
            {"key": "k", "state": "dead"},
            {"key": "k", "stat": "ready"},
            {"jobs": ["orders-0@6"], "state": "ready"},
            {"state": "ready"},
            {"key": "k", "plan": {"offsets": {"x": 1}}},
        ):
            self.assertEqual(self.refused("job-discard", group="g", **body).status, 400, body)
        for step in None, [], ["orders", 0, [[9, 3]], 0], ["orders", 0, [[0, 9]], -1], ["orders", -1, [[0, 9]], 0]:
            body = json.dumps({"group": "g", "all": True, "state": "ready", "step": step})
            self.assertEqual(self.order(body, verb="archive")["error_code"], errors.INVALID_REQUEST, step)
        self.assertEqual(self.ready(), [6, 7])
