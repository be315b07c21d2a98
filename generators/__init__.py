"""Generators of the manual's reference pages, and of the types of Kafka's messages. They are not installed.

``python -m generators``, which `make reference` runs, writes the committed files. A test fails if one is outdated.
The appendices are too long to commit. The site's build generates them, and ``python -m generators NAME`` prints one.
"""

from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
APPENDICES = {"errors": "generators.errors_page", "console-api": "generators.console_api_page"}
"""The module that generates each appendix. The committed page of that name only says how to get it."""


def appendix(name: str) -> str:
    """Return the text of an appendix."""
    return import_module(APPENDICES[name]).page()


def files() -> Iterator[tuple[Path, str]]:
    """Yield the path and the text of each generated file."""
    from generators import (
        admin_operations,
        commands_page,
        message_types,
        methods_page,
        metrics_page,
        problems_table,
        retries_table,
    )

    for name, text in message_types.modules().items():
        yield ROOT / "nebula" / "wire" / "bodies" / f"{name}.py", text
    yield ROOT / "nebula" / "operations" / "report_paths.py", admin_operations.report_paths()
    docs = ROOT / "docs"
    yield docs / "command.md", commands_page.with_commands((docs / "command.md").read_text(encoding="utf-8"))
    yield docs / "job-reference.md", retries_table.with_table((docs / "job-reference.md").read_text(encoding="utf-8"))
    yield docs / "methods.md", methods_page.page()
    yield docs / "metrics.md", metrics_page.page()
    yield docs / "monitoring.md", problems_table.with_table((docs / "monitoring.md").read_text(encoding="utf-8"))
