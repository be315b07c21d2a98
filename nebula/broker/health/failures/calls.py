"""The calls between nodes that count dead letters and waiting retries."""

from typing import NamedTuple

from nebula.broker.calls.declaration import READ_ONLY, peer_call
from nebula.model import NotLeading, Offset

CALL_S = 1.0
"""The timeout of these calls. A page or a command waits for them."""


class LetterCount(NamedTuple):
    """The dead letters of one group in one topic that have similar errors."""

    topic: str
    group: str
    """Empty for the letters of consumers without a group."""
    pattern: str
    """The error without its numbers, or only its type; empty for all other errors."""
    letters: int
    newest_ms: int
    error: str
    """The error of the newest letter."""


@peer_call("dead_letters", READ_ONLY, timeout_s=CALL_S)
def count_dead_letters(group: str | None, max_age_s: float, /) -> tuple[list[LetterCount], list[tuple[str, int]]]:
    """The dead letters in the partitions that the receiver leads, and the partitions that are completely counted.
    With a group, only its letters are returned, by error."""


@peer_call("waiting_retries", READ_ONLY, timeout_s=CALL_S)
def count_waiting_retries(max_age_s: float, /) -> list[tuple[str, int | None]]:
    """The waiting retries of the groups that the receiver coordinates; null if they are unknown.
    Consumer groups without any are left out."""


@peer_call("committed_retries", READ_ONLY, NotLeading, timeout_s=CALL_S)
def count_committed_retries(group: str, /) -> int:
    """The waiting retries of one consumer group, from its coordinator."""


@peer_call("resent_offsets", READ_ONLY, NotLeading, timeout_s=CALL_S)
def get_resent_offsets(topic: str, /) -> list[tuple[int, Offset, str]]:
    """The offset and metadata that resends have committed for each partition of a dead letter topic."""
