"""What a replica acknowledges, serves and deletes, and what must be durable or committed before that."""

import errno
from functools import partial
from itertools import product
from types import SimpleNamespace
from unittest import mock
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.confirmation import DormantReads
from nebula.broker.replicas.host import HAND_OVER_S
from nebula.broker.replicas.requested_markers import RequestedMarkers
from nebula.broker.replicas.tail_reader import TailReader
from nebula.levels import FOURTH, NEWEST
from nebula.model import START, DiskFull, InvariantBroken, NebulaError, NotLeading, Position, TopicPartition, Voter
from nebula.raft import messages as m
from nebula.records.batch import read_header, stamp
from nebula.records.control import TransactionEnd, end_batch, term_marker
from nebula.records.entries import Run
from nebula.storage import CorruptLog, NebulaLog
from tests.broker.replicas.test_pauses import N1, N2, N3, Three
from tests.broker.replicas.test_replica import batch
from tests.raft.script import Worst
from tests.support.simulator.host import ME, ManualHost

TIER = "quick"


def append(replica, sequence):
    data = batch(sequence)
    return replica.append(memoryview(data), read_header(data))


class LeaderTests(SynchronousTestCase):
    """n1 serves a group of three."""

    def setUp(self):
        self.node = Three()
        self.replica = self.node.elect()
        self.acknowledge(0)

    def hear(self, sender, message):
        self.node.run()
        self.node.hear(sender, message)
        self.node.run()

    def acknowledge(self, offset):
        self.hear(N2, m.AppendReply(1, Position(1, offset), 0))

    def commit(self, count):
        for sequence in range(count):
            append(self.replica, sequence)
        self.acknowledge(count)

    def end_transaction(self):
        results = []
        self.replica.appends.end_transaction(
            end_batch(7, 0, TransactionEnd(True, 0), 0), lambda *result: results.append(result)
        )
        return results

    def test_a_retry_waits_for_its_original(self):
        """If this failed, a repeated batch would be acknowledged before it is committed."""
        first, second, retry = (append(self.replica, sequence) for sequence in (0, 1, 0))
        self.node.run()
        self.assertNoResult(retry)
        self.acknowledge(1)
        self.assertEqual([self.successResultOf(each) for each in (first, retry, append(self.replica, 0))], [0, 0, 0])
        self.assertNoResult(second)

    def test_consumers_read_only_committed_records(self):
        """If this failed, a consumer would get a record that the next leader lacks."""
        self.commit(1)
        append(self.replica, 1)
        self.node.run()
        self.assertEqual((self.replica.high_watermark, self.replica.records_end), (1, 1))
        self.assertEqual(sum(map(len, self.replica.read(0, 9999))), len(batch(0)))
        self.assertEqual(self.replica.members.lags(), {N2: 1, N3: 2})
        self.assertEqual([self.replica.members.has_caught_up(each) for each in (N2, N3)], [True, False])
        self.assertRaises(InvariantBroken, self.replica.appends.advance, Position(1, 2))

    def test_a_marker_waits_for_its_commit(self):
        """If this failed, a transaction would be complete before its marker is replicated."""
        results = self.end_transaction()
        self.node.run()
        self.assertEqual(results, [])
        self.acknowledge(1)
        self.assertEqual(results, [(0, None)])

    def test_refused_writes(self):
        """If this failed, a replica that cannot commit would accept batches and markers."""
        self.commit(1)
        for target, name, value, error in (
            (self.replica, "short", True, DiskFull),
            (self.node.drain.space, "full", True, DiskFull),
            (self.replica, "stopped", True, NotLeading),
            (self.replica.raft.lead, "target", N2, NotLeading),
        ):
            with mock.patch.object(target, name, value):
                self.assertRaises(error, append, self.replica, 0)
                self.assertRaises(error, self.end_transaction)
        self.assertEqual(self.replica.end.offset, 1)

    def test_a_confirmation_needs_a_new_round(self):
        """If this failed, a deposed leader would serve outdated offsets."""
        done = self.replica.confirmed()
        self.node.run()
        number = self.node.said[-1][2].round
        self.hear(N2, m.HeartbeatReply(1, Position(1, 0), number - 1))
        self.assertNoResult(done)
        self.hear(N2, m.HeartbeatReply(1, Position(1, 0), number))
        self.successResultOf(done)

    def test_a_deletion_waits_for_a_majority(self):
        """If this failed, deleted records would come back with the next leader."""
        self.commit(3)
        done = self.replica.delete_records(2)
        self.assertEqual(
            (self.replica.log_start, self.replica.keeps(1), self.replica.keeps(2), self.replica.busy),
            (2, False, True, True),
        )
        self.assertTrue(self.replica.begin_at(Position(1, 2), 2, b"", b""))
        self.hear(N2, m.HeartbeatReply(1, Position(1, 3), 0, 1))
        self.assertNoResult(done)
        self.hear(N2, m.HeartbeatReply(1, Position(1, 3), 0, 2))
        self.assertEqual((self.successResultOf(done), self.replica.busy), (2, False))

    def test_the_end_of_a_leadership_fails_all_requests(self):
        """If this failed, requests would hang, or succeed at a deposed leader."""
        for end in (lambda: self.hear(N2, m.Heartbeat(2, START, 0)), lambda: self.node.replicas.delete(1)):
            self.setUp()
            self.commit(1)
            waiting = self.replica.delete_records(1), self.replica.confirmed(), append(self.replica, 1)
            end()
            for each in waiting:
                self.failureResultOf(each, NotLeading)
            self.assertRaises(NotLeading, self.replica.delete_records, 1)
            self.assertEqual((self.replica.leads, self.replica.elected, self.replica.serving), (False, False, False))

    def test_compaction_progress_is_that_of_all_replicas(self):
        """If this failed, a tombstone would be deleted before every replica has it."""
        self.commit(3)
        self.hear(N2, m.HeartbeatReply(1, Position(1, 3), 0, 0, 3))
        self.assertEqual(self.replica.compacted, 0)

    def test_hand_over_chooses_the_furthest_able_voter(self):
        """If this failed, a stopping node would wait for a follower that is behind or down."""
        self.commit(1)
        for able, heir in (((), None), ((N2, N3), N2), ((N3,), N3)):
            self.assertEqual(self.node.replicas.hand_over(able.__contains__), int(heir is not None))
            self.assertEqual(self.replica.raft.lead.target, heir)
            self.replica.members.keep_leadership()

    def test_hand_over_ends_with_the_leadership_or_in_time(self):
        """If this failed, a node would exit while it leads, or never."""
        clock = Clock()
        done = Deferred.fromCoroutine(self.node.hand_over(clock))
        clock.advance(HAND_OVER_S - 1)
        self.assertNoResult(done)
        clock.advance(1)
        self.successResultOf(done)
        self.replica.step_down()
        self.successResultOf(Deferred.fromCoroutine(self.node.hand_over(clock)))

    def test_a_follower_remembers_producers(self):
        """If this failed, the next leader would store a retry twice."""
        data = batch(0)
        stamp(data, 0, 2)
        chunks = term_marker(2, 0, 0), data
        self.hear(N2, m.Append(2, Position(1, 0), Run(chunks, Position(2, 1), sum(map(len, chunks))), START, 0))
        self.assertEqual(self.replica.producers.state.check(read_header(batch(0))).base_offset, 0)


