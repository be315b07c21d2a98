"""The console's actions that write records: publishing one, cancelling a schedule, and resending dead letters."""

import json
import shlex
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from attrs import define

from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, planned_offsets, text
from nebula.broker.admin.topics import existing_topic
from nebula.broker.admin.user_clients import TIMEOUT_S, UserClients
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    admin_action,
)
from nebula.broker.schedules.service import MAX_LISTED, Schedules
from nebula.client.core.client import Core
from nebula.client.core.jobs.resending import Resend, Resent
from nebula.client.core.producing.batches import Published
from nebula.cluster.access.acls import Filter, Operation, Pattern, Resource
from nebula.cluster.topics import Topic
from nebula.errors.words import format_count, printable
from nebula.model import NebulaError
from nebula.records.job_selection import ALL_JOBS, JobSelection
from nebula.records.letters import (
    TopicRule,
    resend_group,
)
from nebula.records.lines import BASE64
from nebula.records.record import HeaderPair
from nebula.records.schedules import schedule_topic

MAX_LETTERS = 10_000
"""The letters of a topic after which one action reads no more."""


class OutgoingRecord(NamedTuple):
    """A record to publish."""

    topic: str
    key: bytes | None
    value: bytes | None
    headers: Sequence[HeaderPair]
    partition: int | None


