"""The table of Kafka APIs, and request dispatch.

A row names an API's handler, its ACLs, its entry in the audit log, and how its response is built in slices. The key and
the versions come from the codec (`nebula.wire`), which clients share. When authorization is enabled, a row's ACLs are
checked before the handler sees the request. The handler itself checks those that depend on what it finds, such as the
topics of a pattern.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import Enum
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, maybeDeferred

from nebula import wire
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.acls import AclApi, QuotaApi
from nebula.broker.kafka.apis.administer import AdministerApi
from nebula.broker.kafka.apis.assigned_groups import AssignedGroupApi
from nebula.broker.kafka.apis.cluster import ClusterApi, CoordinatorApi, QuorumApi
from nebula.broker.kafka.apis.configs import ConfigApi
from nebula.broker.kafka.apis.fetch import FetchApi
from nebula.broker.kafka.apis.group_offsets import OffsetApi
from nebula.broker.kafka.apis.groups import GroupApi
from nebula.broker.kafka.apis.logs import LogApi
from nebula.broker.kafka.apis.metadata import MetadataApi
from nebula.broker.kafka.apis.produce import ProduceApi
from nebula.broker.kafka.apis.topics import PlacementApi, TopicApi
from nebula.broker.kafka.apis.transactions import TransactionApi
from nebula.broker.kafka.apis.users import TokenApi, UserApi
from nebula.broker.kafka.audited_changes import (
    Changes,
    OffsetResets,
    Unaudited,
    added_rules,
    audit_changes,
    changed_partitions,
    changed_positions,
    changed_quotas,
    changed_rows,
    changed_token,
    deleted_share_positions,
    elected_leaders,
    made_token,
    removed_node,
    removed_rules,
    updated_features,
    written_markers,
)
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CloseConnection
from nebula.broker.kafka.request_checks import (
    ADMINISTER,
    ADMINISTER_ROWS,
    ALTER,
    ALTER_CONFIGS,
    CLUSTER,
    CREATE,
    DELETE,
    DESCRIBE,
    DESCRIBE_CLUSTER,
    DESCRIBE_CONFIGS,
    FREE,
    GROUP,
    IN_ROWS,
    MEMBER,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
    CheckedByCall,
    CheckedRequest,
    CoordinatorLookup,
    EachRow,
    Idempotence,
    RequiredAcl,
    ShownRows,
    TransactionTopics,
    WholeRequest,
    call_authorized,
    config_resource,
    coordinator_resource,
    no_markers,
    no_moves,
    no_offsets,
    no_users,
    refused_transaction_topic,
)
from nebula.broker.kafka.rows import NO_ROWS, Rows, partition_errors
from nebula.broker.kafka.shares.share_fetch import ShareApi
from nebula.broker.kafka.shares.share_offsets import ShareOffsetApi
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource

BACKLOG_S = 5.0
"""For so long after a pause, this process may read requests that have waited through it."""
END_OF_STREAM_S = 0.1
"""The time in which the end of a connection is read after its last request."""
CallMethod = Callable[[Any, Any, int, Caller], Any]
"""A method of a class in `apis` that takes the request body (see `nebula.wire.bodies`), the version and the caller. It
may be a coroutine. It returns the response body, a Deferred of it, or None to send no response.
"""


class CatchUp(Enum):
    """Whether a request that depends on cluster metadata first waits for this node to apply earlier changes.

    A client may send consecutive requests to different nodes. A lagging node would report a topic whose deletion was
    acknowledged, or miss one that was just created. Metadata requests do not wait: they are too frequent, and must work
    without a controller.
    """

    NEVER = "It does not judge by the cluster's state, or may lag."
    TO_READ = "It changes nothing, and is answered without a controller too."
    TO_CHANGE = "It needs a controller anyway, and waits for one."


class Call(NamedTuple):
    kafka_name: str
    method: CallMethod
    changes: Changes | Unaudited
    """Extracts the changes for the audit log, or says why there are none."""
    needs: tuple[RequiredAcl, ...]
    """The ACLs that the caller needs."""
    rows: Rows = NO_ROWS
    catch_up: CatchUp = CatchUp.NEVER
    acl_summary: str = ""
    """The manual's description of the required ACLs, if they depend on the request."""

    @property
    def versions(self) -> tuple[int, int]:
        """The lowest and highest version advertised to clients."""
        return wire.SERVED[wire.NUMBERS[self.kafka_name]]

    @property
    def name(self) -> str:
        """The API's name in metrics, such as "create_topics"."""
        return re.sub(r"(?<!^)(?=[A-Z])", "_", self.kafka_name).lower()


