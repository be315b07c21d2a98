"""The checks on the fast path's progress, before it enters Raft's state."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import InvariantBroken, Position
from nebula.raft import messages as m
from nebula.raft.offload import OffloadedProgress, apply_progress, may_offload
from tests.raft.test_paper import N2, N3, a_leader, drain, node, propose

TIER = "quick"

THREE_RECORDS = OffloadedProgress(end=3, nbytes=100, persisted=3, commit=3, sent_to=[N2], replies=[(N2, 3, 0)])


def streaming_to_n2():
    leader = a_leader()
    drain(leader)
    leader.step(N2, m.AppendReply(1, Position(1, 0), 0))
    return leader


class OffloadTests(SynchronousTestCase):
    """A leader of term 1 whose marker is committed. It streams to n2, and probes n3."""

    def test_only_a_group_that_merely_replicates_is_offloaded(self) -> None:
        """If this failed, the fast path could append during a transfer, a repair or a change of members."""

        def remove_n3(leader):
            leader.change((leader.me, N2), ())
            drain(leader)

        for disturb in (
            propose,
            remove_n3,
            lambda leader: leader.transfer(N3),
            lambda leader: leader.step_down(),
            lambda leader: leader.applied(Position(0, 0)),
            lambda leader: setattr(leader, "quarantine", Position(1, 9)),
        ):
            leader = streaming_to_n2()
            leader.applied(leader.commit)
            self.assertTrue(may_offload(leader))
            disturb(leader)
            self.assertFalse(may_offload(leader))

    def test_valid_progress_is_applied(self) -> None:
        """If this failed, Raft would not know what the fast path has written and committed."""
        leader = streaming_to_n2()
        apply_progress(leader, THREE_RECORDS)
        self.assertEqual({leader.end(), leader.persisted_end, leader.commit, leader.progress(N2)}, {Position(1, 3)})

    def test_impossible_progress_is_refused(self) -> None:
        """If this failed, a bug in C could make Raft believe in records, syncs or commits that do not exist."""
        for reason, changes in (
            ("do not continue", {"nbytes": 0}),
            ("do not continue", {"end": 0}),
            ("more is synced", {"persisted": 4}),
            ("not sent", {"replies": [(N2, 4, 0)]}),
            ("not sent", {"replies": [(N3, 3, 0)]}),
            ("after a gap", {"sent_to": [N2, N3]}),
            ("no majority", {"replies": []}),
            ("no majority", {"persisted": 0}),
        ):
            with self.assertRaisesRegex(InvariantBroken, reason):
                apply_progress(streaming_to_n2(), THREE_RECORDS._replace(**changes))

    def test_progress_behind_pending_entries_is_refused(self) -> None:
        """If this failed, two batches could get the same offset."""
        leader = streaming_to_n2()
        propose(leader)
        with self.assertRaisesRegex(InvariantBroken, "do not continue"):
            apply_progress(leader, THREE_RECORDS)

    def test_a_follower_without_a_leader_is_refused(self) -> None:
        """If this failed, a follower could acknowledge a log that it has not compared with its leader's."""
        with self.assertRaisesRegex(InvariantBroken, "not known to equal"):
            apply_progress(node(), OffloadedProgress(end=3, nbytes=100, persisted=3, commit=0))

    def test_an_acknowledgement_beyond_the_log_does_not_count(self) -> None:
        """If this failed, faulty peers could commit records that the leader has yet to accept."""
        leader = streaming_to_n2()
        for voter in (N2, N3):
            leader.step(voter, m.AppendReply(1, Position(1, 9), 0))
        self.assertEqual(leader.commit, Position(1, 0))
