"""`nebula dev`: a broker for coding, with the pages of a real one."""

import os
import re
import signal
import socket
import subprocess
import sys
import urllib.request

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from tests.cli.running import SCRIPT

TIER = "full"


class DevTests(SynchronousTestCase):
    """One process, started as a person does."""

    def test_clients_and_pages(self) -> None:
        """If this failed, `nebula raft`, `doctor` and a look at metrics would find nobody beside a
        cluster for coding."""
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_DFL))  # despite nohup
        dev = subprocess.Popen(
            [sys.executable, "-c", SCRIPT, "dev", "--nodes", "2", "--any-port"],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(dev.wait, 20)
        self.addCleanup(dev.kill)
        assert dev.stdout is not None and dev.stderr is not None
        self.addCleanup(dev.stdout.close)
        self.addCleanup(dev.stderr.close)
        ports = re.findall(r"127\.0\.0\.1:(\d+)", dev.stdout.readline())
        self.assertEqual(len(ports), 2)
        socket.create_connection(("127.0.0.1", int(ports[1]) + 1000)).close()  # "ready" holds for HTTP too
        with WireClient(("127.0.0.1", int(ports[1]))) as client:
            self.assertEqual(len(client.metadata(None)["brokers"]), 2)
        told = "".join(dev.stderr.readline() for _ in range(2))
        pages = re.findall(r"http://[0-9.:]+", told)
        self.assertEqual(len(pages), 2, told)
        for page in pages:
            with urllib.request.urlopen(f"{page}/healthz", timeout=10) as answer:
                self.assertEqual(answer.read(), b"alive\n")
        (directory,) = re.findall(r"data in (\S+) \(deleted", told)
        dev.send_signal(signal.SIGHUP)  # a closed terminal; a shell's background jobs ignore SIGINT
        self.assertEqual(eventually("the end", lambda: dev.poll() is not None and (dev.returncode,)), (0,))
        self.assertFalse(os.path.exists(directory), "the data are left behind")
