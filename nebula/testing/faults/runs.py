"""Runs a test with faults, confirms and shrinks a failure, and explains it. pytest and `nebula test` share this.

Faults are blamed only if they fail the test twice more, and it still passes without them.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import combinations, islice
from textwrap import shorten
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

from nebula.cluster.configs import DELETION_PROTECTION
from nebula.errors import ClientError, TopicProtected
from nebula.testing.faults.kinds import OWN_CLIENT, FaultEvent, FaultNotInjected, RequestFault
from nebula.testing.faults.search import PIPELINE_STALL_S, FaultDraw, FaultSelection
from nebula.testing.faults.traffic import Effect, RunTraffic

if TYPE_CHECKING:
    from nebula.client import NebulaClient
    from nebula.testing.faults.application import Application
    from nebula.testing.faults.injector import FaultInjector


class DrivenBroker(Protocol):
    """The methods of `Broker` that a run calls."""

    def client(self, **settings: Any) -> NebulaClient: ...
    def _begin_run(self, run: FaultRun) -> FaultInjector: ...
    def _end_run(self) -> list[FaultEvent]: ...
    def _topics_and_groups(self) -> tuple[set[str], set[str]]: ...


RUNNING_BROKERS: list[DrivenBroker] = []
"""The test brokers of this process."""
FIRST_TIMEOUT_S = 600.0
"""The default deadline of a test's first run, whose duration is not known yet."""
MAX_EFFECTS = 12
"""The maximum number of lines in a timeline, apart from the faults."""


@dataclass(eq=False)
class FaultRun:
    """One run of a test. Between `begin` and `end`, it injects its faults into every test broker of the process."""

    current: ClassVar[FaultRun | None] = None

    drawn: Sequence[RequestFault] = ()
    required: Sequence[RequestFault] = ()
    """The faults of a replay. Unless drawn faults prevent them, they must happen."""
    timeout_s: float = FIRST_TIMEOUT_S
    traffic: RunTraffic = field(default_factory=RunTraffic)
    injected: list[FaultEvent] = field(default_factory=list)
    failure: str = ""
    """A line that says how the test has failed."""
    is_reported_error: bool = False
    """Whether the failure is an error that the application has passed to the test, and not a wrong result."""
    has_hung: bool = False
    is_skipped: bool = False
    """Whether the test has skipped itself or expects to fail, so that the run proves nothing."""
    unreached: list[str] = field(default_factory=list)
    """The test's clusters and fixtures that cannot get faults, for the summary."""
    began_s: float = field(default_factory=time.monotonic)
    seconds: float = 0.0
    injectors: dict[DrivenBroker, FaultInjector] = field(default_factory=dict)
    applications: list[Application] = field(default_factory=list)
    _existing: dict[DrivenBroker, tuple[set[str], set[str]]] = field(default_factory=dict)
    """The topics and groups of the brokers that were running at the beginning."""

    @property
    def stalls_s(self) -> float:
        return sum(fault.seconds for fault in (*self.drawn, *self.required))

    @property
    def deadline_s(self) -> float:
        return self.timeout_s + self.stalls_s

    @property
    def timeout_text(self) -> str:
        return f"Timeout: the run has not ended within {self.deadline_s:g} s"

    @property
    def has_long_stall(self) -> bool:
        return any(event.fault in self.drawn and event.fault.seconds > PIPELINE_STALL_S for event in self.injected)

    @property
    def has_failed(self) -> bool:
        """False if the application has only reported a publish that failed for good, or a stall beyond its timeouts."""
        kinds = {event.fault.kind for event in self.injected if event.fault in self.drawn}
        is_excused = self.is_reported_error and ("fail_publish" in kinds or self.has_long_stall)
        return bool(self.failure) and (self.has_hung or not is_excused)

    def begin(self) -> None:
        FaultRun.current = self
        for broker in list(RUNNING_BROKERS):
            self._existing[broker] = broker._topics_and_groups()
            self.attach(broker)

    def attach(self, broker: DrivenBroker) -> None:
        self.injectors[broker] = broker._begin_run(self)

    def end(self) -> None:
        FaultRun.current, self.seconds = None, time.monotonic() - self.began_s
        injectors, self.injectors = self.injectors, {}
        for broker in injectors:
            self.injected += [event for event in broker._end_run() if event.at_s >= self.began_s]

    def check_required(self) -> None:
        """:raises AssertionError: a required fault has happened in no broker."""
        __tracebackhide__ = True
        pending = [each for injector in self.injectors.values() for each in injector.pending if each.by_plugin]
        missed = [
            each for each in pending if sum(other.fault is each.fault for other in pending) == len(self.injectors)
        ]
        if missed and not self.drawn:
            raise FaultNotInjected.of([each.explain() for each in missed])

    def clean_up(self) -> None:
        """Remove the applications, topics and groups that the run has added to shared brokers."""
        for application in self.applications:
            application.stop(timeout=1.0)
        for broker in self._existing.keys() & RUNNING_BROKERS:
            topics, groups = (
                now - before for now, before in zip(broker._topics_and_groups(), self._existing[broker], strict=True)
            )
            with broker.client(client_id=OWN_CLIENT) as client:
                for topic in topics:
                    delete_test_topic(client, topic)
                for group in groups:
                    with suppress(ClientError):  # it has members, or has ended with its topics
                        client.delete_group(group)

    def timeline(self) -> list[str]:
        """The faults, and what followed the first."""
        faults = [Effect(event.at_s, event.client, str(event)) for event in self.injected]
        effects = [each for each in self.traffic.effects if faults and each.at_s > min(faults).at_s]
        shown = sorted(effects, key=lambda each: not each.is_duplicate)[:MAX_EFFECTS]
        rows = sorted([*faults, *(each._replace(text=f"  {each.text}") for each in shown)], key=lambda each: each.at_s)
        width = max((len(row.client) for row in rows), default=0)
        lines = [f"  {row.at_s - self.began_s:6.2f} s  {row.client:{width}}  {row.text}" for row in rows]
        if omitted := len(effects) - len(shown):
            lines.append(f"  and {omitted} more events")
        return lines


