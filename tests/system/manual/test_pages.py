"""The manual can be read on a Git host as it is committed, without building it."""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from generators import files
from nebula.client import NebulaClient
from tests.support import ROOT
from tests.system.manual.pages import DOCS, site_text

TIER = "quick"

PAGES = sorted([*ROOT.glob("*.md"), *DOCS.glob("*.md")])
LINK = re.compile(r'\]\(([^)\s]+)\)|\b(?:src|srcset)="([^"]+)"')
FENCED = re.compile(r"^```.*?^```$", re.M | re.S)


@cache
def without_code_blocks(page: Path) -> str:
    return FENCED.sub("", site_text(page))


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for a page's headings."""
    headings = re.findall(r"^#+ (.*)", without_code_blocks(page), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def dead_links(page: Path) -> Iterator[str]:
    """Yield the relative links and images of a page whose file or anchor does not exist."""
    for match in LINK.finditer(without_code_blocks(page)):
        link = match[1] or match[2]
        if "://" in link:
            continue
        name, _, anchor = link.partition("#")
        target = page.parent / name if name else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            yield link


class GitHostTests(SynchronousTestCase):
    """The Markdown files of the repository's root and of `docs`."""

    def test_links(self) -> None:
        """If this failed, a reader on a Git host would follow a dead link, or see a broken image."""
        self.assertEqual([f"{page.name}: {link}" for page in PAGES for link in dead_links(page)], [])

    def test_no_directives(self) -> None:
        """If this failed, a Git host would show a Sphinx directive as a code block.
        Only the site's index may have them."""
        with_directives = [page.name for page in PAGES if re.search(r"^```\{", page.read_text(encoding="utf-8"), re.M)]
        self.assertEqual(with_directives, ["index.md"])

    def test_the_sidebar_has_the_groups_of_the_readme(self) -> None:
        """If this failed, the README and the site would list a page under different chapters."""
        table = (ROOT / "README.md").read_text(encoding="utf-8").partition("<!-- pages -->")[2]
        rows = re.findall(r"^\| (.+?) \| (\[.*) \|$", table, re.M)
        names = re.findall(r"^sections/.+", (DOCS / "index.md").read_text(encoding="utf-8"), re.M)
        sections = [(DOCS / f"{name}.md").read_text(encoding="utf-8").splitlines() for name in names]
        self.assertEqual([f"# {task}" for task, _links in rows], [lines[0] for lines in sections])
        for (_task, links), name, lines in zip(rows, names, sections, strict=True):
            linked = {f"../{page}" for page in re.findall(r"\(docs/([\w-]+)\.md\)", links)}
            self.assertEqual(linked - set(lines), set(), f"list these pages in docs/{name}.md")

    def test_each_page_is_in_one_chapter(self) -> None:
        """If this failed, the site's navigation would lack a page, or list one twice or in vain."""
        chapters = "".join(page.read_text(encoding="utf-8") for page in DOCS.glob("sections/*.md"))
        listed = re.findall(r"^\.\./([\w-]+)$", chapters, re.M)
        self.assertEqual(sorted([*listed, "index"]), sorted(page.stem for page in DOCS.glob("*.md")))

    def test_client_reference(self) -> None:
        """If this failed, the reference would lack a method of the client: list it under its task in `docs/api`."""
        text = "".join(page.read_text(encoding="utf-8") for page in DOCS.glob("api/*.md"))
        listed = re.findall(r"automethod:: NebulaClient\.(\w+)", text)
        self.assertEqual(sorted(listed), [name for name in dir(NebulaClient) if not name.startswith("_")])

    def test_generated_pages(self) -> None:
        """If this failed, the types of messages, or the pages of commands, methods or metrics, would be outdated."""
        outdated = [
            path.name for path, text in files() if not path.exists() or path.read_text(encoding="utf-8") != text
        ]
        self.assertEqual(outdated, [], "run `make reference`")
