"""Publishing, with everything that can go wrong on the way: each record once, in order, within its deadline."""

import random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.client import Consume
from nebula.client.core.connections.apis import INIT_PRODUCER_ID, METADATA, PRODUCE
from nebula.errors.client import ClientError
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.world import FakeLink, World
from tests.support.tiers import in_tier

TIER = "quick"


class PublishTests(SynchronousTestCase):
    """Publishing without faults."""

    def test_partition_and_offset(self) -> None:
        """If this failed, callers would not know where their record is."""
        world = World()
        world.topic("stars", 1)
        for offset in range(3):
            self.assertEqual(
                world.result(world.core.producer.publish("stars", "k", "v")), {"partition": 0, "offset": offset}
            )

    def test_one_turn_one_batch(self) -> None:
        """If this failed, a burst of publishes would cost a request each."""
        world = World()
        world.topic("stars", 1)
        promises = [world.core.producer.publish("stars", None, str(n)) for n in range(100)]
        offsets = [world.result(promise)["offset"] for promise in promises]
        self.assertEqual(offsets, list(range(100)))
        self.assertEqual(len(world.logs["stars", 0].batches), 1)

    def test_partitions_share_a_request(self) -> None:
        """If this failed, a node with many partitions would get a request for each of them."""
        world = World(size=1)
        world.topic("stars", 8)
        world.result(world.core.producer.publish("stars", None, b"", partition=0))
        before = len(world.requests)
        many = [world.core.producer.publish("stars", None, b"", partition=n) for n in range(8)]
        for promise in many:
            world.result(promise)
        self.assertEqual([r.api_key for _n, r in world.requests[before:]], [PRODUCE])

    def test_a_partition_added_by_another_client(self) -> None:
        """If this failed, a client that knows the topic would refuse its new partitions for five minutes."""
        world = World()
        world.topic("stars", 1)
        world.result(world.core.producer.publish("stars", None, b""))
        world.topic("stars", 3)
        later = [world.core.producer.publish("stars", None, b"", partition=n) for n in (2, 1)]
        self.assertEqual([world.result(pending)["partition"] for pending in later], [2, 1])
        self.assertEqual(world.failure(world.core.producer.publish("stars", None, b"", partition=3)), "NoSuchTopic")
        world.topic("stars", 5)
        self.assertGreater(world.call(world.core.cluster.leader(TopicPartition("stars", 4), world.loop.now + 9)), 0)
        reading = world.core.consumer(["stars"], world.loop.now + 9, Consume(partitions=[4]))
        self.assertEqual(list(world.call(reading).positions), [TopicPartition("stars", 4)])

    def test_a_partition_that_is_gone(self) -> None:
        """If this failed, a record would wait for its timeout after its topic was created again with fewer partitions,
        or would fail because one node has not seen a new partition yet."""
        for new_id, outcome in ((b"2" * 16, "NoSuchTopic"), (b"1" * 16, "DeliveryTimeout")):
            world = World()
            world.topic("stars", 2)
            world.topic_ids["stars"] = b"1" * 16
            self.assertEqual(world.result(world.core.producer.publish("stars", "d", b""))["partition"], 1)
            del world.logs["stars", 1]
            world.topic_ids["stars"] = new_id
            self.assertEqual(world.failure(world.core.producer.publish("stars", "d", b"")), outcome)
            self.assertEqual(world.result(world.core.producer.publish("stars", "d", b""))["partition"], 0)

    def test_publish_many(self) -> None:
        """If this failed, results of a bulk publish would not stand in the order of the records."""
        world = World()
        world.topic("stars", 3)
        rows = [(f"key{n}", f"v{n}") for n in range(500)]
        results = world.result(world.core.producer.publish_many("stars", rows))
        stored = [log.values() for log in world.logs.values()]
        for (_key, value), where in zip(rows, results, strict=True):
            self.assertEqual(stored[where["partition"]][where["offset"]], value.encode())

    def test_publish_many_routes_as_single_records_do(self) -> None:
        """If this failed, the records of one call would be in other partitions, batches or order than those of many."""
        rng = random.Random(1)
        rows = [
            (rng.choice([None, b"a", "b", b"c"]), b"x" * rng.choice([1, 9000]), (), None, rng.choice([None, None, 0]))
            for _ in range(400)
        ]
        rows[300] = (None, b"to a new partition", (), None, 3)
        outcomes = []
        for is_one_call in (True, False):
            world = World()
            world.topic("stars", 3)
            producer = world.core.producer
            world.result(producer.publish("stars", None, b""))
            world.topic("stars", 4)
            if is_one_call:
                results = world.result(
                    producer.publish_many("stars", [row if row[4] is not None else row[:2] for row in rows])
                )
            else:
                promises = [producer.publish("stars", *row[:2], partition=row[4]) for row in rows]
                results = [world.result(promise) for promise in promises]
            outcomes.append((results, [len(world.logs["stars", number].batches) for number in range(4)]))
        self.assertEqual(*outcomes)

    def test_created_on_first_use(self) -> None:
        """If this failed, publishing to a topic that nobody has heard of would not work at once."""
        world = World()

        def create(_link: FakeLink, request: wire.Request) -> bool:
            if request.api_key == METADATA and request.body["topics"] and len(world.requests) > 8:
                world.topic("new", 2)
            return False

        world.on_request = create
        promise = world.core.producer.publish("new", "k", "v")
        self.assertEqual(world.result(promise)["offset"], 0)
        bodies = [r.body for _n, r in world.requests if r.api_key == METADATA]
        self.assertTrue(bodies[0]["allow_auto_topic_creation"])

    def test_created_slowly(self) -> None:
        """If this failed, a busy cluster would create a topic,
        and the client would say that there is none and to check the spelling."""
        world = World(topic_wait=1.0)
        ready = world.loop.now + 10.0

        def metadata(request: wire.Request) -> Any:
            if world.loop.now > ready:
                world.topic("new")
            response = world._metadata(1, request.body)
            for row in response["topics"]:
                row["error_code"] = 0 if row["partitions"] else errors.LEADER_NOT_AVAILABLE
            return response

        world.answers[METADATA] = metadata
        self.assertEqual(world.result(world.core.producer.publish("new", "k", "v"))["offset"], 0)
        ready = world.loop.now + 100.0
        self.assertEqual(world.failure(world.core.producer.publish("newer", "k", "v")), "TimedOut")

    def test_new_partitions(self) -> None:
        """If this failed, a producer that runs for weeks would never use the partitions that were added meanwhile."""
        world = World(metadata_max_age=60.0)
        world.topic("stars", 1)
        world.result(world.core.producer.publish("stars", None, "v"))
        world.topic("stars", 8)
        world.run(70.0)
        used = {world.result(world.core.producer.publish("stars", None, "v"))["partition"] for _ in range(50)}
        self.assertGreater(len(used), 3)

    def test_no_such_topic(self) -> None:
        """If this failed, a misspelt topic would be waited for until the delivery deadline."""
        world = World()
        before = world.loop.now
        self.assertEqual(world.failure(world.core.producer.publish("nowhere", "k", "v")), "NoSuchTopic")
        self.assertLess(world.loop.now - before, 10)
        for timeout in (0.5, 4.0):  # shorter than what a topic is waited for
            pending = world.loop.spawn(world.core.leader("nowhere", 0, world.loop.now + timeout))
            self.assertEqual(world.failure(pending), "NoSuchTopic", "told as a time that is over")

    def test_bad_records(self) -> None:
        """If this failed, a record that cannot be encoded would break the batch of others."""
        world = World()
        world.topic("stars", 1)
        bad: list[tuple[Any, Any, Any]] = [
            (1, "v", ()),
            ("k", 1.5, ()),
            ("k", "\ud800", ()),
            ("k", "v", [("n", 7)]),
            ("k", "v", 5),
        ]
        for key, value, headers in bad:
            promise = world.core.producer.publish("stars", key, value, headers=headers)
            self.assertEqual(world.failure(promise), "InvalidRecord")
        self.assertEqual(
            world.failure(world.core.producer.publish("stars", "k", "v", timestamp_ms=-5)), "InvalidRecord"
        )
        self.assertEqual(world.failure(world.core.producer.publish("stars", "k", "v", partition=7), 5), "NoSuchTopic")
        self.assertEqual(world.core.producer.held, 0)

    def test_byte_budget(self) -> None:
        """If this failed, publishing faster than the cluster takes would grow without a bound."""
        world = World(buffer_bytes=1000)
        world.topic("stars", 1)
        first = world.core.producer.publish("stars", None, b"x" * 900)
        self.assertEqual(world.failure(world.core.producer.publish("stars", None, b"x" * 200)), "BufferFull")
        world.result(first)
        world.result(world.core.producer.room())
        world.result(world.core.producer.publish("stars", None, b"x" * 200))
        self.assertEqual(world.core.producer.held, 0)

    def test_many_or_none(self) -> None:
        """If this failed, a program that repeats a bulk publish after `BufferFull` would store the first
        part of it twice."""
        world = World(buffer_bytes=1000)
        world.topic("stars", 1)
        world.result(world.core.producer.publish("stars", None, b""))
        first = world.core.producer.publish("stars", None, b"x" * 500)
        rows = [(None, b"y" * 100)] * 8
        self.assertEqual(world.failure(world.core.producer.publish_many("stars", rows), 0.0), "BufferFull")
        world.result(first)
        world.result(world.core.producer.room(900))
        world.result(world.core.producer.publish_many("stars", rows))
        world.result(world.core.producer.publish_many("stars", rows * 10))  # alone it may be of any size
        self.assertEqual(len(world.logs["stars", 0].values()), 2 + 8 + 80)
        self.assertEqual(world.core.producer.held, 0)

    def test_cancel_withdraws(self) -> None:
        """If this failed, a cancelled publish that was not sent would be stored all the same."""
        world = World()
        world.topic("stars", 1)
        world.result(world.core.producer.publish("stars", None, b"first"))
        promises = [world.core.producer.publish("stars", None, value) for value in (b"a", b"b", b"c")]
        promises[1].cancel()
        for promise in (promises[0], promises[2]):
            world.result(promise)
        self.assertEqual(world.failure(promises[1]), "CancelledByCaller")
        self.assertEqual(world.logs["stars", 0].values(), [b"first", b"a", b"c"])

    def test_every_codec(self) -> None:
        """If this failed, a batch of one of Kafka's codecs would not be readable."""
        for codec in ("gzip", "snappy", "lz4", "zstd"):
            world = World(compression=codec)
            world.topic("stars", 1)
            for size in (1, 100):  # built by Nebula's own code, and by compiled code where it is installed
                world.result(world.core.producer.publish_many("stars", [("k", "v", {"h": "x"})] * size))
            self.assertEqual(world.logs["stars", 0].values(), [b"v"] * 101)

    def test_acks_zero(self) -> None:
        """If this failed, acks=0 would wait for a response that never comes."""
        world = World(acks=0)
        world.topic("stars", 1)
        world.on_request = lambda _link, request: request.api_key == PRODUCE
        promise = world.core.producer.publish("stars", None, b"x")
        self.assertEqual(world.result(promise)["offset"], -1)
        self.assertNotIn(INIT_PRODUCER_ID, [r.api_key for _n, r in world.requests])

    def test_acks_zero_waits_until_a_large_load_is_read(self) -> None:
        """If this failed, `flush` would return while records are in the process, and `close` would discard them."""
        world = World(acks=0)
        world.topic("stars", 1)
        world.on_request = lambda _link, request: request.api_key == PRODUCE
        world.result(world.core.producer.publish_many("stars", [(None, bytes(600_000))] * 12))
        self.assertEqual([request.api_key for _node, request in world.requests][-24:], [PRODUCE, METADATA] * 12)


