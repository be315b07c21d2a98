"""The permits with which a partition leader accepts transactional batches without asking the coordinator."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.verified_partitions import VerifiedPartitions
from nebula.cluster.transactions import ProducerEpoch

TIER = "quick"

PRODUCER = ProducerEpoch(7, 3)
A, B, C, NOT_PERMITTED = PARTITIONS = [("t", index) for index in range(4)]


class PermitTests(SynchronousTestCase):
    def learn(self, meanwhile=lambda: None, is_delegation=True):
        """Begin anew with a permit for A, B and C. `meanwhile` runs while the coordinator's response is in flight."""
        replicas = [SimpleNamespace(group=group, tp=tp) for group, tp in enumerate(PARTITIONS)]
        self.verified = VerifiedPartitions(
            SimpleNamespace(groups=replicas, by_name={each.tp: each for each in replicas})
        )
        response = Deferred()
        Deferred.fromCoroutine(self.verified.learn("x", PRODUCER, lambda: response, is_delegation=is_delegation))
        meanwhile()
        response.callback([A, B, C])

    def test_a_permit_covers_only_its_transaction_and_its_partitions(self):
        """If this failed, a batch would be accepted in a partition that gets no marker."""
        self.learn()
        for request in (
            ("y", PRODUCER, [A]),
            *(("x", ProducerEpoch(*other), [A]) for other in ((7, 2), (7, 4), (8, 3))),
            ("x", PRODUCER, [A, NOT_PERMITTED]),
            ("x", PRODUCER, [A, ("elsewhere", 0)]),
        ):
            self.assertFalse(self.verified.use(*request), request)
        self.assertTrue(self.verified.use("x", PRODUCER, [B, C]))
        self.assertEqual([self.verified.recall("x", *PRODUCER) for _ in range(2)], [[B, C], None])

    def test_events_that_end_a_permit(self):
        """If this failed, a late batch could open a transaction that has ended."""
        for event in (
            lambda: self.verified.ending(*PRODUCER),
            lambda: self.verified.closing(None),
            lambda: self.verified.leader_changed(None, (0, None)),
        ):
            self.learn()
            event()
            self.assertFalse(self.verified.use("x", PRODUCER, [A]))
            self.learn(event, is_delegation=False)
            self.assertFalse(self.verified.use("x", PRODUCER, [A]))

    def test_an_awaited_delegation_outlasts_only_the_previous_transactions_marker(self):
        """If this failed, a permit would survive its own transaction, whose marker has the next epoch."""
        for epoch, is_kept in ((PRODUCER.epoch, True), (PRODUCER.epoch + 1, False)):
            self.learn(lambda epoch=epoch: self.verified.ending(PRODUCER.producer_id, epoch))
            self.assertEqual(self.verified.use("x", PRODUCER, [A]), is_kept)
