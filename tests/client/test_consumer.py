"""Consuming by assignment: every record once and in order, from where one asked, through fail-overs."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.client import Consume
from nebula.client.core.connections.apis import FETCH, LIST_OFFSETS
from nebula.client.core.consuming.consumer import Consumer, one_by_one
from nebula.errors.client import CorruptRecords, NotAuthorised, OffsetOutOfRange
from nebula.model import TopicPartition
from nebula.records.record import build_batch
from tests.client.world import FakeLink, World
from tests.support.tiers import in_tier

TIER = "quick"

STARS = TopicPartition("stars", 0)


def filled(count: int = 30, **settings: Any) -> World:
    """Topic "stars", one partition, `count` records of three to a batch."""
    world = World(**settings)
    world.topic("stars", 1)
    log = world.logs["stars", 0]
    for first in range(0, count, 3):
        log.append(build_batch([(b"k", str(n).encode(), (), 1000 + n) for n in range(first, first + 3)]))
    return world


def consumer(world: World, topics: tuple[str, ...] = ("stars",), **options: Any) -> Consumer:
    consumer: Consumer = world.call(world.core.consumer(topics, world.core.deadline(None), Consume(**options)))
    return consumer


def drain(world: World, reader: Consumer, count: int, most: int = 1000) -> list[int]:
    """Offsets of the next `count` records."""
    offsets: list[int] = []
    while len(offsets) < count:
        records = world.call(reader.records(most, 60.0))
        assert records, f"only {len(offsets)} of {count} records have arrived"
        offsets += [record.offset for record in records]
    return offsets


class ConsumerTests(SynchronousTestCase):
    """One consumer, assigned by hand."""

    def test_in_order(self) -> None:
        """If this failed, records would be left out, doubled or swapped."""
        world = filled()
        self.assertEqual(drain(world, consumer(world), 30), list(range(30)))
        world = filled()
        self.assertEqual(drain(world, consumer(world), 30, most=4), list(range(30)))

    def test_damage(self) -> None:
        """If this failed, a program would get records that nobody wrote, from a disk with flipped bits."""
        world = filled()
        batches = world.logs["stars", 0].batches
        batches[3][-2] ^= 1
        reader = consumer(world)
        self.assertEqual(drain(world, reader, 9), list(range(9)))
        self.assertIn("checksum", str(self.assertRaises(CorruptRecords, drain, world, reader, 1)))
        batches[3][-2] ^= 1  # the broker has fetched it from another replica
        reader.seek(STARS, 9)
        self.assertEqual(drain(world, reader, 21), list(range(9, 30)))

    def test_nothing_passes_a_corrupt_response(self) -> None:
        """If this failed, a program would get the records behind a corrupt batch, and commit an offset past it."""
        world = filled(3)
        log, reader = world.logs["stars", 0], consumer(world)
        for flipped in (1, 0):
            world.run(1.0)
            log.append(build_batch([(b"k", b"v", (), 2000)]))
            log.batches[-1][-2] ^= flipped
        world.run(1.0)
        self.assertEqual(drain(world, reader, 3), [0, 1, 2])
        for _ in range(3):
            self.assertRaises(CorruptRecords, reader.poll)
        self.assertEqual(reader.positions[STARS].done, 3)

    def test_a_poll_takes_all_responses(self) -> None:
        """If this failed, a program that polls less often than responses arrive would fall further
        and further behind."""
        world = filled(3)
        reader = consumer(world)
        for _ in range(5):
            world.run(1.0)
            world.logs["stars", 0].append(build_batch([(b"k", b"v", (), 2000)]))
        world.run(1.0)
        self.assertEqual([[record.offset for record in reader.poll(6)] for _ in range(2)], [[0, 1, 2, 3, 4, 5], [6, 7]])

    def test_content(self) -> None:
        """If this failed, a record would not say where it is and what was published."""
        world = filled()
        record = world.call(consumer(world, start=7).records(1, 60.0))[0]
        self.assertEqual(tuple(record), ("stars", 0, 7, 1007, b"k", b"7", ()))

    def test_starts(self) -> None:
        """If this failed, reading would not begin where it was asked to; offset 7 lies within a batch."""
        for start, first in ((7, 7), ("earliest", 0), (-3, 27), (-99, 0)):
            world = filled()
            self.assertEqual(drain(world, consumer(world, start=start), 1, most=1), [first])
        world = filled()
        reader = consumer(world, start="latest")
        world.run(1.0)
        self.assertEqual(world.call(reader.records(10, 0.2)), [])
        world.result(world.core.producer.publish("stars", None, b"new"))
        self.assertEqual(drain(world, reader, 1), [30])

    def test_out_of_range(self) -> None:
        """If this failed, a gap would be skipped silently, or reported without its offsets."""
        world = filled()
        world.logs["stars", 0].start = 6
        for start in (2, 99):
            with self.assertRaises(OffsetOutOfRange) as caught:
                world.call(consumer(world, start=start).records(10, 60.0))
            self.assertEqual((caught.exception.low, caught.exception.high), (6, 30))
            self.assertIn("6 to 30", str(caught.exception))
        reader = consumer(world, start=99, reset="earliest")
        world.logs["stars", 0].start = 0
        self.assertEqual(drain(world, reader, 1, most=1), [0])

    def test_an_offset_out_of_range_is_fetched_once(self) -> None:
        """If this failed, a consumer would repeat a refused fetch without a pause while it asks for the bounds."""
        world = filled()
        world.on_request = lambda _link, request: request.api_key == LIST_OFFSETS  # no response
        consumer(world, start=99)
        world.run(1.0)
        keys = [request.api_key for _node, request in world.requests]
        self.assertEqual((keys.count(FETCH), keys.count(LIST_OFFSETS)), (1, 1))

    def test_seek_drops_what_was_fetched(self) -> None:
        """If this failed, records of before a seek would be delivered after it."""
        world = filled()
        reader = consumer(world)
        self.assertEqual(drain(world, reader, 2, most=2), [0, 1])
        reader.seek(STARS, 20)
        self.assertEqual(drain(world, reader, 1, most=1), [20])
        self.assertEqual(reader.positions[STARS].handed, 21)

    def test_poll_after_an_iterator(self) -> None:
        """If this failed, a program that leaves its loop and polls would never get the records that
        the loop still had."""
        world = filled()
        reader = consumer(world)
        records = one_by_one(reader, world.call(reader.records(1000, 60.0, mark=False)))
        self.assertEqual([next(records).offset for _ in range(2)], [0, 1])
        self.assertEqual(drain(world, reader, 28), list(range(2, 30)))

    def test_pause(self) -> None:
        """If this failed, a paused partition would deliver, or lose what was fetched for it."""
        world = filled()
        reader = consumer(world)
        self.assertEqual(drain(world, reader, 2, most=2), [0, 1])
        reader.pause([STARS])
        self.assertEqual(world.call(reader.records(10, 1.0)), [])
        reader.pause([STARS], paused=False)
        self.assertEqual(drain(world, reader, 1, most=1), [2])

    def test_until_end(self) -> None:
        """If this failed, reading up to the present end would hang or stop early."""
        world = filled()
        reader = consumer(world, end="latest")
        self.assertFalse(reader.at_end)
        drain(world, reader, 30)
        self.assertTrue(reader.at_end)
        with self.assertRaises(OffsetOutOfRange) as caught:  # and not an empty answer
            consumer(world, end="latest", start=99)
        self.assertEqual((caught.exception.low, caught.exception.high), (0, 30))
        self.assertTrue(consumer(world, end="latest", start=30).at_end)

    def test_an_end_inside(self) -> None:
        """If this failed, a replay of yesterday would have records of today, miss some, or never end.
        Offset 7 lies within a batch."""
        for start, end, offsets in (
            (0, 7, range(7)),
            (5, 7, range(5, 7)),
            (0, -28, range(2)),
            (0, 99, range(30)),
            (9, 7, ()),
        ):
            world = filled()
            reader = consumer(world, start=start, end=end)
            result = []
            while not reader.at_end:
                result += [record.offset for record in world.call(reader.records(4, 60.0))]
            self.assertEqual(result, list(offsets), (start, end))

    def test_records_after_the_end(self) -> None:
        """If this failed, `until_end` would also give what is published meanwhile, and perhaps never end."""
        world = filled()
        reader = consumer(world, end="latest")
        world.result(world.core.producer.publish("stars", None, b"new"))
        self.assertEqual(drain(world, reader, 30), list(range(30)))
        self.assertTrue(reader.at_end)

    def test_leader_dies(self) -> None:
        """If this failed, reading would stop with the leader, or start over."""
        world = filled()
        reader = consumer(world)
        self.assertEqual(drain(world, reader, 4, most=4), [0, 1, 2, 3])
        world.kill(1)
        world.result(world.core.producer.publish("stars", None, b"new"))
        self.assertEqual(drain(world, reader, 27), list(range(4, 31)))

    def test_no_leader(self) -> None:
        """If this failed, a program that gives up would not be told of a partition that nobody leads,
        or whose nodes are gone."""
        for trouble in ("no leader", "no node"):
            world = filled()
            reader = consumer(world, give_up=30.0)
            drain(world, reader, 30)
            log, leader = world.logs["stars", 0], world.logs["stars", 0].leader
            if trouble == "no leader":
                log.leader = -1
            else:
                for number in world.nodes:
                    world.kill(number)
            failure = world.failure(world.loop.spawn(reader.records(1, None)), 120.0)
            self.assertIn(failure, ("NotLeader", "ConnectionRefused", "NoNodeAvailable"))
            world.down.clear()
            log.leader = leader
            world.result(world.core.producer.publish("stars", None, "back"))
            self.assertEqual(drain(world, reader, 1), [30])

    @in_tier("gate")
    def test_trouble(self) -> None:
        """If this failed, lost connections, moved leaders and late answers would leave records out or double them."""
        for seed in range(6):
            world = filled(300, seed=seed, request_timeout=1.0)

            def trouble(link: FakeLink, request: wire.Request, world: World = world) -> bool:
                draw = world.chance.random()
                if request.api_key != FETCH or draw > 0.4:
                    return False
                if draw < 0.2:
                    link.end()
                    return True
                if draw < 0.3:
                    log = world.logs["stars", 0]
                    log.leader, log.term = 1 + world.chance.randrange(3), log.term + 1
                    return False
                return draw < 0.32  # no answer at all

            world.on_request = trouble
            reader = consumer(world)
            self.assertEqual(drain(world, reader, 300, most=7), list(range(300)), f"seed {seed}")

    def test_bounded_ahead(self) -> None:
        """If this failed, a program that reads slowly would hold the whole topic in memory."""
        world = filled(900, partition_fetch_bytes=1000, read_ahead_bytes=2000)
        reader = consumer(world)
        world.run(30.0)
        self.assertLess(reader.positions[STARS].held, 3000)
        self.assertEqual(drain(world, reader, 900), list(range(900)))

    def test_refused(self) -> None:
        """If this failed, a program would wait indefinitely for what it may not read."""
        world = filled()
        real = world.body

        def refuse(number: int, request: wire.Request) -> dict[str, Any]:
            body = real(number, request)
            if request.api_key == FETCH:
                body["responses"][0]["partitions"][0]["error_code"] = 29
            return body

        world.body = refuse
        self.assertEqual(world.failure(world.loop.spawn(consumer(world).records(1, None))), "NotAuthorised")

    def test_an_error_beside_a_backlog(self) -> None:
        """If this failed, a busy consumer would stop reading a partition without an exception."""
        world = filled()
        world.topic("moons", 1)
        world.logs["moons", 0].append(build_batch([(b"k", b"v", (), 1000)]))
        real, refused = world.body, [True]

        def refuse(number: int, request: wire.Request) -> dict[str, Any]:
            body = real(number, request)
            for topic in body["responses"] if request.api_key == FETCH and refused else ():
                if topic["topic"] == "moons":
                    topic["partitions"][0] |= {"error_code": 29, "records": None}
            return body

        world.body = refuse
        reader = consumer(world, ("stars", "moons"))
        world.run(1)
        self.assertRaises(NotAuthorised, reader.poll, 1)
        refused.clear()
        world.run(10)
        self.assertEqual({reader.poll(1)[0].topic for _ in range(2)}, {"stars", "moons"})

    def test_lasting_errors_stop_no_other_partition(self) -> None:
        """If this failed, a program that skips an error would never get the others, or the other records."""
        world = filled()
        world.topic("moons", 2)
        reader = consumer(world, ("stars", "moons"))
        for partition in (0, 1):
            reader.seek(TopicPartition("moons", partition), 5)
        world.run(5)
        errors, offsets = set(), []
        for _ in range(3):
            errors.add(self.assertRaises(OffsetOutOfRange, reader.poll, 1).text[:7])
            offsets += [record.offset for record in reader.poll(1)]
        self.assertEqual((errors, offsets), ({"moons-0", "moons-1"}, [0, 1, 2]))

    def test_close(self) -> None:
        """If this failed, a program that waits on a closed consumer would wait indefinitely."""
        world = filled()
        reader = consumer(world, start="latest")
        waiting = world.loop.spawn(reader.records(1, None))
        world.run(1.0)
        reader.close()
        self.assertEqual(world.failure(waiting), "ClientClosed")
        world.run(5.0)
        self.assertEqual(world.bugs, [])

    def test_a_cancelled_poll_before_a_transaction_marker(self) -> None:
        """If this failed, records that arrived just as a poll was cancelled would be skipped if a
        marker follows them."""
        world = filled(3)
        log = world.logs["stars", 0]
        marker = build_batch([(b"\0\0\0\1", b"\0\0\0\0\0\0", (), 0)], attributes=0x30, producer_id=7, producer_epoch=0)
        marker[:8] = (3).to_bytes(8, "big")
        log.batches.append(marker)
        log.end = 4
        reader = consumer(world)
        reader.give_back(world.call(reader.records(10, 60.0)))
        self.assertEqual([record.offset for record in world.call(reader.records(10, 60.0))], [0, 1, 2])

    def test_aborted_transactions_are_hidden(self) -> None:
        """If this failed, records of an aborted transaction would be delivered to a reader of what is committed."""
        world = World()
        world.topic("stars", 1)
        log = world.logs["stars", 0]
        for value in (b"aborted", b"committed"):
            pid = 7 if value == b"aborted" else 8
            log.append(
                build_batch([(None, value, (), 0)], attributes=0x10, producer_id=pid, producer_epoch=0, base_sequence=0)
            )
        marker = build_batch([(b"\0\0\0\0", b"\0\0\0\0\0\0", (), 0)], attributes=0x30, producer_id=7, producer_epoch=0)
        marker[:8] = (2).to_bytes(8, "big")
        log.batches.append(marker)
        log.end = 3
        real = world.body

        def aborted(number: int, request: wire.Request) -> dict[str, Any]:
            body = real(number, request)
            if request.api_key == FETCH:
                rows = [{"producer_id": 7, "first_offset": 0}]
                body["responses"][0]["partitions"][0]["aborted_transactions"] = rows
            return body

        world.body = aborted
        reader = consumer(world)
        self.assertEqual([r.value for r in world.call(reader.records(10, 60.0))], [b"committed"])
        self.assertEqual(world.call(reader.records(10, 1.0)), [])
        self.assertEqual(reader.positions[STARS].handed, 3)
