"""Lines that `nebula topic produce` publishes: text, JSON as `nebula topic consume -J` prints it,
or the rows of a table."""

from __future__ import annotations

import csv
import json
import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

import click

from nebula.cli.output import format_count, printable
from nebula.platforms import input_is_ready
from nebula.records.lines import FIELDS, LineHeaders, RecordLine, parse_line
from nebula.text_files import SAVE, UnclearText, lines_as_utf8

if TYPE_CHECKING:
    from nebula.client import NebulaClient

BATCH, BATCH_BYTES = 5000, 4 << 20
"""The maximum lines and bytes that are published together. Each batch waits for its acknowledgement."""


def argument_bytes(text: str) -> bytes:
    """The bytes of an argument, also where they are not UTF-8: they are published as those of a file are."""
    return text.encode("utf-8", "surrogateescape")


def batches(
    file: BinaryIO, marked: bool = True, form: Callable[[Iterable[bytes]], Iterator[bytes]] = iter
) -> Iterator[list[bytes]]:
    """Lines to publish together: up to BATCH of a file; from a terminal or pipe, those that are there.

    :param marked: a byte-order mark at the beginning is no part of the first line.
    :param form: makes lines to publish of the file's.
    :raises UnclearText: the file is not in the encoding that its mark says. The lines before have been given.
    """
    lines: list[bytes] = []
    size, slow = 0, not size_of(file)
    try:
        for line in form(lines_as_utf8(file) if marked else file):
            lines.append(line)
            size += len(line)
            if len(lines) >= BATCH or size >= BATCH_BYTES or (slow and (file.isatty() or not _waiting(file))):
                yield lines
                lines, size = [], 0
    except UnclearText:
        if lines:
            yield lines
        raise
    if lines:
        yield lines


def _waiting(file: BinaryIO) -> bool:
    """Whether a pipe has more input ready."""
    try:
        return input_is_ready(file.fileno())
    except (OSError, ValueError):
        return True


def size_of(file: BinaryIO) -> int:
    """Bytes of a regular file, 0 for everything else."""
    import stat

    try:
        status = os.fstat(file.fileno())
    except (OSError, ValueError):
        return 0
    return status.st_size if stat.S_ISREG(status.st_mode) else 0


def bytes_read(file: BinaryIO) -> int:
    """How many bytes of a regular file are read, 0 for everything else."""
    return file.tell() if size_of(file) else 0


class LinePublisher:
    """Publishes lines in order. If it stops, it says at which line, and how many records are stored."""

    def __init__(self, client: NebulaClient, topic: str, partition: int | None) -> None:
        self._client, self._topic, self._partition = client, topic, partition
        self.last_result: Any = None
        """The partition and offset of the latest record."""
        self.count = 0
        """Records that are published."""
        self._line = 0
        """Lines that were looked at."""

    def publish(self, lines: Sequence[bytes]) -> None:
        """Publish some lines, and return when all are acknowledged. :raises click.ClickException: one is no record;
        those before it are published. :raises nebula.errors.ClientError: the cluster did not take one.
        """
        rows: list[Any] = []
        numbers: list[int] = []
        wrong: ValueError | None = None
        for line in lines:
            self._line += 1
            try:
                row = self._row(line)
            except ValueError as found:
                wrong = found
                break
            if row is not None:
                rows.append(row)
                numbers.append(self._line)
        if rows:
            self._publish(rows, numbers)
        if wrong is not None:
            raise click.ClickException(f"line {self._line:,}: {wrong}. {self.stored()}") from wrong

    def _row(self, line: bytes) -> Any:
        """The record of a line; None: it has none. :raises ValueError: it should have one."""
        raise NotImplementedError

    def _send(self, rows: Sequence[Any]) -> list[Any]:
        """Publish records. Returns the result or the error of each."""
        raise NotImplementedError

    def _publish(self, rows: Sequence[Any], numbers: Sequence[int]) -> None:
        from nebula.errors.client import ClientError, DeliveryUnknown

        outcomes = self._send(rows)
        failed = [index for index, each in enumerate(outcomes) if isinstance(each, ClientError)]
        self.count += len(rows) - len(failed)
        self.last_result = outcomes[-1] if outcomes and not failed else self.last_result
        if failed:
            unknown = sum(isinstance(outcomes[index], DeliveryUnknown) for index in failed)
            more = f" {format_count(unknown, 'other record')} may have been stored." if unknown else ""
            after = len(rows) - len(failed) - failed[0]
            more += f" {format_count(after, 'record')} of them came after that line." if after else ""
            if self._line > 1:
                click.echo(f"stopped at line {numbers[failed[0]]:,}. {self.stored()}.{more}", err=True)
            raise outcomes[failed[0]]

    def stored(self) -> str:
        """How many records are published, as a sentence without its end."""
        return f"{format_count(self.count, 'record')} {'was' if self.count == 1 else 'were'} published"


