"""The state machine of Kafka Streams groups (KIP-1071): topologies, tasks, and log records."""

import random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups.assigned import MembershipResult
from nebula.cluster.groups.streams import StreamsGroup, StreamsGroupSettings, StreamsHeartbeat
from nebula.cluster.groups.streams.group import STREAMS_RECORDS, StreamsRecordKind
from nebula.cluster.groups.streams.member import StreamsEndpoint, StreamsTask, TaskRole
from nebula.cluster.groups.streams.topology import (
    Copartitioned,
    InternalTopic,
    StreamsStatus,
    StreamsTopology,
    Subtopology,
    check_topics,
)
from nebula.wire import errors
from tests.cluster.consumer_story import Coordinator
from tests.cluster.outcomes import asked, code
from tests.support.tiers import in_tier

TIER = "quick"

LOG = InternalTopic("log", 0, 0, (("cleanup.policy", "compact"),))
BETWEEN = InternalTopic("between", 0, 0, ())


def part(number: str, *sources: str, **overrides: Any) -> Subtopology:
    complete = {"changelogs": (), "sinks": (), "repartitions": (), "copartitioned": (), **overrides}
    return Subtopology(number, sources, **complete)


COUNTS = StreamsTopology(0, (part("0", "t", changelogs=(LOG,)),))
"""One subtopology with state."""


def tasks(role: TaskRole, *numbers: int, of: str = "0") -> tuple[StreamsTask, ...]:
    return tuple(StreamsTask(role, of, number) for number in numbers)


def active(*numbers: int) -> tuple[StreamsTask, ...]:
    return tasks(TaskRole.ACTIVE, *numbers)


class StreamsStory(SynchronousTestCase):
    """A streams group, and the responses to its members. Its source topic has four partitions."""

    settings = StreamsGroupSettings(initial_delay_s=0.0, interval_s=0.0)

    def setUp(self) -> None:
        self.host = Coordinator()
        self.host.set_topic("log", 4)
        self.group = StreamsGroup("g", self.settings, self.host)

    def beat(self, member_id: str, epoch: int, **options: Any) -> MembershipResult[StreamsTask]:
        answers: list[MembershipResult[StreamsTask]] = []
        asked(self.group.heartbeat, StreamsHeartbeat(member_id, epoch, **options), self.host.time, answers.append)
        (answer,) = answers
        return answer

    def join(
        self, member_id: str, topology: StreamsTopology = COUNTS, **overrides: Any
    ) -> MembershipResult[StreamsTask]:
        complete = {
            "topology": topology,
            "owned": frozenset(),
            "rebalance_ms": 60_000,
            "process_id": member_id,
            "tags": (),
        }
        return self.beat(member_id, 0, **{**complete, **overrides})

    def statuses(self, member_id: str) -> list[StreamsStatus]:
        return [row.status for row in self.group.statuses(self.group.members[member_id])]

    def restart(self) -> None:
        """Crash the coordinator, and start the next one from the committed records."""
        self.group = StreamsGroup("g", self.settings, self.host)
        for key, value in self.host.records().items():
            decoded = STREAMS_RECORDS.decode_key(key)
            assert decoded is not None
            self.group.take_record(decoded[1], STREAMS_RECORDS.decode_value(decoded[1].kind, value), self.host.time)


