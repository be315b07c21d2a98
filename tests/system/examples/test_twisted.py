"""The .tac files of the examples under twistd, and the code of the manual's page on Twisted."""

import os
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.ports import Ports
from nebula.testing.processes import START_S, eventually, free_base
from tests.support import ROOT
from tests.system.manual.manual import blocks

TIER = "gate"

EXAMPLES = ROOT / "examples/twisted"
TWISTD = "from twisted.scripts.twistd import run; run()"


class TwistedExampleTests(SynchronousTestCase):
    def setUp(self):
        self.folder, base = Path(self.mktemp()).absolute(), free_base(1)
        self.folder.mkdir()
        self.brokers = f"127.0.0.1:{Ports.of(base).clients}"
        self.environ = os.environ | {"NEBULA_PORT": str(base), "NEBULA_BROKERS": f"tcp:{self.brokers}"}
        self.environ["PYTHONPATH"] = str(ROOT)

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    def start(self, name):
        with open(self.folder / f"{name}.log", "w") as log:
            command = [sys.executable, "-c", TWISTD, "--pidfile=", "-ny", str(EXAMPLES / f"{name}.tac")]
            process = subprocess.Popen(command, cwd=self.folder, env=self.environ, stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def start_node(self):
        node = self.start("embedded_node")
        eventually("the first commit", lambda: "committed at offset" in self.log("embedded_node"), START_S)
        return node

    def stop(self, process, name):
        process.terminate()
        process.wait(START_S)
        self.assertIn("Server Shut Down", self.log(name))
        self.assertNotRegex(self.log(name), "Traceback|#critical|#error")

    def test_the_examples_work_and_stop_in_order(self):
        """If this failed, an example would not run under twistd, or would lose its last record at SIGTERM."""
        node = self.start_node()
        worker = self.start("billing")
        with NebulaClient(self.brokers) as client:
            client.create_topic("receipts", 1)
            client.publish("orders", "ada", {"cents": 1990})
            self.assertEqual(next(client.consume("receipts", timeout=START_S)).json(), {"paid": 1990})
        self.stop(worker, "billing")
        self.stop(node, "embedded_node")
        self.start_node()
        with NebulaClient(self.brokers) as client:
            self.assertIn("stopped", [record.text() for record in client.consume("load", until_end=True)])

    def test_the_manuals_page(self):
        """If this failed, the page would show another .tac file than the one that is tested, or a test that fails."""
        tac, test = (block.text for block in blocks((ROOT / "docs/twisted.md").read_text()))
        self.assertIn(tac, (EXAMPLES / "billing.tac").read_text())
        (self.folder / "test_billing.py").write_text(test)
        command = [sys.executable, "-m", "twisted.trial", "test_billing"]
        result = subprocess.run(command, cwd=self.folder, env=self.environ, capture_output=True, text=True, timeout=120)
        self.assertIn("PASSED (successes=1)", result.stdout, result.stdout + result.stderr)

    def test_the_package_is_the_command(self):
        """If this failed, `python -m nebula` would not work where the command is not on the path."""
        result = subprocess.run([sys.executable, "-m", "nebula", "--help"], capture_output=True, text=True, timeout=120)
        self.assertEqual((result.returncode, result.stdout.split()[:2]), (0, ["Usage:", "nebula"]))
