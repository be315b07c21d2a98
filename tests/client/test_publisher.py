"""Publishing without waiting, faster than the cluster takes; and callers whose time is over."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.errors.client import InvalidRecord
from tests.client.world import World

TIER = "quick"


class PublisherTests(SynchronousTestCase):
    """A budget of 1000 bytes."""

    def setUp(self) -> None:
        self.world = World(buffer_bytes=1000, max_in_flight=1)
        self.world.topic("stars", 1)
        self.producer, self.publisher = self.world.core.producer, self.world.core.publisher

    def publish(self, value: bytes, seconds: float | None = None) -> Any:
        return self.publisher.one("stars", self.producer.prepared(None, value), seconds)

    def test_order_and_room(self) -> None:
        """If this failed, `publish_later` would fail with BufferFull for large records,
        or store small ones before them."""
        values = [b"a" * 700, b"b" * 600, b"c", b"d" * 990, b"e"]
        promises = [self.publish(value) for value in values]
        self.assertEqual((bool(self.publisher), self.publisher.left), (True, 5))
        room = self.publisher.room()
        self.assertFalse(room.done)
        self.world.result(room)
        self.assertFalse(self.publisher)
        self.world.call(self.publisher.flush(self.world.loop.now + 9))
        self.assertEqual([promise.value()["offset"] for promise in promises], list(range(5)))
        self.assertEqual(self.world.logs["stars", 0].values(), values)

    def test_flush_waits_for_those_without_room(self) -> None:
        """If this failed, `flush` would return before a record was even sent."""
        last = [self.publish(b"a" * 700) for _ in range(3)][-1]
        self.world.call(self.publisher.flush(self.world.loop.now + 9))
        self.assertEqual(last.value()["offset"], 2)

    def test_a_client_that_is_closed(self) -> None:
        """If this failed, a user who waits for a record that was never taken would wait indefinitely."""
        promises = [self.publish(value) for value in (b"a" * 700, b"b" * 600, b"c" * 600)]
        self.world.core.close()
        self.assertEqual([self.world.failure(promise) for promise in promises], ["ClientClosed"] * 3)

    def test_an_invalid_argument_fails_only_its_caller(self) -> None:
        """If this failed, one publish with a wrong argument would stop all later ones,
        or keep its bytes indefinitely."""
        self.publish(b"a" * 700)
        waits = self.publish(b"b" * 700)
        slip = self.publisher.one(5, self.producer.prepared(None, b"x"))  # type: ignore[arg-type]  # that is the slip
        good = self.publish(b"c")
        self.assertEqual(self.world.failure(slip), "InvalidRecord")
        self.assertEqual([self.world.result(pending)["offset"] for pending in (waits, good)], [1, 2])
        self.assertRaises(InvalidRecord, self.producer.prepared, None, b"x", "1")
        self.assertEqual(self.producer.held, 0)

    def test_time_is_over(self) -> None:
        """If this failed, a record that was never sent would be called one that may be stored,
        and be sent after all."""
        self.world.result(self.publish(b"first"))
        self.world.silent.add(self.world.nodes[1])
        sent = self.publish(b"a" * 600, 0.5)
        self.world.run(0.1)
        waits, crowded = self.publish(b"b" * 100, 0.5), self.publish(b"c" * 600, 0.5)
        kinds = [self.world.failure(pending, 1.0) for pending in (sent, waits, crowded)]
        self.assertEqual(kinds, ["DeliveryUnknown", "DeliveryTimeout", "BufferFull"])
        self.world.silent.clear()
        self.world.run(60.0)
        self.assertEqual(self.world.logs["stars", 0].values()[1:], [b"a" * 600])
        self.assertEqual((self.producer.held, self.world.bugs), (0, []))

    def test_many_whose_time_is_over(self) -> None:
        """If this failed, a caller would not learn which of many records are stored, may be, and are not."""
        rows = self.producer.prepared_rows([(None, b"x" * 100)] * 3)
        self.world.result(self.publisher.many("stars", rows))
        self.world.silent.add(self.world.nodes[1])
        first = self.publish(b"sent before")
        self.world.run(0.1)
        many = self.publisher.many("stars", [*rows, InvalidRecord("no")], 0.5)
        self.assertEqual(self.world.failure(many, 1.0), "InvalidRecord")
        assert many.error is not None
        self.assertEqual(
            [type(result).__name__ for result in many.error.results], ["DeliveryTimeout"] * 3 + ["InvalidRecord"]
        )
        self.assertFalse(first.done)
