"""The state machine of a consumer group: every transition and refusal, with time as a number."""

from types import SimpleNamespace

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.shard import coordinating_partition
from nebula.cluster.groups import Cause, Committed, GroupError, JoinResult, SyncResult, restore_group
from nebula.cluster.groups import records as formats
from nebula.cluster.groups.classic.member import JoinRequest, short_name
from nebula.model import DecodeError
from nebula.wire import errors
from tests.cluster.group_story import Story
from tests.cluster.outcomes import code, codes, refusal
from tests.support.strategies import CHARACTERS
from tests.support.tiers import in_tier

TIER = "quick"


class LifeCycleTests(Story):
    """A group's life cycle, from the first join to the last leave."""

    def test_one_member(self) -> None:
        """If this fails, a single consumer never gets its partitions."""
        (joined,) = self.join()
        self.assertEqual((code(joined), joined.generation, joined.protocol), (0, 1, "range"))
        self.assertEqual((joined.leader, joined.members), (joined.member_id, ((joined.member_id, None, b"m"),)))
        self.assertEqual(self.sync(joined, {joined.member_id: b"mine"}), [SyncResult("consumer", "range", b"mine")])
        self.assertEqual((self.group.state, self.beat(joined)), ("Stable", 0))

    def test_the_generation_wraps_to_1(self):
        """If this failed, no member could join a group after its 2^31st rebalance."""
        self.group.generation = 2**31 - 1
        (joined,) = self.stable(1)
        self.assertEqual((joined.generation, self.beat(joined)), (1, 0))

    def test_the_second_waits_for_the_first(self) -> None:
        """If this fails, two members read the same partitions at once."""
        (first,) = self.stable(1)
        second = self.join()
        self.assertEqual((second, self.beat(first)), ([], errors.REBALANCE_IN_PROGRESS))
        (again,) = self.join(first.member_id)
        self.assertEqual((again.generation, second[0].generation), (2, 2))
        self.assertEqual((len(again.members), second[0].members), (2, ()))
        early = self.sync(second[0])
        self.assertEqual(early, [])
        self.sync(again, {second[0].member_id: b"half"})
        self.assertEqual(early[0].assignment, b"half")

    def test_an_assignment_is_sent_only_when_committed(self) -> None:
        """If this fails, a coordinator dies, and the next one gives the same partitions to somebody else."""
        (joined,) = self.join()
        self.at_once = False
        response = self.sync(joined, {joined.member_id: b"mine"})
        self.assertEqual((response, self.group.state), ([], "CompletingRebalance"))
        self.waiting.pop()(None)
        self.assertEqual(response[0].assignment, b"mine")

    def test_an_assignment_that_cannot_be_committed(self) -> None:
        """If this fails, members wait indefinitely, or believe an assignment that is in no log."""
        (joined,) = self.join()
        self.at_once = False
        response = self.sync(joined, {joined.member_id: b"mine"})
        self.waiting.pop()(GroupError(errors.NOT_COORDINATOR))
        self.assertEqual(codes(response), [errors.NOT_COORDINATOR])
        self.assertEqual(self.group.state, "PreparingRebalance")

    def test_leaving(self) -> None:
        """If this fails, partitions of a member that left stay unread until its session ends."""
        first, second = self.stable(2)
        self.assertEqual(refusal(self.group.leave, second.member_id, None, self.now), 0)
        self.assertEqual(self.beat(first), errors.REBALANCE_IN_PROGRESS)
        (again,) = self.join(first.member_id)
        self.assertEqual(len(again.members), 1)
        self.assertEqual(refusal(self.group.leave, again.member_id, None, self.now), 0)
        self.assertEqual((self.group.state, self.group.protocol), ("Empty", None))
        self.assertEqual(refusal(self.group.leave, "nobody", None, self.now), errors.UNKNOWN_MEMBER_ID)

    def test_silence_and_its_cause(self) -> None:
        """If this fails, a dead member keeps its partitions, or nobody can say why there was a rebalance."""
        first, second = self.stable(2)
        self.later(6)
        self.beat(first)
        self.later(6)
        self.assertNotIn(second.member_id, self.group.members)
        self.assertEqual(self.causes()[-1], (Cause.SESSION, f"member {second.member_id} sent no heartbeat for 12.0 s"))

    def test_names_in_messages(self) -> None:
        """If this fails, 32 random digits fill the line that says why a group was rebalanced, or two members of one
        program look the same."""
        digits = "3f2214f0cfcdc9fb61c461f8b3200834"
        self.assertEqual(short_name(f"shop-index-{digits}"), "shop-index-3f2214")
        for name in ("consumer-7", "3f2214f0cfcdc9fb61c461f8b3200834x", ""):
            self.assertEqual(short_name(name), name)

    def test_the_reason_for_rejoining(self) -> None:
        """If this fails, a topic with more partitions is reported as a member with another subscription."""
        (first,) = self.stable(1)
        topics = {name: b"\0\1\0\0\0\1\0\1" + name + b"\0\0\0\0" for name in (b"a", b"b")}
        for metadata, reason in (
            (topics[b"a"], "rejoined with a different subscription"),
            (topics[b"a"] + b"\0\0\0\7", "rejoined"),
            (topics[b"b"], "rejoined with a different subscription"),
        ):
            (again,) = self.join(first.member_id, metadata=metadata)
            self.sync(again, {again.member_id: b"mine"})
            self.assertEqual(self.causes()[-1], (Cause.REJOINED, f"leader {first.member_id} {reason}"))

    def test_a_member_that_does_not_rejoin_is_removed(self) -> None:
        """If this fails, one hanging member stops the whole group permanently."""
        first, second = self.stable(2)
        third = self.join()
        self.join(first.member_id)
        for _ in range(13):
            self.later(5)
            self.beat(second)
        self.assertEqual(code(third[0]), 0)
        self.assertEqual(set(self.group.members), {first.member_id, third[0].member_id})

    def test_killed_while_the_group_forms(self) -> None:
        """If this fails, a worker that dies while it waits for its group counts as alive for two sessions,
        and nobody reads its partitions."""
        self.group, dead = self.make(3.0), SimpleNamespace(open=True)
        first = self.join(line=dead, session=45_000)
        dead.open = False
        second = self.join(session=45_000)
        self.later(3)
        self.assertEqual(
            (first[0].generation, second[0].leader), (1, second[0].member_id), "who has gone cannot assign"
        )
        self.sync(second[0], {second[0].member_id: b"all"})
        self.later(40)
        self.assertEqual((len(self.group.members), self.beat(second[0])), (2, 0))
        self.later(2)
        self.assertEqual(list(self.group.members), [second[0].member_id])
        self.assertIn("sent no heartbeat for 45.0 s", self.causes()[-1][1])

    def test_killed_while_a_rebalance_waits(self) -> None:
        """If this fails, a member that has gone is waited for until the rebalance ends,
        and is then given its partitions."""
        (member,) = self.stable(1)
        dead = SimpleNamespace(open=True)
        self.assertEqual(self.join(line=dead), [])
        dead.open = False
        self.later(9)
        self.beat(member)
        self.assertEqual(len(self.group.members), 2)
        self.later(1)
        self.assertEqual(list(self.group.members), [member.member_id])
        self.assertEqual(self.join(member.member_id)[0].generation, 2)

    def test_a_leader_that_assigns_nothing(self) -> None:
        """If this fails, members wait in SyncGroup indefinitely."""
        members = self.stable(2)
        waits = [self.join(member.member_id) for member in sorted(members, key=lambda m: m.member_id != m.leader)]
        self.assertEqual(self.group.state, "CompletingRebalance")
        (follower,) = [joined for (joined,) in waits if joined.member_id != joined.leader]
        response = self.sync(follower)
        self.later(61)
        self.assertEqual(codes(response), [errors.REBALANCE_IN_PROGRESS])
        self.assertNotIn(follower.leader, self.group.members)

    def test_the_first_generation_waits_for_more(self) -> None:
        """If this fails, a hundred consumers started together cost a hundred rebalances."""
        self.group = self.make(3.0)
        first = self.join()
        self.later(2)
        second = self.join()
        self.later(2)
        self.assertEqual((first, second), ([], []))
        self.later(1.1)
        self.assertEqual((first[0].generation, second[0].generation), (1, 1))

    def test_the_favourite_of_most(self) -> None:
        """If this fails, members are told to use an assignor that one of them does not have."""
        (first,) = self.join(protocols=["a", "b"])
        second = self.join(protocols=["b", "c"])
        self.join(first.member_id, protocols=["a", "b"])
        self.assertEqual(second[0].protocol, "b")
        third = self.join(protocols=["c"])
        self.assertEqual(code(third[0]), errors.INCONSISTENT_GROUP_PROTOCOL)
        self.assertEqual(code(self.join(kind="connect", protocols=["b"])[0]), errors.INCONSISTENT_GROUP_PROTOCOL)
        self.assertEqual(code(self.join(protocols=[])[0]), errors.INCONSISTENT_GROUP_PROTOCOL)

    def test_joining_again_unchanged(self) -> None:
        """If this fails, a lost answer costs a rebalance of everybody."""
        _first, second = self.stable(2)
        (answer,) = self.join(second.member_id)
        self.assertEqual((code(answer), answer.generation), (0, second.generation))
        self.assertEqual(self.join(self.group.leader or ""), [])  # a leader may have seen new partitions
        self.assertEqual(self.group.state, "PreparingRebalance")

    def test_a_moved_coordinator(self) -> None:
        """If this fails, members wait for a node that does not coordinate the group any more."""
        (first,) = self.stable(1)
        waiting = self.join()
        self.group.abandon(errors.NOT_COORDINATOR)
        self.assertEqual(code(waiting[0]), errors.NOT_COORDINATOR)
        body = formats.read_group(self.stored[-1])
        self.assertEqual(body["current_state_timestamp"], 7)
        again = self.make(0.0)
        restore_group(again, body, self.now)
        self.assertEqual((again.state, again.generation, list(again.members)), ("Stable", 1, [first.member_id]))
        self.assertEqual(refusal(again.heartbeat, first.member_id, None, 1, self.now), 0)
        again.tick(self.now + 11)
        self.assertEqual(again.state, "Empty")