class DurabilityTests(SynchronousTestCase):
    def test_acknowledged_records_survive_a_power_cut(self):
        """If this failed, a sync round would omit a segment or its name."""
        for level, count in product((FOURTH, NEWEST), range(1, 7)):
            node = ManualHost()
            node.level.now = level
            replica = node.open(1, 200)
            for sequence in range(count):
                done = append(replica, sequence)
                node.run()
                self.successResultOf(done)
            node.disk.crash(Worst())
            self.assertEqual(ManualHost(node.disk).open(1).high_watermark, count)

    def test_a_vote_survives_a_power_cut(self):
        """If this failed, a node could vote twice in one term."""
        node = Three()
        node.elect()
        node.disk.crash(Worst())
        self.assertEqual(ManualHost(node.disk, N1).ballots.ballots[1], (1, N1))

    def test_a_failed_sync_acknowledges_nothing(self):
        """If this failed, a record that the disk has lost would be acknowledged."""
        node = ManualHost()
        replica = node.open(1)
        node.request = lambda _files, _nbytes, done: done(OSError(errno.EIO, "failed"))
        done = append(replica, 0)
        node.run()
        self.assertNoResult(done)
        self.assertEqual((len(node.failures), node.drain.stopped), (1, True))

    def test_a_failed_sync_of_the_ballot_elects_nobody(self):
        """If this failed, a vote that the disk has lost would count."""
        node = ManualHost()
        node.request = lambda _files, _nbytes, done: done(OSError(errno.EIO, "failed"))
        self.assertEqual((node.open(1).leads, len(node.failures)), (False, 1))


