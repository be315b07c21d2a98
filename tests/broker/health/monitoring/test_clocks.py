"""One wrong clock: a majority has the right time."""

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.calls.errors import PeerGone
from nebula.broker.health.monitoring.clocks import POLL_INTERVAL_S, UNKNOWN_MS, ClusterClock
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.support.simulator.calls import calls_through
from tests.support.simulator.cluster.machine import EPOCH_S
from tests.support.simulator.cluster.scene import Scene

TIER = "quick"

DAY = 86400


class ClockTests(SynchronousTestCase):
    """The clock of n1. This case is its links, too."""

    def begin(self, own: float, **others: float) -> None:
        """The clocks are wrong by so many seconds."""
        self.reactor, self.own = Clock(), own
        self.others = {name.replace("_", "."): wrong for name, wrong in others.items()}
        self.down: set[str] = set()
        self.clock = ClusterClock("n1", self.reactor, self.reactor.seconds, lambda: self.now() + self.own)
        self.tick()

    def now(self) -> float:
        return EPOCH_S + self.reactor.seconds()

    def tick(self, seconds: float = POLL_INTERVAL_S) -> None:
        self.reactor.advance(seconds)
        self.clock.tick(self, ["n1", *self.others])

    def up(self, name: str) -> bool:
        return name not in self.down

    def hellos(self) -> dict[str, Any]:
        return {name: {} for name in self.others}

    @property
    def peer_calls(self):
        return calls_through(self.call)

    def call(self, name: str, method: str, _params: Any) -> Deferred[Any]:
        self.assertEqual(method, "time")
        return succeed(self.now() + self.others[name])

    def clock_error(self) -> tuple[int, int]:
        """Return the error of the node's clock in seconds, and its uncertainty."""
        return round(self.clock.wall_ms() / 1000 - self.now()), round(self.clock.doubt_ms() / 1000)

    def test_the_majority_decides(self) -> None:
        """If this failed, a minority would set a node's time,
        or a node would be sure of a time that no majority has."""
        for own, others, expected in (
            (DAY, {}, (DAY, 0)),
            (3, {"n2": 0, "n3": 0}, (3, 0)),
            (0, {"n2": DAY, "n3": 0}, (0, 0)),
            (DAY, {"n2": 0, "n3": 1}, (1, 0)),
            (-DAY, {"n2": 0, "n3": 1}, (0, 0)),
            (DAY, {"n2": 0}, (DAY, DAY)),
            (0, {"n2": DAY, "n3": DAY, "n4": 0, "n5": 0}, (0, 0)),
            (DAY, {"n2": DAY, "n3": 0, "n4": 0, "n5": 0}, (0, 0)),
            (DAY, {"n2": DAY, "n3": 0, "n4": 0}, (DAY, DAY)),
            (0, {"n2": DAY, "n2_w2": DAY, "n2_w3": DAY, "n3": 0}, (0, 0)),
            (DAY, {"n1_w2": DAY, "n1_w3": DAY, "n2": 0, "n3": 0}, (0, 0)),
        ):
            self.begin(own, **others)
            self.assertEqual(self.clock_error(), expected, (own, others))

    def test_a_jump(self) -> None:
        """If this failed, a clock that jumps would count until the others are asked again, or while they are away."""
        self.begin(0, n2=0, n3=0)
        self.own, self.down = 10 * DAY, {"n2", "n3"}
        self.assertEqual(self.clock_error(), (0, 0))
        self.tick(DAY)
        self.assertEqual(self.clock_error(), (0, 0))

    def test_all_are_set(self) -> None:
        """If this failed, nodes whose clocks were all corrected would continue by the wrong time for long."""
        self.begin(DAY, n2=DAY, n3=DAY)
        self.own = 0
        self.tick(1)
        self.others = {"n2": 0, "n3": 0}
        self.tick(1)
        self.assertEqual(self.clock_error(), (0, 0))

    def test_before_any_peer_has_responded(self) -> None:
        """If this failed, a node that starts with a wrong clock would delete by it at once."""
        self.begin(0, n2=0, n3=0)
        clock = ClusterClock("n1", self.reactor, self.reactor.seconds, lambda: self.now() + 10 * DAY)
        self.assertLess(clock.wall_ms() - clock.doubt_ms(), 0)

    def test_the_limit_of_agreement(self):
        """If this failed, records would expire by a clock that is in doubt, or a small skew would delay their
        expiry."""
        for skew, doubt in ((5, 0), (6, 6), (-6, 6)):
            self.begin(0, n2=skew)
            self.assertEqual(self.clock_error(), (0, doubt))

    def test_a_slow_or_failed_response_is_no_vote(self):
        """If this failed, a node would expire records before any peer has confirmed its clock."""
        late = Deferred()
        responses = [fail(PeerGone()), late]
        self.call = lambda *_call: responses.pop()
        self.begin(0, n2=0, n3=0)
        self.reactor.advance(4.1)
        late.callback(self.now())
        self.assertEqual(self.clock.doubt_ms(), UNKNOWN_MS)
        del self.call
        self.tick(0)
        self.assertEqual(self.clock_error(), (0, 0))

    def test_a_removed_node_has_no_vote(self):
        """If this failed, the clocks of former members would still set a node's time."""
        self.begin(DAY, n2=0, n3=0)
        del self.others["n3"]
        self.tick(0)
        self.assertEqual(self.clock_error(), (DAY, DAY))

    def test_an_unknown_cluster_is_not_a_single_node(self):
        """If this failed, a starting node would trust its own clock, and expire records by it."""
        self.begin(0)
        self.clock.tick(self, [])
        self.assertEqual(self.clock.doubt_ms(), UNKNOWN_MS)

    def test_the_skew_of_each_machine(self):
        """If this failed, the wrong machine would be blamed for a clock."""
        self.begin(DAY, n2=0, n3=-1)
        self.assertEqual(self.clock.ahead_s(), {"n1": DAY, "n2": 0, "n3": -1})


