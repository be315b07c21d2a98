"""Nebula passes Apache Kafka's own request tests, except those in `kafka_test_failures`."""

import os
import re

from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT
from tests.system.interop.kafka_test_failures import EXPECTED_FAILURES, INTERNALS, ExpectedFailure
from tests.system.interop.kafka_tests import KafkaTests

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("broker/coordinators",)

BY_TEST = {name: expected for expected in EXPECTED_FAILURES for name in expected.names}
DIFFERENCES = ROOT / "docs" / "differences.md"


def problem_with(failure: str, expected: ExpectedFailure | None) -> str:
    """Describe how a test's result differs from the table. Return an empty string if it does not."""
    if expected is None:
        return failure
    if not failure:
        return "The test passes. Remove it from EXPECTED_FAILURES."
    return "" if re.search(expected.pattern, failure) else f"The test does not fail as listed:\n{failure}"


class RequestTests(SynchronousTestCase):
    """Groups of all kinds, offsets and transactions."""

    def test_kafka_s_tests(self) -> None:
        """If this failed, Nebula would differ from Kafka in a way that the manual does not list,
        or the table would be outdated."""
        with KafkaTests() as kafka:
            self.assertEqual(BY_TEST.keys() - kafka.tests.keys(), set(), "these listed tests do not exist")
            names = [name for name in kafka.tests if re.search(os.environ.get("NEBULA_KAFKA_TESTS", ""), name)]
            self.assertTrue(names, "no test matches NEBULA_KAFKA_TESTS")
            problems = {}
            for name, failure in kafka.run_all(names).items():
                if first := problem_with(failure, BY_TEST.get(name)):
                    # Some tests allow a step only a second. A busy machine gets a second try, without the other tests.
                    print(f"{name} is repeated: {first[:1000]}")
                    problems[name] = problem_with(kafka.run(name), BY_TEST.get(name))
        if problems_found := [f"{name}: {problem[:3000]}" for name, problem in problems.items() if problem]:
            self.fail("\n\n".join(problems_found))

    def test_each_reason_is_documented(self) -> None:
        """If this failed, a test would be excused by a difference of which users are not told."""
        page = DIFFERENCES.read_text()
        reasons = {expected.reason for expected in EXPECTED_FAILURES} - {INTERNALS}
        self.assertEqual([reason for reason in reasons if reason not in page], [])

    def test_the_classification_of_problems(self) -> None:
        """If this failed, the table would hide a new failure, or keep a test that has been fixed."""
        listed = ExpectedFailure(INTERNALS, "expected: <1>", {})
        results = [("", None), ("expected: <1>", listed), ("expected: <1>", None), ("", listed), ("timeout", listed)]
        self.assertEqual([bool(problem_with(*result)) for result in results], [False, False, True, True, True])
