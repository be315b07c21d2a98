"""The assignment of partitions to the members of a share group."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.records import Committed
from nebula.cluster.groups.share import ShareGroup, ShareGroupSettings, ShareHeartbeat
from nebula.cluster.groups.share_assignment import ShareAssignment
from nebula.cluster.shares.records import UNKNOWN
from nebula.wire import errors
from tests.cluster.consumer_story import Coordinator

TIER = "quick"


def places(topic: str, count: int) -> list[TopicIdPartition]:
    return [TopicIdPartition(topic.encode(), number) for number in range(count)]


class SimpleTests(SynchronousTestCase):
    """The assignor `simple`."""

    def test_every_member_has_a_partition(self) -> None:
        """If this fails, nobody reads some partition of a share group, or a member stands idle."""
        rng = random.Random(4)
        for _ in range(200):
            topics = {name: places(name, rng.randrange(1, 9)) for name in "tuv"}
            members = {
                str(number): frozenset(rng.sample("tuv", rng.randrange(1, 4))) for number in range(rng.randrange(1, 12))
            }
            goals = ShareAssignment(1, topics, members).run()
            subscribed = frozenset().union(*members.values())
            self.assertEqual({*frozenset().union(*goals.values())}, {tp for name in subscribed for tp in topics[name]})
            for member, goal in goals.items():
                self.assertTrue(goal)
                self.assertLessEqual({tp.topic_id.decode() for tp in goal}, members[member])

    def test_shared_evenly(self) -> None:
        """If this fails, one partition has many readers, and another one only one."""
        for members, partitions, readers, each in (
            (200, 150, {13}, {9, 10}),
            (10, 512, {4}, {204, 205}),
            (10, 5000, {1}, {500}),
        ):
            goals = self.assigned(members, partitions)
            self.assertEqual({sum(tp in goal for goal in goals) for tp in places("t", partitions)}, readers)
            self.assertEqual({len(goal) for goal in goals}, each)

    def test_all_read_all_in_a_small_group(self) -> None:
        """If this failed, workers would stand idle while one batch in another one's partition has all the jobs."""
        for members, partitions in ((3, 3), (6, 3), (2, 6), (4, 129), (16, 128)):
            self.assertEqual(set(self.assigned(members, partitions)), {frozenset(places("t", partitions))})

    def assigned(self, members: int, partitions: int) -> list[frozenset[TopicIdPartition]]:
        task = ShareAssignment(1, {"t": places("t", partitions)}, {str(n): frozenset("t") for n in range(members)})
        return list(task.run().values())


class InitializationTests(SynchronousTestCase):
    def setUp(self):
        self.host, self.requests, self.answers = Coordinator(), [], []
        self.host.topics = {"t": 2, "u": 1}
        self.host.initialize_states = lambda _group, rows, then: self.requests.append((rows, then))
        self.group = ShareGroup("g", ShareGroupSettings(), self.host)

    def join(self, topics="t", **options):
        self.group.heartbeat(
            ShareHeartbeat("m", 0, topics=frozenset(topics), **options), self.host.time, self.answers.append
        )

    def store(self, *codes):
        """Complete the pending initialization with these error codes, and return its partitions and start offsets."""
        rows, callback = self.requests.pop()
        callback(codes)
        return [(row.tp.partition, row.start) for row in rows]

    def test_only_stored_partitions_are_assigned(self):
        """If this failed, a member would get a partition without a state, or a new partition would skip records."""
        self.join()
        self.assertEqual((self.answers, self.group.is_inactive), ([], False))
        self.assertEqual(self.store(errors.NONE, errors.NOT_COORDINATOR), [(0, UNKNOWN), (1, UNKNOWN)])
        self.assertEqual([tp.partition for tp in self.answers[0].assigned], [0])
        self.host.set_topic("t", 3)
        self.join()
        self.assertEqual(self.store(errors.NONE, errors.NONE), [(1, 0), (2, 0)])
        self.assertEqual(len(self.group.partitions), 3)

    def test_waiting_members_join_in_time_slices(self):
        """If this failed, 200 workers that start a new queue together would stall its coordinator."""
        visits = []
        self.host.visit = lambda items, call: visits.append(map(call, items))
        for member in "abc":
            self.group.heartbeat(ShareHeartbeat(member, 0, topics=frozenset("t")), self.host.time, self.answers.append)
        self.store(errors.NONE, errors.NONE)
        self.assertEqual((self.answers, self.group.is_inactive), ([], False))
        for count, _none in enumerate(visits[0], 1):
            self.assertEqual(len(self.answers), count)
        self.assertEqual(
            [(each.member_id, len(each.assigned)) for each in self.answers], [("a", 2), ("b", 2), ("c", 2)]
        )

    def test_a_group_is_kept_until_its_last_topic_has_ended(self):
        """If this failed, a queue without workers would lose its position."""
        self.join("tu", from_start=True)
        self.assertEqual({start for _, start in self.store(*[errors.NONE] * 3)}, {0})
        self.group.heartbeat(ShareHeartbeat("m", -1), self.host.time, self.answers.append)
        self.assertLessEqual({*self.host.records()}, {*self.group.keys})
        for name, count in (("t", 3), ("u", 1)):
            self.assertEqual((self.group.is_deletable, len(self.group.partitions)), (False, count))
            self.group.end_topics([self.host.topic(name).topic_id])
        self.assertTrue(self.group.is_deletable)

    def test_committed_offsets_outlast_a_failed_initialization(self):
        """If this failed, a converted group would lose its offset, or use that of a deleted topic."""
        row = Committed(7, -1, "", 0, self.host.topic("u").topic_id)
        self.group.offsets.keep({("u", 0): row, ("t", 0): row})
        self.group.initialize_at_offsets()
        self.store(errors.NOT_COORDINATOR)
        self.join("u")
        self.assertEqual(self.store(errors.NONE), [(0, 7)])

    def test_the_next_coordinator_initializes_nothing_again(self):
        """If this failed, a new coordinator would reset the positions of a queue."""
        self.join()
        self.store(errors.NONE, errors.NONE)
        group = self.group = ShareGroup("g", ShareGroupSettings(), self.host)
        for key, value in self.host.records().items():
            _group, name = group.records.decode_key(key)
            group.take_record(name, group.records.decode_value(name.kind, value), self.host.time)
        self.assertEqual(group.reads(group.members["m"]), {"t": [0, 1]})
        self.join()
        self.assertEqual(self.requests, [])
