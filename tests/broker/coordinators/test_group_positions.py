"""The stored states of share groups, and the positions of groups as retention and lag see them."""

from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed

from nebula.broker.coordinators import shard
from nebula.broker.coordinators.calls import reset_share_states
from nebula.broker.coordinators.consumed_offsets import ConsumedRounds
from nebula.broker.coordinators.lag import LagWatch
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.process.turns import Pace
from nebula.cluster.commands import DeleteTopic
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.shares.partition import ShareRefused
from nebula.cluster.shares.records import TOPIC as SHARE_STATES
from nebula.cluster.shares.records import pack_spans
from nebula.cluster.shares.spans import RecordState, StoredSpan
from nebula.model import NebulaError, NotLeading, TopicPartition
from nebula.wire import errors
from tests.broker.queues.test_share_acknowledgements import QueueTestCase

TIER = "quick"


class ShareStateTests(QueueTestCase):
    def setUp(self):
        super().setUp()
        self.reset(1)
        self.states = self.node.shares.states
        self.shard = self.states.shard_with(self.key)

    def test_outdated_resets_are_refused(self):
        """If this failed, a late request of a replaced coordinator would discard a group's acknowledgements."""

        def reset(start, term, coordinator):
            rows = [(term, [*self.key, 1, start])]
            return self.wait(self.node.peer_calls.ask("n1", reset_share_states, "begin", coordinator, rows))[0][0]

        term = self.shard.term
        self.assertEqual([reset(2, term, each) for each in ((8, 5), (8, 5), (9, 1))], [errors.NONE] * 3)
        self.assertEqual(reset(0, term, (8, 4)), errors.FENCED_STATE_EPOCH)
        self.assertEqual([reset(0, term + step, (8, 5)) for step in (-1, 1)], [errors.NOT_COORDINATOR] * 2)
        deposed = SimpleNamespace(still_leads=lambda: succeed(False))
        self.assertEqual(
            self.wait(Deferred.fromCoroutine(self.states.reset("end", [self.key], deposed))), [errors.NOT_COORDINATOR]
        )
        self.assertEqual(self.positions(), [2, 1])

    def test_only_an_identical_write_is_a_repetition(self):
        """If this failed, a write would be confirmed although another state is stored, or none yet."""
        state = self.wait(self.shard.read(self.key, 5))._replace(serial=1, start=2)
        self.assertRaises(ShareRefused, self.shard.read, self.key, 4)
        self.refuse_appends(SHARE_STATES)
        writes = [self.shard.replace(self.key, state) for _ in range(2)]
        self.node.run()
        for pending in writes:
            self.failureResultOf(pending, ShareRefused)
        self.refuse_appends(SHARE_STATES, False)
        self.assertEqual([self.wait(self.shard.replace(self.key, state)).start for _ in range(2)], [2, 2])
        for other in (
            {"start": 3},
            {"spans": (StoredSpan(2, 3, RecordState.AVAILABLE, 1),)},
            {"serial": 2, "created_ms": 5},
        ):
            self.assertRaises(ShareRefused, self.shard.replace, self.key, state._replace(**other))

    def test_a_repeated_read_needs_confirmed_leadership(self):
        """If this failed, a replaced coordinator would hand out an old state, and settled jobs would run again."""
        self.wait(self.shard.read(self.key, 5))
        self.shard.replica.confirmed = lambda: fail(NotLeading("replaced"))
        self.failureResultOf(self.shard.read(self.key, 5), ShareRefused)

    def test_an_unexpected_error_is_no_success(self):
        """If this failed, a bug in a write would confirm acknowledgements or resets that are not stored."""
        self.assertEqual(self.acquire(), [1])
        self.shard.replace = self.shard.initialize = lambda *_arguments: 1 / 0
        self.assert_errors(self.wait(self.request("ShareAcknowledge", 1)), errors.UNKNOWN_SERVER_ERROR)
        self.assert_errors(self.reset(0), errors.UNKNOWN_SERVER_ERROR)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    def test_writes_that_share_a_call_have_their_own_results(self):
        """If this failed, one group's stored state would confirm the acknowledgements of another."""
        state = self.wait(self.shard.read(self.key, 5))._replace(serial=1)
        writes = [self.states.write([(key, state)]) for key in (self.key, self.key._replace(group="deleted"))]
        self.assertEqual([*map(self.wait, writes)], [[errors.NONE], [errors.GROUP_ID_NOT_FOUND]])

    def test_a_reset_keeps_earlier_writers_fenced(self):
        """If this failed, a write from before a reset could undo it, or a former leader could serve the group again."""
        state = self.wait(self.shard.read(self.key, 5))._replace(serial=1)
        self.wait(self.shard.initialize(self.key, state.state_epoch, 0))
        self.assertRaises(ShareRefused, self.shard.replace, self.key, state)
        self.assertRaises(ShareRefused, self.shard.read, self.key, 4)

    def test_one_unavailable_state_fails_a_description(self):
        """If this failed, a backup would take an unavailable partition for one that the group has not read."""
        self.states.ask = lambda *_call: succeed([(errors.NONE, [1]), (errors.NOT_COORDINATOR, None)])
        self.failureResultOf(self.states.describe([(self.key, 0)] * 2, strict=True), ShareRefused)

    def test_a_pending_dead_letter_among_other_jobs_is_noticed(self):
        """If this failed, a new leader would not write the dead letters of a group without members."""
        self.wait(
            self.shard.initialize(self.key, 1, 0, (0, 1, RecordState.AVAILABLE, 1), (1, 2, RecordState.ARCHIVING, 1))
        )
        self.assertEqual([*self.shard.with_dead_letters], [self.key])


