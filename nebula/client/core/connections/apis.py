"""The requests that this client makes, their types, and the highest version of each that it speaks."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from nebula.model import TopicPartition

type Body = Mapping[str, Any]
"""The fields of a request or of a response."""

if TYPE_CHECKING:
    from nebula.wire import bodies

    class ApiKey[RequestT: Body, ResponseT: Body](int):
        """An API key, with the types of its request and response. At run time it is a plain int.

        Assign a request to an annotated variable before you pass it, because mypy cannot infer a literal's type.
        """

        # These make both types invariant, so that the key alone determines them.
        request: RequestT
        response: ResponseT

else:
    ApiKey = int

PRODUCE: ApiKey[bodies.ProduceRequest, bodies.ProduceResponse] = ApiKey(0)
FETCH: ApiKey[bodies.FetchRequest, bodies.FetchResponse] = ApiKey(1)
LIST_OFFSETS: ApiKey[bodies.ListOffsetsRequest, bodies.ListOffsetsResponse] = ApiKey(2)
METADATA: ApiKey[bodies.MetadataRequest, bodies.MetadataResponse] = ApiKey(3)
OFFSET_COMMIT: ApiKey[bodies.OffsetCommitRequest, bodies.OffsetCommitResponse] = ApiKey(8)
OFFSET_FETCH: ApiKey[bodies.OffsetFetchRequest, bodies.OffsetFetchResponse] = ApiKey(9)
FIND_COORDINATOR: ApiKey[bodies.FindCoordinatorRequest, bodies.FindCoordinatorResponse] = ApiKey(10)
JOIN_GROUP: ApiKey[bodies.JoinGroupRequest, bodies.JoinGroupResponse] = ApiKey(11)
HEARTBEAT: ApiKey[bodies.HeartbeatRequest, bodies.HeartbeatResponse] = ApiKey(12)
LEAVE_GROUP: ApiKey[bodies.LeaveGroupRequest, bodies.LeaveGroupResponse] = ApiKey(13)
SYNC_GROUP: ApiKey[bodies.SyncGroupRequest, bodies.SyncGroupResponse] = ApiKey(14)
DESCRIBE_GROUPS: ApiKey[bodies.DescribeGroupsRequest, bodies.DescribeGroupsResponse] = ApiKey(15)
LIST_GROUPS: ApiKey[bodies.ListGroupsRequest, bodies.ListGroupsResponse] = ApiKey(16)
SASL_HANDSHAKE: ApiKey[bodies.SaslHandshakeRequest, bodies.SaslHandshakeResponse] = ApiKey(17)
API_VERSIONS: ApiKey[bodies.ApiVersionsRequest, bodies.ApiVersionsResponse] = ApiKey(18)
CREATE_TOPICS: ApiKey[bodies.CreateTopicsRequest, bodies.CreateTopicsResponse] = ApiKey(19)
DELETE_TOPICS: ApiKey[bodies.DeleteTopicsRequest, bodies.DeleteTopicsResponse] = ApiKey(20)
DELETE_RECORDS: ApiKey[bodies.DeleteRecordsRequest, bodies.DeleteRecordsResponse] = ApiKey(21)
INIT_PRODUCER_ID: ApiKey[bodies.InitProducerIdRequest, bodies.InitProducerIdResponse] = ApiKey(22)
OFFSET_FOR_LEADER_EPOCH: ApiKey[bodies.OffsetForLeaderEpochRequest, bodies.OffsetForLeaderEpochResponse] = ApiKey(23)
ADD_PARTITIONS_TO_TXN: ApiKey[bodies.AddPartitionsToTxnRequest, bodies.AddPartitionsToTxnResponse] = ApiKey(24)
ADD_OFFSETS_TO_TXN: ApiKey[bodies.AddOffsetsToTxnRequest, bodies.AddOffsetsToTxnResponse] = ApiKey(25)
END_TXN: ApiKey[bodies.EndTxnRequest, bodies.EndTxnResponse] = ApiKey(26)
WRITE_TXN_MARKERS: ApiKey[bodies.WriteTxnMarkersRequest, bodies.WriteTxnMarkersResponse] = ApiKey(27)
TXN_OFFSET_COMMIT: ApiKey[bodies.TxnOffsetCommitRequest, bodies.TxnOffsetCommitResponse] = ApiKey(28)
DESCRIBE_ACLS: ApiKey[bodies.DescribeAclsRequest, bodies.DescribeAclsResponse] = ApiKey(29)
CREATE_ACLS: ApiKey[bodies.CreateAclsRequest, bodies.CreateAclsResponse] = ApiKey(30)
DELETE_ACLS: ApiKey[bodies.DeleteAclsRequest, bodies.DeleteAclsResponse] = ApiKey(31)
DESCRIBE_CONFIGS: ApiKey[bodies.DescribeConfigsRequest, bodies.DescribeConfigsResponse] = ApiKey(32)
SASL_AUTHENTICATE: ApiKey[bodies.SaslAuthenticateRequest, bodies.SaslAuthenticateResponse] = ApiKey(36)
CREATE_PARTITIONS: ApiKey[bodies.CreatePartitionsRequest, bodies.CreatePartitionsResponse] = ApiKey(37)
DELETE_GROUPS: ApiKey[bodies.DeleteGroupsRequest, bodies.DeleteGroupsResponse] = ApiKey(42)
ALTER_CONFIGS: ApiKey[bodies.IncrementalAlterConfigsRequest, bodies.IncrementalAlterConfigsResponse] = ApiKey(44)
ALTER_REASSIGNMENTS: ApiKey[bodies.AlterPartitionReassignmentsRequest, bodies.AlterPartitionReassignmentsResponse] = (
    ApiKey(45)
)
LIST_REASSIGNMENTS: ApiKey[bodies.ListPartitionReassignmentsRequest, bodies.ListPartitionReassignmentsResponse] = (
    ApiKey(46)
)
OFFSET_DELETE: ApiKey[bodies.OffsetDeleteRequest, bodies.OffsetDeleteResponse] = ApiKey(47)
DESCRIBE_QUOTAS: ApiKey[bodies.DescribeClientQuotasRequest, bodies.DescribeClientQuotasResponse] = ApiKey(48)
ALTER_QUOTAS: ApiKey[bodies.AlterClientQuotasRequest, bodies.AlterClientQuotasResponse] = ApiKey(49)
DESCRIBE_USERS: ApiKey[bodies.DescribeUserScramCredentialsRequest, bodies.DescribeUserScramCredentialsResponse] = (
    ApiKey(50)
)
ALTER_USERS: ApiKey[bodies.AlterUserScramCredentialsRequest, bodies.AlterUserScramCredentialsResponse] = ApiKey(51)
DESCRIBE_QUORUM: ApiKey[bodies.DescribeQuorumRequest, bodies.DescribeQuorumResponse] = ApiKey(55)
DESCRIBE_CLUSTER: ApiKey[bodies.DescribeClusterRequest, bodies.DescribeClusterResponse] = ApiKey(60)
DESCRIBE_PRODUCERS: ApiKey[bodies.DescribeProducersRequest, bodies.DescribeProducersResponse] = ApiKey(61)
UNREGISTER_BROKER: ApiKey[bodies.UnregisterBrokerRequest, bodies.UnregisterBrokerResponse] = ApiKey(64)
DESCRIBE_TRANSACTIONS: ApiKey[bodies.DescribeTransactionsRequest, bodies.DescribeTransactionsResponse] = ApiKey(65)
LIST_TRANSACTIONS: ApiKey[bodies.ListTransactionsRequest, bodies.ListTransactionsResponse] = ApiKey(66)
GROUP_HEARTBEAT: ApiKey[bodies.ConsumerGroupHeartbeatRequest, bodies.ConsumerGroupHeartbeatResponse] = ApiKey(68)
DESCRIBE_COORDINATED: ApiKey[bodies.ConsumerGroupDescribeRequest, bodies.ConsumerGroupDescribeResponse] = ApiKey(69)
LIST_CONFIG_RESOURCES: ApiKey[bodies.ListConfigResourcesRequest, bodies.ListConfigResourcesResponse] = ApiKey(74)
SHARE_HEARTBEAT: ApiKey[bodies.ShareGroupHeartbeatRequest, bodies.ShareGroupHeartbeatResponse] = ApiKey(76)
DESCRIBE_SHARE: ApiKey[bodies.ShareGroupDescribeRequest, bodies.ShareGroupDescribeResponse] = ApiKey(77)
SHARE_FETCH: ApiKey[bodies.ShareFetchRequest, bodies.ShareFetchResponse] = ApiKey(78)
SHARE_ACKNOWLEDGE: ApiKey[bodies.ShareAcknowledgeRequest, bodies.ShareAcknowledgeResponse] = ApiKey(79)
STREAMS_HEARTBEAT: ApiKey[bodies.StreamsGroupHeartbeatRequest, bodies.StreamsGroupHeartbeatResponse] = ApiKey(88)
DESCRIBE_STREAMS: ApiKey[bodies.StreamsGroupDescribeRequest, bodies.StreamsGroupDescribeResponse] = ApiKey(89)
DESCRIBE_SHARE_OFFSETS: ApiKey[bodies.DescribeShareGroupOffsetsRequest, bodies.DescribeShareGroupOffsetsResponse] = (
    ApiKey(90)
)
ALTER_SHARE_OFFSETS: ApiKey[bodies.AlterShareGroupOffsetsRequest, bodies.AlterShareGroupOffsetsResponse] = ApiKey(91)
DELETE_SHARE_OFFSETS: ApiKey[bodies.DeleteShareGroupOffsetsRequest, bodies.DeleteShareGroupOffsetsResponse] = ApiKey(92)
ADMINISTER: ApiKey[bodies.AdministerRequest, bodies.AdministerResponse] = ApiKey(10_001)

HIGHEST: dict[int, int] = {
    PRODUCE: 11, FETCH: 12, LIST_OFFSETS: 6, METADATA: 12, OFFSET_COMMIT: 9, OFFSET_FETCH: 7, FIND_COORDINATOR: 3,
    JOIN_GROUP: 7, HEARTBEAT: 4, LEAVE_GROUP: 4, SYNC_GROUP: 5, DESCRIBE_GROUPS: 5, LIST_GROUPS: 5, GROUP_HEARTBEAT: 1,
    DESCRIBE_COORDINATED: 1, SHARE_HEARTBEAT: 1, DESCRIBE_SHARE: 1, SHARE_FETCH: 2, SHARE_ACKNOWLEDGE: 2,
    STREAMS_HEARTBEAT: 0, DESCRIBE_STREAMS: 0, CREATE_TOPICS: 6, DELETE_TOPICS: 6, DELETE_RECORDS: 2,
    INIT_PRODUCER_ID: 4, DESCRIBE_CONFIGS: 4, CREATE_PARTITIONS: 3, DELETE_GROUPS: 2, ADD_PARTITIONS_TO_TXN: 3,
    ADD_OFFSETS_TO_TXN: 3, END_TXN: 3, WRITE_TXN_MARKERS: 1, TXN_OFFSET_COMMIT: 3, DESCRIBE_PRODUCERS: 0,
    DESCRIBE_TRANSACTIONS: 0,
    LIST_TRANSACTIONS: 0, DESCRIBE_ACLS: 3, CREATE_ACLS: 3, DELETE_ACLS: 3, ALTER_CONFIGS: 1, OFFSET_DELETE: 0,
    DESCRIBE_QUOTAS: 1,
    ALTER_QUOTAS: 1, DESCRIBE_SHARE_OFFSETS: 1, ALTER_SHARE_OFFSETS: 0, DESCRIBE_QUORUM: 2, DESCRIBE_CLUSTER: 2,
    ALTER_REASSIGNMENTS: 0, DELETE_SHARE_OFFSETS: 0,
    LIST_REASSIGNMENTS: 0, UNREGISTER_BROKER: 0, SASL_HANDSHAKE: 1, SASL_AUTHENTICATE: 2, DESCRIBE_USERS: 0,
    ALTER_USERS: 0, ADMINISTER: 0,
}  # fmt: skip
"""The highest version of each API that the client uses.

