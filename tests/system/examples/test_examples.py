"""The five examples, run as a user runs them, against real nodes."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster
from tests.support import ROOT

TIER = "full"

EXAMPLES = ROOT / "examples"
NAMES = ("publish", "consume", "leader", "bench_publish", "failover_test")


def run(name: str, *arguments: str, given: str = "", code: int = 0, brokers: str = "127.0.0.1:1") -> tuple[str, str]:
    """Run an example, and return its standard output and standard error."""
    argv = [sys.executable, str(EXAMPLES / f"{name}.py"), *arguments]
    environ = {**os.environ, "NEBULA_BROKERS": brokers}
    result = subprocess.run(argv, input=given, capture_output=True, text=True, timeout=240, env=environ)
    if result.returncode != code:
        raise AssertionError(
            f"{name} {arguments}: exit {result.returncode}\n{result.stdout[-2000:]}\n{result.stderr[-2000:]}"
        )
    return result.stdout, result.stderr


class HelpTests(SynchronousTestCase):
    """The examples' help, without a cluster."""

    def test_help(self) -> None:
        """If this failed, an example would not say how it is used, or not with the same flags as the others."""
        for name in NAMES:
            output, _ = run(name, "--help")
            for flag in ("--brokers", "--topic", "--timeout", f"examples/{name}.py"):
                self.assertIn(flag, output)

    def test_no_node_at_the_address(self) -> None:
        """If this failed, a wrong address would end in a traceback."""
        for name in ("publish", "consume", "leader", "bench_publish"):
            _, complaint = run(name, *(["x"] if name == "publish" else []), code=1)
            self.assertIn("NEB-3002 ConnectionRefused", complaint)
            self.assertNotIn("Traceback", complaint)


class ExampleTests(SynchronousTestCase):
    """The examples with a cluster."""

    def test_against_real_nodes(self) -> None:
        """If this failed, an example would not do what its first lines say."""
        with ProcessCluster(3, settings={"GROUP_INITIAL_DELAY": "0"}) as cluster:
            brokers = cluster.bootstrap
            output, _ = run("publish", "Hello, NebulaCore!", "--key", "key1", brokers=brokers)
            self.assertRegex(output, r"^alerts partition \d offset 0\n$")
            output, _ = run("publish", "--topic", "numbers", given="1\n2\n3\n", brokers=brokers)
            self.assertEqual(len(output.splitlines()), 3)
            output, _ = run("consume", "--end", brokers=brokers)
            self.assertRegex(output, r"^\d\t0\tkey1\tHello, NebulaCore!\n$")
            for idle, expected in (("60", 3), ("5", 0)):  # the group remembers
                output, _ = run("consume", "-t", "numbers", "--group", "g", "-n", "3", "--idle", idle, brokers=brokers)
                self.assertEqual(len(output.splitlines()), expected)
            output, _ = run("leader", brokers=brokers)
            self.assertEqual(len(output.splitlines()), 4)
            self.bench(brokers)

    def bench(self, at: str) -> None:
        with tempfile.TemporaryDirectory() as folder:
            file = os.path.join(folder, "publish.hgrm")
            arguments = ("--records", "500", "--warm-up", "50", "--rate", "500", "--json", "--histogram", file)
            figures = json.loads(run("bench_publish", *arguments, brokers=at)[0])
            self.assertEqual(figures["records"], 500)
            self.assertLessEqual(figures["p50_ms"], figures["p99.99_ms"])
            self.assertIn("Percentile", Path(file).read_text())
        output, _ = run("bench_publish", "--records", "2000", "--warm-up", "100", "--compression", "lz4", brokers=at)
        self.assertIn("records_per_s", output)

    def test_failover(self) -> None:
        """If this failed, a kill -9 of the leader would lose or double an acknowledged record,
        or the check be wrong."""
        output, _ = run("failover_test", "--kills", "1")
        self.assertIn("kill 1: n", output)
        self.assertIn(" 0 violations", output)
