"""Assignors: Java's rules, other clients as judges, and bytes that they read."""

import random
from types import SimpleNamespace
from typing import Any

from aiokafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from aiokafka.coordinator.protocol import ConsumerProtocolMemberAssignment, ConsumerProtocolMemberMetadata
from kafka.coordinator.assignors.range import RangePartitionAssignor
from twisted.trial.unittest import SynchronousTestCase

from nebula.assignors import ASSIGNORS, TopicSubscription
from nebula.assignors.protocol import (
    decode_assignment,
    decode_subscription,
    encode_assignment,
    encode_subscription,
)
from nebula.model import DecodeError, TopicPartition
from nebula.records.partitioner import partition_of
from tests.assignors.assigned import table

TIER = "quick"

Result = dict[str, list[TopicPartition]]


def groups(count: int) -> list[tuple[dict[str, int], dict[str, TopicSubscription]]]:
    """Random topics and members."""
    rng = random.Random(7)
    cases = []
    for _ in range(count):
        topics = {f"t{n}": rng.randrange(1, 9) for n in range(rng.randrange(1, 4))}
        members = {}
        for n in range(rng.randrange(1, 6)):
            subscribed = rng.sample(sorted(topics), rng.randrange(1, len(topics) + 1))
            members[f"m{n}"] = TopicSubscription(subscribed, [], -1, f"static{9 - n}" if rng.random() < 0.3 else None)
        cases.append((topics, members))
    return cases


def judged(assignor: Any, topics: dict[str, int], members: dict[str, TopicSubscription]) -> Result:
    """Assert that kafka-python computes the same assignment."""
    cluster = SimpleNamespace(partitions_for_topic=lambda topic: set(range(topics[topic])))
    rows = [
        SimpleNamespace(
            member_id=name,
            group_instance_id=subscription.instance,
            metadata=SimpleNamespace(topics=subscription.topics),
        )
        for name, subscription in sorted(members.items(), key=lambda row: (row[1].instance is None, row[0]))
    ]
    result = {}
    for name, assignment in assignor.assign(cluster, rows).items():
        partitions = [
            TopicPartition(part[0], number)
            for part in (
                tuple(tp) if isinstance(tp, tuple) else (tp.topic, tp.partitions)
                for tp in assignment.assigned_partitions
            )
            for number in part[1]
        ]
        result[name] = sorted(partitions)
    return result


class PlainTests(SynchronousTestCase):
    """The range and round-robin assignors agree with those of other clients."""

    def test_range(self) -> None:
        """If this failed, a group led by this client would read something else than one led by Java."""
        for topics, members in groups(200):
            ours = {name: sorted(partitions) for name, partitions in ASSIGNORS["range"](topics, members).items()}
            self.assertEqual(ours, judged(RangePartitionAssignor, topics, members))

    def test_round_robin(self) -> None:
        """If this failed, a group led by this client would read something else than one led by Java."""
        for topics, members in groups(200):
            plain = {name: subscription._replace(instance=None) for name, subscription in members.items()}
            cluster = SimpleNamespace(partitions_for_topic=lambda topic, topics=topics: set(range(topics[topic])))
            rows = {name: SimpleNamespace(subscription=subscription.topics) for name, subscription in plain.items()}
            reference = RoundRobinPartitionAssignor.assign(cluster, rows)
            ours = ASSIGNORS["roundrobin"](topics, plain)
            for name, partitions in ours.items():
                self.assertEqual(sorted(partitions), sorted(tuple(tp) for tp in reference[name].partitions()))


class JavaTests(SynchronousTestCase):
    """Java's own answers to a table of groups."""

    def test_range_and_round_robin(self) -> None:
        """If this failed, a group led by this client would read something else than the same group led by Java."""
        compared = 0
        for assignor, topics, members, java in table():
            if assignor != "cooperative-sticky":
                compared += 1
                self.assertEqual({n: sorted(p) for n, p in ASSIGNORS[assignor](topics, members).items()}, java)
        self.assertGreaterEqual(compared, 30)

    def test_sticky(self) -> None:
        """If this failed, this client's leader would spread less evenly than Java's, or move more from its readers.

        Which partition moves where is each implementation's own: only the leader decides.
        """
        compared = 0
        for assignor, topics, members, java in table():
            if assignor != "cooperative-sticky":
                continue
            compared += 1
            ours = ASSIGNORS[assignor](topics, members)
            kept, kept_by_java = (
                sum(len(set(result[name]) & set(subscription.owned)) for name, subscription in members.items())
                for result in (ours, java)
            )
            self.assertGreaterEqual(kept, kept_by_java, members)
            if not any(subscription.owned for subscription in members.values()):
                uneven, by_java = (
                    sum(len(partitions) ** 2 for partitions in result.values()) for result in (ours, java)
                )
                self.assertLessEqual(uneven, by_java, members)
        self.assertGreaterEqual(compared, 30)


