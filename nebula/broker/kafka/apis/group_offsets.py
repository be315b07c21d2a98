"""The offset APIs of groups: OffsetCommit, OffsetFetch, OffsetDelete and TxnOffsetCommit.

From version 10, the first two identify topics by ID, and TxnOffsetCommit does from version 6. IDs are translated on the
way in and out, so groups see only names. The partitions of an unknown ID get UNKNOWN_TOPIC_ID, and the rest of the
request is served.

Nebula's own tags `source_offset` and `writer` take the origin of a mirrored topic's offsets into a backup, and back.
"""

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from typing import Any, cast

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import AnyGroup, Coordinators, GroupShard, offset_row
from nebula.broker.coordinators.shard import KeyedRow
from nebula.broker.coordinators.transaction_coordinators import TransactionCoordinators
from nebula.broker.kafka.connection import Caller, requests_paused
from nebula.broker.kafka.partition_servers import NO_ID, PartitionServers
from nebula.broker.kafka.refusals import code_of, known_code
from nebula.broker.kafka.rows import each_row, echoing_row, partition_errors
from nebula.broker.process.turns import TimedPace, Turns
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.groups import Committed, Group, GroupError
from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.assigned.commits import check_reader, committing_member, may_commit
from nebula.cluster.groups.assigned.member import AssignedMember
from nebula.cluster.groups.classic.member import CONSUMER
from nebula.cluster.groups.records import RESET_WRITERS, OffsetWriter
from nebula.cluster.groups.records import TOPIC as GROUPS_TOPIC
from nebula.cluster.groups.share import ShareGroup
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.topics import Topic
from nebula.cluster.transactions import ProducerEpoch
from nebula.model import NebulaError, NotLeading, TopicPartition
from nebula.wire import bodies, errors

UNSTABLE_SINCE = 7
"""The first version of OffsetFetch whose clients retry UNSTABLE_OFFSET_COMMIT."""
BY_ID = 10
"""The first version of OffsetCommit and OffsetFetch with topic IDs."""
ADDS_SINCE = 5
"""First version whose clients leave it to the coordinator to add the offsets to the transaction (KIP-890)."""
TXN_BY_ID = 6
"""The first version of TxnOffsetCommit with topic IDs.
It has the error codes of OffsetCommit version `BY_ID` (KIP-1319)."""
BEFORE_IDS = 8
"""The OffsetCommit version whose error codes apply to earlier versions of TxnOffsetCommit."""
OFFSET_UNITS, APPEND_UNITS = 5, 3
"""The costs of validating and encoding one offset, and of adding it to the batch, in `Pace` units."""


@dataclass(slots=True)
class CheckedOffsets:
    """The offsets of a commit, validated as far as possible without the group."""

    topics: list[bodies.OffsetCommitResponseTopics]
    """The response rows, with per-partition errors."""
    offsets: dict[tuple[str, int], Committed] = field(default_factory=dict)
    rows: dict[tuple[str, int], KeyedRow] = field(default_factory=dict)
    """The key and the value that each offset has in the log."""
    mirrored: list[tuple[str, int]] = field(default_factory=list)
    """The partitions that a mirror fills."""
    any_known: bool = False
    """Whether at least one of the partitions exists."""


