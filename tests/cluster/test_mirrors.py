"""Mirrors in the cluster's state."""

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.commands import CreateTopic, EditConfigs
from nebula.cluster.mirrors import (
    MIRROR,
    PROMOTED,
    ClaimMirroredLogs,
    CopyMirrorAcls,
    MarkMirrorCopies,
    MirroredLog,
    MirrorLosses,
    PromoteMirror,
    RecordPromotion,
    ReportMirrorLoss,
    SetMirror,
    SetMirroredLogs,
)
from nebula.cluster.state import ClusterState
from nebula.levels import OLDEST
from tests.cluster.test_json_forms import RULE
from tests.cluster.test_levels import NODE, state_of

TIER = "quick"
ALSO_TESTS = ("broker/mirrors",)

CREATE = SetMirror("old", "id", ".*", ".*", True, 1)
TOPIC = CreateTopic("t", "a" * 32, ((0, ("n1",)),), {MIRROR: "old/bb"})
COMMANDS = (CREATE, TOPIC, CopyMirrorAcls("old", (RULE,), ()), ReportMirrorLoss(1, 7, "why", (2, 5)))
CLAIM, SET = ClaimMirroredLogs(((1, 3),)), SetMirroredLogs(((1, MirroredLog(3, 7, 0, ((2, 0), (5, 10)))),))


class MirrorStateTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.state = state_of(replace(NODE, founded=OLDEST), *COMMANDS)

    def test_snapshot(self) -> None:
        """If this failed, a node that starts from a snapshot would forget a mirror, a stopped partition,
        or which ACLs it has copied."""
        for command in (replace(CREATE, name="other"), RecordPromotion("other", report=("r",)), CLAIM, SET):
            self.state.carry_out(command)
        self.state.carry_out(MarkMirrorCopies("old", ("user",), ()))
        self.assertEqual(vars(ClusterState.decode(self.state.encode()).mirrors), vars(self.state.mirrors))
        self.assertTrue(all(vars(self.state.mirrors).values()))

    def test_users_are_stored(self) -> None:
        """If this failed, a node would forget that users are copied."""
        self.state.carry_out(with_users := replace(CREATE, users=True))
        self.assertEqual(ClusterState.decode(self.state.encode()).mirrors.definitions["old"], with_users)

    def test_a_repeated_report(self) -> None:
        """If this failed, a leader change would count expired records twice, or resume a stopped partition."""
        self.state.carry_out(ReportMirrorLoss(1, 8, expired=(2, 6)))
        self.assertEqual(self.state.mirrors.losses, {1: MirrorLosses(8, "why", 4, 6)})

    def test_a_former_leader_is_fenced(self) -> None:
        """If this failed, a late command of a former leader would replace the epochs with which its successor
        detects a divergence."""
        self.state.carry_out(CLAIM)
        self.assertEqual(self.state.carry_out(SET), {"fenced": []})
        ((_group, log),) = self.state.carry_out(ClaimMirroredLogs(((1, 4), (99, 1))))["logs"]
        self.assertEqual([log.epoch_before(end) for end in (0, 1, 10, 11)], [-1, 2, 2, 5])
        self.state.carry_out(CLAIM)
        self.assertEqual(self.state.carry_out(SetMirroredLogs(((1, MirroredLog(3)),))), {"fenced": [1]})
        self.state.carry_out(RecordPromotion("old"))
        self.assertEqual((self.state.mirrors.logs, self.state.topics.topics["t"].own), ({}, {PROMOTED: "id"}))

    def test_commands_after_the_promotion(self) -> None:
        """If this failed, a round that overlaps a promotion would close a topic indefinitely, or remove an ACL."""
        self.assertEqual(self.state.carry_out(PromoteMirror("old")), {"topics": ["t"]})
        for late in (
            replace(TOPIC, name="u", topic_id="c" * 32),
            EditConfigs("topic", "t", ((MIRROR, "set", "old/bb"),)),
            CopyMirrorAcls("old", (), (RULE,)),
        ):
            self.assertEqual(self.state.carry_out(late)["kind"], "UnknownMirror")
        self.state.carry_out(ReportMirrorLoss(1, 9, "late"))
        self.assertEqual(
            (self.state.topics.topics["t"].own, self.state.mirrors.losses, self.state.access.acls.rules),
            ({}, {}, {RULE}),
        )
