"""Per-item processing of requests. Most requests hold a list of items (rows) that succeed or fail independently.

Each API declares once where its rows are (`Rows`). That declaration drives per-row authorization, slicing of long
requests, the audit log, and execution by `Rows.each`.

A sliced request is processed a few rows at a time, and other requests run in between. Each slice is encoded
immediately, so encoding does not stall the reactor and the rows are never all in memory as objects. APIs that compare
rows with each other or are atomic (an offset commit, a fetch) are not sliced here; they yield by themselves.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from itertools import islice
from typing import Any

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.logger import Logger

from nebula import wire
from nebula.broker.kafka.refusals import CallRefused, CloseConnection, code_of, message_of
from nebula.broker.process.turns import Pace, Turns
from nebula.model import Buffer
from nebula.wire import errors

MAX_CONCURRENT_ROWS = 50
"""Rows of one request that run concurrently. A forwarded command is a peer call, and those are limited too."""
MAX_BYTES = 100 << 20
"""The maximum response size, the same as for requests. A request for more (the documented configs of 10,000 topics)
gets no response.
"""
Refuse = Callable[[Any, int, str | None], Any]
"""Builds a response from the request, an error code and an error message.
With code 0 it builds the base of a successful row."""
RowsResponse = Callable[[dict[str, Any]], Any]
"""Returns the response to a request body, or a Deferred of it."""


def error_only_row(_asked: Any, code: int, text: str | None) -> Any:
    """Build a response or row that has only error fields."""
    return {"error_code": code, "error_message": text}


def echoing_row(*fields: str, **more: Any) -> Refuse:
    """Return a builder of rows that echo `fields` of the request row. A request row that is a plain name becomes the
    first field.

    :param more: additional fields of the row.
    """

    def refuse(row: Any, code: int, text: str | None) -> Any:
        identifying_fields = {fields[0]: row} if isinstance(row, str) else {name: row.get(name) for name in fields}
        return {**more, **identifying_fields, "error_code": code, "error_message": text}

    return refuse


def partition_errors(
    asked: str = "partitions",
    number: str = "partition_index",
    *,
    name: str = "name",
    called: str = "partitions",
    numbered: str = "partition_index",
    **more: Any,
) -> Refuse:
    """Return a builder of topic rows with the error in each partition. The first two arguments name request fields;
    `called` and `numbered` name response fields.

    :param more: additional fields of each partition's row.
    """

    def refuse(row: Any, code: int, text: str | None) -> Any:
        error = {**more, "error_code": code, "error_message": text}
        numbers = [part if isinstance(part, int) else part[number] for part in row[asked]]
        rows = [{numbered: index, **error} for index in numbers]
        return {name: row.get(name), "topic_id": row.get("topic_id"), called: rows}

    return refuse


def all_done(steps: Iterable[Coroutine[Any, Any, None]]) -> Deferred[list[None]]:
    """Run all steps concurrently. Fires when the last one is done."""
    return gatherResults([Deferred.fromCoroutine(step) for step in steps], consumeErrors=True)


async def each_row(
    asked: Sequence[Any], act: Callable[[Any], Awaitable[Any]], refuse: Refuse, turns: Turns | None = None
) -> list[Any]:
    """Run `act` on each row and return the response rows in order.
    `act` may return extra fields; an exception fails only its row.

    With `turns`, the rows of a long request run in time slices. Those of a short one all begin at once, so that the
    connection's next request cannot precede them.
    """
    rows: list[Any] = [None] * len(asked)
    left = enumerate(asked)

    async def work() -> None:
        for at, row in left:
            try:
                rows[at] = {**refuse(row, 0, None), **(await act(row) or {})}
            except Exception as error:  # `code_of` logs unexpected ones
                rows[at] = refuse(row, code_of(error), message_of(error))
            if turns is not None and len(asked) > MAX_CONCURRENT_ROWS:
                await turns.changes.wait_for_slice()

    await all_done(work() for _ in range(min(MAX_CONCURRENT_ROWS, len(asked))))
    return rows


async def encode_list(pace: Pace, api: str, version: int, field: str, rows: Iterable[tuple[Any, int]]) -> Any:
    """Return a list for a response, encoded in slices if it is long.
    `rows` yields each row with the units of `pace` that it costs."""
    count, data, part = 0, list[Buffer](), []
    for row, units in rows:
        count += 1
        part.append(row)
        if pace.spend(units):
            data += wire.encode_rows(wire.NUMBERS[api], version, field, part).data
            part = []
            await pace.rest()
    if not data:
        return part
    return wire.Encoded(count, [*data, *wire.encode_rows(wire.NUMBERS[api], version, field, part).data])


class Rows:
    """Describes where the rows are in an API's request and response."""

    def __init__(
        self,
        asked: str,
        answered: str,
        *named: str,
        refuse: Refuse | None = None,
        in_slices: int = 0,
        encoding_units: int = 0,
    ) -> None:
        """:param asked: the request field with the list; several names separated by spaces if it depends on the
        version.
        :param answered: the response field with the list.
        :param named: the fields that identify a row, which the response echoes.
        :param refuse: builds an error row, if it needs more than those fields.
        :param in_slices: rows per slice, one or two milliseconds of work; 0 disables slicing.
        :param encoding_units: the units of `Pace` for a response row, if only the encoding is sliced.
        """
        self.asked, self.answered, self.named = asked.split(), answered, named
        self.refuse = refuse or echoing_row(*named)
        self.slice, self.encoding_units = in_slices, encoding_units

    def listed(self, body: Any) -> tuple[str, Sequence[Any]]:
        """Return the name of the request field that holds the rows, and the rows."""
        for field in self.asked:
            if body.get(field):
                return field, body[field]
        return "", ()

    def refuse_all(self, body: Any, code: int, text: str | None) -> Any:
        """Build a response with the same error in every row."""
        return {"error_code": code, self.answered: [self.refuse(row, code, text) for row in self.listed(body)[1]]}

    async def each(
        self, body: Any, act: Callable[[Any], Awaitable[Any]], twice: str = "", turns: Turns | None = None
    ) -> Any:
        """Process each row independently (`each_row`) and return the response.

        :param twice: the error message for a duplicate row, which appears once in the response, as in Kafka. If empty,
        duplicates are processed.
        """
        asked = self.listed(body)[1]
        if not twice:
            return {self.answered: await each_row(asked, act, self.refuse, turns)}

        def key(row: Any) -> Any:
            return row if isinstance(row, str) else tuple(row.get(name) for name in self.named)

        async def unless_twice(row: Any) -> Any:
            if times[key(row)] > 1:
                raise CallRefused(errors.INVALID_REQUEST, twice)
            return await act(row)

        times = Counter(map(key, asked))
        distinct = [*{key(row): row for row in asked}.values()]
        return {self.answered: await each_row(distinct, unless_twice, self.refuse, turns)}

    async def each_partition(self, body: Any, act: Callable[[str, Any], Awaitable[Any]]) -> Any:
        """Like `each`, for topic rows with partitions. `act` receives the topic name and one partition's row."""
        (name,), topics = self.named, self.listed(body)[1]
        items = [(topic[name], part) for topic in topics for part in topic["partitions"]]

        def refuse(item: tuple[str, Any], code: int, text: str | None) -> Any:
            return self.refuse({"partitions": [item[1]]}, code, text)["partitions"][0]

        rows = iter(await each_row(items, lambda item: act(*item), refuse))
        return {
            self.answered: [
                {name: each[name], "partitions": [*islice(rows, len(each["partitions"]))]} for each in topics
            ]
        }

    def in_slices(self, turns: Turns, request: wire.Request, call: RowsResponse) -> Any:
        """Return the result of `call(request.body)`, computed in slices if the request is long."""
        if len(self.listed(request.body)[1]) > self.slice:
            return Deferred.fromCoroutine(self._in_turns(turns, request, call))
        return call(request.body)

    async def encode_in_slices(self, turns: Turns, api: str, request: wire.Request, call: RowsResponse) -> Any:
        """Return the result of `call(request.body)`, with its rows encoded in slices if they are many."""
        response = await maybeDeferred(call, request.body)
        rows = ((row, self.encoding_units) for row in response[self.answered])
        return {**response, self.answered: await encode_list(Pace(turns), api, request.version, self.answered, rows)}

    async def _in_turns(self, turns: Turns, request: wire.Request, call: RowsResponse) -> dict[str, Any]:
        (field, asked), count, size, data = self.listed(request.body), 0, 0, []
        response: dict[str, Any] = {}
        for start in range(0, len(asked), self.slice):
            part = await maybeDeferred(call, {**request.body, field: asked[start : start + self.slice]})
            encoded = wire.encode_rows(request.api_key, request.version, self.answered, part[self.answered])
            count += encoded.number
            data += encoded.data
            size += sum(map(len, encoded.data))
            if size > MAX_BYTES:
                Logger().warn(
                    "closing a connection: the response to its request of API {api} would exceed {mib} MiB",
                    api=request.api_key,
                    mib=MAX_BYTES >> 20,
                )
                raise CloseConnection
            response = response or part
            await turns.next()
        return {**response, self.answered: wire.Encoded(count, data)}


NO_ROWS = Rows("", "")
