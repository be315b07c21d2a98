"""`nebula sql -g`: an export that continues where the last one of its group ended.

The group's commit holds all state: the offsets, and in their metadata the column types. It follows the durable file, so
a crash between the two repeats records, and never loses one.
"""

import zlib
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from nebula.client.checked_calls import at_once
from nebula.client.core.membership.commits import CommittedOffset, NonMemberCoordinator, commit
from nebula.errors.client import ClientError, InvalidGroup
from nebula.model import TopicPartition
from nebula.records.committed_progress import MAX_METADATA_BYTES

if TYPE_CHECKING:
    import pyarrow as pa

    from nebula.client import NebulaClient
    from nebula.client.table_reading import TableBatches

TYPES_PREFIX = "nebula.columns:"
"""The start of a commit's metadata. The rest is `Shape.saved_types`, compressed and in base64."""
OMITTING_WORDS = frozenset({"limit", "fetch", "tablesample", "describe", "summarize", "explain"})
"""Reserved words of queries whose result omits rows that the user has not chosen to omit."""


class GroupExport:
    """One export of one topic. The methods are called in their order here."""

    def __init__(self, client: NebulaClient, group: str) -> None:
        self._client, self._group = client, group
        self._topic = ""
        self._committed: dict[TopicPartition, CommittedOffset] = {}
        self._batches: TableBatches | None = None
        self._metadata = ""

    def _run[T](self, call: Callable[[float], Awaitable[T]]) -> T:
        result: T = at_once(self._client._host.live.run(call, None))  # type: ignore[arg-type]
        return result

    def check_query(self, words: Collection[str]) -> None:
        """:param words: the query's tokens that have no quotes, in lower case."""
        if found := OMITTING_WORDS.intersection(words):
            raise click.UsageError(
                f"-g cannot be combined with {min(found).upper()}: the group would also finish the records "
                "that are not written. Omit -g to try a query"
            )

    def begin(self, topic: str) -> dict[str, Any]:
        """The arguments of `table_batches` that select the new records."""
        if self._topic:
            raise click.UsageError(
                f"with -g, a query reads one topic, because the new records of {self._topic} would meet only the new "
                f"ones of {topic}. Export each topic by itself"
            )
        self._topic, groups = topic, self._client._host.live.core.groups
        with suppress(InvalidGroup):  # it is new
            self._run(lambda deadline: groups.require_empty(self._group, deadline))
            offsets = self._run(lambda deadline: groups.offsets(self._group, deadline))
            self._committed = {tp: each for tp, each in offsets.items() if tp.topic == topic}
        since = ",".join(f"{tp.partition}:{each.offset}" for tp, each in self._committed.items())
        return {"thorough": False} | ({"since": since} if since else {})

    def keep_types(self, batches: TableBatches, notify: Callable[[str], None]) -> None:
        """Infer the types from all new records, beginning with those of the earlier exports.

        :raises click.ClickException: a column needs another type, or the group is beyond the topic's end.
        """
        self._batches, shape = batches, batches._shape
        self._check_starts(batches, notify)
        earlier = None
        for metadata in {each.metadata for each in self._committed.values()}:
            if metadata.startswith(TYPES_PREFIX):
                shape.restore_types(zlib.decompress(b64decode(metadata.removeprefix(TYPES_PREFIX))))
                earlier = dict(_column_types(batches.schema))
        at_once(batches._scan_all(keep=False))
        if earlier is not None:
            self._compare(earlier, dict(_column_types(batches.schema)), notify)
        elif not shape.has_values:  # nothing tells the columns yet
            return
        self._metadata = TYPES_PREFIX + b64encode(zlib.compress(shape.saved_types(), 9)).decode()
        if len(self._metadata) > MAX_METADATA_BYTES:
            raise click.ClickException(
                f"{self._topic} has too many fields for a commit to hold their types. Export it with --values text"
            )

    def _check_starts(self, batches: TableBatches, notify: Callable[[str], None]) -> None:
        for tp, (offset, _metadata) in self._committed.items():
            first, _end = batches._bounds[tp]
            if offset < first:
                notify(f"offsets {offset} to {first - 1} of {tp} were deleted before they were exported")
            elif offset > first:
                raise click.ClickException(
                    f"the group {self._group} is at offset {offset} of {tp}, which ends at {first}. "
                    "Choose where it continues with `nebula group reset`"
                )

    def _compare(self, earlier: dict[str, str], now: dict[str, str], notify: Callable[[str], None]) -> None:
        for name, kind in earlier.items():
            if now.get(name) != kind:
                raise click.ClickException(
                    f"{name} has the type {kind} in the earlier exports of {self._group}, but the new records need "
                    f"{now.get(name, 'another')}. Nothing was written. Choose the field's type with --type, "
                    "or export everything again with a new group"
                )
        if added := [name for name in now if name not in earlier]:
            notify(f"the earlier exports of {self._group} lack the fields {', '.join(added)}")

    def check_read(self) -> None:
        """:raises click.ClickException: a commit would finish records that the query has not seen."""
        if self._batches is None:
            raise click.UsageError("with -g, the query must read a topic")
        if self._batches._spans and not self._batches._is_read:
            raise click.ClickException(f"the query has not read all new records of {self._topic}, so -g cannot commit")

    def commit(self, path: str | None) -> None:
        """Commit the end of the range that the file at `path` has."""
        assert self._batches is not None
        ends = {tp: CommittedOffset(end, self._metadata) for tp, (_first, end) in self._batches._bounds.items()}
        cluster = self._client._host.live.core.cluster
        coordinator = NonMemberCoordinator(cluster, self._group)
        what = f"committing the offsets of group {self._group!r}"
        try:
            self._run(lambda deadline: cluster.retried(what, lambda: commit(coordinator, ends, deadline), deadline))
        except ClientError:
            click.echo(f"{path} is complete, but the commit failed, so the next export may repeat its rows", err=True)
            raise


def _column_types(fields: Any, prefix: str = "") -> Iterator[tuple[str, str]]:
    """The path and the type of each column and nested field of an Arrow schema."""
    for field in fields:
        kind: pa.DataType = field.type
        if kind.num_fields:
            yield from _column_types(map(kind.field, range(kind.num_fields)), f"{prefix}{field.name}.")
        else:
            yield prefix + field.name, str(kind)
