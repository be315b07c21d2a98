"""The scenarios of the timed model."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product


@dataclass(frozen=True, kw_only=True)
class TimedScenario:
    """The events that may happen to a steady group that n1 leads. `group.py` explains them."""

    name: str
    start: tuple[str, ...] = ()
    """The events with which every history begins."""
    events: tuple[str, ...]
    """The events that may follow, in any order and repeatedly."""
    faults: tuple[str, ...] = ()
    """Further events, of which a history has at most one."""
    length: int = 2
    """The maximum number of events after the start."""
    failover_s: float = 4.0
    """The maximum time for which the group has no leader."""
    other_groups: tuple[int, ...] = ()
    """Groups that compete with the modeled one for a single election at a time.
    Odd numbers have the same first candidate."""

    def histories(self) -> Iterator[tuple[str, ...]]:
        """Yield all histories, the shortest first."""
        for length in range(1, self.length + 1):
            for events in product((*self.events, *self.faults), repeat=length):
                if sum(event in self.faults for event in events) <= 1:
                    yield *self.start, *events


# fmt: off
TIMED_SCENARIOS = {scenario.name: scenario for scenario in (
    TimedScenario(name="healthy steady groups",
                  events=("publish", "traffic", "configure", "compact", "wake n1", "wake n2", "late_resignation n2",
                          "change_slowly")),
    TimedScenario(name="lost appends", events=("publish", "miss n3"), faults=("lose_appends n3", "miss n2 n3"),
        length=3),
    TimedScenario(name="lost replies", start=("deafen n1",), events=("publish", "reconnect n2", "wait")),
    TimedScenario(name="failing followers", events=("publish", "wait"), faults=("kill n3", "hang n3", "restart n3")),
    TimedScenario(name="a follower in a later term", start=("publish", "raise_term n3"), events=("wait", "wake n2")),
    TimedScenario(name="unreachable leaders", events=("publish", "wake n2"),
                  faults=("isolate n1", "deafen n1", "restart n1", "corrupt n1")),
    TimedScenario(name="hung leaders", start=("publish",), events=("publish", "wait"),
                  faults=("hang n1", "pause n1 1.2", "pause n1 1.24", "pause n1 1.4"), failover_s=1.5),
    TimedScenario(name="killed leaders", start=("publish",), events=("miss n2", "miss n3"), faults=("kill n1",),
        failover_s=0.2),
    TimedScenario(name="competing elections", other_groups=(3, 5), events=("publish", "publish_to 3", "publish_to 5"),
        faults=("kill n1",),
                  length=3),
    TimedScenario(name="unnoticed faults", start=("audit_often",), events=("wait",),
        faults=("forget n1", "raise_term n3")),
    TimedScenario(name="strict topics", start=("configure 3",), events=("publish", "traffic", "wait")),
    TimedScenario(name="moves", start=("shrink entries", "move"), events=("move", "wait", "publish"),
        faults=("isolate n2",), length=3),
    TimedScenario(name="moves in markers", start=("publish", "shrink markers", "move"), events=("move", "publish"),
                  faults=("isolate n2", "only_vote n2", "restart n1")),
    TimedScenario(name="re-elections", events=("change", "publish"), length=3,
                  faults=("isolate n1", "kill n1", "restart n1", "kill n3", "miss n3")),
    TimedScenario(name="a lost disk of two",
        start=("publish", "shrink markers", "move", "wait", "move", "lose_disk n2"),
                  events=("publish", "move", "wait"), faults=("restart n1",)),
)}
# fmt: on
