"""One group on three real hosts. The methods that begin with `do_` are the events of the timed model."""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from unittest.mock import patch

from twisted.internet.defer import Deferred

from nebula.broker.control.lone_replicas import LoneReplicas
from nebula.broker.control.replica_mover import ReplicaMover
from nebula.broker.replicas import election_queue, steady
from nebula.broker.replicas.replica import Replica
from nebula.cluster.commands import CreateTopic, RegisterNode
from nebula.cluster.state import ClusterState
from nebula.levels import NEWEST
from nebula.model import InvariantBroken, NotLeading
from nebula.raft import ChangeRefused
from nebula.raft import messages as m
from nebula.storage import NebulaLog
from tests.broker.replicas.test_dormancy import TICK, TIMEOUT, VOTERS, World
from tests.raft.model.timed.scenarios import TimedScenario

GROUP = 1


class TimedGroup:
    """The group, its faults, and the facts of its history that the properties need."""

    def __init__(self, scenario: TimedScenario, check: Callable[[TimedGroup], None], patches: ExitStack) -> None:
        self.scenario = scenario
        self._check = check
        self._patches = patches
        self.world = World(max((GROUP, *scenario.other_groups)) + 1)
        for replica in self.world.nodes["n1"].replicas.groups.values():
            replica.raft.campaign()
        self.world.run(TIMEOUT)
        if not all(replica.dormant for replica in self.running):
            raise InvariantBroken("a new, idle group does not become dormant")
        self.world.loses = self._loses
        self.lost: set[tuple[str, type]] = set()
        """The kinds of messages that are lost, with their receivers."""
        self.faulty: set[str] = set()
        """The nodes that have failed or were cut off at some time."""
        self._to_restart: set[str] = set()
        self.may_wake = False
        """Whether an event has given a replica a reason to wake."""
        self.published = self.waiting = self.acknowledged_end = 0
        self.commit = self.replica("n1").commit
        """The highest commit of any leader."""
        self.in_markers = self.is_moving = False
        self.refused = 0
        self.goal = VOTERS
        """The voters that the group must end with."""
        self._controller = ClusterState()
        """The controller's record of disks and replicas. It is empty until a disk is lost."""
        self.appended_at: dict[int, float] = {}
        """The time of each group's latest append before any fault."""
        if scenario.other_groups:
            patches.enter_context(patch.multiple(election_queue, MAX_ELECTIONS=1, MIN_ELECTIONS=1))

    def replica(self, name: str) -> Replica:
        return self.world.nodes[name].replicas.groups[GROUP]

    @property
    def running(self) -> list[Replica]:
        nodes = (node for name, node in self.world.nodes.items() if name not in self.world.cut)
        return [node.replicas.groups[GROUP] for node in nodes if GROUP in node.replicas.groups]

    @property
    def leaders(self) -> list[Replica]:
        return [replica for replica in self.running if replica.leads]

    def play(self, event: str) -> None:
        verb, *arguments = event.split()
        getattr(self, f"do_{verb}")(*arguments)
        self.run(TICK)

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / TICK)):
            self.world.run(TICK)
            self._check(self)

    def heal(self) -> None:
        """End all faults."""
        self.lost.clear()
        self.world.blocked.clear()
        for name in sorted(self._to_restart):
            self.do_restart(name)
        for name in sorted(self.world.cut):
            self._resume(name)

    def _loses(self, to, message) -> bool:
        self._check(self)
        return (to.node, type(message)) in self.lost

    def _append(self, group: int) -> Deferred[int]:
        if not self.faulty:
            self.appended_at[group] = self.world.now
        return self.world.publish(group)

    def _fail(self, name: str) -> None:
        self.faulty.add(name)
        self.may_wake = True

    def _resume(self, name: str) -> None:
        self.world.cut.remove(name)
        self.world.nodes[name].replicas.step_down_after_pause()
        self._check(self)

    # ── events of a healthy group ───────────────────────────────────────────────────────────────────────────────────

    def do_wait(self) -> None:
        self.run(0.4 * TIMEOUT)

    def do_publish(self) -> None:
        """Append one record, if a leader accepts it."""

        def acknowledged(offset: int) -> None:
            self.waiting -= 1
            self.acknowledged_end = max(self.acknowledged_end, offset + 1)

        def failed(failure) -> None:
            failure.trap(NotLeading)
            self.waiting -= 1
            self.refused += 1

        if any(leader.serving for leader in self.leaders):
            self.published += 1
            self.waiting += 1
            self._append(GROUP).addCallbacks(acknowledged, failed)

    def do_publish_to(self, other_group: str) -> None:
        if not self.faulty:
            self._append(int(other_group))

    def do_traffic(self) -> None:
        """Append so often that the group is never idle."""
        for _ in range(10):
            self.do_publish()
            self.run(3 * TICK)

    def do_configure(self, min_insync_replicas: str = "2") -> None:
        for replica in self.running:
            replica.configure(segment_bytes=200, min_durable=int(min_insync_replicas), caching=False)
            self.may_wake |= replica.is_strict

    def do_compact(self) -> None:
        """Append a record, and let every log report that it is compacted up to there."""
        self.do_publish()
        self._patches.enter_context(patch.object(NebulaLog, "compacted", self.acknowledged_end))

    def do_wake(self, name: str) -> None:
        self.may_wake = True
        self.replica(name).wake()

    def do_reconnect(self, name: str) -> None:
        self.world.meet(name)

    def do_late_resignation(self, name: str) -> None:
        """Deliver a call `resigned` that n1 made in the term before."""
        self.world.nodes[name].peer_calls.answer("resigned", [list(VOTERS[0]), [[GROUP, self.replica(name).term - 1]]])

    def do_audit_often(self) -> None:
        self._patches.enter_context(patch.object(steady, "AUDIT_S", TIMEOUT))
        for node in self.world.nodes.values():
            node.dormancy.steady._audit_at = self.world.now + TIMEOUT

    # ── changes of members ──────────────────────────────────────────────────────────────────────────────────────────

    def do_change_slowly(self) -> None:
        """Let n1 stand to name the members in a marker, with a slow sync of its ballot."""
        self.may_wake = True
        leader, ballots = self.replica("n1"), []
        with patch.object(leader, "ballot_persisted", ballots.append):
            leader.members.change(set(VOTERS), set(), in_marker=True)
            self.do_wait()
        leader.ballot_persisted(*ballots)

    def do_change(self) -> None:
        """Let the leader stand to name the members in a marker, and append one record meanwhile."""
        self.may_wake = self.in_markers = True
        for leader in (each for each in self.leaders if each.serving):
            with suppress(NotLeading, ChangeRefused):
                leader.members.change(set(VOTERS), set(), in_marker=True)
        self.do_publish()

    def do_shrink(self, changes_in: str) -> None:
        """Leave n1 as the only voter, and make n1 and n2 the goal. Members change in "markers" or in "entries"."""
        self.faulty |= {"n2", "n3"}
        self.may_wake = True
        self.goal, self.is_moving = VOTERS[:2], True
        self.in_markers = changes_in == "markers"
        for voters in (VOTERS[:2], VOTERS[:1]):
            self.replica("n1").members.change(set(voters), set(), self.in_markers)
            self.run(2 * TICK)

    def do_move(self) -> None:
        """Take one step toward the goal."""
        for node in self.world.nodes.values():
            mover = ReplicaMover(node.replicas, node.connected, lambda *_: None, in_marker=lambda _: self.in_markers)
            mover.tick(self.world.now, {GROUP: self.goal}, {GROUP})
            LoneReplicas(node.replicas, node.peer_calls).tick(self.world.now, self._controller)

    # ── faults ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def do_lose_appends(self, *names: str) -> None:
        self.may_wake = True
        self.lost |= {(name, m.Append) for name in names}

    def do_miss(self, *names: str) -> None:
        """Append one record, and drop its messages to these nodes."""
        before = set(self.lost)
        self.do_lose_appends(*names)
        self.do_publish()
        self.lost = before

    def do_only_vote(self, name: str) -> None:
        """The node still votes, but no longer responds to a leader."""
        self._fail(name)
        self.lost |= {(name, m.Append), (name, m.Heartbeat)}

    def do_deafen(self, name: str) -> None:
        """The node receives nothing, but its own messages arrive."""
        self._fail(name)
        self.world.blocked |= {(other, name) for other in self.world.nodes}

    def do_isolate(self, name: str) -> None:
        self.do_deafen(name)
        self.world.blocked |= {(name, other) for other in self.world.nodes}

    def do_hang(self, name: str) -> None:
        self._fail(name)
        self.world.cut.add(name)

    def do_pause(self, name: str, seconds: str) -> None:
        self.do_hang(name)
        self.run(float(seconds))
        self._resume(name)

    def do_kill(self, name: str) -> None:
        self.do_hang(name)
        self._to_restart.add(name)
        for other in sorted(self.world.nodes.keys() - {name}):
            self.world.nodes[other].died(name)

    def do_restart(self, name: str) -> None:
        self._fail(name)
        before = self.world.nodes[name].replicas.groups.get(GROUP)
        self.world.restart(name)
        if before is not None and before.leads:
            self.waiting = 0  # its producers see their connections close
        if before is not None and self.replica(name).raft.voters != before.raft.voters:
            raise InvariantBroken(f"membership rule 2: a restart changes the voters of {name}")

    def do_corrupt(self, name: str) -> None:
        """Restart with a quarantined log, so that the node cannot stand."""
        self.do_restart(name)
        replica = self.replica(name)
        replica.raft.quarantine = replica.end._replace(offset=replica.end.offset + 1)

    def do_lose_disk(self, name: str) -> None:
        """The node returns with an empty disk and registers it. Its new replica replaces the old one in the goal."""
        self._fail(name)
        self.world.replace_disk(name)
        self.goal = tuple(self.world.nodes[voter.node].me for voter in self.goal)
        for voter in self.goal:
            self._controller.carry_out(RegisterNode(*voter, "127.0.0.1", 5001, founded=NEWEST))
        partition = GROUP, tuple(voter.node for voter in self.goal)
        self._controller.carry_out(
            CreateTopic("t", "t", (partition,), {"nebula.restoring": str(self.in_markers).lower()})
        )

    def do_raise_term(self, name: str) -> None:
        """An unknown fault: a follower is in the next term, and neither wakes nor audits itself."""
        self._fail(name)
        replica = self.replica(name)
        replica.raft.become_follower(replica.term + 1, VOTERS[1])
        self.world.nodes[name].dormancy.steady._audit_at = float("inf")

    def do_forget(self, name: str) -> None:
        """An unknown fault: a running node loses its replica, and tells nobody."""
        self._fail(name)
        self._to_restart.add(name)
        del self.world.nodes[name].replicas.groups[GROUP]
