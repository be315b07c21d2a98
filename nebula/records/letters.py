"""Dead letters: the headers that record their origin and failure, and the check whether one may be resent."""

import re
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from hashlib import sha256
from itertools import product
from shlex import quote
from typing import NamedTuple

from nebula.records.record import MAX_RECORDS_BYTES, HeaderPair

CLIENT_PREFIX = "dead."
"""The prefix of the headers that the Python client's `dead_letters` adds."""
BROKER_PREFIX = "__dlq.errors."
"""The prefix of the headers that the broker adds for a share group (KIP-1191)."""
MAX_CLOCK_SKEW_MS = 5_000
"""A record that is this much newer than a letter is not its original: the topic was deleted and created again."""
COPY_ERROR = "copy.error"
"""After either prefix, the header that says why a letter has no copy of its record."""
MAX_COPY_ERROR_LENGTH = 200
COPY_TOPIC_CONFIGS = {"max.message.bytes": str(MAX_RECORDS_BYTES)}
"""The configs of a topic for copies of other topics' records. It has the highest limit, because the limit of a record's
own topic can change, and applies after compression."""
LETTER_PREFIX, LETTER_SUFFIX = "dlq.", "-dead"
"""The beginning of the name of a share group's dead letter topic, and the end of the Python client's default."""
LETTERS_ALLOWED = "errors.deadletterqueue.group.enable"
"""The config of a topic that takes dead letters."""
LETTER_TOPIC_CONFIGS = {"cleanup.policy": "delete", LETTERS_ALLOWED: "true", **COPY_TOPIC_CONFIGS}
"""The configs of every dead letter topic that Nebula creates. It inherits the retention limits of its cluster."""
LETTER_SOURCES = "nebula.letters.topics"
"""The config in which a dead letter topic lists the topics that its readers must be allowed to read too."""


def letter_topic(group: str) -> str:
    """The name of a share group's dead letter topic, unless its configs name another."""
    return LETTER_PREFIX + topic_name_part(group, 245)


def spare_letter_topic(group: str) -> str:
    """The name that replaces `letter_topic` if a topic of a user has that name."""
    return f"{LETTER_PREFIX}{topic_name_part(group, 237)}.letters"


def letter_sources(configs: Mapping[str, str]) -> list[str]:
    """The topics in `LETTER_SOURCES`."""
    return [name.strip() for name in configs.get(LETTER_SOURCES, "").split(",") if name.strip()]


def is_letter_topic(name: str, configs: Mapping[str, str]) -> bool:
    """Whether a topic's name or configs say that it holds dead letters."""
    is_named_so = name.startswith(LETTER_PREFIX) or name.endswith(LETTER_SUFFIX)
    return not name.startswith("__") and (is_named_so or configs.get(LETTERS_ALLOWED) == "true")


def resend_group(topic: str) -> str:
    """The group whose offsets tell which letters of a dead letter topic were resent."""
    return f"{topic}-resent"


def topic_name_part(name: str, max_length: int) -> str:
    """Any name as part of a topic's name. If it must be changed, a hash keeps it distinct."""
    legal = re.sub(r"[^A-Za-z0-9._-]", "-", name)
    if legal == name and len(name) <= max_length:
        return name
    return f"{legal[: max_length - 9]}-{sha256(name.encode()).hexdigest()[:8]}"


class LetterOrigin(NamedTuple):
    """Where a record was before it became a dead letter, and its key and headers at that time."""

    topic: str
    partition: int | None
    key: bytes | None
    headers: Sequence[HeaderPair]
    offset: int | None
    has_copy: bool = True
    """False if the letter lacks the record, which must then be read from its partition."""


_PREFIXES = {f"{prefix}topic": prefix for prefix in (CLIENT_PREFIX, BROKER_PREFIX)}
"""The prefix of a letter's headers, by the name of the first one."""


def _last_origin(headers: Sequence[HeaderPair]) -> int | None:
    """The position of the first header that the last failure has added."""
    return max((index for index, (name, _value) in enumerate(headers) if name in _PREFIXES), default=None)


class LetterFailure(NamedTuple):
    """The group that failed to process a record, and its error. Both may be empty."""

    group: str
    error: str


def failure_of(headers: Sequence[HeaderPair]) -> LetterFailure | None:
    """The failure that was added last to a record's headers. None if the record is not a dead letter."""
    if (first := _last_origin(headers)) is None:
        return None
    prefix, added = _PREFIXES[headers[first][0]], dict(headers[first:])
    names = "group", "error" if prefix == CLIENT_PREFIX else "message"
    return LetterFailure(*((added.get(prefix + name) or b"").decode(errors="replace") for name in names))


class LetterDetails(NamedTuple):
    """The optional facts about a letter's last failure."""

    attempts: int | None
    timestamp: int | None
    """The time of the original record."""
    traceback: str | None


