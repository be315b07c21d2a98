"""The conditions for committing offsets, deleting a group, and expiring its offsets."""

from functools import partial

from nebula.cluster.groups import Committed, JoinRequest
from nebula.cluster.groups.assigned.commits import check_reader, committing_member
from nebula.cluster.groups.classic.member import reads_of
from nebula.cluster.groups.consumer import ConsumerGroup, ConsumerGroupSettings
from nebula.cluster.groups.group_error import GroupError
from nebula.cluster.groups.migration import (
    classic_record,
    heartbeat_classic,
    join_classic,
    leave_classic,
    sync_classic,
    upgraded_members,
)
from nebula.cluster.groups.offsets import unused_offsets
from nebula.wire import errors
from tests.cluster.consumer_story import ConsumerStory, Coordinator, places
from tests.cluster.group_story import Story
from tests.cluster.outcomes import codes, refusal
from tests.cluster.test_expiry import subscription

TIER = "quick"

T, U = ("t", 0), ("u", 0)
SUBSCRIPTION = b"\0\1" + b"\0\0\0\1\0\1t" + b"\xff" * 4
"""Version 1, the topic t and no user data. The owned partitions follow."""
OWNS_NOTHING, OWNS_T_0 = bytes(4), b"\0\0\0\1\0\1t" + b"\0\0\0\1" + bytes(4)


def offset(number):
    return Committed(number, -1, "", 100)


class OffsetRules:
    """Tests for the groups of both protocols."""

    def test_offsets_in_use_keep_the_group(self):
        """If this failed, a sweep would delete an offset that is being committed, or its group."""
        group, offsets = self.group, self.group.offsets

        def deletable():
            return [*unused_offsets(group, 100)], group.is_inactive

        offsets.keep({T: offset(1)})
        self.assertEqual(([*unused_offsets(group, 99)], group.is_deletable, group.is_unsaved), ([], False, False))
        offsets.in_flight.update([T, T])
        offsets.clear_in_flight([T])
        self.assertEqual(deletable(), ([], False))
        offsets.clear_in_flight([T])
        offsets.wait(7, {T: offset(2)})
        self.assertEqual(deletable(), ([], False))
        offsets.end_transaction(7, False)
        group.since_ms = 100
        self.assertEqual(deletable(), ([T], True))
        group.since_ms = 101
        self.assertEqual(deletable(), ([], True))

    def test_a_failed_deletion_reopens_the_group(self):
        """If this failed, a group would be deleted twice, or stay unusable after a failed deletion."""
        self.assertEqual(
            [self.group.seal(), self.group.seal(), self.group.state, self.group.is_inactive],
            [True, False, "Dead", False],
        )
        self.group.unseal()
        self.assertEqual(self.group.state, "Empty")


class ClassicGroupTests(OffsetRules, Story):
    def test_the_later_transactional_offset_wins(self):
        """If this failed, a transaction that commits late would move a group back."""
        offsets = self.group.offsets
        for producer in (1, 2, 3):
            offsets.wait(producer, {T: offset(producer)})
        for producer, expected in ((2, 2), (1, 2), (3, 3)):
            self.assertTrue(offsets.in_use(T))
            offsets.end_transaction(producer, True)
            self.assertEqual(offsets[T].offset, expected)

    def test_an_overtaken_assignment_is_not_handed_out(self):
        """If this failed, two members would read one partition after overlapping rebalances."""
        (first,) = self.join()
        self.at_once = False
        self.sync(first, {first.member_id: b"old"})
        second = self.join()
        self.assertEqual(codes(self.sync(first)), [errors.REBALANCE_IN_PROGRESS])
        self.join(first.member_id)
        waiting = self.sync(second[0])
        self.waiting.pop()(None)
        self.assertEqual((waiting, self.group.state), ([], "CompletingRebalance"))

    def test_a_joining_member_keeps_the_offsets(self):
        """If this failed, offsets would expire while a consumer is joining."""
        self.group.offsets.keep({T: offset(1)})
        (refused,) = self.join(require_id=True)
        self.assertEqual(([*unused_offsets(self.group, 100)], self.group.is_inactive), ([], False))
        self.group.leave(refused.member_id, None, self.now)
        self.assertTrue(self.group.is_inactive)
        self.join()
        self.assertEqual(([*unused_offsets(self.group, 100)], self.group.seal()), ([], False))

    def test_a_later_commit_or_deletion_beats_an_open_transaction(self):
        """If this failed, the end of a transaction would bring back a replaced or deleted offset."""
        offsets, other = self.group.offsets, ("t", 1)
        offsets.wait(1, dict.fromkeys((T, U, other), offset(1)))
        offsets.wait(2, {other: offset(2)})
        offsets.keep({T: offset(5)})
        offsets.drop([U])
        offsets.end_transaction(2, False)
        self.assertEqual(offsets, {T: offset(5)})
        offsets.end_transaction(1, True)
        self.assertEqual(offsets, {T: offset(5), other: offset(1)})

    def test_every_members_subscription_keeps_offsets(self):
        """If this failed, offsets could be deleted that one of several members reads, or has just read."""
        (first,) = self.join(metadata=subscription("t"))
        second = self.join(metadata=subscription("u"))
        self.sync(*self.join(first.member_id, metadata=subscription("t")), {second[0].member_id: b"u"})
        self.assertEqual(self.group.subscribed(), {"t", "u"})
        self.group.leave(second[0].member_id, None, self.now)
        self.assertEqual(self.group.subscribed(), {"t", "u"})
        self.join(metadata=b"unreadable")
        self.assertIsNone(self.group.subscribed())

    def test_members_of_another_protocol_type_keep_all_offsets(self):
        """If this failed, a Connect worker's metadata would be taken for a subscription."""
        self.group.offsets.keep({U: offset(1)})
        self.sync(*self.join(kind="connect", metadata=subscription("t")))
        self.assertEqual([*unused_offsets(self.group, 100)], [])

    def test_a_returning_static_member_waits_for_its_record(self):
        """If this failed, a static member would get an ID that the next coordinator fences."""
        self.sync(*self.join(instance="i"), instance="i")
        self.at_once = False
        answers = self.join(instance="i")
        self.assertEqual(answers, [])
        self.waiting.pop()(GroupError(errors.NOT_COORDINATOR))
        self.assertEqual(codes(answers), [errors.NOT_COORDINATOR])


