"""The cost of groups at ten times the size. If one of these failed, a large group would make its coordinator stand
still."""

import random
import struct
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.assignors import ASSIGNORS, SERVER_ASSIGNORS, TopicSubscription
from nebula.broker.coordinators.group_positions import LocalGroups
from nebula.broker.coordinators.lag import GroupLag, PartitionLag
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.process.turns import Pace
from nebula.broker.queues.delivery import FetchLimits, RecordCollector
from nebula.cluster.groups import Committed
from nebula.cluster.groups.consumer import ConsumerGroup, ConsumerGroupSettings, ConsumerHeartbeat
from nebula.cluster.groups.offsets import Floors, GroupOffsets
from nebula.cluster.groups.rebalances import EpochHistory, RebalanceLog
from nebula.cluster.groups.share import ShareGroup, ShareGroupSettings, ShareHeartbeat
from nebula.cluster.producers import AbortedTransaction
from nebula.cluster.shares import SharePartition, ShareSettings
from nebula.cluster.shares.records import ShareKey, ShareState
from nebula.cluster.shares.spans import DeliveryRange
from nebula.model import TopicPartition
from nebula.records.batch import TRANSACTIONAL
from nebula.records.record import build_batch
from tests.cluster.consumer_story import Coordinator
from tests.support.tiers import in_tier
from tests.support.work import Name, growth

TIER = "quick"

Action = Callable[[], object]
CONSTANT, LINEAR = 1.5, 15
"""Bounds of `growth`. A square has 100."""
ROW = Committed(7, -1, "", 0)


def names(count: int) -> list[str]:
    return [Name(f"t{number:05}") for number in range(count)]


def host_with(topics: int, partitions: int = 1) -> Coordinator:
    host = Coordinator()
    host.topics = dict.fromkeys(names(topics), partitions)
    host.initialize_states = lambda _group, rows, then: then([0] * len(rows))
    return host


def consumers(host: Coordinator, count: int, **wants: object) -> ConsumerGroup:
    """A group whose members all have their partitions."""
    group = ConsumerGroup("g", ConsumerGroupSettings(), host)
    for number in range(count):
        group.process_heartbeat(
            ConsumerHeartbeat(f"m{number}", 0, rebalance_ms=1000, owned=frozenset(), **wants), host.time
        )
    group.resolved("t.*", frozenset(host.topics), host.time)
    host.time += 2
    for member in (*group.roster, *group.roster):
        group.process_heartbeat(ConsumerHeartbeat(member.member_id, member.epoch, owned=frozenset()), host.time)
    group.when_saved([].append)
    return group


