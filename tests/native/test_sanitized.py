"""Real nodes whose C extension runs under AddressSanitizer and UBSan, while its system calls are cut short or fail."""

import shutil
import tempfile
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from twisted.trial.unittest import SynchronousTestCase

import nebula
from nebula.native import builder
from nebula.testing.processes import ProcessCluster, eventually
from tests.native.test_real_nodes import counters, create_topic, librdkafka_config
from tests.support.sanitizers import compile_sanitized, sanitized_environ

TIER = "full"
NEEDS = ("cc",)

TOPIC, PARTITIONS = "checked", 12
SIZES = (10,) * 30 + (3_000,) * 6 + (300_000,)
WRAPPED = "pwritev", "pread", "sendmsg", "fdatasync"


@cache
def sanitized_tree() -> tempfile.TemporaryDirectory[str]:
    """Return a copy of the package with a sanitized extension and `io_faults.c`."""
    folder = tempfile.TemporaryDirectory()
    package = Path(shutil.copytree(Path(nebula.__file__).parent, Path(folder.name, "nebula")))
    wraps = "-Wl," + ",".join(f"--wrap={name}" for name in WRAPPED)
    compile_sanitized(package / "native" / builder.COMPILED, wraps, str(Path(__file__).with_name("io_faults.c")))
    return folder


class SanitizedCluster(ProcessCluster):
    def environ(self, name: str) -> dict[str, str]:
        return super().environ(name) | sanitized_environ() | {"PYTHONPATH": sanitized_tree().name}

    def order(self, fault: str, name: str) -> Callable[[], bool]:
        """Have one system call of a node fail. Return a function that says whether it has."""
        path = Path(self.directory, f"{fault}.{self.processes[name].pid}")
        path.touch()
        return lambda: not path.exists()


class SanitizedTests(SynchronousTestCase):
    """librdkafka produces and consumes throughout."""

    def start(self, secured: bool) -> None:
        self.cluster = SanitizedCluster(3, secured=secured, settings={"ELECTION_TIMEOUT": "3"})
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        create_topic(self.cluster, TOPIC, PARTITIONS)
        config = librdkafka_config(self.cluster)
        self.producer = Producer(config | {"enable.idempotence": True, "linger.ms": 0})
        self.consumer = Consumer(config | {"group.id": "g", "enable.auto.commit": False, "check.crcs": True})
        self.addCleanup(self.consumer.close)
        self.consumer.assign([TopicPartition(TOPIC, index, 0) for index in range(PARTITIONS)])
        self.sent, self.read = 0, list[tuple[int, int, bytes]]()

    def consume(self, seconds: float) -> None:
        messages = self.consumer.consume(1000, seconds)
        self.read += [(each.partition(), each.offset(), each.key()) for each in messages if not each.error()]

    def work_until(self, is_done: Callable[[], object]) -> None:
        deadline = time.monotonic() + 120
        while not is_done():
            self.assertLess(time.monotonic(), deadline)
            while len(self.producer) < 6:
                value = bytes(SIZES[self.sent % len(SIZES)])
                self.producer.produce(TOPIC, value, b"%d" % self.sent, self.sent % PARTITIONS)
                self.sent += 1
            self.producer.poll(0.01)
            self.consume(0)

    def warm_up(self) -> None:
        """Work until the fast path has handled hundreds of requests of both kinds."""
        for metric in ("nebula_lane_publishes_total", "nebula_fast_path_fetches_total"):
            for _ in range(30):
                goal = self.sent + 300
                self.work_until(lambda: self.sent >= goal)
                if counters(self.cluster)[metric] >= 200:
                    break
            self.assertGreaterEqual(counters(self.cluster)[metric], 200)

    def finish(self) -> None:
        """Check that every record was read once and in order, and that no sanitizer has spoken."""
        self.assertEqual(self.producer.flush(120), 0)
        eventually("all records", lambda: self.consume(0.1) or len(self.read) >= self.sent)
        expected = [(number % PARTITIONS, number // PARTITIONS, b"%d" % number) for number in range(self.sent)]
        self.assertEqual(sorted(self.read), sorted(expected))
        for name in self.cluster.names:
            self.assertNotRegex(self.cluster.log(name), "Sanitizer|runtime error|Assertion")
            self.assertIsNone(self.cluster.processes[name].poll())

    def test_disk_faults(self) -> None:
        """If this failed, a short write, a full disk or a failed sync would corrupt memory or lose a record."""
        self.start(secured=False)
        self.survive_disk_faults("EIO")

    def test_disk_faults_during_overlapped_syncs(self) -> None:
        """If this failed, a disk whose syncs take a millisecond would get no thread,
        or the thread's error would be lost."""
        self.start(secured=False)
        Path(self.cluster.directory, "SLOW").touch()
        self.survive_disk_faults("THREAD_EIO")

    def survive_disk_faults(self, failed_sync: str) -> None:
        self.warm_up()
        for name in self.cluster.names:
            self.work_until(self.cluster.order("ENOSPC", name))
        self.work_until(self.cluster.order(failed_sync, "n2"))
        self.assertEqual(self.cluster.processes["n2"].wait(60), 5)
        self.assertIn("NEB-1301", self.cluster.log("n2"))
        self.cluster.restart("n2")
        self.warm_up()
        self.finish()

    def test_tls(self) -> None:
        """If this failed, the fast path would misuse OpenSSL's buffers when a socket takes only a part."""
        self.start(secured=True)
        self.warm_up()
        self.finish()