class TaskTests(StreamsStory):
    """The assignment of tasks."""

    def test_the_endpoint_epoch_wraps_to_1(self):
        """If this failed, no heartbeat could be answered after the 2^31st change of a group's endpoints."""
        for change in (lambda: self.join("a", endpoint=StreamsEndpoint("host", 80)), lambda: self.beat("a", -1)):
            self.group.endpoint_epoch = 2**31 - 1
            change()
            self.assertEqual(self.group.endpoint_epoch, 1)

    def test_tasks_move_one_by_one(self) -> None:
        """If this fails, two instances run one task, or one stops all its tasks when another joins."""
        self.assertEqual(self.join("a"), MembershipResult("a", 2, active(0, 1, 2, 3)))
        self.assertEqual(self.join("b"), MembershipResult("b", 3, ()))
        self.assertEqual(self.beat("a", 2), MembershipResult("a", 2, active(0, 1)))
        self.assertEqual((self.group.state, self.beat("b", 3).assigned), ("Reconciling", None))
        self.assertEqual(self.beat("a", 2, owned=frozenset(active(0, 1))).epoch, 3)
        self.assertEqual(self.beat("b", 3), MembershipResult("b", 3, active(2, 3)))
        self.assertEqual(self.group.state, "Stable")
        self.assertEqual(code(self.beat("b", -1)), 0)
        self.assertEqual(self.beat("a", 3), MembershipResult("a", 4, active(0, 1, 2, 3)))

    def test_the_next_coordinator_continues(self) -> None:
        """If this fails, the death of a node costs all instances their tasks, or tasks are given out twice."""
        self.join("a", endpoint=StreamsEndpoint("host", 1234), tags=(("zone", "x"),))
        self.join("b")
        self.beat("a", 2)
        before = self.group
        self.restart()
        for name in (
            "epoch",
            "assignment_epoch",
            "target_assignment",
            "topology",
            "topics_hash",
            "validated",
            "standbys",
        ):
            self.assertEqual(getattr(self.group, name), getattr(before, name), name)
        for member in before.roster:
            restored = self.group.members[member.member_id]
            self.assertEqual(
                (restored.metadata, restored.assigned, restored.revoking),
                (member.metadata, member.assigned, member.revoking),
            )
        self.assertEqual(self.beat("b", 3).assigned, (), "a has not given anything up yet")
        self.assertEqual(self.beat("a", 2, owned=frozenset(active(0, 1))).epoch, 3)
        self.assertEqual(self.beat("b", 3).assigned, active(2, 3))
        self.assertEqual(self.group.epoch, 3, "nothing has changed for the group")

    def test_deletion_leaves_nothing(self) -> None:
        """If this fails, a deleted group comes back with its old topology."""
        self.join("a")
        self.beat("a", -1)
        self.assertEqual((self.group.state, self.group.is_deletable), ("Empty", True))
        self.assertLessEqual(set(self.host.records()), set(self.group.keys))
        kinds = {decoded[1].kind for key in self.group.keys if (decoded := STREAMS_RECORDS.decode_key(key)) is not None}
        self.assertEqual(kinds, {StreamsRecordKind.GROUP, StreamsRecordKind.TARGET, StreamsRecordKind.TOPOLOGY})

    def test_commits(self) -> None:
        """If this fails, an instance that lost a task overwrites the offsets of its successor."""
        self.join("a")
        self.assertEqual(self.group.partition_of("t", 2), active(2)[0])
        self.assertEqual(self.group.partition_of("other", 2), None)
        self.assertEqual(self.group.reads(self.group.members["a"]), {"t": [0, 1, 2, 3]})

    def test_the_first_waits_for_others(self) -> None:
        """If this fails, instances that start together move each other's tasks, and restore their state twice."""
        self.group = StreamsGroup("g", StreamsGroupSettings(initial_delay_s=3.0), self.host)
        self.assertEqual(self.join("a"), MembershipResult("a", 1, ()))
        self.assertEqual(self.statuses("a"), [StreamsStatus.ASSIGNMENT_DELAYED])
        self.join("b")
        self.host.time += 3
        self.group.tick(self.host.time)
        self.assertEqual([self.beat(name, 1).assigned for name in "ab"], [active(0, 2), active(1, 3)])

    def test_lost_tasks(self) -> None:
        """If this fails, a response that did not arrive leaves tasks that nobody runs."""
        self.join("a")
        self.assertEqual(str(self.beat("x", 2)), "Member x is not a member of group g.")
        self.assertEqual(self.beat("a", 2).assigned, None)
        self.assertEqual(self.beat("a", 2, owned=frozenset(), rebalance_ms=60_000).assigned, active(0, 1, 2, 3))
        self.assertEqual(code(self.beat("a", 2, owned=frozenset(active(4)))), errors.INVALID_REQUEST)
        self.assertEqual(
            code(self.beat("a", 2, owned=frozenset(tasks(TaskRole.ACTIVE, 0, of="x")))), errors.INVALID_REQUEST
        )

    def test_shutdown(self) -> None:
        """If this fails, an application that asks all instances to end continues with the others."""
        self.join("a")
        self.join("b")
        self.beat("a", -1, shutdown=True)
        self.assertEqual(self.statuses("b"), [StreamsStatus.SHUTDOWN_APPLICATION])
        self.beat("b", -1)
        self.join("b")
        self.assertEqual(self.statuses("b"), [])

    def test_endpoints(self) -> None:
        """If this fails, queries about the state go to an instance that does not have it any more."""
        self.join("a", endpoint=StreamsEndpoint("host", 1))
        before = self.group.endpoint_epoch
        self.join("b", endpoint=StreamsEndpoint("host", 2))
        self.beat("a", 2)
        self.assertGreater(self.group.endpoint_epoch, before)
        self.assertEqual(self.group.partitions_of(self.group.members["a"], TaskRole.ACTIVE), {"t": [0, 1]})