class WholeNodeTests(SynchronousTestCase):
    def test_a_leader_with_a_wrong_clock(self) -> None:
        """If this failed, one wrong clock would delete new records and offsets on all replicas, or refuse publishes."""
        with Scene() as scene:
            orders = scene.create("orders", retention_ms=str(7 * DAY * 1000))
            scene.publish(orders, 5)
            leader = scene.leader_of(orders)
            for wrong_by, message in ((10 * DAY, "10 days ahead of"), (-2 * DAY, "2 days behind")):
                leader.machine.wrong_by = wrong_by
                scene.run_for(3)
                scene.publish(orders, 5)
                self.assertEqual(scene.leader("orders").log_start, 0)
                self.assertApproximates(leader.node.wall_ms() / 1000, EPOCH_S + scene.clock.now, 1)
                self.assertEqual(
                    [problem["text"] for problem in leader.node.health_checks.all()],
                    [f"The clock of {leader.name} is {message} the others."],
                )
            self.assertEqual(scene.leader("orders").high_watermark, 15)

    def test_records_without_a_time(self) -> None:
        """If this failed, a leader whose clock is behind would treat new records as old, by the time of their file."""
        with Scene() as scene:
            scene.do(scene.admin.create_topic("logs", 1, 3, {"retention.ms": str(7 * DAY * 1000)}))
            scene.wait("a node leads", lambda: scene.leader("logs") and scene.leader("logs").serving)
            replica, batch = scene.leader("logs"), build_batch([(None, b"v", (), -1)])
            scene.members[replica.leader.node].machine.wrong_by = -10 * DAY
            replica.append(batch, read_header(batch))
            scene.run_for(4)
            self.assertEqual((replica.log_start, replica.high_watermark), (0, 1))

    def test_no_majority(self) -> None:
        """If this failed, the one of two nodes whose clock is ahead would delete by it,
        or records would stay once both agree."""
        with Scene(size=2) as scene:
            scene.do(scene.admin.create_topic("logs", 1, 2, {"retention.ms": str(7 * DAY * 1000)}))
            scene.do(scene.admin.publish("logs", "k", "v"))
            for member in scene.members.values():
                if member.node.replicas.by_name["logs", 0].leads:
                    member.machine.wrong_by = 10 * DAY
                    scene.run_for(3)
                    self.assertIn(
                        "The clocks of n1 and n2 differ by 10 days", member.node.health_checks.all()[0]["text"]
                    )
            self.assertEqual(scene.leader("logs").log_start, 0)
            for member in scene.members.values():
                member.machine.wrong_by = 10 * DAY
            scene.wait("the record goes", lambda: scene.leader("logs").log_start == 1)
