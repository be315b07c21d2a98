"""What was released stays: all that is public in each release is there today, means the same, and its manual's programs run."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from longtests.docs.manual import Block, Terminal, blocks
from longtests.upgrades import surface
from longtests.upgrades.releases import RELEASES, ROOT, Release

PROMISED = RELEASES[1:]
ONE_PARTITION = Block("console", "$ nebula topic create readings -p 1")
"""One program publishes without keys, which chooses a partition at random in every release, and then waits for a record in the first."""
CHANGED = {
    "*Client(brokers): default": "None stands for the same address",
    "*.Subscription.c*(timeout): default": "None is the client's timeout, 30 s by default; leaving takes 6 s at most in any case",
    "*.Subscription.poll: argument ?": "releases have had both orders, and both are taken",
    "nebula.testing.*(seconds): default": "tests wait longer for what does not come, and pass as before",
    "NEB-3202: retriable": "corrected: the record is certainly not stored, and publishing it again can help",
}
"""Facts that are not as in a release, as patterns, and why no program is harmed or which wrong result was corrected."""


def facts_of(release: Release | None) -> dict[str, Any]:
    """None is today's."""
    environ = {**os.environ, "PYTHONPATH": release.path if release else str(ROOT)}
    environ["XDG_CONFIG_HOME"] = environ["XDG_CACHE_HOME"] = os.devnull
    done = subprocess.run(
        [sys.executable, "-P", surface.__file__], env=environ, capture_output=True, text=True, timeout=600
    )
    assert done.returncode == 0, done.stderr[-3000:]
    return json.loads(done.stdout)


def differences(old: dict[str, Any], new: dict[str, Any]) -> dict[str, str]:
    """What is missing, means something else, or is needed now."""

    def unseen(key: str) -> bool:
        parts = key.split(" > ")
        return any(new.get(" > ".join(parts[:end])) == surface.UNKNOWN for end in range(1, len(parts) + 1))

    found = {}
    for key, fact in old.items():
        if key not in new and not key.endswith(" is needed") and not unseen(key):
            found[key] = "is missing"
        elif new.get(key, fact) != fact and surface.UNKNOWN not in (fact, new[key]):
            found[key] = f"was {fact!r}, and is {new[key]!r}"
    for key in new.keys() - old.keys():
        if key.endswith(" is needed") and key.split("(")[0].split(" argument")[0].split(" -")[0] in old:
            found[key] = "is new"
    return found


class SurfaceTests(SynchronousTestCase):
    """Each release beside today's code."""

    def test_all_that_is_public(self) -> None:
        """If this failed, a program or script of an earlier release would stop, or do something else, after an upgrade."""
        with ThreadPoolExecutor(3) as pool:
            today, *released = pool.map(facts_of, (None, *PROMISED))
        found = {key: text for old in released for key, text in differences(old, today).items()}
        unexplained = [
            f"{key} {text}" for key, text in found.items() if not any(fnmatchcase(key, each) for each in CHANGED)
        ]
        self.assertEqual("\n".join(unexplained), "")
        self.assertEqual([each for each in CHANGED if not any(fnmatchcase(key, each) for key in found)], [])
        asked = [f"GET {each}: status" for each in surface.ROUTES] + [
            f"$ nebula {each}: exit code" for each in surface.TYPED
        ]
        self.assertEqual([key for key in asked if key not in released[-1]], [])
        self.assertGreater(min(map(len, released)), 3000)

    def test_what_counts_as_a_difference(self) -> None:
        """If this failed, the comparison would let a break pass, or refuse an addition."""
        old = {
            "f": "there",
            "f(a)": "there",
            "f(a): default": 1,
            "f(b) is needed": True,
            "GET > x": "list",
            "GET > x > *": "str",
        }
        new = {
            "f": "there",
            "f(a): default": 2,
            "f(c) is needed": True,
            "g(d) is needed": True,
            "GET > x": surface.UNKNOWN,
        }
        self.assertEqual(
            differences(old, new),
            {"f(a)": "is missing", "f(a): default": "was 1, and is 2", "f(c) is needed": "is new"},
        )

    def test_the_programs_of_their_manuals(self) -> None:
        """If this failed, a program that somebody has copied from an earlier manual would not run any more."""

        def play(release: Release, folder: str) -> int:
            terminal, source = Terminal(Path(folder)), Path(release.path)
            (terminal.folder / "examples").unlink()
            (terminal.folder / "examples").symlink_to(source / "examples")
            programs = [
                block
                for page in (source / "README.md", *sorted(source.glob("docs/**/*.md")))
                for block in blocks(page.read_text())
                if block.kind == "python" or ("python examples/" in block.text and "failover" not in block.text)
            ]
            try:
                terminal.play(Block("sh", "nebula dev"))
                terminal.play(ONE_PARTITION)
                for block in dict.fromkeys(programs):
                    terminal.play(block)
            finally:
                terminal.close()
            return len(programs)

        with ThreadPoolExecutor(len(PROMISED)) as pool:
            self.assertGreater(min(pool.map(play, PROMISED, [self.mktemp() for _ in PROMISED])), 10)
