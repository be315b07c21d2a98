"""Reads the facts that nodes up to 0.6.0 report only in sentences. Those sentences can no longer change."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from nebula.cli.doctor.findings import Finding

if TYPE_CHECKING:
    from nebula.broker.health.monitoring.types import Verdict


def verdict_finding(verdict: Verdict, others: Iterable[Finding]) -> Finding:
    """The finding for a verdict that does not say which of the `others` it includes."""
    text = verdict["text"]
    if verdict["status"] != "ok":
        text = text.removeprefix("Everything works. ")  # nodes up to 0.4.0 begin some warnings with these words
    included = tuple(each for each in others if each.text in text)
    return Finding(verdict["status"], "cluster", None, text, verdict["todo"], included)


def is_fast_path_disabled(status: str) -> bool:
    """Whether the status of a fast path names the setting or the environment variable that turns it off."""
    return status.endswith(("=py", "=false"))
