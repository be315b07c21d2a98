"""OffsetCommit and OffsetFetch: offsets belong to a topic, not to its name."""

from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.control.calls import ControllerUnreachable
from nebula.broker.coordinators.consumed_offsets import ConsumedRounds
from nebula.broker.kafka.apis.group_offsets import APPEND_UNITS, OFFSET_UNITS
from nebula.broker.process.turns import Pace, TimedPace
from nebula.cluster.topics import PartitionPlacement, Topic
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class GroupOffsetsTests(SynchronousTestCase):
    """A coordinator that has missed deletions, because it was elected later or was down."""

    def setUp(self) -> None:
        self.node = ManualBroker()
        self.node.create("__consumer_offsets", cleanup_policy="compact")
        self.make("t", 1)

    def make(self, name: str, number: int) -> None:
        """The topic, made again."""
        self.node.cluster.state.topics.add(Topic(name, f"{number:032x}", (PartitionPlacement(99, ("n1",)),), {}))

    def call(self, name: str, body: dict[str, Any]) -> Any:
        done = self.node.ask(name, 7, {"group_id": "g", **body})
        self.node.run()
        return self.successResultOf(done)["topics"][0]["partitions"][0]

    def commit(self, offset: int) -> int:
        part = {"partition_index": 0, "committed_offset": offset, "committed_metadata": None}
        body = {"member_id": "", "generation_id_or_member_epoch": -1, "topics": [{"name": "t", "partitions": [part]}]}
        return int(self.call("OffsetCommit", body)["error_code"])

    def fetch(self) -> int:
        return int(self.call("OffsetFetch", {"topics": [{"name": "t", "partition_indexes": [0]}]})["committed_offset"])

    def test_a_topic_made_again(self) -> None:
        """If this failed, a coordinator that changed while a topic was deleted would let its groups skip the
        new one's records."""
        self.assertEqual((self.commit(5), self.fetch()), (0, 5))
        self.make("t", 2)
        self.assertEqual(self.fetch(), -1)
        self.assertEqual((self.commit(1), self.fetch()), (0, 1))

    def test_a_new_leader_does_not_list_its_groups_as_absent(self) -> None:
        """If this failed, a backup just after an election would lack the groups' positions, and exit 0."""

        def listed() -> tuple[int, list[str]]:
            response = self.successResultOf(self.node.ask("ListGroups", 4, {}))
            return response["error_code"], [row["group_id"] for row in response["groups"]]

        self.commit(5)
        self.node.groups._led.follow(0, None)  # as between an election and the first commit of its term
        self.assertEqual(listed(), (errors.COORDINATOR_LOAD_IN_PROGRESS, []))
        self.node.groups._changes.is_pending = True
        self.node.groups.tick()
        self.assertEqual(listed(), (0, ["g"]))

    def test_a_long_commit_is_not_overtaken(self) -> None:
        """If this failed, a commit of thousands of offsets would stop its node,
        or undo the one that the client has sent after it."""
        self.patch(Pace, "SLICE", 2 * OFFSET_UNITS)
        self.node.create("many", 20)
        for offset, count in ((1, 20), (2, 1)):
            parts = [{"partition_index": n, "committed_offset": offset} for n in range(count)]
            body = {
                "group_id": "g",
                "generation_id_or_member_epoch": -1,
                "topics": [{"name": "many", "partitions": parts}],
            }
            self.node.client.frame_received(
                memoryview(b"".join(wire.encode_request(Api.OffsetCommit, 7, offset, "c", body)))[4:]
            )
        turns = 0
        while len(self.node.client.answers) < 2 and turns < 100:
            self.node.clock.turn()
            self.node.run()
            turns += 1
        self.assertEqual(turns, 10)
        offsets = self.node.groups.shard("g").groups["g"].offsets
        self.assertEqual([offsets["many", n].offset for n in range(20)], [2] + [1] * 19)

    def test_long_commits_are_appended_in_turns_of_their_own(self) -> None:
        """If this failed, the members of a large group would stall their coordinator by committing together."""
        self.patch(TimedPace, "MIN_UNITS", 3 * APPEND_UNITS)
        self.node.create("many", 3)
        for count, is_immediate in ((2, True), (3, False)):
            parts = [{"partition_index": n, "committed_offset": 1} for n in range(count)]
            topics = [{"name": "many", "partitions": parts}]
            body = {"group_id": "g", "generation_id_or_member_epoch": -1, "topics": topics}
            replica = self.node.groups.shard("g").replica
            end = replica.end.offset + count
            request = b"".join(wire.encode_request(Api.OffsetCommit, 7, count, "c", body))
            self.node.client.frame_received(memoryview(request)[4:])
            self.assertEqual(replica.end.offset == end, is_immediate)
            self.node.clock.turn()
            self.node.run()
            self.assertEqual(replica.end.offset, end)

    def test_the_id_is_stored(self) -> None:
        """If this failed, the next coordinator would take an old topic's offset for the new one's."""
        self.commit(5)
        self.node = ManualBroker(self.node.disk)
        for _ in range(2):
            self.node.step_on()
        self.make("t", 2)
        self.assertEqual(self.fetch(), -1)
        self.make("t", 1)
        self.assertEqual(self.fetch(), 5)

    def test_not_coordinator_is_reported_for_each_partition(self) -> None:
        """If this failed, consumers of aiokafka would read all records again when their coordinator dies:
        they do not look further."""
        topics = [{"name": "t", "partition_indexes": [0]}]
        done = ManualBroker().ask("OffsetFetch", 3, {"group_id": "g", "topics": topics})
        answer = self.successResultOf(done)
        (row,) = answer["topics"][0]["partitions"]
        self.assertEqual(answer["error_code"], errors.COORDINATOR_NOT_AVAILABLE)
        self.assertEqual((row["committed_offset"], row["error_code"]), (-1, errors.NOT_COORDINATOR))

    def without_controller(self) -> None:
        self.patch(self.node.cluster.controller, "read_point", lambda: fail(ControllerUnreachable("no quorum")))

    def test_a_coordinator_with_an_old_cluster_state_does_not_report_an_offset_as_missing(self) -> None:
        """After a restart it may know only an earlier topic of this name. The group would read the topic again."""
        self.make("t", 2)
        self.commit(5)
        self.without_controller()
        self.assertEqual(self.fetch(), 5)
        self.make("t", 1)
        response = self.call("OffsetFetch", {"topics": [{"name": "t", "partition_indexes": [0]}]})
        self.assertEqual(response["error_code"], errors.COORDINATOR_LOAD_IN_PROGRESS)

    def test_a_coordinator_that_has_not_caught_up_stores_no_offset(self) -> None:
        """The coordinator could store the ID of a deleted topic,
        and the acknowledged offset would then be discarded."""
        self.node.cluster.caught_up = False
        self.assertEqual(self.commit(5), errors.COORDINATOR_LOAD_IN_PROGRESS)

    def test_retention_does_not_rely_on_a_coordinator_with_an_unconfirmed_cluster_state(self) -> None:
        """The coordinator could overlook a group, whose unread records would be deleted."""
        node = self.node
        rounds = ConsumedRounds(node.groups, node.shares.states, node.cluster, node, node.clock)

        def covered():
            answer = Deferred.fromCoroutine(rounds.here([(1000, ["t"])]))
            for _ in range(3):
                node.step_on()
            return self.successResultOf(answer)["covered"]

        self.assertEqual(covered(), [0])
        self.without_controller()
        self.assertEqual(covered(), [])

    def test_one_offset_of_an_unknown_topic_id_needs_confirmation(self) -> None:
        """If this failed, a lagging coordinator would omit an offset, as long as the group has others."""
        self.make("u", 3)
        part = {"partition_index": 0, "committed_offset": 5, "committed_metadata": None}
        topics = [{"name": name, "partitions": [part]} for name in "tu"]
        self.call("OffsetCommit", {"member_id": "", "generation_id_or_member_epoch": -1, "topics": topics})
        self.without_controller()
        self.make("u", 2)
        pending = self.node.ask("OffsetFetch", 7, {"group_id": "g", "topics": None})
        self.node.run()
        self.assertEqual(self.successResultOf(pending)["error_code"], errors.COORDINATOR_LOAD_IN_PROGRESS)
