"""Dead letters: records that a program cannot process go to a separate topic, so that they do not block later records.

`policy` decides when. A dead letter's headers record its origin, so it can be sent back once the cause is fixed.
"""

from typing import Any, NamedTuple

from nebula.client.core.jobs.tracebacks import traceback_parts
from nebula.client.core.records.building import Message
from nebula.errors.words import printable
from nebula.records.letters import CLIENT_PREFIX, COPY_ERROR, MAX_COPY_ERROR_LENGTH

HEADER = CLIENT_PREFIX
MAX_ERROR_LENGTH = 2000
"""The maximum length of an error text, in characters. Some errors quote their whole input."""
MAX_TRACEBACK_LENGTH = 6000


class LetterRoute(NamedTuple):
    """Where a program's dead letters go."""

    topic: str | None
    """The dead letter topic; None for each record's own topic plus "-dead"."""

    def notice(self, record: Message, error: Exception, pause: float | None) -> str:
        """The log line for a failed attempt."""
        action = (
            f"is moved to {self._topic_for(record.topic)}"
            if pause is None
            else f"will be retried in {round(pause, 3):g} s"
        )
        return f"{record.topic}-{record.partition}, offset {record.offset} {action}: {printable(error_text(error))}"

    def is_own_letter(self, record: Message, group: str) -> bool:
        """Whether the record is a dead letter that this group has published by this route."""
        headers = dict(record.headers)
        origin = (headers.get(HEADER + "topic") or b"").decode(errors="replace")
        return headers.get(HEADER + "group") == group.encode() and record.topic == self._topic_for(origin)

    def _topic_for(self, source: str) -> str:
        return self.topic or f"{source}-dead"

    def letter(
        self, record: Message, error: Exception, group: str | None, attempts: int | None = None
    ) -> dict[str, Any]:
        """The arguments of `publish` for a record's dead letter.

        The header "topic" comes first, because it marks the end of the original headers.
        """
        fields = {
            "topic": record.topic,
            "partition": record.partition,
            "offset": record.offset,
            "timestamp": record.timestamp,
            "group": group,
            "attempts": attempts,
            "error": error_text(error),
            "traceback": _traceback(error),
        }
        added = (
            (HEADER + name, str(value).encode(errors="backslashreplace"))
            for name, value in fields.items()
            if value is not None
        )
        return {
            "topic": self._topic_for(record.topic),
            "key": record.key,
            "value": record.value,
            "headers": (*record.headers, *added),
        }


def without_traceback(letter: dict[str, Any]) -> dict[str, Any]:
    """A result of `LetterRoute.letter` for a topic that has no space for the traceback, which is its last header."""
    return letter | {"headers": letter["headers"][:-1]}


def without_copy(letter: dict[str, Any], reason: str) -> dict[str, Any]:
    """A result of `LetterRoute.letter` for a topic that refuses its record. A resend reads that from its origin.
    The header dead.copy.error marks such a letter. Its key and its empty value are for a compacted topic."""
    headers = without_traceback(letter)["headers"]
    added = dict(headers[max(at for at, (name, _value) in enumerate(headers) if name == HEADER + "topic") :])
    added[HEADER + COPY_ERROR] = reason[:MAX_COPY_ERROR_LENGTH].encode()
    key = b":".join(added.get(HEADER + name, b"") for name in ("group", "topic", "partition", "offset"))
    return letter | {"key": key, "value": b"", "headers": tuple(added.items())}


def _traceback(error: Exception) -> str:
    """The end of an error's traceback, with its causes.
    Long messages are shortened first, so that the frames remain."""
    return "".join(part[:MAX_ERROR_LENGTH] for part in traceback_parts(error))[-MAX_TRACEBACK_LENGTH:]


class HandlerVerdict(Exception):
    """An exception that only says what to do with a record. The reason is its `__cause__`, if it has one."""


def leaf_errors(error: Exception) -> list[Exception]:
    """The exceptions within a group, as a task group raises it, or else the error itself."""
    if not isinstance(error, ExceptionGroup):
        return [error]
    return [leaf for each in error.exceptions for leaf in leaf_errors(each)]


def error_text(error: Exception) -> str:
    """An error's type and message, for a log line or a header. For a group, those of its different exceptions."""
    return "; ".join(dict.fromkeys(map(_text_of_one, leaf_errors(error))))[:MAX_ERROR_LENGTH]


def _text_of_one(error: Exception) -> str:
    try:
        text = f"{type(error).__name__}: {error!s}"
    except Exception:  # the program's own `__str__` can raise anything
        text = f"{type(error).__name__}: <exception str() failed>"
    cause = error.__cause__
    if isinstance(error, HandlerVerdict) and isinstance(cause, Exception) and not isinstance(cause, HandlerVerdict):
        return f"{text.removesuffix(': ')}, because of {error_text(cause)}"
    return text
