"""The tests of Apache Kafka that Nebula fails, and why."""

from collections.abc import Mapping
from typing import NamedTuple

INTERNALS = "The test needs Kafka's internals."


class ExpectedFailure(NamedTuple):
    """Tests that fail in the same way."""

    reason: str
    """A quotation from docs/differences.md, or `INTERNALS`."""
    pattern: str
    """A regular expression that the failure must contain."""
    methods: Mapping[str, str]
    """For each class, the names of the methods, separated by spaces."""

    @property
    def names(self) -> list[str]:
        return [f"{owner}.{method}" for owner, methods in self.methods.items() for method in methods.split()]


EXPECTED_FAILURES = (
    ExpectedFailure("Feature levels can be lowered.", "Invalid update version 0 for feature", {
        "ConsumerGroupDescribeRequestTest": "testConsumerGroupDescribeWhenFeatureFlagNotEnabled",
        "ConsumerGroupHeartbeatRequestTest": "testConsumerGroupHeartbeatIsInaccessibleWhenFeatureFlagNotEnabled",
        "ShareFetchAcknowledgeRequestTest": """
            testShareAcknowledgeRequestIsInAccessibleWhenConfigsDisabled
            testShareFetchRequestIsInAccessibleWhenConfigsDisabled""",
        "ShareGroupDescribeRequestTest": "testShareGroupDescribeIsInAccessibleWhenConfigsDisabled",
        "ShareGroupHeartbeatRequestTest": "testShareGroupHeartbeatIsInAccessibleWhenConfigsDisabled",
        "StreamsGroupDescribeRequestTest": "testStreamsGroupDescribeWhenFeatureFlagNotEnabled",
        "StreamsGroupHeartbeatRequestTest": "testStreamsGroupHeartbeatIsInaccessibleWhenDisabledByFeatureConfig",
    }),
    ExpectedFailure("`group.coordinator.rebalance.protocols`", "Unknown config name: group.coordinator.rebalance", {
        "ConsumerGroupHeartbeatRequestTest": "testConsumerGroupHeartbeatIsInaccessibleWhenDisabledByStaticConfig",
        "StreamsGroupHeartbeatRequestTest":
            "testStreamsGroupHeartbeatIsInaccessibleWhenDisabledByStaticGroupCoordinatorProtocolConfig",
    }),
    ExpectedFailure("`group.consumer.migration.policy`", "Unknown config name: group.consumer.migration.policy", {
        "ConsumerProtocolMigrationTest": """
            testClassicMemberJoinToConsumerGroupWithDisabledMigrationPolicy
            testDowngradeFromEmptyConsumerToClassicGroupWithDisabledPolicy
            testDowngradeFromEmptyConsumerToClassicGroupWithDowngradePolicy
            testDowngradeFromEmptyConsumerToClassicGroupWithUpgradePolicy
            testDowngradeMigrationPolicy
            testUpgradeFromEmptyClassicToConsumerGroupWithDisabledPolicy
            testUpgradeFromEmptyClassicToConsumerGroupWithDowngradePolicy
            testUpgradeFromEmptyClassicToConsumerGroupWithUpgradePolicy
            testUpgradeFromSimpleGroupToConsumerGroupWithDisabledPolicy
            testUpgradeFromSimpleGroupToConsumerGroupWithDowngradePolicy
            testUpgradeFromSimpleGroupToConsumerGroupWithUpgradePolicy
            testUpgradeMigrationPolicy
            testUpgradeWithDisabledMigrationPolicy""",
    }),
    ExpectedFailure("`group.share.max.size` and `group.share.max.share.sessions`",
        "Unknown config name: group.share.max", {
        "ShareFetchAcknowledgeRequestTest": "testShareSessionEvictedOnConnectionDrop",
        "ShareGroupHeartbeatRequestTest": "testShareGroupMaxSizeConfigExceeded",
    }),
    ExpectedFailure("`streams.assignor.name`",
        "Unknown config name: group.streams.assignors|Config.get.String.. is null", {
        "StreamsGroupHeartbeatRequestTest": """
            testAlterStreamsAssignorNameGroupConfig
            testAlterStreamsAssignorNameGroupConfigWithCustomAssignor
            testDescribeStreamsAssignorNameGroupConfigFallsBackToAssignorName""",
    }),
    ExpectedFailure("`streams.rack.aware.assignment.tags`", "Unknown config name: streams.rack.aware", {
        "StreamsGroupHeartbeatRequestTest": "testAlterRackAwareAssignmentTagsGroupConfig",
    }),
    ExpectedFailure("`streams.task.offset.interval.ms`", "Unknown config name: streams.task.offset", {
        "StreamsGroupHeartbeatRequestTest": "testDynamicGroupConfig",
    }),
    ExpectedFailure("some with other bounds", "Invalid value '501' .* must be between 1000", {
        "ShareGroupHeartbeatRequestTest": "testMemberJoiningAndExpiring",
        "StreamsGroupHeartbeatRequestTest": "testMemberJoiningAndExpiring",
    }),
    ExpectedFailure("New topics, groups and assignments appear in a later response.", "expected: <1> but was: <2>", {
        "ConsumerGroupHeartbeatRequestTest": "testConsumerGroupHeartbeatWithRegularExpression",
    }),
    ExpectedFailure("The record is delivered alone", "but was: .*firstOffset=0, lastOffset=0, deliveryCount=2",
        {
        "ShareFetchAcknowledgeRequestTest": "testShareAcknowledgeRequestMaxDeliveryAttemptExhausted",
    }),
    ExpectedFailure("`kafka-transactions abort` can end a live transaction in one partition.",
        "expected: <0> but was: <48>", {
        "WriteTxnMarkersRequestTest": """
            testDelayedWriteTxnMarkersShouldNotCommitTxnOffsetWithNewConsumerGroupProtocol
            testDelayedWriteTxnMarkersShouldNotCommitTxnOffsetWithOldConsumerGroupProtocol""",
    }),
    ExpectedFailure("Error messages have Kafka's wording.",
        "but was: .*(standard consumer assignors|has epoch 2, not 999)", {
        "ConsumerProtocolMigrationTest": "testOnlineMigrationWithNonEmptyUserDataInAssignment",
        "StreamsGroupHeartbeatRequestTest": "testInvalidMemberEpoch",
    }),
    ExpectedFailure("Group requests get NOT_COORDINATOR until the offsets topic exists.", "errorCode=15", {
        "OffsetFetchRequestTest": "testGroupErrors",
        "StreamsGroupHeartbeatRequestTest": "testStreamsGroupHeartbeatIsInaccessibleWhenOffsetTopicNotExist",
    }),
    ExpectedFailure("A new coordinator does not repeat a member's assignment.", r"expected: <null> but was: .*\[0, 1\]",
        {
        "ShareGroupHeartbeatRequestTest": "testGroupCoordinatorChange",
        "StreamsGroupHeartbeatRequestTest": "testGroupCoordinatorChange",
    }),
    ExpectedFailure("A group becomes classic at once", r"groupType='classic'\)\)> but was: <List\(\)>", {
        "ConsumerProtocolMigrationTest": """
            testOnlineMigrationWithCooperativeAssignmentStrategyAndStaticMembers
            testOnlineMigrationWithEagerAssignmentStrategyAndStaticMembers""",
    }),
    # These expect members or groups in the order of Kafka's hash tables.
    ExpectedFailure(INTERNALS, r"expected: .*'(member-2|grp-4)'.*'(member-1|grp-1)'.* but was: .*'\2'.*'\1'", {
        "ConsumerGroupDescribeRequestTest": "testConsumerGroupDescribeWithNewGroupCoordinator",
        "ListGroupsRequestTest": "testListGroupsWithNewConsumerGroupProtocol",
    }),
)  # fmt: skip
