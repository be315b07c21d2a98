"""Reassigns the groups that this node leads towards the controller's goal, one membership change at a time.

The controller's assignment is the goal, and each group's own log is authoritative (membership rule 2). Each step is one
entry in the group's log: add a learner, promote it once it has caught up, and remove a voter once all desired voters
are present. A leader that is to be removed transfers leadership first. Once the desired membership is committed, the
controller is notified, and only then do the removed nodes delete their files.
"""

from collections.abc import Callable, Iterable, Mapping, Set

from attrs import define
from twisted.logger import Logger

from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.rounds import Rounds
from nebula.model import START, GroupID, NebulaError, Position, Voter

CATCHING_UP = 8
"""The number of new replicas that this node feeds concurrently. Each may have a 4 MiB window in flight, and the links'
queues are bounded too. The others wait until these have caught up.
"""
HANDED_BACK = 20
"""Leaderships returned to preferred leaders per tick. Each is an election, and a returning node may be preferred by
thousands of groups.
"""
SILENT = 0.7
"""Election timeouts of silence after which the second of two voters is demoted to learner. After a full one, the leader
steps down and neither can be elected alone; before half of one, a busy node's heartbeat may just be late.
"""
PRESENT = 0.5
"""Election timeouts within which a learner was heard before it becomes a voter.
This is less than `SILENT`, so that a silent node does not go back and forth between the two."""
REST_S = 0.9
"""Seconds between checks of groups that are not moving, so that the faster ticks for moving groups skip them."""
BACK_FOR_S = 2.0
"""How long a preferred leader must have been ready at every tick, to show that it is back and stable."""


