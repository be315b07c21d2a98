"""Writes of a share partition's state that arrive after a later one, reach the limit of a field, or fail."""

from nebula.broker.coordinators.share_states import ShareStateShard
from nebula.broker.queues.partition_manager import UNWRITABLE_AFTER_S, UNWRITABLE_REPORTED_S
from nebula.cluster.shares import RecordState, ShareRefused, StoredSpan
from nebula.cluster.shares.records import ShareState, read_value, state_value
from nebula.wire import errors
from tests.broker.queues.test_queue_costs import ACCEPT, QueueTestCase

TIER = "quick"


class LateWriteTests(QueueTestCase):
    partitions = 1

    def assert_refused(self, code, **earlier):
        """Store a state, and then one that differs in its start and in the fields `earlier`."""
        key, states = self.key(), self.node.shares.states
        shard = states.shard_with(key)
        later = shard.state_of(key)._replace(leader_epoch=5, serial=5, start=9)
        shard.replace(key, later)
        self.node.run()
        late = later._replace(start=3, serial=6)._replace(**earlier)
        self.assertEqual(self.assertRaises(ShareRefused, shard.replace, key, late).kafka_code, code)
        self.assertEqual(shard.state_of(key).start, 9)

    def test_a_write_of_an_earlier_leader_is_refused(self):
        """If this failed, a deposed leader would bring back jobs that its successor has confirmed."""
        self.assert_refused(errors.FENCED_LEADER_EPOCH, leader_epoch=4)

    def test_an_earlier_write_of_the_same_leader_is_refused(self):
        """If this failed, a write that was overtaken by its successor would bring back confirmed jobs."""
        self.assert_refused(errors.FENCED_LEADER_EPOCH, serial=4)

    def test_a_write_from_before_a_reset_is_refused(self):
        """If this failed, a late write would undo the reset of a group's offsets."""
        self.assert_refused(errors.FENCED_STATE_EPOCH, state_epoch=-1)

    def test_a_write_from_before_the_serial_number_wrapped_is_refused(self):
        """If this failed, a late write with the highest serial number would bring back confirmed jobs."""
        self.assert_refused(errors.FENCED_LEADER_EPOCH, serial=2**31 - 1)


class FieldLimitTests(QueueTestCase):
    partitions = 1

    def test_a_state_with_the_highest_serial_number_is_written_again(self):
        """If this failed, a queue's partition would stop for good at its 2^31st write."""
        key = self.key()
        shard = self.node.shares.states.shard_with(key)
        shard.states[key] = shard.state_of(key)._replace(serial=2**31 - 1)
        self.node.shares.known(key).end(errors.NOT_LEADER_OR_FOLLOWER)
        self.publish("job")
        self.assertEqual(self.values(self.take("a")), ["job"])
        self.successResultOf(self.begin("ShareAcknowledge", 2, self.body("a", {0: ACCEPT})))
        self.assertEqual((shard.state_of(key).start, shard.state_of(key).serial), (1, 1))

    def test_many_spans_with_delays_are_stored(self):
        """If this failed, the encoder of spans would differ from the schema by which they are read."""
        spans = tuple(StoredSpan(2 * n, 2 * n + 1, RecordState.AVAILABLE, 1, n % 2 << 40) for n in range(200))
        self.assertEqual(read_value(state_value(ShareState(0, spans=spans))).spans, spans)

    def test_more_settled_records_than_the_field_holds_are_stored(self):
        """If this failed, a partition would stop once 2^31 offsets were settled behind one unfinished job."""
        for count in (2**31 - 2, 2**31 - 1, 2**31, 2**40):
            spans = (StoredSpan(8, 8 + count, RecordState.ACKNOWLEDGED, 0),)
            state = ShareState(0, start=7, delivery_complete_count=count, spans=spans)
            self.assertEqual(read_value(state_value(state)), state)

    def test_a_state_with_the_highest_epoch_is_reset(self):
        """If this failed, the offsets of a group that has reached its highest epoch could not be reset."""
        shard = self.node.shares.states.shard_with(self.key())
        resets = [shard.initialize(self.key(), 2**31 - 1, 0) for _ in range(2)]
        self.node.run()
        self.assertEqual([self.successResultOf(each).state_epoch for each in resets], [2**31 - 1, 1])


class UnwritableStateTests(QueueTestCase):
    partitions = 1

    def refuse_writes(self, code):
        def refuse(*_arguments):
            raise ShareRefused(code)

        self.replica = self.node.shares.known(self.key()).replica
        return self.patch(ShareStateShard, "replace", refuse)

    def reported_after_writing(self, seconds):
        for _ in range(int(seconds)):
            led = self.node.shares.get(self.key(), self.replica)
            self.node.run()
            led.probe_state_epoch()
            self.node.step_on(1.0)
        return [(group, failed.code) for group, failed in self.node.shares.unwritable_states()]

    def test_failing_writes_are_reported_until_one_succeeds(self):
        """If this failed, `doctor` would miss a queue that has stopped, or report each election."""
        for code in (errors.COORDINATOR_NOT_AVAILABLE, errors.UNKNOWN_SERVER_ERROR, errors.FENCED_LEADER_EPOCH):
            refusal = self.refuse_writes(code)
            self.assertEqual(self.reported_after_writing(3), [])
            self.assertEqual(self.reported_after_writing(UNWRITABLE_AFTER_S), [("g", code)])
            refusal.restore()
            self.assertEqual(self.reported_after_writing(2), [])

    def test_the_report_expires_without_further_writes(self):
        """If this failed, `doctor` would report a group for ever after its workers have gone."""
        self.refuse_writes(errors.UNKNOWN_SERVER_ERROR)
        self.assertTrue(self.reported_after_writing(UNWRITABLE_AFTER_S + 3))
        for _ in range(11):
            self.node.step_on(UNWRITABLE_REPORTED_S / 10)
        self.assertEqual(self.node.shares.unwritable_states(), [])
