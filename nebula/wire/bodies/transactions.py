"""Bodies of the messages in `nebula.wire.schemas.transactions`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict


class AddPartitionsToTxnRequestTopics(TypedDict, total=False):
    name: str
    partitions: list[int]


class AddPartitionsToTxnRequestTransactions(TypedDict, total=False):
    transactional_id: str
    producer_id: int
    producer_epoch: int
    verify_only: bool
    topics: list[AddPartitionsToTxnRequestTopics]


class AddPartitionsToTxnRequestV3AndBelowTopics(TypedDict, total=False):
    name: str
    partitions: list[int]


class AddPartitionsToTxnRequest(TypedDict, total=False):
    transactions: list[AddPartitionsToTxnRequestTransactions]  # v4+
    v3_and_below_transactional_id: str  # v0-3
    v3_and_below_producer_id: int  # v0-3
    v3_and_below_producer_epoch: int  # v0-3
    v3_and_below_topics: list[AddPartitionsToTxnRequestV3AndBelowTopics]  # v0-3


class AddPartitionsToTxnResponseResultsByPartition(TypedDict, total=False):
    partition_index: int
    partition_error_code: int


class AddPartitionsToTxnResponseTopicResults(TypedDict, total=False):
    name: str
    results_by_partition: list[AddPartitionsToTxnResponseResultsByPartition]


class AddPartitionsToTxnResponseResultsByTransaction(TypedDict, total=False):
    transactional_id: str
    topic_results: list[AddPartitionsToTxnResponseTopicResults]


class AddPartitionsToTxnResponseResultsByTopicV3AndBelowResultsByPartition(TypedDict, total=False):
    partition_index: int
    partition_error_code: int


class AddPartitionsToTxnResponseResultsByTopicV3AndBelow(TypedDict, total=False):
    name: str
    results_by_partition: list[AddPartitionsToTxnResponseResultsByTopicV3AndBelowResultsByPartition]


class AddPartitionsToTxnResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int  # v4+
    results_by_transaction: list[AddPartitionsToTxnResponseResultsByTransaction]  # v4+
    results_by_topic_v3_and_below: list[AddPartitionsToTxnResponseResultsByTopicV3AndBelow]  # v0-3


class AddOffsetsToTxnRequest(TypedDict, total=False):
    transactional_id: str
    producer_id: int
    producer_epoch: int
    group_id: str


class AddOffsetsToTxnResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int


class EndTxnRequest(TypedDict, total=False):
    transactional_id: str
    producer_id: int
    producer_epoch: int
    committed: bool


class EndTxnResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    producer_id: int  # v5+
    producer_epoch: int  # v5+


class TxnOffsetCommitRequestPartitions(TypedDict, total=False):
    partition_index: int
    committed_offset: int
    committed_leader_epoch: int  # v2+
    committed_metadata: str | None


class TxnOffsetCommitRequestTopics(TypedDict, total=False):
    name: str
    partitions: list[TxnOffsetCommitRequestPartitions]


class TxnOffsetCommitRequest(TypedDict, total=False):
    transactional_id: str
    group_id: str
    producer_id: int
    producer_epoch: int
    generation_id: int  # v3+
    member_id: str  # v3+
    group_instance_id: str | None  # v3+
    topics: list[TxnOffsetCommitRequestTopics]


class TxnOffsetCommitResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int


class TxnOffsetCommitResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[TxnOffsetCommitResponsePartitions]


class TxnOffsetCommitResponse(TypedDict, total=False):
    throttle_time_ms: int
    topics: list[TxnOffsetCommitResponseTopics]


class WriteTxnMarkersRequestTopics(TypedDict, total=False):
    name: str
    partition_indexes: list[int]


class WriteTxnMarkersRequestMarkers(TypedDict, total=False):
    producer_id: int
    producer_epoch: int
    transaction_result: bool
    topics: list[WriteTxnMarkersRequestTopics]
    coordinator_epoch: int
    transaction_version: int  # v2+


class WriteTxnMarkersRequest(TypedDict, total=False):
    markers: list[WriteTxnMarkersRequestMarkers]


class WriteTxnMarkersResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int


class WriteTxnMarkersResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[WriteTxnMarkersResponsePartitions]


class WriteTxnMarkersResponseMarkers(TypedDict, total=False):
    producer_id: int
    topics: list[WriteTxnMarkersResponseTopics]


class WriteTxnMarkersResponse(TypedDict, total=False):
    markers: list[WriteTxnMarkersResponseMarkers]
