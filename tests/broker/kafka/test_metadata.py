"""Metadata of many topics: building it in slices gives the same result, and only changed topics are encoded again."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.apis.metadata import MAX_START_WAIT_S, PARTITION_UNITS, TopicMetadataCache, TopicRows
from nebula.broker.process.turns import Pace
from nebula.cluster.topics import PartitionPlacement, Topic
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.simulator.broker import ManualBroker
from tests.support.tiers import in_tier

TIER = "quick"

MANY = 100


class MetadataTests(SynchronousTestCase):
    """A node that leads more topics of two partitions than it describes in one reactor turn."""

    def setUp(self) -> None:
        self.node = ManualBroker(auto_create=False)
        self.clock, self.topic_metadata = self.node.clock, self.node.broker.topic_metadata
        self.state = self.node.cluster.state
        for n in range(MANY):
            self.know(f"t{n:03}", n + 1, PartitionPlacement(2 * n + 1, ("n1",)), PartitionPlacement(2 * n + 2, ("n1",)))

    def know(self, name: str, number: int, *partitions: PartitionPlacement) -> None:
        """Add a topic to the cluster state, with n1 as the leader of all partitions. It has no replicas,
        because none is read."""
        self.state.topics.add(Topic(name, f"{number:032x}", partitions, {}))
        self.node.cluster.hinted([(info.group, 3, "n1") for info in partitions])

    def begin(self, version: int, topics: Any) -> Deferred[Any]:
        outcome = self.node.ask("Metadata", version, {"topics": topics, "allow_auto_topic_creation": False})
        assert isinstance(outcome, Deferred)
        return outcome

    def ask(self, version: int, topics: Any, meanwhile: Any = None) -> dict[str, Any]:
        outcome = self.begin(version, topics)
        if meanwhile is not None:
            meanwhile()
        for _ in range(99):
            self.clock.advance(0.001)
        raw = b"".join(map(bytes, wire.encode_response(Api.Metadata, version, 1, self.successResultOf(outcome))))
        return wire.decode_response(Api.Metadata, version, memoryview(raw)[4:])[1]

    @in_tier("gate")
    def test_all(self) -> None:
        """If this fails, a client of a large cluster misses topics, or stops the node while it is told of them."""
        for version, everything in ((0, []), (1, None), (9, None), (13, None)):
            response = self.ask(version, everything)
            self.assertEqual([row["name"] for row in response["topics"]], sorted(self.state.topics.topics), version)
            self.assertEqual({len(row["partitions"]) for row in response["topics"]}, {2})
            self.assertEqual(len(response["brokers"]), 1)

    def test_named(self) -> None:
        """If this fails, of a long list, the names behind the first slice are lost, or their errors."""
        names = [f"t{n:03}" for n in range(MANY)] + ["nobody", "a/b"]
        rows = self.ask(9, [{"name": name} for name in names])["topics"]
        self.assertEqual([row["name"] for row in rows], names)
        codes = [row["error_code"] for row in rows]
        self.assertEqual(codes, [0] * MANY + [errors.UNKNOWN_TOPIC_OR_PARTITION, errors.INVALID_TOPIC_EXCEPTION])

    def test_deleted_meanwhile(self) -> None:
        """If this failed, a request for all topics would get an error for a topic that is deleted while the response is
        built."""

        def delete() -> None:
            self.state.topics.remove(f"t{MANY - 1:03}")

        rows = self.ask(9, None, delete)["topics"]
        self.assertEqual([row["name"] for row in rows], [f"t{n:03}" for n in range(MANY - 1)])

    def test_one_leader_changes(self) -> None:
        """If this fails, each change of one leader makes a node encode every topic again,
        for every client that asks."""
        self.ask(9, None)
        self.assertEqual(self.topic_metadata.encoded, MANY)
        self.node.cluster.hinted([(3, 4, "n1")])
        rows = self.ask(9, None)["topics"]
        self.assertEqual(self.topic_metadata.encoded, MANY + 1)
        self.assertEqual([row["leader_epoch"] for row in rows[1]["partitions"]], [4, 3])

    def test_nothing_changed(self) -> None:
        """If this fails, ten thousand clients that ask for the same cost ten thousand encodings."""
        first = self.ask(9, None)
        self.assertEqual(self.ask(9, None), first)
        self.ask(9, [{"name": "t007"}])
        self.assertEqual(self.topic_metadata.encoded, MANY)

    def test_a_topic_is_replaced(self) -> None:
        """If this fails, a topic's new partitions, or one made again under its name, stay unknown to clients."""
        self.ask(9, None)
        self.know("t002", 3, PartitionPlacement(5, ("n1",)))
        rows = self.ask(9, None)["topics"]
        self.assertEqual((len(rows[2]["partitions"]), self.topic_metadata.encoded), (1, MANY + 1))

    def test_a_node_is_removed(self) -> None:
        """If this fails, clients keep being told of replicas on a node that is gone, or not under its id."""
        self.node.meet("n2")
        self.know("t000", 1, PartitionPlacement(1, ("n1", "n2")))
        offline = []
        for self.node.others in ({"n2": "i"}, {}):
            row = self.ask(9, [{"name": "t000"}])["topics"][0]["partitions"][0]
            offline.append(row["offline_replicas"])
        self.assertEqual(offline, [[], [2]])

    def test_clients_at_once(self) -> None:
        """If this fails, a hundred clients that come back at once each pay for the whole encoding,
        all in the same turns."""
        waits = [self.begin(9, None) for _ in range(3)]
        for _ in range(99):
            self.clock.advance(0.001)
        self.assertEqual([self.successResultOf(wait)["topics"].number for wait in waits], [MANY] * 3)
        self.assertEqual(self.topic_metadata.encoded, MANY)

    @in_tier("gate")
    def test_others_have_their_turn(self) -> None:
        """If this fails, one topic of ten thousand partitions stops the node for as long as it takes to encode all of
        them."""
        self.know("large", 999, *(PartitionPlacement(10_000 + n, ("n1",)) for n in range(5000)))
        units_done: list[int] = []
        rows = self.topic_metadata.encode_more

        def counted(*args: Any) -> int:
            units = rows(*args)
            units_done.append(units)
            return units

        self.patch(self.topic_metadata, "encode_more", counted)
        first = self.begin(9, [{"name": "large"}])
        turns = 0
        while not first.called:
            before = sum(units_done)
            self.clock.turn()
            turns += 1
            self.assertLessEqual(sum(units_done) - before, Pace.SLICE + 2 * PARTITION_UNITS)
            other = self.begin(9, [{"name": "t000"}])
            self.assertEqual(self.successResultOf(other)["topics"].number, 1)
        self.assertGreater(turns, 5000 * PARTITION_UNITS // Pace.SLICE)
        raw = b"".join(map(bytes, wire.encode_response(Api.Metadata, 9, 1, self.successResultOf(first))))
        rows_there = wire.decode_response(Api.Metadata, 9, memoryview(raw)[4:])[1]["topics"][0]["partitions"]
        self.assertEqual([row["partition_index"] for row in rows_there], list(range(5000)))

    @in_tier("gate")
    def test_ten_thousand_unknown(self) -> None:
        """If this fails, ten thousand names in one request are answered wrongly, not at all, or in one long turn."""
        names = [{"name": f"nobody-{n}"} for n in range(10_000)]
        done = self.begin(9, names)
        turns = 0
        while not done.called:
            self.clock.turn()
            turns += 1
        self.assertGreaterEqual(turns, 10_000 * PARTITION_UNITS // Pace.SLICE)
        self.assertEqual(self.successResultOf(done)["topics"].number, 10_000)


class InSyncTests(SynchronousTestCase):
    """The replicas that are reported as in sync."""

    def test_a_new_disk_is_not_in_step(self) -> None:
        """If this fails, a wiped node counts before it has anything, and a user who trusts that wipes the next one."""
        node = ManualBroker()
        for name in ("n2", "n3"):
            node.meet(name)
        node.create("t", replicas=("n1", "n2", "n3"))

        def row() -> tuple[list[int], list[int]]:
            entry = TopicRows(node.cluster, node.replicas).partition(node.cluster.state.topics.topics["t"], 0)
            return entry["isr_nodes"], entry["offline_replicas"]

        self.assertEqual(row(), ([1, 2, 3], []))
        node.others["n2"] = "new"
        self.assertEqual(row(), ([1, 3], []))
        node.presence.died("n3")  # it hangs, and its connections are still there
        self.assertEqual(row(), ([1], [3]))
        del node.replicas.by_name[TopicPartition("t", 0)]
        self.assertEqual(row(), ([1, 2], [3]))

    def test_a_full_disk_is_not_in_step(self) -> None:
        """If this fails, topics look well while a replica gets nothing, and another node is stopped."""
        node = ManualBroker()
        for name in ("n2", "n3"):
            node.meet(name)
        node.create("t", replicas=("n1", "n2", "n3"))
        cache = TopicMetadataCache(node.cluster, node.replicas)

        def reported_isr() -> list[int]:
            cache.fresh()
            topic = node.cluster.state.topics.topics["t"]
            cache.cached(topic)
            return TopicRows(node.cluster, node.replicas).partition(topic, 0)["isr_nodes"]

        self.assertEqual(reported_isr(), [1, 2, 3])
        node.full.add("n2")
        rows = cache._rows
        self.assertEqual(reported_isr(), [1, 3])
        self.assertIsNot(cache._rows, rows, "clients are told what was true before")
        self.patch(node.drain.space, "full", True)
        self.assertEqual(reported_isr(), [3])


class StartingTests(SynchronousTestCase):
    """Metadata requests to a node that has just started."""

    def setUp(self) -> None:
        self.node = ManualBroker()
        self.cluster, self.ended = self.node.cluster, 0
        self.controller, self.cluster.controller, self.cluster.caught_up = self.cluster.controller, None, False
        self.patch(self.node.client, "end", self.end)

    def end(self) -> None:
        self.ended += 1

    def ask(self, topics: Any) -> Deferred[Any]:
        outcome = self.node.ask("Metadata", 9, {"topics": topics, "allow_auto_topic_creation": False})
        assert isinstance(outcome, Deferred)
        return outcome

    def test_no_answer_without_brokers(self) -> None:
        """If this fails, librdkafka learns of no broker, and never asks again: a user who starts a program and its
        broker together waits indefinitely."""
        waits = [self.ask([]), self.ask([{"name": "t"}]), self.ask(None)]
        self.node.clock.advance(MAX_START_WAIT_S - 0.1)
        self.assertEqual((self.ended, [wait.called for wait in waits]), (0, [False] * 3))
        self.node.clock.advance(0.2)
        self.assertEqual((self.ended, [self.successResultOf(wait) for wait in waits]), (3, [None] * 3))

    def test_a_request_waits_for_the_cluster(self) -> None:
        """If this fails, a client that comes some milliseconds too early has to connect again,
        after a pause that grows."""
        waiting = self.ask([])
        self.cluster.controller = self.controller
        self.cluster.become_current()
        self.node.run()
        answer = self.successResultOf(waiting)
        self.assertEqual(
            ([row["node_id"] for row in answer["brokers"]], answer["controller_id"], self.ended), ([1], 1, 0)
        )

    def test_nebulas_own_client(self) -> None:
        """If this fails, Nebula's client cannot ask why a node belongs to no cluster, and says no more than that its
        connection was closed."""
        software = {"client_software_name": "nebula", "client_software_version": "1"}
        self.node.ask("ApiVersions", 3, software)
        self.assertEqual(self.successResultOf(self.ask([]))["brokers"], [])
        self.assertEqual(self.ended, 0)

    def test_no_controller_is_elected(self) -> None:
        """If this fails, an administrator's program that starts during an election is told of no controller,
        and waits for minutes."""
        self.cluster.controller, self.cluster.caught_up = self.controller, True
        self.patch(self.cluster, "leader", lambda _group: (None, 0))
        self.assertEqual(self.successResultOf(self.ask([]))["controller_id"], 1)
        self.node.client.software = "nebula"
        self.assertEqual(self.successResultOf(self.ask([]))["controller_id"], -1, "`nebula leader` tells the truth")
