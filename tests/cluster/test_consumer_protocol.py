"""The state machine of groups that use the consumer protocol (KIP-848): epochs, refusals, and log records."""

from typing import Any

from nebula.cluster.groups import GroupError
from nebula.cluster.groups.assigned import MembershipResult
from nebula.cluster.groups.assigned.commits import check_reader, committing_member, may_commit
from nebula.cluster.groups.consumer import CONSUMER_RECORDS, ConsumerGroupSettings, RecordKind
from nebula.cluster.wrapping import latest_counter
from nebula.wire import errors
from tests.cluster.consumer_story import ConsumerStory, places
from tests.cluster.outcomes import code

TIER = "quick"

ALL, FIRST, SECOND = places("t", 0, 1, 2, 3), places("t", 0, 1), places("t", 2, 3)


class RebalanceTests(ConsumerStory):
    """Rebalances while members join and leave."""

    def two(self) -> None:
        """Two members, `a` and `b`, who share four partitions."""
        self.join("a")
        self.later(2)
        self.join("b")
        self.later(2)
        self.beat("a", 2)
        self.beat("a", 2, owned=frozenset(FIRST))
        self.beat("b", 3)
        self.assertEqual(self.group.state, "Stable")

    def test_as_kafka_answers(self) -> None:
        """If this fails, clients that know Kafka hear other epochs, or two members read one partition."""
        self.assertEqual(self.join("a"), MembershipResult("a", 2, ALL))
        self.assertEqual(self.join("b"), MembershipResult("b", 2, ()))
        self.assertEqual(self.group.state, "Assigning")
        self.later(1)
        self.assertEqual(self.group.state, "Reconciling")
        self.assertEqual(self.beat("b", 2), MembershipResult("b", 3, None))
        self.assertEqual(self.beat("a", 2), MembershipResult("a", 2, FIRST))
        self.assertEqual(self.beat("b", 3).assigned, None, "its last owner has not given it up")
        self.assertEqual(self.beat("a", 2, owned=frozenset(FIRST)), MembershipResult("a", 3, None))
        self.assertEqual(self.beat("b", 3), MembershipResult("b", 3, SECOND))
        self.assertEqual(self.group.state, "Stable")

    def test_the_group_epoch_wraps(self):
        """If this failed, a group would stop after 2^31 joins and leaves, or accept a commit of a former owner."""
        last = 2**31 - 1
        self.group.epoch = self.group.assignment_epoch = last - 1
        self.assertEqual([self.join(name).epoch for name in "ab"], [last, last])
        self.assertEqual(self.group.state, "Assigning")
        self.later(2)
        self.assertEqual(self.beat("a", last), MembershipResult("a", last, FIRST))
        self.assertEqual(self.beat("a", last, owned=frozenset(FIRST)).epoch, 2)
        self.assertEqual(self.beat("b", last), MembershipResult("b", 2, SECOND))
        self.restart()
        self.assertEqual(self.group.state, "Stable")
        a, b = (committing_member(self.group, name, None, last, 9, in_transaction=False) for name in "ab")
        self.assertEqual((may_commit(a, FIRST[0], last), may_commit(b, SECOND[0], last)), (True, False))

    def test_the_latest_epoch_may_have_wrapped(self):
        """If this failed, a group would return to the classic protocol with an outdated generation."""
        self.assertEqual((latest_counter(0, 2**31 - 1, -2), latest_counter(2**31 - 2, 2, 2**31 - 1)), (2**31 - 1, 2))

    def test_an_unchanged_assignment_is_null(self) -> None:
        """If this fails, members lose their partitions with each heartbeat, for an empty list means none."""
        self.join("a")
        self.assertEqual(self.beat("a", 2).assigned, None)
        full = {"topics": frozenset(("t",)), "rebalance_ms": 60_000, "owned": frozenset(ALL)}
        self.assertEqual(self.beat("a", 2, **full).assigned, ALL)
        self.later(2)
        self.assertEqual(self.beat("a", 2, topics=frozenset()), MembershipResult("a", 2, ()))

    def test_a_lost_answer(self) -> None:
        """If this fails, one lost answer costs a member all its partitions."""
        self.two()
        self.beat("b", -1)
        self.later(2)
        self.assertEqual(self.beat("a", 3), MembershipResult("a", 4, ALL))
        again = {"topics": frozenset(("t",)), "rebalance_ms": 60_000, "owned": frozenset(FIRST)}
        self.assertEqual(self.beat("a", 3, **again), MembershipResult("a", 4, ALL))
        self.assertEqual(code(self.beat("a", 3)), errors.FENCED_MEMBER_EPOCH, "it does not say what it reads")
        strange = frozenset(places("t", 9))
        self.assertEqual(code(self.beat("a", 3, owned=strange)), errors.FENCED_MEMBER_EPOCH)
        for epoch in (2, 5):
            self.assertEqual(code(self.beat("a", epoch, owned=frozenset())), errors.FENCED_MEMBER_EPOCH)

    def test_silence(self) -> None:
        """If this fails, a dead member's partitions are read by nobody."""
        self.two()
        self.later(30)
        self.beat("a", 3)
        self.later(16)
        self.assertEqual(self.beat("a", 3), MembershipResult("a", 4, ALL))
        self.assertEqual(code(self.beat("b", 3)), errors.UNKNOWN_MEMBER_ID)

    def test_a_member_that_gives_nothing_up(self) -> None:
        """If this fails, a member that hangs in its own code keeps partitions from all others indefinitely."""
        self.join("a", rebalance_ms=10_000)
        self.later(2)
        self.join("b")
        self.beat("a", 2)
        self.later(9)
        self.assertEqual(code(self.beat("a", 2)), 0)
        self.later(1)
        self.assertEqual(code(self.beat("a", 2)), errors.UNKNOWN_MEMBER_ID)
        self.assertEqual(self.beat("b", 3).assigned, ALL)

    def test_topics_change(self) -> None:
        """If this fails, new partitions are read by nobody until somebody joins."""
        self.join("a", "t", "later")
        self.later(2)
        self.host.set_topic("t", 5)
        self.assertEqual(self.beat("a", 2), MembershipResult("a", 3, places("t", 0, 1, 2, 3, 4)))
        self.later(2)
        self.host.set_topic("later", 1)
        self.assertEqual(len(self.beat("a", 3).assigned or ()), 6)
        self.host.set_topic("other", 1)
        self.assertEqual(self.beat("a", 4), MembershipResult("a", 4, None))

    def test_the_assignor_that_most_want(self) -> None:
        """If this fails, members have no say in who reads what."""
        self.join("a", assignor="range")
        self.assertEqual(self.group.assignor, "range")
        refused = self.join("b", assignor="sticky")
        self.assertEqual(code(refused), errors.UNSUPPORTED_ASSIGNOR)
        self.assertIn("uniform, range", str(refused))
        self.assertNotIn("b", self.group.roster.members)

    def test_static_members(self) -> None:
        """If this fails, each restart of a static member moves partitions, or two processes have one name."""
        self.join("a", instance_id="i")
        self.assertEqual(code(self.join("b", instance_id="i")), errors.UNRELEASED_INSTANCE_ID)
        self.assertEqual(self.beat("a", -2, instance_id="i"), MembershipResult("a", -2))
        self.assertEqual(self.join("b", instance_id="i"), MembershipResult("b", 2, ALL))
        self.assertEqual(code(self.beat("a", 2, instance_id="i")), errors.FENCED_INSTANCE_ID)
        self.assertEqual((code(self.beat("b", -1, instance_id="i")), self.group.state), (0, "Empty"))

    def test_a_paused_member_that_never_returns(self) -> None:
        """If this fails, a static member that never comes back keeps its partitions indefinitely."""
        self.join("a", instance_id="i")
        self.beat("a", -2, instance_id="i")
        self.later(44)
        self.assertEqual(self.group.state, "Reconciling")
        self.later(1)
        self.assertEqual(self.group.state, "Empty")

    def test_patterns(self) -> None:
        """If this fails, members that subscribe by a regular expression read nothing, or miss new topics."""
        self.assertEqual(self.join("a", topics=None, pattern="t.*").assigned, ())
        self.later(2)
        self.group.resolved("t.*", frozenset(("t",)), self.host.time)
        self.assertEqual(self.beat("a", 2).assigned, ALL)
        self.restart()
        self.assertEqual(self.group.subscribed(), {"t"})
        self.later(2)
        self.beat("a", 3, pattern="", topics=frozenset(("t",)))
        self.assertEqual(self.group.patterns, {})
        self.assertNotIn(RecordKind.PATTERN, self.kinds())

    def kinds(self) -> set[RecordKind]:
        """The kinds of all records that the log has now."""
        return {
            decoded[1].kind for key in self.host.records() if (decoded := CONSUMER_RECORDS.decode_key(key)) is not None
        }

    def test_requests_that_are_not_valid(self) -> None:
        """If this fails, a client's mistake is taken for something else,
        and its author looks for it in the wrong place."""
        complete: dict[str, Any] = {"owned": frozenset(), "rebalance_ms": 1, "topics": frozenset(("t",))}
        for epoch, fields, text in (
            (0, {**complete, "owned": None}, "TopicPartitions"),
            (0, {**complete, "owned": frozenset(ALL)}, "TopicPartitions"),
            (0, {**complete, "topics": None}, "SubscribedTopicNames"),
            (0, {**complete, "rebalance_ms": -1}, "RebalanceTimeoutMs"),
            (0, {**complete, "instance_id": ""}, "InstanceId"),
            (0, {**complete, "rack": " "}, "RackId"),
            (-3, {}, "MemberEpoch"),
            (-2, {}, "InstanceId"),
        ):
            refused = self.beat("a", epoch, **fields)
            self.assertEqual(code(refused), errors.INVALID_REQUEST)
            self.assertIn(text, str(refused))
        self.assertEqual(code(self.beat("", 0, **complete)), errors.INVALID_REQUEST)
        self.assertEqual(code(self.beat("a", 1)), errors.UNKNOWN_MEMBER_ID)
        self.assertEqual((self.group.state, self.host.batches), ("Empty", []))

    def test_limits(self) -> None:
        """If this fails, clients can fill the coordinator's memory."""
        self.group = type(self.group)("g", ConsumerGroupSettings(max_size=1, member_bytes_max=100), self.host)
        self.assertEqual(code(self.join("a", "x" * 101)), errors.INVALID_REQUEST)
        self.join("a")
        self.assertEqual(code(self.join("b")), errors.GROUP_MAX_SIZE_REACHED)
        self.assertEqual(code(self.join("a")), 0)
        self.beat("a", -1)
        self.assertEqual((self.host.nbytes, self.group.nbytes), (0, 0))


