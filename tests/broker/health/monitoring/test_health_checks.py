"""The conditions that a node reports as health problems, and those that it does not. `tests.cli.test_alerts` has each
kind at real nodes."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.lag import PartitionLag
from nebula.broker.health.monitoring.health_checks import (
    CHECK_INTERVAL_S,
    HANGING_TRANSACTION_S,
    HealthChecks,
    describe_inactive_group,
)
from nebula.broker.replicas.repair import Damage
from nebula.cluster.producers import PartitionTransactions
from nebula.model import TopicPartition

TIER = "quick"

HOUR = 3600


class HealthProblemTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.now, self.free, self.open = 0.0, 800.0, PartitionTransactions()
        clock = SimpleNamespace(
            seconds=lambda: self.now,
            wall_ms=lambda: int(self.now * 1000),
            tick=lambda *_: None,
            ahead_s=lambda: {"n1": 0},
            doubt_ms=int,
        )
        cluster = SimpleNamespace(
            me=SimpleNamespace(node="n1"), state=SimpleNamespace(nodes={}, topics=SimpleNamespace(topics={}))
        )
        self.damaged = []
        self.replica = SimpleNamespace(
            tp=TopicPartition("bills", 0),
            stopped=False,
            had_open_transactions=True,
            serving=False,
            producers=SimpleNamespace(state=SimpleNamespace(transactions=self.open)),
        )
        replicas = SimpleNamespace(by_name={TopicPartition("bills", 0): self.replica}, damaged=lambda: self.damaged)
        nothing = SimpleNamespace(shards=list, recent=list, blocked_dead_letters=list, lasting_limits=list)
        nothing.by_group, nothing.problems = dict, list
        self.unwritable, self.refused = [], []
        nothing.refused_states = lambda: self.refused
        nothing.unwritable_states = lambda: self.unwritable
        self.troubles = HealthChecks(
            clock=clock,
            cluster=cluster,
            replicas=replicas,
            links=None,
            groups=nothing,
            lag=nothing,
            shares=nothing,
            turns=nothing,
            certificates=list,
            room=lambda: (self.free, 1000),
        )

    def after(self, seconds: float, taken_each_hour: float = 0) -> list[str]:
        for _ in range(int(seconds / CHECK_INTERVAL_S)):
            self.troubles.tick()
            self.now += CHECK_INTERVAL_S
            self.free -= taken_each_hour * CHECK_INTERVAL_S / HOUR
        return [problem["text"] for problem in self.troubles.all()]

    def test_the_pace_of_a_disk(self) -> None:
        """If this failed, a burst of a few minutes would raise an alert,
        or a disk that will be full by morning would not."""
        self.assertEqual(self.after(HOUR / 2, 100), [])
        self.assertEqual(
            self.after(HOUR / 2, 100), ["The disk of n1 (30%) is filling up: at this rate it will be full in 7 hours."]
        )
        self.assertEqual(self.after(3 * HOUR, 10), [])

    def test_damaged_replicas(self) -> None:
        """If this failed, `doctor` would say that everything works while a replica is closed, or is being repaired."""
        self.damaged = [
            Damage("bills-0", state, "a bad sector") for state in ("closed", "only copy", "repairing", "quarantined")
        ]
        self.assertEqual(self.after(0)[0], "The replica of bills-0 on n1 is closed: a bad sector.")
        self.assertEqual([problem["status"] for problem in self.troubles.all()], ["bad", "bad", "warn", "warn"])

    def test_an_unwritable_share_state_is_a_bad_problem(self):
        """If this failed, `doctor` would say that everything works while a queue stores no acknowledgements."""
        self.unwritable = [("workers", SimpleNamespace(replica=SimpleNamespace(name="jobs-0"), code=15))]
        [problem] = self.troubles.all()
        self.assertEqual((problem["kind"], problem["about"], problem["status"]), ("share_state", "workers", "bad"))
        self.assertIn("cannot store its acknowledgements for jobs-0", problem["text"])

    def test_a_refused_share_state_is_a_bad_problem(self):
        """If this failed, `doctor` would say that everything works while a queue gets no partitions."""
        self.refused = [("workers", "The cause.")]
        [problem] = self.troubles.all()
        self.assertEqual((problem["about"], problem["status"], problem["text"]), ("workers", "bad", "The cause."))

    def test_a_transaction(self) -> None:
        """If this failed, a producer that is always in some transaction would be said to hang,
        or a new leader would start over."""
        self.open.add(7, 100)
        self.assertEqual(self.after(HANGING_TRANSACTION_S), [], "its leader tells of it")
        self.replica.serving = True
        self.assertIn(
            "producer 7 has been hanging for 20 minutes: read_committed consumers are blocked in bills-0 at offset 100",
            self.after(0)[0],
        )
        self.open.open[7] = 200
        self.assertEqual(self.after(HANGING_TRANSACTION_S / 2), [])

    def test_unread_groups(self) -> None:
        """If this failed, a group would be called unread that is up to date, has just restarted,
        or commits without members."""
        now_ms, late = 10 * HOUR * 1000, [PartitionLag("g", "t", 0, 5, 8, 2.0 * HOUR)]
        group = {"members": {}, "since_ms": 0, "offsets": {("t", 0): SimpleNamespace(time_ms=0)}}
        self.assertEqual(
            describe_inactive_group(SimpleNamespace(**group), late, now_ms),
            "no active consumers: lag of 3 records, the oldest 2 hours old",
        )
        self.assertIsNone(describe_inactive_group(SimpleNamespace(**group), [late[0]._replace(committed=8)], now_ms))
        for other in (
            {"members": {"m": 1}},
            {"since_ms": now_ms - 1000},
            {"offsets": {("t", 0): SimpleNamespace(time_ms=now_ms)}},
        ):
            self.assertIsNone(describe_inactive_group(SimpleNamespace(**group | other), late, now_ms), other)

    def test_the_time_until_the_disk_is_full(self):
        """If this failed, an outage of the object store would be reported with a wrong deadline."""
        self.after(HOUR)
        self.assertIsNone(self.troubles.full_in_s(0))
        self.after(HOUR, 100)
        self.assertEqual([round(self.troubles.full_in_s(since) / HOUR) for since in (0, HOUR)], [14, 7])
