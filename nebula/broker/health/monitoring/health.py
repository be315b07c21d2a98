"""Liveness and readiness. A node is ready when it has joined,
and its replicas have everything that their leaders had when asked."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from attrs import define
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.control.links import Links
from nebula.broker.control.lost_quorum import is_quorum_lost
from nebula.broker.control.view import ClusterView
from nebula.broker.health.fitness.service import NodeFitness
from nebula.broker.health.monitoring.calls import get_high_watermarks
from nebula.broker.process.clock import Clock, pause
from nebula.broker.process.counters import Sample
from nebula.broker.process.repeated import Repeated
from nebula.broker.process.turns import Pace, Turns, WaitList
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.errors.words import NO_QUORUM_LEFT, format_count
from nebula.model import GroupID, NebulaError, NodeName, Offset, Voter

GRACE_S = 1.0
"""Seconds for a replica to reach its leader's earlier position.
Under load some records are always in flight, which is not lag."""
ELECTION_S = 2.0
"""Seconds for the election of a hung leader's successor."""
POLL_INTERVAL_S = 0.05
CHECK_COST_US = 1
"""The cost of checking one replica, in units of `Pace`.

It is understated on purpose, because a starting node has few reactor turns to spare.
"""
LOST_DISK = "its disk is new, and the vote belongs to the old disk"
REPLACED = "it no longer leads them"
ISOLATED = "this node is cut off from the majority"
FIRST_WARNING_S = 5.0
WARN_EVERY_S = 60.0
MAX_NAMED_REPLICAS = 5
"""The number of replicas named in a response; the rest are counted."""


