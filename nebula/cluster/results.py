"""The results of controller commands."""

from typing import Any

Result = dict[str, Any]
"""A command's result, of JSON values only (rule 4).
A refusal has a readable message in `error` and an identifier in `kind`."""


def refused_result(kind: str, text: str) -> Result:
    """The result of a command that changes nothing, because it cannot be carried out."""
    return {"kind": kind, "error": text}