class TextForm(NamedTuple):
    """How a line of text becomes a record."""

    delimiter: bytes | None
    """Separates key and value."""
    key: bytes | None
    """The key of lines without a delimiter."""
    null: bool
    """Empty values are null."""
    headers: LineHeaders | list[tuple[str, bytes]]


class TextPublisher(LinePublisher):
    """Publishes lines of text: a value, or key and value."""

    def __init__(self, client: NebulaClient, topic: str, partition: int | None, form: TextForm) -> None:
        super().__init__(client, topic, partition)
        self._form = form

    def _row(self, line: bytes) -> Any:
        form = self._form
        line = line.removesuffix(b"\n").removesuffix(b"\r") if line.endswith(b"\n") else line
        key, value = form.key, line
        if form.delimiter is not None and form.delimiter in line:
            key, _, value = line.partition(form.delimiter)
        return key, (None if form.null and not value else value), form.headers

    def _send(self, rows: Sequence[Any]) -> list[Any]:
        from nebula.errors.client import ClientError

        try:
            return list(self._client.publish_many(self._topic, rows, partition=self._partition))
        except ClientError as error:
            return error.results or [error] * len(rows)


class JsonPublisher(LinePublisher):
    """Publishes lines of JSON. Records keep the time and the partition that their lines name."""

    def __init__(
        self, client: NebulaClient, topic: str, partition: int | None, by_key: bool, normalize: bool = False
    ) -> None:
        super().__init__(client, topic, partition)
        self._normalize = normalize
        self.key_depends_on_spelling = False
        """Whether a key would have been another one with `normalize`."""
        self._named = partition is None and not by_key
        """Whether the partitions named in the lines are used."""
        self._count = len(client.offsets(topic)) if self._named and topic in client.topics(internal=True) else 0
        """The topic's partitions."""
        self._new = not self._count
        self.ignored_fields: set[str] = set()
        """Names in the lines that no record has. What stands there is not published."""

    def _row(self, line: bytes) -> RecordLine | None:
        record = parsed(line, self.ignored_fields, self._normalize)
        if record is None:
            return None
        self.key_depends_on_spelling = self.key_depends_on_spelling or record.key_depends_on_spelling()
        if not self._named:
            return record._replace(partition=self._partition)
        if record.partition is not None and record.partition >= self._count and not self._new:
            raise ValueError(
                f"the record belongs to partition {record.partition}, but {self._topic} has "
                f"{format_count(self._count, 'partition')}. "
                f"Add partitions with `nebula topic alter {self._topic} -p {record.partition + 1}`, or partition by "
                "key with --by-key"
            )
        return record

    def _send(self, rows: Sequence[RecordLine]) -> list[Any]:
        from nebula.errors.client import ClientError

        if self._named and self._new:
            self._ensure_partitions(1 + max((row.partition or 0 for row in rows), default=0))
        sent: list[Any] = []
        for row in rows:
            more: dict[str, Any] = {
                "headers": row.headers,
                "partition": row.partition,
                "timestamp_ms": row.timestamp_ms,
            }
            try:
                sent.append(self._client.publish_later(self._topic, row.key, row.value, **more))
            except ClientError as refused:
                sent += [refused] * (len(rows) - len(sent))
                break
        for index, future in enumerate(sent):
            if not isinstance(future, ClientError):
                try:
                    sent[index] = future.result()
                except ClientError as failed:
                    sent[index] = failed
        return sent

    def _ensure_partitions(self, partitions: int) -> None:
        """Give a topic that begins with these records the partitions that they name."""
        from nebula.errors import TopicExists

        if partitions <= self._count or (partitions == 1 and not self._count):  # its first record creates it
            return
        with suppress(TopicExists):
            self._client.create_topic(self._topic)
        self._count = len(self._client.offsets(self._topic))
        if self._count < partitions:
            self._client.add_partitions(self._topic, partitions)
            self._count = partitions


