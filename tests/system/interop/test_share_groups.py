"""Share groups with Kafka's own consumers: a queue whose workers, and one of whose nodes, die."""

import os
import re
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import accumulate, cycle
from pathlib import Path
from typing import IO, Any, Self

from confluent_kafka import AcknowledgeType, ShareConsumer
from twisted.trial.unittest import SynchronousTestCase

from nebula.records.excerpts import IndexedBatch
from nebula.testing import Broker
from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from nebula.wire import errors
from tests.client.test_nebula_client import client
from tests.support.apis import Api
from tests.system.interop.cases.base import topic
from tests.system.interop.cases.share_groups import WHOLE, session, twenty
from tests.system.interop.java_tools import POMS, QUICK, classpath, jars
from tests.system.interop.kafka_broker import KafkaBroker
from tests.system.interop.test_differential import DIFFERS, plain

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("broker/coordinators",)

PARTITIONS = 4


class Workers:
    """Members of a share group, all in one JVM. They accept every record."""

    def __init__(self, cluster: ProcessCluster | Broker, count: int, *settings: str) -> None:
        program = ["java", *QUICK, "-cp", classpath(Path(jars())), str(POMS / "Share.java")]
        argv = [*program, cluster.bootstrap, "g", "work", str(count), *settings]
        self._output: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115
        self._process = subprocess.Popen(argv, stdout=self._output, stderr=subprocess.STDOUT, start_new_session=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_failure: object) -> None:
        self.kill()
        self._output.close()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    @property
    def output_so_far(self) -> str:
        """All they have said so far."""
        file = self._output.fileno()  # the workers write on where the file stands, so it is not moved
        return os.pread(file, os.fstat(file).st_size, 0).decode(errors="replace")

    @property
    def taken(self) -> list[str]:
        """The values of the records that they have got, in order."""
        return re.findall(r"^took (\S+)$", self.output_so_far, re.MULTILINE)

    @property
    def handled(self) -> list[str]:
        """The values of the records that they have accepted, in order."""
        return re.findall(r"^record (\S+) ", self.output_so_far, re.MULTILINE)


def from_start(cluster: ProcessCluster) -> None:
    """Make the group start at the earliest record."""
    edit = {"name": "share.auto.offset.reset", "config_operation": 0, "value": "earliest"}
    resource = {"resource_type": 32, "resource_name": "g", "configs": [edit]}
    with cluster.any_client() as wire:
        response = wire.call(Api.IncrementalAlterConfigs, 1, {"resources": [resource], "validate_only": False})
    assert not response["responses"][0]["error_code"], response


def lags(cluster: ProcessCluster) -> list[int]:
    """Return the number of unsettled records in each partition."""
    with cluster.any_client() as wire:
        group = {"group_id": "g", "topics": [{"topic_name": "work", "partitions": [*range(PARTITIONS)]}]}
        response: Any = wire.call(Api.FindCoordinator, 4, {"key_type": 0, "coordinator_keys": ["g"]})["coordinators"][0]
    if response["error_code"]:
        return []
    name = cluster.node_of(response["node_id"])
    with cluster.client(name) as wire:
        (row,) = wire.call(Api.DescribeShareGroupOffsets, 1, {"groups": [group]})["groups"]
    assert row["error_code"] in (0, errors.NOT_COORDINATOR, errors.COORDINATOR_LOAD_IN_PROGRESS), row
    return [part["lag"] for topic in row["topics"] for part in topic["partitions"]]