class CommitTests(ConsumerStory):
    """The offsets that members may commit."""

    def refusal(self, member_id: str, epoch: int, version: int = 9, **overrides: Any) -> int:
        try:
            committing_member(self.group, member_id, None, epoch, version, **{"in_transaction": False, **overrides})
        except GroupError as refused:
            return refused.kafka_code
        return 0

    def test_commits(self) -> None:
        """If this fails, a commit that crosses a rebalance is lost,
        or a member that was fenced moves the offsets of another one."""
        self.assertEqual(self.refusal("", -1), 0, "a tool, while nobody reads")
        self.join("a")
        self.later(2)
        self.join("b")
        self.beat("a", 2)
        member = committing_member(self.group, "a", None, 2, 9, in_transaction=False)
        assert member is not None
        self.assertTrue(may_commit(member, SECOND[0], 2), "it is just giving this up")
        self.beat("a", 2, owned=frozenset(FIRST))
        self.beat("b", 3)
        self.assertEqual([may_commit(member, tp, 2) for tp in ALL], [True, True, False, False])
        self.assertTrue(all(may_commit(member, tp, member.epoch) for tp in (*ALL, None)), "by its present epoch, any")
        other = self.group.roster.members["b"]
        self.assertEqual([may_commit(other, SECOND[0], epoch) for epoch in (2, 3)], [False, True])

    def test_refusals(self) -> None:
        """If this fails, clients do not learn what is wrong, and try indefinitely."""
        self.join("a")
        self.assertEqual(self.refusal("a", 2, version=8), errors.UNSUPPORTED_VERSION)
        self.assertEqual(self.refusal("a", 3), errors.STALE_MEMBER_EPOCH)
        self.assertEqual(self.refusal("a", -1), errors.STALE_MEMBER_EPOCH)
        self.assertEqual(self.refusal("b", 2), errors.UNKNOWN_MEMBER_ID)
        self.assertEqual(self.refusal("", -1), errors.UNKNOWN_MEMBER_ID)
        self.assertEqual(self.refusal("", -1, in_transaction=True), 0)
        self.assertEqual(self.refusal("a", 2, version=3, in_transaction=True), 0)

    def test_readers(self) -> None:
        """If this fails, a member that was fenced begins at offsets that another one still moves."""
        self.join("a")
        check_reader(self.group, None, -1)
        check_reader(self.group, "a", 2)
        for member_id, epoch, expected in (("a", 1, errors.STALE_MEMBER_EPOCH), ("b", 2, errors.UNKNOWN_MEMBER_ID)):
            refused = self.assertRaises(GroupError, check_reader, self.group, member_id, epoch)
            self.assertEqual(refused.kafka_code, expected)