def parsed(line: bytes, unknown: set[str] | None = None, normalize: bool = False) -> RecordLine | None:
    """The record in a line of JSON, ready for the client; None for a blank line.

    :param unknown: receives the field names that are not part of a record.
    :raises ValueError: the line is not a record.
    """
    from nebula.client.core.values import KeptTime

    try:
        record = parse_line(line, normalize)
    except ValueError as error:
        shown = printable(line.rstrip()[:60])
        raise ValueError(f'{shown}: not a record like {{"key": "k", "value": "v"}}: {printable(error)}') from error
    if record is None:
        return None
    if unknown is not None:
        unknown |= record.fields - FIELDS
    return record if record.timestamp_ms is None else record._replace(timestamp_ms=KeptTime(record.timestamp_ms))


# Tables that `nebula topic produce --csv` publishes: CSV files whose first line names the columns.

SEPARATORS = ",;\t"
"""Excel separates columns by semicolons where the comma stands in numbers."""
NAMED_SEPARATOR = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)
"""Excel's own first line."""
LINE = re.compile(r"[^\r\n]*(?:\r*\n|\r)|[^\r\n]+")
"""A line with its end, which is a CR alone in "CSV (Macintosh)"."""
TITLE_LINES = 10
"""The maximum number of title lines above the header row."""
MAX_CELL_LENGTH = 64 << 20
"""Characters. No record can have more bytes."""


def lines_of_table(lines: Iterable[bytes], null: bool = False, whole_rows: bool = False) -> Iterator[bytes]:
    """The rows of a table as JSON, for `JsonPublisher`.
    As many lines come as the table has, so that an error names the right one.

    With a column `value` the columns mean what they mean in a line of JSON.
    Without one, each row is published as a JSON object.

    :param whole_rows: publish each row as a JSON object even if there is a column `value`.
    :param null: an empty value is null. :raises UnclearText: the rest is no table. The rows before have been given.
    """
    texts = _decoded(lines)
    csv.field_size_limit(MAX_CELL_LENGTH)
    above, ahead, separator = _beginning(texts)
    yield from repeat(b"\n", above)
    spaced = bool(ahead) and 0 < ahead[0].count(separator) == ahead[0].count(separator + " ")
    rows = csv.reader(chain(ahead, texts), delimiter=separator, strict=True, skipinitialspace=spaced)
    head: list[str] = []
    names: list[str] = []
    read = above
    try:
        for cells in rows:
            bare = [cell.strip().lstrip("\ufeff") for cell in cells]
            if not names:
                head = bare
                names = _names(bare, whole_rows)
                yield b"\n"
            elif not cells or (len(names) > 1 and (not any(bare) or bare == head)):  # joined files repeat their names
                yield b"\n"
            else:
                record = _record(_row(names, cells, read + 1), null, whole_rows)
                yield json.dumps(record, ensure_ascii=False).encode() + b"\n"
            yield from repeat(b"\n", above + rows.line_num - read - 1)
            read = above + rows.line_num
    except csv.Error as wrong:
        raise UnclearText(f"line {read + 1:,} is not a valid CSV row: {wrong}") from wrong