@define(eq=False, repr=False, slots=False)
class RecordActions:
    """The actions that publish.

    Each takes its parameters, the user, and whether to execute it or only to preview it.
    """

    _snapshot: ClusterSnapshot
    _clients: UserClients
    _check: Callable[[Caller, Operation, Resource, str], None]
    _schedules: Schedules
    _wall_ms: Callable[[], int]

    @admin_action(
        "publish",
        AdminAcl.WRITE_TOPIC,
        topic="",
        key='a string, `{"base64": "AP8="}` or `null`',
        value="like `key`",
        headers='`[{"name", "value"}]`',
        partition="",
    )
    async def publish(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        topic = text(body, "topic")
        count = len(existing_topic(topic, self._snapshot).partitions)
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
        stored = await self._publish(record, reader)
        summary = f"Published to {topic}-{stored['partition']} at offset {stored['offset']:,}."
        return ActionOutcome(summary, _produce_command(record))

    async def _publish(self, record: OutgoingRecord, reader: Caller) -> Published:
        async def run(core: Core, _deadline: float) -> Published:
            row = core.producer.prepared(record.key, record.value, record.partition, record.headers)
            return await core.publisher.one(record.topic, row)

        return await self._clients.run(reader, run)

    @admin_action("schedule-cancel", AdminAcl.WRITE_TOPIC, topic="", id='a string or `{"base64": "AP8="}`')
    async def cancel_schedule(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        topic, schedule_id = text(body, "topic"), _parameter(body, "id")
        if schedule_id is None:
            raise BadRequest("id is missing.", "It must be the ID of a schedule.")
        name = existing_topic(schedule_topic(topic), self._snapshot).name
        shown, due_ms = printable(schedule_id), await self._find_deliveries(topic, schedule_id, reader)
        if execute:
            await self._publish(OutgoingRecord(name, schedule_id, None, (), 0), reader)
        outcome = ActionOutcome(
            f"The schedule {shown} {'was' if execute else 'would be'} cancelled.",
            shlex.join(["nebula", "schedule", "cancel", topic, shown]),
            warning="This discards its record. If it recurs, there are no further occurrences.",
        )
        if due_ms is None:
            return outcome._replace(text=f"{outcome.text[:-1]}, if it is still pending.")
        if not due_ms:
            late = f"The schedule {shown} is not pending: it was already delivered or cancelled, or never existed."
            return outcome._replace(text=late, warning=None, affected=0)
        is_late = execute and due_ms[0] <= self._wall_ms()
        caveat = "It was due, so its record may have been delivered just before." if is_late else None
        return outcome._replace(affected=1, caveat=caveat)

    async def _find_deliveries(self, topic: str, schedule_id: bytes, reader: Caller) -> list[int] | None:
        """The due time of the pending schedule with this ID, or no time. None if this user cannot find that out."""
        try:
            self._check(reader, Operation.READ, Resource.TOPIC, topic)
            is_text = schedule_id.decode(errors="replace").encode() == schedule_id  # only text can be looked up
            status = await self._schedules.status(topic, 0 if is_text else MAX_LISTED, reader)
            if status["pending"] is None:
                return None
            if is_text:
                return [row["due_ms"] for row in await self._schedules.find(topic, schedule_id.decode(), reader)]
        except NebulaError:
            return None
        rows = [row for row in status["next"] if row["id"] == schedule_id.decode(errors="backslashreplace")]
        return [row["due_ms"] for row in rows] if rows or status["pending"] == len(status["next"]) else None

    @admin_action("topic-resend", AdminAcl.READ_TOPIC, topic="", group="optional", all_groups="optional")
    async def resend(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Resend about 10,000 of a topic's dead letters."""
        group = None if body.get("group") is None else text(body, "group")
        topic = existing_topic(text(body, "topic"), self._snapshot).name
        outcome = await self.resend_letters([topic], group, ALL_JOBS, body, reader, execute)
        options = [*(() if group is None else ("--group", group)), *["--all-groups"] * (body.get("all_groups") is True)]
        return outcome._replace(command=shlex.join(["nebula", "topic", "resend", topic, *options, "--yes"]))

    async def resend_letters(
        self, topics: list[str], group: str | None, jobs: JobSelection, body: ActionBody, reader: Caller, execute: bool
    ) -> ActionOutcome:
        """Resend the selected letters of these topics. With a plan, only those that its preview has read."""
        planned, all_groups = planned_offsets(body), body.get("all_groups") is True
        sent, left, offsets, has_more = Counter[str](), 0, dict[str, int](), False

        async def run(topic: Topic, core: Core, _deadline: float) -> tuple[Resend, Resent]:
            resend = Resend(core, topic.name, TIMEOUT_S, (), None, group, jobs, all_groups, self._rules)
            if planned is None:
                return resend, await resend.run(not execute, limit=MAX_LETTERS)
            ends = {index: planned.get(f"{topic.name}-{index}", 0) for index in range(len(topic.partitions))}
            return resend, await resend.run(not execute, ends)

        for name in topics:
            self._check(reader, Operation.WRITE, Resource.TRANSACTIONAL_ID, resend_group(name))
            self._check(reader, Operation.READ, Resource.GROUP, resend_group(name))
            resend, result = await self._clients.run(reader, partial(run, existing_topic(name, self._snapshot)))
            sent.update(result.topics)
            offsets |= {f"{name}-{index}": end for index, end in resend.ends.items()}
            left, has_more = left + result.left, has_more or resend.has_more
        verb = "went" if execute else "would be sent"
        sentences = [f"{format_count(count, 'record')} {verb} back to {name}." for name, count in sorted(sent.items())]
        if not sent:
            sentences.append(f"There are no {'dead' if jobs == ALL_JOBS else 'such dead'} letters to send back.")
        if left:
            sentences.append(f"Skipped: {format_count(left, 'record')} whose original is unknown or gone.")
        warning = "Every group that reads the original topic receives these records again."
        return ActionOutcome(
            " ".join(sentences),
            warning=warning if sent and all_groups else None,
            offsets=offsets,
            identity=[sorted(sent.items()), left],
            affected=sent.total(),
            caveat="More are waiting: repeat this action for the next ones." if has_more else None,
        )

    async def _rules(self, topic: str) -> list[TopicRule]:
        """A topic's ACLs, which the node knows even if the user may not list them."""
        wanted = Filter(
            resource=Resource.TOPIC, pattern=Pattern.MATCH, name=self._snapshot.state.topics.acl_name(topic)
        )
        rules = self._snapshot.state.access.acls.listed(wanted)
        return [TopicRule(each.principal, each.host, each.operation.name.lower(), each.allow) for each in rules]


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
