"""`NebulaClient` against three real nodes, and against Apache Kafka."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient, Records
from nebula.errors import (
    ClientClosed,
    CommitFailed,
    NoSuchTopic,
    OffsetOutOfRange,
)
from nebula.testing.processes import ProcessCluster, eventually
from tests.support.shared_clusters import NO_GROUP_DELAYS, fresh, shared

TIER = "full"


def nodes() -> ProcessCluster:
    return shared("clients", settings=NO_GROUP_DELAYS)


def client(cluster: ProcessCluster | None = None, **settings: Any) -> NebulaClient:
    addresses = [(cluster or nodes()).client_address(name) for name in (cluster or nodes()).names]
    return NebulaClient(*addresses[0], seeds=addresses, **settings)


class PublishTests(SynchronousTestCase):
    """Publishing, with real sockets and real deaths."""

    def test_the_readme_example(self) -> None:
        """If this failed, a newcomer's first lines would not work: a topic that nobody knows, one call, an offset."""
        topic = fresh("alerts")
        with client() as nebula:
            where = nebula.publish(topic, "key1", "Hello, NebulaCore!")
            self.assertEqual(set(where), {"partition", "offset"})
            self.assertEqual(where["offset"], 0)
            self.assertIn(topic, nebula.topics())
            self.assertIn(nebula.leader().port, [nodes().client_address(name)[1] for name in nodes().names])
            partition = where["partition"]
            eventually(  # it may change between the two questions
                "both name one leader",
                lambda: nodes().node_of(nebula.leader(topic, partition).id) == nodes().leader_of(topic, partition),
            )
            self.assertEqual(len(nebula.nodes()), 3)

    def test_from_several_threads(self) -> None:
        """If this failed, one client could not be shared by a program's threads."""
        topic = fresh("threads")
        with client() as nebula, ThreadPoolExecutor(8) as pool:
            rows = list(pool.map(lambda n: nebula.publish(topic, f"k{n}", str(n)), range(200)))
            futures = [nebula.publish_later(topic, f"k{n}", b"") for n in range(200)]
            rows += [future.result(30) for future in futures]
        self.assertEqual(len({(row["partition"], row["offset"]) for row in rows}), 400)

    def test_closed(self) -> None:
        """If this failed, a closed client would hang its callers."""
        nebula = client()
        nebula.close()
        nebula.close()
        self.assertRaises(ClientClosed, nebula.publish, "a", "b", "c")


class ConsumeCase(SynchronousTestCase):
    """The fixture of `ConsumeTests`, here and in `test_real_nodes`."""

    def filled(self, nebula: NebulaClient, count: int, value: bytes = b"x") -> str:
        topic = fresh("read")
        nebula.publish_many(topic, [(f"key{n}", value + str(n).encode()) for n in range(count)])
        return topic

    def share(self, *members_given: dict[str, Any]) -> None:
        """Two members read everything once between them, and when one leaves the other has it all."""
        with client(heartbeat_interval=0.3) as nebula:
            topic, group = self.filled(nebula, 60), fresh("group")
            members = [nebula.consume(topic, group=group, **options) for options in members_given]
            self.wait(members, lambda: sorted(len(member.assignment()) for member in members) == [1, 2])
            members.pop().close()
            self.wait(members, lambda: len(members[0].assignment()) == 3)
            members[0].close()

    def wait(self, members: list[Records], done: Any) -> None:
        for _ in range(300):
            for member in members:
                member.poll(0.1)
            if done():
                return
        raise AssertionError([each.assignment() for each in members])


