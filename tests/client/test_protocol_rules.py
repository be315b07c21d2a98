"""The rules of Kafka's protocol for a client: when to wait, which node to ask, and when to retry."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.connections.apis import CREATE_TOPICS, FETCH, INIT_PRODUCER_ID, OFFSET_FETCH, PRODUCE
from nebula.errors.client import NotAuthorised
from nebula.records.record import read_records
from nebula.wire import errors
from tests.client.coordinator import Coordinator
from tests.client.test_consumer import consumer, drain, filled
from tests.client.world import FakeLink, World

TIER = "quick"


class ThrottleTests(SynchronousTestCase):
    """A node answers at once, names a time, and reads nothing from the connection until that is over (KIP-219)."""

    def world(self, seconds: float, api_key: int, **settings: Any) -> World:
        world = World(size=1, **settings)
        world.topic("stars", 1)
        self.sent: list[float] = []

        def throttle(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key != api_key:
                return False
            self.sent.append(world.loop.now)
            if any(free > world.loop.now for free in self.free):
                self.fail(f"a request came {max(self.free) - world.loop.now:.1f} s too early")
            self.free.append(world.loop.now + seconds)
            link.answer(request, {**world.body(1, request), "throttle_time_ms": int(seconds * 1000)})
            return True

        self.free: list[float] = []
        world.on_request = throttle
        return world

    def test_publish(self) -> None:
        """If this failed, the client would treat the node as silent, and send the records again on a new connection:
        they are stored twice."""
        world = self.world(15.0, PRODUCE, acks=1, delivery_timeout=60.0)
        for number in range(3):
            world.result(world.core.producer.publish("stars", None, b"%d" % number))
        self.assertEqual(world.logs["stars", 0].values(), [b"0", b"1", b"2"])
        self.assertEqual([round(time_s - self.sent[0]) for time_s in self.sent], [0, 15, 30])
        self.assertEqual(world.bugs, [])

    def test_requests_in_flight(self) -> None:
        """If this failed, requests that were sent before the client knew would be given up, and sent again."""
        world = World(size=1)
        world.topic("stars", 1)
        held: list[tuple[FakeLink, wire.Request]] = []
        world.on_request = lambda link, request: request.api_key == PRODUCE and not held.append((link, request))
        promises = []
        for number in range(2):
            promises.append(world.core.producer.publish("stars", None, b"%d" % number))
            world.run(0.1)
        link, request = held[0]
        link.answer(request, {**world.body(1, request), "throttle_time_ms": 20_000})
        world.run(20.5)
        link, request = held[1]
        link.answer(request, world.body(1, request))
        self.assertEqual([world.result(promise)["offset"] for promise in promises], [0, 1])
        self.assertEqual(len(held), 2)

    def test_fetch(self) -> None:
        """If this failed, a reader over its quota would keep asking, and an outage would be reported."""
        world = self.world(12.0, FETCH)
        world.result(world.core.producer.publish("stars", None, b"0"))
        reader = consumer(world)
        self.assertEqual(drain(world, reader, 1), [0])
        world.result(world.core.producer.publish("stars", None, b"1"))
        self.assertEqual(drain(world, reader, 1), [1])
        self.assertEqual((world.log, reader.outage.error), ([], None))

    def test_a_call_with_less_time(self) -> None:
        """If this failed, a call would hang for as long as its user is over the quota, whatever its own timeout."""
        world = self.world(30.0, CREATE_TOPICS)
        row = {"name": "moons", "error_code": errors.TOPIC_ALREADY_EXISTS, "error_message": None}
        world.answers[CREATE_TOPICS] = lambda _request: {"topics": [row]}
        create = world.core.admin.create
        self.assertEqual(world.failure(world.loop.spawn(create("moons", world.loop.now + 5.0))), "TopicExists")
        self.assertEqual(world.failure(world.loop.spawn(create("moons", world.loop.now + 5.0)), 6.0), "TimedOut")


class WhomToAskTests(SynchronousTestCase):
    """Kafka with ZooKeeper: only the controller creates topics."""

    def test_controller(self) -> None:
        """If this failed, no topic could be created unless the client happened to be connected to the controller."""
        world, requests = World(), []
        world.topic("stars", 1)
        controller = 1

        def create(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key != CREATE_TOPICS:
                return False
            number = link.address.port - 9000
            requests.append(number)
            code = errors.NONE if number == controller else errors.NOT_CONTROLLER
            link.answer(request, {"topics": [{"name": "stars", "error_code": code, "error_message": None}]})
            return True

        world.on_request = create
        world.call(world.core.topics(world.loop.now + 5))
        world.call(world.core.admin.create("stars", world.loop.now + 5))
        self.assertEqual(requests, [1], "the answer to Metadata says who it is")
        controller = 3  # nobody knows it yet
        world.call(world.core.admin.create("stars", world.loop.now + 5))
        self.assertEqual((requests[1], requests[-1]), (1, 3))


class AgainTests(SynchronousTestCase):
    """Errors that pass, and those that do not."""

    def answer(self, world: World, api_key: int, code: int, times: int, change: Any) -> list[int]:
        """Answer a call so many times with an error; `change(body, code)` puts it into what would be the response."""
        left = [times]

        def refuse(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key != api_key or not left[0]:
                return False
            left[0] -= 1
            body = world.body(link.address.port - 9000, request)
            change(body, code)
            link.answer(request, body)
            return True

        world.on_request = refuse
        return left

    def test_a_server_error_passes(self) -> None:
        """If this failed, after one failure without a reason a partition would never be read again."""
        world = filled()

        def change(body: Any, code: int) -> None:
            body["responses"][0]["partitions"][0].update(error_code=code, records=b"")

        self.answer(world, FETCH, errors.UNKNOWN_SERVER_ERROR, 3, change)
        self.assertEqual(drain(world, consumer(world), 30), list(range(30)))

    def test_a_permission_that_is_granted_later(self) -> None:
        """If this failed, a reader that may not read yet would have to be made again when it may."""
        world = filled()

        def change(body: Any, code: int) -> None:
            body["responses"][0]["partitions"][0].update(error_code=code, records=b"")

        self.answer(world, FETCH, errors.TOPIC_AUTHORIZATION_FAILED, 1, change)
        reader = consumer(world)
        with self.assertRaises(NotAuthorised):
            drain(world, reader, 30)
        self.assertEqual(drain(world, reader, 30), list(range(30)))

    def test_offsets_that_a_transaction_changes(self) -> None:
        """If this failed, in a group with exactly-once members,
        a loop would end at a rebalance with "Kafka's error 88"."""
        world = filled()
        coordinator, requests = Coordinator(world), []

        def pending(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key != OFFSET_FETCH or len(requests) > 3:
                return coordinator.request(link, request)
            requests.append(request.body["require_stable"])
            row = {
                "partition_index": 0,
                "committed_offset": -1,
                "error_code": errors.UNSTABLE_OFFSET_COMMIT,
                "metadata": "",
            }
            link.answer(request, {"topics": [{"name": "stars", "partitions": [row]}], "error_code": 0})
            return True

        world.on_request = pending
        self.assertEqual(drain(world, consumer(world, group="g"), 30), list(range(30)))
        self.assertEqual(requests, [True] * 4)

    def test_no_producer_id(self) -> None:
        """If this failed, a user who may not write would wait for 30 s, and then be told that a node is down."""
        world = World(size=1)
        world.topic("stars", 1)
        refused = {"error_code": errors.CLUSTER_AUTHORIZATION_FAILED, "producer_id": -1, "producer_epoch": -1}
        world.answers[INIT_PRODUCER_ID] = lambda _request: refused
        self.assertEqual(world.failure(world.core.producer.publish("stars", None, b"x"), 2.0), "NotAuthorised")
        del world.answers[INIT_PRODUCER_ID]  # somebody gave the right
        self.assertEqual(world.result(world.core.producer.publish("stars", None, b"x"))["offset"], 0)
        self.assertEqual((world.core.producer.held, world.bugs), (0, []))


class BadRecordTests(SynchronousTestCase):
    """A broker refuses a batch because of one of its records (KIP-467)."""

    def publish(self, names_records: bool, code: int) -> tuple[World, list[str]]:
        world = World(size=1)
        world.topic("stars", 1)

        def judge(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key != PRODUCE:
                return False
            records = read_records(request.body["topic_data"][0]["partition_data"][0]["records"])
            bad = [number for number, record in enumerate(records) if (record.value or b"").startswith(b"bad")]
            if not bad:
                return False
            rows = [{"batch_index": number, "batch_index_error_message": "too young"} for number in bad]
            row = {
                "index": 0,
                "error_code": code,
                "base_offset": -1,
                "record_errors": rows if names_records else [],
                "error_message": "no",
            }
            link.answer(request, {"responses": [{"name": "stars", "partition_responses": [row]}]})
            return True

        world.on_request = judge
        values = ["a", "b", "bad 1", "c", "d", "e", "bad 2", "f"]
        promises = [world.core.producer.publish("stars", None, value) for value in values]
        world.run(5.0)
        self.assertEqual((world.core.producer.held, world.bugs), (0, []))
        self.assertEqual(world.logs["stars", 0].values(), [b"a", b"b", b"c", b"d", b"e", b"f"])
        return world, ["" if promise.error is None else str(promise.error) for promise in promises]

    def test_only_the_invalid_records_fail(self) -> None:
        """If this failed, one caller's wrong time would make the records of all others fail,
        with an error that is not about them."""
        for names_records in (True, False):
            for code, kind in (
                (errors.INVALID_TIMESTAMP, "InvalidTimestamp"),
                (errors.INVALID_RECORD, "RecordRefused"),
            ):
                _world, told = self.publish(names_records, code)
                self.assertEqual([bool(each) for each in told], [False, False, True, False, False, False, True, False])
                self.assertIn(kind, told[2])
                self.assertIn("too young" if names_records else "no", told[2])
