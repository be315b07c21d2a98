"""The client tests of each release since 0.3.0 pass with the checkout.

Modules that drive the client's core in a simulated cluster are left out:
they depend on its internals, and on the versions of its requests.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.levels import EIGHTH, FIFTH, SEVENTH, SIXTH
from tests.support import ROOT
from tests.support.tiers import in_tier
from tests.system.upgrades.releases import RELEASES, Release

TIER = "full"
ALSO_TESTS = ("client",)

SIMULATED = re.compile(r"^from tests\.client\.(world|server|\w*coordinator|assigned|test_group|transactor) ", re.M)
INTERNAL_JOBS = "it drives the internal classes of a worker; the checkout has the same test for today's"
READS_POSITIONS = "a reset now reads the group's position first, for which the scripted broker has no response"
FAILING = {
    (EIGHTH, "test_futures.FutureTests.test_a_result_that_is_only_read_needs_no_lock"): "it lists private fields",
    (SEVENTH, "test_futures.FutureTests.test_a_result_that_is_only_read_needs_no_lock"): "it lists private fields",
    (EIGHTH, "test_group_administration.ResetTests"): READS_POSITIONS,
    (EIGHTH, "test_arguments.FaceTests.test_every_argument_is_checked"): "the test lists the texts of annotations",
    (EIGHTH, "test_backlog.BacklogTests"): INTERNAL_JOBS,
    (EIGHTH, "test_job_acknowledgements.ConfirmationTests"): INTERNAL_JOBS,
    (EIGHTH, "test_job_acknowledgements.LockTests"): INTERNAL_JOBS,
    (EIGHTH, "test_job_acknowledgements.SeveralLeaderTests"): INTERNAL_JOBS,
    (EIGHTH, "test_retries.PauseTests"): INTERNAL_JOBS,
    (
        EIGHTH,
        "test_worker_failures.PermissionTests.test_the_acls_of_the_retry_topic",
    ): "it expects a warning about ACLs that a worker no longer needs",
    (SEVENTH, "test_arguments.FaceTests.test_every_argument_is_checked"): "the test lists the texts of annotations",
    (
        SEVENTH,
        "test_round_trips.AnnotationTests.test_fields_that_the_class_sets",
    ): "a stored field is read as it was published, as in 0.4.0",
    (
        SIXTH,
        "test_serialization.ValueTests.test_typed_dicts_and_sets",
    ): "a typed dict may lack a member again, as in 0.3.0",
    (SIXTH, "test_arguments.FaceTests.test_every_argument_is_checked"): "the test lists the texts of annotations",
    (FIFTH, "test_calls.JSONTests.test_what_cannot_be_json"): "a set is no longer refused",
    (FIFTH, "test_compatibility.ShareGroupTests.test_from_latest"): "the log has a new warning",
    (FIFTH, "test_arguments"): "the module imports an internal class",
    (FIFTH, "test_errors"): "the module imports the generator of a reference page",
}
"""The tests, classes or modules that fail, by the level of their release, and why no program is harmed."""


class ReleasedTests(SynchronousTestCase):
    def check(self, release: Release) -> None:
        folder = Path(self.mktemp()).absolute()
        folder.mkdir()
        (folder / "tests").symlink_to(Path(release.path, "tests"))
        paths = sorted(folder.glob("tests/client/test_*.py"))
        modules = [f"tests.client.{each.stem}" for each in paths if not SIMULATED.search(each.read_text())]
        done = subprocess.run(
            [sys.executable, "-m", "twisted.trial", *modules],
            cwd=folder,
            env={**os.environ, "PYTHONPATH": f"{folder}{os.pathsep}{ROOT}"},
            capture_output=True,
            text=True,
            timeout=1500,
            check=False,
        )
        problems = done.stdout.partition("\n=====")[2]
        failed = {name.removeprefix("tests.client.") for name in re.findall(r"^tests\.client\.\S+$", problems, re.M)}
        expected = {name for level, name in FAILING if level == release.level}
        failed = {its_class if (its_class := name.rpartition(".")[0]) in expected else name for name in failed}
        unexpected = [each for each in problems.split("\n=====") if any(name in each for name in failed - expected)]
        self.assertEqual(failed, expected, "".join(unexpected)[-20000:])
        passed = re.search(r"successes=(\d+)", done.stdout)
        self.assertGreater(int(passed[1]) if passed else 0, 80, done.stdout[-3000:] + done.stderr[-3000:])

    @in_tier("gate")
    def test_latest_release(self) -> None:
        """If this failed, the client would no longer do what the tests of the latest release require of it."""
        self.check(RELEASES[-1])

    def test_seventh_release(self) -> None:
        """If this failed, the client would no longer do what the tests of 0.5.0 require of it."""
        self.check(RELEASES[6])

    def test_sixth_release(self) -> None:
        """If this failed, the client would no longer do what the tests of 0.4.0 require of it."""
        self.check(RELEASES[5])

    def test_fifth_release(self) -> None:
        """If this failed, the client would no longer do what the tests of 0.3.0 require of it."""
        self.check(RELEASES[4])
