"""Rows: most calls have a list of things, each of which is refused or done by itself, and has its row in the answer.

A call says once where its rows are (`Rows`). By that its rights are judged row by row, a long request is answered in slices, the audit log
learns what was changed, and `Rows.each` carries the rows out.

In slices, ten thousand rows are answered a few at a time, and others get their turn in between. Each slice's rows become bytes at once, so
that neither encoding takes a long turn nor all rows are in memory as objects. Calls that compare their rows with each other, or that are
one thing (a commit of offsets, a fetch), are not taken apart here: they pause by themselves.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from itertools import islice
from typing import Any

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred

from nebula import wire
from nebula.broker.kafka.refusals import CallRefused, CloseConnection, code_of
from nebula.broker.process.turns import Turns
from nebula.wire import errors

AT_ONCE = 50
"""Rows of one request that are under way. A forwarded command is a call to a peer, and those are bounded too."""
MAX_BYTES = 100 << 20
"""Of an answer, as of a request: who asks for more (the configs of ten thousand topics with their docs) is not answered."""
Refuse = Callable[[Any, int, str | None], Any]
"""Makes what is answered from what was asked, an error code, and a text for people. With the code 0 it is how a good row begins."""
RowsResponse = Callable[[dict[str, Any]], Any]
"""Answers the body of a request, now or by a Deferred."""


def plain(_asked: Any, code: int, text: str | None) -> Any:
    """An answer, or a row, that has nothing beside its error."""
    return {"error_code": code, "error_message": text}


def same(*fields: str, **more: Any) -> Refuse:
    """A row that repeats some fields of the one that was asked for. A row that is a mere name becomes the first field.

    :param more: what else stands in it.
    """

    def refuse(row: Any, code: int, text: str | None) -> Any:
        said = {fields[0]: row} if isinstance(row, str) else {name: row.get(name) for name in fields}
        return {**more, **said, "error_code": code, "error_message": text}

    return refuse


def parts(
    asked: str = "partitions",
    number: str = "partition_index",
    *,
    name: str = "name",
    called: str = "partitions",
    numbered: str = "partition_index",
    **more: Any,
) -> Refuse:
    """A row about a topic, whose partitions have the error. The first two are the request's fields, `called` and `numbered` the answer's.

    :param more: what else stands in the row of a partition.
    """

    def refuse(row: Any, code: int, text: str | None) -> Any:
        error = {**more, "error_code": code, "error_message": text}
        numbers = [part if isinstance(part, int) else part[number] for part in row[asked]]
        rows = [{numbered: index, **error} for index in numbers]
        return {name: row.get(name), "topic_id": row.get("topic_id"), called: rows}

    return refuse


def all_done(steps: Iterable[Coroutine[Any, Any, None]]) -> Deferred[list[None]]:
    """Begin all steps now, side by side. Fires when the last one is done."""
    return gatherResults([Deferred.fromCoroutine(step) for step in steps], consumeErrors=True)


async def each_row(asked: Sequence[Any], act: Callable[[Any], Awaitable[Any]], refuse: Refuse) -> list[Any]:
    """The answer's rows, in order. `act` carries one out, and may return more fields for it. What it raises refuses that row alone."""
    rows: list[Any] = [None] * len(asked)
    left = enumerate(asked)

    async def work() -> None:
        for at, row in left:
            try:
                rows[at] = {**refuse(row, 0, None), **(await act(row) or {})}
            except Exception as error:  # `code_of` logs those that nobody expects
                rows[at] = refuse(row, code_of(error), str(error) or None)

    await all_done(work() for _ in range(min(AT_ONCE, len(asked))))
    return rows


class Rows:
    """Where the rows of one call are."""

    def __init__(
        self, asked: str, answered: str, *named: str, refuse: Refuse | None = None, in_slices: int = 0
    ) -> None:
        """
        :param asked: the list's field in the request; several, with spaces between them, if that depends on the version.
        :param answered: its field in the answer.
        :param named: the fields that say what a row is about. The answer repeats them.
        :param refuse: makes a refused row that has more than those.
        :param in_slices: rows of a slice, one or two milliseconds' worth; 0 for a request that is not taken apart.
        """
        self.asked, self.answered, self.named = asked.split(), answered, named
        self.refuse = refuse or same(*named)
        self.slice = in_slices

    def listed(self, body: Any) -> tuple[str, Sequence[Any]]:
        """The field that has a request's rows, and these."""
        for field in self.asked:
            if body.get(field):
                return field, body[field]
        return "", ()

    def refuse_all(self, body: Any, code: int, text: str | None) -> Any:
        """An answer that has its error in each row."""
        return {"error_code": code, self.answered: [self.refuse(row, code, text) for row in self.listed(body)[1]]}

    async def each(self, body: Any, act: Callable[[Any], Awaitable[Any]], twice: str = "") -> Any:
        """The answer of a call that carries out each row by itself (`each_row`).

        :param twice: why a row is refused that stands there twice; it is answered once, as in Kafka. Empty: it is carried out twice.
        """
        asked = self.listed(body)[1]
        if not twice:
            return {self.answered: await each_row(asked, act, self.refuse)}

        def key(row: Any) -> Any:
            return row if isinstance(row, str) else tuple(row.get(name) for name in self.named)

        async def unless_twice(row: Any) -> Any:
            if times[key(row)] > 1:
                raise CallRefused(errors.INVALID_REQUEST, twice)
            return await act(row)

        times = Counter(map(key, asked))
        return {self.answered: await each_row([*{key(row): row for row in asked}.values()], unless_twice, self.refuse)}

    async def each_partition(self, body: Any, act: Callable[[str, Any], Awaitable[Any]]) -> Any:
        """The same for rows that are topics with partitions. `act` gets the name of a topic, and the row of one of its partitions."""
        (name,), topics = self.named, self.listed(body)[1]
        places = [(topic[name], part) for topic in topics for part in topic["partitions"]]

        def refuse(place: tuple[str, Any], code: int, text: str | None) -> Any:
            return self.refuse({"partitions": [place[1]]}, code, text)["partitions"][0]

        rows = iter(await each_row(places, lambda place: act(*place), refuse))
        return {
            self.answered: [
                {name: each[name], "partitions": [*islice(rows, len(each["partitions"]))]} for each in topics
            ]
        }

    def in_slices(self, turns: Turns, request: wire.Request, call: RowsResponse) -> Any:
        """What `call(request.body)` answers; at once if it is short."""
        if len(self.listed(request.body)[1]) > self.slice:
            return Deferred.fromCoroutine(self._in_turns(turns, request, call))
        return call(request.body)

    async def _in_turns(self, turns: Turns, request: wire.Request, call: RowsResponse) -> dict[str, Any]:
        (field, asked), count, size, data = self.listed(request.body), 0, 0, []
        answer: dict[str, Any] = {}
        for start in range(0, len(asked), self.slice):
            part = await maybeDeferred(call, {**request.body, field: asked[start : start + self.slice]})
            encoded = wire.encode_rows(request.api_key, request.version, self.answered, part[self.answered])
            count += encoded.number
            data += encoded.data
            size += sum(map(len, encoded.data))
            if size > MAX_BYTES:
                raise CloseConnection
            answer = answer or part
            await turns.next()
        return {**answer, self.answered: wire.Encoded(count, data)}


NO_ROWS = Rows("", "")
