"""The data that must be durable or committed before a replica acknowledges, serves or deletes records."""

import errno
from functools import partial
from types import SimpleNamespace
from unittest import mock
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.space import Room
from nebula.broker.replicas.appends import ReplicasLost
from nebula.broker.replicas.confirmation import DormantReads, UnconfirmedLeaders
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.host import HAND_OVER_S
from nebula.broker.replicas.replica_state import ReplicaState
from nebula.broker.replicas.requested_markers import RequestedMarkers
from nebula.broker.replicas.tail_reader import TailReader
from nebula.model import START, DiskFull, InvariantBroken, NebulaError, NotLeading, Position, TopicPartition, Voter
from nebula.raft import messages as m
from nebula.records.batch import read_header, stamp, walk
from nebula.records.control import TransactionEnd, end_batch, term_marker
from nebula.records.entries import Run
from nebula.records.record import build_batch
from nebula.storage import CorruptLog, NebulaLog
from tests.broker.replicas.test_pauses import N1, N2, N3, Three
from tests.broker.replicas.test_replica import batch
from tests.support.simulator.file_system import Worst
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
            (self.node.drain, "space", SimpleNamespace(full=True, room=Room.BALLOTS), DiskFull),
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

    def test_only_the_committed_strict_write_is_reported_as_lost(self):
        """If this failed, a write that three replicas have would fail, or an uncommitted one be called committed."""
        self.replica.min_durable = 3
        on_three, on_two, on_one = (append(self.replica, sequence) for sequence in range(3))
        self.hear(N3, m.AppendReply(1, Position(1, 1), 0))
        self.replica.raft.lead.peers[N3].heard -= 5
        self.acknowledge(2)
        self.assertEqual(self.successResultOf(on_three), 0)
        self.failureResultOf(on_two, ReplicasLost)
        self.assertNoResult(on_one)

    def test_a_stopped_leader_serves_nothing(self):
        """If this failed, a deleted or broken replica would serve requests until its files are closed."""
        self.replica.stopped = True
        self.assertEqual((self.replica.leads, self.replica.elected, self.replica.serving), (False, False, False))
        self.assertIsNone(self.node.drain.call_replica(self.replica, self.fail))

    def test_a_doubted_leader_deletes_nothing(self):
        """If this failed, a leader that may have been replaced during a pause would accept DeleteRecords."""
        self.commit(1)
        self.replica.doubted = True
        self.assertRaises(NotLeading, self.replica.delete_records, 1)

    def test_the_log_start_and_compaction_end_at_the_commit(self):
        """If this failed, uncommitted records would count as deleted or as compacted."""
        self.commit(1)
        uncommitted = append(self.replica, 1)
        self.hear(N2, m.Heartbeat(2, START, 0, start=2, settled=2))
        self.failureResultOf(uncommitted, NotLeading)
        self.assertEqual((self.replica.log_start, self.replica.compacted), (1, 1))

    def test_a_commit_that_the_full_disk_lacks_is_not_served(self):
        """If this failed, a leader would acknowledge and offer a record that it cannot read."""
        done = append(self.replica, 0)
        self.node.drain.space.full, self.node.drain.space.room = True, Room.STATE
        self.acknowledge(1)
        self.hear(N3, m.AppendReply(1, Position(1, 1), 0))
        self.assertEqual((self.replica.commit.offset, self.replica.high_watermark), (1, 0))
        self.assertNoResult(done)

    def test_each_open_request_keeps_the_group_awake(self):
        """If this failed, a group would become dormant while a read or a deletion waits for it."""
        for request in (
            lambda: self.replica.confirmed(),
            lambda: self.replica.delete_records(0),
            lambda: self.replica.follow_start(1),
        ):
            self.setUp()
            self.commit(1)
            self.assertFalse(self.replica.busy)
            request()
            self.assertTrue(self.replica.busy)

    def test_a_follower_that_has_the_commit_has_caught_up(self):
        """If this failed, a follower that has lacked a committed record for an unknown time could become a voter."""
        self.commit(2)
        for offset in (1, 2):
            self.hear(N3, m.AppendReply(1, Position(1, offset), 0))
            self.assertEqual(self.replica.members.has_caught_up(N3), offset == 2)

    def test_a_confirmation_fails_if_the_leader_returns_in_a_later_term(self):
        """If this failed, requests of one leadership would be completed by the next."""
        done = self.replica.confirmed()
        self.node.run()
        raft = self.replica.raft
        raft.step_down()
        raft.elector.stand()
        raft.ballot_persisted(raft.ballot)
        self.hear(N2, m.VoteReply(2, True))
        self.assertTrue(self.replica.leads)
        self.failureResultOf(done, NotLeading)

    def stand_with_records(self):
        """Append a record before and during a re-election, and return the two requests."""
        before = append(self.replica, 0)
        self.node.run()
        self.replica.members.change(set(self.replica.members.voters), set(), in_marker=True)
        self.node.run()
        during = append(self.replica, 1)
        self.node.run()
        self.assertEqual((self.replica.term, self.replica.serving), (1, True))
        return before, during

    def test_requests_outlast_a_reelection(self):
        """If this failed, each step of a reassignment would make producers repeat, reorder or lose records."""
        requests, read = self.stand_with_records(), self.replica.confirmed()
        self.hear(N2, m.VoteReply(2, True))
        self.hear(N2, m.AppendReply(2, Position(1, 2), 0))
        for request in (*requests, read):
            self.assertNoResult(request)
        self.hear(N2, m.AppendReply(2, Position(2, 2), self.replica.raft.lead.round))
        self.assertEqual([*map(self.successResultOf, (*requests, read))], [0, 1, None])
        self.assertEqual((self.replica.term, self.replica.first_led_term, self.replica.high_watermark), (2, 1, 2))

    def test_requests_fail_with_a_lost_reelection(self):
        """If this failed, the commit of a rival would acknowledge records that it has replaced."""
        requests = self.stand_with_records()
        self.hear(N2, m.Heartbeat(2, Position(1, 0), 0, 0, 0))
        self.assertEqual((self.replica.leader, self.replica.first_led_term), (N2, -1))
        for request in requests:
            self.failureResultOf(request, NotLeading)


