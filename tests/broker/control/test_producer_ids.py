"""Producer ids: each is given once, and a flood of requests costs the controller little."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.calls import ControllerUnreachable
from nebula.broker.control.producer_ids import BLOCK, MIN_UNUSED, ProducerIds, allocate_block
from nebula.broker.kafka.apis.transactions import TransactionApi
from nebula.wire import errors
from tests.support.simulator.cluster.scene import Scene
from tests.support.tiers import in_tier

TIER = "quick"


class ProducerIdsTests(SynchronousTestCase):
    """A node whose controller answers when the test says so."""

    def setUp(self) -> None:
        self.requests: list[Deferred[Any]] = []
        self.producer_ids = ProducerIds(self.allocate)
        """As `NebulaNode` has it."""
        self.following = 1

    def allocate(self, count: int) -> Deferred[Any]:
        self.assertEqual(count, BLOCK)
        self.requests.append(Deferred())
        return self.requests[-1]

    def grant(self) -> None:
        first, self.following = self.following, self.following + BLOCK
        self.requests[-1].callback({"first": first, "count": BLOCK})

    def test_a_flood_is_a_command_per_thousand(self) -> None:
        """If this failed, clients that all start at once would fill the controller's log,
        and some of them hear an error."""
        producer_ids: list[int] = []
        for _ in range(BLOCK * 5 // 2):
            self.producer_ids.take().addCallback(producer_ids.append)
        for count in (1, 2, 3):
            self.assertEqual(len(self.requests), count)
            self.grant()
        self.assertEqual(producer_ids, list(range(1, 1 + BLOCK * 5 // 2)))
        self.successResultOf(self.producer_ids.take())
        self.assertEqual(len(self.requests), 3)

    def test_no_controller(self) -> None:
        """If this failed, idempotent producers that start during a cut would look for a transaction coordinator, or
        would get no response. kafka-python's then never publishes anything, however healthy the cluster is again."""
        body = {"transactional_id": None, "transaction_timeout_ms": 0, "producer_id": -1, "producer_epoch": -1}
        answers: list[Any] = [
            Deferred.fromCoroutine(TransactionApi.init_producer_id(self, body, 4, None)) for _ in range(2)
        ]  # type: ignore[arg-type]
        self.requests[0].errback(ControllerUnreachable("an election"))
        codes = [self.successResultOf(answer)["error_code"] for answer in answers]
        self.assertEqual(codes, [errors.COORDINATOR_LOAD_IN_PROGRESS] * 2)
        again: Any = Deferred.fromCoroutine(TransactionApi.init_producer_id(self, body, 4, None))  # type: ignore[arg-type]
        self.grant()
        self.assertEqual(self.successResultOf(again)["producer_id"], 1)

    def test_a_reserved_id_needs_no_controller(self):
        """If this failed, some new producers would wait for a busy disk, or for the controller's election."""
        self.producer_ids.reserve()
        self.grant()
        taken = [self.successResultOf(self.producer_ids.take()) for _ in range(BLOCK - MIN_UNUSED + 1)]
        self.assertEqual(len(self.requests), 2)
        self.requests[-1].errback(ControllerUnreachable("an election"))
        taken.append(self.successResultOf(self.producer_ids.take()))
        self.grant()
        taken += [self.successResultOf(self.producer_ids.take()) for _ in range(BLOCK)]
        self.assertEqual(taken, list(range(1, len(taken) + 1)))

    def test_ids_stay_within_their_blocks(self):
        """If this failed, two nodes would give out the same producer ID."""
        taken = [self.producer_ids.take() for _ in range(BLOCK + 1)]
        for self.following in (1, 5001):
            self.grant()
        self.assertEqual([self.successResultOf(pending) for pending in taken[-2:]], [BLOCK, 5001])


@in_tier("gate")
class ClusterTests(SynchronousTestCase):
    def test_a_ready_node_has_ids(self):
        """If this failed, each node's first producer would wait behind a bulk load for a command of the controller."""
        with Scene() as scene:
            scene.create("t")
            taken = [self.successResultOf(each.node.broker.producer_ids.take()) for each in scene.members.values()]
        self.assertEqual(len(set(taken)), 3)


class FloorTests(SynchronousTestCase):
    def floor(self, wall_ms: int) -> int:
        cluster: Any = SimpleNamespace(me=SimpleNamespace(node="n1"), finalized=bool, submit=succeed)
        return self.successResultOf(allocate_block(cluster, lambda: wall_ms, BLOCK)).floor

    def test_ids_follow_the_clock(self) -> None:
        """If this failed, a cluster that is restored from a copy would repeat IDs, and drop their records."""
        self.assertEqual(self.floor(1_800_000_000_001) - self.floor(1_800_000_000_000), BLOCK)

    def test_ids_fit_a_double(self) -> None:
        """If this failed, JavaScript would round every producer ID after a clock was once centuries ahead."""
        self.assertLess(self.floor(1 << 50) + 10**14, 1 << 53)