READS, TRAFFIC = Unaudited.READS, Unaudited.TRAFFIC
TO_READ, TO_CHANGE = CatchUp.TO_READ, CatchUp.TO_CHANGE
PRODUCER = WholeRequest(WRITE, TRANSACTIONAL_ID, "transactional_id")
DESCRIBED_GROUPS = Rows("group_ids", "groups", "group_id", in_slices=100)
OFFSETS = Rows("topics", "topics", "name", refuse=partition_errors())
BATCHES = partition_errors("partition_data", "index", called="partition_responses", numbered="index", base_offset=-1)
AUDITED_CONFIGS = "{}_CONFIGS on the topic or group; for a broker, on the cluster"
AUDITED_TOKEN = "none; only the token's owner and renewers may call it"

CALLS: dict[int, Call] = {
    wire.NUMBERS[call.kafka_name]: call
    for call in (
        # Records.
        Call(
            "Produce", ProduceApi.produce, TRAFFIC, (replace(PRODUCER, refuse=IN_ROWS), EachRow(WRITE, TOPIC)),
            Rows("topic_data", "responses", "name", refuse=BATCHES),
            acl_summary="WRITE on the topic; in a transaction also WRITE on the transactional id",
        ),
        Call("Fetch", FetchApi.fetch, READS, (CheckedByCall(READ, TOPIC),)),
        Call(
            "ListOffsets", LogApi.list_offsets, READS, (EachRow(DESCRIBE, TOPIC),),
            Rows("topics", "topics", "name", refuse=partition_errors(), in_slices=100),
        ),
        Call(
            "OffsetForLeaderEpoch", LogApi.offset_for_leader_epoch, READS, (EachRow(DESCRIBE, TOPIC),),
            Rows(
                "topics", "topics", "topic", in_slices=200,
                refuse=partition_errors(number="partition", name="topic", numbered="partition"),
            ),
        ),
        Call("DeleteRecords", LogApi.delete_records, changed_partitions, (EachRow(DELETE, TOPIC),), LogApi.TRIMMED),
        Call(
            "InitProducerId", TransactionApi.init_producer_id, TRAFFIC,
            (Idempotence(Operation.IDEMPOTENT_WRITE, CLUSTER),),
            acl_summary="WRITE on any topic, or IDEMPOTENT_WRITE on the cluster; "
                        "with a transactional id, WRITE on that id",
        ),
        Call(
            "DescribeProducers", LogApi.describe_producers, READS, (EachRow(READ, TOPIC),),
            Rows("topics", "topics", "name", refuse=partition_errors("partition_indexes"), in_slices=200),
        ),
        # Groups.
        Call(
            "FindCoordinator", CoordinatorApi.find_coordinator, TRAFFIC,
            (CoordinatorLookup(DESCRIBE, GROUP, coordinator_resource),),
            Rows("coordinator_keys", "coordinators", "key", in_slices=200),
            acl_summary="DESCRIBE on the group or transactional id",
        ),
        Call("JoinGroup", GroupApi.join_group, TRAFFIC, MEMBER),
        Call("SyncGroup", GroupApi.sync_group, TRAFFIC, MEMBER),
        Call("Heartbeat", GroupApi.heartbeat, TRAFFIC, MEMBER),
        Call("LeaveGroup", GroupApi.leave_group, TRAFFIC, MEMBER),
        Call(
            "ConsumerGroupHeartbeat", AssignedGroupApi.consumer_group_heartbeat, TRAFFIC,
            (*MEMBER, CheckedByCall(DESCRIBE, TOPIC)),
        ),
        Call(
            "ConsumerGroupDescribe", AssignedGroupApi.consumer_group_describe, READS,
            (EachRow(DESCRIBE, GROUP), CheckedByCall(DESCRIBE, TOPIC)), DESCRIBED_GROUPS,
        ),
        Call(
            "StreamsGroupHeartbeat", AssignedGroupApi.streams_group_heartbeat, TRAFFIC,
            (*MEMBER, CheckedByCall(DESCRIBE, TOPIC), CheckedByCall(CREATE, TOPIC)),
            acl_summary="READ on the group, DESCRIBE on the topics; "
                        "CREATE on the application's own topics, or on the cluster",
        ),
        Call(
            "StreamsGroupDescribe", AssignedGroupApi.streams_group_describe, READS,
            (EachRow(DESCRIBE, GROUP), CheckedByCall(DESCRIBE, TOPIC)), DESCRIBED_GROUPS,
        ),
        Call(
            "ListGroups", GroupApi.list_groups, READS, (ShownRows(DESCRIBE, GROUP, or_cluster=True),),
            Rows("", "groups", "group_id", encoding_units=3),
        ),
        Call(
            "DescribeGroups", GroupApi.describe_groups, READS, (EachRow(DESCRIBE, GROUP),),
            Rows("groups", "groups", "group_id", in_slices=100),
        ),
        Call("DeleteGroups", GroupApi.delete_groups, changed_rows, (EachRow(DELETE, GROUP),), GroupApi.DELETED),
        Call(
            "OffsetCommit", OffsetApi.offset_commit, changed_positions,
            (WholeRequest(READ, GROUP, "group_id", IN_ROWS), EachRow(READ, TOPIC)), OFFSETS,
        ),
        Call(
            "OffsetFetch", OffsetApi.offset_fetch, READS,
            (WholeRequest(DESCRIBE, GROUP, "group_id", no_offsets), EachRow(DESCRIBE, GROUP),
             CheckedByCall(DESCRIBE, TOPIC)),
            Rows("groups", "groups", "group_id", in_slices=100),
        ),
        Call(
            "OffsetDelete", OffsetApi.offset_delete, changed_positions,
            (WholeRequest(DELETE, GROUP, "group_id"), EachRow(READ, TOPIC)), OFFSETS,
        ),
        # Share groups.
        Call(
            "ShareGroupHeartbeat", AssignedGroupApi.share_group_heartbeat, TRAFFIC,
            (*MEMBER, CheckedByCall(DESCRIBE, TOPIC)),
        ),
        Call(
            "ShareGroupDescribe", AssignedGroupApi.share_group_describe, READS,
            (EachRow(DESCRIBE, GROUP), CheckedByCall(DESCRIBE, TOPIC)), DESCRIBED_GROUPS,
        ),
        Call("ShareFetch", ShareApi.share_fetch, TRAFFIC, (*MEMBER, CheckedByCall(READ, TOPIC))),
        Call("ShareAcknowledge", ShareApi.share_acknowledge, TRAFFIC, (*MEMBER, CheckedByCall(READ, TOPIC))),
        Call(
            "DescribeShareGroupOffsets", ShareOffsetApi.describe_share_group_offsets, READS,
            (EachRow(DESCRIBE, GROUP), CheckedByCall(DESCRIBE, TOPIC)), Rows("groups", "groups", "group_id"),
        ),
        Call(
            "AlterShareGroupOffsets", ShareOffsetApi.alter_share_group_offsets, changed_positions,
            (*MEMBER, EachRow(READ, TOPIC)),
            Rows("topics", "responses", "topic_name", refuse=partition_errors(name="topic_name")),
        ),
        Call(
            "DeleteShareGroupOffsets", ShareOffsetApi.delete_share_group_offsets, deleted_share_positions,
            (WholeRequest(DELETE, GROUP, "group_id"), EachRow(READ, TOPIC)), Rows("topics", "responses", "topic_name"),
        ),
        # Topics and replica placement.
        Call("Metadata", MetadataApi.metadata, TRAFFIC, (CheckedByCall(DESCRIBE, TOPIC),)),
        Call(
            "DescribeTopicPartitions", MetadataApi.describe_topic_partitions, READS, (CheckedByCall(DESCRIBE, TOPIC),),
        ),
        Call(
            "CreateTopics", TopicApi.create_topics, changed_rows, (EachRow(CREATE, TOPIC, or_cluster=True),),
            TopicApi.CREATED, TO_CHANGE,
        ),
        Call(
            "DeleteTopics", TopicApi.delete_topics, changed_rows, (EachRow(DELETE, TOPIC),), TopicApi.DELETED,
            TO_CHANGE,
        ),
        Call(
            "CreatePartitions", TopicApi.create_partitions, changed_rows, (EachRow(ALTER, TOPIC),), TopicApi.GROWN,
            TO_CHANGE,
        ),
        Call(
            "ElectLeaders", PlacementApi.elect_leaders, elected_leaders, ADMINISTER_ROWS, PlacementApi.ELECTED,
            TO_CHANGE,
        ),
        Call(
            "AlterPartitionReassignments", PlacementApi.alter_partition_reassignments, changed_partitions, ADMINISTER,
            PlacementApi.MOVED, TO_CHANGE,
        ),
        Call(
            "ListPartitionReassignments", PlacementApi.list_partition_reassignments, READS, DESCRIBE_CLUSTER,
            catch_up=TO_READ,
        ),
        Call("DescribeLogDirs", LogApi.describe_log_dirs, READS, DESCRIBE_CLUSTER),
        Call(
            "AlterReplicaLogDirs", LogApi.alter_replica_log_dirs, READS,
            (WholeRequest(ALTER, CLUSTER, refuse=no_moves),),
        ),
        # Configs.
        Call(
            "DescribeConfigs", ConfigApi.describe_configs, READS, (EachRow(DESCRIBE_CONFIGS, TOPIC, config_resource),),
            ConfigApi.DESCRIBED, TO_READ, acl_summary=AUDITED_CONFIGS.format("DESCRIBE"),
        ),
        Call(
            "AlterConfigs", ConfigApi.alter_configs, changed_rows, (EachRow(ALTER_CONFIGS, TOPIC, config_resource),),
            ConfigApi.ALTERED, TO_CHANGE, AUDITED_CONFIGS.format("ALTER"),
        ),
        Call(
            "IncrementalAlterConfigs", ConfigApi.incremental_alter_configs, changed_rows,
            (EachRow(ALTER_CONFIGS, TOPIC, config_resource),), ConfigApi.ALTERED, TO_CHANGE,
            AUDITED_CONFIGS.format("ALTER"),
        ),
        Call("ListConfigResources", ConfigApi.list_config_resources, READS, (WholeRequest(DESCRIBE_CONFIGS, CLUSTER),)),
        # The cluster.
        Call("ApiVersions", ClusterApi.api_versions, READS, FREE),
        Call("UpdateFeatures", ClusterApi.update_features, updated_features, ADMINISTER),
        Call("DescribeCluster", ClusterApi.describe_cluster, READS, FREE),
        Call("DescribeQuorum", QuorumApi.describe_quorum, READS, DESCRIBE_CLUSTER, QuorumApi.DESCRIBED),
        Call("UnregisterBroker", ClusterApi.unregister_broker, removed_node, ADMINISTER),
        # Authentication, users and delegation tokens.
        Call("SaslHandshake", UserApi.handshake, TRAFFIC, FREE),
        Call("SaslAuthenticate", UserApi.authenticate, TRAFFIC, FREE),
        Call(
            "DescribeUserScramCredentials", UserApi.describe_user_scram_credentials, READS, DESCRIBE_CLUSTER,
            catch_up=TO_READ,
        ),
        Call(
            "AlterUserScramCredentials", UserApi.alter_user_scram_credentials, changed_rows,
            (WholeRequest(ALTER, CLUSTER, refuse=no_users),), UserApi.ALTERED, TO_CHANGE,
        ),
        # ACLs and quotas.
        Call("DescribeAcls", AclApi.describe_acls, READS, DESCRIBE_CLUSTER, catch_up=TO_READ),
        Call("CreateAcls", AclApi.create_acls, added_rules, ADMINISTER_ROWS, AclApi.CREATED, TO_CHANGE),
        Call("DeleteAcls", AclApi.delete_acls, removed_rules, ADMINISTER_ROWS, AclApi.DELETED, TO_CHANGE),
        Call(
            "CreateDelegationToken", TokenApi.create_delegation_token, made_token,
            (CheckedByCall(Operation.CREATE_TOKENS, Resource.USER),), catch_up=TO_CHANGE,
            acl_summary="CREATE_TOKENS on the user, if the token is for another user",
        ),
        Call(
            "RenewDelegationToken", TokenApi.renew_delegation_token, changed_token, FREE, catch_up=TO_CHANGE,
            acl_summary=AUDITED_TOKEN,
        ),
        Call(
            "ExpireDelegationToken", TokenApi.expire_delegation_token, changed_token, FREE, catch_up=TO_CHANGE,
            acl_summary=AUDITED_TOKEN,
        ),
        Call(
            "DescribeDelegationToken", TokenApi.describe_delegation_token, READS,
            (CheckedByCall(DESCRIBE, Resource.DELEGATION_TOKEN),), catch_up=TO_READ,
            acl_summary="DESCRIBE on the token; none for the caller's own tokens",
        ),
        Call(
            "DescribeClientQuotas", QuotaApi.describe_client_quotas, READS, (WholeRequest(DESCRIBE_CONFIGS, CLUSTER),),
            catch_up=TO_READ,
        ),
        Call(
            "AlterClientQuotas", QuotaApi.alter_client_quotas, changed_quotas,
            (WholeRequest(ALTER_CONFIGS, CLUSTER, refuse=IN_ROWS),), QuotaApi.ALTERED, TO_CHANGE,
        ),
        # Transactions.
        Call(
            "AddPartitionsToTxn", TransactionApi.add_partitions_to_txn, TRAFFIC, (TransactionTopics(WRITE, TOPIC),),
            Rows("v3_and_below_topics", "results_by_topic_v3_and_below", "name", refuse=refused_transaction_topic),
            acl_summary="WRITE on the transactional id and on the topic; "
                        "for several transactions, CLUSTER_ACTION on the cluster",
        ),
        Call("AddOffsetsToTxn", TransactionApi.add_offsets_to_txn, TRAFFIC, (PRODUCER, *MEMBER)),
        Call("EndTxn", TransactionApi.end_txn, TRAFFIC, (PRODUCER,)),
        Call(
            "TxnOffsetCommit", OffsetApi.txn_offset_commit, changed_positions,
            (replace(PRODUCER, refuse=IN_ROWS), WholeRequest(READ, GROUP, "group_id", IN_ROWS), EachRow(READ, TOPIC)),
            OFFSETS,
        ),
        Call(
            "WriteTxnMarkers", TransactionApi.write_txn_markers, written_markers,
            (WholeRequest(ALTER, CLUSTER, refuse=no_markers),),
        ),
        Call(
            "DescribeTransactions", TransactionApi.describe_transactions, READS,
            (EachRow(DESCRIBE, TRANSACTIONAL_ID), CheckedByCall(DESCRIBE, TOPIC)),
            Rows("transactional_ids", "transaction_states", "transactional_id"),
        ),
        Call(
            "ListTransactions", TransactionApi.list_transactions, READS, (ShownRows(DESCRIBE, TRANSACTIONAL_ID),),
            Rows("", "transaction_states", "transactional_id"),
        ),
    )
}  # fmt: skip
"""Kafka's APIs by key."""
REPORT = Call("Administer", AdministerApi.administer, READS, FREE, catch_up=TO_READ)
ORDER = REPORT._replace(changes=Unaudited.BY_OPERATION, catch_up=TO_CHANGE)
"""The two uses of Nebula's private API. Its handler checks the ACLs."""
ALL_CALLS = CALLS | {wire.ADMINISTER: REPORT}


