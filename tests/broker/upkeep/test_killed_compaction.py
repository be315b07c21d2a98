"""kill -9 in the middle of compaction passes, before each of their steps on disk."""

import os
import signal
import sys

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.files import RealDisk
from nebula.records.batch import HEADER_SIZE, read_header
from nebula.records.record import Record, read_records
from nebula.storage.layout import LogLayout, SegmentFiles
from nebula.storage.small_files import Cleaning, read_cleaning
from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.support.process_world import folder_of

TIER = "full"

DYING = os.path.join(os.path.dirname(os.path.abspath(__file__)), "dying.py")
DEATHS = (
    ("sync .cleaned", 1),
    ("move .cleaned", 1),  # rewritten, and not taken over
    ("move .log", 2),  # taken over, beside some of what it stands for
    ("move checkpoint.tmp", 2),  # the first is the start's, after the death before
    ("move cleaning.tmp", 3),  # a later pass is over, and it is not said
)
"""Steps of a pass; see `dying.py`."""
KEYS, BATCH = 300, 20
SETTINGS = {"cleanup.policy": "compact", "segment.bytes": "16384", "min.cleanable.dirty.ratio": "0"}


class KilledPassTests(SynchronousTestCase):
    """Three nodes, one of which dies again and again."""

    def setUp(self) -> None:
        self.cluster = ProcessCluster(3, settings={"RETENTION_CHECK": "0.2"})
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        self.serial = 0
        self.sent: dict[int, tuple[bytes, bytes]] = {}
        """What was acknowledged, by offset."""

    def publish(self) -> None:
        """A batch over the next keys; sent again until it is acknowledged."""
        serials = range(self.serial, self.serial + BATCH)
        rows = [(b"k%d" % (serial % KEYS), b"%d:" % serial + b"x" * 150) for serial in serials]
        self.serial += BATCH

        def taken() -> bool:
            with WireClient(self.cluster.client_address(self.cluster.leader_of("t", 0))) as client:
                row = client.produce("t", 0, [*rows])
            if row["error_code"] == 0:
                self.sent.update(enumerate(rows, row["base_offset"]))
            return bool(row["error_code"] == 0)

        eventually("a batch is taken", taken)

    def kept(self, name: str) -> list[Record]:
        """Every record in a replica's files, which have to be one chain with nothing beside it."""
        layout, disk, place = LogLayout(folder_of(self.cluster, name, "-t-0")), RealDisk(), 0
        self.assertEqual(layout.leftovers(disk, ".cleaned", ".tmp"), [])
        self.assertFalse(self.cleaning(name).running)
        found: list[Record] = []
        for generation, base in layout.segments(disk.listdir(layout.directory)):
            data, at = disk.read_file(layout.segment(generation, base)), 0
            self.assertEqual(base.offset, place, f"{name}: a segment that does not continue the one before it")
            while len(data) - at >= HEADER_SIZE and data[at + 16] == 2:
                header = read_header(data, at)
                self.assertEqual(header.base_offset, place)
                found += [] if header.is_control else read_records(data, at)
                at, place = at + header.size, header.end_offset
        self.assertEqual(place, max(self.sent) + 1)
        return found

    def create(self) -> None:
        configs = [{"name": name, "value": value} for name, value in SETTINGS.items()]
        topic = {"name": "t", "num_partitions": 1, "replication_factor": 3, "assignments": [], "configs": configs}
        with self.cluster.any_client() as client:
            answer = client.call(Api.CreateTopics, 5, {"topics": [topic], "timeout_ms": 5000, "validate_only": False})
        self.assertEqual(answer["topics"][0]["error_code"], 0)

    def let_die(self, victim: str, step: str, count: int) -> None:
        """Start it, and publish until it is dead: so there is always something to compact."""
        self.cluster.wrapper = [sys.executable, DYING, "-t-0", step, str(count)]
        self.cluster.spawn(victim)
        self.cluster.wrapper = []

        def dead() -> bool:
            self.publish()
            return self.cluster.processes[victim].poll() is not None

        eventually(f"death before {step}, {count}", dead, 60)
        self.assertEqual(self.cluster.processes[victim].returncode, -signal.SIGKILL, self.cluster.log(victim)[-2000:])

    def cleaning(self, name: str) -> Cleaning:
        """What a node's disk says about its passes."""
        return read_cleaning(SegmentFiles(RealDisk(), LogLayout(folder_of(self.cluster, name, "-t-0")), 1))

    def has_compacted(self, name: str) -> bool:
        """Nearly all that was sent is on its disk, and went through a pass."""
        cleaning = self.cleaning(name)
        return not cleaning.running and cleaning.clean.offset > max(self.sent) - KEYS

    def stopped_between_passes(self) -> bool:
        """All nodes are stopped, none of them in the middle of a pass; otherwise they run again."""
        eventually("a whole pass on each", lambda: all(map(self.has_compacted, self.cluster.names)))
        for name in self.cluster.names:
            self.assertEqual(self.cluster.stop(name), 0)
        cut_short = any(self.cleaning(name).running for name in self.cluster.names)
        if cut_short:
            self.cluster.start()
        return not cut_short

    def test_killed_before_every_step(self) -> None:
        """Broken: some step of a pass, cut short, costs a key its value, moves an offset, or leaves files for ever."""
        cluster = self.cluster
        self.create()
        leader = cluster.leader_of("t", 0)
        victim = next(name for name in cluster.names if name != leader)
        for _ in range(KEYS // BATCH):
            self.publish()
        cluster.stop(victim)
        for step, count in DEATHS:
            self.let_die(victim, step, count)
        cluster.restart(victim)
        eventually("a stop between passes", self.stopped_between_passes, 60)
        last = {key: (offset, value) for offset, (key, value) in sorted(self.sent.items())}
        for name in cluster.names:
            records = self.kept(name)
            self.assertLess(len(records), len(self.sent))
            for record in records:
                self.assertEqual((record.key, record.value), self.sent[record.offset], f"{name}: {record.offset}")
            self.assertEqual({record.key: (record.offset, record.value) for record in records}, last, name)
