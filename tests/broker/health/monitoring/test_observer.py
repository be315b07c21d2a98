"""The observer's handling of notifications."""

from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.observer import Observer
from nebula.cluster.groups import Cause, Rebalance
from nebula.model import TopicPartition, Voter
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.support.simulator.host import ManualHost

TIER = "quick"


class ObserverTests(SynchronousTestCase):
    """The observer without a node."""

    def test_the_reason_for_a_missing_leader(self) -> None:
        """If this fails, a process that was killed is told to have been silent for "inf s",
        which nobody understands, and no JSON can have."""
        silence = {"n1": float("inf"), "n2": 0.25, "n3": None}
        observer = Observer("n4", silence.get, Mock(), tuple)
        replica = Mock(leader=None, leads=False, term=2)
        replica.name = "orders-0"
        for name in silence:
            observer.leader_changed(replica, (1, Voter(name, "disk")))
        causes = [event["cause"] for event in observer.recent]
        self.assertEqual(causes, ["the process of n1 has ended", "0.250 s since n2 was heard", None])
        fields = [(event.get("has_exited"), event.get("silence_s")) for event in observer.recent]
        self.assertEqual(fields, [(True, None), (False, 0.25), (None, None)])

    def test_a_record_in_the_turn_of_the_election(self) -> None:
        """If this fails, where a publish waits for the new leader,
        nobody is told that the change of leaders is over."""
        node, observer = ManualHost(), Observer("n1", lambda _name: None, Mock(), tuple)
        replica = node.open(1, place=TopicPartition("t", 0))
        node.run()
        node.replicas.listen(observer)
        for end in range(2):
            replica.step_down()
            node.run()
            replica.raft.campaign()
            replica.tick(node.now)
            while not replica.leads:
                node.turns.pop(0)()
            batch = build_batch([(None, b"v", (), 0)])
            replica.append(batch, read_header(batch))
            node.run()
            self.assertEqual([observer.recent[-1][key] for key in ("type", "offset")], ["publishes", end])

    def test_the_start_and_end_of_a_rebalance_are_reported(self) -> None:
        """If this fails, nobody sees whether a rebalance came to an end."""
        observer = Observer("n1", lambda _name: None, Mock(), tuple)
        row = Rebalance("g", 0.0, 3, 2, Cause.OTHER, "why")
        observer.rebalanced(row)
        row.over, row.ended_with = 1.5, 4
        observer.rebalanced(row)
        first, second = observer.recent
        self.assertEqual(
            (first["type"], first["term"], first["from"], first["to"]), ("rebalance", 3, "2 members", None)
        )
        self.assertEqual(
            (second["type"], second["term"], second["to"], second["cause"]), ("rebalanced", 4, "4 members", "why")
        )