def calls_of(faults: Sequence[RequestFault]) -> str:
    """The text that `parse_faults` reads."""
    return "; ".join(fault.call() for fault in faults)


@dataclass
class FaultSearch:
    """The search for faults that fail one test, which has passed without faults."""

    run_test: Callable[[Sequence[RequestFault]], FaultRun]
    count: int
    seed: int
    selection: FaultSelection
    plain_s: float = 0.0
    """The duration of the latest run without faults. The first often includes imports or a compilation."""
    runs: int = 0
    faults: int = 0
    """How many faults were injected in those runs."""
    notes: list[str] = field(default_factory=list)
    """Lines for the summary: unconfirmed failures, and requests without faults."""

    @property
    def timeout_s(self) -> float:
        """The default deadline of a run. It outlasts a session timeout of 45 s, and the clients' timeouts of 30 s."""
        return round(50 + 5 * self.plain_s)

    def find_failure(self, name: str, plain: FaultRun) -> FaultRun | None:
        """Return a confirmed failure with the fewest faults. It has none if the test cannot be repeated."""
        self.plain_s = plain.seconds
        second = self._run_without_faults()
        if second.has_failed:
            return second
        draw = FaultDraw(f"{self.seed} {name}", second.traffic, plain.traffic, self.selection)
        reported: list[FaultRun] = []
        skipped: list[FaultRun] = []
        for drawn in islice(draw, self.count):
            # A publish whose failure has reached the test would end this run early too.
            known = {fault for each in reported for fault in each.drawn if fault.kind == "fail_publish"}
            faults = [fault for fault in drawn if fault not in known] or drawn
            run = self.run_test(faults)
            if run.is_skipped and not run.failure:
                skipped.append(run)
                continue
            injected = [event for event in run.injected if event.fault in faults]
            self.runs, self.faults = self.runs + 1, self.faults + len(injected)
            draw.note_injected(injected)
            if run.has_failed and (confirmed := self._confirm(run)):
                return confirmed
            if run.failure and not run.has_failed:
                reported.append(run)
        if reported:
            self.notes.append(
                f"no failure, because the application reported it ({len(reported)}x): {_describe_failure(reported[0])}"
            )
        if skipped:
            first = calls_of(skipped[0].drawn)
            self.notes.append(f"not counted, because the test was skipped or xfailed ({len(skipped)}x): {first}")
        self.notes = [*dict.fromkeys(self.notes), *draw.untested()]
        return None

    def _run_without_faults(self) -> FaultRun:
        """Run the test, and once more if it fails."""
        run = self.run_test(())
        if run.has_failed:
            self.notes.append(f"flaky, because it has passed and failed without faults: {run.failure}")
            run = self.run_test(())
        self.plain_s = run.seconds
        return run

    def _confirm(self, run: FaultRun) -> FaultRun | None:
        """Find the smallest set of a run's faults that fails the test twice more, while it passes without them."""
        faults = [fault for fault in run.drawn if any(event.fault == fault for event in run.injected)]
        subsets = (subset for size in range(1, len(faults) + 1) for subset in combinations(faults, size))
        repeats = (self.run_test(subset) for subset in subsets if self.run_test(subset).has_failed)
        repeated, notes = next((each for each in repeats if each.has_failed), None), len(self.notes)
        plain = self._run_without_faults()
        if plain.has_failed:
            return plain
        if repeated is None:
            self.notes.append(f"flaky, because this failure did not repeat: {_describe_failure(run)}")
        return repeated if len(self.notes) == notes else None

    def explain(self, run: FaultRun) -> list[str]:
        """The lines that report a result of `find_failure`."""
        if not run.drawn:
            return [
                "The test passed, and then failed twice without faults. It is flaky, or keeps state between its runs."
            ]
        outcome = f"keeps the test from ending within {run.deadline_s:g} s" if run.has_hung else "fails"
        found = f"Run {self.runs} of {self.count} with faults failed (seed {self.seed})."
        lines = [f"{found} The smallest set of faults that {outcome}, and what followed:", *run.timeline()]
        if run.has_long_stall and not run.has_hung:
            lines.append(
                f"This is a stall of {run.stalls_s:g} s, so the test's own deadline may be too short. It must outlast "
                "the stall and the clients' retries. If so, wait longer, or lower max_pause (--max-pause)."
            )
        return lines


def _describe_failure(run: FaultRun) -> str:
    return f"{shorten(run.failure, 120)} after {calls_of([event.fault for event in run.injected]) or 'no fault'}"


def delete_test_topic(client: NebulaClient, name: str) -> None:
    """Delete a topic that a test has created, even if the application under test has protected it."""
    try:
        client.delete_topic(name)
    except TopicProtected:
        client.alter_topic_configs(name, {DELETION_PROTECTION: None})
        client.delete_topic(name)
