"""What was released stays: all that is public in each release is there today, means the same,
and its manual's programs run."""

from __future__ import annotations

import base64
import json
import os
import pickle
import subprocess
import sys
from fnmatch import fnmatchcase
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import client
from nebula.levels import FIFTH, NEWEST, SECOND, THIRD
from nebula.testing import Broker
from tests.support import ROOT
from tests.support.tiers import in_tier
from tests.system.manual.manual import Terminal, blocks
from tests.system.upgrades import surface
from tests.system.upgrades.releases import RELEASES, Release, run
from tests.system.upgrades.values.steps import STARTS_A_BROKER

TIER = "full"

CONSTRUCTOR = "only the node calls this constructor, with its internal parts; the upgrade notes say so"
CHANGED: dict[str, str] = {}
"""Facts that are not as in the latest release, as patterns,
and why no program is harmed or which wrong result was corrected."""
CHANGED_UNTIL_FIFTH = {
    "*Client(brokers): default": "None stands for the same address",
    "*.Subscription.c*(timeout): default": (
        "None is the client's timeout, 30 s by default; leaving takes 6 s at most in any case"
    ),
    "*.Subscription.poll: argument ?": "releases have had both orders, and both are taken",
    "nebula.testing.*(seconds): default": "tests wait longer for what does not come, and pass as before",
    "NEB-3202: retriable": "corrected: the record is certainly not stored, and publishing it again can help",
    "*.table*(odd): default": "None stands for the value of on_invalid, whose default is the same",
    "*.NebulaLog[:(]*": CONSTRUCTOR,
    "*.NodeServer: argument 3": "level 3 passed an internal part here that no longer exists; the upgrade notes say so",
    "*.NodeServer(short_way)*": CONSTRUCTOR,
    "*.NodeServer(runs)*": CONSTRUCTOR,
    "*.NodeServer(log_in): default": "None stands for no authentication, as the former default did",
}
"""Facts that are not as in 0.3.0 or an earlier release, with the reasons.
These patterns excuse no difference from a later release."""
HELPERS = {
    "NebulaNode": "caught_up wall_ms",
    "RaftNode": "outlive",
    "LeaderElector": "doubt excuse hurry",
    "NodeServer": "ready serve",
    "NebulaLog": """awaits_checkpoint begin cleaning compactable condemn discard distrust end_compaction first_batch_ms first_ms
        headers_before is_moving plan_compaction retire take_over write_start""",  # noqa: E501
}
CHANGED_EARLY = {
    **{
        f"*.{cls}.{name}*": "an undocumented method that only other parts of the node called"
        for cls, names in HELPERS.items()
        for name in names.split()
    },
    "*.NodeServer[:(]*": CONSTRUCTOR,
    "*.RaftServer[:(]*": CONSTRUCTOR,
    "*Client: argument ?": "brokers takes a host too",
    "*Client(host)*": "it is still accepted, among the keyword arguments",
    "*Client(port): default": "None stands for the same port",
    "*Client.publish*(value): default": (
        "publish(topic, text) stored a tombstone by mistake, and is refused; see the upgrade notes"
    ),
    "nebula * -b: default": "without it the context counts, and then the same address",
    "nebula * --brokers: default": "without it the context counts, and then the same address",
    "nebula leader argument 2: default": "without it, partition 0 is still meant",
    "NEB-3015*": "commands no longer use a node's HTTP port, so the error cannot occur",
}
"""The same for facts that only the first two releases had: they were gone before the third."""
EXCUSES = ((NEWEST, CHANGED), (FIFTH, CHANGED_UNTIL_FIFTH), (SECOND, CHANGED_EARLY))
"""Each table, and the level of the last release to which it applies."""


@cache
def surface_of(release: Release | None) -> dict[str, Any]:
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

    found = {}
    for key, fact in old.items():
        if key not in new and not key.endswith(" is needed"):
            found[key] = "is missing"
        elif new.get(key, fact) != fact:
            found[key] = f"was {fact!r}, and is {new[key]!r}"
    for key in new.keys() - old.keys():
        if key.endswith(" is needed") and key.split("(")[0].split(" argument")[0].split(" -")[0] in old:
            found[key] = "is new"
    return found