class FaultTests(SynchronousTestCase):
    """Nodes die, answers are lost, brokers refuse."""

    def lossy(self, seed: int) -> None:
        """Random trouble for a while; whatever was acknowledged is there once, and in the order of its key."""
        world = World(seed=seed, delivery_timeout=60.0, request_timeout=1.0, linger=0.002)
        world.topic("stars", 4)
        rng = world.chance

        def trouble(link: FakeLink, request: wire.Request) -> bool:
            number = link.address.port - 9000
            draw = rng.random()
            if request.api_key != PRODUCE or draw > 0.3:
                return False
            if draw < 0.1:
                link.end()  # before it was carried out
            elif draw < 0.2:
                world.body(number, request)
                link.end()  # after it
            elif draw < 0.25:
                link.answer(request, world.body(number, request), 0.2)
            else:
                log = world.logs["stars", rng.randrange(4)]
                log.leader, log.term = 1 + rng.randrange(3), log.term + 1
                return False
            return True

        world.on_request = trouble
        promises = []
        for n in range(200):
            promises.append(world.core.producer.publish("stars", f"key{n % 7}", str(n)))
            world.run(rng.random() * 0.02)
        world.on_request = lambda _link, _request: False
        for n, promise in enumerate(promises):
            where = world.result(promise)
            self.assertEqual(world.logs["stars", where["partition"]].values()[where["offset"]], str(n).encode())
        for index in range(4):
            numbers = [int(value or b"") for value in world.logs["stars", index].values()]
            self.assertEqual(len(numbers), len(set(numbers)), f"seed {seed}: a record was doubled")
            for key in range(7):
                order = [n for n in numbers if n % 7 == key]
                self.assertEqual(order, sorted(order), f"seed {seed}: records of one key changed places")
        self.assertEqual((world.core.producer.held, world.bugs), (0, []))

    @in_tier("gate")
    def test_never_doubled_never_reordered(self) -> None:
        """If this failed, a retry would store a record twice, or after a later one of its key."""
        for seed in range(12):
            self.lossy(seed)

    def test_one_lossy_network(self) -> None:
        """If this failed, a retry would double or reorder records. The gate tries more seeds."""
        self.lossy(0)

    def test_leader_dies(self) -> None:
        """If this failed, publishing would not continue at another node."""
        world = World()
        world.topic("stars", 1)
        world.result(world.core.producer.publish("stars", "k", "1"))
        world.kill(1)
        self.assertEqual(world.result(world.core.producer.publish("stars", "k", "2"), 2.0)["offset"], 1)

    def test_dead_seed(self) -> None:
        """If this failed, one dead address among the seeds would stop a client."""
        world = World()
        world.topic("stars", 1)
        world.logs["stars", 0].leader = 3
        world.kill(1)
        world.kill(2)
        self.assertEqual(world.result(world.core.producer.publish("stars", "k", "1"), 2.0)["offset"], 0)

    def test_a_node_with_empty_metadata(self) -> None:
        """If this failed, a node that has just started would make the client forget the cluster."""
        calls = 0

        def lost(link: FakeLink, request: wire.Request) -> bool:
            nonlocal calls
            if link.address.port != 9002 or request.api_key != METADATA:
                return False
            calls += 1
            link.answer(request, {"brokers": [], "controller_id": -1, "topics": []})
            return True

        for seed in range(10):
            world = World(seed=seed)
            world.topic("stars", 3)
            world.on_request = lost
            self.assertEqual(world.call(world.core.topics(world.loop.now + 5)), ["stars"])
            self.assertEqual(len(world.core.cluster.metadata.nodes), 3)
        self.assertGreater(calls, 0)

    def test_no_node_at_the_address(self) -> None:
        """If this failed, a wrong address would be reported only after the delivery deadline, or without its cause."""
        world = World()
        for number in world.nodes:
            world.kill(number)
        before = world.loop.now
        self.assertEqual(world.failure(world.core.producer.publish("stars", "k", "1")), "ConnectionRefused")
        self.assertLess(world.loop.now - before, 6)

    def test_deadline_unsent_and_unknown(self) -> None:
        """If this failed, a caller could not tell a record that is certainly not stored from one that may be."""
        world = World(delivery_timeout=3.0, request_timeout=1.0)
        world.topic("stars", 1)
        world.result(world.core.producer.publish("stars", "k", "1"))
        world.on_request = lambda _link, request: request.api_key == PRODUCE
        self.assertEqual(world.failure(world.core.producer.publish("stars", "k", "2")), "DeliveryUnknown")
        world.on_request = lambda _link, _request: False
        world.result(world.core.producer.publish("stars", "k", "3"))
        world.logs["stars", 0].leader = -1
        self.assertEqual(world.failure(world.core.producer.publish("stars", "k", "4")), "DeliveryTimeout")
        self.assertEqual(world.logs["stars", 0].values(), [b"1", b"3"])
        self.assertEqual(world.core.producer.held, 0)

    def test_a_leader_that_was_deposed(self) -> None:
        """If this failed, a record that the next leader has would be called certainly not stored,
        and sent by its caller again."""
        world = World(delivery_timeout=3.0)
        world.topic("stars", 1)
        row = {"index": 0, "error_code": errors.NOT_LEADER_OR_FOLLOWER}

        def deposed(link: Any, request: wire.Request) -> bool:
            if request.api_key != PRODUCE:
                return False
            link.answer(request, {"responses": [{"name": "stars", "partition_responses": [row]}]})
            return True

        world.on_request = deposed
        self.assertEqual(world.failure(world.core.producer.publish("stars", "k", "1")), "DeliveryTimeout")
        row["base_offset"] = 0
        self.assertEqual(world.failure(world.core.producer.publish("stars", "k", "2")), "DeliveryUnknown")

    def test_a_timeout_has_the_reason_of_the_refusal(self) -> None:
        """If this failed, a caller whose time is over would not learn why the broker refuses the
        partition's records."""
        world = World(delivery_timeout=3.0, max_in_flight=1)
        world.topic("stars", 1)
        row = {"index": 0, "error_code": errors.NOT_ENOUGH_REPLICAS, "error_message": "stars-0 is being restored"}

        def refuse(link: Any, request: wire.Request) -> bool:
            if request.api_key != PRODUCE:
                return False
            link.answer(request, {"responses": [{"name": "stars", "partition_responses": [row]}]})
            return True

        def publish(seconds: float | None) -> Any:
            return world.core.publisher.one("stars", world.core.producer.prepared("k", bytes(large)), seconds)

        world.on_request, large = refuse, world.core.settings.batch_bytes
        retried = publish(1.0)
        world.run(0.5)
        promises = [retried, publish(1.0), publish(None), publish(None)]
        self.assertEqual(
            [world.failure(promise) for promise in promises], ["DeliveryUnknown", *["DeliveryTimeout"] * 3]
        )
        for member in promises:
            self.assertIn("stars-0 is being restored", str(member.error))

    def test_a_timeout_names_the_missing_leader(self) -> None:
        """Without a quorum there is no producer ID either, and the request for one times out with the record."""
        world = World(delivery_timeout=3.0)
        world.topic("stars", 1)
        world.logs["stars", 0].leader = -1

        def refuse(link: Any, request: wire.Request) -> bool:
            if request.api_key != INIT_PRODUCER_ID:
                return False
            link.answer(request, {"error_code": errors.COORDINATOR_NOT_AVAILABLE})
            return True

        world.on_request, promises = refuse, []
        for _ in range(40):
            promises.append(world.core.publisher.one("stars", world.core.producer.prepared("k", "v"), 1.0))
            promises.append(world.core.producer.publish("stars", "k", "v"))
            world.run(0.1)
        for promise in promises:
            self.assertEqual(world.failure(promise), "DeliveryTimeout")
            self.assertIn("stars-0 has no leader", str(promise.error))

    def test_too_large_together(self) -> None:
        """If this failed, a batch above the topic's limit would fail although each record is below it."""
        world = World()
        world.topic("stars", 1)
        real = world.body

        def limited(number: int, request: wire.Request) -> dict[str, Any]:
            if request.api_key == PRODUCE and len(request.body["topic_data"][0]["partition_data"][0]["records"]) > 500:
                row = {"index": 0, "error_code": errors.MESSAGE_TOO_LARGE}
                return {"responses": [{"name": "stars", "partition_responses": [row]}]}
            return real(number, request)

        world.body = limited
        rows = [(None, bytes([n]) * 100) for n in range(20)]
        results = world.result(world.core.producer.publish_many("stars", rows))
        self.assertEqual([where["offset"] for where in results], list(range(20)))
        self.assertEqual(world.logs["stars", 0].values(), [value for _key, value in rows])
        with self.assertRaises(ClientError) as caught:
            world.result(world.core.producer.publish_many("stars", [(None, b"x"), (None, b"y" * 1000), (None, b"z")]))
        results = caught.exception.results or []
        self.assertEqual([type(result).__name__ for result in results], ["dict", "RecordTooLarge", "dict"])

    def test_state_lost(self) -> None:
        """If this failed, a broker that forgot the producer would end publishing permanently."""
        world = World()
        world.topic("stars", 1)
        for n in range(3):
            world.result(world.core.producer.publish("stars", "k", str(n)))
        world.logs["stars", 0]._next.clear()
        world.logs["stars", 0]._known.clear()
        self.assertEqual(world.result(world.core.producer.publish("stars", "k", "3"))["offset"], 3)
        self.assertEqual(world.producers, 2)

    def test_close(self) -> None:
        """If this failed, callers would wait indefinitely on a closed client."""
        world = World()
        world.topic("stars", 1)
        promise = world.core.producer.publish("stars", "k", "1")
        world.core.close()
        self.assertEqual(world.failure(promise), "ClientClosed")
        self.assertEqual(world.failure(world.core.producer.publish("stars", "k", "1")), "ClientClosed")
        world.run(5)
        self.assertEqual(world.bugs, [])
