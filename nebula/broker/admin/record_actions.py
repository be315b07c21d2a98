"""The console's actions that write records: publishing one, and sending dead letters back to their topics."""

from __future__ import annotations

import json
import shlex
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple, Protocol

from attrs import define

from nebula.broker.admin.partition_search import RAW, SearchedPiece
from nebula.broker.admin.responses.records import RecordPart, RecordRow
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, text
from nebula.broker.admin.topics import existing_topic
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.publish import InProcessPublisher
from nebula.cluster.access.acls import Filter, Operation, Pattern, Resource
from nebula.cluster.topics import INTERNAL, Topic
from nebula.errors.words import format_count
from nebula.model import NebulaError, Offset
from nebula.records.job_selection import ALL_JOBS, JobSelection
from nebula.records.letters import (
    MAX_CLOCK_SKEW_MS,
    TopicRule,
    WriterAccess,
    access_of_writers,
    origin_of,
    resend_group,
    untrusted_text,
)
from nebula.records.lines import BASE64
from nebula.records.record import HeaderPair
from nebula.records.resends import TOO_MANY_SELECTIONS, ResendProgress
from nebula.records.retries import resent_job_headers, retried_topic, retry_topic

MAX_LETTERS, MAX_LETTER_BYTES = 1000, 16 << 20
"""Limits of one action, whose records are held in memory and published one by one."""
ReadRaw = Callable[[str, int, Offset, Offset], Awaitable[SearchedPiece]]
"""Reads the first piece of an offset range from the leader of a partition, without decoding it."""


class GroupOffsetCalls(Protocol):
    """Reads and writes the offsets of a consumer group in one topic, by partition."""

    async def has_offsets(self, group: str, topic: str) -> bool: ...
    async def resent_offsets(self, topic: str) -> dict[int, tuple[Offset, str]]: ...
    async def commit(
        self, group: str, topic: str, offsets: Mapping[int, tuple[Offset, str]], reader: Caller
    ) -> None: ...


class OutgoingRecord(NamedTuple):
    """The arguments of `InProcessPublisher.publish`."""

    topic: str
    key: bytes | None
    value: bytes | None
    headers: Sequence[HeaderPair]
    partition: int | None


class PendingLetter(NamedTuple):
    """A record in a dead letter topic that has not been sent back yet."""

    partition: int
    offset: Offset
    record: OutgoingRecord | None
    """The record to publish. None if its origin is unknown or gone."""


@dataclass
class ResendPlan:
    """The dead letters that one action sends back."""

    topic: str
    group: str | None
    """The only group whose letters are sent."""
    jobs: JobSelection
    queue: str | None = None
    """The share group that gets the records through its retry topic, if any."""
    letters: list[PendingLetter] = field(default_factory=list)
    progress: dict[int, ResendProgress] = field(default_factory=dict)
    ends: dict[int, Offset] = field(default_factory=dict)
    """The offset after the last examined record of each partition."""
    has_more: bool = False
    """Whether a limit was reached before the end of the topic."""