@dataclass(eq=False, repr=False)
class OffsetApi:
    """Handles the APIs that commit, fetch and delete group offsets."""

    cluster: ClusterView
    partitions: PartitionServers
    authorizer: Authorizer
    groups: Coordinators
    transactions: TransactionCoordinators
    wall_ms: Callable[[], int]
    turns: Turns

    async def offset_commit(
        self, body: bodies.OffsetCommitRequest, version: int, caller: Caller
    ) -> bodies.OffsetCommitResponse:
        """Handle OffsetCommit. The response waits until a majority has the offsets."""
        if version < BY_ID:
            return {"topics": await self._commit(body, version, caller, await self._validate_offsets(body, caller))}
        known, unknown = self._resolve_topic_ids(body["topics"])
        body = {**body, "topics": known}
        rows = await self._commit(body, version, caller, await self._validate_offsets(body, caller))
        return {"topics": _with_requested_ids(rows, known) + _unknown_commits(unknown)}

    async def _validate_offsets(self, body: bodies.OffsetCommitRequest, caller: Caller) -> CheckedOffsets:
        """Validate and encode the offsets in slices, before the group checks them. Topics have their names."""
        found, pace, now_ms = CheckedOffsets(refused_rows(body, 0)), TimedPace(self.turns), self.wall_ms()
        is_first_reset = self._is_first_reset(body)
        for wanted, answered in zip(body["topics"], found.topics, strict=True):
            topic = self.cluster.topic(wanted["name"])
            topic_id = bytes.fromhex(topic.topic_id) if topic is not None else NO_ID
            if (wanted.get("topic_id") or NO_ID) not in (NO_ID, topic_id):  # recreated during an earlier slice
                topic = None
            for part, row in zip(wanted["partitions"], answered["partitions"], strict=True):
                tp, metadata = (wanted["name"], part["partition_index"]), part["committed_metadata"] or ""
                row["error_code"] = self._partition_error(topic, part["partition_index"])
                found.any_known |= not row["error_code"]
                if not row["error_code"] and len(metadata) > self.groups.settings.metadata_max:
                    row["error_code"] = errors.OFFSET_METADATA_TOO_LARGE
                if topic is not None and not row["error_code"]:
                    epoch = part.get("committed_leader_epoch", -1)
                    found.offsets[tp] = Committed(part["committed_offset"], epoch, metadata, now_ms, topic_id)
                    if part.get("source_offset", -1) >= 0 and self._takes_origin(topic, part.get("writer", 0)):
                        found.offsets[tp] = found.offsets[tp]._replace(
                            source_offset=part["source_offset"], writer=part.get("writer", 0)
                        )
                    elif is_first_reset:
                        found.offsets[tp] = found.offsets[tp]._replace(writer=OffsetWriter.FIRST_RESET)
                    found.rows[tp] = offset_row(body["group_id"], tp, found.offsets[tp])
                    if MIRROR in topic.own:
                        found.mirrored.append(tp)
                if pace.spend(OFFSET_UNITS):
                    with requests_paused(caller.connection):  # otherwise a later commit could overtake this one
                        await pace.rest()
        if APPEND_UNITS * len(found.rows) >= pace.MIN_UNITS:
            with requests_paused(caller.connection):
                await pace.rest()
        return found

    def _is_first_reset(self, body: bodies.OffsetCommitRequest) -> bool:
        """Whether the Python client resets a group that no consumer has used."""
        rows, name = body["topics"][0]["partitions"] if body["topics"] else [], body["group_id"]
        if not rows or rows[0].get("writer") != OffsetWriter.FIRST_RESET:
            return False
        try:
            return self.groups.shard(name).is_undecided(name)
        except GroupError:  # the commit reports it
            return False

    def _takes_origin(self, topic: Topic, writer: int) -> bool:
        """Whether a commit may say who wrote its offset. A restore does that before the mirror adopts the topic."""
        return MIRROR not in topic.own and writer in list(OffsetWriter)

    def _add_origins(self, group: AnyGroup, topics: list[bodies.OffsetFetchResponseGroupsTopics]) -> None:
        """Add who wrote the offsets of mirrored topics, and which offsets are first resets, to a response."""
        for rows in topics:
            topic = self.cluster.topic(rows["name"])
            is_mirrored = topic is not None and MIRROR in topic.own
            for row in rows["partitions"]:
                stored = group.offsets.get((rows["name"], row["partition_index"]))
                if stored is not None and is_mirrored and stored.source_offset >= 0:
                    row["source_offset"], row["writer"] = stored.source_offset, stored.writer
                elif stored is not None and stored.writer in RESET_WRITERS:
                    row["writer"] = OffsetWriter.FIRST_RESET

    async def _commit(
        self,
        body: bodies.OffsetCommitRequest,
        version: int,
        caller: Caller,
        checked: CheckedOffsets,
        producer: ProducerEpoch | None = None,
    ) -> list[bodies.OffsetCommitResponseTopics]:
        """Commit the offsets as one batch, in the same reactor turn as the group's check. With `producer`, they are
        part of its transaction.
        """
        try:
            shard = self.groups.shard(body["group_id"], nameless=True)
            group, member = _committing_group(
                shard, body, version, caller, self.groups.now(), in_transaction=producer is not None
            )
        except GroupError as refused:
            return self._error_rows(body, code_of(refused))
        if member is not None and isinstance(group, AssignedGroup):
            partitions = (
                group.partition_of(row["name"], part["partition_index"])
                for row in body["topics"]
                for part in row["partitions"]
            )
            if not all(may_commit(member, tp, body["generation_id_or_member_epoch"]) for tp in partitions):
                return self._error_rows(body, _stale_epoch_error(version, in_transaction=producer is not None))
        topics = checked.topics
        group.offsets.wanted |= checked.any_known
        if not checked.offsets:
            shard.tidy(group)
            return topics
        for tp in checked.mirrored:  # the mirror must still be able to tell whether the source's offset changes
            if (old := group.offsets.get(tp)) is not None and old.topic_id == checked.offsets[tp].topic_id:
                checked.offsets[tp] = checked.offsets[tp]._replace(source_offset=old.source_offset)
                checked.rows[tp] = offset_row(group.name, tp, checked.offsets[tp])
        try:
            await shard.commit(group, checked.offsets, producer, [*checked.rows.values()])
        except GroupError as refused:
            for row in (row for topic in topics for row in topic["partitions"]):
                row["error_code"] = row["error_code"] or code_of(refused)
        return topics

    def _error_rows(self, body: bodies.OffsetCommitRequest, code: int) -> list[bodies.OffsetCommitResponseTopics]:
        """Build rows with the error `code`. A nonexistent partition gets its own error instead, as in Kafka."""
        rows = refused_rows(body, code)
        for topic in rows:
            for row in topic["partitions"]:
                row["error_code"] = (
                    self._partition_error(self.cluster.topic(topic["name"]), row["partition_index"]) or code
                )
        return rows

    def _partition_error(self, topic: Topic | None, index: int) -> int:
        """The error for a partition that does not exist.
        A node that has not caught up may know only a deleted topic of this name."""
        known = topic is not None and 0 <= index < len(topic.partitions) and self.cluster.caught_up
        return 0 if known else self.partitions.unknown(meanwhile=errors.COORDINATOR_LOAD_IN_PROGRESS)

    async def offset_fetch(self, body: bodies.OffsetFetchRequest, version: int, caller: Caller) -> Any:
        """Handle OffsetFetch. The response waits for a heartbeat round to confirm that this node is still the
        coordinator.

        Before version 8, a request covers one group. A request for all offsets of a group omits deleted topics.
        """
        stable = bool(body.get("require_stable"))

        async def fetch(group: Any) -> bodies.OffsetFetchResponseGroups:
            asked, unknown = group["topics"], list[Any]()
            if version >= BY_ID and asked is not None:
                asked, unknown = self._resolve_topic_ids(asked)
            name = group["group_id"]
            try:
                await self._confirm_topic_ids(name, asked)
                shard = await self._confirmed_shard(name, group.get("member_id"), group.get("member_epoch", -1))
                if version < UNSTABLE_SINCE and self._awaiting_restore(shard.groups.get(name), asked, caller):
                    raise GroupError(errors.COORDINATOR_LOAD_IN_PROGRESS)
            except GroupError as refused:
                # From version 2, Kafka sets the error only on the group. aiokafka (version 3) checks only the
                # partitions, and would reset its position. It also retries only one of the two codes for a moved
                # coordinator.
                code, failed_topics = refused.kafka_code, asked if asked is not None and version < 8 else ()
                partition_code = errors.NOT_COORDINATOR if code == errors.COORDINATOR_NOT_AVAILABLE else code
                topics = [
                    _fetched_rows(topic["name"], topic["partition_indexes"], {}, partition_code)
                    for topic in failed_topics
                ]
                return {"group_id": name, "error_code": code, "topics": topics}
            if (
                asked is None
                and caller.connection.software == "nebula"
                and isinstance(shard.groups.get(name), ShareGroup)
            ):
                # Released Python clients ask for share offsets only after this error.
                # Other clients get Kafka's empty response.
                return {"group_id": name, "error_code": errors.GROUP_ID_NOT_FOUND, "topics": []}
            if version >= BY_ID and asked is not None:  # a name may belong to another topic by now
                asked, deleted = self._resolve_topic_ids(asked)
                unknown += deleted
            topics = self._offsets(shard.groups.get(name), asked, caller, stable)
            if asked is None and caller.connection.software == "nebula" and name in shard.groups:
                self._add_origins(shard.groups[name], topics)
            if version >= BY_ID:
                topics = self._with_topic_ids(topics) + [_unknown_offsets(topic) for topic in unknown]
            return {"group_id": name, "error_code": 0, "topics": topics}

        if version < 8:
            return await fetch(body)
        return {"groups": await each_row(body["groups"], fetch, echoing_row("group_id", topics=[]))}

    async def _confirmed_shard(self, name: str, member_id: str | None, epoch: int) -> GroupShard:
        """Return a group's shard once this node's leadership is confirmed.

        :raises GroupError: another node is the coordinator, or the member may not read offsets.
        """
        shard = self.groups.shard(name, nameless=True)
        group = shard.groups.get(name)
        if isinstance(group, AssignedGroup) and group.commits:
            check_reader(group, member_id, epoch)
        try:
            await shard.replica.confirmed()
        except NotLeading:
            raise GroupError(errors.NOT_COORDINATOR) from None
        return shard

    async def _confirm_topic_ids(self, name: str, asked: Sequence[bodies.OffsetFetchRequestTopics] | None) -> None:
        """An offset with another topic ID belongs to a deleted topic,
        or to a newer one that this node does not know yet.

        :raises GroupError: there is such an offset, and this node cannot tell which case it is.
        """
        group = self.groups.shard(name, nameless=True).groups.get(name)
        offsets = group.offsets if group is not None else {}
        partitions = (tp for tp in _partitions(asked, offsets) if tp in offsets)
        if all(self.cluster.is_current_topic(tp[0], offsets[tp]) for tp in partitions):
            return
        if not await self.cluster.confirm_state():
            raise GroupError(errors.COORDINATOR_LOAD_IN_PROGRESS)

    def _offsets(
        self,
        group: AnyGroup | None,
        asked: Sequence[bodies.OffsetFetchRequestTopics] | None,
        caller: Caller,
        stable: bool,
    ) -> list[bodies.OffsetFetchResponseGroupsTopics]:
        """The group's offsets in topics that the caller may describe.
        `stable` withholds those that an open transaction may replace."""
        offsets = group.offsets if group is not None else {}
        unstable: Container[tuple[str, int]] = group.offsets.waiting if group is not None and stable else ()
        current = {
            tp: offsets[tp]
            for tp in _partitions(asked, offsets)
            if tp in offsets and self.cluster.is_current_topic(tp[0], offsets[tp])
        }
        if asked is None:
            topics = groupby(sorted(current), itemgetter(0))
            return [
                _fetched_rows(name, [index for _topic, index in partitions], current, 0, unstable)
                for name, partitions in topics
                if self._may_describe(caller, name)
            ]
        if unrestored := self._awaiting_restore(group, asked, caller):
            unstable = unrestored.union(tp for tp in _partitions(asked, offsets) if tp in unstable)
        rows = []
        for topic in asked:
            seen = self._may_describe(caller, topic["name"])
            code = 0 if seen else errors.TOPIC_AUTHORIZATION_FAILED
            rows.append(
                _fetched_rows(topic["name"], topic["partition_indexes"], current if seen else {}, code, unstable)
            )
        return rows

    def _awaiting_restore(
        self, group: AnyGroup | None, asked: Sequence[bodies.OffsetFetchRequestTopics] | None, caller: Caller
    ) -> set[tuple[str, int]]:
        """The requested partitions for which a restore may still set the group's offset. Without one, a consumer would
        reset its position, and repeat or skip records."""
        offsets = group.offsets if group is not None else {}
        restoring = [
            row
            for row in asked or ()
            if (topic := self.cluster.topic(row["name"]))
            and topic.is_restoring
            and self._may_describe(caller, topic.name)
        ]
        return {
            tp
            for tp in _partitions(restoring, offsets)
            if tp not in offsets or not self.cluster.is_current_topic(tp[0], offsets[tp])
        }

    def _may_describe(self, caller: Caller, topic: str) -> bool:
        return self.authorizer.may(caller, Operation.DESCRIBE, Resource.TOPIC, topic)

    async def offset_delete(
        self, body: bodies.OffsetDeleteRequest, version: int, caller: Caller
    ) -> bodies.OffsetDeleteResponse:
        """Handle OffsetDelete (KIP-496), which deletes the offsets of topics that no member subscribes to."""

        def refused(code: int) -> bodies.OffsetDeleteResponse:
            return {"error_code": code, "topics": []}

        try:
            shard = self.groups.shard(body["group_id"])
        except GroupError as error:
            return refused(code_of(error))
        group = shard.groups.get(body["group_id"])
        if group is None or group.state == "Dead" or not group.commits:
            return refused(errors.GROUP_ID_NOT_FOUND)
        if group.state != "Empty" and isinstance(group, Group) and group.protocol_type != CONSUMER:
            return refused(errors.NON_EMPTY_GROUP)
        read = group.subscribed()
        topics: list[bodies.OffsetDeleteResponseTopics] = []
        for wanted in body["topics"]:
            topic = self.cluster.topic(wanted["name"])
            subscribed = errors.GROUP_SUBSCRIBED_TO_TOPIC if read is None or wanted["name"] in read else 0
            indexes = [part["partition_index"] for part in wanted["partitions"]]
            rows: list[bodies.OffsetDeleteResponsePartitions] = [
                {"partition_index": index, "error_code": self._partition_error(topic, index) or subscribed}
                for index in indexes
            ]
            topics.append({"name": wanted["name"], "partitions": rows})
        partitions = [
            (topic_row["name"], part["partition_index"])
            for topic_row in topics
            for part in topic_row["partitions"]
            if not part["error_code"]
        ]
        try:
            await shard.forget(group, partitions)
        except GroupError as error:
            return refused(code_of(error))
        return {"error_code": 0, "topics": topics}

    def _resolve_topic_ids[OffsetsOfTopics: (bodies.OffsetCommitRequestTopics, bodies.OffsetFetchRequestGroupsTopics)](
        self, topics: list[OffsetsOfTopics]
    ) -> tuple[list[OffsetsOfTopics], list[OffsetsOfTopics]]:
        """Split topics given by ID into the existing ones, with their names added, and the unknown ones."""
        known: list[OffsetsOfTopics] = []
        unknown: list[OffsetsOfTopics] = []
        for wanted in topics:
            topic = self.cluster.topic(None, wanted["topic_id"])
            if topic is None:
                unknown.append(wanted)
            else:
                known.append({**wanted, "name": topic.name})
        return known, unknown

    def _with_topic_ids(
        self, topics: list[bodies.OffsetFetchResponseGroupsTopics]
    ) -> list[bodies.OffsetFetchResponseGroupsTopics]:
        """Add the topic IDs to the rows of fetched offsets. The row of a deleted topic is omitted."""
        rows: list[bodies.OffsetFetchResponseGroupsTopics] = []
        for row in topics:
            topic = self.cluster.topic(row["name"])
            topic_id = bytes.fromhex(topic.topic_id) if topic is not None else NO_ID
            if topic_id != NO_ID:
                rows.append({**row, "topic_id": topic_id})
        return rows

    async def txn_offset_commit(
        self, body: bodies.TxnOffsetCommitRequest, version: int, caller: Caller
    ) -> bodies.OffsetCommitResponse:
        """Handle TxnOffsetCommit. The response waits until the offsets are stored;
        they become visible when the transaction commits."""
        topics = cast("list[bodies.OffsetCommitRequestTopics]", body["topics"])
        if version < TXN_BY_ID:
            return {"topics": await self._commit_in_transaction(body, topics, version, caller)}
        known, unknown = self._resolve_topic_ids(topics)
        rows = await self._commit_in_transaction(body, known, version, caller)
        return {"topics": _unknown_commits(unknown) + _with_requested_ids(rows, known)}

    async def _commit_in_transaction(
        self,
        body: bodies.TxnOffsetCommitRequest,
        topics: list[bodies.OffsetCommitRequestTopics],
        version: int,
        caller: Caller,
    ) -> list[bodies.OffsetCommitResponseTopics]:
        """Add the offsets of `topics`, which have names, to the request's transaction.
        Returns one row for each topic."""
        name, producer = body["group_id"], ProducerEpoch(body["producer_id"], body["producer_epoch"])
        named: bodies.OffsetCommitRequest = {
            "group_id": name,
            "generation_id_or_member_epoch": body.get("generation_id", -1),
            "member_id": body.get("member_id", ""),
            "group_instance_id": body.get("group_instance_id"),
            "topics": topics,
        }
        rows = self._error_rows(named, 0)
        if all(row["error_code"] for topic in rows for row in topic["partitions"]):
            return rows  # nothing joins the transaction
        # Nothing may yield between the coordinator's consent and the append.
        checked = await self._validate_offsets(named, caller)
        try:
            shard = self.groups.shard(name)
            tp = TopicPartition(GROUPS_TOPIC, shard.index)
            await self.transactions.admit(
                shard.replica, tp, body["transactional_id"], producer, add=version >= ADDS_SINCE
            )
        except NebulaError as refused:
            code = code_of(refused)
            if code == errors.PRODUCER_FENCED:  # clients do not expect this code from this API
                code = errors.INVALID_PRODUCER_EPOCH
            return self._error_rows(named, known_code("TxnOffsetCommit", version, code))
        return await self._commit(named, BY_ID if version >= TXN_BY_ID else BEFORE_IDS, caller, checked, producer)


