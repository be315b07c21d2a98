"""When a follower agrees with its dormant leader. Its agreement confirms reads, and can count as an acknowledgement."""

from itertools import product
from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.calls import announce_resignations, announce_steady, confirm_leaderships, propose_dormancy
from nebula.cluster.producers import ProducerState
from nebula.model import START, Position, Voter
from nebula.raft import messages as m
from nebula.records.batch import read_header
from nebula.records.control import term_marker
from nebula.records.entries import Run, StartRecord
from nebula.storage import NotLocal
from tests.broker.replicas.test_overtaken import data
from tests.broker.replicas.test_pauses import N2, N3, Three
from tests.broker.replicas.test_transactions import record

TIER = "quick"


class AgreementTests(SynchronousTestCase):
    """n1 follows n2 in term 2, and has one committed record."""

    def setUp(self):
        self.node = Three()
        self.replica = self.node.replica
        self.node.serve_peers(self.node.peer_calls)
        chunks, end = (term_marker(2, 0, 0), data(2, 0)), Position(2, 1)
        self.node.hear(N2, m.Append(2, START, Run(chunks, end, sum(map(len, chunks))), end, 0))
        self.node.run()

    def ask(self, *call):
        return self.successResultOf(self.node.peer_calls.ask("n1", *call))

    def is_steady(self, leader=N2, group=1, term=2, offset=1, start=0):
        return not self.ask(announce_steady, leader, [(group, term, 2, offset, start, 1)])[0]

    def is_idle(self, leader=N2, group=1, term=2, offset=1, start=0):
        return not self.ask(propose_dormancy, leader, [(group, term, (2, offset), start)])

    def test_only_the_same_state_is_accepted(self):
        """If this failed, a deposed leader would serve reads, or a follower would miss records."""
        for agrees, other in product(
            (self.is_steady, self.is_idle),
            ({}, {"leader": N3}, {"group": 2}, {"term": 1}, {"term": 3}, {"offset": 2}, {"start": 1}),
        ):
            self.setUp()
            self.assertEqual((agrees(**other), self.replica.dormant), (not other, not other), (agrees, other))
            self.assertEqual(
                (self.replica.term, self.replica.compacted),
                (max(2, other.get("term", 2)), int(agrees == self.is_steady and not other)),
            )

    def test_a_leader_that_is_gone_is_refused(self):
        """If this failed, a late call would let a group sleep without a leader."""
        self.node.presence.met(Voter("n2", "new disk"))
        self.assertEqual((self.is_steady(), self.is_idle()), (False, False))

    def test_a_leader_with_an_earlier_log_start_is_refused(self):
        """If this failed, a new leader would keep serving deleted records."""
        self.replica.follow_start(1)
        self.replica.begin_at(START, 1, b"", b"")
        self.node.run()
        self.assertEqual(
            [agrees(start=start) for start in (0, 1) for agrees in (self.is_idle, self.is_steady)],
            [False, False, True, True],
        )

    def test_an_unsynced_record_is_not_confirmed(self):
        """If this failed, a leader would count a record that the follower can still lose."""
        self.node.request = lambda *_: None
        batch, end = data(2, 1), Position(2, 2)
        self.node.hear(N2, m.Append(2, Position(2, 1), Run((batch,), end, len(batch)), end, 0))
        self.node.run()
        self.assertFalse(self.is_idle(offset=2))

    def test_an_installed_start_does_not_move_back(self):
        """If this failed, a replica would offer tiered records whose objects are deleted."""
        self.replica.begin_at(START, 1, b"", b"")
        self.node.hear(
            N2, m.Install(2, StartRecord(Position(2, 9), ((2, 0),), self.replica.members.voters, (), b"", b"", 0, True))
        )
        self.node.run()
        replica = self.replica
        self.assertEqual((replica.log_start, replica.local_start, replica.has_cold_records), (1, 9, True))
        for read in (replica.await_batches(8, 1, 9), replica.offset_for_time(0), replica.max_timestamp()):
            self.failureResultOf(Deferred.fromCoroutine(read), NotLocal)
        replica.tier = SimpleNamespace(read=lambda *_: "cold")
        self.assertEqual((replica.batches_at(8, 1, 9), replica.batches_at(9, 1, 9).chunks), ("cold", []))

    def test_only_the_leader_resigns_or_confirms(self):
        """If this failed, a follower would confirm a leadership, or another node could depose the leader."""
        self.assertTrue(self.is_steady())
        self.assertEqual(self.ask(confirm_leaderships, [(1, 2), (9, 2)], False), [(1, 2), (9, 2)])
        for sender, term, leader in ((N3, 2, N2), (N2, 3, N2), (N2, 2, None)):
            self.ask(announce_resignations, sender, [(1, term)])
            self.assertEqual(self.replica.leader, leader)

    def test_a_stopped_replica_confirms_nothing(self):
        """If this failed, a broken replica would count toward the majority that confirms a read."""
        self.replica.stopped = True
        self.assertFalse(self.is_steady())

    def test_an_installed_start_brings_its_producers(self):
        """If this failed, a replica that starts over would forget open transactions, and accept duplicates."""
        state = ProducerState()
        state.append(read_header(record(7, 0)), Position(2, 5))
        self.node.hear(
            N2,
            m.Install(2, StartRecord(Position(2, 9), ((2, 0),), self.replica.members.voters, (), state.encode(), b"")),
        )
        self.node.run()
        self.assertEqual(
            (self.replica.producers.state.transactions.open, self.replica.had_open_transactions), ({7: 4}, True)
        )
