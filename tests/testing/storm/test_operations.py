"""The administrative operations of a storm, and the anomalies that each excuses in its history."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from nebula.errors.client import GroupNotEmpty, TimedOut
from nebula.testing.storm import operations
from nebula.testing.storm.awaited import finished
from nebula.testing.storm.world import StormContext
from nebula.wire import errors
from tests.testing.storm.scripted_world import WorldCase, rules

TIER = "quick"


class OperationTests(WorldCase):
    def setUp(self):
        super().setUp()
        self.topic = self.add_topic()
        self.rng = SimpleNamespace(choice=lambda among: among[0], random=lambda: 0.4, randrange=lambda _count: 0)
        self.rng.randint = lambda low, high: (low + high) // 2

    def operate(self, operation):
        finished(operation(self.world, self.rng))

    def test_delete_spares_kept_topics_and_frees_a_name_only_on_success(self):
        """If this failed, the oldest records would never be checked, or two histories would share a topic."""
        self.topic.kept, self.world.topics.again = True, False
        for _ in range(2):
            self.operate(operations.create)
        self.client.delete_topic.side_effect, self.world.topics.again = [TimedOut, None], True
        for _ in range(3):
            self.operate(operations.delete)
        self.assertEqual([call.args[0] for call in self.client.delete_topic.mock_calls], ["t1", "t2"])
        self.assertEqual([topic.recorded.ended for topic in self.world.topics.all()], [False, True, True])
        names = {self.world.topics.name(self.rng)[0] for _ in range(3)}
        self.assertEqual(names & {"t1", "t2"}, {"t2"})

    def test_a_moved_topic_can_be_created_again(self):
        """If this failed, a small cluster would be blamed for refusing a topic with more replicas than it has nodes."""
        self.world.max_replicas, self.client.nodes.return_value = 3, [SimpleNamespace(id=each) for each in (1, 2, 3)]
        self.rng.choice, self.rng.random = lambda among: among[-1], lambda: 0.1
        self.rng.sample, self.rng.randint = lambda among, count: among[:count], max
        self.operate(operations.move)
        self.operate(operations.delete)
        self.assertEqual(self.client.create_topic.call_args.args[2], 3)

    def test_a_trim_excuses_only_the_requested_offsets(self):
        """If this failed, a deletion of too many records, or one that is undone, would pass."""
        successor = self.add_topic()
        self.client.offsets.return_value = {0: (2, 10)}
        for result, start in ((TimedOut, 0), (7, 7)):
            self.client.delete_records.side_effect = [result]
            self.operate(operations.trim)
            parts = [topic.recorded.part(0) for topic in (self.topic, successor)]
            self.assertEqual([(part.trimmed, part.start) for part in parts], [(6, start), (6, 0)])
        self.assertEqual(self.client.delete_records.call_args.args, ("t", 0, 6))

    def test_a_kept_topic_gets_no_retention(self):
        """If this failed, retention would excuse losses in the topic that must keep all records."""
        self.patch(operations, "CHANGES", [{"retention.ms": "1"}, {"segment.ms": "1"}])
        self.client.alter_topic_configs.side_effect, successor = TimedOut, self.add_topic()
        for is_kept in (True, False):
            self.topic.kept = is_kept
            self.operate(operations.configure)
            self.assertEqual({topic.recorded.retained for topic in (self.topic, successor)}, {not is_kept})

    def test_a_refused_reset_excuses_no_lower_offset(self):
        """If this failed, a lost commit would pass, or a reset would be a violation."""
        for error, expected in ((None, []), (TimedOut, []), (GroupNotEmpty, ["went back"])):
            self.topic.read, self.client.reset_group.side_effect = True, error
            self.topic.group.committed("m", 0, 5)
            self.operate(operations.reset)
            self.topic.group.fetched("m", 0, 0)
            self.assertEqual((rules(self.world.history.judge()), self.topic.resting), (expected, False))

    def test_an_election_fails_with_any_unexpected_error(self):
        """If this failed, a refused election would count as done."""
        harmless, refused = errors.ELECTION_NOT_NEEDED, errors.NOT_CONTROLLER
        for whole, last, failures in ((errors.NONE, harmless, 0), (errors.NONE, refused, 1), (refused, harmless, 2)):
            rows = [{"partition_result": [{"error_code": errors.NONE}, {"error_code": last}]}]
            self.patch(
                StormContext, "call", AsyncMock(return_value={"error_code": whole, "replica_election_results": rows})
            )
            self.operate(operations.elect)
            self.assertEqual(len(self.world.timeline.failed), failures)
