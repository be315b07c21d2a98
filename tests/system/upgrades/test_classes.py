"""The gate for classes and values: whatever a release read or wrote correctly,
the checkout reads and writes in the same way.

`classes` generates the cases. To search further, set NEBULA_CLASS_SEEDS to a range such as 1000-9000.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.levels import FIFTH
from nebula.testing import Broker
from tests.support import ROOT
from tests.system.upgrades.releases import RELEASES, Release

TIER = "full"
ALSO_TESTS = ("client",)

SEEDS = os.environ.get("NEBULA_CLASS_SEEDS", "0-999").split("-")
EARLIER_RELEASES = [release for release in RELEASES[:-1] if release.level >= FIFTH]
"""The releases before the latest that read records into classes."""
Outcomes = dict[str, dict[str, Any]]


@cache
def outcomes(*releases: Release) -> dict[Release | None, Outcomes]:
    """The outcomes of each release, and under None those of the checkout.
    One registry gives them all the same schema IDs."""
    found = {}
    with Broker() as broker:
        program = [sys.executable, "-P", Path(__file__).with_name("classes.py"), broker.bootstrap, broker.registry_url]
        for release in (*releases, None):
            environ = {**os.environ, "PYTHONPATH": release.path if release else str(ROOT)}
            done = subprocess.run([*program, *SEEDS], env=environ, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr[-3000:]
            found[release] = json.loads(done.stdout)
    return found


def breaks(old: Outcomes, new: Outcomes) -> list[str]:
    """The cases whose result was right, and is now wrong or is written as other bytes."""
    return [
        f"{title}\n    was {was}\n    is  {new[title]}"
        for title, was in old.items()
        if was["right"] and new[title] != was and not is_guess(title, new[title])
    ]


def is_stored_total(difference: str) -> bool:
    """Whether another producer's value of an `init=False` field is read. 0.3.0 and 0.5.0 computed it again."""
    was, _, now = difference.partition("\n    is  ")
    return was.startswith("foreign-") and "computed field" in was and "'total': '99'" in now


def is_guess(title: str, outcome: dict[str, Any]) -> bool:
    """Whether nothing tells two records of a union apart.
    0.3.0 always took the first, which was wrong for the second."""
    return "Avro union, other names" in title and "fits both" in str(outcome["found"]) and "twins" in title


class ClassTests(SynchronousTestCase):
    def compare(self, *releases: Release) -> None:
        for release in releases:
            old = outcomes(*releases)[release]
            if found := [each for each in breaks(old, outcomes(*releases)[None]) if not is_stored_total(each)]:
                self.fail(f"{len(found)} differences from {release.commit}:\n" + "\n".join(sorted(found, key=len)[:20]))
            self.assertGreater(sum(each["right"] for each in old.values()), len(old) / 4)

    def test_results_of_the_latest_release_stay(self) -> None:
        """If this failed, a program would read or write a value differently after an upgrade, or fail,
        although it was right."""
        self.compare(RELEASES[-1])

    def test_results_of_earlier_releases_stay(self) -> None:
        """If this failed, a program would read or write a value differently after an upgrade that skips releases."""
        self.compare(*EARLIER_RELEASES)

    def test_the_result_of_pydantic_stands(self) -> None:
        """If this failed, a model would read another producer's JSON otherwise than with `model_validate`."""
        today = outcomes(RELEASES[-1])[None]
        cases = {title: each for title, each in today.items() if title.startswith("pydantic-")}
        self.assertEqual({title: each["found"] for title, each in cases.items() if not each["right"]}, {})
        self.assertGreater(len(cases), len(today) / 50)

    def test_known_breaks_are_found(self) -> None:
        """If this failed, the generated cases would miss a kind of program that 0.4.0 is known to have broken."""
        found = breaks(*(outcomes(*EARLIER_RELEASES)[release] for release in EARLIER_RELEASES[:2]))
        for words in (
            ("float validator", "TypeError: unsupported operand"),
            ("foreign-", "alias of another name", "is  {'right': False, 'found': ["),
            ("missing member", "it lacks f0"),
            ("null member", "is None, and should be"),
            ("unresolved member", "cannot be resolved"),
            ("computed field", "'total': '99'"),
            ("write-", "lower case", "fits both"),
            ("relay-", "belong to no field"),
        ):
            self.assertTrue(any(all(word in each for word in words) for each in found), words)
