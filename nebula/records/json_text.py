"""JSON without loss: numbers keep their digits, and the members of an object can be taken as they were written.

`json.loads` followed by `json.dumps` rounds fractions to doubles and changes whitespace and escapes.
Code that passes a user's JSON on uses this module.
"""

import json
import re
from collections.abc import Callable, Iterator
from decimal import Decimal, InvalidOperation
from json.encoder import encode_basestring as _quote
from typing import Any

WHITESPACE = " \t\r\n"
_SPACE = re.compile(r"[ \t\r\n]*")
_PLAIN_NAME = r' ?+"([^"\\\x00-\x1f]*+)": ?+'
_SHORT_VALUE = r'("([^"\\\x00-\x1f]{0,40}+)"|(?:[1-9][0-9]*+|0)(?![.eE])|null|\[\])'
_match_first_member = re.compile(rf"\{{{_PLAIN_NAME}(?:{_SHORT_VALUE}|(?![ \t\r\n]))").match
_match_next_member = re.compile(rf",{_PLAIN_NAME}(?:{_SHORT_VALUE}|(?![ \t\r\n]))").match
"""These two match a member's name as programs write it, and its value if that is not worth a call of the scanner."""
_ENDS = {closing: (closing + "\n", closing) for closing in "}]"}
"""The usual ends of a text, after its last member."""
_scan_value: Callable[[str, int], tuple[Any, int]] = vars(json.JSONDecoder(parse_float=len, parse_int=len))["scan_once"]
"""Validates a value and finds its end. Numbers are not converted, so they may have any length."""
JsonMember = tuple[str, str | None]
"""A value's source text, and its content if it is a string."""


class JsonNumber(float):
    """A JSON number with a fraction or an exponent, together with its source text."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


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


_PLAIN_DECODER, _EXACT_DECODER = json.JSONDecoder(), json.JSONDecoder(parse_float=JsonNumber)
loads: Callable[[str], Any] = _EXACT_DECODER.decode
"""Like `json.loads`, with a `JsonNumber` in place of each float."""


def parse_bytes(data: bytes, keeps_digits: bool) -> Any:
    """Like `json.loads`, which would make a decoder for each call that keeps digits.

    :param keeps_digits: return a `JsonNumber` in place of each float.
    """
    decoder = _EXACT_DECODER if keeps_digits else _PLAIN_DECODER
    return decoder.decode(data.decode(json.detect_encoding(data), "surrogatepass"))


def dumps(value: Any, separators: tuple[str, str] = (",", ":"), convert: Callable[[Any], Any] | None = None) -> str:
    """JSON text in which each `JsonNumber` has its source digits.

    :param convert: is applied to every other value that is neither a dict nor a list.
    """
    comma, colon = separators
    if isinstance(value, JsonNumber):
        return value.text
    if isinstance(value, dict):
        pairs = [_quote(str(name)) + colon + dumps(each, separators, convert) for name, each in value.items()]
        return "{" + comma.join(pairs) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + comma.join([dumps(each, separators, convert) for each in value]) + "]"
    value = value if convert is None else convert(value)
    return _ENCODERS.get(value.__class__, _encode)(value)


_encode = json.JSONEncoder(ensure_ascii=False).encode
_ENCODERS: dict[type, Callable[[Any], str]] = {str: _quote, int: repr, bool: {True: "true", False: "false"}.__getitem__}
"""`_encode` sets up an encoder for each value, which takes ten times as long as these."""


def members(text: str) -> Iterator[tuple[str, JsonMember]]:
    """The name and the value of each member of a JSON object or array, in order.
    The items of an array have empty names.

    :raises ValueError: the text is not a JSON object or array. :raises RecursionError: it is nested too deeply.
    """
    at, closing, has_more = 0, "}", True
    if not (plain := _match_first_member(text)):
        at = _after_space(text, 0)
        if not (closing := {"{": "}", "[": "]"}.get(text[at : at + 1], "")):
            raise json.JSONDecodeError("Expecting an object or array", text, at)
        has_more = not text.startswith(closing, at := _after_space(text, at + 1))
    is_object = closing == "}"
    while has_more:
        if plain:
            (name, source, content), at = plain.groups(), plain.end()
        else:
            (name, at), source = _member_start(text, at, is_object), None
        if source is None:
            try:
                value, end = _scan_value(text, at)
            except StopIteration as missing:
                raise json.JSONDecodeError("Expecting value", text, missing.value) from None
            source, content, at = text[at:end], value if value.__class__ is str else None, end
        yield name, (source, content)
        if not (plain := _match_next_member(text, at) if is_object else None):
            if text[at : at + 3] in _ENDS[closing]:
                return
            if has_more := text.startswith(",", at := _after_space(text, at)):
                at = _after_space(text, at + 1)
    if text[at:].rstrip(WHITESPACE) != closing:
        _expect(closing, text, at)
        raise json.JSONDecodeError("Extra data", text, at + 1)


def _member_start(text: str, at: int, has_name: bool) -> tuple[str, int]:
    """The name of the member that begins here, and the position of its value."""
    if not has_name:
        return "", at
    _expect('"', text, at, "a name in double quotes")
    name, at = _scan_value(text, at)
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