class StandbyTests(StreamsStory):
    """Copies of the state."""

    settings = StreamsGroupSettings(initial_delay_s=0.0, interval_s=0.0, standbys=1)

    def settle(self) -> None:
        """Heartbeats until nobody has anything to do."""
        for _round in range(9):
            for member in list(self.group.roster):
                self.beat(member.member_id, member.epoch, owned=frozenset(member.assigned))

    def test_copies_are_elsewhere(self) -> None:
        """If this fails, a process that dies takes the copy of its state along,
        or two of its threads open one folder."""
        self.join("a", process_id="p")
        self.join("b", process_id="p")
        self.join("c", process_id="q")
        self.settle()
        self.assertEqual(self.group.state, "Stable")
        held: dict[str, list[tuple[str, int]]] = {"p": [], "q": []}
        for member in self.group.roster:
            held[member.process_id] += [task[1:] for task in member.assigned]
        self.assertEqual([sorted(rows) for rows in held.values()], [[("0", number) for number in range(4)]] * 2)

    def test_the_copy_takes_over(self) -> None:
        """If this fails, a task restores its whole state where it never ran, though another instance has a copy."""
        for name in "abc":
            self.join(name)
        self.settle()
        copies = {task[1:]: member.member_id for member in self.group.roster for task in member.assigned if task.role}
        lost = [task for task in self.group.members["a"].assigned if not task.role]
        self.beat("a", -1)
        self.settle()
        for task in lost:
            self.assertIn(task, self.group.members[copies[task[1:]]].assigned)


class TopologyTests(StreamsStory):
    """An application's topology, and the topics that it needs."""

    def check(self, *parts: Subtopology, **topics: int) -> Any:
        return check_topics(StreamsTopology(0, parts), topics.get)

    def test_missing_topics(self) -> None:
        """If this fails, tasks run before their topics are there, or never, because nobody creates them."""
        del self.host.topics["log"]
        self.assertEqual(self.join("a").assigned, ())
        self.assertEqual((self.group.state, self.statuses("a")), ("NotReady", [StreamsStatus.MISSING_INTERNAL_TOPICS]))
        self.assertEqual(
            ([topic.name for topic in self.group.topics.missing], self.group.topics.partitions["log"]), (["log"], 4)
        )
        self.host.set_topic("log", 4)
        self.assertEqual(self.beat("a", 2).assigned, active(0, 1, 2, 3))

    def test_numbers_of_partitions(self) -> None:
        """If this fails, a table is written with other partitions than it is read with, so joins find nothing."""
        writer = part("0", "t", "u", sinks=("between",))
        reader = part("1", repartitions=(BETWEEN,), changelogs=(LOG,))
        result = self.check(writer, reader, t=3, u=5)
        self.assertEqual((result.partitions, result.tasks), ({"between": 5, "log": 5}, {"0": 5, "1": 5}))
        joined = part("1", "v", repartitions=(BETWEEN,), copartitioned=(Copartitioned((0,), (0,)),))
        self.assertEqual(self.check(writer, joined, t=3, u=5, v=7).partitions, {"between": 7})
        fixed = part(
            "1", "v", repartitions=(BETWEEN._replace(partitions=2),), copartitioned=(Copartitioned((0,), (0,)),)
        )
        unequal = part("0", "t", "u", copartitioned=(Copartitioned((0, 1), ()),))
        for wrong in (
            self.check(writer, fixed, t=3, u=5, v=7),
            self.check(unequal, t=3, u=5),
            self.check(*COUNTS.subtopologies, t=3, log=4),
        ):
            self.assertEqual(wrong.problem.status, StreamsStatus.INCORRECTLY_PARTITIONED_TOPICS)
            self.assertEqual(wrong.tasks, {})
        nowhere = self.check(part("0", "a", "b", "c", "d"))
        self.assertEqual(nowhere.problem.detail, "Source topics a, b, c and 1 additional topics are missing.")

    def test_refused(self) -> None:
        """If this fails, a topology that cannot run makes a group that nobody can use, or stops its coordinator."""
        loop = part("0", repartitions=(BETWEEN,), sinks=("between",))
        outside = part("0", "t", copartitioned=(Copartitioned((1,), ()),))
        fixed = part("0", "t", changelogs=(LOG._replace(partitions=3),))
        for wrong in (loop, outside, fixed, part("0"), part("0", "t", repartitions=(BETWEEN,))):
            self.assertEqual(code(self.join("a", StreamsTopology(0, (wrong,)))), errors.STREAMS_INVALID_TOPOLOGY, wrong)
        many = tuple(part(str(number), "t", sinks=(f"between-{number}",)) for number in range(501))
        self.assertIn("the maximum is 500", str(self.join("a", StreamsTopology(0, many))))
        twice = StreamsTopology(0, COUNTS.subtopologies * 2)
        self.assertEqual(code(self.join("a", twice)), errors.STREAMS_INVALID_TOPOLOGY)
        self.assertTrue(self.group.is_unsaved)

    def test_another_topology(self) -> None:
        """If this fails, instances with different code share a group, and read each other's state."""
        self.join("a", COUNTS._replace(epoch=1))
        self.assertEqual(code(self.join("b", StreamsTopology(1, (part("0", "t"),)))), errors.INVALID_REQUEST)
        self.assertEqual(code(self.join("b")), 0)
        self.assertIn(StreamsStatus.STALE_TOPOLOGY, self.statuses("b"))
        for name in "ab":
            self.beat(name, -1)
        self.join("c", StreamsTopology(0, (part("0", "t"),)))
        self.assertEqual((self.group.topology, self.statuses("c")), (StreamsTopology(0, (part("0", "t"),)), []))
        self.restart()
        self.assertEqual(self.group.topology, StreamsTopology(0, (part("0", "t"),)))


