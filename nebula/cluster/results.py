"""The results of controller commands."""

from __future__ import annotations

from typing import Any

Result = dict[str, Any]
"""JSON values only (rule 4). A refusal has an `error`, which is a text for people, and a `kind`, which is a word for programs."""


def refused(kind: str, text: str) -> Result:
    """The result of a command that changes nothing, because it cannot be carried out."""
    return {"kind": kind, "error": text}
