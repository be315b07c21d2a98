"""The choice of a link to cut, and the programs that run during link outages."""

from collections import Counter
from collections.abc import Sequence
from random import Random
from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.shard import coordinating_partition
from nebula.model import TopicPartition
from nebula.testing import processes
from nebula.testing.history.transactions import RecordedTransactions, TransactionOutcome
from nebula.testing.storm import copiers, transactors
from nebula.testing.storm.link_outages import draw_link, exposed_links
from nebula.testing.storm.transactors import LONG_OPEN_S, Alternating, Hold, coordinated_name
from nebula.testing.storm.world import Placement
from tests.testing.manual_time import ManualTime

TIER = "quick"

NODES = ("n1", "n2", "n3", "n4")
COORDINATOR = Placement("n1", ["n1", "n2", "n3"])
APART = Placement("n4", ["n2", "n3", "n4"])


class LinkTests(SynchronousTestCase):
    """Four nodes, of which n1 is the coordinator."""

    def test_exposed_links(self) -> None:
        """If this failed, outages would cut links at which a handover hides the late call."""
        self.assertEqual(exposed_links([COORDINATOR], [APART, APART]), [("n1", "n4")])
        for other in (Placement("n4", ["n1", "n2", "n4"]), APART._replace(leader="n2"), APART._replace(leader="")):
            self.assertEqual(exposed_links([COORDINATOR], [other]), [])

    def test_most_outages_cut_an_exposed_link(self) -> None:
        """If this failed, a short storm would rarely delay a marker, or some link would never be cut."""
        placements = {"__transaction_state": [COORDINATOR], "ledger": [APART]}
        links = Counter(frozenset(draw_link(placements, NODES, Random(seed))) for seed in range(500))
        self.assertGreater(links[frozenset(("n1", "n4"))], 350)
        self.assertEqual(len(links), 6)

    def test_before_the_topics_exist(self) -> None:
        """If this failed, the first outage of a storm could fail."""
        self.assertEqual(len(set(draw_link({}, NODES, Random(1)))), 2)

    def test_a_name_for_each_coordinator(self) -> None:
        """If this failed, a cut link would have no transaction and no new group at its ends."""
        names = [coordinated_name("queue", partition, 5) for partition in range(5)]
        self.assertEqual([coordinating_partition(name, 5) for name in names], [0, 1, 2, 3, 4])


class ScriptedTransactor:
    """A client and a clock. The writes of each transaction take the next of `delays`,
    and the program stops after the last."""

    def __init__(self, program: Alternating, delays: Sequence[float]) -> None:
        self.now = 0.0
        self.holds: list[float] = []
        self._program = program
        self._delays = list(delays)

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.holds.append(seconds)
        self.now += seconds

    def write(self, _name: bytes, _partitions: Sequence[int], commit: bool, hold: Hold) -> bool:
        self.now += self._delays.pop(0)
        if not self._delays:
            self._program.stop.set()
        hold()
        return commit

    def close(self) -> None:
        """Do nothing, because the fake has no resources."""


class AlternatingTests(SynchronousTestCase):
    def test_a_delayed_transaction_stays_open(self) -> None:
        """If this failed, a late marker would find no open transaction, or one with the same outcome."""
        recorded = RecordedTransactions()
        program = Alternating("p", "scripted", "", recorded, Random(1), 12)
        client = ScriptedTransactor(program, [0.1, 0.1, 3.0, 0.1])
        self.patch(transactors, "time", client)
        self.patch(transactors, "TRANSACTORS", {"scripted": lambda *_given: client})
        program.run()
        self.assertEqual(
            list(recorded.outcomes.values()), [TransactionOutcome.COMMITTED, TransactionOutcome.NOT_COMMITTED] * 2
        )
        self.assertEqual([seconds == LONG_OPEN_S for seconds in client.holds], [False, False, True, False])


class StalledCopyTests(SynchronousTestCase):
    def test_a_copy_that_does_not_commit(self) -> None:
        """If this failed, a storm would pass although an exactly-once copy never commits after the faults."""
        self.patch(copiers, "RESUME_S", 0.2)
        ManualTime(self, processes)
        self.patch(copiers, "_read_keys", lambda _world, _topic: [])
        client = SimpleNamespace(
            publish=lambda *_record, partition: {"offset": 7},
            group_offsets=lambda _group: {
                TopicPartition(copiers.SOURCE, n): 8 if n else 7 for n in range(copiers.PARTITIONS)
            },
        )
        world: Any = SimpleNamespace(client=client)
        (found,) = copiers.StormCopies(["nebula"], "", Random).judge(world)
        self.assertEqual((found.rule, found.where), ("copy stalled", "copy-by-nebula"))