@define(eq=False, repr=False, slots=False)
class RecordActions:
    """The actions that publish.

    Each takes its parameters, the user, and whether to execute it or only to preview it.
    """

    _snapshot: ClusterSnapshot
    _publisher: InProcessPublisher
    _read: ReadRaw
    _offsets: GroupOffsetCalls
    _check: Callable[[Caller, Operation, Resource, str], None]

    def __attrs_post_init__(self) -> None:
        self._resending: set[str] = set()

    def _topic(self, name: str, reader: Caller, operation: Operation) -> Topic:
        self._check(reader, operation, Resource.TOPIC, name)
        return existing_topic(name, self._snapshot)

    async def publish(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        topic = text(body, "topic")
        count = len(self._topic(topic, reader, Operation.WRITE).partitions)
        partition = body.get("partition")
        if partition is not None and (type(partition) is not int or partition not in range(count)):
            raise BadRequest(f"{topic} has no partition {partition!r}.", f"Its partitions are 0 to {count - 1}.")
        rows = body.get("headers") or []
        if not isinstance(rows, list) or not all(isinstance(row, Mapping) for row in rows):
            raise BadRequest(
                f"headers is {rows!r}.", 'It must be a list, such as [{"name": "trace", "value": "4bf9"}].'
            )
        headers = tuple((text(row, "name"), _parameter(row, "value")) for row in rows)
        record = OutgoingRecord(topic, _parameter(body, "key"), _parameter(body, "value"), headers, partition)
        if not execute:
            return ActionOutcome(f"One record would be published to {topic}.", _produce_command(record))
        stored = await self._publisher.publish(*record)
        summary = f"Published to {topic}-{stored['partition']} at offset {stored['offset']:,}."
        return ActionOutcome(summary, _produce_command(record))

    async def resend(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Publish dead letters to their original topics.
        The group TOPIC-resent records the progress, as for `nebula topic resend`."""
        group = None if body.get("group") is None else text(body, "group")
        return await self.resend_letters(text(body, "topic"), group, ALL_JOBS, reader, execute)

    async def resend_letters(
        self, name: str, group: str | None, jobs: JobSelection, reader: Caller, execute: bool
    ) -> ActionOutcome:
        topic = self._topic(name, reader, Operation.READ)
        self._check(reader, Operation.READ, Resource.GROUP, resend_group(topic.name))
        if not execute:
            return _resend_outcome(await self._plan(topic, group, jobs, reader), execute)
        if topic.name in self._resending:
            raise BadRequest(
                f"The dead letters of {topic.name} are already being sent back.", "Wait until that has finished.", 409
            )
        self._resending.add(topic.name)
        try:
            plan = await self._plan(topic, group, jobs, reader)
            await self._send(plan, reader)
        finally:
            self._resending.remove(topic.name)
        return _resend_outcome(plan, execute)

    async def _plan(self, topic: Topic, group: str | None, jobs: JobSelection, reader: Caller) -> ResendPlan:
        """Read the next letters."""
        plan = ResendPlan(topic.name, group, jobs)
        if group:
            self._check(reader, Operation.DESCRIBE, Resource.GROUP, group)
            if await self._offsets.has_offsets(group, retry_topic(group)):
                self._check(reader, Operation.WRITE, Resource.TOPIC, retry_topic(group))
                plan.queue = group
        committed = await self._offsets.resent_offsets(topic.name)
        size, access_to = 0, cache(lambda target: access_of_writers(self._rules(topic.name), self._rules(target)))
        for partition in range(len(topic.partitions)):
            plan.progress[partition] = progress = ResendProgress(*committed.get(partition, (0, "")), group, jobs)
            if not progress.has_space:
                raise BadRequest(f"Nothing was sent from {topic.name}: {TOO_MANY_SELECTIONS}.", "", 409)
            offset = progress.start
            while (piece := SearchedPiece(*await self._read(topic.name, partition, offset, 1 << 62))).until > offset:
                for row in piece.records:
                    if row["transaction"] == "open":
                        break
                    letter = _as_stored(row)
                    if row["transaction"] is None and progress.select(row["offset"], letter.headers):
                        if len(plan.letters) >= MAX_LETTERS or size >= MAX_LETTER_BYTES:
                            plan.has_more = True
                            return plan
                        if (record := await self._original(row, reader, access_to)) and plan.queue:
                            record = _as_retry(record, letter, round(row["ts"] * 1000), plan.queue)
                        plan.letters.append(PendingLetter(partition, row["offset"], record))
                        size += _size(record)
                    plan.ends[partition] = row["offset"] + 1
                else:
                    offset = piece.until
                    continue
                break  # the transaction may still commit, so the group must not pass it
        return plan

    async def _original(
        self, row: RecordRow, reader: Caller, access_to: Callable[[str], WriterAccess]
    ) -> OutgoingRecord | None:
        """The record that a dead letter stands for."""
        letter = _as_stored(row)
        origin = origin_of(letter.key, letter.value, letter.headers)
        if origin is None:
            return None
        self._check(reader, Operation.WRITE, Resource.TOPIC, origin.topic)
        target = self._snapshot.state.topics.topics.get(origin.topic)
        if target is None or target.name in INTERNAL:
            return None
        partition = origin.partition if origin.partition in range(len(target.partitions)) else None
        access = access_to(target.name)
        if access is WriterAccess.WRITE and origin.has_copy:
            return OutgoingRecord(target.name, origin.key, letter.value, origin.headers, partition)
        self._check(reader, Operation.READ, Resource.TOPIC, target.name)
        # Workers have no ACL for their retry topic. A stored retry counts as a record of its job's topic.
        job_topic = retried_topic(target.name, origin.headers) if access is WriterAccess.NONE else None
        if job_topic and access_to(job_topic) is not WriterAccess.NONE:
            access = WriterAccess.READ
        if access is not WriterAccess.NONE and partition is not None and origin.offset is not None:
            rows = SearchedPiece(*await self._read(target.name, partition, origin.offset, origin.offset + 1)).records
            if rows and job_topic and retried_topic(target.name, _as_stored(rows[0]).headers) != job_topic:
                rows = []
            if rows and origin.has_copy and _as_stored(rows[0])[1:3] == (origin.key, letter.value):
                return _as_stored(rows[0])
            if rows and not origin.has_copy and rows[0]["ts"] <= row["ts"] + MAX_CLOCK_SKEW_MS / 1000:
                return _as_stored(rows[0])
        if access is not WriterAccess.NONE and not origin.has_copy:
            return None
        why = untrusted_text(letter.topic, row["partition"], row["offset"], target.name, access)
        raise BadRequest("No dead letter was sent back.", why[0].upper() + why[1:], 403)

    def _rules(self, topic: str) -> list[TopicRule]:
        wanted = Filter(
            resource=Resource.TOPIC, pattern=Pattern.MATCH, name=self._snapshot.state.topics.acl_name(topic)
        )
        rules = self._snapshot.state.access.acls.listed(wanted)
        return [TopicRule(each.principal, each.host, each.operation.name.lower(), each.allow) for each in rules]

    async def _send(self, plan: ResendPlan, reader: Caller) -> None:
        topic, group = plan.topic, resend_group(plan.topic)
        ends: dict[int, Offset] = {}
        try:
            for letter in plan.letters:
                if letter.record is not None:
                    await self._publisher.publish(*letter.record)
                ends[letter.partition] = letter.offset + 1
            ends = plan.ends
        except NebulaError as error:
            where = f"offset {letter.offset} of {topic}-{letter.partition}"
            remedy = f"Earlier letters were sent back. Fix the cause, or reset the group {group} to skip this one."
            raise BadRequest(f"The dead letter at {where} was not accepted: {error}", remedy, 409) from error
        finally:
            if commits := {at: plan.progress[at].to_commit(end) for at, end in ends.items()}:
                await self._offsets.commit(group, topic, commits, reader)


def _as_retry(record: OutgoingRecord, letter: OutgoingRecord, time_ms: int, queue: str) -> OutgoingRecord:
    origin = origin_of(letter.key, letter.value, letter.headers)
    assert origin is not None
    headers = resent_job_headers(origin, queue, time_ms, record.headers)
    return record._replace(topic=retry_topic(queue), headers=headers, partition=None)


def _size(record: OutgoingRecord | None) -> int:
    parts = () if record is None else (record.key, record.value, *(value for _name, value in record.headers))
    return sum(len(part or b"") for part in parts)


def _as_stored(row: RecordRow) -> OutgoingRecord:
    def raw(part: RecordPart | None) -> bytes | None:
        if part is not None and part["kind"] != RAW:
            raise BadRequest("The partition's leader runs an older release.", "Upgrade all nodes first.", 409)
        return None if part is None else b64decode(part["text"])

    headers = [(each["name"], raw(each["value"])) for each in row["headers"]]
    return OutgoingRecord(row["topic"], raw(row["key"]), raw(row["value"]), headers, row["partition"])


def _resend_outcome(plan: ResendPlan, execute: bool) -> ActionOutcome:
    topic, letters = plan.topic, plan.letters
    targets = Counter(each.record.topic for each in letters if each.record is not None)
    verb = "went" if execute else "would be sent"
    sentences = [f"{format_count(count, 'record')} {verb} back to {name}." for name, count in sorted(targets.items())]
    if not targets:
        which = "dead letters" if plan.jobs == ALL_JOBS else "such dead letters"
        sentences.append(f"{topic} has no {which}{'' if plan.group is None else ' of this group'} to send back.")
    if skipped := len(letters) - targets.total():
        sentences.append(
            f"Skipped: {format_count(skipped, 'record')} whose original topic or record is unknown or gone."
        )
    if plan.has_more:
        sentences.append("More are waiting: repeat this action for the next ones.")
    command = shlex.join(
        ["nebula", "topic", "resend", topic, *(() if plan.group is None else ("--group", plan.group)), "--yes"]
    )
    warning = "Every group that reads the original topic receives these records again."
    return ActionOutcome(" ".join(sentences), command, warning=warning if targets and not plan.queue else None)


def _parameter(body: ActionBody, name: str) -> bytes | None:
    """A key or value, given as a string, as {"base64": …} or as null."""
    value = body.get(name)
    if not isinstance(value, Mapping):
        return None if value is None else text(body, name).encode()
    try:
        return b64decode(text(value, "base64"), validate=True)
    except ValueError as error:
        raise BadRequest(f"{name} is not valid base64.", 'Send bytes as {"base64": "AP8="}.') from error


def _is_plain(data: bytes | None) -> bool:
    """Whether `echo` and a command's argument carry these bytes unchanged."""
    try:
        return data is not None and data.decode().isprintable() and b"\\" not in data and not data.startswith(b"-")
    except UnicodeDecodeError:
        return False


def _produce_command(record: OutgoingRecord) -> str:
    words = ["nebula", "topic", "produce", record.topic]
    partition = [] if record.partition is None else ["-p", str(record.partition)]
    key, value = record.key, record.value
    if (
        (key is None or (key and _is_plain(key)))
        and (value is None or (value and _is_plain(value)))
        and all(_is_plain(part) and name and "=" not in name for name, part in record.headers)
    ):
        words += [*(["-k", key.decode()] if key else []), *partition]
        words += [word for name, part in record.headers for word in ("-H", f"{name}={bytes(part or b'').decode()}")]
        return f"echo {shlex.quote((value or b'').decode())} | {shlex.join(words + ['-Z'] * (value is None))}"

    def encoded(data: bytes | None) -> str | None:
        return None if data is None else BASE64 + b64encode(data).decode()

    headers = [[name, encoded(part)] for name, part in record.headers]
    line = json.dumps({"key": encoded(key), "value": encoded(value), "headers": headers})
    return shlex.join([*words, *partition, "-J", "-m", line])
