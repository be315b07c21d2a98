"""Refuses a query of `nebula sql` that would order numbers as text, in which '9.5' is greater than '100.25'.

Numbers are text in the rows of a CSV file, in a Python `Decimal` as JSON, and in a field that has other values too.
Such a column is fine to select or group by, and DuckDB itself refuses to add it up or to compare it with a number.
"""

import json
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Any

import click
import pyarrow as pa

from nebula.cli.output import printable
from nebula.tables.conversion import NUMBER

SyntaxNode = dict[str, Any]
"""A node of DuckDB's syntax tree."""
BY_ALL_ARGUMENTS = frozenset({"min", "max", "least", "greatest", "median", "quantile", "quantile_disc"})
BY_SECOND_ARGUMENT = frozenset({"arg_min", "arg_max", "argmin", "argmax", "min_by", "max_by"})
"""The functions that order values."""
ORDERING = ("COMPARE_LESSTHAN", "COMPARE_GREATERTHAN", "COMPARE_BETWEEN", "COMPARE_NOT_BETWEEN")
"""The beginnings of the types of the comparisons that order values."""


def ordered_names(database: Any, query: str) -> set[str]:
    """The lowercase names of the columns that a SELECT statement orders without converting them."""
    tree = json.loads(database.execute("select json_serialize_sql(?)", [query]).fetchall()[0][0])
    aliases = {
        alias: _name(each)
        for each in _nodes(tree)
        if "class" in each and (alias := each.get("alias", "").lower()) and alias not in _ordered_in(each)
    }
    return {aliases.get(name, name) for name in _ordered_in(tree)} - {""}


class OrderCheck:
    """Checks the text columns of one topic that a query orders, and whose sample has mostly numbers."""

    def __init__(self, sample: pa.Table, names: set[str], literals: Iterable[str]) -> None:
        """:param literals: the strings of the query, with which a column may be compared.
        :raises click.ClickException: see `check`.
        """
        self._seen: dict[str, set[str]] = {}
        """For each column, the least and the greatest text among the numbers with equally many leading digits."""
        for path, column in _text_columns(sample).items():
            if {path.lower(), path.lower().rpartition(".")[2]} & names:
                texts = [each for each in column.to_pylist() if each]
                if texts and 2 * len(_numbers_among(texts)) >= len(texts):
                    self._seen[path] = set(_numbers_among(literals))
        self.check(sample)

    def check(self, rows: pa.Table) -> None:
        """:raises click.ClickException: the numbers of these rows and earlier ones have another order as text."""
        for path, seen in self._seen.items():
            numbers = sorted(seen.union(_numbers_among(_text_columns(rows)[path].unique().drop_null().to_pylist())))
            for lower, higher in pairwise(numbers):
                if float(lower) > float(higher):
                    name = printable(path)
                    option = "" if "." in path or path.startswith("_") else f"add --type {name}=float, or "
                    raise click.ClickException(
                        f"{name} is text, so {higher[:30]!r} would be greater than {lower[:30]!r}. "
                        f"To compare numbers, {option}write {name}::double. To compare text, write {name}::text"
                    )
            seen.clear()
            for ordered in numbers, reversed(numbers):
                seen.update({len(each.partition(".")[0]): each for each in ordered}.values())


def _text_columns(rows: pa.Table) -> dict[str, pa.ChunkedArray]:
    """The columns and nested fields that are text, by their paths."""
    while any(map(pa.types.is_struct, rows.schema.types)):
        rows = rows.flatten()
    return {path: each for path, each in zip(rows.column_names, rows.columns, strict=True) if each.type == pa.string()}


def _numbers_among(texts: Iterable[str]) -> list[str]:
    return [each for each in texts if NUMBER.fullmatch(each.strip())]


def _ordered_in(tree: SyntaxNode) -> set[str]:
    return {_name(operand) for node in _nodes(tree) for operand in _ordered_operands(node)}


def _nodes(tree: Any) -> Iterator[SyntaxNode]:
    if isinstance(tree, dict):
        yield tree
    for each in tree.values() if isinstance(tree, dict) else tree if isinstance(tree, list) else ():
        yield from _nodes(each)


def _name(expression: SyntaxNode) -> str:
    """The name of the column that an expression is. Empty for any other expression."""
    return str(expression.get("column_names", [""])[-1].lower())


def _ordered_operands(node: SyntaxNode) -> Iterator[SyntaxNode]:
    function = node.get("function_name")
    if function in BY_ALL_ARGUMENTS or function in BY_SECOND_ARGUMENT:
        arguments = node.get("children") or [each["expression"] for each in node.get("arguments", ())]
        yield from arguments if function in BY_ALL_ARGUMENTS else arguments[1:2]
    if str(node.get("type")).startswith(ORDERING):
        yield from (node[side] for side in ("left", "right", "input", "child") if node.get(side))
    yield from (each["expression"] for each in node.get("orders", ()))
    selected = node.get("select_list", [])
    for order in (each["expression"] for modifier in node.get("modifiers", ()) for each in modifier.get("orders", ())):
        if order["class"] == "STAR":  # ORDER BY ALL
            yield from selected
        elif order["class"] == "CONSTANT":  # a position, which DuckDB 1 and 2 write differently
            position = str(order["literal"].get("text") if "literal" in order else order["value"].get("value"))
            yield from (each for at, each in enumerate(selected, 1) if str(at) == position)
