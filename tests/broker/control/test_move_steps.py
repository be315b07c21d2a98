"""The single steps of `ReplicaMover` on node a. Each letter of a text stands for a node."""

from types import SimpleNamespace
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.replica_mover import BACK_FOR_S, CATCHING_UP, HANDED_BACK, PRESENT, SILENT, ReplicaMover
from nebula.broker.replicas.environment import CONTROLLER
from nebula.model import START, NebulaError, Position, Voter

TIER = "quick"


def nodes(letters):
    return tuple(Voter(letter, "i") for letter in letters)


def letters(voters):
    return "".join(sorted(voter.node for voter in voters))


class MoveStepTests(SynchronousTestCase):
    def lead(self, voters, learners="", *, down="", behind="", silence=0.0, before="", groups=(1,), **options):
        """Lead groups with these members. Changes are recorded, and take no effect."""
        self.steps = steps = []
        self.members = SimpleNamespace(
            voters=nodes(voters),
            learners=nodes(learners),
            voters_before=nodes(before),
            since=Position(1, 1),
            changing_in_marker=False,
            has_caught_up=lambda voter: voter.node not in behind,
            silence=lambda _voter: silence,
            transfer=lambda voter: steps.append(f"to {voter.node}"),
            keep_leadership=lambda: steps.append("keep"),
            change=self.change,
        )
        state = {
            "name": "t-0",
            "commit": Position(1, 5),
            "serving": True,
            "elected": True,
            "leads": True,
            "doubted": False,
        }
        self.groups = {
            group: SimpleNamespace(group=group, members=self.members, wake=lambda: steps.append("wake"), **state)
            for group in groups
        }
        self.replicas = SimpleNamespace(me=Voter("a", "i"), groups=self.groups, crowded=False)
        self.mover = ReplicaMover(
            self.replicas,
            lambda voter: voter.node not in down,
            lambda _group, goal: steps.append(f"reached {letters(goal)}"),
            **options,
        )

    def change(self, voters, learners, in_marker):
        self.steps.append(f"{letters(voters)}+{letters(learners)}" + " in marker" * in_marker)
        return Position(1, 6)

    def tick(self, goal, now=0.0, followers="", settled=False):
        self.steps.clear()
        self.mover.tick(
            now,
            dict.fromkeys(self.groups, nodes(goal)),
            set() if settled else set(self.groups),
            frozenset(nodes(followers)),
        )
        return self.steps

    def test_the_next_step(self):
        """If this failed, a move would remove a voter before its successor has the records, or end too early."""
        for voters, learners, goal, facts, expected in (
            ("abc", "", "abd", {}, ["abc+d"]),
            ("abc", "", "abd", {"in_marker": lambda _group: True}, ["abc+d in marker"]),
            ("abc", "", "abd", {"down": "d"}, []),
            ("abc", "d", "abd", {"behind": "d"}, []),
            ("abc", "d", "abd", {"silence": PRESENT}, []),
            ("abc", "d", "abd", {}, ["abcd+"]),
            ("abcd", "", "abd", {}, ["abd+"]),
            ("abc", "d", "abc", {}, ["abc+"]),
            ("abc", "de", "abd", {"behind": "d"}, ["abc+d"]),
            ("abcd", "", "bcd", {"down": "b", "behind": "c"}, ["to d"]),
            ("abcd", "", "bcd", {"behind": "bcd"}, []),
            ("ab", "", "b", {"before": "a", "silence": SILENT}, ["keep", "a+b"]),
            ("ab", "", "b", {"before": "a", "silence": SILENT - 0.01}, ["to b"]),
            ("ab", "", "b", {"before": "abc", "silence": SILENT}, ["to b"]),
        ):
            self.lead(voters, learners, **facts)
            self.assertEqual(
                (self.tick(goal, followers="z"), self.mover.moving), (expected, 1), (voters, learners, goal, facts)
            )

    def test_all_nodes_follow_the_controller(self):
        """If this failed, a node that is no voter would not learn of new topics and ACLs."""
        for voters, learners, down, expected in (
            ("abc", "", "", ["abc+d"]),
            ("abc", "", "d", []),
            ("abc", "d", "", []),
            ("abcd", "", "", ["abc+d"]),
            ("abc", "de", "", ["abc+d"]),
        ):
            self.lead(voters, learners, down=down, groups=(CONTROLLER,))
            self.assertEqual(self.tick("abc", followers="abcd", settled=True), expected, (voters, learners))

    def test_the_end_is_reported_after_the_commit(self):
        """If this failed, a removed replica would be deleted while it may still be needed."""
        self.lead("abcd")
        self.tick("abc")
        self.members.voters = nodes("abc")
        self.assertEqual((self.tick("abc"), self.mover.moving), ([], 1))
        self.groups[1].commit = Position(1, 6)
        self.assertEqual((self.tick("abc"), self.mover.moving), (["reached abc"], 0))

    def test_only_a_serving_leader_with_a_goal_acts(self):
        """If this failed, a deposed leader would report the end of a move."""
        self.lead("abc")
        self.assertEqual(self.tick(""), [])
        self.groups[1].serving = False
        self.assertEqual((self.tick("abc"), self.mover.moving), ([], 1))

    def test_a_leader_that_stands_waits(self):
        """If this failed, a move would be reported as finished while a re-election is about to change the members."""
        self.lead("abc")
        self.members.changing_in_marker = True
        self.assertEqual((self.tick("abc"), self.mover.moving), ([], 1))

    def test_a_doubted_leader_of_two_wakes(self):
        """If this failed, an idle leader would not notice that its second voter is silent."""
        self.lead("ab", before="a")
        self.groups[1].doubted, self.groups[1].serving = True, False
        self.assertEqual(self.tick("b"), ["wake"])

    def test_new_replicas_are_limited(self):
        """If this failed, a large move would overload the links."""
        self.lead("a", groups=range(1, CATCHING_UP + 3))
        self.assertEqual(self.tick("ab"), ["a+b"] * CATCHING_UP)

    def test_learners_that_are_down_do_not_count_toward_the_limit(self):
        """If this failed, moves to a node that is down would block all other moves, and the repair of a new disk."""
        for down, expected in (("d", ["abc+e"] * CATCHING_UP), ("", [])):
            self.lead("abc", down=down, behind="d", groups=range(1, 3 * CATCHING_UP))
            goals = dict.fromkeys(self.groups, nodes("abe"))
            for group in range(1, CATCHING_UP + 1):
                self.groups[group].members = SimpleNamespace(**vars(self.members) | {"learners": nodes("d")})
                goals[group] = nodes("abd")
            self.mover.tick(0.0, goals, set(goals))
            self.assertEqual(self.steps, expected)

    def test_only_a_fit_node_gets_its_leaderships_back(self):
        """If this failed, a node that cannot serve would lead, or get all elections at once."""
        for facts in ({}, {"down": "b"}, {"behind": "b"}, {"may_take_over": lambda *_: False}):
            self.lead("abc", groups=range(1, HANDED_BACK + 3), **facts)
            counts = [self.tick("bac", now, settled=True).count("to b") for now in (0, BACK_FOR_S - 0.1, BACK_FOR_S)]
            self.assertEqual(counts, [0, 0, 0 if facts else HANDED_BACK], facts)

    def test_no_voter_leaves_before_all_new_ones_vote(self):
        """If this failed, a move of two replicas would lower the number of copies."""
        self.lead("abcd", "e", behind="e")
        self.assertEqual(self.tick("ade"), [])

    def test_an_interruption_restarts_the_wait(self):
        """If this failed, a node that keeps failing would get its leaderships back."""
        self.lead("abc", is_stable=Mock(side_effect=[True, False, True, True]))
        steps = [[*self.tick("bac", number * BACK_FOR_S, settled=True)] for number in range(4)]
        self.assertEqual(steps, [[], [], [], ["to b"]])

    def test_a_refused_change_is_no_progress(self):
        """If this failed, a move would be reported as done although its members are not in the log."""
        self.lead("abc")
        self.members.since, self.members.change = START, Mock(side_effect=NebulaError("one at a time"))
        self.assertEqual((self.tick("abc"), self.mover.moving), ([], 1))
