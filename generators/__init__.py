"""Generators of committed files: reference pages of the manual, and the types of Kafka's messages.
They are not installed.

``python -m generators``, which `make reference` runs, writes the files. A test fails if one is outdated.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def files() -> Iterator[tuple[Path, str]]:
    """Yield the path and the text of each generated file."""
    from generators import (
        commands_page,
        console_api_page,
        errors_page,
        message_types,
        metrics_page,
        peer_calls_page,
        problems_table,
        retries_table,
    )

    for name, text in message_types.modules().items():
        yield ROOT / "nebula" / "wire" / "bodies" / f"{name}.py", text
    docs = ROOT / "docs"
    yield docs / "command.md", commands_page.with_commands((docs / "command.md").read_text(encoding="utf-8"))
    yield docs / "console-api.md", console_api_page.page()
    yield docs / "errors.md", errors_page.page()
    yield docs / "job-reference.md", retries_table.with_table((docs / "job-reference.md").read_text(encoding="utf-8"))
    yield docs / "metrics.md", metrics_page.page()
    yield docs / "monitoring.md", problems_table.with_table((docs / "monitoring.md").read_text(encoding="utf-8"))
    yield docs / "node-calls.md", peer_calls_page.page()