def _committing_group(
    shard: GroupShard,
    body: bodies.OffsetCommitRequest,
    version: int,
    caller: Caller,
    now: float,
    *,
    in_transaction: bool,
) -> tuple[AnyGroup, AssignedMember[Any] | None]:
    """Return the group of an offset commit, and its member if the group has server-side assignment. Only a non-member
    creates a group.

    :raises GroupError: this member may not commit, or there is no such group.
    """
    generation = body["generation_id_or_member_epoch"]
    if generation >= 0 and body["group_id"] not in shard.groups:
        raise GroupError(errors.GROUP_ID_NOT_FOUND if version >= 9 else errors.ILLEGAL_GENERATION)
    group, member_id, instance_id = shard.any_group(body["group_id"]), body["member_id"], body.get("group_instance_id")
    if not group.commits:
        raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {group.name} is not a consumer group.")
    if isinstance(group, Group):
        group.check_commit(
            member_id, instance_id, generation, now, in_transaction=in_transaction, line=caller.connection
        )
        return group, None
    try:
        return group, committing_member(
            group, member_id, instance_id, generation, version, in_transaction=in_transaction
        )
    except GroupError as refused:
        stale = refused.kafka_code == errors.STALE_MEMBER_EPOCH
        raise (
            GroupError(_stale_epoch_error(version, in_transaction=in_transaction), str(refused)) if stale else refused
        ) from None


