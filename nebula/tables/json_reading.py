"""Reads record values as JSON.

`read_object` followed by `conversion.row_converter` defines what a value means. `read_batch` is a fast path that uses
Arrow's parser, without Python code per record. It returns the same rows, or None where it cannot guarantee that.
"""

import math
from collections.abc import Container, Iterator
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json

from nebula.records.json_text import JsonNumber, fits_double, loads
from nebula.tables.batches import json_lines
from nebula.tables.column_types import has_decimals
from nebula.tables.conversion import MAX_EXACT_INT

SMALLEST_NORMAL = 2.3e-308
"""The magnitude below which a double has fewer than 15 digits."""
DIGIT_RUNS = bytes(b"0"[0] if each in b"0123456789." else b" "[0] for each in range(256))
NUMBER_TOKENS = bytes(each if each in b"0123456789.eE+-" else b" "[0] for each in range(256))
"""Tables for `bytes.translate` that blank out everything but numbers."""


def read_value(value: bytes) -> Any:
    """:raises ValueError: the value is not JSON."""
    try:
        return loads(value.decode("utf-8-sig"))
    except ValueError as error:
        raise ValueError(f"its value {value[:40]!r} is not JSON: {error}") from None


def read_object(value: bytes) -> dict[str, Any]:
    """:raises ValueError: the value is not a JSON object."""
    found = read_value(value)
    if not isinstance(found, dict):
        raise ValueError(f"its value {value[:40]!r} is not a JSON object")
    return found


def with_rounded_fractions(value: Any) -> Any:
    """A JSON value in which each number with a fraction or an exponent is the nearest double.
    Integers keep their digits."""
    if isinstance(value, dict):
        return {name: with_rounded_fractions(each) for name, each in value.items()}
    if isinstance(value, list):
        return [with_rounded_fractions(each) for each in value]
    rounds = isinstance(value, JsonNumber) and math.isfinite(value) and not fits_double(value.text)
    return JsonNumber(repr(value)) if rounds else value


def read_batch(
    values: pa.Array, fields: pa.Schema, stated: Container[str], ignore_unknown: bool, threads: bool
) -> pa.Table | None:
    """The fields of these values, or None if they must be read one by one."""
    lines, non_objects, longest = json_lines(values)
    if non_objects > values.null_count or not fields:
        return None
    if any(has_decimals(each.type) for each in fields if each.name not in stated):  # the parser would take text too
        return None
    parsed_as = pa.schema({each.name: _parsed_as(each.type) for each in fields})
    read_options = pyarrow.json.ReadOptions(use_threads=threads, block_size=(1 << 20) + 2 * longest)
    parse_options = pyarrow.json.ParseOptions(
        parsed_as, unexpected_field_behavior="ignore" if ignore_unknown else "error"
    )
    try:
        table = pyarrow.json.read_json(pa.BufferReader(lines), read_options, parse_options)
        table.validate(full=True)  # the parser accepts invalid UTF-8
        if ignore_unknown:
            values.cast(pa.string())
        if parsed_as != fields:
            table = table.cast(fields)
    except pa.ArrowException:
        return None
    return table if len(table) == len(values) and _floats_are_exact(table, stated, lines) else None


def _parsed_as(kind: pa.DataType) -> pa.DataType:
    """The type to give Arrow's parser.
    For a type that it reads differently from `conversion`, it gets one that accepts only null."""
    if pa.types.is_struct(kind):
        return pa.struct({each.name: _parsed_as(each.type) for each in kind})
    if pa.types.is_list(kind):
        return pa.list_(_parsed_as(kind.value_type))
    if pa.types.is_floating(kind):
        return pa.float64()
    if pa.types.is_decimal128(kind):  # the parser wraps around on overflow, which the cast from a wider type detects
        return pa.decimal256(76, kind.scale)
    compatible_types = (
        pa.types.is_integer,
        pa.types.is_boolean,
        pa.types.is_string,
        pa.types.is_large_string,
        pa.types.is_binary,
        pa.types.is_timestamp,
    )
    return kind if any(test(kind) for test in compatible_types) else pa.null()


def leaves(column: pa.ChunkedArray) -> Iterator[pa.ChunkedArray]:
    """The columns of scalars inside a column of objects and lists."""
    if pa.types.is_struct(column.type):
        for child in column.flatten():
            yield from leaves(child)
    elif pa.types.is_list(column.type):
        yield from leaves(pc.list_flatten(column))
    else:
        yield column


def _floats_are_exact(table: pa.Table, stated: Container[str], lines: bytes) -> bool:
    """Whether no stated float has overflowed, and no other float has lost a digit."""
    inferred = False
    smallest = 1.0
    for name, column in zip(table.column_names, table.columns, strict=True):
        for leaf in leaves(column):
            if not pa.types.is_floating(leaf.type) or leaf.null_count == len(leaf):
                continue
            low, high = pc.min_max(pc.abs(leaf.cast(pa.float64()))).as_py().values()
            if high >= (float("inf") if name in stated else MAX_EXACT_INT):
                return False
            if name not in stated:
                inferred = True
                smallest = min(smallest, low)
    if smallest < SMALLEST_NORMAL and _has_tiny_exponent(lines):
        return False
    # A double holds any 15 digits. A longer number covers four consecutive bytes of those at every fourth position.
    return not inferred or b"0000" not in lines[::4].translate(DIGIT_RUNS) or _long_fractions_fit(lines)


def _has_tiny_exponent(lines: bytes) -> bool:
    text = pa.array([lines], pa.large_binary())
    exponent = r"-0*[1-9][0-9]{2,}\s*[,}\]]"
    # A pattern that begins with a fixed character is searched eight times as fast, and this one seldom matches.
    return all(pc.match_substring_regex(text, each).true_count for each in (exponent, f"[0-9][eE]{exponent}"))


def _long_fractions_fit(lines: bytes) -> bool:
    """Whether doubles preserve all long numbers with a fraction or exponent.
    One inside a string may cause a false negative."""
    tokens = pc.ascii_split_whitespace(pa.array([lines.translate(NUMBER_TOKENS)], pa.large_string())).flatten()
    tokens = tokens.filter(pc.greater(pc.binary_length(tokens), 16))
    tokens = tokens.filter(pc.match_substring_regex(tokens, r"^-?[0-9]+(\.[0-9]+|(\.[0-9]+)?[eE][+-]?[0-9]{1,3})$"))
    shortest = tokens.cast(pa.float64()).cast(pa.large_string())
    return all(map(fits_double, tokens.filter(pc.not_equal(tokens, shortest)).to_pylist()))
