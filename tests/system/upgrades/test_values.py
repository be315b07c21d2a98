"""The compatibility gate, which the package `values` describes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import cache

from twisted.trial.unittest import SynchronousTestCase

from nebula.levels import FIRST, NEWEST
from tests.support.tiers import in_tier
from tests.system.upgrades.releases import RELEASES, Release
from tests.system.upgrades.values.comparison import differences, matches
from tests.system.upgrades.values.expected import CONFLICTS, CORRECTIONS
from tests.system.upgrades.values.runs import RunPair, run_pair

TIER = "full"
NEEDS = ("curl",)

EXPECTED = (*CORRECTIONS, *CONFLICTS)
pair_of = cache(run_pair)


def found_differences(pair: RunPair) -> dict[str, str]:
    """Each difference's path, and its description."""
    released, today, _unsupported = pair
    found = {}
    for title, old in released.items():
        new = today.get(title)
        for path, text in differences(old, new, title):
            found[path] = f"{text}\n{new['standard error']}" if path == f"{title} > status" else text
    return found


class ValueTests(SynchronousTestCase):
    """One test for each release, so that each can be run alone."""

    def compare(self, release: Release) -> None:
        patterns = [each.pattern for each in EXPECTED if release.level <= each.until]
        found = {
            path: text for path, text in found_differences(pair_of(release)).items() if not matches(path, patterns)
        }
        # The programs of the manuals end after a few idle seconds, which a busy machine can exceed.
        # A break occurs in every run.
        again = found_differences(run_pair(release)) if found else {}
        breaks = [f"{path} {text}" for path, text in found.items() if path in again]
        if breaks:
            self.fail(
                f"{len(breaks)} differences from {release.commit}; see tests.system.upgrades.values:\n"
                + "\n".join(breaks)
            )
        self.assertGreater(len(pair_of(release).released), 50)

    def test_all_entries_are_used(self) -> None:
        """If this failed, a correction would excuse more than was wrong."""
        with ThreadPoolExecutor(3) as pool:  # this test is the first, and the runs often wait
            list(pool.map(pair_of, RELEASES[::-1]))
        paths = {release.level: found_differences(pair_of(release)) for release in RELEASES}
        unused = [each for each in EXPECTED if not any(matches(path, [each.pattern]) for path in paths[each.until])]
        self.assertEqual(unused, [])

    @in_tier("gate")
    def test_every_release_is_listed(self) -> None:
        """If this failed, a new level would be in development while no test compares the checkout with
        the latest release."""
        self.assertEqual([release.level for release in RELEASES if release.level < NEWEST], list(range(FIRST, NEWEST)))

    @in_tier("gate")
    def test_latest_release(self) -> None:
        """If this failed, a script or program would get other results after an upgrade from the latest release,
        or a step would not be compared with that release."""
        self.compare(RELEASES[-1])
        self.assertEqual(pair_of(RELEASES[-1]).unsupported, {})

    def test_seventh_release(self) -> None:
        """If this failed, a script or program would get other results after an upgrade from 0.5.0."""
        self.compare(RELEASES[6])

    def test_sixth_release(self) -> None:
        """If this failed, a script or program would get other results after an upgrade from 0.4.0."""
        self.compare(RELEASES[5])

    def test_fifth_release(self) -> None:
        """If this failed, a script or program would get other results after an upgrade from 0.3.0."""
        self.compare(RELEASES[4])

    def test_fourth_release(self) -> None:
        """If this failed, a script or program would get other results after an upgrade from 0.2.0,
        despite the options for it."""
        self.compare(RELEASES[3])

    def test_third_release(self) -> None:
        """If this failed, a script or program would get other results after an upgrade from the third release."""
        self.compare(RELEASES[2])

    def test_second_release(self) -> None:
        """If this failed, a script or program would get other results after an upgrade from the second release."""
        self.compare(RELEASES[1])

    def test_first_release(self) -> None:
        """If this failed, a script or program would get other results after an upgrade from the first release."""
        self.compare(RELEASES[0])


@in_tier("gate")
class ComparisonTests(SynchronousTestCase):
    def paths(self, old: object, new: object, title: str = "nebula x -o json") -> list[str]:
        found = differences({"output": old}, {"output": new}, title)
        return [path.removeprefix(f"{title} > output") for path, _text in found]

    def test_additions_pass(self) -> None:
        """If this failed, the gate would refuse a new field, or a new row of a list with names."""
        self.assertEqual(self.paths([{"name": "a", "n": 1}], [{"name": "b"}, {"name": "a", "n": 1, "m": 2}]), [])

    def test_changes_are_found(self) -> None:
        """If this failed, the gate would let a changed value, a lost field or a repeated record pass."""
        self.assertEqual(self.paths({"a": 1, "b": 1, "c": 1}, {"a": 2, "b": True}), [" > a", " > b", " > c"])
        self.assertEqual(self.paths([{"key": "a"}], [{"key": "a"}, {"key": "b"}], "records of x"), [""])

    def test_variable_values_keep_their_types(self) -> None:
        """If this failed, the gate would compare timings, or would not compare the fields around them."""
        old = [{"term": 1, "state": "leader", "gone": 1, "unknown": None}]
        new = [{"term": 2.5, "state": 3, "unknown": "x"}]
        self.assertEqual(self.paths(old, new, "nebula raft -o json"), [" > each > state", " > each > gone"])
