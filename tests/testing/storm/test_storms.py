"""`nebula storm`, as a person runs it: short storms over the faults that break most."""

import os
import signal
import subprocess
import sys
import tempfile
import time

from twisted.trial.unittest import SynchronousTestCase

from tests.support.tools import need, need_root, s3_server_program

TIER = "full"
NEEDS = ("ip", "mkfs.ext4", "nft", "root", "s3")

SCRIPT = "import sys; from nebula.cli.main import main; main()"


class StormTests(SynchronousTestCase):
    """Four or five nodes in a shelter of their own."""

    def begin(self, seed: int, seconds: int, faults: str, *options: str) -> subprocess.Popen[str]:
        need_root("disks that lose their power")
        for program in ("ip", "nft", "mkfs.ext4"):
            need(program)
        argv = [
            sys.executable,
            "-c",
            SCRIPT,
            "storm",
            "--seed",
            str(seed),
            "--minutes",
            str(seconds / 60),
            "--faults",
            faults,
            *options,
        ]
        environ = {**os.environ, "TMPDIR": tempfile.mkdtemp(dir=os.getcwd())}
        self.temporary = environ["TMPDIR"]
        return subprocess.Popen(argv, env=environ, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def storm(self, seed: int, faults: str, *options: str, seconds: int = 25) -> str:
        process = self.begin(seed, seconds, faults, *options)
        output, _ = process.communicate(timeout=600)
        self.assertEqual(process.returncode, 0, output)
        self.assertIn(f"Storm {seed}: nothing was broken", output)
        self.assertEqual(os.listdir(self.temporary), [], "it has left files")
        return output

    def test_nodes_and_networks(self) -> None:
        """If this failed, records would be lost or doubled where nodes die and do not see each other while
        topics are changed."""
        self.storm(11, "kill,cut,cut-one-way,freeze")

    def test_disks(self) -> None:
        """If this failed, a power cut or a lost disk would take acknowledged records."""
        self.assertIn(" 50 partitions on 3 nodes", self.storm(12, "power-cut-all,power-cut,wipe,rot"))

    def test_tiers(self) -> None:
        """If this failed, tiered topics would lose or repeat records while nodes and the object store fail."""
        output = self.storm(14, "kill,cut,kill-store,freeze-store", "--tier-server", str(s3_server_program()))
        self.assertRegex(output, r"faults .*freeze-store \d.*kill-store \d")
        self.assertRegex(output, r"tier +[1-9][\d,]* offsets were read back from the bucket")

    def test_partial_failures(self) -> None:
        """If this failed, clients would stall behind a hung disk or a firewall, or `doctor` would not say so."""
        for fault in ("hung-sync", "firewall"):
            output = self.storm(1, fault, seconds=15)
            for check in ("clients make progress", "doctor names the fault", "/readyz fails"):
                self.assertRegex(output, rf"within [\d.]+ s, {check}")

    def test_link_outages(self) -> None:
        """If this failed, a call between nodes that arrives after its retry would tear a transaction or
        reset a share group."""
        output = self.storm(2, "link-outage", "--nodes", "5", seconds=30)
        self.assertIn("Storm 2: 5 nodes", output)
        self.assertRegex(output, r"faults +link-outage \d")
        self.assertRegex(output, r"the transactions are checked: \d+ committed, \d+ not committed")
        self.assertRegex(output, r"share groups that begin to read: queue-")
        for library in ("librdkafka", "nebula"):
            self.assertRegex(output, rf"within [\d.]+ s, copy-by-{library} commits again")

    def test_the_end_of_a_storm_is_the_end_of_all(self) -> None:
        """If this failed, an interrupted storm would leave nodes, mounts or loop devices behind."""
        process = self.begin(13, 600, "power-cut")
        assert process.stdout is not None
        for line in process.stdout:
            if "create t1" in line:
                break
        devices = subprocess.run(["losetup", "-a"], capture_output=True, text=True, check=True, timeout=30).stdout
        self.assertIn(self.temporary, devices)
        process.send_signal(signal.SIGKILL)
        process.wait(30)
        deadline = time.monotonic() + 60
        while self.temporary in (left := self.left()):
            self.assertLess(time.monotonic(), deadline, left)
            time.sleep(0.1)

    @staticmethod
    def left() -> str:
        """Return what storms may have left behind: loop devices, and the command lines of all processes."""
        commands = (["losetup", "-a"], ["ps", "-eo", "args", "e"])
        return "".join(
            subprocess.run(c, capture_output=True, text=True, check=True, timeout=30).stdout for c in commands
        )
