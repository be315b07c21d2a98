"""JSON without loss: numbers keep their digits, and the members of an object can be taken as they were written.

`json.loads` followed by `json.dumps` rounds fractions to doubles and changes whitespace and escapes.
Code that passes a user's JSON on uses this module.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from decimal import Decimal, InvalidOperation
from typing import Any, Self

WHITESPACE = " \t\r\n"
_SPACE = re.compile(r"[ \t\r\n]*")
_match_next_name = re.compile(r'[ \t\r\n]*,[ \t\r\n]*"([^"\\\x00-\x1f]*)"[ \t\r\n]*:[ \t\r\n]*').match
"""Matches everything between two values of an object, if the name has no escapes."""
_skip_value = json.JSONDecoder(parse_float=len, parse_int=len).raw_decode
"""Validates a value and finds its end. Numbers are not converted, so they may have any length."""


class JsonNumber(float):
    """A JSON number with a fraction or an exponent, together with its source text."""

    __slots__ = ("text",)
    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number.text = text
        return number


def fits_double(text: str) -> bool:
    """Whether a number survives conversion to a double and back, in its shortest form or with as many digits."""
    number = float(text)
    if repr(number) == text:
        return True
    try:
        exact = Decimal(text)
    except InvalidOperation:  # an exponent of 19 digits
        return False
    return exact in (Decimal(repr(number)), Decimal(f"{number:.{len(exact.as_tuple().digits) - 1}e}"))


loads: Callable[[str], Any] = json.JSONDecoder(parse_float=JsonNumber).decode
"""Like `json.loads`, with a `JsonNumber` in place of each float."""


def dumps(value: Any, separators: tuple[str, str] = (",", ":"), convert: Callable[[Any], Any] | None = None) -> str:
    """JSON text in which each `JsonNumber` has its source digits.

    :param convert: is applied to every other value that is neither a dict nor a list.
    """
    comma, colon = separators
    if isinstance(value, JsonNumber):
        return value.text
    if isinstance(value, dict):
        pairs = (_encode(str(name)) + colon + dumps(each, separators, convert) for name, each in value.items())
        return "{" + comma.join(pairs) + "}"
    if isinstance(value, list | tuple):
        return "[" + comma.join(dumps(each, separators, convert) for each in value) + "]"
    return _encode(value if convert is None else convert(value))


_encode = json.JSONEncoder(ensure_ascii=False).encode


def members(text: str) -> Iterator[tuple[str, str]]:
    """The name and source text of each member of a JSON object or array, in order.
    The items of an array have empty names.

    :raises ValueError: the text is not a JSON object or array. :raises RecursionError: it is nested too deeply.
    """
    at = _after_space(text, 0)
    closing = {"{": "}", "[": "]"}.get(text[at : at + 1])
    if closing is None:
        raise json.JSONDecodeError("Expecting an object or array", text, at)
    is_object = closing == "}"
    at = _after_space(text, at + 1)
    has_more = not text.startswith(closing, at)
    name, at = _member_start(text, at, is_object) if has_more else ("", at)
    while has_more:
        end = _skip_value(text, at)[1]
        yield name, text[at:end]
        if is_object and (plain := _match_next_name(text, end)):
            name, at = plain[1], plain.end()
        elif has_more := text.startswith(",", at := _after_space(text, end)):
            name, at = _member_start(text, _after_space(text, at + 1), is_object)
    _expect(closing, text, at)
    if _after_space(text, at + 1) < len(text):
        raise json.JSONDecodeError("Extra data", text, at + 1)


def _member_start(text: str, at: int, has_name: bool) -> tuple[str, int]:
    """The name of the member that begins here, and the position of its value."""
    if not has_name:
        return "", at
    _expect('"', text, at, "a name in double quotes")
    name, at = _skip_value(text, at)
    _expect(":", text, at := _after_space(text, at))
    return name, _after_space(text, at + 1)


def _after_space(text: str, at: int) -> int:
    if text[at : at + 1] not in WHITESPACE:
        return at
    space = _SPACE.match(text, at)
    return space.end() if space else at


def _expect(char: str, text: str, at: int, what: str = "") -> None:
    if not text.startswith(char, at):
        raise json.JSONDecodeError(f"Expecting {what or repr(char)}", text, at)
