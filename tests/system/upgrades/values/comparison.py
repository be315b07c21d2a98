"""Compares what a release has stored with what the checkout finds."""

from collections.abc import Iterator
from typing import Any


def differences(old: Any, new: Any, path: str) -> Iterator[tuple[str, str]]:
    """The path and a description of each difference. A dictionary may have gained keys."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name, each in old.items():
            if name in new:
                yield from differences(each, new[name], f"{path} > {name}")
            else:
                yield f"{path} > {name}", "is missing"
    elif old != new:
        yield path, f"was {old!r:.400}, and is {new!r:.400}"
