"""Outages of the whole cluster: a consumer without a limit keeps waiting, and one with a limit gets an error."""

from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.client import Consume
from nebula.client.core.connections import apis
from nebula.client.core.consuming.consumer import Consumer
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.coordinator import Coordinator
from tests.client.scripted_queue import QueueCase
from tests.client.test_consumer import consumer, drain, filled
from tests.client.test_group import member, take, world_of
from tests.client.world import World
from tests.support.tiers import in_tier

TIER = "quick"

OUTAGE_S = 600.0


def stop(world: World) -> None:
    """All nodes end at once."""
    world.down |= set(world.nodes.values())
    for link in list(world.links):
        link.end()


class OutageTests(SynchronousTestCase):
    """No node responds for some time."""

    @in_tier("gate")
    def test_reading_continues(self) -> None:
        """If this failed, a program that reads without an end would die in an outage, or fill its log."""
        world = filled()
        reader = consumer(world)
        drain(world, reader, 30)
        waiting = world.loop.spawn(reader.records(10, None))
        stop(world)
        world.run(OUTAGE_S)
        self.assertFalse(waiting.done)
        self.assertEqual(len(world.log), 1)
        self.assertIn("cannot read stars; retrying until it is available. NEB-3002 ConnectionRefused", world.log[0])
        world.down.clear()
        world.result(world.core.producer.publish("stars", None, "after"))
        self.assertEqual([record.value for record in world.result(waiting)], [b"after"])
        self.assertRegex(world.log[1], r"^resumed reading stars after 60\d s$")

    @in_tier("gate")
    def test_a_group_continues(self) -> None:
        """If this failed, a worker in a group would die in an outage, or not read again what it had not committed."""
        world, _server = world_of(partitions=1, heartbeat_interval=3.0)
        reader = member(world)
        take(world, reader, 10)
        world.run(10.0)
        waiting = world.loop.spawn(reader.records(10, None))
        stop(world)
        world.run(OUTAGE_S)
        self.assertFalse(waiting.done)
        world.down.clear()
        world.result(world.core.producer.publish("stars", None, "after"))
        records = world.result(waiting)
        while records[-1].value != b"after":
            records += world.call(reader.records(10, None))
        world.run(10.0)
        self.assertEqual(len(world.log), 2, world.log)
        self.assertIn("group g", world.log[0])

    def test_an_election_is_not_logged(self) -> None:
        """If this failed, each change of a leader would write to the program's log."""
        world = filled()
        reader = consumer(world)
        drain(world, reader, 30)
        world.kill(1)
        world.run(60.0)
        self.assertEqual((world.log, reader.outage.error), ([], None))

    def test_a_consumer_with_a_limit_gives_up(self) -> None:
        """If this fails, a program that reads up to the end, or set a limit, would hang in an outage."""
        cases: list[tuple[dict[str, Any], float]] = [({"end": "latest"}, 30.0), ({"give_up": 7.0}, 7.0)]
        for extra, limit in cases:
            world = filled()
            reader = consumer(world, **extra)
            drain(world, reader, 30 if "give_up" in extra else 0)
            stop(world)
            waiting = world.loop.spawn(reader.records(10, None))
            world.run(limit - 1)
            self.assertFalse(waiting.done)
            self.assertEqual(world.failure(waiting, 5.0), "ConnectionRefused")

    def test_deleted_topic(self) -> None:
        """If this failed, a user who reads a topic that was deleted would wait indefinitely silently."""
        world = filled()
        reader = consumer(world)
        drain(world, reader, 30)
        waiting = world.loop.spawn(reader.records(10, None))
        world.logs.clear()
        self.assertEqual(world.failure(waiting), "NoSuchTopic")

    def test_wrong_address_in_a_group(self) -> None:
        """If this failed, a worker with a wrong address would wait indefinitely."""
        world = World()
        Coordinator(world)
        stop(world)
        self.assertEqual(world.failure(world.loop.spawn(member(world).records(1, None))), "ConnectionRefused")

    def test_revoked_partitions(self) -> None:
        """If this failed, a partition that another member reads now would count as lost indefinitely."""
        world = filled()
        world.topic("moons", 1)
        reader: Consumer = world.call(world.core.consumer(["stars", "moons"], world.core.deadline(None), Consume()))
        del world.logs["moons", 0]
        world.run(10.0)
        self.assertEqual(len(world.log), 1)
        reader.assign({TopicPartition("stars", 0): 0})
        self.assertIsNone(reader.outage.error)
        self.assertEqual(len(world.log), 2)


class LeaderChangeTests(QueueCase):
    """An idle partition loses its leader every 4 s, which ends the fetch that waits there."""

    def hold(self, link: Any, request: Any) -> bool:
        """Respond to a fetch when its wait or the leadership ends."""
        if request.api_key not in (apis.FETCH, apis.SHARE_FETCH):
            return bool(self.leaders.request(link, request))
        wait_s, left_s = request.body["max_wait_ms"] / 1000, 4 - self.world.loop.now % 4
        code = errors.NOT_LEADER_OR_FOLLOWER if left_s <= wait_s else 0
        row = {"partition_index": 0, "error_code": code, "records": b"", "acquired_records": [], "high_watermark": 5}
        topic = {"topic": "stars", "topic_id": self.leaders.topic_id("stars"), "partitions": [row]}
        link.answer(request, {"responses": [topic], **self.leaders.fields}, min(wait_s, left_s) + 0.001)
        return True

    def test_each_change_is_an_outage_of_its_own(self) -> None:
        """If this failed, a program with a long `fetch_max_wait` would give up on a healthy cluster."""
        for start in (
            lambda: self.result(self.client.consume("stars", offset="latest", give_up=10)).poll(timeout=60),
            lambda: self.result(self.client.consume("stars", group="g", protocol="share", give_up=10)).poll(timeout=60),
            lambda: self.client.run(len, "stars", group="g", protocol="share", give_up=10),
        ):
            self.begin(fetch_max_wait=9)
            self.world.on_request = self.hold
            reading = ensureDeferred(start())
            self.world.run(20)
            self.assertNoResult(reading)
            self.assertEqual(self.warnings("cannot read"), 0)
            reading.addErrback(lambda _closed: None)