class DurabilityTests(SynchronousTestCase):
    def test_acknowledged_records_survive_a_power_cut(self):
        """If this failed, a sync round would omit a segment or its name."""
        for count in range(1, 7):
            node = ManualHost()
            replica = node.open(1, 200)
            for sequence in range(count):
                done = append(replica, sequence)
                node.run()
                self.successResultOf(done)
            node.disk.crash(Worst())
            self.assertEqual(ManualHost(node.disk).open(1).high_watermark, count)

    def test_a_vote_survives_a_power_cut(self):
        """If this failed, a node could vote twice in one term."""
        for has_copy in (False, True):  # the creation of the copy makes a node's first ballot durable by itself
            node = Three()
            if has_copy:
                node.ballots.add_copy()
            node.elect()
            node.disk.crash(Worst())
            self.assertEqual(ManualHost(node.disk, N1).ballots.ballots.get(1), (1, N1))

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

    def test_the_report_of_damage_skips_intact_replicas(self):
        """If this failed, each health check would visit all partitions in one reactor turn."""
        self.node.open(2)
        self.replica.read_failed(CorruptLog("rot"))
        visited = []
        self.patch(ReplicaState, "is_quarantined_for_corruption", property(visited.append))
        self.assertEqual((self.replicas.count_corrupt(), visited), (1, [self.replica]))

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
            offsets = [header.base_offset for each in batches for _at, header in walk(each)]
            self.assertEqual((offsets, found), ([*range(first, end)], end))

    def test_a_sweep_finds_logs_that_are_not_open(self):
        """If this failed, the files of a topic that was deleted while the node was down would stay."""
        for group in (2, 11):
            self.node.open(group)
        self.replicas.close()
        replicas = ManualHost(self.node.disk).replicas
        replicas.sweep({11}, 12)
        self.assertEqual(replicas.held(), [11])

    def test_a_late_failure_spares_the_reopened_replica(self):
        """If this failed, the failure of a deleted replica would stop its successor in the same group."""
        self.replicas.delete(1)
        successor = self.replicas.open(1, "t-0", (), None, 1 << 20)
        self.replicas.give_up(self.replica, InvariantBroken("late"))
        self.assertEqual((self.replicas.groups, self.replicas.count_corrupt()), ({1: successor}, 0))

    def test_a_full_disk_stops_only_new_logs_and_records(self):
        """If this failed, a full disk would close existing logs, or keep the controller from deleting topics."""
        controller = self.node.open(CONTROLLER)
        space = self.node.drain.space
        space.full, space.room = True, Room.BALLOTS
        done = append(controller, 0)
        self.node.run()
        self.successResultOf(done)
        self.assertEqual(
            [self.replicas.try_open(group, "t-0", (ME,), None, 1000) for group in (1, 2)], [self.replica, None]
        )
        self.assertEqual(self.replicas.without_room, {2})
        space.full, space.room = False, Room.PRODUCERS
        self.replicas.try_open(2, "t-0", (ME,), None, 1000)
        self.assertEqual(self.replicas.without_room, set())

    def test_a_restart_keeps_the_vote(self):
        """If this failed, a restarted replica could vote twice in one term."""
        self.node.ballots.append([(2, 5, N2)])
        ballot = ManualHost(self.node.disk).replicas.open(2, "u-0", (ME, N2, N3), None, 1000, term=3).raft.ballot
        self.assertEqual((ballot.term, ballot.voted_for), (5, N2))

    def test_producer_state_is_not_saved_ahead_of_the_log(self):
        """If this failed, a snapshot would make a retry of an unwritten batch look like a duplicate."""
        append(self.replica, 0)
        self.assertIsNone(self.replica.producers.encode())
        self.node.run()
        self.assertIsNotNone(self.replica.producers.encode())

    def test_only_schedule_topics_check_schedules(self):
        """If this failed, clients could write schedules without their checks."""
        for group, name in enumerate(("u", "__consumer_offsets", "__schedules.t"), 2):
            admission = self.node.open(group, place=TopicPartition(name, 0)).admit({})
            self.assertEqual(bool(admission.check_schedules), name == "__schedules.t")

    def test_a_tail_reader_refuses_markers_and_parts_of_batches(self):
        """If this failed, a share group would get a control batch, or a batch that crosses its limit."""
        pair = build_batch([(None, b"v", (), 0)] * 2)
        self.replica.append(pair, read_header(pair))
        self.replica.appends.end_transaction(end_batch(7, 0, TransactionEnd(True, 0), 0), Mock())
        self.node.run()
        reader = TailReader(self.replica)
        self.assertEqual(
            [reader.take(first, 1, 999, below)[1] for first, below in ((0, 3), (1, 1), (0, 1), (2, 3))], [2, 1, 0, 2]
        )
        self.assertEqual(reader.take(0, 3, 999, 3), ([], 0))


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


