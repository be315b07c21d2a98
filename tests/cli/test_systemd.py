"""The unit that `nebula generate systemd` writes, as systemd reads it."""

import os
import shlex
import signal
import socket
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.generate import unit
from nebula.cli.generate.systemd import quoted
from nebula.testing.processes import START_S, ProcessCluster, eventually, free_base
from tests.support.tools import need, need_root

TIER = "full"
NEEDS = ("root", "systemd-analyze")

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


class Sandboxed(ProcessCluster):
    """A node that may do what its unit allows."""

    def command(self, name: str) -> list[str]:
        """The node's, in the sandbox."""
        os.makedirs(self.data_dir(name), exist_ok=True)
        path = os.path.join(self.directory, f"{name}.service")
        with open(path, "w") as file:
            file.write(unit(name, [], twistd=sys.executable, user="root", directory=self.data_dir(name)))
        private = ["unshare", "--mount", "--propagation", "private"]
        return [
            *private,
            sys.executable,
            "-m",
            "tests.cli.sandbox",
            path,
            self.data_dir(name),
            *super().command(name),
        ]

    def environ(self, name: str) -> dict[str, str]:
        """With the way to this package."""
        return {**self._environ, "PYTHONPATH": ROOT}


class UnitTests(SynchronousTestCase):
    """systemd."""

    def verify(self, text: str) -> str:
        """What systemd-analyze says of the unit, beyond its exit code."""
        need("systemd-analyze")
        folder = self.mktemp()
        os.makedirs(folder)
        path = os.path.abspath(os.path.join(folder, "nebula-n1.service"))
        with open(path, "w") as file:
            file.write(text)
        done = subprocess.run(["systemd-analyze", "verify", path], capture_output=True, text=True, timeout=60)
        said = done.stdout + done.stderr
        self.assertEqual(done.returncode, 0, said)
        return "\n".join(line for line in said.splitlines() if "nebula" in line)

    def test_systemd_takes_it(self) -> None:
        """Broken: the first thing an operator does with the unit fails."""
        text = unit(
            "n1",
            ["--peers", "n2:10.0.0.2:5001,n3:10.0.0.3:5001", "--host", "10.0.0.1"],
            twistd=sys.executable,
            user="root",
            directory="/var/lib",
        )
        self.assertEqual(self.verify(text), "")
        self.assertIn("Type=notify", text)

    def test_hardened(self) -> None:
        """Broken: whoever breaks into a node can do more on the machine than the node ever does."""
        need("systemd-analyze")
        path = os.path.abspath(f"{self.mktemp()}.service")
        with open(path, "w") as file:
            file.write(unit("n1", [], twistd=sys.executable, user="nebula", directory="/var/lib/nebula/n1"))
        rated = subprocess.run(
            ["systemd-analyze", "security", "--offline=yes", "--threshold=25", "--no-pager", path],
            capture_output=True,
            text=True,
            timeout=60,
        )
        self.assertEqual(rated.returncode, 0, rated.stdout[-300:] + rated.stderr)

    def test_a_node_works_in_it(self) -> None:
        """If this failed, the unit would forbid the node something that it needs,
        and nobody could start it under systemd."""
        need("systemd-analyze")
        need_root("mounts")
        folder = os.path.abspath(self.mktemp())
        os.mkdir(folder)
        cluster = Sandboxed(1, directory=folder, secured=True, settings={"AUTO_CREATE": "true"})
        self.addCleanup(cluster.close)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
            supervisor.bind(f"\0{cluster.base}-notify")
            supervisor.settimeout(START_S)
            cluster._environ["NOTIFY_SOCKET"] = f"@{cluster.base}-notify"
            cluster.start()
            eventually("systemd hears that it is ready", lambda: b"READY=1" in supervisor.recv(1000))
            with open(f"/proc/{cluster.processes['n1'].pid}/status") as status:
                self.assertIn("Seccomp:\t2", status.read())
            cluster.leader_of("t", 0)
            with cluster.client("n1") as client:
                self.assertEqual(client.produce("t", 0, [(None, b"a")])["error_code"], 0)
            self.assertEqual(cluster.stop("n1"), 0)

    def test_workers_in_it(self) -> None:
        """If this failed, systemd would take a machine for started before all workers serve,
        or forbid their supervisor something."""
        need("systemd-analyze")
        need_root("mounts")
        folder = os.path.abspath(self.mktemp())
        os.mkdir(folder)
        cluster = Sandboxed(1, free_base(2), folder)
        self.addCleanup(cluster.close)
        cluster.flags["n1"] = ["--workers", "2"]
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
            supervisor.bind(f"\0{cluster.base}-notify")
            supervisor.settimeout(START_S)
            cluster._environ["NOTIFY_SOCKET"] = f"@{cluster.base}-notify"
            cluster.spawn("n1")
            while b"READY=1" not in supervisor.recv(1000):
                self.assertIsNone(cluster.processes["n1"].poll(), cluster.log("n1"))
            for worker in ("n1", "n1.w2"):
                self.assertIn(f"{worker} is ready: clients on", cluster.log("n1"))
            cluster.processes["n1"].send_signal(signal.SIGTERM)
            self.assertEqual(cluster.processes["n1"].wait(START_S), 0)
            self.assertIn(b"STOPPING=1", supervisor.recv(1000))

    def test_directories(self) -> None:
        """Broken: the unit's first start fails for want of a directory,
        or since the program lies in somebody's home."""
        text = unit("n1", [], twistd=sys.executable, user="root", directory="/var/lib/nebula/n1")
        self.assertEqual(self.verify(text), "")
        self.assertIn("\nStateDirectory=nebula/n1\n", text)
        self.assertNotIn("StateDirectory", unit("n1", [], twistd="/x", user="nebula", directory="/data/n1"))
        for twistd, home in (("/root/.venv/bin/twistd", "read-only"), ("/opt/nebula/bin/twistd", "yes")):
            text = unit("n1", [], twistd=twistd, user="nebula", directory="/var/lib/nebula/n1")
            self.assertIn(f"\nProtectHome={home}\n", text)

    def test_odd_words(self) -> None:
        """Broken: a blank, a percent or a dollar in a path starts another node than was asked for."""
        text = unit(
            "n1", ["--config", 'a "b" $HOME %n\\c.toml'], twistd=sys.executable, user="root", directory="/var/lib"
        )
        self.assertEqual(self.verify(text), "")
        (line,) = [line for line in text.splitlines() if line.startswith("ExecStart=")]
        (word,) = [w for w in shlex.split(line) if "toml" in w]
        self.assertEqual(word.replace("%%", "%").replace("$$", "$"), 'a "b" $HOME %n\\c.toml')
        self.assertEqual(quoted("tcp:7001:interface=127.0.0.1"), "tcp:7001:interface=127.0.0.1")
        lines = unit("n1", [], twistd="/x", user="%n", directory="/data/%h\\").splitlines()
        self.assertLessEqual({"User=%%n", "WorkingDirectory=/data/%%h\\/"}, set(lines))
        for bad in ("n1\nUser=root", "n1\x00", "n1\\"):
            with self.assertRaises(ValueError):
                unit(bad, [], twistd="/x", user="nebula", directory="/x")
        with self.assertRaises(ValueError):
            unit("n1", [], twistd="twistd", user="nebula", directory="/x")
