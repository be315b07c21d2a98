"""Edge cases of consumer groups: misbehaving members, static members, re-entrant clients, and the rebalance history."""

import struct

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups import Cause, GroupError, JoinRequest, JoinResult, RebalanceLog
from nebula.cluster.groups.classic.member import topics_of
from nebula.cluster.groups.rebalances import MAX_GROUP_REBALANCES, MAX_NOTES, MAX_REBALANCES
from nebula.wire import errors
from tests.cluster.group_story import Story
from tests.cluster.outcomes import asked, code, codes, refusal

TIER = "quick"


def subscription(*topics: str, rest: bytes = b"") -> bytes:
    """Encode a consumer's subscription. `rest` stands for user data and owned partitions."""
    names = b"".join(struct.pack(">h", len(name)) + name.encode() for name in topics)
    return struct.pack(">hi", 1, len(topics)) + names + rest


class BadMemberTests(Story):
    """One member misbehaves, and the others must not notice it."""

    def test_a_member_that_never_syncs(self) -> None:
        """If this fails, a member that only sends heartbeats keeps partitions indefinitely that nobody reads."""
        first, second = self.stable(2)
        self.assertEqual(self.join(self.group.leader or ""), [])
        other = next(m for m in (first, second) if m.member_id != self.group.leader)
        (again,) = self.join(other.member_id)
        leader = JoinResult(self.group.leader or "", again.generation, "consumer", "range")
        self.sync(leader, {})
        self.assertEqual(self.group.state, "Stable")
        for _ in range(13):
            self.later(5)
            self.beat(leader)
            self.beat(again)
        self.assertNotIn(other.member_id, self.group.members)
        self.assertEqual(self.causes()[-1], (Cause.SYNC, f"no SyncGroup in time from {other.member_id}"))
        self.assertEqual(self.beat(leader), errors.REBALANCE_IN_PROGRESS)

    def test_megabytes_of_metadata(self) -> None:
        """If this fails, one member fills the coordinator's memory, or stops its group from ever being stored."""
        (first,) = self.stable(1)
        self.assertEqual(code(self.join(metadata=b"m" * 3_000_000)[0]), errors.MESSAGE_TOO_LARGE)
        self.assertEqual(code(self.join(instance="i" * 3_000_000)[0]), errors.MESSAGE_TOO_LARGE)
        self.assertEqual((self.group.state, self.beat(first)), ("Stable", 0))
        self.group = self.make(0.0, group_bytes_max=100)
        self.join(metadata=b"m" * 60)
        self.assertEqual(code(self.join(metadata=b"m" * 60)[0]), errors.MESSAGE_TOO_LARGE)

    def test_thousands_of_topics(self) -> None:
        """If this failed, a consumer of 4,500 topics could join its group, and would be refused permanently at the next
        rebalance. Then it sends more, because it names the partitions that it owns under both protocols."""
        both = ["range", "cooperative-sticky"]
        (joined,) = self.join(protocols=both, metadata=b"t" * 211_520)
        self.sync(joined, {joined.member_id: b"a" * 283_510})
        (again,) = self.join(joined.member_id, protocols=both, metadata=b"o" * 495_020)
        self.assertEqual(code(again), 0)
        (synced,) = self.sync(again, {joined.member_id: b"a" * 283_510})
        self.assertEqual(code(synced), 0)

    def test_an_admitted_member_may_rejoin_with_its_partitions(self) -> None:
        """If this failed, a group that new members filled to its limit would lose one of them at every rebalance."""
        self.group = self.make(0.0, group_bytes_max=140)
        (first,) = self.join(metadata=b"m" * 60)
        second = self.join(metadata=b"m" * 60)
        self.assertEqual(code(self.join(metadata=b"m" * 60)[0]), errors.MESSAGE_TOO_LARGE)
        (again,) = self.join(first.member_id, metadata=b"m" * 120)
        self.assertEqual((code(again), code(second[0])), (0, 0))
        (too_much,) = self.join(first.member_id, metadata=b"m" * 300)
        self.assertEqual(code(too_much), errors.MESSAGE_TOO_LARGE)

    def test_too_large_an_assignment(self) -> None:
        """If this fails, a group whose leader assigns too much rebalances indefinitely."""
        self.group = self.make(0.0, group_bytes_max=100)
        (first,) = self.join()
        second = self.join()
        (first,) = self.join(first.member_id)
        waiting = self.sync(second[0])
        response = self.sync(first, {first.member_id: b"x" * 200})
        self.assertEqual(codes(response), [errors.MESSAGE_TOO_LARGE])
        self.assertEqual(codes(waiting), [errors.REBALANCE_IN_PROGRESS])
        (alone,) = self.join(second[0].member_id)
        self.assertEqual((alone.leader, len(alone.members)), (alone.member_id, 1))

    def test_silent_while_the_others_join(self) -> None:
        """If this fails, a dead member holds a rebalance up for the rebalance timeout, minutes,
        instead of its session."""
        first, second = self.stable(2)
        third = self.join()
        self.assertEqual(self.join(first.member_id), [])
        self.later(10.1)
        self.assertEqual((code(third[0]), set(self.group.members)), (0, {first.member_id, third[0].member_id}))
        self.assertIn(f"member {second.member_id} sent no heartbeat for 10.1 s", self.rebalances.newest()[0].notes)

    def test_an_unused_member_id(self) -> None:
        """If this fails, a client that dies after it was given an id holds everybody's rebalance up for its whole
        session."""
        (first,) = self.stable(1)
        (response,) = self.join(require_id=True, session=45_000)
        second = self.join()
        (again, early) = (self.join(first.member_id), list(second))
        self.later(1.1)
        self.assertEqual((early, len(again), len(second)), ([], 1, 1))
        self.assertEqual(self.join(response.member_id, require_id=True, session=45_000), [])
        self.assertEqual(self.group.state, "PreparingRebalance")

    def test_a_refused_join_changes_nothing(self) -> None:
        """If this fails, a client with the wrong assignor, or an id that ran out, costs the group a rebalance."""
        self.stable(1)
        before = self.causes()
        self.join(protocols=["other"])
        self.join("nobody")
        self.assertEqual((self.causes(), self.group.state, len(self.group.members)), (before, "Stable", 1))

    def test_clients_that_answer_at_once(self) -> None:
        """If this fails, a client whose next request is handled inside our answer finds the group half changed."""
        first, second = self.stable(2)
        left: list[int] = []
        ask = JoinRequest(first.member_id, None, "c", "/h", 10_000, 60_000, "consumer", (("range", b"m"),), False)
        asked(
            self.group.join,
            ask,
            self.now,
            lambda joined: left.append(refusal(self.group.leave, joined.member_id, None, self.now)),
        )
        response = self.join(second.member_id)
        self.assertEqual((left, len(response), code(response[0])), ([0], 1, 0))
        self.assertEqual(
            (list(self.group.members), response[0].generation), ([second.member_id], self.group.generation)
        )
        self.assertEqual(self.sync(response[0], {second.member_id: b"all"})[0].assignment, b"all")