@define(eq=False, repr=False, slots=False, kw_only=True)
class Health:
    """Serves /healthz, /readyz, and the supervisor's checks."""

    log = Logger()

    _cluster: ClusterView
    _replicas: Replicas
    _links: Links
    _clock: Clock
    _awaited: Callable[[], str]
    """Returns why an empty node belongs to no cluster yet."""
    _refusals: Callable[[], list[str]] = list
    """Returns why the other nodes reject this one."""
    _fitness: NodeFitness | None = None

    def __attrs_post_init__(self) -> None:
        self._stopping = self._disk_failed = False
        self._check: Deferred[list[str]] | None = None
        self._waiters = WaitList[list[str]]()
        self._warn_at = self._clock.seconds() + FIRST_WARNING_S

    def stopping(self) -> None:
        """Note that the node has begun to stop."""
        self._stopping = True

    def disk_failed(self) -> None:
        """Note that the node stops because it cannot write."""
        self._disk_failed = True

    def samples(self) -> Iterator[Sample]:
        """Metrics: readiness, and partitions without a leader."""
        yield "nebula_ready", (), float(self._cluster.caught_up and not self._stopping and not self._findings())
        leaderless, reached = Counter[str](), set[Voter | None]()
        for group, replica in self._replicas.groups.items():
            if replica.leader in reached:
                continue
            if self._cluster.live_leader(group)[0] is None:
                leaderless[replica.name.rpartition("-")[0] or replica.name] += 1
            elif replica.leader is not None:
                reached.add(replica.leader)
        leaderless.update(self._unreachable_partitions())
        for name, count in sorted(leaderless.items()):
            yield "nebula_partitions_without_leader", (name,), count

    def _unreachable_partitions(self) -> Iterator[str]:
        """Yield the topic of each partition whose replicas are all on unreachable nodes,
        because no node with a replica reports those."""
        state = self._cluster.state
        down = {name for name in state.nodes if not self._cluster.is_there(name)}
        if not down or not self._cluster.caught_up:
            return
        for name, topic in state.topics.topics.items():
            yield from (name for info in topic.partitions if down.issuperset(info.hosts))

    def tick(self) -> None:
        """Log which voters a starting node is waiting for."""
        now = self._clock.seconds()
        if self._cluster.caught_up or self._stopping or now < self._warn_at:
            return
        missing = self.without_controller()
        if missing:
            self._warn_at = now + WARN_EVERY_S
            text = "{node} cannot serve clients yet ({missing}). Start these nodes with their data directories"
            self.log.warn(text, node=self._cluster.me.node, missing=missing)

    def alive(self) -> str:
        """Return why the node is not live, or an empty string.
        A response already proves that the reactor is running."""
        if self._fitness is not None and self._fitness.is_disk_dead:
            return "the disk has completed no fsync for a minute"
        return "the node is stopping: its disk failed" if self._disk_failed else ""

    def _findings(self) -> list[str]:
        """The reasons why the node is not fit to lead."""
        return self._fitness.findings() if self._fitness is not None else []

    def ready(self) -> Deferred[list[str]]:
        """Fire with the reasons why the node is not ready; empty if it is. Concurrent callers share one check."""
        result = self._waiters.add()
        if self._check is None:
            self._check = Deferred.fromCoroutine(self._unready_reasons())
            self._check.addBoth(self._finish_check)
        return result

    def _finish_check(self, outcome: list[str] | Failure) -> None:
        self._check = None
        self._waiters.fire(
            outcome
            if isinstance(outcome, list)
            else [f"readiness could not be determined: {outcome.getErrorMessage()}"]
        )

    async def _unready_reasons(self) -> list[str]:
        if self._stopping:
            return ["the node is stopping"]
        if self._disk_failed:
            return [self.alive()]
        if findings := self._findings():
            return findings
        if not self._cluster.formed:
            return [f"the node has not joined a cluster yet: {self._awaited()}"]
        if not self._cluster.caught_up:
            state = self._cluster.state
            if state.nodes and not state.is_migrated:
                return [self.without_controller() or "the cluster is being migrated from an older release"]
            return [self.without_controller() or "the node is not registered with the cluster yet"]
        high_watermarks, reasons = await self._leader_high_watermarks()
        if findings := self._findings():
            return findings
        reasons += self._refusals()
        behind, non_voting = list(high_watermarks.items()), await self._non_voting_replicas()
        deadline = self._clock.seconds() + GRACE_S
        while True:
            # A replica that has caught up once is not checked again: a starting node may have thousands, and is busy.
            while behind and not self._is_behind(*behind[-1]):
                behind.pop()
            while non_voting and not self._non_voting_reason(non_voting[-1][0]):
                non_voting.pop()
            if not behind and not non_voting:
                return reasons
            if self._clock.seconds() >= deadline:
                lagging = {group: offset for group, offset in behind if self._is_behind(group, offset)}
                return reasons + self._describe_lagging(lagging) + self._describe_non_voting(non_voting)
            await pause(self._clock, POLL_INTERVAL_S)

    def without_controller(self) -> str:
        """Name the controller's missing voters if it has no leader for lack of them;
        otherwise return an empty string."""
        controller = self._replicas.groups.get(CONTROLLER)
        if controller is None or self._cluster.live_leader(CONTROLLER)[0] is not None:
            return ""
        absent = self._missing_voters(controller)
        text = f"no leader: {controller.name}; voters missing: {_format_voters(absent)}" if absent else ""
        if is_quorum_lost(self._cluster, self._replicas):
            return f"{text}, {NO_QUORUM_LEFT}"
        if text and controller.former_end_unknown:
            text += (
                f"; the vote of {self._cluster.me.node} makes no majority, because its files were corrupt (NEB-1303)"
            )
        return text

    def _is_lost(self, group: GroupID) -> bool:
        """Whether this node has the partition's only replica, on a new disk.
        Waiting does not help it, so readiness ignores it."""
        replica = self._replicas.groups.get(group)
        if replica is None or replica.members.voters or replica.log.quarantine is not None:
            return False
        info = self._cluster.partition(group)
        return info is not None and info.hosts == (self._cluster.me.node,)

    def _is_behind(self, group: GroupID, high_watermark: Offset) -> bool:
        replica = self._replicas.groups.get(group)
        return replica is not None and replica.end.offset < high_watermark and not self._is_leaving(replica)

    def _is_leaving(self, replica: Replica) -> bool:
        """Whether an abandoned reassignment created this replica, and it has no vote. It will never catch up, and is
        deleted only when the partition's next reassignment ends."""
        if self._cluster.me in replica.members.voters:
            return False
        info = self._cluster.partition(replica.group)
        return info is not None and self._cluster.me.node in info.leaving

    async def _non_voting_replicas(self) -> list[tuple[GroupID, str]]:
        """This node's replicas that do not count as voters yet, with their names. Their partitions have one voter fewer
        than it seems, and could lose their majority if another node were stopped.
        """
        node, controller = self._cluster.me.node, self._replicas.groups.get(CONTROLLER)
        non_voting: list[tuple[GroupID, str]] = []
        if (
            controller is not None
            and node in {voter.node for voter in controller.members.voters}
            and self._non_voting_reason(CONTROLLER)
        ):
            non_voting.append((CONTROLLER, controller.name))
        pace = Pace(Turns(self._clock))
        for name, topic in list(self._cluster.state.topics.topics.items()):
            async for index, info in pace.through(enumerate(topic.partitions), CHECK_COST_US):
                if (
                    node in info.replicas
                    and self._non_voting_reason(info.group)
                    and self._cluster.topic(name) is not None
                ):
                    non_voting.append((info.group, f"{name}-{index}"))
        return non_voting

    def _describe_non_voting(self, non_voting: list[tuple[GroupID, str]]) -> list[str]:
        """Describe the unready replicas, grouped by reason."""
        by_reason: dict[str, list[str]] = {}
        for group, name in non_voting:
            by_reason.setdefault(self._non_voting_reason(group), []).append(name)
        by_reason.pop("", None)
        return [f"{why}: {_abbreviate(rows)}" for why, rows in sorted(by_reason.items())]

    def _non_voting_reason(self, group: GroupID) -> str:
        """Why a replica does not count; empty if it does."""
        replica = self._replicas.groups.get(group)
        if replica is None:
            return "not open on this node (if this persists, see the log)"
        if replica.stopped:
            return "stopped because of corruption"
        if replica.log.quarantine is not None:
            return "corrupt, being repaired from the leader"
        me, voters = self._cluster.me, replica.members.voters
        if me not in voters:
            return "" if self._is_lost(group) else "not a voter yet"
        # Until the old disk is removed, three replicas are three of four voters, and tolerate no failure.
        return "the old disk is still a voter" if any(each.node == me.node and each != me for each in voters) else ""

    async def _leader_high_watermarks(self) -> tuple[dict[GroupID, Offset], list[str]]:
        """The high watermarks of the local replicas' leaders, and the reasons why some are unknown.

        While another node is restarted or hangs, its partitions have no leader for a moment, or one that has just gone.
        That is not this node's fault, and counts only if it lasts.
        """
        high_watermarks: dict[GroupID, Offset] = {}
        deadline, may_extend = self._clock.seconds() + GRACE_S, True
        pending = sorted(self._replicas.groups)  # the controller, group 0, is named first
        while True:
            await self._wait_for_leaders(pending, deadline)
            by_leader, leaderless = await self._group_by_leader(pending)
            unresponsive = await self._request_high_watermarks(by_leader, high_watermarks)
            pending = sorted([*leaderless, *(group for leader in unresponsive for group in by_leader[leader])])
            if may_extend and REPLACED in unresponsive.values():
                deadline, may_extend = self._clock.seconds() + ELECTION_S, False
            if not pending or self._clock.seconds() >= deadline or self._findings():
                break
            await pause(self._clock, POLL_INTERVAL_S)
        reasons = []
        if leaderless:
            absent = {
                name: why for replica in leaderless.values() for name, why in self._missing_voters(replica).items()
            }
            voters = _format_voters(absent)
            names = _abbreviate([replica.name for replica in leaderless.values()])
            reasons.append(f"no leader: {names}" + (f"; voters missing: {voters}" if voters else ""))
        return high_watermarks, reasons + [
            f"{leader} did not report the offsets of its partitions: {error}" for leader, error in unresponsive.items()
        ]

    async def _wait_for_leaders(self, groups: Iterable[GroupID], deadline: float) -> None:
        """Wait until all these groups have a leader, or until the deadline. A group with a leader is not checked again:
        a starting node may have thousands without one, for a long time.
        """
        waiting, pace = list(groups), Pace(Turns(self._clock))
        while waiting:
            group = waiting[-1]
            if (
                group not in self._replicas.groups
                or self._cluster.live_leader(group)[0] is not None
                or self._is_lost(group)
            ):
                waiting.pop()
                if pace.spend(CHECK_COST_US):
                    await pace.rest()
            elif self._clock.seconds() < deadline:
                await pause(self._clock, POLL_INTERVAL_S)
            else:
                return

    async def _group_by_leader(
        self, groups: Iterable[GroupID]
    ) -> tuple[dict[NodeName, list[GroupID]], dict[GroupID, Replica]]:
        """Return the groups to query at each remote leader, and the replicas whose groups have no leader."""
        by_leader: dict[NodeName, list[GroupID]] = {}
        leaderless: dict[GroupID, Replica] = {}
        async for group in Pace(Turns(self._clock)).through(groups, CHECK_COST_US):
            replica = self._replicas.groups.get(group)
            if replica is None:
                continue
            leader = self._cluster.live_leader(group)[0]
            if leader is None and not self._is_lost(group):
                leaderless[group] = replica
            elif leader is not None and leader != self._cluster.me.node:
                by_leader.setdefault(leader, []).append(group)
        return by_leader, leaderless

    async def _request_high_watermarks(
        self, by_leader: dict[NodeName, list[GroupID]], high_watermarks: dict[GroupID, Offset]
    ) -> dict[NodeName, str]:
        """Add the responses to `high_watermarks`. Return the leaders that did not respond, with the reasons."""
        unresponsive: dict[NodeName, str] = {}
        for leader, groups in by_leader.items():
            try:
                call = self._links.peer_calls.ask(leader, get_high_watermarks, groups)
                response = await self._while_leading(leader, groups, call)
            except NebulaError as error:
                unresponsive[leader] = str(error)
            except CancelledError:
                unresponsive[leader] = ISOLATED if self._is_isolated_from(leader) else REPLACED
            else:
                high_watermarks.update(response)
        return unresponsive

    async def _while_leading(self, leader: NodeName, groups: list[GroupID], call: Deferred[Any]) -> Any:
        """Wait for a call's result, and cancel that when `leader` leads none of the groups, or when this node is unfit,
        or is isolated and so misses the elections. A call to a hung or unreachable node takes ten seconds.
        """
        led, waiting = list(groups), Deferred[Any]()
        call.chainDeferred(waiting)

        def check(_late: float) -> None:
            while led and self._cluster.live_leader(led[-1])[0] != leader:
                led.pop()
            if not led or self._is_isolated_from(leader) or self._findings():
                waiting.cancel()

        timer = Repeated(self._clock, check, lambda: POLL_INTERVAL_S)
        timer.start()
        try:
            return await waiting
        finally:
            timer.stop()

    def _is_isolated_from(self, leader: NodeName) -> bool:
        return not self._cluster.is_there(leader) and self._cluster.is_isolated

    def _missing_voters(self, replica: Replica) -> dict[str, str]:
        """The missing voters and the reason for each: the node must be started, or its old disk put back."""
        up = self._cluster.up()
        return {
            voter.node: LOST_DISK if voter.node in up else "unreachable"
            for voter in replica.members.voters
            if up.get(voter.node) != voter.incarnation
        }

    def _describe_lagging(self, high_watermarks: dict[GroupID, Offset]) -> list[str]:
        if not high_watermarks:
            return []
        groups = self._replicas.groups
        rows = [
            f"{groups[group].name} ({format_count(high_watermark - groups[group].end.offset, 'record')} behind)"
            for group, high_watermark in high_watermarks.items()
            if group in groups
        ]
        return [f"not caught up: {_abbreviate(rows)}"]


def _format_voters(absent: dict[str, str]) -> str:
    return ", ".join(f"{name} ({why})" for name, why in sorted(absent.items()))


def _abbreviate(rows: list[str]) -> str:
    more = len(rows) - MAX_NAMED_REPLICAS
    return ", ".join(rows[:MAX_NAMED_REPLICAS]) + (f" and {more} more" if more > 0 else "")


def led_high_watermarks(replicas: Replicas, groups: list[GroupID]) -> list[tuple[GroupID, Offset]]:
    """(group, high watermark) for each of `groups` that this node leads."""
    found = ((group, replicas.groups.get(group)) for group in groups)
    return [(group, replica.high_watermark) for group, replica in found if replica is not None and replica.serving]
