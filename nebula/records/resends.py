"""The progress of resending a partition of a dead letter topic, which the client and the console share.

All letters before the committed offset of the group TOPIC-resent were resent. A resend of some letters cannot move that
offset past another one. It then records in the commit's metadata up to which offset its own were sent:

    DIGEST@OFFSET           the letters of a group, of a job, or of a key. DIGEST stands for names of any length
    DIGEST~FILTER~OFFSET    those of a group's or a key's letters that match an error filter, which is in base64
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Sequence
from hashlib import blake2b
from typing import Protocol

from nebula.model import Offset
from nebula.records.job_selection import ALL_JOBS, JobId, JobSelection, key_name, matches_error
from nebula.records.letters import LetterFailure, failure_of, origin_of
from nebula.records.record import HeaderPair
from nebula.records.retries import RetryState, retry_topic

MAX_SELECTION_BYTES = 3500
"""The part of a commit's 4,096 bytes of metadata that selections may fill. The rest is for whole groups."""
_GROUP_OFFSET = re.compile(r"\b([0-9a-f]{12})@([0-9]{1,19})\b")
_BASE64 = r"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?"
_ERROR_OFFSET = re.compile(rf"\b([0-9a-f]{{12}})~({_BASE64})~([0-9]{{1,19}})\b")
TOO_MANY_SELECTIONS = (
    "too many selections of these dead letters were resent to record another. Run `nebula topic resend` for the rest"
)


class StoredLetter(Protocol):
    """A record of a dead letter topic, in a node or in the client."""

    @property
    def offset(self) -> Offset: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def headers(self) -> Sequence[HeaderPair]: ...


def _digest(group: str, job: JobId | None = None, key: str | None = None) -> str:
    name = f"{group}\0{job}" if job is not None else group if key is None else f"{group}\0\0{key}"
    return blake2b(name.encode(errors="replace"), digest_size=6).hexdigest()


def job_of_letter(headers: Sequence[HeaderPair], group: str) -> JobId:
    """The job that a group's dead letter stands for."""
    if (origin := origin_of(None, None, headers)) is None:
        return JobId("", 0, 0)
    if origin.topic == retry_topic(group) and (
        state := RetryState.of(origin.headers)
    ):  # the broker dead-lettered a retry
        return JobId(state.topic, state.partition, state.offset)
    return JobId(origin.topic, origin.partition or 0, origin.offset or 0)


def key_of_letter(letter: StoredLetter) -> bytes | None:
    """The key of a dead letter's job. It is unknown if the letter has no copy of the job."""
    origin = origin_of(letter.key, letter.value, letter.headers)
    return origin.key if origin is not None and origin.has_copy else None


class ResendProgress:
    """Determines which letters of a partition were resent, and tracks the progress of one more resend."""

    def __init__(
        self, committed: Offset = 0, metadata: str = "", group: str | None = None, jobs: JobSelection = ALL_JOBS
    ) -> None:
        """
        :param group: the group whose letters are to be resent; None for all.
        :param jobs: the selection among that group's jobs.
        """
        self._group, self._jobs = group, jobs
        self._ends = {digest: int(end) for digest, end in _GROUP_OFFSET.findall(metadata)}
        self._error_ends = {
            (digest, b64decode(error_filter).decode(errors="replace")): int(end)
            for digest, error_filter, end in _ERROR_OFFSET.findall(metadata)
        }
        self.start = committed if group is None else max(committed, self._ends.get(_digest(group), committed))
        """The offset from which the resend reads."""
        self._first_skipped = committed if self.start > committed else None
        """The offset of the first letter that is left for another resend."""
        self._selected_ends: dict[JobId | None, Offset] = {}
        """The offset after the last selected letter of each job or, under None, of the error filter and the key."""

    @property
    def has_space(self) -> bool:
        """Whether the metadata can record this resend."""
        if self._jobs == ALL_JOBS:
            return True
        keys: Sequence[JobId | None] = self._jobs.ids or [None]
        large_offset = max(self.start, 10**9) * 10  # leaves a digit for the topic to grow
        return len(self._metadata(0, dict.fromkeys(keys, large_offset))) <= MAX_SELECTION_BYTES

    def was_resent(self, letter: StoredLetter, failure: LetterFailure) -> bool:
        """Whether a letter at or after the committed offset was resent."""
        if not self._ends and not self._error_ends:
            return False
        group, offset, headers = failure.group, letter.offset, letter.headers
        digests = _digest(group), _digest(group, key=key_name(key_of_letter(letter)))
        return (
            any(offset < self._ends.get(digest, 0) for digest in digests)
            or (bool(self._ends) and offset < self._ends.get(_digest(group, job_of_letter(headers, group)), 0))
            or any(
                digest in digests and offset < end and matches_error(error_filter, failure.error)
                for (digest, error_filter), end in self._error_ends.items()
            )
        )

    def select(self, letter: StoredLetter) -> bool:
        """Whether a record belongs to this resend. Call this for each record from `start` on, in order."""
        offset, headers = letter.offset, letter.headers
        if (failure := failure_of(headers)) is None:
            return self._group is None
        if self.was_resent(letter, failure):
            return False
        is_selected = self._group in (None, failure.group)
        if is_selected and self._jobs != ALL_JOBS:
            job = job_of_letter(headers, failure.group)
            if is_selected := self._jobs.has(job, failure.error, key_of_letter(letter)):
                self._selected_ends[None if self._jobs.ranges is None else job] = offset + 1
        if not is_selected and self._first_skipped is None:
            self._first_skipped = offset
        return is_selected

    def to_commit(self, end: Offset) -> tuple[Offset, str]:
        """The offset and the metadata which say that the selected letters before `end` were resent."""
        offset = end if self._first_skipped is None else min(end, self._first_skipped)
        if self._group is not None and self._jobs == ALL_JOBS:
            return offset, self._metadata(offset, {None: end})
        return offset, self._metadata(offset, {job: min(end, each) for job, each in self._selected_ends.items()})

    def _metadata(self, committed: Offset, added: dict[JobId | None, Offset]) -> str:
        ends, error_ends = dict(self._ends), dict(self._error_ends)
        for job, end in added.items():
            digest = _digest(self._group or "", job, self._jobs.key)
            if (error_filter := self._jobs.error) is None:
                ends[digest] = max(end, ends.get(digest, 0))
            else:
                error_ends[digest, error_filter] = max(end, error_ends.get((digest, error_filter), 0))
        words = [f"{digest}@{end}" for digest, end in ends.items() if end > committed]
        for (digest, error_filter), end in error_ends.items():
            if end > max(committed, ends.get(digest, 0)):
                words.append(f"{digest}~{b64encode(error_filter.encode()).decode()}~{end}")
        return " ".join(words)