With these, topics are identified by name (Fetch below 13), and a request is for one group (OffsetFetch below 8,
FindCoordinator below 4). The transaction APIs have the versions of all brokers that can fence a producer (KIP-360).
"""
BY_TOPIC_ID: dict[int, int] = {FETCH: 13, OFFSET_COMMIT: 10}
"""The versions that identify topics by ID, so that a consumer does not mistake a recreated topic for the old one."""
KIP_890: dict[int, int] = {PRODUCE: 12, END_TXN: 5, TXN_OFFSET_COMMIT: 5}
"""The versions with which the broker adds partitions to a transaction, and each transaction has its own epoch."""

CONTROLLED: frozenset[int] = frozenset(
    {
        CREATE_TOPICS,
        DELETE_TOPICS,
        CREATE_PARTITIONS,
        ALTER_REASSIGNMENTS,
        LIST_REASSIGNMENTS,
        ALTER_USERS,
        UNREGISTER_BROKER,
    }
)
"""The APIs that only the controller executes.
Nebula and Kafka with KRaft forward them; older brokers return NOT_CONTROLLER."""


def by_topic(tps: Iterable[TopicPartition]) -> Iterable[tuple[str, list[TopicPartition]]]:
    """Group partitions by topic, as requests do."""
    topics: dict[str, list[TopicPartition]] = {}
    for tp in tps:
        topics.setdefault(tp.topic, []).append(tp)
    return topics.items()


def by_topic_id(
    tps: Iterable[TopicPartition], ids: Mapping[TopicPartition, bytes] | None
) -> Iterable[tuple[tuple[str, bytes], list[TopicPartition]]]:
    """Group partitions by their topic's name and ID. Without `ids`, the IDs are empty."""
    topics: dict[tuple[str, bytes], list[TopicPartition]] = {}
    for tp in tps:
        topics.setdefault((tp.topic, ids[tp] if ids else b""), []).append(tp)
    return topics.items()


def result_rows(response: Mapping[str, Any]) -> list[dict[str, Any]]:
    """The rows with an error code in the response of any admin API. The APIs have different names for them."""
    return response.get("topics") or response.get("responses") or response.get("results") or []


def fetched_records(row: bodies.FetchResponsePartitions | bodies.ShareFetchResponsePartitions) -> memoryview:
    """The record batches of a partition in a decoded response."""
    return row["records"] or memoryview(b"")  # type: ignore[return-value]  # only a broker builds the other types