class RefusalTests(Story):
    """Invalid requests."""

    def test_fencing(self) -> None:
        """If this fails, a member that slept commits or reads for a generation that has ended."""
        (first,) = self.stable(1)
        self.assertEqual(self.beat(first, 7), errors.ILLEGAL_GENERATION)
        self.assertEqual(codes(self.sync(first, generation=7)), [errors.ILLEGAL_GENERATION])
        self.assertEqual(codes(self.sync(JoinResult("x", 1, "consumer", "range"))), [errors.UNKNOWN_MEMBER_ID])
        self.assertEqual(code(self.join("x")[0]), errors.UNKNOWN_MEMBER_ID)
        self.assertEqual(code(self.sync(first, protocol=("consumer", "other"))[0]), errors.INCONSISTENT_GROUP_PROTOCOL)
        self.assertEqual(code(self.sync(first, protocol=("connect", None))[0]), errors.INCONSISTENT_GROUP_PROTOCOL)
        for member, generation, expected in ((first.member_id, 7, 22), ("x", 1, 25), ("", -1, 25)):
            with self.assertRaises(GroupError) as caught:
                self.group.check_commit(member, None, generation, self.now)
            self.assertEqual(caught.exception.kafka_code, expected)
        self.group.check_commit(first.member_id, None, 1, self.now)

    def test_the_commit_of_an_abandoned_member(self) -> None:
        """If this failed, a group would wait a second session for the ID that librdkafka has given up,
        or the commits of a client on another connection would not keep it in the group."""
        old, other = self.stable(2)
        lines = SimpleNamespace(open=True), SimpleNamespace(open=True)
        self.later(8)
        for member, line in zip((old, other), lines, strict=True):
            self.group.check_commit(member.member_id, None, member.generation, self.now, line=line)
        self.joined_with(
            JoinRequest("", None, "c", "/h", 10_000, 60_000, "consumer", (("range", b"m"),), True, line=lines[0])
        )
        self.later(3)
        self.assertEqual([each.member_id in self.group.members for each in (old, other)], [False, True])

    def test_no_commit_while_the_assignment_is_made(self) -> None:
        """If this fails, an offset is committed by a member that does not own the partition any more."""
        (joined,) = self.join()
        with self.assertRaises(GroupError) as caught:
            self.group.check_commit(joined.member_id, None, 1, self.now)
        self.assertEqual(caught.exception.kafka_code, errors.REBALANCE_IN_PROGRESS)

    def test_a_simple_consumer(self) -> None:
        """If this fails, a client that assigns for itself cannot keep offsets (gotcha 30)."""
        self.assertEqual(refusal(self.group.check_commit, "", None, -1, self.now), errors.NONE)

    def test_sessions_and_sizes(self) -> None:
        """If this fails, one client makes a group that lives indefinitely, or of a million members."""
        for session in (5_999, 1_800_001):
            self.assertEqual(code(self.join(session=session)[0]), errors.INVALID_SESSION_TIMEOUT)
        self.group = self.make(0.0, max_size=1)
        self.join()
        self.assertEqual(code(self.join()[0]), errors.GROUP_MAX_SIZE_REACHED)

    def test_an_id_first(self) -> None:
        """If this fails, a client that times out in its first join leaves a member behind each time (KIP-394)."""
        (response,) = self.join(require_id=True)
        self.assertEqual((code(response), self.group.members), (errors.MEMBER_ID_REQUIRED, {}))
        (joined,) = self.join(response.member_id, require_id=True)
        self.assertEqual((code(joined), joined.member_id), (0, response.member_id))
        (other,) = self.join(require_id=True)
        self.later(11)
        self.assertEqual(code(self.join(other.member_id)[0]), errors.UNKNOWN_MEMBER_ID)

    def test_garbage_records(self) -> None:
        """If this fails, one strange record keeps all groups of a partition from loading."""
        for data in (b"", b"\0", b"\0\1\0\5abc", b"\0\2\7\xff"):
            with self.assertRaises(DecodeError):
                formats.read_key(data)
        self.assertIsNone(formats.read_key(b"\0\x09whatever"))