def _beginning(texts: Iterator[str]) -> tuple[int, list[str], str]:
    """How many lines stand above the one that names the columns, the lines that were read from that one on,
    and the separator.

    A line that does not fill its row may be a title.
    It counts as one only if the names of a record's parts stand below it.
    """
    above, declared = 0, ""
    ahead: list[str] = []
    filled = 0
    for text in texts:
        if not ahead and not declared and (named := NAMED_SEPARATOR.fullmatch(text)):
            above, declared = above + 1, named[1]
            continue
        cells = _cells(text, declared or _separator(text))
        if not ahead and not any(cells):
            above += 1
            continue
        ahead.append(text)
        if "value" in cells and (len(ahead) == 1 or len(FIELDS.intersection(cells)) > 1):
            if len(ahead) > 1:
                click.echo(f"the table starts at line {above + len(ahead)}; the lines above it are skipped", err=True)
            return above + len(ahead) - 1, [text], declared or _separator(text)
        filled += any(cells)
        if (len(cells) > 1 and cells[-1]) or filled > TITLE_LINES:
            break
    return above, ahead, declared or _separator(ahead[0] if ahead else "")


def _separator(line: str) -> str:
    """The most frequent separator outside of quotes. Databases write bars, which count only where no other one is."""
    bare = re.sub(r'"[^"]*"', "", line)
    return max(SEPARATORS if any(each in bare for each in SEPARATORS) else ",|", key=bare.count)


def _cells(line: str, separator: str) -> list[str]:
    """The cells of one line, as names are compared."""
    return [cell.strip().lower() for cell in next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])]


def _decoded(lines: Iterable[bytes]) -> Iterator[str]:
    for number, line in enumerate(lines, 1):
        try:
            text = line.decode()
        except UnicodeDecodeError:
            raise UnclearText(f"line {number:,} is not UTF-8: it may be in a legacy code page. {SAVE}") from None
        if "\0" in text:
            raise UnclearText(f"line {number:,} has zero bytes, as UTF-16 without a byte-order mark does. {SAVE}")
        yield from LINE.findall(text.removesuffix("\x1a"))  # with which DOS ends a file


def _names(names: list[str], whole_rows: bool) -> list[str]:
    """The columns' names. In a table that has only parts of records they may be in any letters."""
    if (
        not whole_rows
        and FIELDS.issuperset(name.lower() for name in names if name)
        and "value" in map(str.lower, names)
    ):
        names = [name.lower() for name in names]
    twice = sorted(name for name, count in Counter(names).items() if name and count > 1)
    if twice:
        raise UnclearText(f"the header row names the column {twice[0]!r} twice")
    if whole_rows:
        return names
    if "value" not in names:
        click.echo("no column is named value, so each row is published as JSON", err=True)
    elif not FIELDS.issuperset(filter(None, names)):
        click.echo(
            "the value column is used as each record's value; --whole-rows publishes all columns as JSON", err=True
        )
    return names


def _row(names: list[str], cells: list[str], line: int) -> dict[str, str]:
    """A row's cells by their names.
    Columns without one are empty, or the first, where pandas writes its row numbers."""
    if any(names[len(cells) :]) or any(cell.strip() for cell in cells[len(names) :]):
        advice = "Delete any title above the header row. " if len(names) == 1 else ""
        raise UnclearText(
            f"line {line:,} has {format_count(len(cells), 'column')}, but the header row has {len(names)}. "
            f"{advice}Put double quotes around a cell that contains the separator"
        )
    for number, (name, cell) in enumerate(zip(names, cells, strict=False)):
        if not name and cell.strip() and (number or not cell.strip().isdigit()):
            raise UnclearText(
                f"line {line:,} has {cell[:30]!r} in column {number + 1}, which has no name. "
                "Name the column in the header row, or delete any title above that row"
            )
    return {name: cell for name, cell in zip(names, cells, strict=False) if name}


def _record(row: dict[str, str], null: bool, whole_rows: bool) -> dict[str, Any]:
    """Convert a CSV row to the fields of the equivalent JSON line. Empty cells are omitted."""
    if whole_rows or "value" not in row:
        return {"key": row.get("key", row.get("Key", row.get("KEY"))) or None, "value": row}
    found: dict[str, Any] = {name: cell.strip() for name, cell in row.items() if cell.strip()}
    found["key"], found["value"] = row.get("key") or None, row["value"] or (None if null else "")
    return found