def _stale_epoch_error(version: int, *, in_transaction: bool) -> int:
    """The error code for a stale member epoch. Producers that name their topics do not know about member epochs."""
    return errors.ILLEGAL_GENERATION if in_transaction and version < BY_ID else errors.STALE_MEMBER_EPOCH


def refused_rows(body: bodies.OffsetCommitRequest, code: int) -> list[bodies.OffsetCommitResponseTopics]:
    return [
        {
            "name": topic["name"],
            "partitions": [
                {"partition_index": part["partition_index"], "error_code": code} for part in topic["partitions"]
            ],
        }
        for topic in body["topics"]
    ]


def _with_requested_ids(
    rows: list[bodies.OffsetCommitResponseTopics], requested: list[bodies.OffsetCommitRequestTopics]
) -> list[bodies.OffsetCommitResponseTopics]:
    """A client needs a row for each of its IDs, even if the topic was deleted or recreated during the commit."""
    return [{**row, "topic_id": topic["topic_id"]} for row, topic in zip(rows, requested, strict=True)]


def _unknown_commits(topics: list[bodies.OffsetCommitRequestTopics]) -> list[bodies.OffsetCommitResponseTopics]:
    return [partition_errors()(topic, errors.UNKNOWN_TOPIC_ID, None) for topic in topics]


