"""Command output: tables for people, JSON for programs, progress. Data goes to stdout, everything else to stderr."""

import json
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import click

from nebula.errors.words import format_count as format_count
from nebula.errors.words import printable as printable
from nebula.platforms import restrict_to_owner
from nebula.records.lines import as_text

OutputRow = Mapping[str, Any]
HEADINGS = {"in_step": "isr"}
"""The columns whose heading is not their JSON key."""


def output_option[F: Callable[..., Any]](command: F) -> F:
    """Add `-o table|json` as the parameter `output`."""
    return click.option(
        "-o",
        "--output",
        type=click.Choice(["table", "json"]),
        default="table",
        show_default=True,
        help="Output format.",
    )(command)


def keep_private(output: Any) -> None:
    """Let only its owner read the file to which a password or a token is written, as in `--generate > FILE`."""
    with suppress(OSError, ValueError):  # a stream that is no file
        restrict_to_owner(output.fileno())


def show(rows: Sequence[OutputRow], output: str, empty: str = "nothing to show") -> None:
    """Print rows that have the same keys; the keys are the columns."""
    if output == "json":
        click.echo(json.dumps(list(rows), default=_as_json_value, indent=None if not sys.stdout.isatty() else 2))
    elif not rows:
        click.echo(empty, err=True)
    else:
        click.echo("\n".join(table(rows)))


def show_one(row: OutputRow, output: str) -> None:
    """Print one object, with a line for each of its fields."""
    if output == "json":
        click.echo(json.dumps(dict(row), default=_as_json_value, indent=None if not sys.stdout.isatty() else 2))
        return
    width = max(map(len, row), default=0)
    for name, value in row.items():
        click.echo(f"{name:{width}s}  {cell(value)}")


def table(rows: Sequence[OutputRow]) -> list[str]:
    """Return the lines of a table with aligned columns. Numbers are right-aligned."""
    columns = list(rows[0])
    cells = [[cell(row.get(column)) for column in columns] for row in rows]
    is_numeric = [all(isinstance(row.get(column), int | float) for row in rows) for column in columns]
    headings = [HEADINGS.get(column, column).upper().replace("_", " ") for column in columns]
    widths = [max(map(len, [head, *(line[i] for line in cells)])) for i, head in enumerate(headings)]

    def line(words: Sequence[str]) -> str:
        padded = (
            word.rjust(width) if is_number else word.ljust(width)
            for word, width, is_number in zip(words, widths, is_numeric, strict=True)
        )
        return "  ".join(padded).rstrip()

    return [line(headings), *map(line, cells)]


def cell(value: Any) -> str:
    """One value as text."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.3f}".rstrip("0").rstrip(".")
    if isinstance(value, list | tuple):
        return ",".join(map(cell, value))
    if isinstance(value, Mapping):
        return " ".join(f"{name}={cell(each)}" for name, each in value.items())
    return printable(value)


def _as_json_value(value: Any) -> Any:
    """Turn a value that JSON cannot express into one that it can."""
    if isinstance(value, bytes | bytearray | memoryview):
        return as_text(value)
    if isinstance(value, set | frozenset):
        return sorted(value)
    return str(value)


@contextmanager
def progress(label: str, total: int, unit: str = "rec") -> Iterator[Callable[[int], None]]:
    """Show a progress bar on stderr, if that is a terminal and `total` is not 0.

    The block gets a function to call with the number of units just completed. The unit "B" means bytes.
    """
    if not total or not sys.stderr.isatty():
        yield lambda done: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn
    from rich.text import Text

    class Rate(TextColumn):
        """The units per second."""

        def render(self, task: object) -> Text:
            speed = getattr(task, "speed", None) or 0.0
            return Text(f"{speed / 1e6:,.1f} MB/s" if unit == "B" else f"{speed:,.0f} {unit}/s")

    columns = (TextColumn("{task.description}"), BarColumn(), TextColumn("{task.percentage:3.0f}%"), Rate(""))
    bar = Progress(*columns, TimeRemainingColumn(), console=Console(stderr=True), transient=True)
    with bar:
        task = bar.add_task(label, total=total)
        yield lambda done: bar.advance(task, done)


@contextmanager
def note_if_slow(text: str, seconds: float = 5.0) -> Iterator[None]:
    """Print `text` on stderr if the block takes longer than `seconds`."""
    timer = threading.Timer(seconds, click.echo, (text,), {"err": True})
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
