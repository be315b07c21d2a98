"""Dead letters: records that a program cannot process go to a separate topic, so that they do not block later records.

A failure may also be transient, such as a database or service that is briefly down, so a record is first retried with
growing pauses. A dead letter's headers record its origin, so it can be sent back once the cause is fixed.
"""

from __future__ import annotations

import math
from datetime import timedelta
from traceback import format_exception
from typing import Any, NamedTuple

from nebula.client.core.client import Core
from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.membership.coordinated_group import CoordinatedGroupConsumer
from nebula.client.core.membership.group import GroupConsumer
from nebula.client.core.producing.transactions import TransactionPhase
from nebula.client.core.records.building import Message
from nebula.client.core.values import check_flag, invalid_argument
from nebula.errors.client import ClientError, DeliveryError
from nebula.records.letters import CLIENT_PREFIX

TRIES = 6
PAUSE_S, MAX_PAUSE_S = 0.5, 30.0
"""The first pause before another try, and the longest.
With six tries they add up to 15 s: a restart of a database is over sooner."""
LONG_MAX_PAUSE_S = 300.0
"""The default of the longest pause with `retry_for`, and so the longest wait of a job after an outage has ended."""
OF_THE_RECORD = ValueError, TypeError, LookupError, ArithmeticError, AttributeError
"""Errors that come again with each try, because something is wrong with the record."""
HEADER = CLIENT_PREFIX
MAX_ERROR_LENGTH = 2000
"""The maximum length of an error text, in characters. Some errors quote their whole input."""
MAX_TRACEBACK_LENGTH = 6000
MAX_DELAY_S = 86_400
"""The longest time for which a broker withholds a job."""


class Retry(Exception):
    """Raise this in a handler of `run`, or in a `dead_letters` block, to have the record tried again after `delay`
    seconds.

    It counts as a failed attempt, even if `errors` names only other exceptions. So after the last attempt, the record
    becomes a dead letter. With ``count=False`` it only postpones the record, as often as the handler likes: that uses
    neither an attempt nor the time of `retry_for`.
    """

    count = True

    def __init__(self, delay: float | timedelta, *, count: bool = True) -> None:
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
        if not isinstance(seconds, int | float) or not 0 <= seconds <= MAX_DELAY_S:
            raise invalid_argument("delay", delay, f"from 0 to {MAX_DELAY_S} seconds")
        super().__init__(seconds)
        self.delay, self.count = float(seconds), check_flag("count", count)


