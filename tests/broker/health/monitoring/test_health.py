"""Readiness of a node with fake components: the requests to peers, and the evaluation of their responses."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import PeerGone
from nebula.broker.health.monitoring.health import GRACE_S, LOST_DISK, MAX_NAMED_REPLICAS, Health, led_high_watermarks
from nebula.model import Position, TopicPartition, Voter
from nebula.records.record import build_batch
from tests.support.simulator.calls import calls_through

TIER = "quick"

VOTERS = (Voter("n1", "disk-1"), Voter("n2", "disk-2"))


class Replica:
    """A partition, as far as it is looked at."""

    def __init__(self, name: str, group: int, end: int, serving: bool = False) -> None:
        self.name, self.group, self.serving = name, group, serving
        self.end_offset = end
        self.high_watermark = self.records_end = end
        self.log_start = self.compacted = 0
        self.members = SimpleNamespace(voters=VOTERS)
        self.stopped, self.leader = False, None
        self.quarantine: Position | None = None
        self.log: Any = self

    @property
    def end(self) -> Position:
        return Position(1, self.end_offset)

    def read_records_at(self, offset: int, _most: int, _below: int) -> list[bytes]:
        """A batch of one record of the time of its offset, in seconds."""
        return [bytes(build_batch([(None, b"", (), offset * 1000)]))]


class StandIn(SynchronousTestCase):
    """Node n1; n2 leads what n1 does not."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.replicas = {group: Replica(f"t-{group}", group, 10) for group in (1, 2)}
        self.leaders: dict[int, str | None] = {1: "n2", 2: "n2"}
        self.calls: list[tuple[str, str, Any]] = []
        self.answer: Any = lambda method, params: succeed([[group, 10] for group in params])
        self.others = {"n2": "disk-2"}
        self.peer_calls = calls_through(self.call)
        both = ("n1", "n2")
        topic = SimpleNamespace(partitions=[SimpleNamespace(group=group, replicas=both) for group in (1, 2)])
        self.cluster: Any = SimpleNamespace(
            me=VOTERS[0],
            formed=True,
            caught_up=True,
            live_leader=lambda group: (self.leaders[group], 1),
            state=SimpleNamespace(topics=SimpleNamespace(topics={"t": topic}), nodes=both, is_migrated=True),
            topic={"t": topic}.get,
            partition=lambda _group: SimpleNamespace(hosts=both, leaving=()),
            is_there=lambda name: name == "n1" or name in self.others,
            is_current_topic=lambda _name, _row: True,
            up=lambda: {"n1": VOTERS[0].incarnation, **self.others},
        )
        self.held: Any = SimpleNamespace(
            groups=self.replicas,
            by_name={TopicPartition("t", group - 1): replica for group, replica in self.replicas.items()},
        )

    def hellos(self) -> dict[str, Any]:
        return dict.fromkeys(self.others)

    def call(self, name: str, method: str, params: Any) -> Deferred[Any]:
        self.calls.append((name, method, params))
        return self.answer(method, params)


