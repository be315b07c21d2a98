"""Plays every history of a timed scenario."""

from collections.abc import Sequence
from contextlib import ExitStack

from nebula.model import InvariantBroken
from tests.raft.model.timed.group import TimedGroup
from tests.raft.model.timed.properties import Monitor, has_recovered
from tests.raft.model.timed.scenarios import TimedScenario

NOTICE_S = 1.6
"""The minimum duration of a fault: every timer has noticed it by then. It lasts until no unwanted condition is left."""
RECOVERY_S = 5.0
"""The maximum time from the end of the faults until the group is steady."""
STEP_S = 0.1


class TimedViolation(Exception):
    """A property is violated. The message has the history."""


def search_timed(scenario: TimedScenario) -> int:
    """Return the number of histories. :raises TimedViolation: for the shortest one that violates a property."""
    histories = list(scenario.histories())
    for events in histories:
        try:
            play(scenario, events)
        except InvariantBroken as error:
            raise TimedViolation(f"{', '.join(events)}: {error}") from error
    return len(histories)


def play(scenario: TimedScenario, events: Sequence[str]) -> None:
    """Play one history to the group's recovery. :raises InvariantBroken: a property is violated."""
    monitor = Monitor()
    with ExitStack() as patches:
        group = TimedGroup(scenario, monitor.check, patches)
        for event in events:
            group.play(event)
        noticed_at = group.world.now + (NOTICE_S if group.faulty or group.lost else 0.0)
        while group.world.now < noticed_at or monitor.since:
            _step(group)
        group.heal()
        deadline = group.world.now + RECOVERY_S
        while not has_recovered(group):
            if group.world.now > deadline:
                raise InvariantBroken(f"the group is not steady {RECOVERY_S:g} s after the last fault")
            _step(group)


def _step(group: TimedGroup) -> None:
    if group.is_moving:
        group.do_move()
    group.run(STEP_S)
