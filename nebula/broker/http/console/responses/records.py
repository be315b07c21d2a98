"""The lines that /api/records answers with."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from nebula.model import Offset

Uncommitted = Literal["aborted", "open"]


class DecodedPart(TypedDict, total=False):
    """Additional fields of a key or value that a schema or a decoder has decoded. Downloads omit them."""

    base64: Annotated[str, "the stored bytes of a decoded part, if there are at most 64 KiB"]
    schema: Annotated[int | str, "the id or GUID of its schema"]


class RecordPart(DecodedPart):
    """A key, a value or a header's value."""

    kind: Annotated[str, "`json`, `text`, `hex`, `hidden` (not shown here), or the name of a decoder"]
    text: Annotated[str, "what can be read of it"]
    bytes: Annotated[int, "its whole size"]
    cut: Annotated[bool, "was it cut to 64 KiB? With `download` nothing is"]


class HeaderRow(TypedDict):
    """A header."""

    name: Annotated[str, "its name"]
    value: Annotated[RecordPart | None, "its value"]


class RecordRow(TypedDict):
    """A record."""

    topic: Annotated[str, "its topic"]
    partition: Annotated[int, "its partition"]
    offset: Annotated[Offset, "its offset"]
    ts: Annotated[float, "its time"]
    timestamp: Annotated[int, "its time in milliseconds, exactly as stored"]
    key: Annotated[RecordPart | None, "null: it has none"]
    value: Annotated[RecordPart | None, "null: it deletes the key in a compacted topic"]
    headers: Annotated[list[HeaderRow], "in their order"]
    transaction: Annotated[
        Uncommitted | None, "why readers of committed records do not get it; only with `uncommitted`"
    ]


class SearchProgress(TypedDict):
    """How far a search is."""

    records: Annotated[int, "that were looked at"]
    bytes: Annotated[int, "their size"]
    of_records: Annotated[int, "that the search has to look at"]
    found: Annotated[int, "that fit"]
    done: Annotated[bool, "is this the last line?"]
    why: Annotated[str | None, "why it ended: `end`, `limit`, or what went wrong"]


class SearchLine(TypedDict, total=False):
    """A line: a record that was found, or how far the search is. The last one says why it ended."""

    record: Annotated[RecordRow, "a record that fits"]
    searched: Annotated[SearchProgress, "how far the search is"]


SEARCH = {
    "topic": "the topic",
    "partition": "only this partition; may be repeated",
    "key": "what the key contains; the whole key if the text begins with `=`",
    "value": "the same for the value. `status=failed` finds JSON with that field, and `a.b=1` one inside",
    "header": "the same for a header, as name=value",
    "from": "the beginning of the time range; a negative number counts from now",
    "to": "its end",
    "offset": "begin at this offset of each partition, and go forward",
    "limit": "end after so many records: 100, at most 10,000",
    "order": "`newest` (first) or `oldest`",
    "live": "`1`: go on with what is published from now on",
    "uncommitted": "`1`: records of aborted and open transactions, too. Downloads never have them",
    "download": "only the records, at most 1,000,000, as a file. `json`: lines for jq and `nebula produce -J`; "
    "`csv`: a table with a column for each field of JSON values; `1`: lines as in a search",
}
"""The parameters of a search."""