class AssignorTests(SynchronousTestCase):
    """Members and topics grow together."""

    @in_tier("gate")
    def test_many_topics(self) -> None:
        """If this failed, an assignment would cost members times topics, or more,
        also where only one member's list differs."""

        def prepare(assign: Callable[..., object], first_has_all: bool, size: int) -> Action:
            topics = names(10 * size)
            owned = [TopicPartition(topic, 0) for topic in topics[1:]] if first_has_all else []
            members = {f"m{number}": TopicSubscription(topics, []) for number in range(1, size)}
            return partial(assign, dict.fromkeys(topics, 1), {"m0": TopicSubscription(topics[1:], owned), **members})

        for name, assign in (ASSIGNORS | SERVER_ASSIGNORS).items():
            for first_has_all in (False, True):
                self.assertLess(growth(partial(prepare, assign, first_has_all), 5), LINEAR, name)

    @in_tier("gate")
    def test_sticky_is_level(self) -> None:
        """If this failed, the quick way would leave a member with two partitions more than another one that could
        read one of them."""
        rng = random.Random(3)
        for _ in range(300):
            partitions = {topic: rng.randrange(7) for topic in "tuvwx"}
            tps = [TopicPartition(topic, number) for topic in partitions for number in range(partitions[topic])]
            members = {
                str(number): TopicSubscription(
                    rng.sample("tuvwx", rng.randrange(1, 5)), rng.sample(tps, len(tps) // 2), number
                )
                for number in range(rng.randrange(1, 7))
            }
            assignment = ASSIGNORS["sticky"](partitions, members)
            read = [tp for tp in tps if any(tp.topic in subscription.topics for subscription in members.values())]
            self.assertEqual(sorted(tp for some in assignment.values() for tp in some), read)
            for giver, some in assignment.items():
                for topic_partition in some:
                    loads = [
                        len(assignment[name])
                        for name, subscription in members.items()
                        if topic_partition.topic in subscription.topics
                    ]
                    self.assertIn(topic_partition.topic, members[giver].topics)
                    self.assertLess(len(some) - min(loads), 2)


class CoordinatorTests(SynchronousTestCase):
    """A coordinator's recurring work."""

    def test_a_heartbeat(self) -> None:
        """If this failed, each heartbeat that says nothing new would go through all topics."""

        def consumer(by_pattern: bool, size: int) -> Action:
            host = host_with(size)
            group = consumers(host, size, **({"pattern": "t.*"} if by_pattern else {"topics": frozenset(host.topics)}))
            return partial(group.heartbeat, ConsumerHeartbeat("m1", group.epoch), host.time, [].append)

        def share(size: int) -> Action:
            host = host_with(size)
            group = ShareGroup("g", ShareGroupSettings(), host)
            group.heartbeat(ShareHeartbeat("m", 0, topics=frozenset(host.topics)), host.time, [].append)
            beat = partial(group.heartbeat, ShareHeartbeat("m", group.epoch), host.time, [].append)
            beat()
            return beat

        for prepare in (partial(consumer, True), partial(consumer, False), share):
            self.assertLess(growth(prepare, 10), CONSTANT)

    def test_a_member_joins_and_leaves(self) -> None:
        """If this failed, each join and each leave would go through all members."""

        def prepare(size: int, **options) -> Action:
            host, history = host_with(1), EpochHistory(RebalanceLog())
            group = consumers(host, size, **options)
            history.remember(group)

            def join_and_leave() -> None:
                join = ConsumerHeartbeat("new", 0, rebalance_ms=1000, owned=frozenset(), **options)
                for request, members in ((join, size + 1), (ConsumerHeartbeat("new", -1), size)):
                    group.heartbeat(request, host.time, [].append)
                    history.observe(group, host.time)
                    self.assertEqual(len(group.members), members)

            join_and_leave()  # the next assignment then waits for its interval
            return join_and_leave

        for overrides in ({"pattern": "t.*"}, {"topics": frozenset({"t0"})}):
            self.assertLess(growth(partial(prepare, **overrides), 20), 1.05)

    def test_subscribed_topics(self) -> None:
        """If this failed, a description of a group would cost members times topics."""

        def prepare(size: int) -> Action:
            group = consumers(host_with(size), size, pattern="t.*")
            return lambda: self.assertEqual(sum(len(group.reads(member)) for member in group.roster), size)

        self.assertLess(growth(prepare, 10), LINEAR)

    def test_a_share_group_begins(self) -> None:
        """If this failed, a share group on many topics or partitions would cost their square,
        at its start or in each look at it."""

        def prepare(topics: int, partitions: int) -> Action:
            host = host_with(topics, partitions)
            group, reports = ShareGroup("g", ShareGroupSettings(), host), GroupReports.__new__(GroupReports)
            parts = [PartitionLag("g", name, number, 0, 1, 0.0) for name in host.topics for number in range(partitions)]
            reports._by_group, reports._history, reports._coordinators = {"g": GroupLag.of(parts)}, {}, host
            reports._lag = SimpleNamespace(measured_ms=0, partition_count=lambda _topic: partitions)

            def begin_and_look() -> None:
                group.heartbeat(ShareHeartbeat("m", 0, topics=frozenset(host.topics)), host.time, [].append)
                lags = reports._partition_lags(group)
                self.assertEqual(reports._figures(group, lags, lags)["lag"], len(parts))

            return begin_and_look

        self.assertLess(growth(lambda size: prepare(size, 1), 50), LINEAR)
        self.assertLess(growth(lambda size: prepare(1, size), 50), LINEAR)

    def test_offsets_in_transactions(self) -> None:
        """If this failed, each transaction of a member would go through those of all others,
        or memory would be counted wrongly."""

        def prepare(size: int) -> Action:
            grown: list[int] = []
            offsets = GroupOffsets(grown.append)
            offsets.in_flight.update(("u", number) for number in range(size))
            for number in range(size):
                offsets.wait(number, {("t", number): ROW})

            def one() -> None:
                offsets.clear_in_flight([("u", 0)])
                offsets.wait(0, {("t", 0): ROW, ("t", 1): ROW})
                offsets.keep({("t", 2): ROW})
                offsets.end_transaction(0, True)
                self.assertEqual(sum(grown), 400 * size)

            return one

        self.assertLess(growth(prepare, 20), CONSTANT)

    @in_tier("gate")
    def test_aborted_transactions(self) -> None:
        """If this failed, a share group that wants committed records would go through all aborted
        transactions for each batch."""

        def prepare(size: int) -> Action:
            batch = build_batch([(None, b"x", (), 0)], producer_id=7, producer_epoch=0, attributes=TRANSACTIONAL)
            data = b"".join(struct.pack(">q", 2 * number) + batch[8:] for number in range(size))
            aborted = [AbortedTransaction(7, 2 * number, 2 * number + 1) for number in range(size - 1)]
            giving = RecordCollector(SharePartition(0), "m", FetchLimits(1 << 20, 500), 0.0, ShareSettings())

            def take() -> None:
                giving.take([data], DeliveryRange(0), aborted, 500)
                self.assertEqual(giving.rows, [(2 * size - 2, 2 * size - 1, 1)] if size <= 2_000 else [])

            return take

        self.assertLess(growth(prepare, 100), LINEAR)
        self.assertLess(growth(prepare, 2_000), CONSTANT, "one turn looks at so many batches")

    def test_retention_asks(self) -> None:
        """If this failed, retention would go through all topics for each state of a share group."""

        def prepare(size: int) -> Action:
            topics = {number.to_bytes(16): SimpleNamespace(name=name) for number, name in enumerate(names(size))}
            cluster = SimpleNamespace(topic=lambda _name, topic_id: topics[topic_id])
            groups = LocalGroups([], [], cluster, Coordinator())
            groups.pace = Pace(None)
            shard = SimpleNamespace(states={ShareKey("g", topic.hex(), 0): ShareState(1, start=5) for topic in topics})
            adding = groups._add_queues(Floors().add, shard, set(names(size)))
            return partial(self.assertRaises, StopIteration, adding.send, None)

        self.assertLess(growth(prepare, 30), LINEAR)
