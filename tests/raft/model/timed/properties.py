"""The properties of the timed model."""

from collections.abc import Iterator

from nebula.broker.replicas.dormancy import IDLE_CHECK_INTERVAL_S
from nebula.broker.replicas.replica import Replica
from nebula.model import InvariantBroken
from tests.broker.replicas.test_dormancy import TIMEOUT, VOTERS
from tests.raft.model.timed.group import TimedGroup

Findings = Iterator[tuple[str, float]]
"""Unwanted conditions that hold now, each with the seconds for which it is allowed."""
NEVER = 0.0


class Monitor:
    """Measures how long each unwanted condition has lasted."""

    def __init__(self) -> None:
        self.since: dict[str, float] = {}

    def check(self, group: TimedGroup) -> None:
        """:raises InvariantBroken: a condition has lasted too long."""
        now, conditions = group.world.now, dict(_of_group(group))
        self.since = {text: self.since.get(text, now) for text in conditions}
        for text, limit_s in conditions.items():
            if now - self.since[text] >= limit_s:
                raise InvariantBroken(f"{text}, for {limit_s:g} s" if limit_s else text)


def has_recovered(group: TimedGroup) -> bool:
    """Whether all replicas are dormant voters of one leader, and have committed its whole log."""
    members = [group.replica(voter.node) for voter in group.goal]
    return not group.waiting and any(
        leader.serving
        and set(leader.raft.voters) == set(group.goal)
        and all(_agrees(member, leader) for member in members)
        for leader in group.leaders
    )


def _agrees(replica: Replica, leader: Replica) -> bool:
    state = replica.term, replica.leader, replica.commit
    return replica.dormant and state == (leader.term, leader.raft.me, leader.end)


def _of_group(group: TimedGroup) -> Findings:
    leaders = group.leaders
    group.commit = max([group.commit, *(leader.commit for leader in leaders)])
    serving = sum(leader.serving for leader in leaders)
    if serving > 1:
        yield "durability rule 6: a leader serves reads after it was replaced", NEVER
    if not serving:
        yield "the group has no leader", group.scenario.failover_s
    if group.refused and not group.faulty:
        yield "a healthy leader fails a producer's request", NEVER
    if group.waiting:
        yield "a producer gets no response", 2.5 * TIMEOUT
    if group.scenario.other_groups and not _elects_in_order(group):
        yield "a group holds its election before one with a later append", NEVER
    for replica in group.running:
        yield from _of_replica(group, replica)
    for leader in leaders:
        yield from _of_leader(group, leader)


def _elects_in_order(group: TimedGroup) -> bool:
    """Whether the groups that have left their first term are those with the latest appends."""
    latest_first = sorted(group.appended_at, key=group.appended_at.__getitem__, reverse=True)
    is_waiting = [all(replica.term == 1 for replica in group.world.of(each)) for each in latest_first]
    return is_waiting == sorted(is_waiting)


def _of_replica(group: TimedGroup, replica: Replica) -> Findings:
    if replica.commit > group.commit:
        yield "a follower commits records that no leader has committed", NEVER
    if not group.faulty and replica.raft.elector.campaign is not None and replica.raft.me != VOTERS[0]:
        yield "a follower stands against a healthy leader", NEVER
    if not (replica.dormant or group.may_wake):
        yield "a steady replica wakes without a reason", NEVER


def _of_leader(group: TimedGroup, leader: Replica) -> Findings:
    if leader.serving and leader.high_watermark < group.acknowledged_end:
        yield "a leader lacks an acknowledged record", NEVER
    if group.in_markers and leader.end.offset > group.published:
        yield "membership rule 4: a change of members takes an offset", NEVER
    if group.in_markers and leader.serving and leader.records_end < group.acknowledged_end:
        yield "a marker hides a record", NEVER
    if not leader.steady:
        return
    if leader.compacted < leader.log.compacted:
        yield "a steady leader does not learn that its followers are compacted", 0.5 * TIMEOUT
    if leader.is_strict and group.world.now - leader.appended_at < IDLE_CHECK_INTERVAL_S / 2:
        yield "a leader that needs all replicas is steady under traffic", NEVER
    for voter, progress in leader.raft.lead.peers.items():
        if progress.probing and not group.faulty:
            yield f"a leader probes {voter.node} without the timers that repeat a probe", NEVER
        if progress.in_flight and not progress.probing:
            yield f"a steady leader waits for {voter.node} without probing it", 1.5 * TIMEOUT