class StaticTests(Story):
    """Members that keep their place over a restart (KIP-345)."""

    def test_back_without_a_rebalance(self) -> None:
        """If this fails, a rolling restart of consumers costs a rebalance each."""
        (first,) = self.join(instance="i1")
        self.sync(first, {first.member_id: b"mine"}, instance="i1")
        (back,) = self.join(instance="i1")
        self.assertEqual((code(back), back.generation, self.group.state), (0, 1, "Stable"))
        self.assertNotEqual(back.member_id, first.member_id)
        self.assertEqual((back.leader, back.skip_assignment), (back.member_id, True))
        self.assertEqual(self.sync(back, instance="i1")[0].assignment, b"mine")
        self.assertEqual(refusal(self.group.heartbeat, first.member_id, "i1", 1, self.now), errors.FENCED_INSTANCE_ID)
        self.assertEqual(codes(self.sync(first, instance="i1")), [errors.FENCED_INSTANCE_ID])

    def test_left_by_instance(self) -> None:
        """If this fails, a tool cannot remove a static member that will not come back."""
        (first,) = self.join(instance="i1")
        self.sync(first, {}, instance="i1")
        self.assertEqual(refusal(self.group.leave, "", "i1", self.now), 0)
        self.assertEqual(self.group.state, "Empty")
        self.assertEqual(refusal(self.group.leave, "", "i1", self.now), errors.UNKNOWN_MEMBER_ID)


