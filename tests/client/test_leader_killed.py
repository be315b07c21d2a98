"""The Python clients while the leader of their partitions is killed."""

import contextlib
import signal
import sys
import threading

from twisted.internet import defer, threads
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import direct_publish
from nebula.testing.processes import ProcessCluster
from tests.client.test_nebula_client import client
from tests.client.test_real_reactor import DeferredCase

TIER = "full"


class BlockingTests(SynchronousTestCase):
    """The blocking client."""

    def test_publish(self) -> None:
        """If this failed, a kill -9 of the leader would lose, double or reorder what one thread publishes."""
        with ProcessCluster(3) as cluster, client(cluster) as nebula:
            offsets: list[int] = []
            enough, killed = threading.Event(), threading.Event()

            def publish() -> None:
                while not (killed.is_set() and len(offsets) >= 600):
                    offsets.append(nebula.publish("stars", "one key", str(len(offsets)))["offset"])
                    if len(offsets) == 300:
                        enough.set()

            thread = threading.Thread(target=publish)
            thread.start()
            self.assertTrue(enough.wait(60))
            partition = nebula.publish("stars", "one key", "marker")["partition"]
            cluster.kill(cluster.leader_of("stars", partition))
            killed.set()
            thread.join(60)
            self.assertGreaterEqual(len(offsets), 600)
            self.assertEqual(offsets, sorted(set(offsets)))
            self.assertLessEqual(offsets[-1], len(offsets))  # the marker is the only other record

    def test_publish_with_signals(self) -> None:
        """If this failed, exceptions from a signal handler would lose, repeat or reorder records at a failover."""
        armed: list[None] = []

        def interrupt(_number: int, _frame: object) -> None:
            if armed:
                armed.clear()
                raise KeyboardInterrupt

        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, interrupt))
        self.addCleanup(signal.setitimer, signal.ITIMER_REAL, 0)
        for lone_publishes in (1, sys.maxsize):  # with and without direct requests
            self.patch(direct_publish, "LONE_PUBLISHES", lone_publishes)
            with ProcessCluster(3) as cluster, client(cluster) as nebula:
                offsets = {0: nebula.publish("stars", None, "0", partition=0)["offset"]}
                killer = threading.Thread(target=cluster.kill, args=(cluster.leader_of("stars", 0),))
                for number in range(1, 600):
                    if number == 300:
                        killer.start()
                    with contextlib.suppress(KeyboardInterrupt):
                        if number % 5 == 0:
                            armed.append(None)
                            signal.setitimer(signal.ITIMER_REAL, number / 1e6)
                        offsets[number] = nebula.publish("stars", None, str(number), partition=0)["offset"]
                        armed.clear()
                killer.join()
                stored = [record.json() for record in nebula.consume("stars", 0, until_end=True)]
                self.assertEqual(stored, sorted(set(stored)))
                self.assertEqual([stored[offset] for offset in offsets.values()], list(offsets))
                self.assertLess(len(offsets), 590)

    def test_read(self) -> None:
        """If this failed, a consumer would stop, double or leave out records when the leader dies."""
        with ProcessCluster(3) as cluster, client(cluster) as nebula:
            nebula.publish_many("stars", [(None, str(n)) for n in range(3000)], partition=0)
            reader = nebula.consume("stars", 0, timeout=60)
            offsets = [next(reader).offset for _ in range(10)]
            cluster.kill(cluster.leader_of("stars", 0))
            nebula.publish_many("stars", [(None, str(n)) for n in range(3000, 3100)], partition=0)
            offsets += [next(reader).offset for _ in range(3090)]
            self.assertEqual(offsets, list(range(3100)))


class DeferredTests(DeferredCase):
    """The client for Twisted."""

    async def test_publish_and_read(self) -> None:
        """If this failed, a kill -9 of the leader would lose, double or reorder what was published."""
        with ProcessCluster(3) as cluster:
            client = self.client(cluster)
            await client.publish("stars", None, "first", partition=0)
            running = [client.publish("stars", None, str(n), partition=0) for n in range(500)]
            leader = await threads.deferToThread(cluster.leader_of, "stars", 0)
            await threads.deferToThread(cluster.kill, leader)
            running += [client.publish("stars", None, str(n), partition=0) for n in range(500, 1000)]
            results = await defer.gatherResults(running)
            self.assertEqual([row["offset"] for row in results], list(range(1, 1001)))
            reader = await client.consume("stars", 0, 1, until_end=True)
            self.assertEqual([record.value async for record in reader], [str(n).encode() for n in range(1000)])
            await client.close()
