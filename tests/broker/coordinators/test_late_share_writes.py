"""Writes of a share partition's state that arrive after a later one, reach the limit of a field, or fail."""

from __future__ import annotations

from nebula.cluster.shares import RecordState, ShareRefused, StoredSpan
from nebula.cluster.shares.records import ShareState, read_value, state_value
from nebula.wire import errors
from tests.broker.coordinators.test_queue_costs import ACCEPT, QueueTestCase


class LateWriteTests(QueueTestCase):
    def assert_refused(self, code, **earlier):
        """Store a state, and then one that differs in its start and in the fields `earlier`."""
        key, states = self.key(), self.node.shares.states
        shard = states.shard_with(key)
        later = shard.known(key)._replace(leader_epoch=5, serial=5, start=9)
        shard.replace(key, later)
        self.node.run()
        late = later._replace(start=3, serial=6)._replace(**earlier)
        self.assertEqual(self.assertRaises(ShareRefused, shard.replace, key, late).kafka_code, code)
        self.assertEqual(shard.known(key).start, 9)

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
        shard.states[key] = shard.known(key)._replace(serial=2**31 - 1)
        self.node.shares.known(key).end(errors.NOT_LEADER_OR_FOLLOWER)
        self.publish("job")
        self.assertEqual(self.values(self.take("a")), ["job"])
        self.successResultOf(self.begin("ShareAcknowledge", 2, self.body("a", {0: ACCEPT})))
        self.assertEqual((shard.known(key).start, shard.known(key).serial), (1, 1))

    def test_more_settled_records_than_the_field_holds_are_stored(self):
        """If this failed, a partition would stop once 2^31 offsets were settled behind one unfinished job."""
        for count in (2**31 - 2, 2**31 - 1, 2**31, 2**40):
            spans = (StoredSpan(8, 8 + count, RecordState.ACKNOWLEDGED, 0),)
            state = ShareState(0, start=7, settled=count, spans=spans)
            self.assertEqual(read_value(state_value(state)), state)