def _partitions(
    asked: Sequence[bodies.OffsetFetchRequestTopics] | None, committed: Iterable[tuple[str, int]]
) -> Iterable[tuple[str, int]]:
    """The partitions that an OffsetFetch request names; all that have offsets if it names none."""
    return committed if asked is None else [(row["name"], index) for row in asked for index in row["partition_indexes"]]


def _fetched_rows(
    name: str,
    indexes: list[int],
    offsets: dict[tuple[str, int], Committed],
    code: int,
    unstable: Container[tuple[str, int]] = (),
) -> bodies.OffsetFetchResponseGroupsTopics:
    nothing = Committed(-1, -1, "", 0)
    rows: list[bodies.OffsetFetchResponseGroupsTopicsPartitions] = []
    for index in indexes:
        is_unstable = not code and (name, index) in unstable
        committed = nothing if is_unstable else offsets.get((name, index), nothing)
        rows.append(
            {
                "partition_index": index,
                "committed_offset": committed.offset,
                "metadata": committed.metadata,
                "committed_leader_epoch": committed.leader_epoch,
                "error_code": errors.UNSTABLE_OFFSET_COMMIT if is_unstable else code,
            }
        )
    return {"name": name, "partitions": rows}


def _unknown_offsets(topic: bodies.OffsetFetchRequestGroupsTopics) -> bodies.OffsetFetchResponseGroupsTopics:
    parts: list[bodies.OffsetFetchResponseGroupsTopicsPartitions] = [
        {"partition_index": index, "committed_offset": -1, "metadata": "", "error_code": errors.UNKNOWN_TOPIC_ID}
        for index in topic["partition_indexes"]
    ]
    return {"topic_id": topic["topic_id"], "partitions": parts}