class ReadinessTests(StandIn):
    """/readyz."""

    def setUp(self) -> None:
        super().setUp()
        self.health = Health(
            cluster=self.cluster,
            replicas=self.held,
            links=self,
            clock=self.clock,
            awaited=lambda: "n2 is not there",
        )

    def test_ready(self) -> None:
        """If this fails, a node that has everything is kept out of service."""
        self.assertEqual(self.successResultOf(self.health.ready()), [])
        self.assertEqual(self.calls, [("n2", "ends", [1, 2])])

    def test_behind(self) -> None:
        """If this fails, a node is called ready while records that are committed are not on its disk."""
        self.replicas[2].end_offset = 7
        pending = self.health.ready()
        self.clock.pump([GRACE_S / 10] * 9)
        self.assertNoResult(pending)
        self.clock.pump([GRACE_S / 10] * 2)
        self.assertEqual(self.successResultOf(pending), ["not caught up: t-2 (3 records behind)"])

    def test_a_start_with_many_replicas(self) -> None:
        """If this failed, each probe would go through thousands of replicas twenty times,
        and keep the node from opening them."""
        topic = self.cluster.state.topics.topics["t"]
        placement = topic.partitions[0]
        checked: list[int] = []
        wrong = self.health._non_voting_reason

        def counted(group: int) -> str:
            checked.append(group)
            return wrong(group)

        self.health._non_voting_reason = counted  # type: ignore[method-assign]
        missing = range(100, 200)
        topic.partitions = (
            *topic.partitions,
            *(SimpleNamespace(**{**vars(placement), "group": group}) for group in missing),
        )
        pending = self.health.ready()
        checked.clear()
        self.clock.pump([GRACE_S / 10] * 9)
        self.assertNoResult(pending)
        self.assertEqual(checked, [199] * 9)
        self.clock.advance(GRACE_S)
        (line,) = self.successResultOf(pending)
        self.assertTrue(
            line.startswith("not open on this node") and line.endswith(f"and {100 - MAX_NAMED_REPLICAS} more"), line
        )

    def test_records_in_flight_are_no_lag(self) -> None:
        """If this fails, under load no node is ever ready."""
        self.replicas[2].end_offset = 9
        first, second = self.health.ready(), self.health.ready()
        self.clock.advance(0.06)
        self.replicas[2].end_offset = 10
        self.clock.advance(0.06)
        self.assertEqual((self.successResultOf(first), self.successResultOf(second)), ([], []))
        self.assertEqual(len(self.calls), 1)

    def lasting(self) -> list[str]:
        """Return the problems that remain after the grace period."""
        pending = self.health.ready()
        self.clock.pump([GRACE_S / 10] * 9)
        self.assertNoResult(pending)
        self.clock.pump([GRACE_S / 10] * 2)
        return self.successResultOf(pending)

    def test_no_leader(self) -> None:
        """If this fails, a node that is cut off treats itself as ready;
        or its response names thousands of partitions."""
        self.leaders[1] = None
        self.assertEqual(self.lasting(), ["no leader: t-1"])
        self.replicas.update({group: Replica(f"t-{group}", group, 0) for group in range(3, 1000)})
        self.leaders = dict.fromkeys(self.replicas)
        (line,) = self.lasting()
        self.assertTrue(line.endswith(f"and {999 - MAX_NAMED_REPLICAS} more"), line)

    def test_elections_of_many(self) -> None:
        """If this failed, each probe would ask for thousands of leaders twenty times, and hold up their elections."""
        self.replicas.update({group: Replica(f"t-{group}", group, 0) for group in range(3, 1000)})
        self.leaders = dict.fromkeys(self.replicas)
        checked: list[int] = []
        self.cluster.live_leader = lambda group: checked.append(group) or (self.leaders[group], 1)
        self.lasting()
        self.assertLess(len(checked), 2 * len(self.replicas))

    def test_metrics(self) -> None:
        """If this failed, the alert for partitions that take no records would never fire."""
        name = "nebula_partitions_without_leader"
        self.assertEqual([sample for sample in self.health.samples() if sample[0] == name], [])
        self.replicas[0] = Replica("controller", 0, 0)
        self.leaders = dict.fromkeys(self.replicas)
        samples = [sample[1:] for sample in self.health.samples() if sample[0] == name]
        self.assertEqual(samples, [(("controller",), 1), (("t",), 2)])

    def test_partitions_of_a_node_that_is_down(self) -> None:
        """If this failed, no alert would fire for a partition whose only replica is on a node that is down."""
        self.cluster.state.topics.topics = {
            "alone": SimpleNamespace(partitions=[SimpleNamespace(hosts=("n2",)), SimpleNamespace(hosts=("n1", "n2"))])
        }
        self.others = {}
        self.assertIn(("nebula_partitions_without_leader", ("alone",), 1), list(self.health.samples()))

    def test_the_controller_comes_first(self) -> None:
        """If this failed, a leaderless controller would be hidden behind "and 18 more" if its log was opened last."""
        self.replicas[0] = Replica("controller", 0, 0)
        self.leaders = dict.fromkeys(self.replicas)
        self.assertEqual(self.lasting(), ["no leader: controller, t-1, t-2"])

    def test_the_reason_for_a_missing_leader(self) -> None:
        """If this fails, a user who has to bring a partition back is not told which node to start,
        or that its disk is another one."""
        self.leaders[1] = None
        self.others["n2"] = "new"
        self.assertEqual(self.lasting(), [f"no leader: t-1; voters missing: n2 ({LOST_DISK})"])
        self.others.clear()
        self.assertIn("n2 (unreachable)", self.lasting()[0])

    def test_while_another_node_is_restarted(self) -> None:
        """If this fails, each restart in the cluster makes all other nodes unready for a moment, and an orchestrator
        takes them out of service."""
        self.leaders[1] = None
        self.answer = lambda *_: fail(PeerGone("n2 closed the connection before it responded"))
        pending = self.health.ready()
        self.clock.pump([GRACE_S / 10] * 5)
        self.assertNoResult(pending)
        self.leaders[1] = "n1"
        self.answer = lambda _method, params: succeed([[group, 10] for group in params])
        self.clock.advance(GRACE_S / 10)
        self.assertEqual(self.successResultOf(pending), [])

    def test_damage(self) -> None:
        """If this fails, a rolling restart continues to the next node while this one lacks records."""
        self.replicas[1].stopped = True
        self.replicas[2].quarantine = Position(1, 9)
        pending = self.health.ready()
        self.clock.pump([GRACE_S / 10] * 12)
        lines = self.successResultOf(pending)
        self.assertEqual([line.split(":")[-1] for line in lines], [" t-1", " t-0"])

    def test_a_new_disk_that_does_not_vote_yet(self) -> None:
        """If this fails, the next node's disk is taken while this one's is being filled, and the majority is gone."""
        old = (Voter("n1", "old"), VOTERS[1])
        self.replicas[2].members.voters = old
        pending = self.health.ready()
        self.clock.pump([GRACE_S / 10] * 12)
        self.assertEqual(self.successResultOf(pending), ["not a voter yet: t-1"])
        del self.replicas[1]  # not opened yet, or not to be opened
        pending = self.health.ready()
        self.clock.pump([GRACE_S / 10] * 5)
        self.replicas[1], self.replicas[2] = Replica("t-1", 1, 10), Replica("t-2", 2, 10)
        self.clock.advance(GRACE_S / 10)
        self.assertEqual(self.successResultOf(pending), [])

    def test_a_leader_that_does_not_answer(self) -> None:
        """If this fails, a peer that hangs makes the probe fail with a traceback, or pass."""
        self.answer = lambda *_: fail(PeerGone("n2 did not respond within 10 s"))
        (line,) = self.lasting()
        self.assertIn("n2 did not report", line)
        self.answer = lambda *_: fail(ValueError("a bug"))
        (line,) = self.successResultOf(self.health.ready())
        self.assertIn("a bug", line)

    def missing(self) -> str:
        (line,) = self.successResultOf(self.health.ready())
        return str(line)

    def test_before_and_after(self) -> None:
        """If this fails, a node is given work before it has joined, while it stops, or after its disk died."""
        self.cluster.caught_up = False
        self.assertIn("registered", self.missing())
        self.cluster.state.is_migrated = False
        self.assertIn("being migrated", self.missing())
        self.cluster.formed = False
        self.assertIn("not joined a cluster yet: n2 is not there", self.missing())
        self.assertEqual(self.health.alive(), "")
        self.health.disk_failed()
        self.assertIn("disk failed", self.missing())
        self.assertIn("disk failed", self.health.alive())
        self.health.stopping()
        self.assertIn("stopping", self.missing())

    def test_a_leaders_response(self) -> None:
        """If this fails, a node that does not lead says how far a partition is."""
        self.replicas[2].serving = True
        self.assertEqual(led_high_watermarks(self.held, [1, 2, 3]), [(2, 10)])