class ConsumerGroupTests(OffsetRules, ConsumerStory):
    def join_classic(self, member_id, instance=None, owned=OWNS_NOTHING):
        protocols = (("range", SUBSCRIPTION + owned),)
        request = JoinRequest(
            member_id, instance, "c", "/h", 10_000, 10_000, "consumer", protocols, True, "", True, None
        )
        return refusal(join_classic, self.group, request, "id", self.host.time, lambda _result: None)

    def test_subscribed_offsets_do_not_expire(self):
        """If this failed, a running consumer of a quiet topic would lose its offset."""
        self.group.offsets.keep({T: offset(1), U: offset(1)})
        self.join("m")
        self.assertEqual(
            ([*unused_offsets(self.group, 10**9)], self.group.is_inactive, self.group.seal()), ([U], False, False)
        )

    def test_classic_members_are_fenced(self):
        """If this failed, a replaced member would keep reading and committing while its group is upgraded."""
        new = self.join("new")
        self.assertEqual(self.join_classic(""), errors.MEMBER_ID_REQUIRED)
        self.assertEqual(self.join_classic("gone", owned=OWNS_T_0), errors.UNKNOWN_MEMBER_ID)
        self.assertEqual(self.join_classic("old", "i"), errors.NONE)
        self.restart()
        group, commit = self.group, partial(committing_member, in_transaction=False)
        epoch = group.members["old"].epoch
        for generation, code in (
            (epoch, errors.NONE),
            (epoch + 1, errors.ILLEGAL_GENERATION),
            (-1, errors.ILLEGAL_GENERATION),
        ):
            self.assertEqual(refusal(commit, group, "old", None, generation, 8), code)
            self.assertEqual(refusal(check_reader, group, "old", generation), code)
            self.assertEqual(refusal(heartbeat_classic, group, "old", "i", generation, 0), code)
        self.assertEqual(refusal(heartbeat_classic, group, "other", "i", epoch, 0), errors.FENCED_INSTANCE_ID)
        self.assertEqual(refusal(heartbeat_classic, group, "new", None, new.epoch, 0), errors.UNKNOWN_MEMBER_ID)
        leave_classic(group, "", "i")
        self.assertEqual([*group.members], ["new"])

    def test_the_topics_of_all_members_and_patterns_are_subscribed(self):
        """If this failed, the offsets of a topic that only one member reads would expire."""
        self.join("a", "t")
        self.join("b", "u", pattern="v.*")
        self.group.resolved("v.*", frozenset("v"), self.host.time)
        self.assertEqual(
            (self.group.read_since(10**9), self.group.subscription(self.group.members["b"])), ({*"tuv"}, {*"uv"})
        )
        self.assertLessEqual({*self.host.records()}, {*self.group.keys})

    def test_retention_begins_when_the_last_member_leaves(self):
        """If this failed, old offsets would expire as soon as their consumer stops."""
        self.group.offsets.keep({T: offset(1)})
        self.join("m")
        self.later(5)
        self.beat("m", -1)
        self.assertEqual([[*unused_offsets(self.group, self.host.wall_ms() - age)] for age in (1, 0)], [[], [T]])

    def test_a_response_waits_for_the_latest_write(self):
        """If this failed, a member would get an assignment that the next coordinator does not know."""
        self.host.at_once, answers = False, []
        for name in "ab":
            self.join_classic(name)
        sync_classic(self.group, "b", None, self.group.members["b"].epoch, (None, None), self.host.time, answers.append)
        for expected in ([], [errors.NONE]):
            self.host.commit()
            self.assertEqual(codes(answers), expected)

    def test_a_deletion_covers_members_whose_removal_is_not_stored(self):
        """If this failed, a deleted group would come back with a former member."""
        self.join("m")
        self.host.refuses = errors.COORDINATOR_NOT_AVAILABLE
        self.beat("m", -1)
        self.assertLessEqual({*self.host.records()}, {*self.group.keys})

    def test_a_classic_member_rejoins_for_a_new_assignment(self):
        """If this failed, a classic member would keep partitions of a new member, or the group be downgraded."""
        self.join_classic("old")
        self.later(2)
        self.join("new")
        epoch = self.group.members["old"].epoch
        self.assertEqual(
            refusal(heartbeat_classic, self.group, "old", None, epoch, self.host.time), errors.REBALANCE_IN_PROGRESS
        )
        self.assertFalse(self.group.only_classic)


