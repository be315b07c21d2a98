"""Checks and publishes the records of `nebula topic produce`.

A user corrects a refused file and repeats the command, which would duplicate the records that were stored. So each
record is first checked for everything that the broker is known to refuse.
"""

import math
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from nebula.cli.output import format_count
from nebula.cli.record_ids import FindID
from nebula.cli.record_lines import NumberedRecords
from nebula.client.core.producing.batches import MAX_RECORD, MIN_UNAMBIGUOUS_MS
from nebula.client.core.records.building import size_of
from nebula.client.core.settings import CODECS
from nebula.client.core.values import KeptTime
from nebula.errors.client import ClientError, DeliveryUnknown, NoSuchTopic, NotAuthorised, TopicExists
from nebula.records.lines import LineHeaders, RecordLine
from nebula.records.record import build_batch
from nebula.text_files import UnclearText

if TYPE_CHECKING:
    from nebula.client import NebulaClient

MAX_BATCH_RECORDS, MAX_BATCH_BYTES = 5000, 4 << 20
"""The maximum records and bytes that are published together. Each batch waits for its acknowledgement."""
ImportBatch = list[tuple[int, bytes | None, bytes | None, LineHeaders, int | None, int | None]]
"""The line number, key, value, headers, timestamp and partition of each record. The garbage collector stops visiting
plain tuples. With `RecordLine`, it took a third of the command's time."""


class TopicRules:
    """The configs by which a topic refuses single records."""

    def __init__(self, topic: str, configs: Mapping[str, str | None], compression: str | None) -> None:
        """:param configs: the topic's configs, or a node's if there is no topic. Missing ones refuse nothing."""

        def config(name: str, of_node: str = "") -> str:
            return configs.get(name) or configs.get(of_node or f"log.{name}") or ""

        self._topic, self._compression = topic, config("compression.type", "compression.type")
        self._max_bytes = int(config("max.message.bytes", "message.max.bytes") or MAX_RECORD)
        self._safe_bytes = min(self._max_bytes, MAX_RECORD) // 2 - 100
        """The estimated size up to which a record certainly fits into a batch."""
        self._codec = CODECS[compression]
        self._needs_key = "compact" in config("cleanup.policy")
        keeps_times = config("message.timestamp.type") != "LogAppendTime"
        self._before_ms, self._after_ms = (
            float((keeps_times and config(f"message.timestamp.{side}.max.ms")) or math.inf)
            for side in ("before", "after")
        )
        self._framed = [part for part in ("key", "value") if config(f"confluent.{part}.schema.validation") == "true"]

    def check(self, record: RecordLine) -> int:
        """Return the record's approximate size. :raises ValueError: the topic would refuse it."""
        key, value, headers, timestamp_ms, _partition, _fields = record
        if key is None and self._needs_key:
            raise ValueError(f"the record has no key, and {self._topic} is compacted")
        if timestamp_ms is not None and not -self._before_ms <= timestamp_ms - time.time() * 1000 <= self._after_ms:
            side = "after" if timestamp_ms > time.time() * 1000 else "before"
            raise ValueError(
                f"the timestamp {timestamp_ms} is further from now than message.timestamp.{side}.max.ms allows"
            )
        for part in self._framed:
            self._check_framing(record, part)
        if (size := size_of(key, value, headers)) > self._safe_bytes:
            self._check_size(record, size)
        return size

    def _check_framing(self, record: RecordLine, part: str) -> None:
        from nebula.schemas.values import parse_framing

        if (data := getattr(record, part)) is not None and parse_framing(data, record.headers, part) is None:
            raise ValueError(
                f"the {part} refers to no schema, and {self._topic} has confluent.{part}.schema.validation"
            )

    def _check_size(self, record: RecordLine, size: int) -> None:
        if size > MAX_RECORD:
            raise ValueError(f"the record has {size:,} bytes, and the maximum is {MAX_RECORD:,}")
        stored_codec = self._codec if self._compression in ("", "producer") else CODECS.get(self._compression, 0)
        for codec in {self._codec, stored_codec}:
            size = len(build_batch([(record.key, record.value, tuple(record.headers), 0)], codec=codec))
            if size > self._max_bytes:
                raise ValueError(f"the record needs {size:,} bytes, and max.message.bytes is {self._max_bytes:,}")