class CommitTests(Story):
    """The members that may commit."""

    def code(self, member: str, generation: int, instance: str | None = None) -> int:
        try:
            self.group.check_commit(member, instance, generation, self.now)
        except GroupError as refused:
            return refused.kafka_code
        return 0

    def test_simple_consumers(self) -> None:
        """If this fails, a tool overwrites what a running group has committed,
        or cannot reset a group that is empty."""
        self.assertEqual(self.code("", -1), 0)
        self.assertEqual(self.code("any", -1), 0)
        (member,) = self.stable(1)
        self.assertEqual(self.code("", -1), errors.UNKNOWN_MEMBER_ID)
        self.assertEqual(self.code(member.member_id, -1), errors.ILLEGAL_GENERATION)
        self.group.leave(member.member_id, None, self.now)
        self.assertEqual(self.code("", -1), 0)
        self.assertEqual(self.code(member.member_id, 1), errors.UNKNOWN_MEMBER_ID)

    def test_joining_during_a_deletion(self) -> None:
        """If this fails, a member joins a group in the moment of its deletion, and is lost with it."""
        (member,) = self.stable(1)
        self.assertFalse(self.group.seal())
        self.group.leave(member.member_id, None, self.now)
        self.assertTrue(self.group.seal())
        self.assertEqual(code(self.join()[0]), errors.COORDINATOR_NOT_AVAILABLE)
        self.assertEqual(self.code("", -1), errors.COORDINATOR_NOT_AVAILABLE)
        self.assertEqual(refusal(self.group.heartbeat, "x", None, 1, self.now), errors.COORDINATOR_NOT_AVAILABLE)
        self.group.unseal()
        self.assertEqual(code(self.join()[0]), 0)


