"""Changes to topics whose responses are lost: the client retries, and treats "already done" as success."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.connections.apis import (
    CREATE_PARTITIONS,
    CREATE_TOPICS,
    DELETE_GROUPS,
    DELETE_TOPICS,
    DESCRIBE_GROUPS,
    FIND_COORDINATOR,
    LIST_GROUPS,
)
from nebula.client.core.consuming.offsets import ends
from nebula.errors.client import InvalidGroup, NoSuchTopic, TopicExists, UnsupportedByBroker
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.client.world import FakeLink, World

TIER = "quick"

ROWS = {CREATE_TOPICS: "topics", DELETE_TOPICS: "responses", CREATE_PARTITIONS: "results"}


class DoubtTests(SynchronousTestCase):
    """A controller that moves while it decides."""

    def world(self, api_key: int, *codes: int) -> World:
        """Nodes that answer one call with these error codes, one after the other."""
        world, left = World(), list(codes)
        world.topic("t")

        def answer(_request: wire.Request) -> dict[str, Any]:
            row = {"name": "t", "error_code": left.pop(0), "error_message": None}
            return {ROWS[api_key]: [row]}

        world.answers[api_key] = answer
        return world

    def test_deleted_after_all(self) -> None:
        """If this failed, deleting a topic while the controller's node is restarted would fail with "no such topic"."""
        world = self.world(DELETE_TOPICS, errors.REQUEST_TIMED_OUT, errors.UNKNOWN_TOPIC_OR_PARTITION)
        world.call(world.core.admin.delete("t", world.loop.now + 30))

    def test_deleted_by_a_node_that_fell_silent(self) -> None:
        """If this failed, deleting a topic would fail with "no such topic" if the first node deletes it and
        does not answer."""
        world = self.world(DELETE_TOPICS, errors.UNKNOWN_TOPIC_OR_PARTITION)
        lost: list[int] = []

        def ends(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key != DELETE_TOPICS or lost:
                return False
            lost.append(link.address.port)
            link.end()
            return True

        world.on_request = ends
        world.call(world.core.admin.delete("t", world.loop.now + 30))
        self.assertEqual(len(lost), 1)

    def test_created_after_all(self) -> None:
        """If this failed, creating one then would fail with "it exists"."""
        world = self.world(CREATE_TOPICS, errors.REQUEST_TIMED_OUT, errors.TOPIC_ALREADY_EXISTS)
        world.call(world.core.admin.create("t", world.loop.now + 30))

    def test_grown_after_all(self) -> None:
        """If this failed, adding partitions then would fail with "it has so many"."""
        world = self.world(CREATE_PARTITIONS, errors.REQUEST_TIMED_OUT, errors.INVALID_PARTITIONS)
        world.call(world.core.admin.add_partitions("t", 2, world.loop.now + 30))

    def test_without_doubt(self) -> None:
        """If this failed, deleting or creating what is not there, or is, would seem to work."""
        for api_key, codes, expected in (
            (DELETE_TOPICS, [errors.COORDINATOR_NOT_AVAILABLE, errors.UNKNOWN_TOPIC_OR_PARTITION], NoSuchTopic),
            (CREATE_TOPICS, [errors.TOPIC_ALREADY_EXISTS], TopicExists),
        ):
            world = self.world(api_key, *codes)
            admin, deadline = world.core.admin, world.loop.now + 30
            call = admin.delete("t", deadline) if api_key == DELETE_TOPICS else admin.create("t", deadline)
            self.assertRaises(expected, world.call, call)

    def test_a_coordinator_that_is_refused(self) -> None:
        """If this failed, a user who has not finished an upgrade would not hear the broker's own words of it."""
        world = World()
        row = {
            "error_code": errors.UNSUPPORTED_VERSION,
            "error_message": "Finish the upgrade",
            "node_id": -1,
            "host": "",
            "port": -1,
        }
        world.answers[FIND_COORDINATOR] = lambda _request: {"coordinators": [row], **row}
        with self.assertRaisesRegex(UnsupportedByBroker, "group 'g': Finish the upgrade"):
            world.call(world.core.groups.describe("g", world.core.deadline(None)))

    def test_a_group_whose_coordinator_is_loading(self) -> None:
        """If this failed, a share group would be reported as missing while a node is down and its coordinator moves."""
        world, codes = World(), [errors.COORDINATOR_LOAD_IN_PROGRESS] * 3
        coordinator = {"error_code": 0, "error_message": "", "node_id": 1, "host": "node", "port": 9001}
        world.answers[FIND_COORDINATOR] = lambda _request: {"coordinators": [coordinator], **coordinator}
        dead = {
            "error_code": 0,
            "group_id": "g",
            "group_state": "Dead",
            "protocol_type": "",
            "protocol_data": "",
            "members": [],
        }
        world.answers[DESCRIBE_GROUPS] = lambda _request: {"groups": [dead]}
        row = {"group_id": "g", "protocol_type": "", "group_state": "Empty", "group_type": "later"}
        world.answers[LIST_GROUPS] = lambda _request: (
            {"error_code": codes.pop(), "groups": []} if codes else {"error_code": 0, "groups": [row]}
        )
        self.assertEqual(world.call(world.core.groups.describe("g", world.core.deadline(None))).state, "Empty")

    def test_a_group_deleted_after_all(self) -> None:
        """If this failed, deleting a group while its coordinator's node is restarted would fail with
        "no such group"."""
        for lost in (1, 0):
            world, coordinator = (
                World(),
                {"error_code": 0, "error_message": "", "node_id": 1, "host": "node", "port": 9001},
            )
            world.answers[FIND_COORDINATOR] = lambda _request: {"coordinators": [coordinator], **coordinator}
            row = {"group_id": "g", "error_code": errors.GROUP_ID_NOT_FOUND}
            world.answers[DELETE_GROUPS] = lambda _request: {"results": [row]}
            left = [None] * lost

            def ends(link: FakeLink, request: wire.Request, left: list[None] = left) -> bool:
                if request.api_key != DELETE_GROUPS or not left:
                    return False
                left.pop()
                link.end()
                return True

            world.on_request = ends
            call = world.core.groups.delete("g", world.loop.now + 30)
            if lost:
                world.call(call)
            else:
                self.assertRaises(InvalidGroup, world.call, call)


class EndsTests(SynchronousTestCase):
    """The end offsets of a group's partitions."""

    def test_topics_that_are_gone(self) -> None:
        """If this failed, the lag of a group that has read a topic which was deleted since could not be
        had: only a timeout."""
        world = World()
        world.topic("t")
        world.topic("young")
        here, gone, young = (TopicPartition(name, 0) for name in ("t", "gone", "young"))
        started_at, cluster = world.loop.now, world.core.cluster
        self.assertEqual(world.call(ends(cluster, [here, gone], started_at + 30)), {here: 0})
        self.assertLess(world.loop.now, started_at + 1)
        world.loop.at(world.loop.now + 0.0025, world.logs.pop, ("young", 0))  # behind the answer that names it
        self.assertEqual(world.call(ends(cluster, [here, young], started_at + 30)), {here: 0})
        self.assertLess(world.loop.now, started_at + 10)
        self.assertEqual(world.call(ends(cluster, [], started_at + 30)), {})


class DescribeTests(SynchronousTestCase):
    def test_a_leader_that_hangs(self) -> None:
        """If this failed, one node that hangs would hide the offsets of the partitions that other nodes lead."""
        world = World()
        world.topic("t", 3)
        world.silent.add(world.nodes[2])
        description = world.call(world.core.admin.describe("t", world.loop.now + 30))
        self.assertEqual(
            [(partition.low, partition.high) for partition in description.partitions], [(0, 0), (-1, -1), (0, 0)]
        )
