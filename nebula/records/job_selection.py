"""The IDs of jobs, the patterns of their errors, the names of their keys, and the selection of jobs by these."""

import re
from base64 import b64encode
from collections.abc import Iterable, Sequence
from hashlib import blake2b
from typing import Literal, NamedTuple

from nebula.errors.words import printable
from nebula.model import Offset
from nebula.records.lines import BASE64, from_text

ListedState = Literal["running", "retrying", "dead", "ready"]
LISTED_STATES: tuple[ListedState, ...] = "running", "retrying", "dead", "ready"
"""The states of unfinished jobs, in the order of a list."""
WaitingState = Literal["retrying", "ready"]
WAITING_STATES: tuple[WaitingState, ...] = "retrying", "ready"
"""The states in which a job can be discarded."""
MAX_ERROR_LENGTH = 200
MAX_TOP_KEYS = 100
"""The keys that a list names for each state."""
MAX_NAMED_KEY_BYTES = 200
"""A longer key is named by its digest, because a key can have megabytes."""
LONG_KEY = "long:"
_LONG_KEY_NAME = re.compile(LONG_KEY + "[0-9a-f]{32}")
MAX_SELECTED_JOBS = 100
"""The job IDs in one selection. A request, and the metadata of a resend's commit, must hold them."""
EXACT = "="
"""The prefix of an error filter that must match the whole error."""
ANY_CASE = "~"
"""The prefix of an error filter that ignores the case of letters."""
_NUMBER = re.compile(r"\b(?:\dx)?[0-9a-f]*\d[0-9a-f]*(?:-[0-9a-f]{4,})*\b|\d+")
"""A decimal or hexadecimal number, or a UUID."""
STATUS_CODE = r"(?ai)(?:HTTP|HTTP ?Error|status|(?:status|error)[ _]?code)[ :=]{1,3}([0-9]{3})"
"""A regular expression for a status code, which decides whether a job is worth retrying, and the word before it."""
_STATUS_CODE = re.compile(STATUS_CODE)
_DIGIT = re.compile(r"\d")
_JOB_ID = re.compile(r"([A-Za-z0-9._-]{1,249})-([0-9]{1,9})@([0-9]{1,18})")


class JobId(NamedTuple):
    """The position of a job's original record. It stays the same in retries and in dead letters."""

    topic: str
    partition: int
    offset: Offset

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}@{self.offset}"

    @classmethod
    def parse(cls, text: object) -> JobId:
        """:raises ValueError: the text is not a job ID."""
        if not isinstance(text, str) or (found := _JOB_ID.fullmatch(text)) is None:
            raise ValueError(f"{text!r:.100} is no job ID. Write TOPIC-PARTITION@OFFSET, such as mails-0@17")
        return cls(found[1], int(found[2]), int(found[3]))


def first_line(error: str) -> str:
    """The part of an error by which jobs are counted and selected."""
    return error[:MAX_ERROR_LENGTH].partition("\n")[0]


def error_pattern(error: str) -> str:
    """The first line of an error, with `#` for each number except status codes."""
    line = first_line(error).rstrip(" ")
    codes = {found.span(1) for found in _STATUS_CODE.finditer(line)}
    return _NUMBER.sub(lambda number: number[0] if number.span() in codes else "#", line)


def has_digits(text: str) -> bool:
    return _DIGIT.search(text) is not None


def matches_error(filter_text: str, error: str) -> bool:
    """Whether an error contains a filter's text. In a filter whose only digits are status codes, `#` stands for any
    number. After `EXACT`, the text is the error's whole first line, or its pattern. After `ANY_CASE`, the case
    of letters does not matter.

    A filter may be copied from a terminal, which shows control characters as escapes, and no spaces at a line's end.
    """
    line, is_exact = first_line(error), filter_text.startswith(EXACT)
    forms = [line if is_exact or has_digits(filter_text) else _NUMBER.sub("#", line)]
    if "#" in filter_text:
        forms.append(error_pattern(error))
    if "\\" in filter_text:  # its digits may be only those of its escapes
        forms += [printable(each) for each in forms]
    if is_exact:
        return any(filter_text[1:].rstrip(" ") == each.rstrip(" ") for each in forms)
    if filter_text.startswith(ANY_CASE):
        return any(filter_text[1:].casefold() in each.casefold() for each in forms)
    return any(filter_text in each for each in forms)