class PositionTests(QueueTestCase):
    def commit(self, offset):
        return self.ask(
            "OffsetCommit", 9, group_id="c", topics=[{"name": "t", "partitions": [{"committed_offset": offset}]}]
        )

    def consumed(self):
        node = self.node
        rounds = ConsumedRounds(node.groups, node.shares.states, node.cluster, node, node.clock)
        return self.wait(Deferred.fromCoroutine(rounds.ask([(100, ["t"])])))

    def needs(self):
        return self.consumed().needs(100, TopicPartition("t", 0))

    def lag(self, name):
        node = self.node
        watch = LagWatch(node.groups, node.shares.states, node.cluster, node.replicas, node, node.clock)
        return self.wait(Deferred.fromCoroutine(watch.of_group(node.groups.shard(name).groups[name], [])))

    def test_a_consumer_group_holds_records_until_it_is_idle(self):
        """If this failed, retention would delete records that a live group has not consumed."""
        self.node.clock.doubt_ms = lambda: 5
        self.commit(2)
        for self.now_ms, live in ((1105, 2), (1106, None)):
            self.assertEqual(self.needs(), (True, live, 2))

    def test_a_queue_holds_its_jobs_without_a_worker(self):
        """If this failed, retention would delete the waiting jobs of a queue whose workers are down for long."""
        self.reset(1, spans=pack_spans([StoredSpan(2, 3, RecordState.ACKNOWLEDGED, 1)]))
        self.now_ms += 10**10
        self.assertEqual(self.needs(), (True, 1, 1))
        self.assertEqual(self.consumed().queues(TopicPartition("t", 0)), [("g", 1, 1)])

    def consume_added_partition(self):
        """Give only the group "other" an offset in t-1, as if it was added while the rest were stopped."""
        rows = [{"partition_index": 1, "committed_offset": 5}]
        self.assert_ok(self.ask("OffsetCommit", 9, group_id="other", topics=[{"name": "t", "partitions": rows}]))
        return TopicPartition("t", 1)

    def test_a_consumer_group_holds_an_added_partition(self):
        """If this failed, records that one group has consumed would be deleted before a stopped group reads them."""
        self.commit(3)
        added, group = self.consume_added_partition(), self.node.groups.shard("c").groups["c"]
        for group.protocol_type, self.now_ms, live in (("", 1000, 5), ("consumer", 1000, 0), ("consumer", 9000, None)):
            self.assertEqual(self.consumed().needs(100, added), (True, live, 0))

    def test_a_running_group_may_have_skipped_a_partition(self):
        """If this failed, a consumer that began at the end of an idle partition would lag there forever."""
        self.commit(3)
        added, group = self.consume_added_partition(), self.node.groups.shard("c").groups["c"]
        group.protocol_type, group.members["m"] = "consumer", Mock(metadata=lambda _protocol: b"")
        self.assertEqual(self.consumed().needs(100, added), (True, 5, 0))
        self.assertEqual([row.partition for row in self.lag("c")], [0])

    def test_a_queue_holds_an_added_partition(self):
        """If this failed, retention would delete the jobs in a partition that was added while no worker ran."""
        self.reset(3)
        added = self.consume_added_partition()
        self.assertEqual(self.consumed().needs(100, added), (True, 0, 0))

    def test_a_round_measures_an_added_partition(self):
        """If this failed, the console and the metrics would omit it, or a total without it would pass as complete."""
        node = self.node
        self.commit(3)
        self.reset(3)
        node.groups.shard("c").groups["c"].protocol_type = "consumer"
        self.consume_added_partition()
        for result, total, rows in (((9, 1.0, 2), 7, [(3, 0), (None, 7)]), (None, None, [(3, 0)])):
            watch = LagWatch(node.groups, node.shares.states, node.cluster, node.replicas, node, node.clock)
            watch.here = lambda asks, added=result: [added if index else (3, 0.0, 0) for _topic, index, _at in asks]
            self.wait(watch.settled(1))
            for report in map(GroupReports(node.groups, watch, node.clock.wall_ms).describe, "cg"):
                self.assertEqual([(row["committed"], row["lag"]) for row in report["partitions"]], rows)
                self.assertEqual(report["lag"], total)

    def test_an_unreachable_coordinator_makes_the_result_unknown(self):
        """If this failed, retention would overlook the groups of a node that is down."""
        for name in (OFFSETS, SHARE_STATES):
            self.start()
            self.add_nodes()
            self.node.submit(DeleteTopic(name))
            self.node.create(name, replicas=("n2",))
            self.node.call = lambda *_call: fail(NebulaError("down"))
            self.assertFalse(self.needs().known)

    def test_offsets_that_are_not_stored_do_not_count(self):
        """If this failed, a refused commit or deletion would change a group's position until the next failover."""
        self.commit(1)
        self.patch(shard, "MAX_BATCH_BYTES", 1)
        self.assert_errors(self.commit(2), errors.INVALID_COMMIT_OFFSET_SIZE)
        self.assert_errors(
            self.ask("OffsetDelete", group_id="c", topics=[{"name": "t", "partitions": [{}]}]), errors.MESSAGE_TOO_LARGE
        )
        self.assertEqual(self.needs(), (True, 1, 1))

    def test_delayed_jobs_are_not_late(self):
        """If this failed, a queue would be reported as behind because of a retry delay,
        or its due jobs would be hidden."""
        spans = [StoredSpan(0, 1, RecordState.AVAILABLE, 1, 5000), StoredSpan(1, 2, RecordState.ACKNOWLEDGED, 1)]
        self.reset(0, spans=pack_spans(spans))
        for self.now_ms, delayed, seconds in ((1000, 1, 0.7), (5000, 0, 4.9)):
            row, _unstarted = self.lag("g")
            self.assertEqual((row.records, row.delayed, row.seconds, row.lock_limit), (2, delayed, seconds, 0))

    def test_a_partial_measurement_is_none(self):
        """If this failed, a group would be reported as caught up while one of its partitions has no leader."""
        self.commit(3)
        self.assertEqual([row.records for row in self.lag("c")], [0])
        self.add_nodes()
        self.node.create("r", replicas=("n2",))
        self.assert_ok(self.ask("OffsetCommit", 9, group_id="c", topics=[{"name": "r", "partitions": [{}]}]))
        self.assertIsNone(self.lag("c"))

    def test_a_full_coordinator_accepts_commits_that_need_no_memory(self):
        """If this failed, a flood of new groups would stop the existing consumers."""
        self.commit(1)
        self.patch(self.node.groups._shards, "max_bytes", 0)
        self.assert_ok(self.commit(2))

    def test_every_node_and_every_group_holds_records(self):
        """If this failed, retention would ignore another node's groups, or a share group that has read nothing yet."""
        self.commit(3)
        self.add_nodes()
        offsets = {"n2": 2, "n3": 1}
        self.node.call = lambda node, *_call: succeed({"covered": [], "rows": [(100, "t", 0, *[offsets[node]] * 2)]})
        self.assertEqual(self.needs(), (True, 1, 1))
        self.reset(0)
        self.assertEqual(self.needs(), (True, 0, 0))

    def test_a_coordinator_that_is_replaced_during_a_round_covers_nothing(self):
        """If this failed, retention would rely on offsets that the next coordinator may have changed."""
        self.commit(3)
        node = self.node
        rounds = ConsumedRounds(node.groups, node.shares.states, node.cluster, node, node.clock)
        node.cluster.confirm_state = lambda: succeed(True)
        self.patch(Pace, "SLICE", 1)
        pending = Deferred.fromCoroutine(rounds.here([(100, ["t"])]))
        for each in (*node.groups.shards(), *node.shares.states.shards()):
            each.term -= 1
        self.assertEqual(self.wait(pending)["covered"], [])
