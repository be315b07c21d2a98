"""The level that a node supports, and the level of each released feature."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import levels

TIER = "quick"

RELEASED = {
    3: "CONSUMER_PROTOCOL SHARE_GROUPS TRANSACTIONS RACKS STORED_LEVEL",
    4: "CLOCK_CHECKS GROUP_CONFIG_RESET HTTP_DATA DELAYED_RELEASES SEGMENT_LISTS",
    5: """JOURNAL TIERS STEADY_GROUPS CONTEXT_SETTINGS MEMBERS_IN_MARKERS MIRRORS HTTP_DATA_OPT_IN TAGGED_EVENT_IDS
        STORED_DOWNGRADES SHARE_SPANS QUEUE_REPORTS DRAIN_ORDER PROPAGATION BLANK_REPLICA_CHECK JOIN_TOKEN_COMMANDS""",
    6: """TIER_METADATA TRANSACTION_PARTITIONS NODE_STATUS CHECKED_MIRRORS CURRENT_LAG BALLOT_COPY JOURNAL_SIZE
        SCHEDULES SHARE_NOTICES CHECKED_ABORTS""",
    7: """SHARE_STATES_BY_GROUP NUMBERED_CALLS ORDINARY_TOPICS PRODUCER_ID_FLOOR CHECKED_MARKERS TIERED_SCHEMAS
        TIERED_POSITIONS TIER_GRACE TIER_LEASE BACKUP_TIME STANDBY FIRST_POSITIONS""",
    8: "INTERNAL_REPLICATION FAILURE_COUNTS RECURRING_SCHEDULES",
}


class LevelTests(SynchronousTestCase):
    def test_released_features_keep_their_levels(self):
        """If this failed, nodes of two releases would disagree on what a finalized level allows."""
        expected = {name: level for level, names in RELEASED.items() for name in names.split()}
        self.assertEqual({name: getattr(levels, name) for name in expected}, expected)

    def test_level_of_a_hello(self):
        """If this failed, a node would be sent calls that its release does not know."""
        hellos = [{}, {"run": 0}, {"level": 5, "run": 0}, {"level": 1, "run": 0}, {"level": 0}, {"level": "5"}]
        self.assertEqual(list(map(levels.level_of, hellos)), [1, 2, 5, 1, 1, 1])

    def test_a_node_must_support_the_finalized_level(self):
        """If this failed, a rolled-back node would join a finalized cluster, or a current one be refused."""
        for finalized, is_supported in ((5, True), (6, True), (7, False), (None, True)):
            self.assertEqual(levels.supports_level({"level": 6}, {"level": 7, "finalized": finalized}), is_supported)
