"""The format of a consumer group's retries, which workers commit and read, and which the broker counts.

A failed record waits in its worker. The metadata of the partition's commit describes it to the next worker, and ends
with ``;nebula.retries:OFFSET:COUNT:BASE64``. That is valid only with the committed offset OFFSET. COUNT records have
failed or were postponed, and are unfinished. BASE64 describes as many of the first ones as fit: it has a varint for
each field of `CommittedRetry`, which is the difference from the same field of the previous record.

Before that, ``;nebula.retries:why:STOPPED:ERROR`` tells operators why the records wait. STOPPED is 1 if the worker can
read no further. ERROR is only the type of the first record's error, because its text can have record data.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import NamedTuple

from nebula.model import InvalidBatch, Offset
from nebula.records.record import encode_varint, read_varint

RETRIES_PREFIX = ";nebula.retries:"
_RETRIES = re.compile(re.escape(RETRIES_PREFIX) + r"([0-9]{1,19}):([0-9]{1,9}):(.*)")
_CAUSE = re.compile(re.escape(RETRIES_PREFIX) + r"why:([01]):([\w.]*);")
_ERROR_TYPE = re.compile(r"(?a)[\w.]{0,60}")


class WaitCause(NamedTuple):
    """The reason why a partition's records wait."""

    error: str = ""
    """The error of the first failed record, of which only the type is committed."""
    is_stopped: bool = False
    """Whether the waiting records have reached a bound, so that the worker reads no further."""


NO_CAUSE = WaitCause()


class CommittedRetry(NamedTuple):
    """The next attempt of a record."""

    offset: Offset = 0
    attempts: int = 0
    """The failed attempts so far."""
    elapsed_ms: int = 0
    """The time from the first failure until the next attempt, without postponements."""
    due_ms: int = 0


def encode_retries(
    committed: Offset, retries: Sequence[CommittedRetry], max_length: int, cause: WaitCause = NO_CAUSE
) -> str:
    """Encode the suffix of a commit's metadata. It is empty without retries or a stop, or if it has no room."""
    head, data, previous = f"{RETRIES_PREFIX}{committed}:{len(retries)}:", b"", CommittedRetry()
    if cause != NO_CAUSE and (error := _ERROR_TYPE.match(cause.error)):
        head = f"{RETRIES_PREFIX}why:{cause.is_stopped:d}:{error[0]}{head}"
    if not (retries or cause.is_stopped) or len(head) > max_length:
        return ""
    for retry in retries:
        row = b"".join(encode_varint(field - before) for field, before in zip(retry, previous, strict=True))
        if len(data) + len(row) > (max_length - len(head)) // 4 * 3:
            break
        data, previous = data + row, retry
    return head + b64encode(data).decode()


def decode_retries(committed: Offset, metadata: str) -> list[CommittedRetry]:
    """Decode the retries in a commit's metadata. Metadata in another format has none."""
    retries, fields, at = [], list(CommittedRetry()), 0
    try:
        data = b64decode(_count_and_data(committed, metadata)[1], validate=True)
        while at < len(data):
            for index in range(len(fields)):
                difference, at = read_varint(data, at)
                fields[index] += difference
            retries.append(CommittedRetry(*fields))
    except ValueError, InvalidBatch:
        return []
    return retries


def decode_cause(metadata: str) -> WaitCause:
    found = _CAUSE.search(metadata)
    return WaitCause(found[2], found[1] == "1") if found else NO_CAUSE


def count_retries(committed: Offset, metadata: str) -> int:
    """The number of a partition's records that wait for a retry, whether its commit describes them or not."""
    return _count_and_data(committed, metadata)[0]


def _count_and_data(committed: Offset, metadata: str) -> tuple[int, str]:
    found = _RETRIES.search(metadata)
    return (int(found[2]), found[3]) if found and int(found[1]) == committed else (0, "")
