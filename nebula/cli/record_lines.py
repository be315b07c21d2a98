"""Publishes lines for `nebula topic produce`: plain text, or JSON as `nebula topic consume -J` prints it."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

import click

from nebula.cli.output import format_count, printable
from nebula.platforms import input_is_ready
from nebula.records.lines import FIELDS, LineHeaders, RecordLine, parse_line
from nebula.text_files import UnclearText, lines_as_utf8

if TYPE_CHECKING:
    from nebula.client import NebulaClient

MAX_BATCH_LINES, MAX_BATCH_BYTES = 5000, 4 << 20
"""The maximum lines and bytes that are published together. Each batch waits for its acknowledgement."""


def argument_bytes(text: str) -> bytes:
    """The bytes of an argument, also where they are not UTF-8: they are published as those of a file are."""
    return text.encode("utf-8", "surrogateescape")


def batches(
    file: BinaryIO, strip_bom: bool = True, convert: Callable[[Iterable[bytes]], Iterator[bytes]] = iter
) -> Iterator[list[bytes]]:
    """Yield the lines to publish together: up to `MAX_BATCH_LINES` of a file, or those that a pipe has ready.

    :param strip_bom: decode the file according to its byte-order mark, and remove the mark.
    :param convert: converts the file's lines to the lines that are published.
    :raises UnclearText: the file does not match its byte-order mark. The earlier lines have been yielded.
    """
    lines: list[bytes] = []
    size, is_stream = 0, not size_of(file)
    try:
        for line in convert(lines_as_utf8(file) if strip_bom else file):
            lines.append(line)
            size += len(line)
            if (
                len(lines) >= MAX_BATCH_LINES
                or size >= MAX_BATCH_BYTES
                or (is_stream and (file.isatty() or not _has_input(file)))
            ):
                yield lines
                lines, size = [], 0
    except UnclearText:
        if lines:
            yield lines
        raise
    if lines:
        yield lines


def _has_input(file: BinaryIO) -> bool:
    """Whether a pipe has more input ready."""
    try:
        return input_is_ready(file.fileno())
    except (OSError, ValueError):
        return True


def size_of(file: BinaryIO) -> int:
    """Bytes of a regular file, 0 for everything else."""
    try:
        status = os.fstat(file.fileno())
    except (OSError, ValueError):
        return 0
    return status.st_size if stat.S_ISREG(status.st_mode) else 0


def bytes_read(file: BinaryIO) -> int:
    """How many bytes of a regular file are read, 0 for everything else."""
    return file.tell() if size_of(file) else 0


class LinePublisher:
    """Publishes lines in order. After an error, it reports the line number and the number of stored records."""

    def __init__(self, client: NebulaClient, topic: str, partition: int | None) -> None:
        self._client, self._topic, self._partition = client, topic, partition
        self.last_result: Any = None
        """The partition and offset of the latest record."""
        self.count = 0
        """The number of published records."""
        self._line_number = 0
        """The number of the line that was parsed last."""

    def publish(self, lines: Sequence[bytes]) -> None:
        """Publish lines, and wait until all are acknowledged.

        :raises click.ClickException: a line is not a record. The earlier lines are published.
        :raises nebula.errors.ClientError: a record was not acknowledged.
        """
        rows: list[Any] = []
        numbers: list[int] = []
        invalid: ValueError | None = None
        for line in lines:
            self._line_number += 1
            try:
                row = self._parse(line)
            except ValueError as error:
                invalid = error
                break
            if row is not None:
                rows.append(row)
                numbers.append(self._line_number)
        if rows:
            self._publish(rows, numbers)
        if invalid is not None:
            raise click.ClickException(f"line {self._line_number:,}: {invalid}. {self.stored()}") from invalid

    def _parse(self, line: bytes) -> Any:
        """Return a line's record, or None for a line to skip. :raises ValueError: the line is invalid."""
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
            if self._line_number > 1:
                click.echo(f"stopped at line {numbers[failed[0]]:,}. {self.stored()}.{more}", err=True)
            raise outcomes[failed[0]]

    def stored(self) -> str:
        """How many records are published, as a sentence without its end."""
        return f"{format_count(self.count, 'record')} {'was' if self.count == 1 else 'were'} published"


class TextFormat(NamedTuple):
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

    def __init__(self, client: NebulaClient, topic: str, partition: int | None, form: TextFormat) -> None:
        super().__init__(client, topic, partition)
        self._format = form

    def _parse(self, line: bytes) -> Any:
        form = self._format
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
        self._keeps_partitions = partition is None and not by_key
        """Whether the partitions named in the lines are used."""
        self._partition_count = (
            len(client.offsets(topic)) if self._keeps_partitions and topic in client.topics(internal=True) else 0
        )
        self._is_new_topic = not self._partition_count
        self.ignored_fields: set[str] = set()
        """The fields in the lines that are not part of a record, and are not published."""

    def _parse(self, line: bytes) -> RecordLine | None:
        record = parsed(line, self.ignored_fields, self._normalize)
        if record is None:
            return None
        self.key_depends_on_spelling = self.key_depends_on_spelling or record.key_depends_on_spelling()
        if not self._keeps_partitions:
            return record._replace(partition=self._partition)
        if record.partition is not None and record.partition >= self._partition_count and not self._is_new_topic:
            raise ValueError(
                f"the record belongs to partition {record.partition}, but {self._topic} has "
                f"{format_count(self._partition_count, 'partition')}. "
                f"Add partitions with `nebula topic alter {self._topic} -p {record.partition + 1}`, or partition by "
                "key with --by-key"
            )
        return record

    def _send(self, rows: Sequence[RecordLine]) -> list[Any]:
        from nebula.errors.client import ClientError

        if self._keeps_partitions and self._is_new_topic:
            self._ensure_partitions(1 + max((row.partition or 0 for row in rows), default=0))
        sent: list[Any] = []
        for row in rows:
            options: dict[str, Any] = {
                "headers": row.headers,
                "partition": row.partition,
                "timestamp_ms": row.timestamp_ms,
            }
            try:
                sent.append(self._client.publish_later(self._topic, row.key, row.value, **options))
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

        if partitions <= self._partition_count or (
            partitions == 1 and not self._partition_count
        ):  # its first record creates it
            return
        with suppress(TopicExists):
            self._client.create_topic(self._topic)
        self._partition_count = len(self._client.offsets(self._topic))
        if self._partition_count < partitions:
            self._client.add_partitions(self._topic, partitions)
            self._partition_count = partitions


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
