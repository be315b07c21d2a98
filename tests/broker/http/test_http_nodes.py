"""The registry and records by HTTP at real nodes: a slow reader, and a leader that is killed."""

from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster
from tests.broker.http.test_registry import ThreeNodes
from tests.schemas.asking import NodePort, events
from tests.schemas.test_api import FIRST
from tests.schemas.test_kinds import record

TIER = "full"


class RecordTests(ThreeNodes):
    def test_slow_reader(self) -> None:
        """If this failed, a node would read a whole topic into its memory for a client that takes nothing."""
        self.client.create_topic(self.topic, 1)
        for _ in range(10):
            self.assertEqual(self.n1.publish(self.topic, *[{"value": "x" * 100_000}] * 30).status, 200)
        leader = self.cluster.leader_of(self.topic, 0)

        def fetched() -> int:
            lines = NodePort(self.cluster, leader)("GET", "/metrics").body.decode().splitlines()
            return sum(
                int(float(line.split()[-1]))
                for line in lines
                if line.startswith("nebula_fetch_bytes") and self.topic in line
            )

        with self.n2.begin("GET", self.records) as slow:
            self.assertEqual(len(self.n2("GET", self.records).rows), 300)  # meanwhile the other could have got as far
            self.assertTrue(30e6 < fetched() < 45e6, fetched())
            self.assertEqual(len(slow.read().splitlines()), 300)


class FailOverTests(SynchronousTestCase):
    def test_leader_is_killed(self) -> None:
        """If this failed, a node's death would give an id twice, lose a schema, store a record twice,
        or leave a gap in a stream."""
        with ProcessCluster(3) as cluster:
            NodePort(cluster, "n1").register("first", FIRST)
            victim = cluster.leader_of("_schemas", 0)
            living = [NodePort(cluster, name) for name in cluster.names if name != victim]
            self.assertEqual(living[0].publish("t", {"value": "before"}).status, 200)
            stream = NodePort(cluster, victim).begin("GET", "/topics/t/records", None, {"accept": "text/event-stream"})
            place, _ = next(events(stream))
            lasting = living[1].begin("GET", "/topics/t/records?format=events")
            self.addCleanup(lasting.close)

            def work(n: int) -> int:
                if n == 20:
                    self.assertTrue(started.wait(60))
                    cluster.kill(victim)
                self.assertEqual(
                    living[n % 2].publish("t", *({"key": str(k), "value": f"{n}.{k}"} for k in range(5))).status, 200
                )
                return int(living[n % 2].register(f"s{n}", record(name=f"R{n}")).json["id"])

            started = Event()
            with ThreadPoolExecutor(6) as pool:
                pending = pool.map(work, range(60))
                received = list(islice(events(stream), 10))
                started.set()
                ids = list(pending)
            stream.close()
            self.assertEqual(sorted(ids), list(range(2, 62)))
            sent = sorted(f"{n}.{k}" for n in range(60) for k in range(5))
            self.assertEqual(
                sorted(row["value"] for row in living[0]("GET", f"/topics/t/records?from={place}").rows), sent
            )
            self.assertEqual(sorted(row["value"] for _place, row in islice(events(lasting), 1, 301)), sent)
            with living[0].begin(
                "GET", "/topics/t/records?format=events", None, {"last-event-id": received[-1][0]}
            ) as resumed:
                received += islice(events(resumed), 1, 291)
            self.assertEqual(sorted(row["value"] for _place, row in received), sent)
            cluster.restart(victim)
            again = NodePort(cluster, victim)("GET", "/schemas").json
            self.assertEqual(
                {row["subject"]: row["id"] for row in again},
                {"first": 1} | {f"s{n}": schema_id for n, schema_id in enumerate(ids)},
            )