@define(eq=False, repr=False, slots=False)
class ReplicaMover:
    """Reassigns groups and restores preferred leaders. Ticked once a second, and more often while groups move."""

    log = Logger()

    _replicas: Replicas
    _connected: Callable[[Voter], bool]
    """Whether a voter's node is connected and sends heartbeats. A hung node keeps its connections."""
    _reached: Callable[[GroupID, tuple[Voter, ...]], None]
    """Called with a group and its target voters once they are committed,
    if the group was reassigned or a report was requested."""
    _is_stable: Callable[[Voter], bool] = lambda _voter: True
    """Whether a node has been up long enough for clients to connect immediately. A client that just failed to
    connect backs off (librdkafka: up to 10 s), and the returned partitions would wait as long.
    """
    _in_marker: Callable[[GroupID], bool] = lambda _group: False
    """Whether a group's members change in term markers, so that each step is a re-election (membership rule 4)."""
    _may_take_over: Callable[[Replica, Voter], bool] = lambda _replica, _voter: True
    """Whether a voter is as fit to lead a group as this node."""

    def __attrs_post_init__(self) -> None:
        self._ready_since: dict[GroupID, float] = {}
        """For each group, since when its preferred leader has been ready to take over."""
        self._changed: dict[GroupID, Position] = {}
        """Where this leader's last change of a group's members ends."""
        self._feeding: set[GroupID] = set()
        self._busy: set[GroupID] = set()
        """Groups led here that are not at their goal, as of the last tick."""
        self._rounds = Rounds(self._replicas.groups)
        self._rest_at = float("-inf")
        """The time of the next check of groups that are not moving."""
        self.handing = 0
        """Leaderships given back to preferred leaders in the last tick."""

    def tick(
        self,
        now: float,
        goals: Mapping[GroupID, tuple[Voter, ...]],
        unsettled: Set[GroupID] = frozenset(),
        followers: frozenset[Voter] = frozenset(),
    ) -> None:
        """Take one step in every group that needs one.

        :param goals: the wanted voters of every group, preferred leader first.
        :param unsettled: groups whose completion must be reported.
        :param followers: all nodes; each follows the controller's log, as a voter or a learner.
        """
        led = [replica for replica in self._due(now, unsettled) if goals.get(replica.group)]
        self._forget()
        self._feeding = {replica.group for replica in led if replica.group != CONTROLLER and self._feeds(replica)}
        self.handing = 0
        self._busy = set()
        for replica in led:
            group, goal = replica.group, goals[replica.group]
            if group in unsettled and self._take_back(replica):
                self._busy.add(group)
                continue
            if not replica.serving or replica.members.changing_in_marker:
                if group in unsettled or group in self._changed:
                    self._busy.add(group)
                continue
            if self._step(replica, goal, followers if group == CONTROLLER else frozenset()):
                self._busy.add(group)
                continue
            self._preferred(replica, goal[0], now)
            if group in unsettled and self._recorded(replica):
                self._reached(group, goal)
            elif group in unsettled:
                self._busy.add(group)

    @property
    def moving(self) -> int:
        """Groups led here that are not at their goal, as of the last tick."""
        return len(self._busy)

    def _feeds(self, replica: Replica) -> bool:
        """Whether a group counts toward `CATCHING_UP`. A learner that is down receives nothing, and must not block
        the other groups."""
        return replica.members.changing_in_marker or any(map(self._connected, replica.members.learners))

    def _forget(self) -> None:
        """Forget changes that are committed, and all about groups that are not led here any more."""
        groups = self._replicas.groups
        self._changed = {g: end for g, end in self._changed.items() if g in groups and end > groups[g].commit}
        self._ready_since = {g: at for g, at in self._ready_since.items() if g in groups and groups[g].serving}

    def _due(self, now: float, unsettled: Set[GroupID]) -> Iterable[Replica]:
        """The groups to check: those being reassigned, and periodically some of the others."""
        due = {CONTROLLER, *self._busy, *unsettled, *self._ready_since}
        if now >= self._rest_at:
            self._rest_at = now + REST_S
            due.update(replica.group for replica in self._rounds.some())
        found = (self._replicas.groups.get(group) for group in sorted(due))
        return [replica for replica in found if replica is not None and replica.elected]

    def _step(self, replica: Replica, goal: tuple[Voter, ...], followers: frozenset[Voter]) -> bool:
        """Take one step if the group's members differ from the target. Returns whether they differ."""
        members = replica.members
        if members.voters == goal and not (members.learners or followers):
            return False  # unchanged since creation; with thousands of groups this runs thousands of times a second
        voters, learners = set(members.voters), set(members.learners)
        wanted, welcome = set(goal), set(goal) | followers
        outside = next((v for v in sorted(followers - voters - learners) if self._connected(v)), None)
        if voters == wanted and learners <= followers and outside is None:
            return False
        new = next((v for v in goal if v not in voters and self._connected(v)), None)
        gone = next((v for v in members.voters if v not in wanted), None)
        if new is not None and new not in learners:
            self._add(replica, voters, learners | {new})
        elif outside is not None:
            self._change(replica, voters, learners | {outside})
        elif new is not None and members.has_caught_up(new) and members.silence(new) < PRESENT:
            self._change(replica, voters | {new}, learners - {new})
        elif gone is not None and wanted <= voters:
            self._remove(replica, gone, goal, followers)
        elif not learners <= welcome:
            self._change(replica, voters, learners & welcome)
        return True

    def _take_back(self, replica: Replica) -> bool:
        """Demote a silent second voter to learner, and return whether that was necessary.

        When one replica has become two, as during a reassignment, both are needed for every decision. The leader can
        still make this one alone.
        """
        members, me = replica.members, self._replicas.me
        other = next((v for v in members.voters if v != me), None)
        if len(members.voters) != 2 or other is None or not replica.leads or members.voters_before != (me,):
            return False
        if replica.doubted:
            replica.wake()  # an idle steady leader has no timer that measures the silence
        if members.silence(other) < SILENT:
            return False
        self.log.warn(
            "{name}: {new} was taking over this replica and stopped responding; "
            "it becomes a voter again when it returns",
            name=replica.name,
            new=other.node,
        )
        members.keep_leadership()  # a node that does not respond must not take over
        self._change(replica, {me}, {*members.learners, other})
        return True

    def _add(self, replica: Replica, voters: set[Voter], learners: set[Voter]) -> None:
        if replica.group in {CONTROLLER, *self._feeding} or len(self._feeding) < CATCHING_UP:
            self._feeding.add(replica.group)
            self._change(replica, voters, learners)

    def _remove(self, replica: Replica, gone: Voter, goal: tuple[Voter, ...], followers: frozenset[Voter]) -> None:
        members = replica.members
        if gone != self._replicas.me:
            self._change(replica, set(members.voters) - {gone}, set(members.learners) | ({gone} & followers))
            return
        successor = next((v for v in goal if self._connected(v) and members.has_caught_up(v)), None)
        if successor is not None:
            members.transfer(successor)  # its successor removes it, without an election in between

    def _recorded(self, replica: Replica) -> bool:
        """Whether the log has a committed membership entry. An earlier leader's entry is committed once this leader is
        serving.

        If the membership never changed, only the founders know it: the controller gave it to them at creation and is
        about to forget it. A founder that has not created its replica yet would never learn that it is a voter.
        """
        members = replica.members
        if members.since == START:
            self._change(replica, set(members.voters), set(members.learners))
            return False
        changed = self._changed.get(replica.group)
        return changed is None or changed <= replica.commit

    def _change(self, replica: Replica, voters: set[Voter], learners: set[Voter]) -> None:
        try:
            self._changed[replica.group] = replica.members.change(voters, learners, self._in_marker(replica.group))
        except NebulaError as refused:  # one change at a time: the next tick retries
            self.log.debug("{name}: membership change rejected: {why}", name=replica.name, why=refused)

    def _may_hand_back(self) -> bool:
        return self.handing < HANDED_BACK and not self._replicas.crowded

    def _preferred(self, replica: Replica, preferred: Voter, now: float) -> None:
        group, members = replica.group, replica.members
        if preferred == self._replicas.me:
            return
        is_ready = self._connected(preferred) and self._is_stable(preferred) and members.has_caught_up(preferred)
        if not (is_ready and self._may_take_over(replica, preferred)):
            self._ready_since.pop(group, None)
        elif self._ready_since.setdefault(group, now) <= now - BACK_FOR_S and self._may_hand_back():
            self.handing += 1
            del self._ready_since[group]
            members.transfer(preferred)