class FormatTests(SynchronousTestCase):
    """The format of the log's records."""

    @in_tier("gate")
    @given(st.text(CHARACTERS, max_size=20), st.text(CHARACTERS, max_size=20), st.integers(0, 2**31 - 1))
    def test_keys(self, group: str, topic: str, partition: int) -> None:
        """If this fails, offsets are lost at the next coordinator."""
        self.assertEqual(formats.read_key(formats.offset_key(group, topic, partition)), (group, topic, partition))
        self.assertEqual(formats.read_key(formats.group_key(group)), (group,))

    def test_values(self) -> None:
        """If this fails, offsets are lost, or read as other numbers, at the next coordinator."""
        committed = Committed(7, 3, "m\N{GREEK SMALL LETTER MU}", 1234)
        with_id = committed._replace(topic_id=b"\7" * 16)
        for row, version in ((committed, 3), (with_id, 4)):
            value = formats.offset_value(row)
            self.assertEqual((formats.read_offset(value), value[:2]), (row, bytes([0, version])))
        for value in (b"", b"\0\2" + bytes(30), b"\0\5" + bytes(30)):
            with self.assertRaises(DecodeError):
                formats.read_offset(value)
            with self.assertRaises(DecodeError):
                formats.read_group(value)

    def test_group_partitions_match_java(self) -> None:
        """If this fails, tools that compute a group's partition look in the wrong one."""
        self.assertEqual([coordinating_partition(g, 50) for g in ("", "a", "abc", "my-group")], [0, 47, 4, 12])


del Story