class LogTests(ConsumerStory):
    """The records that a coordinator writes and the next one loads."""

    def test_one_batch(self) -> None:
        """If this fails, a coordinator that dies between two records leaves half a member behind."""
        self.join("a")
        self.assertEqual(len(self.host.batches), 1)
        kinds = {
            decoded[1].kind
            for key, _value in self.host.batches[0]
            if (decoded := CONSUMER_RECORDS.decode_key(key)) is not None
        }
        self.assertEqual(kinds, set(RecordKind) - {RecordKind.PATTERN})

    def test_answers_wait_for_the_log(self) -> None:
        """If this fails, a coordinator dies, and the next one gives the same partitions to somebody else."""
        self.host.at_once = False
        complete: dict[str, Any] = {"owned": frozenset(), "rebalance_ms": 1, "topics": frozenset(("t",))}
        joined, again = self.ask("a", 0, **complete), self.ask("a", 0, **complete)
        self.assertEqual((joined, again, len(self.host.in_flight)), ([], [], 1))
        self.host.commit()
        self.assertEqual((joined, again), ([MembershipResult("a", 2, ALL)],) * 2)

    def test_a_failed_write(self) -> None:
        """If this failed, a brief lack of disk space would keep an active member out of the log permanently."""
        self.host.refuses = errors.COORDINATOR_NOT_AVAILABLE
        self.assertEqual(code(self.join("a")), errors.COORDINATOR_NOT_AVAILABLE)
        self.host.refuses = 0
        self.assertEqual(self.beat("a", 2), MembershipResult("a", 2, ALL))
        self.restart()
        self.assertEqual(self.beat("a", 2), MembershipResult("a", 2, ALL))

    def test_the_next_coordinator(self) -> None:
        """If this fails, partitions move, or have two readers, whenever a coordinator dies."""
        self.join("a", instance_id="i", rack="r", assignor="range", client_id="c", client_host="/h")
        self.later(2)
        self.join("b")
        self.beat("a", 2)
        before, size = self.group, self.host.nbytes
        self.host.nbytes = 0
        self.restart()
        self.assertEqual(
            (self.group.epoch, self.group.assignment_epoch, self.group.target_assignment),
            (3, 3, before.target_assignment),
        )
        self.assertEqual((self.group.topics_hash, self.host.nbytes), (before.topics_hash, size))
        for old, new in zip(before.roster, self.group.roster, strict=True):
            self.assertEqual((new.metadata, new.assigned, new.revoking), (old.metadata, old.assigned, old.revoking))
            self.assertEqual((new.epoch, new.previous_epoch, new.state), (old.epoch, old.previous_epoch, old.state))
        self.assertEqual(self.beat("b", 3).assigned, (), "the first has not given them up")
        self.beat("a", 2, owned=frozenset(FIRST))
        self.assertEqual(self.beat("b", 3).assigned, SECOND)

    def test_members_that_leave_leave_nothing(self) -> None:
        """If this fails, the log grows with every member that ever was."""
        self.join("a")
        self.beat("a", -1)
        kinds = {
            decoded[1].kind for key in self.host.records() if (decoded := CONSUMER_RECORDS.decode_key(key)) is not None
        }
        self.assertEqual(kinds, {RecordKind.GROUP, RecordKind.TARGET})

    def test_an_assignment_that_is_out_of_date(self) -> None:
        """If this fails, a member that left meanwhile is given partitions that nobody reads then."""
        self.host.beside = []
        self.assertEqual(self.join("a"), MembershipResult("a", 1, ()))
        self.join("b")
        (task, callback), *others = self.host.beside
        self.assertEqual((len(task.members), others), (1, []))
        callback(task.run())
        self.assertEqual(self.group.assignment_epoch, 1)
        self.later(0)
        task, callback = self.host.beside[1]
        callback(task.run())
        self.assertEqual((self.beat("a", 1).assigned, self.beat("b", 1).assigned), (FIRST, SECOND))

    def test_after_the_end(self) -> None:
        """If this fails, a coordinator that was deposed still tells members what to read."""
        self.join("a")
        self.group.abandon(errors.NOT_COORDINATOR)
        self.assertEqual(code(self.beat("a", 2)), errors.NOT_COORDINATOR)
