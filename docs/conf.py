"""Sphinx's configuration. `sphinx-build -W docs build/docs` builds the manual."""

import re
import sys
from pathlib import Path

project = "Nebula"
author = "The Nebula authors"
copyright = "the Nebula authors, MIT"  # Sphinx's name for it
sys.path[:0] = map(str, Path(__file__).parents[:2])  # the extensions, and `generators`
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx_copybutton", "citations", "readable_signatures"]
copybutton_prompt_text = "$ "  # is not copied, and neither is what a command prints
default_role = "code"  # docstrings write `name` as the manual does
autodoc_member_order = "bysource"
autodoc_typehints_format = "short"
maximum_signature_line_length = 90  # a longer signature has one argument on each line
toc_object_entries_show_parents = "hide"
html_theme = "furo"
html_title = "Nebula"
html_copy_source = False
html_static_path = ["static"]
html_css_files = ["manual.css"]
exclude_patterns = ["_build"]
myst_enable_extensions = ["colon_fence", "deflist"]
myst_heading_anchors = 3

PICTURE = re.compile(
    r'<picture>\s*<source [^>]*srcset="(?P<dark>[^"]+)">'
    r'\s*<img src="(?P<light>[^"]+)" alt="(?P<alt>[^"]*)"(?: width="(?P<width>\d+)")?>\s*</picture>'
)


def themed_images(_app, _page, source: list[str]) -> None:
    """Turn each ``<picture>``, which Git hosts render, into a light and a dark image,
    which follow the theme's switch."""

    def images(found: re.Match[str]) -> str:
        options = f":alt: {found['alt']}\n:width: {found['width'] or '100%'}"
        return "\n\n".join(
            f"```{{image}} {found[mode]}\n{options}\n:class: only-{mode}\n```" for mode in ("light", "dark")
        )

    source[0] = PICTURE.sub(images, source[0])


def include_changelog(app, page: str, source: list[str]) -> None:
    """Replace the page `changelog`, which only links to the changelog for readers on a Git host, with the changelog."""
    if page == "changelog":
        path = Path(__file__).parent.parent / "CHANGELOG.md"
        app.env.note_dependency(str(path))
        source[0] = path.read_text(encoding="utf-8").replace("](docs/", "](")


def include_appendix(app, page: str, source: list[str]) -> None:
    """Replace the page of an appendix, which only says how to get it, with the generated text."""
    from generators import APPENDICES, appendix

    if page in APPENDICES:
        app.env.note_reread()  # it depends on the code
        source[0] = appendix(page)


def raises_apart(_app, _what, _name, _object, _options, lines: list[str]) -> None:
    """Sphinx sees ``:raises X:`` only where a paragraph begins; the docstrings also have it after a sentence."""
    text = re.sub(r"(?<=\S)\s+:raises ", "\n\n:raises ", "\n".join(lines))
    lines[:] = text.split("\n")


def setup(app) -> None:
    """Register the hooks with Sphinx."""
    app.connect("source-read", themed_images)
    app.connect("source-read", include_changelog)
    app.connect("source-read", include_appendix)
    app.connect("autodoc-process-docstring", raises_apart)
