"""The response types of /api/records."""

from typing import Annotated, Literal, TypedDict

from nebula.model import Offset

Uncommitted = Literal["aborted", "open"]


class DecodedPart(TypedDict, total=False):
    """Additional fields of a key or value that a schema or a decoder has decoded. Downloads omit them."""

    base64: Annotated[str, "the stored bytes of a decoded part, if there are at most 64 KiB"]
    schema: Annotated[int | str, "the id or GUID of its schema"]


class RecordPart(DecodedPart):
    """A key, a value or a header's value."""

    kind: Annotated[str, "`json`, `text`, `hex`, `hidden` (values are not shown), or the name of a decoder"]
    text: Annotated[str, "the content as text"]
    bytes: Annotated[int, "the full size"]
    cut: Annotated[bool, "whether `text` was truncated to 64 KiB, which never happens with `download`"]


class HeaderRow(TypedDict):
    """A header."""

    name: Annotated[str, "the header name"]
    value: Annotated[RecordPart | None, "the header value"]


class RecordRow(TypedDict):
    """A record."""

    topic: Annotated[str, "the topic"]
    partition: Annotated[int, "the partition"]
    offset: Annotated[Offset, "the offset"]
    ts: Annotated[float, "the timestamp"]
    timestamp: Annotated[int, "the timestamp in milliseconds, exactly as stored"]
    key: Annotated[RecordPart | None, "null if the record has no key"]
    value: Annotated[RecordPart | None, "null for a tombstone"]
    headers: Annotated[list[HeaderRow], "in their original order"]
    transaction: Annotated[
        Uncommitted | None, "why read_committed consumers do not receive it; only with `uncommitted`"
    ]


class SearchProgress(TypedDict):
    """The progress of a search."""

    records: Annotated[int, "records scanned so far"]
    bytes: Annotated[int, "bytes scanned so far"]
    of_records: Annotated[int, "an upper bound of the records to scan"]
    found: Annotated[int, "matching records"]
    has_deleted: Annotated[bool, "whether the search began at a log start, and earlier records were deleted"]
    done: Annotated[bool, "whether this is the last line"]
    why: Annotated[str | None, "why the search ended: `end`, `limit`, or why records are missing"]


class SearchLine(TypedDict, total=False):
    """One line of a search: a matching record, or progress. The last line says why the search ended."""

    record: Annotated[RecordRow, "a matching record"]
    searched: Annotated[SearchProgress, "the search's progress"]


SEARCH = {
    "topic": "the topic",
    "partition": "only this partition; may be repeated",
    "key": "text that the key contains; with a leading `=`, the exact key",
    "value": "the same for the value. `status=failed` matches a JSON field, and `a.b=1` a nested one",
    "header": "the same for a header, as name=value",
    "from": "the start of the time range; a negative number is relative to now",
    "to": "the end of the time range",
    "offset": "start at this offset in each partition, and read forward",
    "limit": "maximum number of records: 100 by default, at most 10,000",
    "order": "`newest` or `oldest` first",
    "live": "`1` continues with newly produced records",
    "uncommitted": "`1` includes the records of aborted and open transactions, except in downloads",
    "download": "download the records as a file. `json`: lines for jq and `nebula produce -J`; `csv`: "
    "a table with a column "
    "for each field of JSON values; `1`: lines as in a search",
}
"""The parameters of a search."""
