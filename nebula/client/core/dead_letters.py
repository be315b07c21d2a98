"""Dead letters: records that a program cannot process go to a separate topic, so that they do not block later records.

A failure may also be transient, such as a database or service that is briefly down, so a record is first retried with
growing pauses. A dead letter's headers record its origin, so it can be sent back once the cause is fixed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from nebula.client.core.building import Message, read
from nebula.client.core.client import Consume, Core
from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.offsets import fetch_batches
from nebula.client.core.positions import whole
from nebula.client.core.transactions import TransactionPhase
from nebula.errors.client import ClientError, DeliveryError, NoSuchTopic, OffsetOutOfRange, TimedOut
from nebula.model import TopicPartition
from nebula.records.letters import CLIENT_PREFIX, MAX_CLOCK_SKEW_MS, origin_of

if TYPE_CHECKING:
    from nebula.client.core.positions import ReadPosition

TRIES = 6
PAUSE_S, MAX_PAUSE_S = 0.5, 30.0
"""The first pause before another try, and the longest. With six tries they add up to 15 s: a restart of a database is over sooner."""
OF_THE_RECORD = ValueError, TypeError, LookupError, ArithmeticError, AttributeError
"""Errors that come again with each try, because something is wrong with the record."""
HEADER = CLIENT_PREFIX
MAX_ERROR_LENGTH = 2000
"""The maximum length of an error text, in characters. Some errors quote their whole input."""
AT_ONCE = 500
"""Dead letters that are sent back together."""


class Rules(NamedTuple):
    """When a record is a dead letter, and where it goes."""

    topic: str | None
    errors: tuple[type[Exception], ...]
    """The errors that dead-letter a record. All others are raised, and so is a cluster outage."""
    tries: int | None
    pause: float
    """Seconds before the second try; doubled before each further one."""

    def verdict(self, core: Core, record: Message, error: Exception) -> float | dict[str, Any] | None:
        """Decide how to handle a record that the program failed to process.

        Returns the seconds to wait before redelivering it, or the `publish` arguments of its dead letter, or None if
        the error should be raised.
        """
        outage = isinstance(error, DeliveryError) or (isinstance(error, ClientError) and error.retriable)
        if not isinstance(error, self.errors) or outage:
            return None
        transactions = core.producer.transactions
        if transactions is not None and transactions.phase is not TransactionPhase.OPEN:
            return None  # the dead letter would be outside any transaction
        position = core.reader_of(record) if transactions is None else None
        pause = None if position is None else self._next_try(position, error)
        letter = self._letter(record, error)
        fate = f"is moved to {letter['topic']}" if pause is None else f"will be retried in {pause:g} s"
        what = f"{record.topic}-{record.partition}, offset {record.offset}"
        core.cluster.environment.warn(f"{what} {fate}: {_shown(error)}")
        return letter if pause is None else pause

    def _next_try(self, position: ReadPosition, error: Exception) -> float | None:
        """Seconds before the record is tried again; None: it has been tried often enough."""
        position.tries += 1
        if position.tries >= (self.tries or (1 if isinstance(error, OF_THE_RECORD) else TRIES)):
            return None
        position.again, position.handed = True, position.handed - 1
        return min(MAX_PAUSE_S, self.pause * 2.0 ** min(position.tries - 1, 16))

    def _letter(self, record: Message, error: Exception) -> dict[str, Any]:
        """The arguments with which `publish` sets a record aside."""
        text = _shown(error).encode(errors="backslashreplace")
        where = {"topic": record.topic, "partition": str(record.partition), "offset": str(record.offset), "error": text}
        return {
            "topic": self.topic or f"{record.topic}-dead",
            "key": record.key,
            "value": record.value,
            "headers": (*record.headers, *((HEADER + name, text) for name, text in where.items())),
        }


def _shown(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"[:MAX_ERROR_LENGTH]


@fields_in_help
class Resent(NamedTuple):
    """The result of resending dead letters."""

    topics: dict[str, int]
    """How many went to each topic."""
    left: int
    """The number of dead letters that were not resent: their origin is unknown, or they have no copy and their job is deleted."""


async def resend(core: Core, topic: str, seconds: float, dry: bool) -> Resent:
    """Publish the dead letters in `topic` to where they came from. A group keeps in mind how far this has come, so none goes twice, unless
    a call fails in the middle.

    :param seconds: the timeout of each step. :param dry: only count them.
    """
    group, sent, left = f"{topic}-resent", dict[str, int](), 0
    committed = await core.groups.offsets(group, core.loop.now + seconds)
    reader = await core.consumer([topic], core.loop.now + seconds, Consume(end="latest", reset="earliest"))
    try:
        for place, each in committed.items():
            if place in reader.positions:
                reader.seek(place, each.offset)
        while not reader.at_end:
            letters = await reader.records(AT_ONCE, seconds)
            if not letters and not reader.at_end:
                raise reader.outage.error or TimedOut(f"no record of {topic} arrived within {seconds:g} s")
            ways = [await _way_back(core, letter, seconds) for letter in letters]
            if not dry:
                await _publish(core, [way for way in ways if way is not None], seconds)
                done = {place: each.handed for place, each in reader.positions.items() if each.handed >= 0}
                await core.groups.set_offsets(group, done, core.loop.now + seconds)
            for way in ways:
                if way is None:
                    left += 1
                else:
                    sent[way[0]] = sent.get(way[0], 0) + 1
    finally:
        reader.close()
    return Resent(sent, left)


async def _way_back(core: Core, letter: Message, seconds: float) -> tuple[str, tuple[Any, ...]] | None:
    """The original topic and record of a dead letter. A share group's letter without a copy has its job read from that topic.

    None: it is not a dead letter, or the job is gone.
    """
    origin = origin_of(letter.key, letter.value, letter.headers)
    if origin is None:
        return None
    offset = origin.offset_to_read
    if offset is None or origin.partition is None:
        return origin.topic, (origin.key, letter.value, origin.headers, None, origin.partition)
    place = TopicPartition(origin.topic, origin.partition)
    try:
        data = (await fetch_batches(core.cluster, place, offset, 1, core.loop.now + seconds)).data
    except (NoSuchTopic, OffsetOutOfRange):
        return None
    for job in read(data[: whole(data)[0]], offset, place):
        if job.offset == offset and job.timestamp <= letter.timestamp + MAX_CLOCK_SKEW_MS:
            return place.topic, (job.key, job.value, job.headers, None, place.partition)
    return None


async def _publish(core: Core, ways: list[tuple[str, tuple[Any, ...]]], seconds: float) -> None:
    """Publish the records, each to its topic and, if that still has it, to its partition."""
    by_topic: dict[str, list[tuple[Any, ...]]] = {}
    for topic, record in ways:
        by_topic.setdefault(topic, []).append(record)
    for topic, records in by_topic.items():
        there = len((await core.cluster.topic(topic, core.loop.now + seconds, create=True)).leaders)
        by_topic[topic] = [(*record[:4], record[4] if (record[4] or 0) < there else None) for record in records]
    in_flight = [
        core.publisher.many(topic, core.producer.prepared_rows(records), seconds) for topic, records in by_topic.items()
    ]
    for each in in_flight:
        await each
