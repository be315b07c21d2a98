"""Every name that the last release's manual shows to users is still shown, or is in the changelog.

The manual defines what stays compatible, so a deleted sentence could delete a promise.
"""

import re
from collections.abc import Iterable
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from generators import APPENDICES
from tests.support import ROOT
from tests.system.manual.pages import DOCS, site_text
from tests.system.upgrades.releases import RELEASES, run

TIER = "gate"
NEEDS = ("git",)

FOR_CONTRIBUTORS = {
    "architecture",
    "disk-format",
    "learning",
    "node-calls",
    "recipes",
    "releasing",
    "rules",
    "running-tests",
}
CODE = re.compile(r"^ *```.*?^ *```$|(?<=\n\n)(?: {4}[^\n]*\n)+|`[^`]+`", re.M | re.S)
NAME = re.compile(r"(?<![\w/])(?:/\w+(?:[.-]\w+)*)+|(?<![\w-])-{0,2}\w+(?:[.-]\w+)*")
OURS = re.compile(r"NEBULA_|Nebula[A-Z]|nebula[._]")
"""Variables, alerts, headers and markers, not all of which are in the list of public names."""
PRINT_APPENDICES = "import generators; print(*map(generators.appendix, generators.APPENDICES))"
"""The pages that only the manual's site has in full."""


def names(text: str) -> set[str]:
    """Return the words, flags, routes and dotted names of a text, and the parts of the latter."""
    found = set(NAME.findall(text))
    return found | {part for name in found for part in name.split(".")}


def shown(pages: Iterable[str]) -> set[str]:
    """Return the names that pages show. A word that could be English counts only where it is marked as code."""
    found = set()
    for page in pages:
        found |= names(" ".join(CODE.findall(page)))
        found |= {name for name in names(page) if not re.fullmatch(r"[A-Za-z]?[a-z-]*", name) or name[0] == "-"}
    return found


def lost_names(before: Iterable[str], public_list: str, now: Iterable[str]) -> list[str]:
    """Return the users' names that the pages `before` show, and the pages `now` do not."""
    public = names(public_list)
    return sorted(name for name in shown(before) - shown(now) if name in public or OURS.match(name))


class KeptNameTests(SynchronousTestCase):
    def test_no_name_is_lost(self):
        """If this failed, a command, flag, setting, config, metric, Python name, route or error code would have left
        the manual without a word to its users."""
        release = Path(RELEASES[-1].path)
        pages = [release / "README.md", *(release / "docs").rglob("*.md")]
        before = [
            page.read_text(encoding="utf-8") for page in pages if page.stem not in {*FOR_CONTRIBUTORS, *APPENDICES}
        ]
        before.append(run(RELEASES[-1], PRINT_APPENDICES))
        public_list = (release / "docs/public-api.txt").read_text(encoding="utf-8")
        self.assertGreater(len(lost_names(before, public_list, [])), 1000)

        manual = [page for page in DOCS.rglob("*.md") if page.stem not in FOR_CONTRIBUTORS]
        now = map(site_text, [ROOT / "README.md", *manual, ROOT / "CHANGELOG.md", *ROOT.glob("changes/+*.md")])
        lost = lost_names(before, public_list, now)
        self.assertFalse(lost, f"show these names in the manual, or say in changes/ what replaces them: {lost}")

    def test_each_kind_is_checked(self):
        """If this failed, the test above would pass although a name is gone."""
        public_list = (
            "command nebula topic trim: --yes\nsetting rack\ntopic config segment.ms\nmetric nebula_up\n"
            "python nebula.client.Records.poll: max_records\nroute GET /api/topics\nerror NEB-1212"
        )
        now = ["A rack, a poll and the `/api` of a `segment`."]
        for page, name in (
            ("```sh\ntrim orders\n```", "trim"),
            ("Add `--yes`.", "--yes"),
            ("Set `rack`.", "rack"),
            ("Set `segment.ms=5`.", "segment.ms"),
            ("Watch `nebula_up`.", "nebula_up"),
            ("Call `records.poll()`.", "poll"),
            ("Pass `max_records=`.", "max_records"),
            ("Load `/api/topics`.", "/api/topics"),
            ("It fails with NEB-1212.", "NEB-1212"),
            ("Set `NEBULA_NATIVE`.", "NEBULA_NATIVE"),
        ):
            self.assertIn(name, lost_names([page], public_list, now), page)
            self.assertEqual(lost_names([page], public_list, [page]), [], page)
