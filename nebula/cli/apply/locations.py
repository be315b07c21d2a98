"""Finds the line of a value in a TOML document, which `tomllib` does not report."""

import json
import re
import tomllib
from bisect import bisect_left
from contextlib import suppress
from typing import Any

from nebula.cli.apply.declaration import KeyPath

BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")


def toml_string(text: str) -> str:
    """A TOML string of printable characters. JSON has the same escapes, but uses them only below the space."""
    return "".join(map(_escaped, json.dumps(text, ensure_ascii=False)))


def _escaped(letter: str) -> str:
    code = ord(letter)
    return letter if letter.isprintable() else f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"


def toml_key(name: str) -> str:
    return name if BARE_KEY.fullmatch(name) else toml_string(name)


def format_path(path: KeyPath) -> str:
    """The keys of a path as TOML writes them. The line tells which entry of an array is meant."""
    return ".".join(toml_key(key) for key in path if isinstance(key, str))


def find_line(text: str, path: KeyPath) -> int | None:
    """The number of the line that defines `path` in a valid document; None if none does.

    The shortest beginning of the document that has the path ends with this line, so a binary search finds it.
    """
    lines = text.split("\n")
    count = bisect_left(range(len(lines) + 1), True, key=lambda count: _has(_parse_beginning(lines, count), path))
    return count if 0 < count <= len(lines) else None


def _parse_beginning(lines: list[str], count: int) -> dict[str, Any]:
    """Parse the first `count` lines, or more if they end inside a value other than a plain array."""
    while True:
        for ending in ("", "\n]"):
            with suppress(tomllib.TOMLDecodeError):
                return tomllib.loads("\n".join(lines[:count]) + ending)
        count += 1


def _has(value: Any, path: KeyPath) -> bool:
    try:
        for key in path:
            value = value[key]
    except LookupError, TypeError:
        return False
    return True