class DoubtedLeaderTests(SynchronousTestCase):
    def setUp(self):
        self.now, self.reached, self.confirmation = 0.0, False, Deferred()
        self.replica = Three().elect()
        presence = SimpleNamespace(reaches_majority=lambda *_: self.reached)
        self.leaders = UnconfirmedLeaders(presence, lambda _replica: self.confirmation, Mock(), lambda: self.now, 2.0)
        self.leaders.doubt([self.replica])

    def test_it_steps_down_in_time_without_a_majority(self):
        """If this failed, repeated pauses would keep an isolated leader in office."""
        for now, leads in ((1.9, True), (2.0, False)):
            self.now = now
            self.leaders.doubt([self.replica])
            self.leaders.tick()
            self.assertEqual((self.replica.leads, self.replica.doubted), (leads, True))

    def test_only_the_confirmation_ends_the_doubt(self):
        """If this failed, a leader would serve reads as soon as it has connections to its followers."""
        self.reached = True
        self.leaders.tick()
        self.assertTrue(self.replica.doubted)
        self.confirmation.callback(None)
        self.assertFalse(self.replica.doubted)

    def test_a_leader_that_is_no_voter_does_not_count_itself(self):
        """If this failed, a leader that is being removed would confirm a read with half of the voters."""
        replica, turns = Mock(raft=SimpleNamespace(voters=(N2, N3))), []
        answers = {N2: Deferred(), N3: Deferred()}
        done = DormantReads(
            SimpleNamespace(me=N1), Mock(), float, turns.append, lambda voter, _: answers[voter]
        ).confirmed(replica)
        turns.pop()()
        for answer in answers.values():
            self.assertNoResult(done)
            answer.callback([])
        self.successResultOf(done)
