"""The pages of the manual, as its site shows them."""

from functools import cache
from pathlib import Path

from generators import APPENDICES, appendix
from tests.support import ROOT

DOCS = ROOT / "docs"


@cache
def site_text(page: Path) -> str:
    """Return the text of a page. That of an appendix is generated."""
    return appendix(page.stem) if page.parent == DOCS and page.stem in APPENDICES else page.read_text(encoding="utf-8")
