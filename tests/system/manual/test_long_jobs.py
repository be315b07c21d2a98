"""The application of docs/long-jobs.md, and its test."""

import re
import signal
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.support import ROOT

TIER = "gate"
ALSO_TESTS = ("client",)


class PageTests(SynchronousTestCase):
    """A folder with the two files of the page."""

    def setUp(self):
        self.folder = Path(self.mktemp()).resolve()
        self.folder.mkdir()
        self.application, test = re.findall(r"```py\n(.*?)```", (ROOT / "docs/long-jobs.md").read_text(), re.DOTALL)
        (self.folder / "summaries.py").write_text(self.application)
        (self.folder / "test_summaries.py").write_text(test)

    def test_the_test_passes(self):
        """If this failed, a reader who copies the application and its test would see that fail."""
        command = [sys.executable, "-m", "pytest", "-c", "/dev/null", "--rootdir", ".", "test_summaries.py"]
        result = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=60)
        self.assertIn("1 passed", result.stdout, result.stdout + result.stderr)

    def test_the_worker_finishes_its_job_at_sigterm(self):
        """If this failed, the page's worker would not start, or a deployment would interrupt its job."""
        broker = self.enterContext(Broker())
        application = self.application.replace("127.0.0.1:7001", broker.bootstrap)
        application = application.replace("await asyncio.sleep(60)", "Path('started').touch(); await asyncio.sleep(1)")
        (self.folder / "summaries.py").write_text(application)
        (self.folder / "documents").mkdir()
        (self.folder / "documents/report").write_text("a report")
        broker.client().publish("summaries", None, {"name": "report"})
        worker = self.enterContext(subprocess.Popen([sys.executable, "-m", "summaries"], cwd=self.folder))
        self.addCleanup(worker.kill)
        eventually("the job to start", (self.folder / "started").exists, 30)
        worker.send_signal(signal.SIGTERM)
        self.assertEqual((worker.wait(30), (self.folder / "results/report").read_text()), (0, "a report"))
        broker.wait_until_consumed("summarizers", timeout=1)
