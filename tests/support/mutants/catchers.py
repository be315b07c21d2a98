"""The catchers of a mutant: a test, a kind of simulated world, or a scenario of the model checker.

A catcher has caught a mutant only if it exists, fails with the mutant, and passes without it.
"""

import gc
import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple
from unittest import TestCase, TestResult

from twisted.trial.runner import TestLoader
from twisted.trial.unittest import SynchronousTestCase

from tests.raft.model.scenarios import SCENARIOS
from tests.raft.model.search import Search, Violation
from tests.raft.model.timed.scenarios import TIMED_SCENARIOS
from tests.raft.model.timed.search import TimedViolation, search_timed
from tests.raft.model.trace import script_of
from tests.support.simulator.kinds import WORLDS
from tests.support.tiers import tests_in

UNKNOWN_NAME = re.compile(r"\b(NameError: |AttributeError: (?!'(NoneType|[a-z]+)' object))")
"""The failure of a mutant whose line uses a name that the product lacks. Such a mutant does not test its rule."""


class InvalidCatch(AssertionError):
    """A catcher does not exist, or its failure shows nothing about the mutant."""


class _GarbageCollection(SynchronousTestCase):
    """Takes the errors that a case has logged or left in Deferreds. trial would blame the next test for them."""

    def runTest(self) -> None:
        gc.collect()
        gc.freeze()  # the next collection scans only the next case's objects


class Case(NamedTuple):
    """One test, seed or scenario."""

    name: str
    function: Callable[..., str]
    arguments: tuple[object, ...]

    def failure(self) -> str:
        """Run the case, and return how it failed; empty if it passed."""
        result = self.function(*self.arguments)
        _GarbageCollection().run(TestResult())
        return result


failure_without_mutant = cache(Case.failure)


class Catcher(ABC):
    """Cases, of which at least one should fail with a mutant."""

    @abstractmethod
    def cases(self) -> list[Case]:
        """The cases in the order in which they are tried; none if the catcher's name is unknown."""

    def catch(self, mutation: Callable[[], AbstractContextManager[None]] = nullcontext) -> str:
        """The first case that fails during `mutation`, and how; empty if all pass.

        :raises InvalidCatch: the catcher does not exist, or that case does not pass without the mutation.
        """
        if not (cases := self.cases()):
            raise InvalidCatch(f"{self} does not exist")
        for case in cases:
            with mutation():
                failure = case.failure()
            if not failure:
                continue
            if control := failure_without_mutant(case):
                raise InvalidCatch(f"{case.name} fails without the mutant: {control}")
            if UNKNOWN_NAME.search(failure):
                raise InvalidCatch(f"the mutant is outdated: {case.name}: {failure}")
            return f"{case.name}: {failure}"
        return ""


@dataclass(frozen=True)
class Seeds(Catcher):
    """Worlds of one kind. The known seeds are tried first, then others:
    any change of the core shifts what a seed does."""

    kind: str
    known: tuple[int, ...] = ()
    most: int = 60

    def __str__(self) -> str:
        return f"worlds of {self.kind}"

    def cases(self) -> list[Case]:
        seeds = dict.fromkeys((*self.known, *range(self.most))) if self.kind in WORLDS else ()
        return [Case(f"{self}, seed {seed}", alarm, (self.kind, seed)) for seed in seeds]


@dataclass(frozen=True)
class Test(Catcher):
    """A test, or a class or module of tests."""

    name: str
    """Its dotted name below `tests`."""

    def __str__(self) -> str:
        return self.name

    def cases(self) -> list[Case]:
        tests = tests_in(TestLoader().loadByNames([f"tests.{self.name}"]))
        return [Case(test.id(), _test_failure, (type(test), test.id().rpartition(".")[2])) for test in tests]


@dataclass(frozen=True)
class Model(Catcher):
    """A scenario of the model checker (`tests.raft.model`)."""

    name: str

    def __str__(self) -> str:
        return f"the model of {self.name}"

    def cases(self) -> list[Case]:
        return [Case(str(self), _model_failure, (self.name,))] if self.name in SCENARIOS else []


@dataclass(frozen=True)
class TimedModel(Catcher):
    """A scenario of the timed model (`tests.raft.model.timed`)."""

    name: str

    def __str__(self) -> str:
        return f"the timed model of {self.name}"

    def cases(self) -> list[Case]:
        return [Case(str(self), _timed_model_failure, (self.name,))] if self.name in TIMED_SCENARIOS else []


def alarm(kind: str, seed: int) -> str:
    """Run one seed, and return what did not hold; empty if all did."""
    create_world = WORLDS[kind]
    try:
        create_world(seed).run()
    except Exception as error:
        return f"{type(error).__name__}: {error}"
    return ""


def _model_failure(name: str) -> str:
    search = Search(SCENARIOS[name])
    try:
        search.run()
    except Violation as violation:
        script_of(search, violation.trace)  # raises unless the history is also possible outside the model
        return f"after {len(search.visited):,} states: {violation}"
    return f"never reaches: {', '.join(search.unreached)}" if search.unreached else ""


def _timed_model_failure(name: str) -> str:
    try:
        search_timed(TIMED_SCENARIOS[name])
    except TimedViolation as violation:
        return str(violation)
    return ""


def _test_failure(test_class: type[TestCase], method: str) -> str:
    result = TestResult()
    test_class(method).run(result)
    if result.skipped:
        raise InvalidCatch(f"{method} did not run: {result.skipped[0][1]}")
    return next((_gist(report) for _test, report in (*result.errors, *result.failures)), "")


def _gist(report: str) -> str:
    """The line of a traceback that names the exception."""
    lines = (line for line in report.splitlines() if line[:1].strip() and not line.startswith("Traceback"))
    return next(lines, "failed")