class CommitTests(Story):
    def test_who_may_commit_in_a_transaction(self):
        """If this failed, a replaced member could commit through a transaction,
        or a producer without a member could not."""
        commit, (member,) = partial(self.group.check_commit, now=self.now, in_transaction=True), self.join()
        for *identity, code in (
            ("", None, -1, errors.NONE),
            (member.member_id, None, member.generation, errors.NONE),
            (member.member_id, None, -1, errors.ILLEGAL_GENERATION),
            ("gone", None, -1, errors.UNKNOWN_MEMBER_ID),
            ("", "gone", -1, errors.UNKNOWN_MEMBER_ID),
            ("", None, 0, errors.UNKNOWN_MEMBER_ID),
        ):
            self.assertEqual(refusal(commit, *identity), code, identity)

    def test_a_stored_assignment_does_not_end_the_next_rebalance(self):
        """If this failed, a member that joins while an assignment is being stored would break its group."""
        (first,), self.at_once = self.join(), False
        self.sync(first)
        self.join()
        self.waiting.pop()(None)
        self.assertEqual(self.group.state, "PreparingRebalance")


class AssignedCommitTests(ConsumerStory):
    def test_who_may_commit_without_a_member(self):
        """If this failed, a tool or a replaced member could overwrite the offsets of a running group."""
        self.join("m")
        for *identity, in_transaction in (
            ("", None, -1, False),
            ("gone", None, -1, True),
            ("", "gone", -1, True),
            ("", None, 0, True),
        ):
            self.assertEqual(
                refusal(partial(committing_member, in_transaction=in_transaction), self.group, *identity, 9),
                errors.UNKNOWN_MEMBER_ID,
            )
        self.assertIsNone(committing_member(self.group, "", None, -1, 9, in_transaction=True))


class MigrationTests(Story):
    def upgrade(self, user_data=b"", **overrides):
        """Return the consumer group that replaces a classic group whose only member reads t-0."""
        (joined,) = self.join(**{"metadata": SUBSCRIPTION + OWNS_NOTHING} | overrides)
        self.sync(joined, {joined.member_id: b"\0\1" + OWNS_T_0 + len(user_data).to_bytes(4) + user_data})
        group = ConsumerGroup("g", ConsumerGroupSettings(), Coordinator())
        group.begin(upgraded_members(self.group, group, self.now), joined.generation)
        group.inherit(self.group)
        return group

    def test_assignments_and_offsets_survive_both_directions(self):
        """If this failed, a change of protocol would give a partition two readers, or lose offsets."""
        self.group.offsets.keep({T: offset(1)})
        group = self.upgrade()
        (member,) = group.roster
        self.assertEqual(((*member.assigned,), member.epoch, group.offsets), (places("t", 0), 1, {T: offset(1)}))
        group.epoch_at_last_leave = 5
        record = classic_record(group, 0)
        self.assertEqual((record["generation"], reads_of(record["members"][0]["assignment"])), (5, {"t": [0]}))

    def test_only_standard_consumers_are_upgraded(self):
        """If this failed, an upgrade would discard assignments that the coordinator does not understand."""
        custom, data = {"protocols": ["custom"]}, {"user_data": b"x"}
        for extra in (custom, data, custom | data, {"kind": "connect"}, {"metadata": b"?"}):
            self.setUp()
            self.assertEqual(
                refusal(partial(self.upgrade, **extra)),
                errors.NONE if extra in (custom, data) else errors.GROUP_ID_NOT_FOUND,
            )