class ConsumeTests(ConsumeCase):
    """Reading back, by assignment and in groups."""

    def test_published_records_are_unchanged(self) -> None:
        """If this failed, bytes, text, nulls, headers or times would come back as something else."""
        topic = fresh("content")
        with client() as nebula:
            nebula.publish(topic, "key", "text ü", partition=0, headers={"a": "1", "b": None}, timestamp_ms=1234)
            nebula.publish(topic, None, None, partition=0)
            first, second = nebula.consume(topic, 0, until_end=True)
            self.assertEqual((first.key, first.value, first.timestamp), (b"key", "text ü".encode(), 1234))
            self.assertEqual((first.headers, first.offset), ((("a", b"1"), ("b", None)), 0))
            self.assertEqual((second.key, second.value, second.headers), (None, None, ()))

    def test_round_trip_with_every_codec(self) -> None:
        """If this failed, one client could not read the records that another compresses."""
        for codec in ("gzip", "snappy", "lz4", "zstd"):
            with client(compression=codec) as nebula:
                topic = self.filled(nebula, 500, b"y" * 100)
                self.assertEqual(sum(1 for _ in nebula.consume(topic, until_end=True)), 500)

    def test_places_to_start(self) -> None:
        """If this failed, one could not read from an offset, a time or the end, or would not learn what there is."""
        with client() as nebula:
            topic = fresh("starts")
            for n in range(10):
                nebula.publish(topic, None, str(n), partition=0, timestamp_ms=1000 + n)
            for start, first in ((3, 3), ("@1007", 7), ("earliest", 0)):
                self.assertEqual(next(nebula.consume(topic, 0, start)).offset, first)
            self.assertEqual(list(nebula.consume(topic, 0, "latest", timeout=0.3)), [])
            with self.assertRaises(OffsetOutOfRange) as caught:
                nebula.consume(topic, 0, 11).poll(60)
            self.assertEqual((caught.exception.low, caught.exception.high), (0, 10))
            self.assertRaises(NoSuchTopic, nebula.consume, topic, 99)

    def test_group_commits_and_resumes(self) -> None:
        """If this failed, a group would start over, or skip records, after a restart."""
        with client(heartbeat_interval=0.3) as nebula:
            topic, group = self.filled(nebula, 100), fresh("group")
            seen = []
            with nebula.consume(topic, group=group, auto_commit=False) as reader:
                for record in reader:
                    seen.append((record.partition, record.offset))
                    if len(seen) == 40:
                        break
                reader.commit()
                next(reader)  # seen, and not committed
            with nebula.consume(topic, group=group, timeout=60) as reader:
                for record in reader:
                    seen.append((record.partition, record.offset))
                    if len(seen) == 100:
                        break
            self.assertEqual(len(set(seen)), 100)
            with nebula.consume(topic, 0) as alone:
                self.assertRaises(CommitFailed, alone.commit)

    def test_queue(self) -> None:
        """If this failed, protocol="share" (KIP-932) would leave records out, or give them to two;
        or nobody could look at a queue."""
        topic, group = fresh("jobs"), fresh("queue")
        with client() as nebula, client() as other:
            nebula.create_topic(topic, 3)
            workers = [client.consume(topic, group=group, protocol="share") for client in (nebula, other)]
            values = {f"job {number}".encode() for number in range(60)}
            nebula.publish_many(topic, [(None, value) for value in sorted(values)])
            done: list[bytes] = []
            for _ in range(300):
                done += [record.value for worker in workers for record in worker.poll(0.1) if record.value in values]
                if set(done) == values:
                    break
            self.assertEqual(sorted(done), sorted(values))

            def settled() -> bool:
                for worker in workers:
                    worker.poll(0.1)
                    worker.commit()
                return {row.lag for row in nebula.group_lag(group)} == {0}

            eventually("nothing is left", settled)
            info = nebula.describe_group(group)
            read = {tp for member in info.members for tp in member.assignment}
            self.assertEqual((info.protocol, len(info.members), len(read)), ("share", 2, 3))
            workers.pop().close()
            (failing,) = workers
            nebula.publish(topic, None, "last", partition=0)
            with self.assertRaises(OSError), failing:
                for _record in failing:
                    raise OSError("a worker fails")
            with other.consume(topic, group=group, protocol="share", timeout=60) as again:
                self.assertEqual(next(again).value, b"last")
                again.commit()
            nebula.reset_group(group, topic, "earliest")
            self.assertGreater(sum(row.lag for row in nebula.group_lag(group)), 60)
            nebula.delete_group(group)

    def test_members_share(self) -> None:
        """If this failed, two members of a group would read the same partitions, or none."""
        for assignors in (["range", "cooperative-sticky"], ["sticky"], ["cooperative-sticky"]):
            self.share({"assignors": assignors}, {"assignors": assignors})