class StaticTests(Story):
    """Members that keep their place over a restart (KIP-345), as real clients come back."""

    def settled(self, metadata: bytes) -> JoinResult:
        (first,) = self.join(instance="i1", metadata=metadata)
        self.sync(first, {first.member_id: b"mine"}, instance="i1")
        return first

    def test_rejoining_without_owned_partitions(self) -> None:
        """If this failed, cooperative members say what they own,
        so every restart of one would be a rebalance of all."""
        self.settled(subscription("t", rest=b"owned partitions"))
        (back,) = self.join(instance="i1", metadata=subscription("t"))
        self.assertEqual((code(back), back.generation, self.group.state), (0, 1, "Stable"))

    def test_back_with_other_topics(self) -> None:
        """If this fails, a static member that is deployed with one more topic never reads it."""
        self.settled(subscription("t"))
        (back,) = self.join(instance="i1", metadata=subscription("t", "u"))
        self.assertEqual((back.generation, self.group.state), (2, "CompletingRebalance"))
        cause, text = self.causes()[-1]
        self.assertEqual((cause, text[:25]), (Cause.RETURNED, "static member i1 rejoined"))

    def test_a_leader_of_an_old_client(self) -> None:
        """If this fails, a leader that comes back with JoinGroup below version 9 assigns alone what all agreed on
        (KIP-814)."""
        first = self.settled(b"")
        (back,) = self.join(instance="i1", metadata=b"", can_skip=False)
        self.assertEqual((back.leader, back.members, back.skip_assignment), (first.member_id, (), False))
        self.assertEqual(self.sync(back, instance="i1")[0].assignment, b"mine")

    def test_back_in_the_middle_of_a_rebalance(self) -> None:
        """If this fails, the leader assigns to the old id, and the member that came back reads nothing."""
        (first,) = self.join(instance="i1")
        (back,) = self.join(instance="i1")
        self.assertEqual((self.group.state, back.generation), ("CompletingRebalance", 2))
        self.assertEqual(codes(self.sync(first, instance="i1")), [errors.FENCED_INSTANCE_ID])

    def test_back_with_another_assignor(self) -> None:
        """If this fails, a static member that is alone can never change its assignor."""
        self.settled(b"")
        (back,) = self.join(instance="i1", protocols=["sticky"])
        self.assertEqual((code(back), back.protocol), (0, "sticky"))

    def test_absent_during_a_rebalance(self) -> None:
        """If this fails, a static member loses its place because others rebalance while it restarts."""
        first = self.settled(b"m")
        second = self.join()
        self.later(5)
        self.assertEqual(second, [])
        self.later(5.1)  # its session, not more
        self.assertEqual((code(second[0]), list(self.group.members)), (0, [second[0].member_id]))
        self.assertNotIn(first.member_id, self.group.members)


class CauseTests(Story):
    """The causes by which rebalances are counted."""

    def test_members_come_ask_again_and_go(self) -> None:
        """If this failed, a graph of rebalances would blame the wrong thing."""
        (first,) = self.stable(1)
        self.join(first.member_id, metadata=b"other topics")
        self.group.leave(first.member_id, None, self.now)
        self.assertEqual([cause for cause, _ in self.causes()], [Cause.JOINED, Cause.REJOINED, Cause.LEFT])

    def test_an_assignment_that_cannot_be_stored(self) -> None:
        """If this failed, a leader's oversized assignment would count as a member that joined again."""
        (first,) = self.join()
        self.sync(first, {first.member_id: b"x" * 5_000_000})
        self.assertEqual(self.causes()[-1][0], Cause.OTHER)


class MemoryTests(SynchronousTestCase):
    """A coordinator's history of rebalances."""

    def test_bounded(self) -> None:
        """If this fails, a bad night fills the memory."""
        log = RebalanceLog()
        for count in range(MAX_REBALANCES + 10):
            log.begin(f"g{count}", 1, 1, Cause.OTHER, "c", float(count))
        self.assertEqual([row.group for row in log.newest(limit=10_000)][-1], "g10")
        self.assertEqual(len(log.newest(limit=10_000)), MAX_REBALANCES)
        self.assertEqual(log.begin("g", 1, 1, Cause.OTHER, "x" * 10_000, 0.0).text, "x" * 300)

    def test_a_noisy_group_leaves_room(self) -> None:
        """If this fails, one group that rebalances all the time hides why another one did."""
        log = RebalanceLog()
        log.begin("quiet", 1, 1, Cause.SESSION, "member c-7 sent no heartbeat for 10.2 s", 0.0)
        for count in range(MAX_REBALANCES + 10):
            log.begin("noisy", count, 1, Cause.OTHER, "c", float(count))
        self.assertEqual(log.newest("quiet")[0].text, "member c-7 sent no heartbeat for 10.2 s")
        self.assertEqual(len(log.newest("noisy", 1000)), MAX_GROUP_REBALANCES)

    def test_the_start_and_end_are_logged(self) -> None:
        """If this fails, the node's log does not say when a group stood still."""
        logged: list[tuple[str, float | None]] = []
        log = RebalanceLog(lambda row: logged.append((row.text, row.over)))
        row = log.begin("g", 1, 1, Cause.OTHER, "c", 1.0)
        for _ in range(MAX_NOTES + 3):
            row.note("n")
        log.end(row, 1, 3.0)
        self.assertEqual((logged, len(row.notes)), ([("c", None), ("c", 3.0)], MAX_NOTES))


class SubscriptionTests(SynchronousTestCase):
    """The fields that are read from a consumer's metadata."""

    def test_topics(self) -> None:
        """If this fails, OffsetDelete deletes offsets of a topic that is being read."""
        self.assertEqual(topics_of(subscription("a", "b", rest=b"\xff\xff")), {"a", "b"})
        self.assertEqual(topics_of(subscription()), frozenset())

    def test_garbage(self) -> None:
        """If this fails, a client of another make brings the coordinator down."""
        complete = subscription("abc", "d")
        for data in (
            b"",
            b"m",
            *(complete[:cut] for cut in range(len(complete))),
            b"\0\1\x7f\xff\xff\xff",
            b"\0\0\0\0\0\1\0\1\xff",
        ):
            self.assertIsNone(topics_of(data))


del Story