class StickyTests(SynchronousTestCase):
    """The sticky assignors balance partitions and move as few as possible."""

    def check(self, topics: dict[str, int], members: dict[str, TopicSubscription], result: Result) -> None:
        """Assert that each subscribed partition has exactly one subscriber as its owner,
        and that no move improves the balance."""
        every = [tp for partitions in result.values() for tp in partitions]
        subscribed = {topic for subscription in members.values() for topic in subscription.topics}
        self.assertEqual(
            sorted(every), sorted(TopicPartition(topic, n) for topic in subscribed for n in range(topics[topic]))
        )
        for giver, tps in result.items():
            for topic_partition in tps:
                self.assertIn(topic_partition.topic, members[giver].topics)
                for taker in result:
                    if topic_partition.topic in members[taker].topics:
                        self.assertLessEqual(len(tps) - len(result[taker]), 1)

    def test_even(self) -> None:
        """If this failed, one member would read more than it has to."""
        for topics, members in groups(200):
            self.check(topics, members, ASSIGNORS["sticky"](topics, members))

    def test_stays(self) -> None:
        """If this failed, a member that leaves would move partitions of those that stay."""
        for topics, members in groups(200):
            before = ASSIGNORS["sticky"](topics, members)
            again = {
                name: subscription._replace(owned=before[name], generation=3) for name, subscription in members.items()
            }
            self.assertEqual(ASSIGNORS["sticky"](topics, again), before)
        topics, names = {"t": 12}, ["a", "b", "c", "d"]
        members = {name: TopicSubscription(["t"], []) for name in names}
        before = ASSIGNORS["sticky"](topics, members)
        left = {
            name: subscription._replace(owned=before[name], generation=1)
            for name, subscription in members.items()
            if name != "d"
        }
        after = ASSIGNORS["sticky"](topics, left)
        for name in left:
            self.assertLessEqual(set(before[name]), set(after[name]))

    def test_two_claims(self) -> None:
        """If this failed, a member that slept through a rebalance would get back what others read now."""
        tp = TopicPartition("t", 0)
        members = {"a": TopicSubscription(["t"], [tp], 4), "b": TopicSubscription(["t"], [tp], 5)}
        self.assertEqual(ASSIGNORS["sticky"]({"t": 1}, members), {"a": [], "b": [tp]})

    def test_cooperative_takes_before_it_gives(self) -> None:
        """If this failed, two members would read one partition at the same time (KIP-429)."""
        for topics, members in groups(100):
            before = ASSIGNORS["sticky"](topics, members)
            now = {
                name: subscription._replace(owned=before[name], generation=3) for name, subscription in members.items()
            }
            now["new"] = TopicSubscription(sorted(topics), [])
            first = ASSIGNORS["cooperative-sticky"](topics, now)
            for name, partitions in first.items():
                others = {tp for other in before if other != name for tp in before[other]}
                self.assertEqual(set(partitions) & others, set())
            second = {
                name: subscription._replace(
                    owned=[p for p in subscription.owned if p in first[name]] if name != "new" else [], generation=4
                )
                for name, subscription in now.items()
            }
            self.check(topics, now, ASSIGNORS["cooperative-sticky"](topics, second))


class BytesTests(SynchronousTestCase):
    """The encoding of subscriptions and assignments."""

    def test_others_read_ours(self) -> None:
        """If this failed, a leader of another client could not read this one's subscription,
        nor a member its assignment."""
        partitions = [TopicPartition("t", 0), TopicPartition("t", 2), TopicPartition("ü", 1)]
        for name in ASSIGNORS:
            data = encode_subscription(TopicSubscription(["t", "ü"], partitions, 5), name)
            self.assertEqual(ConsumerProtocolMemberMetadata.decode(data).subscription, ["t", "ü"])
            self.assertEqual(decode_subscription(data, name), TopicSubscription(["t", "ü"], partitions, 5))
        read = ConsumerProtocolMemberAssignment.decode(encode_assignment(partitions))
        self.assertEqual([tuple(tp) for tp in read.partitions()], partitions)

    def test_we_read_others(self) -> None:
        """If this failed, a group with members of other clients could not be led by this one."""
        reference = ConsumerProtocolMemberMetadata(0, ["b", "a"], b"").encode()
        self.assertEqual(decode_subscription(reference, "range"), TopicSubscription(["b", "a"], []))
        reference = ConsumerProtocolMemberAssignment(0, [("t", [1, 2])], b"").encode()
        self.assertEqual(decode_assignment(reference), [("t", 1), ("t", 2)])
        self.assertEqual(decode_assignment(b""), [])

    def test_hostile_bytes(self) -> None:
        """If this failed, one member's garbage would kill the leader of its group."""
        complete = encode_subscription(TopicSubscription(["t"], [TopicPartition("t", 0)], 1), "sticky")
        for cut in range(len(complete)):
            try:
                decode_subscription(complete[:cut], "sticky")
            except DecodeError:
                pass
        for data in (b"\x00\x00\x7f\xff\xff\xff", b"\x00\x00\x00\x00\x00\x01\xff\xff"):
            self.assertRaises(DecodeError, decode_subscription, data, "range")


class PartitionerTests(SynchronousTestCase):
    """Equal keys to equal partitions, whatever client published them."""

    def test_java_vectors(self) -> None:
        """If this failed, a key would go to another partition than Java's producer sends it to (its
        own test vectors)."""
        from murmurhash2 import murmurhash2

        vectors = {
            b"21": -973932308,
            b"foobar": -790332482,
            b"a-little-bit-long-string": -985981536,
            b"a-little-bit-longer-string": -1486304829,
            b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8": -58897971,
            b"abc": 479470107,
        }
        for key, expected in vectors.items():
            self.assertEqual(murmurhash2(key, 0x9747B28C), expected & 0xFFFFFFFF)
            self.assertEqual(partition_of(key, 1000), (expected & 0x7FFFFFFF) % 1000)