class QueueTests(SynchronousTestCase):
    """Apache Kafka's KafkaShareConsumer on three nodes."""

    def test_pause_and_limits(self) -> None:
        """If this failed, Java's consumers, which take whole batches, would exceed a limit or ignore a pause."""
        with ProcessCluster(3) as cluster, client(cluster) as nebula:
            nebula.create_topic("work", partitions=PARTITIONS)
            nebula.alter_group_configs("g", {"share.auto.offset.reset": "earliest", "nebula.max.running.jobs": 2})
            nebula.publish_many("work", [(str(number), str(number)) for number in range(400)])
            with Workers(cluster, 4, "work.ms=100") as workers:
                eventually("thirty records are handled", lambda: len(workers.handled) >= 30, 120)
                nebula.pause_group("g")
                time.sleep(2.0)
                steps = re.findall(r"^(took|record) ", workers.output_so_far, re.MULTILINE)
                self.assertEqual(max(accumulate(1 if step == "took" else -1 for step in steps)), 2)
                nebula.alter_group_configs("g", {"nebula.max.running.jobs": None, "nebula.max.jobs.per.second": 20})
                time.sleep(2.0)
                self.assertEqual(len(workers.taken), before := steps.count("took"))
                nebula.resume_group("g")
                time.sleep(10.0)
                self.assertIn(len(workers.taken) - before, range(150, 201))
                nebula.alter_group_configs("g", {"nebula.max.jobs.per.second": None})
                eventually("all are handled", lambda: len(workers.handled) >= 400)
                self.assertEqual(sorted(map(int, workers.handled)), list(range(400)))

    def test_workers_die(self) -> None:
        """If this fails, records are lost, or held indefinitely, when half of 20 workers are killed in the middle of
        their work, and a node."""
        with ProcessCluster(3) as cluster, client(cluster) as nebula:
            nebula.create_topic("work", partitions=PARTITIONS)
            from_start(cluster)
            wanted: list[str] = []

            def publish(count: int) -> None:
                new = [str(number) for number in range(len(wanted), len(wanted) + count)]
                nebula.publish_many("work", [(None, value) for value in new])
                wanted.extend(new)

            ten = (cluster, 10, "max.poll.records=10")
            with Workers(*ten, "work.ms=600000") as first, Workers(*ten) as second:

                def busy() -> bool:
                    publish(20)
                    return bool(first.taken and second.handled)

                eventually("both halves of the workers have got records", busy, 240)
                first.kill()
                self.assertEqual(first.handled, [], "they die before they are done")
                cluster.kill(cluster.leader_of("work", 0))
                publish(500)
                missing = {*wanted}

                def done() -> bool:
                    missing.difference_update(second.handled)
                    return not missing

                eventually("the others handle each record", done, 240)
                eventually("each record is settled", lambda: lags(cluster) == [0] * PARTITIONS, 240)
                self.assertNotRegex(second.output_so_far, "(?m)^ended ")


class ExcerptTests(SynchronousTestCase):
    """Kafka's consumers get parts of batches."""

    keys: tuple[str | None, ...] = (None,)
    """The keys that the jobs get in rotation. With several, they take turns."""

    def setUp(self) -> None:
        self.broker, self.made = self.enterContext(Broker()), []
        self.values = [f"job-{number:0200}" for number in range(300)]
        excerpt = IndexedBatch.excerpt
        self.patch(IndexedBatch, "excerpt", lambda *arguments: self.made.append(1) or excerpt(*arguments))
        self.broker.client().create_topic("work", 1)
        configs = {"share.auto.offset.reset": "earliest", "nebula.fair.keys": len(self.keys) > 1}
        self.broker.client().alter_group_configs("g", configs)
        for first, compression in (0, None), (100, "gzip"), (200, "zstd"):
            batch = list(zip(cycle(self.keys), self.values[first : first + 100], strict=False))
            self.broker.client(compression=compression).publish_many("work", batch)

    def test_java(self) -> None:
        """If this failed, Java's consumer would lose, repeat or refuse the jobs of an excerpt."""
        with Workers(self.broker, 1, "max.poll.records=7", "share.acquire.mode=record_limit") as workers:
            eventually("each job is handled", lambda: len(workers.handled) >= len(self.values), 240)
            self.assertEqual((sorted(workers.handled), len(self.made) > 30), (self.values, True))
            self.assertEqual(workers.handled == self.values, len(self.keys) == 1)
            self.assertNotRegex(workers.output_so_far, "(?m)^(ended|failed) ")

    def test_librdkafka(self) -> None:
        """If this failed, librdkafka would lose, repeat or refuse scattered jobs that it has released."""
        settings = {"group.id": "g", "share.acknowledgement.mode": "explicit", "check.crcs": True}
        settings |= {"max.poll.records": 7} if len(self.keys) > 1 else {}
        again, accepted = set(self.values[::7]), []
        with ShareConsumer({"bootstrap.servers": self.broker.bootstrap, **settings}) as consumer:
            consumer.subscribe(["work"])

            def handle() -> bool:
                for message in consumer.poll(0.5):
                    self.assertIsNone(message.error())
                    value = message.value().decode()
                    consumer.acknowledge(message, AcknowledgeType.RELEASE if value in again else AcknowledgeType.ACCEPT)
                    accepted.extend([] if value in again else [(message.offset(), value)])
                    again.discard(value)
                return len(accepted) >= len(self.values)

            eventually("each job is accepted", handle, 240)
        self.assertEqual((sorted(accepted), len(self.made) >= 3), (list(enumerate(self.values)), True))


