"""Sends dead letters back to their topics.

The records and the progress of the group TOPIC-resent are committed in transactions with the ID TOPIC-resent.
So a resend that fails or is interrupted repeats no record, and a second resend fences the first.
`resend_routes` chooses the topic of each record.

Consumers with read_uncommitted see aborted records too, so a letter that a topic refuses must not abort others again
and again. The first letter for each topic therefore has a transaction of its own, and so has each letter
after a refusal.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from nebula.client.core.administration.acls import AclFilter
from nebula.client.core.administration.authorized_operations import require_on_topic
from nebula.client.core.administration.jobs import JobCalls
from nebula.client.core.client import Consume, Core
from nebula.client.core.consuming.consumer import Consumer
from nebula.client.core.consuming.offsets import LATEST, fetch_batches, list_offsets
from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.jobs.resend_routes import ResendRoutes
from nebula.client.core.membership.commits import NOBODY, CommittedOffset, NonMemberCoordinator, fetch_committed
from nebula.client.core.producing.transactions import ABORT_S, ClientTransactions
from nebula.client.core.records.building import Message, read
from nebula.errors.client import (
    AuthorizationDisabled,
    CancelledByCaller,
    ClientClosed,
    ClientError,
    InvalidRequest,
    NoSuchTopic,
    NotAuthorised,
    OffsetOutOfRange,
    ProducerFenced,
    RecordTooLarge,
    ResendRefused,
    TimedOut,
    TransactionUnknown,
)
from nebula.errors.permissions import TO_ALLOW, command
from nebula.model import TopicPartition
from nebula.records.job_selection import ALL_JOBS, JobSelection
from nebula.records.letters import (
    MAX_CLOCK_SKEW_MS,
    LetterOrigin,
    TopicRule,
    WriterAccess,
    access_of_writers,
    failure_of,
    origin_of,
    resend_group,
    untrusted_text,
)
from nebula.records.resends import TOO_MANY_SELECTIONS, ResendProgress
from nebula.records.retries import resent_job_headers, retried_topic, retry_topic
from nebula.records.schedules import target_of
from nebula.wire.errors import TOPIC_AUTHORIZATION_FAILED

MAX_RECORDS_IN_FLIGHT = 500
"""Dead letters that are sent back together."""
MAX_KEPT_BATCHES = 100
"""The origins whose last batch is kept in memory."""


@fields_in_help
class Resent(NamedTuple):
    """The result of resending dead letters."""

    topics: dict[str, int]
    """How many went to each topic."""
    left: int
    """The number of dead letters that were not resent: their origin is unknown,
    or they have no copy and their job is deleted."""


class ReturningLetter(NamedTuple):
    """A record of the dead letter topic, and what is published for it."""

    letter: Message
    topic: str | None = None
    """The topic to send the record to; None if it is not a dead letter, or its job is gone."""
    row: tuple[Any, ...] = ()
    queue: str | None = None
    """The share group that gets the record through its retry topic, if any."""


class NoMember(NamedTuple):
    """The identity in a commit from outside the group."""

    generation: int = NOBODY[0]
    member: str = NOBODY[1]
    instance: str | None = None


@dataclass
class ResendOffsets:
    """The offsets that one transaction commits."""

    coordinator: NonMemberCoordinator
    offsets: dict[TopicPartition, CommittedOffset]
    membership = NoMember()

    def uncommitted_offsets(self) -> dict[TopicPartition, CommittedOffset]:
        return self.offsets

    def note_committed(self, _offsets: object = None) -> None:
        """Do nothing: the resend keeps no state about a transaction."""

    rewind = start_over = note_committed


class Resend:
    """One resend of a dead letter topic."""

    def __init__(
        self,
        core: Core,
        topic: str,
        seconds: float,
        allowed: Iterable[str],
        to: str | None = None,
        group: str | None = None,
        jobs: JobSelection = ALL_JOBS,
        all_groups: bool = False,
        rules: Callable[[str], Awaitable[list[TopicRule]]] | None = None,
    ) -> None:
        """:param seconds: the timeout of each step.

        :param allowed: the topics for which the letters' writers are not checked.
        :param to: the topic that gets all records, instead of their origins.
        :param group: the only group whose letters are sent.
        :param jobs: the only jobs of that group whose letters are sent.
        :param all_groups: send the records to their origins, whichever groups read those.
        :param rules: returns a topic's ACLs, instead of a request for them.
        """
        self._core, self._topic, self._seconds, self._to = core, topic, seconds, to
        self._group, self._jobs, self._rules = group, jobs, rules or self._request_rules
        self._routes = ResendRoutes(core, lambda: self._deadline, to, group, all_groups)
        self.ends: dict[int, int] = {}
        """The offset in each partition before which `run` has handled the letters."""
        self.has_more = False
        """Whether `run` has stopped at its limit."""
        self._progress = defaultdict[TopicPartition, ResendProgress](lambda: ResendProgress(group=group, jobs=jobs))
        self._coordinator = NonMemberCoordinator(core.cluster, resend_group(topic))
        self._writer = core
        """Publishes the records. It is a core of its own, except in a dry run."""
        self._access = dict.fromkeys(allowed, WriterAccess.WRITE)
        self._sent = Counter[str | None]()
        self._sends_singly = False
        """Whether each letter is sent alone."""
        self._batches: dict[TopicPartition, dict[int, Message]] = {}
        """The records of the last batch that was read of each origin, by offset. The oldest origin is first."""

    @property
    def _deadline(self) -> float:
        return self._core.loop.now + self._seconds

    async def run(self, dry: bool, ends: Mapping[int, int] | None = None, limit: float = math.inf) -> Resent:
        """Send the letters from the group's offsets to `ends`, or to the present end.

        :param dry: only count them.
        :param limit: the number of letters after which no more are read.
        """
        if self._to is not None:  # a mistyped name must not create a topic that no group reads
            await self._core.cluster.topic(self._to, self._deadline)
        end = ",".join(f"{partition}:{offset}" for partition, offset in ends.items()) if ends else "latest"
        reader = await self._core.consumer([self._topic], self._deadline, Consume(end=end, reset="earliest"))
        try:
            reader.pause(())
            if not dry:
                await self._open_writer()
            committed = await fetch_committed(self._coordinator, list(reader.positions), self._deadline, not dry)
            for tp, each in committed.items():
                if each.offset >= 0:
                    self._progress[tp] = ResendProgress(*each, self._group, self._jobs)
                    if not self._progress[tp].has_space:
                        raise InvalidRequest(f"nothing was sent from {self._topic}: {TOO_MANY_SELECTIONS}")
                    reader.seek(tp, self._progress[tp].start)
            reader.pause((), paused=False)
            while not reader.at_end and self._sent.total() < limit:
                await self._next_letters(reader, dry)
            self.ends = {tp.partition: max(0, each.handed) for tp, each in reader.positions.items()}
            self.has_more = not reader.at_end
            for target in filter(None, self._sent) if dry else ():
                await require_on_topic(self._core.cluster, "WRITE", target, self._deadline)
            if self._sent and not dry:
                await self._wait_until_readable()
        finally:
            reader.close()
            if self._writer is not self._core:
                self._writer.close()
        left = self._sent.pop(None, 0)
        return Resent({str(topic): count for topic, count in self._sent.items()}, left)

    @property
    def _transactions(self) -> ClientTransactions:
        assert self._writer.producer.transactions is not None
        return self._writer.producer.transactions

    async def _open_writer(self) -> None:
        """Take the transactional ID over, before the group's offsets are read."""
        settings = replace(self._core.settings, acks=-1, idempotence=True, transactional_id=self._coordinator.group)
        self._writer = self._core.sibling(settings)
        self._transactions.is_resend = True
        await self._transactions.begin(self._deadline)
        await self._transactions.commit(self._writer.publisher, None, self._deadline)

    async def _wait_until_readable(self) -> None:
        """Wait for the last transaction's markers. Its records are committed, so an error is only a warning."""
        try:
            await self._transactions.wait_for_markers(self._deadline)
        except CancelledByCaller, ClientClosed:
            raise
        except ClientError as error:
            self._core.cluster.environment.warn(
                f"the dead letters of {self._topic} are resent, but may not be readable yet: {error}"
            )

    async def _next_letters(self, reader: Consumer, dry: bool) -> None:
        letters = await reader.records(MAX_RECORDS_IN_FLIGHT, self._seconds)
        if not letters and not reader.at_end:
            raise reader.outage.error or TimedOut(f"no record of {self._topic} arrived within {self._seconds:g} s")
        returning: list[ReturningLetter] = []
        ends = {tp: each.handed for tp, each in reader.positions.items() if each.handed >= 0}
        refusal = None
        try:
            for letter in letters:
                if self._progress[TopicPartition(letter.topic, letter.partition)].select(letter):
                    returning.append(await self._routed(await self._returning(letter)))
        except (NotAuthorised, ResendRefused) as error:
            refusal, ends = error, {}
        if dry:
            self._sent.update(each.topic for each in returning)
        else:
            await self._send(returning, ends)
        if refusal is not None:
            raise refusal

    # Publishing.

    def _commits(self, ends: Mapping[TopicPartition, int]) -> dict[TopicPartition, CommittedOffset]:
        return {tp: CommittedOffset(*self._progress[tp].to_commit(end)) for tp, end in ends.items()}

    async def _send(self, letters: list[ReturningLetter], ends: Mapping[TopicPartition, int]) -> None:
        """:param ends: the offsets to commit with the last letter."""
        transactions = self._transactions
        while letters or ends:
            new_topic_indexes = (at for at, each in enumerate(letters) if each.topic and each.topic not in self._sent)
            count = 1 if self._sends_singly else max(1, next(new_topic_indexes, len(letters)))
            part, rest = letters[:count], letters[count:]
            offsets = ResendOffsets(
                self._coordinator, self._commits(_offsets_after(part) | ({} if rest else dict(ends)))
            )
            await transactions.begin(self._deadline)
            try:
                await self._publish(part)
            except ClientError as error:
                await transactions.abort(self._writer.publisher, None, self._core.loop.now + ABORT_S)
                if len(part) == 1 and isinstance(error, RecordTooLarge) and await self._avoids_origin(part[0]):
                    letters = [await self._routed(part[0]), *rest]
                    continue
                if len(part) == 1 or error.retriable or isinstance(error, ProducerFenced | TransactionUnknown):
                    raise
                self._sends_singly = True
                continue
            await transactions.commit(self._writer.publisher, offsets, self._deadline)
            self._sent.update(each.topic for each in part)
            letters, ends = rest, ends if rest else {}

    async def _avoids_origin(self, refused: ReturningLetter) -> bool:
        """Whether a record that is too large for its topic can return through its group's retry topic."""
        topic, failure = refused.topic, failure_of(refused.letter.headers)
        if topic is None or failure is None or refused.queue is not None:
            return False
        return await self._routes.avoid_origin(topic, failure.group)

    async def _publish(self, letters: list[ReturningLetter]) -> None:
        """Publish the records. A refusal by a retry topic names the ACLs from which its permissions follow."""
        try:
            await self._publish_to_topics(letters)
        except NotAuthorised as error:
            user, group = self._core.settings.user, letters[0].queue
            if not user or group is None or error.kafka_code != TOPIC_AUTHORIZATION_FAILED:
                raise
            raise NotAuthorised(
                f"{user} is not authorized to send jobs back to group {group}. "
                f"{TO_ALLOW} {command(user, 'READ', 'GROUP', group)}. If {user} may not read all topics of that group, "
                f"the command is: {command(user, 'WRITE', 'TOPIC', retry_topic(group))}",
                kafka_code=error.kafka_code,
            ) from error

    async def _publish_to_topics(self, letters: list[ReturningLetter]) -> None:
        """Publish the records, each to its topic and, if that still has it, to its partition."""
        writer, by_topic = self._writer, dict[str, list[tuple[Any, ...]]]()
        for _letter, topic, row, _queue in letters:
            if topic is not None:
                key, value, headers, partition = row
                count = len((await writer.cluster.topic(topic, self._deadline)).leaders)
                by_topic.setdefault(topic, []).append(
                    (key, value, headers, None, partition if (partition or 0) < count else None)
                )
        rows = writer.producer.prepared_rows
        for each in [writer.publisher.many(topic, rows(records), self._seconds) for topic, records in by_topic.items()]:
            await each

    # The original record of a letter.

    async def _routed(self, found: ReturningLetter) -> ReturningLetter:
        """:raises ResendRefused: other groups would get the record, or its topic is gone.

        :raises NotAuthorised: a forged letter without a copy could disclose the record that it names.
        """
        letter = found.letter
        origin, failure = origin_of(letter.key, letter.value, letter.headers), failure_of(letter.headers)
        if found.topic is None or origin is None or failure is None:
            return found
        topic, queue = route = await self._routes.route(origin.topic, failure.group)
        may_disclose = self._access[origin.topic] is WriterAccess.UNKNOWN and not origin.has_copy
        if may_disclose and not await self._routes.reaches_only_readers(route, origin.topic):
            raise _untrusted(letter, origin, WriterAccess.UNKNOWN)
        key, value, headers, partition = found.row
        if queue is not None:
            headers = resent_job_headers(origin, queue, letter.timestamp, headers)
        is_origin = topic == origin.topic and queue is None
        return ReturningLetter(letter, topic, (key, value, headers, partition if is_origin else None), queue)

    async def _returning(self, letter: Message) -> ReturningLetter:
        """:raises NotAuthorised: a writer of the dead letter topic may have forged the letter."""
        origin = origin_of(letter.key, letter.value, letter.headers)
        if origin is None:
            return ReturningLetter(letter)
        access = await self._access_to(origin.topic)
        if access is WriterAccess.WRITE and origin.has_copy:
            return ReturningLetter(letter, origin.topic, (origin.key, letter.value, origin.headers, origin.partition))
        try:
            found = None if access is WriterAccess.NONE else await self._original(letter, origin)
        except NotAuthorised as error:
            if access is WriterAccess.UNKNOWN and origin.has_copy:  # with `allow`, this user need not read the topic
                raise _untrusted(letter, origin, access) from error
            raise
        if access is WriterAccess.NONE and (job_topic := retried_topic(origin.topic, origin.headers)):
            # Workers have no ACL for their retry topic. A stored retry counts as a record of its job's topic.
            if await self._access_to(job_topic) is not WriterAccess.NONE:
                stored = await self._original(letter, origin)
                found = stored if stored and retried_topic(stored.topic, stored.headers) == job_topic else None
        if found is not None and (not origin.has_copy or (found.key, found.value) == (origin.key, letter.value)):
            return ReturningLetter(letter, origin.topic, (found.key, found.value, found.headers, found.partition))
        if access is not WriterAccess.NONE and not origin.has_copy:
            return ReturningLetter(letter)
        raise _untrusted(letter, origin, access)

    async def _access_to(self, target: str) -> WriterAccess:
        if target not in self._access:
            try:
                self._access[target] = access_of_writers(await self._rules(self._topic), await self._rules(target))
            except AuthorizationDisabled:
                self._access[target] = WriterAccess.WRITE
            except NotAuthorised:
                self._access[target] = WriterAccess.UNKNOWN
        return self._access[target]

    async def _request_rules(self, topic: str) -> list[TopicRule]:
        wanted = AclFilter(kind="topic", name=target_of(topic) or topic, pattern="match")
        acls = await self._core.acls.listed(wanted, self._deadline)
        return [TopicRule(each.principal, each.host, each.operation, each.allow) for each in acls]

    async def _original(self, letter: Message, origin: LetterOrigin) -> Message | None:
        """The record at the letter's origin. None if it is gone."""
        if origin.partition is None or origin.offset is None:
            return None
        tp = TopicPartition(origin.topic, origin.partition)
        record = await self._record_at(tp, origin.offset)
        if record is not None and (origin.has_copy or record.timestamp <= letter.timestamp + MAX_CLOCK_SKEW_MS):
            return record
        return None

    async def _record_at(self, tp: TopicPartition, offset: int) -> Message | None:
        """Read a record. Its batch is kept, because the next letters are usually from the same one."""
        batch = self._batches.pop(tp, {})
        if offset not in batch:
            cluster = self._core.cluster
            try:
                await cluster.leader(tp, self._deadline)  # a fetch would wait for a partition or an offset to appear
                if offset >= (await list_offsets(cluster, {tp: LATEST}, self._deadline))[tp][0]:
                    return None
                data = (await fetch_batches(cluster, tp, offset, 1, self._deadline)).data
            except NoSuchTopic, OffsetOutOfRange:
                return None
            batch = {each.offset: each for each in read(data[: measure_whole_batches(data)[0]], 0, tp)}
        if len(self._batches) >= MAX_KEPT_BATCHES:
            del self._batches[next(iter(self._batches))]
        self._batches[tp] = batch
        return batch.get(offset)


async def resend_jobs(
    core: Core, group: str, jobs: JobSelection, seconds: float, is_dry: bool, all_groups: bool
) -> Resent:
    """Resend some of a group's dead letters, from all topics that have any."""
    sent, left = Counter[str](), 0
    for topic in await JobCalls(core.cluster, group, seconds).letter_topics(jobs):
        done = await Resend(core, topic, seconds, (), group=group, jobs=jobs, all_groups=all_groups).run(is_dry)
        sent.update(done.topics)
        left += done.left
    return Resent(dict(sent), left)


def _untrusted(letter: Message, origin: LetterOrigin, access: WriterAccess) -> NotAuthorised:
    return NotAuthorised(untrusted_text(letter.topic, letter.partition, letter.offset, origin.topic, access))


def _offsets_after(letters: list[ReturningLetter]) -> dict[TopicPartition, int]:
    return {TopicPartition(letter.topic, letter.partition): letter.offset + 1 for letter, *_rest in letters}
