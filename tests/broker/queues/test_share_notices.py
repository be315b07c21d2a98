"""Notices from the coordinator of a share partition's state to the partition's leader."""

from typing import Any

from twisted.internet.defer import Deferred, fail

from nebula.broker.coordinators.calls import notify_share_leader
from nebula.broker.coordinators.share_states import DEAD_LETTER_NOTICE_INTERVAL_S, REPLACED
from nebula.cluster.shares.records import ShareKey
from nebula.model import NebulaError
from nebula.wire import errors
from tests.broker.queues.share_group_case import ShareGroupTestCase

TIER = "quick"

ACCEPT, REJECT = 1, 3


class NoticeTests(ShareGroupTestCase):
    """A member has accepted the first two of three jobs, and holds the third."""

    def setUp(self) -> None:
        super().setUp()
        self.key = ShareKey("g", self.topic_id.hex(), 0)
        self.stop_creating_letter_topics()
        self.config("errors.deadletterqueue.topic.name", "dlq.t")
        self.beat("a", 0, ["t"])
        self.publish("one", "two", "three")
        self.fetch("a", 0)
        self.assertEqual(self.acknowledge("a", 1, (0, 1, [ACCEPT])), [0])

    def reject_and_leave(self) -> None:
        """Leave a dead letter waiting for its topic."""
        self.assertEqual(self.acknowledge("a", 2, (2, 2, [REJECT])), [0])
        self.fetch("a", -1)
        self.beat("a", -1)

    def reset(self, offset: int) -> None:
        topic = {"topic_name": "t", "partitions": [{"partition_index": 0, "start_offset": offset}]}
        answer = self.ask("AlterShareGroupOffsets", 0, {"group_id": "g", "topics": [topic]})
        self.assertEqual(answer["responses"][0]["partitions"][0]["error_code"], 0, answer)

    def delete(self) -> None:
        self.assertEqual(self.ask("DeleteGroups", 2, {"groups_names": ["g"]})["results"][0]["error_code"], 0)

    def jobs_of_a_new_member(self) -> list[str]:
        self.beat("b", 0, ["t"])
        return [job for job, _deliveries in self.got(self.fetch("b", 0))]

    def change_leader(self) -> None:
        """Drop what the partition's leader has in memory, and wait for the next notice of dead letters."""
        led = self.node.shares.known(self.key)
        assert led is not None
        led.end(errors.NOT_LEADER_OR_FOLLOWER)
        self.wait()

    def wait(self) -> None:
        for _ in range(20):
            self.node.step_on(DEAD_LETTER_NOTICE_INTERVAL_S / 10)

    def test_reset_beside_a_hung_member(self) -> None:
        """If this failed, a reset would have no effect while a former member's connection is open."""
        self.beat("a", -1)
        self.reset(1)
        self.assertEqual(self.jobs_of_a_new_member(), ["two", "three"])

    def test_reset_while_a_letter_waits(self) -> None:
        """If this failed, a reset would have no effect while a dead letter cannot be written."""
        self.reject_and_leave()
        self.reset(1)
        self.assertEqual(self.jobs_of_a_new_member(), ["two", "three"])

    def test_deletion_while_a_letter_waits(self) -> None:
        """If this failed, a deleted group would remain a health problem,
        and a new group of its name would skip jobs."""
        self.reject_and_leave()
        self.delete()
        self.wait()
        self.assertEqual(self.node.shares.blocked_dead_letters(), [])
        self.assertEqual(self.jobs_of_a_new_member(), ["one", "two", "three"])

    def test_a_missed_notice(self) -> None:
        """If this failed, a leader that missed a group's deletion would store its position for a new
        group of that name."""
        self.patch(self.node.shares.states, "on_notice", lambda *_notice: None)
        self.beat("a", -1)
        self.delete()
        shard = self.node.shares.states.shard_with(self.key)
        self.patch(shard, "wall_ms", lambda: self.node.wall_ms() + 1)
        self.beat("b", 0, ["t"])
        self.assertEqual(self.acknowledge("a", 2, (2, 2, [ACCEPT])), [errors.NOT_LEADER_OR_FOLLOWER])
        self.assertEqual(len(self.got(self.fetch("b", 0))), 3)

    def test_a_late_notice(self) -> None:
        """If this failed, a notice that arrives after the leader has read the new state would make
        it redeliver jobs."""
        self.node.shares.states._notify(REPLACED, [self.key])
        self.node.run()
        self.assertEqual(self.acknowledge("a", 2, (2, 2, [ACCEPT])), [0])

    def test_letters_after_a_leader_change(self) -> None:
        """If this failed, waiting dead letters would be neither reported nor written until a member fetches again."""
        self.reject_and_leave()
        self.change_leader()
        self.assertEqual([led.key for led in self.node.shares.blocked_dead_letters()], [self.key])
        self.node.create("dlq.t", 1, errors_deadletterqueue_group_enable="true")
        self.wait()
        self.assertEqual((self.offsets("t"), self.node.shares.blocked_dead_letters()), ([("t", 3, 0)], []))
        self.assertEqual(self.node.shares.states.shard_with(self.key).with_dead_letters, {})

    def test_another_leader(self) -> None:
        """If this failed, a leader on another node would get no notice."""
        calls: list[tuple[str, str, Any]] = []

        def call(node: str, method: str, params: Any) -> Deferred[Any]:
            calls.append((node, method, params))
            return fail(NebulaError("n2 is unreachable"))

        self.patch(self.node, "call", call)
        self.patch(self.node.cluster, "live_leader", lambda _group: ("n2", 1))
        self.node.shares.states.serve_locally("end", [[*self.key, 0, 0]])
        self.node.run()
        self.assertEqual(calls, [("n2", notify_share_leader.name, (REPLACED, [self.key]))])