class RandomStreamsTests(StreamsStory):
    """Members come, go and are late, and coordinators die, as chance has it."""

    settings = StreamsGroupSettings(initial_delay_s=0.0, interval_s=1.0, standbys=1)

    def run_one(self, rng: random.Random) -> None:
        """One thing happens to one of six threads in three processes."""
        name = rng.choice("abcdef")
        member, chance = self.group.members.get(name), rng.random()
        if chance < 0.04:
            self.restart()
        elif member is None:
            self.join(name, process_id=str("abcdef".index(name) // 2))
            self.owned[name] = frozenset()
        elif chance < 0.08:
            self.beat(name, -1)
        else:
            owned = self.owned[name] if rng.random() < 0.7 else None
            response = self.beat(name, member.epoch, owned=owned)
            if response.assigned is not None:
                self.owned[name] = frozenset(response.assigned)
        self.host.time += rng.random()
        self.group.tick(self.host.time)

    @in_tier("gate")
    def test_each_task_runs_once(self) -> None:
        """If this fails, after some order of events two threads run one task, two of a process open one folder,
        or a task runs nowhere."""
        for seed in range(20):
            self.setUp()
            self.owned: dict[str, frozenset[StreamsTask]] = {}
            rng = random.Random(seed)
            for _step in range(150):
                self.run_one(rng)
                members = list(self.group.roster)
                held = [(member, task) for member in members for task in member.held()]
                running = [task for _member, task in held if task.role == TaskRole.ACTIVE]
                self.assertEqual(len(running), len(set(running)), f"seed {seed}")
            for _round in range(12):
                for name in list(self.group.members):
                    response = self.beat(name, self.group.members[name].epoch, owned=self.owned[name])
                    self.owned[name] = (
                        frozenset(response.assigned) if response.assigned is not None else self.owned[name]
                    )
                self.host.time += 1
                self.group.tick(self.host.time)
            held = [(member.process_id, task[1:]) for member in self.group.roster for task in member.assigned]
            running = [task for member in self.group.roster for task in member.assigned if task.role == TaskRole.ACTIVE]
            if self.group.live:
                self.assertEqual(
                    (self.group.state, sorted(running)), ("Stable", sorted(active(0, 1, 2, 3))), f"seed {seed}"
                )
                self.assertEqual(len(held), len(set(held)), f"seed {seed}")