class FairExcerptTests(ExcerptTests):
    """Kafka's consumers get scattered jobs of several batches in one response."""

    keys = (*["flood"] * 20, "second", "flood", "third")


class OwnClientTests(SynchronousTestCase):
    """Nebula's client on three nodes."""

    def test_workers_share_one_batch(self) -> None:
        """If this failed, one worker would do thirty jobs while two stand idle."""
        with ProcessCluster(3) as cluster, client(cluster) as nebula, ThreadPoolExecutor(3) as pool:
            nebula.create_topic("work", partitions=3)
            workers = [nebula.consume("work", group="g", protocol="share") for _ in range(3)]
            together, done = threading.Barrier(3), list[str]()

            def work(jobs: Any) -> None:
                for number, job in enumerate(jobs):
                    if not number:
                        together.wait(120)  # until each has a job
                    done.append(job.text())

            running = [pool.submit(work, jobs) for jobs in workers]
            try:
                nebula.publish_many("work", [("key", str(number)) for number in range(30)])
                eventually("all jobs are done", lambda: len(done) >= 30, 120)
            finally:
                for jobs in workers:
                    jobs.close()
            self.assertEqual(
                ([future.result() for future in running], sorted(map(int, done))), ([None] * 3, [*range(30)])
            )

    def test_a_delay_outlives_worker_and_leader(self) -> None:
        """If this failed, a job that was given back for later would come at once after a fail-over, or never.
        Java's worker gets it."""
        with ProcessCluster(3) as cluster, client(cluster) as nebula:
            nebula.create_topic("work", partitions=1)
            nebula.publish("work", None, "later")
            with nebula.consume("work", group="g", protocol="share", timeout=120) as jobs:
                job, due = next(jobs), time.monotonic() + 12
                jobs.release(job, delay=12)
            cluster.kill(cluster.leader_of("work", 0))
            nebula.publish("work", None, "now")
            with Workers(cluster, 1) as java:
                eventually("the job comes again", lambda: "later" in java.taken, 240)
                self.assertGreater(time.monotonic(), due)
                self.assertEqual(sorted(java.taken), ["later", "now"])


class AnswersTests(SynchronousTestCase):
    """Identical requests to Nebula and to Apache Kafka, all on one connection."""

    def test_same_answers(self) -> None:
        """If this fails, members meet something else here than with Kafka."""
        judge = KafkaBroker()
        self.addCleanup(judge.close)
        with ProcessCluster(1, settings={"OFFSETS_PARTITIONS": "4"}) as cluster:
            reference, ours = self._answers(judge.address), self._answers(cluster.client_address("n1"))
        wrong = [
            f"\n{name}\n  Kafka:  {reference[name]}\n  Nebula: {ours[name]}"
            for name in reference
            if reference[name] != ours[name]
        ]
        self.assertEqual(wrong, [], "".join(wrong))

    def _answers(self, address: tuple[str, int]) -> dict[str, Any]:
        with WireClient(address, 30) as wire:
            topic_id = wire.call(Api.CreateTopics, 7, topic("queued"))["topics"][0]["topic_id"]
            configs = [{"name": "share.auto.offset.reset", "config_operation": 0, "value": "earliest"}]
            resource = {"resource_type": 32, "resource_name": "queue", "configs": configs}
            wire.call(Api.IncrementalAlterConfigs, 1, {"resources": [resource], "validate_only": False})
            eventually("it takes records", lambda: not _code(wire.call(Api.Produce, 9, twenty("queued"))), 240)
            beat = {**WHOLE, "subscribed_topic_names": ["queued"]}

            def reads() -> Any:
                wire.call(Api.FindCoordinator, 3, {"key": "queue", "key_type": 0})
                response = wire.call(Api.ShareGroupHeartbeat, 1, beat)
                return response["assignment"] and response["assignment"]["topic_partitions"]

            eventually("the member hears where to read", reads, 240)
            left_out = {*DIFFERS, "node_endpoints"}
            return {
                name: plain(wire.call(api, version, body), left_out) for name, api, version, body in session(topic_id)
            }


def _code(answer: Any) -> int:
    return answer["responses"][0]["partition_responses"][0]["error_code"]
