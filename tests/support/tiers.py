"""The test tiers, and the declarations that put a test into one.

    TIER = "gate"                       the tier of the module's tests; required
    NEEDS = ("java", "root")            what pip does not install; see `tools.py`
    ALSO_TESTS = ("broker/mirrors",)    subjects beside that of the module's folder

    @in_tier("full")                    a class or test whose tier differs from its module's

Declarations are read from the source, because importing a module of a slower tier can need more packages.
"""

import ast
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest import TestCase, TestSuite

from twisted.python.failure import Failure
from twisted.trial.runner import ErrorHolder, TestLoader

from tests.support import ROOT

TIERS = ("quick", "gate", "full")
DECLARATION = re.compile(r"^(TIER|NEEDS|ALSO_TESTS)\b[^=\n]*= (.*(?:\n[ )\]].*)*)", re.M)
EXCEPTION = re.compile(r"""^ *@[\w.]*in_tier\(["']?(\w*)""", re.M)


class InvalidDeclaration(ValueError):
    """A test module's declarations are missing or malformed."""


def in_tier(tier: str) -> Callable[[Any], Any]:
    """Put a class or a test into another tier than its module's. Subclasses in other modules do not inherit this."""

    def declare(target: Any) -> Any:
        target.declared_tiers = {target.__module__: tier}
        return target

    return declare


@dataclass(frozen=True)
class DeclaredModule:
    """A test module and its declarations."""

    name: str
    tier: str
    tiers: frozenset[str]
    """The tiers in which it has tests."""
    needs: tuple[str, ...] = ()
    also_tests: tuple[str, ...] = ()

    @classmethod
    def parse(cls, name: str, source: str) -> DeclaredModule:
        """:raises InvalidDeclaration: a tier is missing or unknown, or another value is no tuple of literals."""
        values = {}
        for key, text in DECLARATION.findall(source):
            with suppress(ValueError, SyntaxError):
                values[key] = ast.literal_eval(text)
            if key != "TIER" and not isinstance(values.get(key), tuple):
                raise InvalidDeclaration(f'{key} of {name} must be a tuple of strings, such as ("name",)')
        tiers = frozenset({values.get("TIER"), *EXCEPTION.findall(source)})
        if not tiers <= set(TIERS):
            raise InvalidDeclaration(f'{name} must declare TIER = "quick", "gate" or "full", and use no other tier')
        return cls(name, values["TIER"], tiers, values.get("NEEDS", ()), values.get("ALSO_TESTS", ()))

    def is_about(self, subject: str) -> bool:
        """Whether it tests a subject, which is written as `broker/mirrors`, as a path, or as a dotted name."""
        prefix = re.sub(r"^(tests|nebula)\.", "", subject.removesuffix(".py").strip("./").replace("/", ".") + ".")
        own = self.name.removeprefix("tests."), *(each.replace("/", ".") for each in self.also_tests)
        return any(f"{each}.".startswith(prefix) for each in own)

    def tier_of(self, test: TestCase) -> str:
        """The tier of the test's method, else of its class, else of this module."""
        for target in (getattr(test, test._testMethodName), type(test)):
            if tier := getattr(target, "declared_tiers", {}).get(self.name):
                return tier
        return self.tier

    def load(self, tier: str) -> list[Any]:
        """Import the module, and return its tests of one tier. A failed import becomes a failing test."""
        try:
            tests = tests_in(TestLoader().loadModule(import_module(self.name)))
        except Exception:
            return [ErrorHolder(self.name, Failure())]
        return [test for test in tests if type(test).__module__ == self.name and self.tier_of(test) == tier]


def declared_modules(folder: Path = ROOT / "tests") -> list[DeclaredModule]:
    """All test modules below a folder."""
    return [
        DeclaredModule.parse(".".join(path.relative_to(ROOT).with_suffix("").parts), path.read_text())
        for path in sorted(folder.rglob("test_*.py"))
    ]


def tests_in(suite: TestSuite) -> Iterator[TestCase]:
    """The tests of a suite, without trial's placeholders for names that it could not load."""
    for each in suite:
        if isinstance(each, TestSuite):
            yield from tests_in(each)
        elif isinstance(each, TestCase):
            yield each


def load_tier(modules: Iterable[DeclaredModule], tier: str) -> TestSuite:
    """The tests of one tier. Modules without any are not imported."""
    return TestLoader().suiteFactory([test for module in modules if tier in module.tiers for test in module.load(tier)])


def limit_packages_to_quick_tier() -> None:
    """Make `trial tests.PACKAGE` load the quick tier only. trial has a hook for modules, but none for packages."""
    load_everything = TestLoader.loadPackage

    def load_package(loader: TestLoader, package: ModuleType, recurse: bool = False) -> TestSuite:
        if package.__name__.partition(".")[0] != "tests":
            return load_everything(loader, package, recurse)
        return load_tier(declared_modules(ROOT / package.__name__.replace(".", "/")), "quick")

    TestLoader.loadPackage = load_package
