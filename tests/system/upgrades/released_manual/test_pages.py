"""The programs, commands and examples of the last release's manual work with the checkout."""

import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.levels import NEWEST
from tests.support import ROOT
from tests.support.tiers import in_tier
from tests.system.manual.manual import PLAYED, blocks
from tests.system.upgrades.released_manual.breaks import BREAKS, Break
from tests.system.upgrades.released_manual.pages import PRINTED, RELEASE, check_fragment, check_page, page_texts
from tests.system.upgrades.released_manual.scenes import SCENES
from tests.system.upgrades.releases import RELEASES

TIER = "gate"
NEEDS = ("curl", "git", "ip", "kcat", "pg_createcluster", "s3", "systemd-analyze")
ALSO_TESTS = ("client", "cli")


def pages_with_code():
    return [name for name, text in page_texts().items() if blocks(text, kinds={*PLAYED, "bash", "py"})]


class PageTests(SynchronousTestCase):
    def test_every_page(self):
        """If this failed, a program that follows the last release's manual would stop working after an upgrade.
        If that is intended, add the upgrade step to `changes/` and to `breaks.py`."""
        failures = []
        for name in pages_with_code():
            try:
                check_page(name, Path(self.mktemp()), [each for each in BREAKS if each.page == name])
            except Exception as error:
                failures.append(f"{name}: {error}")
        self.assertFalse(failures, "\n\n".join(failures))


class BreakTests(SynchronousTestCase):
    def test_each_break_is_in_the_changelog(self):
        """If this failed, users would not be told of an upgrade step."""
        unreleased = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
        notes = [unreleased, *(path.read_text(encoding="utf-8") for path in ROOT.glob("changes/+*.upgrade.md"))]
        released = Path(RELEASE.path, "CHANGELOG.md").read_text(encoding="utf-8")
        new, old = " ".join(" ".join(notes).split()), " ".join(released.split())
        self.assertEqual([each for each in BREAKS if each.note not in new or each.note in old], [])

    def test_each_break_is_real(self):
        """If this failed, an upgrade step would be needless, and could hide a break that nobody intended."""
        self.assert_real(each for each in BREAKS if not each.example)

    @in_tier("full")
    def test_each_break_of_an_example_is_real(self):
        """If this failed, the upgrade step of an example would be needless."""
        self.assert_real(each for each in BREAKS if each.example)

    def assert_real(self, breaks):
        for each in breaks:
            others = [other for other in BREAKS if other.page == each.page and other != each]
            with self.assertRaises(AssertionError):
                check_page(each.page, Path(self.mktemp()), others)


class GateTests(SynchronousTestCase):
    def test_the_gate_has_the_last_release(self):
        """If this failed, a new level would be in development while the gate reads an older manual, or a part of it."""
        self.assertEqual([release.level for release in RELEASES if release.level < NEWEST], list(range(1, NEWEST)))
        self.assertEqual(json.loads(PRINTED.read_text(encoding="utf-8"))["commit"], RELEASE.commit)
        self.assertEqual({*SCENES, *(each.page for each in BREAKS)} - {*pages_with_code()}, set())

    def test_breaks_are_noticed(self):
        """If this failed, the gate would pass although a program fails or prints something else, or a flag is gone."""
        for page, old, new, message in (
            ("client", "until_end=", "until_the_end=", "until_the_end"),
            ("client", "print(", "print('more', ", "the programs printed"),
            ("security", "rotate --yes", "rotate --surely", "there is no"),
        ):
            with self.assertRaisesRegex(AssertionError, message):
                known = [each for each in BREAKS if each.page == f"docs/{page}.md"]
                check_page(f"docs/{page}.md", Path(self.mktemp()), [*known, Break(page, old, new, "")])
        for fragment in (
            "from nebula.client import Gone",
            "client.gone()",
            "client.run_jobs(f, 't', group='g', gone=1)",
        ):
            self.assertRaisesRegex(AssertionError, "[Gg]one", check_fragment, fragment)