class Rules(NamedTuple):
    """When a record is a dead letter, and where it goes."""

    topic: str | None
    errors: tuple[type[Exception], ...]
    """The errors that dead-letter a record. All others are raised, and so is a cluster outage."""
    tries: int | None
    pause: float
    """Seconds before the second try; doubled before each further one."""
    retry_for: float | None = None
    """Seconds after a record's first failure at which it gets its last attempt."""
    max_pause: float | None = None

    def verdict(self, core: Core, record: Message, error: Exception) -> float | dict[str, Any] | None:
        """Decide how to handle a record that the program failed to process.

        Returns the seconds to wait before the next record, which may be the same, or the `publish` arguments of its
        dead letter, or None if the error should be raised.
        """
        if not self.handles(error) or is_outage(error):
            return None
        transactions = core.producer.transactions
        if transactions is not None and transactions.phase is not TransactionPhase.OPEN:
            return None  # the dead letter would be outside any transaction
        consumer, position = core.reader_of(record)
        group = consumer.coordinator.group if isinstance(consumer, GroupConsumer) else None
        by_pattern = isinstance(consumer, CoordinatedGroupConsumer) and record.topic not in consumer.membership.topics
        if group is not None and by_pattern and self.is_own_letter(record, group):
            return 0.0  # another letter would match the pattern too, without end
        pause = None
        if position is not None and transactions is None:
            position.tries += uses_attempt(error)
            if (pause := self.next_pause(position.tries, error)) is not None:
                position.again, position.handed = True, position.handed - 1
        if pause is not None and uses_attempt(error):
            core.cluster.environment.warn(self.notice(record, error, pause))
        if consumer is not None and position is None and (self.tries or 1) > 1:
            core.cluster.environment.warn(
                f"tries={self.tries} has no effect on a record from poll. For retries, use a loop or client.run"
            )
        return self.letter(record, error, group) if pause is None else pause

    def handles(self, error: Exception) -> bool:
        """Whether an error leads to another attempt or a dead letter."""
        return isinstance(error, self.errors) or (isinstance(error, Retry) and bool(self.errors))

    def next_pause(
        self, attempts: int, error: Exception, elapsed: float = 0.0, random: float = 0.0, delivery_limit: int = 0
    ) -> float | None:
        """Seconds before a record is tried again after so many attempts; None: it has been tried often enough.

        :param elapsed: seconds since its first failure.
        :param random: a number in [0, 1), for the jitter.
        :param delivery_limit: a queue's limit, which applies unless the program has set its own; 0 if there is none.
        """
        if isinstance(error, Retry) and not error.count:
            return error.delay
        left = math.inf if self.retry_for is None else self.retry_for - elapsed
        usual = min(TRIES, delivery_limit or TRIES) if self.retry_for is None else math.inf
        if left <= 0 or attempts >= (self.tries or (1 if isinstance(error, OF_THE_RECORD) else usual)):
            return None
        if isinstance(error, Retry):
            return error.delay
        if self.retry_for is None and self.max_pause is None:
            return max(float(self.pause), self.backoff(attempts))
        longest = max(self.pause, LONG_MAX_PAUSE_S) if self.max_pause is None else self.max_pause
        return min(left, min(longest, self.pause * 2.0 ** min(attempts - 1, 64)) * (1 - random / 2))

    def backoff(self, attempts: int) -> float:
        """The pause after so many failed attempts, up to `MAX_PAUSE_S`."""
        return min(MAX_PAUSE_S, self.pause * 2.0 ** min(attempts - 1, 16))

    def notice(self, record: Message, error: Exception, pause: float | None) -> str:
        """The log line for a failed attempt."""
        fate = (
            f"is moved to {self._topic_for(record.topic)}"
            if pause is None
            else f"will be retried in {round(pause, 3):g} s"
        )
        return f"{record.topic}-{record.partition}, offset {record.offset} {fate}: {error_text(error)}"

    def is_own_letter(self, record: Message, group: str) -> bool:
        """Whether the record is a dead letter that this group has set aside by these rules."""
        facts = dict(record.headers)
        origin = (facts.get(HEADER + "topic") or b"").decode(errors="replace")
        return facts.get(HEADER + "group") == group.encode() and record.topic == self._topic_for(origin)

    def _topic_for(self, source: str) -> str:
        return self.topic or f"{source}-dead"

    def letter(self, record: Message, error: Exception, group: str | None) -> dict[str, Any]:
        """The arguments with which `publish` sets a record aside.
        The header "topic" is the first: it marks where the original ones end."""
        facts = {
            "topic": record.topic,
            "partition": record.partition,
            "offset": record.offset,
            "timestamp": record.timestamp,
            "group": group,
            "error": error_text(error),
            "traceback": _traceback(error),
        }
        added = (
            (HEADER + name, str(fact).encode(errors="backslashreplace"))
            for name, fact in facts.items()
            if fact is not None
        )
        return {
            "topic": self._topic_for(record.topic),
            "key": record.key,
            "value": record.value,
            "headers": (*record.headers, *added),
        }


def without_traceback(letter: dict[str, Any]) -> dict[str, Any]:
    """A result of `Rules.letter` for a topic that has no space for the traceback, which is its last header."""
    return letter | {"headers": letter["headers"][:-1]}


def uses_attempt(error: Exception) -> bool:
    """False if a handler has only postponed its record."""
    return not isinstance(error, Retry) or error.count


def is_outage(error: Exception) -> bool:
    """Whether an error means that the cluster or the registry is unavailable, which is no fault of a record."""
    return isinstance(error, DeliveryError) or (isinstance(error, ClientError) and error.retriable)


def _traceback(error: Exception) -> str:
    """The end of an error's traceback, with its causes.
    Long messages are shortened first, so that the frames remain."""
    return "".join(part[:MAX_ERROR_LENGTH] for part in format_exception(error))[-MAX_TRACEBACK_LENGTH:]


def error_text(error: Exception) -> str:
    """An error's type and message, for a log line or a header."""
    try:
        text = str(error)
    except Exception:  # the program's own `__str__` can raise anything
        text = "<exception str() failed>"
    return f"{type(error).__name__}: {text}"[:MAX_ERROR_LENGTH]


@fields_in_help
class Resent(NamedTuple):
    """The result of resending dead letters."""

    topics: dict[str, int]
    """How many went to each topic."""
    left: int
    """The number of dead letters that were not resent: their origin is unknown,
    or they have no copy and their job is deleted."""
