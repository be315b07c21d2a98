"""A member of a cluster that gets thousands of new partitions."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.membership import BUSY_PAUSE_S, LED_WITHIN_S, MAX_REOPENS_AT_ONCE, UNLED, ClusterMembership
from nebula.cluster.commands import CreateTopic
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"


class StartTests(SynchronousTestCase):
    """A node that has many replicas on its disk."""

    def test_other_work_continues(self) -> None:
        """If this failed, a node with thousands of partitions would not answer `/healthz` for minutes after its
        start, and be killed."""
        disk, count = SimulatedDisk(), 2 * MAX_REOPENS_AT_ONCE + 1
        node = ManualBroker(disk)
        node.submit(CreateTopic("t", "t", ((0, ("n1",)),) * count))
        while len(node.replicas.by_name) < count:
            node.step_on()
        turns: list[int] = []
        original = ClusterMembership._reopen

        def counted(member: ClusterMembership, files: Any) -> None:
            turns.append(len(member._host.replicas.groups))
            original(member, files)

        self.patch(ClusterMembership, "_reopen", counted)
        again = ManualBroker(disk)
        while len(again.replicas.by_name) < count:
            again.step_on()
        self.assertEqual(turns[:2], [1 + MAX_REOPENS_AT_ONCE, 1 + 2 * MAX_REOPENS_AT_ONCE])
        again.step_on()
        self.assertEqual({replica.leads for replica in again.replicas.groups.values()}, {True})


class NewPartitionsTests(SynchronousTestCase):
    """The number of replicas that are created at a time."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.replicas: Any = SimpleNamespace(crowded=True, active={})
        self.member: Any = ClusterMembership.__new__(ClusterMembership)
        self.member.view = SimpleNamespace(advanced=lambda: None)
        self.member._clock = self.clock
        self.member._host = SimpleNamespace(replicas=self.replicas, drain=SimpleNamespace(stopped=False))
        self.lots = 0

    def lot(self) -> None:
        self.lots += 1

    def awake(self, count: int, leader: str | None) -> None:
        self.replicas.active = {group: SimpleNamespace(leader=leader) for group in range(count)}

    def test_elections_come_first(self) -> None:
        """If this failed, busy nodes would make so many partitions that none of them gets a leader."""
        self.awake(UNLED + 1, None)
        self.member._later(self.lot, True)
        self.clock.pump([BUSY_PAUSE_S] * 5)
        self.assertEqual(self.lots, 0)
        self.awake(1000, "n1")
        self.clock.advance(BUSY_PAUSE_S)
        self.assertEqual(self.lots, 1)

    def test_groups_that_cannot_be_led(self) -> None:
        """If this failed, partitions whose nodes are down would keep new ones from being made."""
        self.awake(UNLED + 1, None)
        self.member._later(self.lot, True)
        self.clock.pump([BUSY_PAUSE_S] * (int(LED_WITHIN_S / BUSY_PAUSE_S) + 2))
        self.assertEqual(self.lots, 1)

    def test_replicas_that_are_already_open(self) -> None:
        """If this failed, a start would repeatedly wait for replicas that are already open."""
        self.awake(UNLED + 1, None)
        self.member._later(self.lot, False)
        self.clock.advance(0)
        self.assertEqual(self.lots, 1)
