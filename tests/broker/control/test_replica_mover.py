"""`ReplicaMover` gives leadership back to a node that has returned, once that node's clients have too."""

from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.replica_mover import BACK_FOR_S, ReplicaMover
from nebula.model import START, Position, Voter

TIER = "quick"

ME, BACK = Voter("n1", "i"), Voter("n2", "i")
GROUP = 7


class GivingBackTests(SynchronousTestCase):
    """One group, led here, that another node should lead."""

    def setUp(self) -> None:
        self.given: list[Voter] = []
        self.steady = False
        end = Position(1, 5)
        members = SimpleNamespace(
            voters=(ME, BACK),
            learners=(),
            changing_in_marker=False,
            has_caught_up=lambda _voter: True,
            transfer=self.given.append,
        )
        replica: Any = SimpleNamespace(group=GROUP, members=members, commit=end, serving=True, elected=True)
        replicas: Any = SimpleNamespace(me=ME, groups={GROUP: replica}, crowded=False)
        self.mover = ReplicaMover(replicas, lambda _voter: True, lambda *_: None, lambda _voter: self.steady)

    def tick_for(self, begin: float, seconds: float) -> None:
        """One a second, as the node does."""
        for second in range(int(seconds) + 1):
            self.mover.tick(begin + second, {GROUP: (BACK, ME)})

    def test_no_move_before_clients_reconnect(self) -> None:
        """If this fails, after every restart of a node its partitions stand still for as long as clients do not try to
        reach it."""
        self.tick_for(0, 60)
        self.assertEqual(self.given, [])
        self.steady = True
        self.tick_for(100, BACK_FOR_S)
        self.assertEqual(self.given, [BACK])


class WorkTests(SynchronousTestCase):
    """Thousands of groups, of which one moves."""

    def test_the_others_are_left_alone(self) -> None:
        """If this failed, one group that moves would cost a large node most of its time:
        it is looked at ten times a second."""
        checked: list[int] = []

        class Goals(dict[int, Any]):
            def __getitem__(self, group: int) -> Any:
                checked.append(group)
                return super().__getitem__(group)

        members: Any = SimpleNamespace(
            voters=(ME,),
            learners=(),
            changing_in_marker=False,
            has_caught_up=lambda _voter: True,
            transfer=lambda _voter: None,
        )
        groups = {
            group: SimpleNamespace(group=group, members=members, serving=True, elected=True, commit=Position(1, 5))
            for group in range(1, 100)
        }
        replicas: Any = SimpleNamespace(me=ME, led=groups.values, groups=groups, crowded=False)
        mover = ReplicaMover(replicas, lambda _voter: False, lambda *_: None)
        goals = Goals(dict.fromkeys(groups, (ME,)))
        goals[GROUP] = (ME, BACK)
        for now, count in ((0.0, 99), (0.1, 1), (0.2, 1), (1.0, 99)):
            checked.clear()
            mover.tick(now, goals)
            self.assertEqual((len(checked), mover.moving), (count, 1))


class ArrivalTests(SynchronousTestCase):
    """One group, led here, whose reassignment ended where it began."""

    def test_the_log_says_who_the_members_are(self) -> None:
        """If this fails, a founder that makes its replica late never learns that it votes,
        and the group stands still without it."""
        reported: list[Any] = []

        def change(voters: set[Voter], _learners: set[Voter], _in_marker: bool) -> Position:
            reported.append(voters)
            members.since = Position(1, 6)
            return members.since

        members = SimpleNamespace(voters=(ME, BACK), learners=(), changing_in_marker=False, since=START, change=change)
        replica: Any = SimpleNamespace(
            group=GROUP, members=members, commit=Position(1, 5), leads=False, serving=True, elected=True
        )
        replicas: Any = SimpleNamespace(me=ME, led=lambda: [replica], groups={GROUP: replica}, crowded=False)
        mover = ReplicaMover(replicas, lambda _voter: True, lambda group, _goal: reported.append(group))
        for place, expected in ((5, [{ME, BACK}]), (5, [{ME, BACK}]), (6, [{ME, BACK}, GROUP])):
            replica.commit = Position(1, place)
            mover.tick(0, {GROUP: (ME, BACK)}, frozenset({GROUP}))
            self.assertEqual(reported, expected)