class SurfaceChecks:
    """The tests that compare each of `releases` with today's code."""

    releases: tuple[Release, ...]

    def surfaces(self) -> list[dict[str, Any]]:
        """Today's surface, then that of each release."""
        return [surface_of(release) for release in (None, *self.releases)]

    def test_all_that_is_public(self) -> None:
        """If this failed, a program or script of an earlier release would stop, or do something else,
        after an upgrade."""
        unexplained = {}
        for release in self.releases:
            old = surface_of(release)["facts"]
            patterns = [pattern for until, table in EXCUSES if release.level <= until for pattern in table]
            for key, text in differences(old, surface_of(None)["facts"]).items():
                if not any(fnmatchcase(key, each) for each in patterns):
                    unexplained[key] = f"{key} {text} (release {release.commit})"
            self.assertGreater(len(old), 3000 if release.level >= SECOND else 0)
            self.assertEqual(set(surface.ARCHITECTURE) - {key.rpartition(".")[2] for key in old}, set())
        if unexplained:
            self.fail("\n".join(unexplained.values()))

    def test_result_types(self) -> None:
        """If this failed, a type that a method returns would not be exported,
        or not be importable where a release defined it."""
        for homes in (each["homes"] for each in self.surfaces()):
            self.assertLessEqual({"Message", "Node", "TopicInfo", "MemberInfo", "TopicPartition"}, set(homes))
            for name, module in homes.items():
                cls = getattr(import_module(module), name)
                self.assertIs(cls, getattr(client, cls.__name__))

    def test_pickles(self) -> None:
        """If this failed, a result, setting or exception that an earlier release pickled would not load,
        or have wrong fields."""
        for pickles in (each["pickles"] for each in self.surfaces()):
            self.assertGreater(len(pickles), 50)
            for data, names in pickles:
                loaded = pickle.loads(base64.b64decode(data))
                self.assertEqual([getattr(loaded, name) for name in names], names)
                self.assertEqual(repr(pickle.loads(pickle.dumps(loaded))), repr(loaded))

    def test_share_offsets_of_released_clients(self) -> None:
        """If this failed, `group_offsets` of a share group would turn empty for running programs during an upgrade."""
        program = "import sys, nebula; print(list(nebula.NebulaClient(sys.argv[1]).group_offsets('g').values()))"
        with Broker() as broker:
            ours = broker.client()
            ours.publish("jobs", None, "v", partition=0)
            with ours.consume("jobs", group="g", protocol="share", timeout=60) as jobs:
                next(jobs)
                jobs.commit()
            for release in (each for each in self.releases if each.level >= THIRD):
                self.assertEqual(sum(json.loads(run(release, program, broker.bootstrap))), 1)

    def test_programs_that_start_brokers(self) -> None:
        """If this failed, a test that somebody has copied from an earlier manual would not run any more.
        `test_values` runs the others."""
        pages = (page for release in self.releases for page in sorted(Path(release.path).glob("docs/**/*.md")))
        programs = dict.fromkeys(
            block
            for page in pages
            for block in blocks(page.read_text())
            if block.kind == "python" and STARTS_A_BROKER.search(block.text)
        )
        self.assertGreater(len(programs), len(self.releases) // 2)
        terminal = Terminal(Path(self.mktemp()))
        for block in programs:
            terminal.play(block)


@in_tier("gate")
class LatestSurfaceTests(SurfaceChecks, SynchronousTestCase):
    releases = (RELEASES[-1],)


class EarlierSurfaceTests(SurfaceChecks, SynchronousTestCase):
    releases = RELEASES[:-1]

    def test_all_excuses_are_used(self) -> None:
        """If this failed, a pattern that explains no difference could hide a future one."""
        today = surface_of(None)["facts"]
        for until, table in EXCUSES:
            released = (surface_of(release)["facts"] for release in RELEASES if release.level <= until)
            keys = {key for old in released for key in differences(old, today)}
            self.assertEqual([each for each in table if not any(fnmatchcase(key, each) for key in keys)], [])


@in_tier("gate")
class DifferenceTests(SynchronousTestCase):
    def test_what_counts_as_a_difference(self) -> None:
        """If this failed, the comparison would let a break pass, or refuse an addition."""
        old = {"f": "there", "f(a)": "there", "f(a): default": 1, "f(b) is needed": True}
        new = {"f": "there", "f(a): default": 2, "f(c) is needed": True, "g(d) is needed": True}
        self.assertEqual(
            differences(old, new),
            {"f(a)": "is missing", "f(a): default": "was 1, and is 2", "f(c) is needed": "is new"},
        )
