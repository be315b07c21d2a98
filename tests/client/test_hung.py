"""Nodes that keep their connections open but do not respond. Producers, consumers and groups must fail over soon."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.client import Consume
from nebula.client.core.connections.apis import CREATE_TOPICS, PRODUCE
from nebula.client.core.connections.cluster import PULSE
from nebula.records.record import build_batch
from tests.client.test_group import member, settled, take, world_of
from tests.client.world import FakeLink, World

TIER = "quick"

SOON = 3.0
"""Seconds of silence that a node that hangs may cost:
two times `stall_timeout`, and what it takes to find the new leader."""


class PublishTests(SynchronousTestCase):
    """A leader that hangs."""

    def world(self, **settings: Any) -> World:
        world = World(**settings)
        world.topic("stars", 3)
        for index in range(3):
            world.result(world.core.producer.publish("stars", None, b"before", partition=index))
        return world

    def test_the_client_fails_over(self) -> None:
        """If this failed, a node that hangs would silence its partitions for one or more whole request timeouts."""
        for seed in range(10):
            world = self.world(seed=seed)
            world.freeze(1)
            late = world.core.producer.publish("stars", None, b"after", partition=0)
            self.assertEqual(world.result(late, SOON), {"partition": 0, "offset": 1})
            self.assertEqual(world.logs["stars", 0].values(), [b"before", b"after"])

    def test_costs_once(self) -> None:
        """If this failed, every record, partition or question would find out for itself that a node hangs."""
        world = self.world()
        world.freeze(1)
        world.result(world.core.producer.publish("stars", None, b"first", partition=0), SOON)
        for index in (0, 1, 2, 0):
            world.result(world.core.producer.publish("stars", None, b"next", partition=index), 0.1)
        world.call(world.core.controller(world.loop.now + 1), 0.1)

    def test_others_are_not_held_up(self) -> None:
        """If this failed, a node that hangs would silence partitions that it does not lead."""
        world = self.world()
        world.freeze(1)
        stuck = world.core.producer.publish("stars", None, b"", partition=0)
        for _ in range(20):
            world.result(world.core.producer.publish("stars", None, b"", partition=1), 0.1)
        self.assertFalse(stuck.done)

    def test_a_late_election(self) -> None:
        """If this failed, a client that noticed before the cluster did would wait for the old leader,
        or ask too rarely."""
        world = self.world()
        world.freeze(1, election_s=5.0)
        late = world.core.producer.publish("stars", None, b"after", partition=0)
        self.assertEqual(world.result(late, 5.0 + SOON), {"partition": 0, "offset": 1})

    def test_a_slow_node_is_left_alone(self) -> None:
        """If this failed, a node with a slow disk would lose its connections, and get every batch again and again."""
        world = self.world()

        def slow(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key == PRODUCE:
                link.answer(request, world.body(link.address.port - 9000, request), 7.0)
            return request.api_key == PRODUCE

        world.on_request = slow
        before = len(world.requests)
        late = world.core.producer.publish("stars", None, b"slow", partition=0)
        self.assertEqual(world.result(late, 8.0), {"partition": 0, "offset": 1})
        self.assertEqual([r.api_key for _n, r in world.requests[before:]].count(PRODUCE), 1)
        pulses = [
            connection for (_address, lane), connection in world.core.cluster._connections.items() if lane == PULSE
        ]
        self.assertTrue(pulses and all(connection.closed is not None for connection in pulses))


class ReadingTests(SynchronousTestCase):
    """Consumers, groups, and calls that any node can answer."""

    def test_consumer(self) -> None:
        """If this failed, a consumer would wait for a node that hangs for a request timeout or more."""
        for seed in range(10):
            world = World(seed=seed)
            world.topic("stars", 3)
            reader = world.call(world.core.consumer(["stars"], world.core.deadline(None), Consume()))
            world.run(2.0)
            world.freeze(1)
            for index in range(3):
                world.core.producer.publish("stars", None, b"%d" % index, partition=index)
            offsets: list[int] = []
            while len(offsets) < 3:
                offsets += [record.partition for record in world.call(reader.records(10, 30.0), 2 * SOON)]
            self.assertEqual(sorted(offsets), [0, 1, 2])

    def test_a_long_fetch(self) -> None:
        """If this failed, an idle consumer would take each wait of a long fetch for a stall, and probe its node,
        or it would not notice a node that hangs.
        """
        world = World(fetch_max_wait=2.0)
        world.topic("stars", 1)
        reader = world.call(world.core.consumer(["stars"], world.core.deadline(None), Consume()))
        world.run(1.0)
        links = len(world.links)
        world.run(10.0)
        self.assertEqual(len(world.links), links)
        world.freeze(1)
        world.loop.at(world.loop.now + 2.0, world.logs["stars", 0].append, build_batch([(None, b"", (), 0)]))
        self.assertEqual(len(world.call(reader.records(10, 30.0), 2.0 + 2 * SOON)), 1)

    def test_group(self) -> None:
        """If this failed, a member whose coordinator hangs would be thrown out before it looks for the new one."""
        world, coordinator = world_of()
        reader = member(world)
        take(world, reader, 40)
        settled(world, reader)
        joined = reader.rebalances
        world.freeze(1)
        world.loop.at(world.loop.now + 1.0, coordinator.move, 2)
        world.run(2 * SOON)
        for log in world.logs.values():
            log.append(build_batch([(None, b"", (), 0)]))
        take(world, reader, 4)
        world.call(reader.commit(world.core.deadline(None)), 1.0)
        self.assertEqual(reader.rebalances, joined)

    def test_first_contact(self) -> None:
        """If this failed, a new client or a command would be held up, or fail, because one of its seeds hangs."""
        for seed in range(10):
            world = World(seed=seed)
            world.topic("stars", 1)
            world.freeze(1)
            self.assertEqual(world.call(world.core.topics(world.core.deadline(None)), 1.1), ["stars"])

    def test_the_client_itself_stood_still(self) -> None:
        """If this failed, a program on a busy machine would give up its cluster before any node had
        the time to answer."""
        world = World()
        world.topic("stars", 1)
        pending = world.loop.spawn(world.core.topics(world.core.deadline(None)))
        world.loop.run(world.loop.now)
        world.loop.run(world.loop.now + 10.0)
        self.assertEqual(world.result(pending), ["stars"])

    def test_a_change(self) -> None:
        """If this failed, creating a topic would take a request timeout when the node that was asked hangs."""
        world = World()
        world.call(world.core.nodes(world.core.deadline(None)))
        requests: list[int] = []

        def create(request: wire.Request) -> dict[str, object]:
            requests.append(1)
            world.topic("stars", 1)
            return {"topics": [{"name": "stars", "error_code": 0}]}

        world.answers[CREATE_TOPICS] = create
        for number in (1, 2):
            world.freeze(number)
        world.call(world.core.admin.create("stars", world.core.deadline(None)), 2 * SOON)
        self.assertEqual(requests, [1])
