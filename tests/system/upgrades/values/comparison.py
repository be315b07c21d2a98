"""Finds the differences between the observations of a release and those of the checkout.

A difference has a path, such as `nebula topic list -o json > output > orders > partitions`. In a pattern for paths, `*`
is any text.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any

from tests.system.upgrades.values.expected import VARIABLE, WORDING

NAMING_FIELDS = ("code", "name", "key", "topic", "group")
"""A list whose rows each have another value in one of these fields is compared row by row, and may gain rows."""


@cache
def _compiled(pattern: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, pattern.split("*"))) + "( > .*)?", re.S)


def matches(path: str, patterns: Iterable[str]) -> bool:
    """Whether a pattern describes this path, or one that it continues."""
    return any(_compiled(pattern).fullmatch(path) for pattern in patterns)


def differences(old: Any, new: Any, path: str) -> Iterator[tuple[str, str]]:
    """The path and a description of each difference that is no addition."""
    if matches(path, VARIABLE) or matches(path, WORDING):
        before, after = dict(_types(old, path)), dict(_types(new, path))
        for inner, kind in before.items():
            parent = inner.rpartition(" > ")[0]
            if inner in after and None not in (kind, after[inner]) and kind != after[inner]:
                yield inner, f"was a {kind}, and is a {after[inner]}"
            elif inner not in after and after.get(parent) == "dict":
                yield inner, "is missing"
    elif isinstance(old, dict) and isinstance(new, dict):
        for name, each in old.items():
            if name in new:
                yield from differences(each, new[name], f"{path} > {name}")
            else:
                yield f"{path} > {name}", "is missing"
    elif (
        isinstance(old, list) and isinstance(new, list) and " -o json > " in path and (field := _naming_field(old, new))
    ):
        yield from differences(*({row[field]: row for row in rows} for rows in (old, new)), path)
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for number, (before, after) in enumerate(zip(old, new, strict=True)):
            yield from differences(before, after, f"{path} > {number}")
    elif old != new or isinstance(old, bool) != isinstance(new, bool):
        yield path, f"was {old!r:.400}, and is {new!r:.400}"


def _naming_field(*lists: list[Any]) -> str | None:
    def names_rows(field: str, rows: list[Any]) -> bool:
        names = {row.get(field) for row in rows if isinstance(row, dict) and isinstance(row.get(field), str)}
        return 0 < len(names) == len(rows)

    return next((field for field in NAMING_FIELDS if all(names_rows(field, rows) for rows in lists)), None)


def _types(value: Any, path: str) -> list[tuple[str, str | None]]:
    """The type of each part of a value.
    It is None for a part that is null or empty everywhere, and so shows no type."""
    found: dict[str, str | None] = {}

    def visit(part: Any, at: str) -> None:
        if part is None or part in ([], {}):
            found.setdefault(at, None)
            return
        found[at] = "number" if type(part) in (int, float) else type(part).__name__
        if isinstance(part, dict | list):
            for name, each in part.items() if isinstance(part, dict) else (("each", each) for each in part):
                visit(each, f"{at} > {name}")

    visit(value, path)
    return list(found.items())
