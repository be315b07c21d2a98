"""Sphinx: `sphinx-build -W docs build/docs` makes the manual. Its pages in `MADE` are written from the code first."""

import re
import sys
from pathlib import Path

from nebula.broker.http.console.responses import reference as answers
from nebula.broker.monitoring import metrics_reference as metrics
from nebula.errors import reference as errors

project = "Nebula"
author = "The Nebula authors"
copyright = "the Nebula authors, MIT"  # Sphinx's name for it
sys.path.insert(0, str(Path(__file__).parent))
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx_copybutton", "citations", "moved"]
copybutton_prompt_text = "$ "  # is not copied, and neither is what a command prints
default_role = "code"  # docstrings write `name` as the manual does
autodoc_member_order = "bysource"
autodoc_typehints_format = "short"
html_theme = "furo"
html_title = "Nebula"
html_copy_source = False
html_static_path = ["static"]
html_css_files = ["manual.css"]
exclude_patterns = ["_build"]
myst_enable_extensions = ["colon_fence", "deflist"]
myst_heading_anchors = 3

MADE = {"console-api": answers.page, "errors": errors.page, "metrics": metrics.page}
"""Page → what writes it. None of them is in git."""
for name, page in MADE.items():
    (Path(__file__).parent / f"{name}.md").write_text(page())


def raises_apart(_app, _what, _name, _object, _options, lines: list[str]) -> None:
    """Sphinx sees ``:raises X:`` only where a paragraph begins; our docstrings have it behind a sentence as well."""
    text = re.sub(r"(?<=\S)\s+:raises ", "\n\n:raises ", "\n".join(lines))
    lines[:] = text.split("\n")


def setup(app) -> None:
    """Sphinx calls this."""
    app.connect("autodoc-process-docstring", raises_apart)
