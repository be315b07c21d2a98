"""Reading from a replica in the client's rack."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.test_consumer import consumer, drain, filled
from tests.client.world import FakeLink, World
from tests.support.apis import Api

TIER = "quick"

LEADER, NEARBY = 1, 2


def nearby(world: World, refusal: int = 0, named: int = NEARBY) -> None:
    """Node 2 stands in the rack "north", and follows. It has all records, or refuses each fetch.
    The leader names it, or another one."""
    log = world.logs["stars", 0]

    def fetched(link: FakeLink, request: wire.Request) -> bool:
        if request.api_key != Api.Fetch:
            return False
        number, body = link.address.port - 9000, request.body
        row: dict[str, Any] = {"partition_index": 0, "error_code": 0, "high_watermark": log.end, "records": b""}
        if number == LEADER and body["rack_id"] == "north":
            row["preferred_read_replica"] = named
        elif number == NEARBY and refusal:
            row["error_code"] = refusal
        else:
            row["records"] = log.read(body["topics"][0]["partitions"][0]["fetch_offset"])
        answer = {"responses": [{"topic": "stars", "partitions": [row]}]}
        link.answer(
            request,
            answer,
            0.5 if number == LEADER and not row["records"] and "preferred_read_replica" not in row else 0.001,
        )
        return True

    world.on_request = fetched  # type: ignore[method-assign]


def readers(world: World) -> list[int]:
    """The nodes that were asked for records."""
    return [number for number, request in world.requests if request.api_key == Api.Fetch]


class NearbyReplicasTests(SynchronousTestCase):
    """One consumer whose client names its rack."""

    def test_the_consumer_reads_from_the_nearby_replica(self) -> None:
        """If this failed, records would cross from zone to zone, which costs money, or be read twice."""
        world = filled(rack="north")
        nearby(world)
        self.assertEqual(drain(world, consumer(world), 30), list(range(30)))
        self.assertEqual(readers(world)[:2], [LEADER, NEARBY])
        self.assertEqual(readers(world).count(LEADER), 1)

    def test_without_a_rack(self) -> None:
        """If this failed, clients would be sent to other nodes without having asked for it."""
        world = filled()
        nearby(world)
        self.assertEqual(drain(world, consumer(world), 30), list(range(30)))
        self.assertEqual(set(readers(world)), {LEADER})

    def test_a_node_that_the_client_does_not_know(self) -> None:
        """If this failed, a consumer would ask the leader again and again, and get nothing, when a node has joined."""
        world = filled(rack="north")
        nearby(world, named=99)
        self.assertEqual(drain(world, consumer(world), 30), list(range(30)))
        self.assertEqual(readers(world)[:2], [LEADER, LEADER])
        self.assertLess(len(readers(world)), 10)

    def test_the_consumer_returns_to_the_leader(self) -> None:
        """If this failed, a consumer would stop, or ask two nodes in turns indefinitely,
        when the replica nearby lags, moves or dies."""
        for refusal in (errors.OFFSET_NOT_AVAILABLE, errors.NOT_LEADER_OR_FOLLOWER, errors.OFFSET_OUT_OF_RANGE):
            world = filled(rack="north")
            nearby(world, refusal)
            self.assertEqual(drain(world, consumer(world), 30), list(range(30)))
            self.assertEqual(readers(world)[:3], [LEADER, NEARBY, LEADER])
        world = filled(rack="north")
        nearby(world)
        reader = consumer(world)
        self.assertEqual(drain(world, reader, 3, most=3), [0, 1, 2])
        world.kill(NEARBY)
        reader.seek(TopicPartition("stars", 0), 20)
        self.assertEqual(drain(world, reader, 10), list(range(20, 30)))