class RecordImport:
    """Publishes records in order. After an error, it reports the line number and the number of stored records."""

    def __init__(
        self,
        client: NebulaClient,
        topic: str,
        partition: int | None,
        by_key: bool,
        compression: str | None = None,
        find_id: FindID | None = None,
    ) -> None:
        """:param by_key: ignore the partitions that the records name. So does a `partition`."""
        self._client, self._topic, self._partition = client, topic, partition
        self._keeps_partitions = partition is None and not by_key
        self._find_id, self.duplicates = find_id, 0
        self.is_new_topic = False
        self._partition_count = 0
        """0 if the topic does not exist yet, or may not be described."""
        self._needed_partitions = 1
        configs = {}
        with suppress(NotAuthorised):
            try:
                self._partition_count = len(client.describe_topic(topic, offsets=False).partitions)
                configs = client.topic_configs(topic)
            except NoSuchTopic:
                self.is_new_topic = True
                configs = client.node_configs(next(each.id for each in client.nodes() if each.running))
        self._rules = TopicRules(topic, {name: each.value for name, each in configs.items()}, compression)
        self.last_result: Any = None
        """The partition and offset of the latest record."""
        self.count = 0
        """The number of published records."""

    def batches(self, records: NumberedRecords, would_wait: Callable[[], bool] | None = None) -> Iterator[ImportBatch]:
        """Check records, and yield those to publish together.

        :param would_wait: whether the input has no next line ready, so that the records should not wait for it.
        :raises click.ClickException: a line is invalid. The earlier records have been yielded.
        """
        batch: ImportBatch = []
        size, check = 0, self._rules.check
        try:
            for number, record in records:
                if record is not None:
                    key, value, headers, timestamp_ms, partition, _fields = record
                    try:
                        size += check(record)
                        if self._find_id is not None:
                            self._find_id(number, headers)
                        if partition is not None and partition >= self._needed_partitions:
                            self._need_partition(partition)
                    except ValueError as error:
                        raise UnclearText(f"line {number:,}: {error}") from error
                    batch.append((number, key, value, headers, timestamp_ms, partition))
                if (
                    len(batch) >= MAX_BATCH_RECORDS
                    or size >= MAX_BATCH_BYTES
                    or (would_wait and batch and would_wait())
                ):
                    yield batch
                    batch, size = [], 0
        except UnclearText as error:
            if batch:
                yield batch
            raise click.ClickException(f"{error}. {self._stored()}") from error
        if batch:
            yield batch

    def _need_partition(self, partition: int) -> None:
        if not self._keeps_partitions:
            return
        if 0 < self._partition_count <= partition and not self.is_new_topic:
            raise ValueError(
                f"the record belongs to partition {partition}, but {self._topic} has "
                f"{format_count(self._partition_count, 'partition')}. "
                f"Add partitions with `nebula topic alter {self._topic} -p {partition + 1}`, or partition by "
                "key with --by-key"
            )
        self._needed_partitions = partition + 1

    def publish(self, batch: ImportBatch) -> None:
        """Publish records, and wait for all. :raises nebula.errors.ClientError: one was not acknowledged."""
        if self.is_new_topic and self._needed_partitions > max(self._partition_count, 1):
            self._create_partitions()
        keeps = self._keeps_partitions
        rows = [
            (key, value, headers, KeptTime(ms) if ms and ms < MIN_UNAMBIGUOUS_MS else ms, partition if keeps else None)
            for _number, key, value, headers, ms, partition in batch
        ]
        ids = None if self._find_id is None else [self._find_id(each[0], each[3]) for each in batch]
        try:
            results = self._client.publish_many(self._topic, rows, partition=self._partition, ids=ids)
        except ClientError as error:
            self._report(batch, error.results or [error] * len(rows))
            raise
        self.count, self.last_result = self.count + len(rows), results[-1]
        self.duplicates += sum(each["duplicate"] for each in results) if ids else 0

    def _create_partitions(self) -> None:
        """Give a topic that begins with these records the partitions that they name."""
        with suppress(TopicExists):
            self._client.create_topic(self._topic)
        self._partition_count = len(self._client.offsets(self._topic))
        if self._partition_count < self._needed_partitions:
            self._client.add_partitions(self._topic, self._needed_partitions)
            self._partition_count = count = self._needed_partitions
            click.echo(
                f"the new topic {self._topic} has {count:,} partitions, because a record names partition {count - 1}; "
                "--by-key ignores the partitions in the input",
                err=True,
            )

    def _report(self, batch: ImportBatch, outcomes: list[Any]) -> None:
        failed = [index for index, each in enumerate(outcomes) if isinstance(each, ClientError)]
        self.count += len(batch) - len(failed)
        unknown = sum(isinstance(outcomes[index], DeliveryUnknown) for index in failed)
        more = f" {format_count(unknown, 'other record')} may have been stored." if unknown else ""
        after = len(batch) - len(failed) - failed[0]
        more += f" {format_count(after, 'record')} of them came after that line." if after else ""
        if batch[-1][0] > 1:
            click.echo(f"stopped at line {batch[failed[0]][0]:,}. {self._stored()}.{more}", err=True)

    def _stored(self) -> str:
        """How many records are published, as a sentence without its end."""
        return f"{format_count(self.count, 'record')} {'was' if self.count == 1 else 'were'} published"