class Calls:
    """Dispatches client requests to their handlers."""

    def __init__(
        self,
        owners: Sequence[object],
        cluster: ClusterView,
        replicas: Replicas,
        authorizer: Authorizer,
        quotas: ClientQuotas,
        turns: Turns,
    ) -> None:
        """:param owners: one object of each class in `apis`."""
        self._cluster, self._replicas = cluster, replicas
        self._authorizer, self._quotas, self._turns = authorizer, quotas, turns
        self._offset_resets = OffsetResets(turns.clock.seconds)
        self._methods = {number: bound(call.method, owners) for number, call in ALL_CALLS.items()}

    def dispatch(self, request: wire.Request, caller: Caller) -> Any:
        """Return the response body, a Deferred of it, or None to send no response."""
        if self._quotas.on:
            return self._quotas.charge(request, caller, self._dispatch)
        return self._dispatch(request, caller)

    def _dispatch(self, request: wire.Request, caller: Caller) -> Any:
        self._replicas.step_down_after_pause()
        call = CALLS.get(request.api_key) or (ORDER if request.body["is_order"] else REPORT)
        if call.catch_up is CatchUp.NEVER:
            return self._answer(call, request, caller)
        is_change = call.catch_up is CatchUp.TO_CHANGE
        if is_change and len(self._cluster.state.nodes) > 1 and self._replicas.has_resumed_within(BACKLOG_S):
            return Deferred.fromCoroutine(self._change_unless_abandoned(call, request, caller))
        known = self._cluster.wait_for_controller(patient=is_change)
        return known.addCallback(lambda _none: self._answer(call, request, caller))

    async def _change_unless_abandoned(self, call: Call, request: wire.Request, caller: Caller) -> Any:
        """Handle a change that may have waited through a pause.

        A client that has given up may have repeated it on another node, and made further changes since.
        So it is dropped then: it could delete a topic that was created again, or restore a revoked ACL.
        """
        await self._cluster.wait_until(lambda: not caller.connection.open, END_OF_STREAM_S)
        await self._cluster.wait_for_controller(patient=True)
        if not caller.connection.open:
            raise CloseConnection
        return await maybeDeferred(self._answer, call, request, caller)

    def _answer(self, call: Call, request: wire.Request, caller: Caller) -> Any:
        authorizer, version = self._authorizer, request.version

        def answered(body: Any) -> Any:
            outcome = self._methods[request.api_key](body, version, caller)
            if isinstance(call.changes, Unaudited) or body.get("validate_only"):
                return outcome
            if call.kafka_name == "OffsetCommit" and not self._offset_resets.is_reset(body, caller):
                return outcome
            if call.kafka_name == "TxnOffsetCommit" and not self._offset_resets.is_resend(body, caller):
                return outcome
            return outcome.addCallback(audited, call.changes, body)  # handlers that make changes are coroutines

        def audited(answer: Any, changes: Changes, body: Any) -> Any:
            audit_changes(authorizer.audit, caller, call.kafka_name, changes(call.rows, body, answer))
            return answer

        def judged(body: Any) -> Any:
            checked = CheckedRequest(authorizer, caller, version, body, call.rows, self._turns)
            return call_authorized(call.needs, answered, checked)

        answer = judged if call.needs and authorizer.enabled else answered
        if call.rows.encoding_units:
            return Deferred.fromCoroutine(call.rows.encode_in_slices(self._turns, call.kafka_name, request, answer))
        return call.rows.in_slices(self._turns, request, answer) if call.rows.slice else answer(request.body)


def bound(method: CallMethod, owners: Sequence[object]) -> Callable[[Any, int, Caller], Any]:
    """Bind `method` to the owner whose class defines it. A coroutine is wrapped to return a Deferred."""
    owner = next((each for each in owners if getattr(type(each), method.__name__, None) is method), None)
    if owner is None:
        raise LookupError(f"{method.__qualname__} has no handler object: create one in ServiceHost._owners")
    if iscoroutinefunction(method):
        return lambda body, version, caller: Deferred.fromCoroutine(method(owner, body, version, caller))
    return partial(method, owner)