class LifeCycleTests(SynchronousTestCase):
    def setUp(self):
        self.node = ManualHost()
        self.replicas = self.node.replicas
        self.replica = self.node.open(1, place=TopicPartition("t", 0))

    def test_a_sweep_deletes_only_older_unknown_groups(self):
        """If this failed, a snapshot would delete a topic that was created after it."""
        for group in (2, 3, 4):
            self.node.open(group)
        self.replicas.sweep({2}, 3)
        self.assertEqual((self.replicas.held(), sorted(self.node.ballots.ballots)), ([2, 3, 4], [2, 3, 4]))
        self.assertEqual((self.replicas.by_name, self.replicas.leading), ({}, {}))

    def test_a_deletion_keeps_the_successor_and_the_ballot(self):
        """If this failed, a recreated topic would vanish, or a returning replica vote twice."""
        successor = self.node.open(2, place=self.replica.tp)
        self.replicas.delete(1)
        self.assertEqual(self.replicas.by_name, {self.replica.tp: successor})
        self.assertIn(1, self.node.ballots.ballots)

    def test_damage_is_reported(self):
        """If this failed, `nebula doctor` would miss corruption, or report it for a deleted topic."""
        for event, states in (
            (lambda: self.replica.read_failed(OSError()), []),
            (lambda: self.replica.read_failed(CorruptLog("rot")), ["only copy"]),
            (lambda: self.replicas.give_up(self.replica, InvariantBroken("bug")), ["closed"]),
            (lambda: self.replicas.delete(1), []),
        ):
            event()
            self.assertEqual(
                ([each.state for each in self.replicas.damaged()], self.replicas.count_corrupt()), (states, len(states))
            )

    def test_membership_changes_are_no_lag(self):
        """If this failed, a consumer at the end would seem to lag, or one before it would not."""
        for in_marker in (False, True):
            self.setUp()
            append(self.replica, 0)
            self.node.run()
            self.replica.members.change({ME}, {N2}, in_marker)
            self.node.run()
            self.assertEqual(
                (self.replica.members.learners, self.replica.high_watermark, self.replica.records_end),
                ((N2,), 1 if in_marker else 2, 1),
            )

    def test_only_a_full_disk_is_tolerated(self):
        """If this failed, retention would report a step that it has not made, or hide a failing disk."""
        append(self.replica, 0)
        self.assertFalse(self.replica.roll())
        self.node.run()
        for name, call in (
            ("roll", self.replica.roll),
            ("delete_before", partial(self.replica.begin_at, Position(1, 1), 1, b"", b"")),
        ):
            self.patch(NebulaLog, name, Mock(side_effect=OSError(errno.ENOSPC, "full")))
            self.assertFalse(call())
            self.patch(NebulaLog, name, Mock(side_effect=OSError(errno.EIO, "failed")))
            self.assertRaises(OSError, call)

    def test_the_limits_of_a_tail_reader(self):
        """If this failed, a queue would deliver uncommitted records, or skip some."""
        for sequence in range(5):
            append(self.replica, sequence)
        self.node.run()
        reader, size = TailReader(self.replica), len(batch(0))
        for first, count, max_bytes, below, end in (
            (0, 2, 999, 5, 2),
            (2, 9, 999, 3, 3),
            (3, 9, 1, 5, 4),
            (1, 9, 2 * size, 5, 3),
            (5, 1, 999, 5, 5),
        ):
            batches, found = reader.take(first, count, max_bytes, below)
            self.assertEqual(([read_header(each).base_offset for each in batches], found), ([*range(first, end)], end))


class DormantReadTests(SynchronousTestCase):
    """A dormant leader of five voters."""

    def setUp(self):
        voters, self.answers = [Voter(name, "i") for name in "abcde"], [Deferred() for _ in range(4)]
        self.replica = Mock(
            group=1, term=1, raft=SimpleNamespace(voters=voters), confirmed=Mock(side_effect=NotLeading)
        )
        unused, turns = iter(self.answers), []
        reads = DormantReads(
            SimpleNamespace(me=voters[0]),
            SimpleNamespace(reached=lambda _voter: True),
            float,
            turns.append,
            lambda *_: next(unused),
        )
        self.done = reads.confirmed(self.replica)
        turns.pop()()
        self.answers[0].callback([])

    def test_a_majority_confirms(self):
        """If this failed, a leader in a minority would serve reads."""
        self.assertNoResult(self.done)
        self.answers[1].callback([])
        self.successResultOf(self.done)

    def test_other_outcomes_confirm_nothing(self):
        """If this failed, a refusal, a lost call or an earlier term would confirm a leadership."""
        for changes, answer in (({}, [1]), ({}, Failure(NebulaError())), ({"term": 2}, []), ({"elected": False}, [])):
            self.setUp()
            self.replica.configure_mock(**changes)
            self.answers[1].callback(answer)
            self.failureResultOf(self.done, NotLeading)


class RequestedMarkerTests(SynchronousTestCase):
    def test_a_declined_marker_is_not_acknowledged(self):
        """If this failed, a transaction would complete without its marker."""
        for is_committed in (True, False):
            markers, done, declined = RequestedMarkers(), Mock(), Mock()
            markers.request(1, b"", done, declined)
            markers.settle((markers.take()[0][0], is_committed))
            self.assertEqual((done.called, declined.called, markers.take()), (is_committed, not is_committed, []))
