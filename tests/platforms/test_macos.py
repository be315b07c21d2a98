"""`nebula demo` and `nebula dev` in processes that imitate macOS."""

from tests.platforms.test_other_systems import ImitationTestCase

TIER = "full"

NEBULA = ("-c", "from nebula.cli.main import main; main()")
DEV = """
import json, subprocess, sys, urllib.request
from nebula import NebulaClient
command = [sys.executable, "-c", "from nebula.cli.main import main; main()", "dev", "--any-port", "--nodes", "3"]
with subprocess.Popen([*command, "--data-dir", "d" * 120], stdout=subprocess.PIPE, text=True) as dev:
    try:
        bootstrap = dev.stdout.readline().split()[-1]
        with NebulaClient(bootstrap) as client:
            client.create_topic("wide", 100)  # more than the 256 files that a process starts with
            client.publish("wide", "k1", "value", partition=99)
        body = json.dumps({"schema": '"string"'}).encode()
        url = f"http://127.0.0.1:{int(bootstrap.rpartition(':')[2]) + 1000}/subjects/wide-value/versions"
        print(json.load(urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"}))))
    finally:
        dev.terminate()
sys.exit(dev.returncode)
"""  # noqa: E501


class MacosTests(ImitationTestCase):
    """The brokers for development."""

    def test_demo(self) -> None:
        """If this fails, the first command of the README fails on macOS, or shows no memory figures."""
        deep = self.directory / ("t" * 110)  # too long for the path of a Unix socket
        deep.mkdir()
        output = self.python("macos", *NEBULA, "demo", "--any-port", "--records", "500", TMPDIR=str(deep))
        self.assertRegex(output, r"n1 .* [1-9]\d+ MB")

    def test_dev(self) -> None:
        """If this fails, `nebula dev` or its schema registry fails on macOS, or runs out of file descriptors there."""
        self.assertIn("'id': 1", self.python("macos", "-c", DEV))

    def test_workers(self) -> None:
        """If this fails, `--workers` ends in a traceback on macOS."""
        output = self.python("macos", *NEBULA, "node", "--id", "n1", "--workers", "2", status=1)
        self.assertIn("The setting workers is only available on Linux", output)