def matches_pattern(filter_text: str, pattern: str) -> bool | None:
    """Whether the errors with a pattern match a filter; None if some may."""
    if matches_error(filter_text, pattern):
        return True
    if filter_text.startswith(EXACT) and "\\" not in filter_text:
        return None if error_pattern(filter_text[1:]) == pattern else False
    return None if has_digits(filter_text) or filter_text.endswith(" ") else False


def error_filter(pattern: str, example: str) -> str:
    """The filter that selects exactly the errors which were counted under `pattern`; empty if there is none.

    If there were too many distinct patterns, `pattern` is only an exception type, which other rows have too.
    """
    return EXACT + pattern if pattern and pattern == error_pattern(example) else ""


def key_name(key: bytes | None) -> str | None:
    """The text by which a key is shown and selected. Each key has its own, which can be copied from a terminal."""
    if key is None:
        return None
    if len(key) > MAX_NAMED_KEY_BYTES:
        return LONG_KEY + blake2b(key, digest_size=16).hexdigest()
    text = key.decode(errors="surrogateescape")
    if text and text.isprintable() and text == text.strip() and not text.startswith((BASE64, LONG_KEY)):
        return text
    return BASE64 + b64encode(key).decode()


def _parse_key(key: object) -> str | None:
    """The name of a key that is given as bytes, as text, or by its name."""
    if key is None or isinstance(key, bytes):
        return key_name(key)
    if not isinstance(key, str) or not key:
        raise ValueError(f"a key is a text that is not empty, not {key!r:.100}")
    return key if _LONG_KEY_NAME.fullmatch(key) else key_name(from_text(key))


class JobRange(NamedTuple):
    """The jobs of a partition from the offset `first` to before `end`."""

    topic: str
    partition: int
    first: Offset
    end: Offset


class JobSelection(NamedTuple):
    """Some jobs of a group. The default is all of them."""

    ranges: Sequence[JobRange] | None = None
    error: str | None = None
    """A filter for `matches_error`."""
    key: str | None = None
    """The `key_name` of the jobs."""

    @classmethod
    def parse(cls, jobs: Iterable[object] | None, error: object, key: object = None) -> JobSelection:
        """Validate a user's selection. :raises ValueError: it is malformed, or empty."""
        if jobs is not None and (error is not None or key is not None):
            raise ValueError("jobs are selected either by their IDs, or by an error and a key")
        if error is not None:
            if (
                not isinstance(error, str)
                or error in ("", ANY_CASE)
                or (text := error.removeprefix(EXACT)) != first_line(text)
            ):
                raise ValueError(f"an error filter is one line of 1 to {MAX_ERROR_LENGTH} characters")
            return cls(error=error.encode(errors="backslashreplace").decode(), key=_parse_key(key))
        if jobs is None:
            return cls(key=_parse_key(key))
        if not 0 < len(ids := sorted(set(map(JobId.parse, jobs)))) <= MAX_SELECTED_JOBS:
            raise ValueError(f"a selection has 1 to {MAX_SELECTED_JOBS} job IDs, not {len(ids):,}")
        return cls([JobRange(*each, each.offset + 1) for each in ids])

    @property
    def ids(self) -> list[JobId] | None:
        """The IDs of the selected jobs; None unless each range is a single job."""
        if self.ranges is None or any(each.end != each.first + 1 for each in self.ranges):
            return None
        return [JobId(each.topic, each.partition, each.first) for each in self.ranges]

    def discarded_states(self, state: object) -> list[WaitingState]:
        """The states from which a discard takes these jobs. A whole backlog needs the `state` that names it.

        :raises ValueError: the state is not valid.
        """
        if state is None:
            return ["retrying"] if self.ranges is None and self.key is None else list(WAITING_STATES)
        if self.ranges is not None:
            raise ValueError("jobs that are selected by their IDs need no state")
        if not (states := [each for each in WAITING_STATES if each == state]):
            raise ValueError(f"the state of jobs to discard is retrying or ready, not {state!r:.100}")
        return states

    def has(self, job: JobId, error: str, key: bytes | None = None) -> bool:
        if self.key is not None and key_name(key) != self.key:
            return False
        if self.error is not None and not matches_error(self.error, error):
            return False
        return self.ranges is None or any(
            partition == job.partition and first <= job.offset < end and topic == job.topic
            for topic, partition, first, end in self.ranges
        )


ALL_JOBS = JobSelection()
UnkeyedSelection = tuple[Sequence[JobRange] | None, str | None]
"""A selection without a key."""