def details_of(headers: Sequence[HeaderPair]) -> LetterDetails:
    added = {name: value for name, value in headers[_last_origin(headers) :] if value}
    attempts = added.get(CLIENT_PREFIX + "attempts") or added.get(BROKER_PREFIX + "delivery.count", b"")
    traceback = added.get(CLIENT_PREFIX + "traceback", b"").decode(errors="replace")
    return LetterDetails(
        _parse_number(attempts), _parse_number(added.get(CLIENT_PREFIX + "timestamp", b"")), traceback or None
    )


def origin_of(key: bytes | None, value: bytes | None, headers: Sequence[HeaderPair]) -> LetterOrigin | None:
    """The origin that was added last to a record's headers. None if the record is not a dead letter."""
    if (first := _last_origin(headers)) is None:
        return None
    prefix = _PREFIXES[headers[first][0]]
    fields = {name.removeprefix(prefix): text or b"" for name, text in headers if name.startswith(prefix)}
    topic = fields["topic"].decode(errors="replace")
    partition, offset = (_parse_number(fields.get(name, b"")) for name in ("partition", "offset"))
    if prefix == CLIENT_PREFIX:
        has_copy = all(name != prefix + COPY_ERROR for name, _text in headers[first:])
        return LetterOrigin(topic, partition, key, headers[:first], offset, has_copy)
    if partition is None or offset is None:
        return None
    if key == b":".join(fields.get(name, b"") for name in ("group", "topic", "partition", "offset")):
        key = None  # the broker generated the key for a compacted topic
    original_headers = tuple(header for header in headers if not header[0].startswith(prefix))
    return LetterOrigin(
        topic, partition, key, original_headers, offset, bool(key is not None or value or original_headers)
    )


def _parse_number(digits: bytes) -> int | None:
    return int(digits) if digits.isdigit() and len(digits) < 19 else None


# Any writer of a dead letter topic can name any origin, and a resend has the permissions of the user who runs it.
# A record does not identify its writer, so a letter gets only the permissions that all possible writers have.


class TopicRule(NamedTuple):
    """An ACL that applies to a topic."""

    principal: str
    host: str
    operation: str
    """The operation's name in lower case."""
    allow: bool


class WriterAccess(Enum):
    """The permissions that all writers of a dead letter topic have on the topic that a letter names."""

    WRITE = auto()
    """The writers may write the topic, so the letter is resent unchecked."""
    READ = auto()
    """The writers may only read the topic, so the letter is resent if the topic still has the same record."""
    NONE = auto()
    UNKNOWN = auto()
    """The resend's user may not list the ACLs. The letter is resent if the topic still has the same record,
    and if that record reaches nobody who does not read the topic."""


def access_of_writers(of_letters: Sequence[TopicRule], of_target: Sequence[TopicRule]) -> WriterAccess:
    """Compare the ACLs of a dead letter topic with those of a letter's origin."""
    all_rules = [*of_letters, *of_target]
    callers = product({each.principal for each in all_rules}, {each.host for each in all_rules})
    non_writers = [
        caller
        for caller in callers
        if _is_allowed(caller, "write", of_letters) and not _is_allowed(caller, "write", of_target)
    ]
    if not non_writers:
        return WriterAccess.WRITE
    return (
        WriterAccess.READ
        if all(_is_allowed(caller, "read", of_target) for caller in non_writers)
        else WriterAccess.NONE
    )


def _is_allowed(caller: tuple[str, str], operation: str, rules: Sequence[TopicRule]) -> bool:
    """Whether a rule allows the operation to a (principal, host), and none denies it."""
    principal, host = caller
    matching = [
        each
        for each in rules
        if each.principal in (principal, "User:*") and each.host in (host, "*") and each.operation in (operation, "all")
    ]
    return bool(matching) and all(each.allow for each in matching)


def untrusted_text(topic: str, partition: int, offset: int, target: str, access: WriterAccess) -> str:
    """The message that explains why a letter is not resent, and how to continue."""
    shown = quote(target) if target.isprintable() else repr(target)
    why = f"write {shown}, which does not have that record" if access is WriterAccess.READ else f"read or write {shown}"
    reason = (
        f"This user may not describe the cluster to see whether the writers of {topic} may use {shown}, "
        f"and no record that it can read there proves that"
        if access is WriterAccess.UNKNOWN
        else f"A user who may write {topic} may not {why}"
    )
    return (
        f"the dead letter at offset {offset} of {topic}-{partition} names the topic {shown}. "
        f"{reason}. If the letter is genuine, run: nebula topic resend {topic} --allow {shown} --yes. "
        f"To skip it, run: nebula group reset {topic}-resent -t {topic} -p {partition} --to {offset + 1}"
    )
