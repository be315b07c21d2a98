"""The benchmark of a grown cluster, at a tiny scale."""

import json
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.tools import need, run
from tests.system.benchmarks import BENCHMARKS

TIER = "full"
NEEDS = ("go",)

SCRIPT = str(BENCHMARKS / "grown.py")


class GrownTests(SynchronousTestCase):
    def test_the_benchmark_gives_figures(self) -> None:
        """If this failed, a phase or a kind of client would be missing from the figures of a grown cluster."""
        need("go")
        results = Path(self.mktemp()).resolve()
        with_caches = ["env", "-u", "XDG_CACHE_HOME", "-u", "XDG_CONFIG_HOME"]
        options = ["--nodes", "3", "--scale", "0.01", "--seconds", "7", "--slowdown", "1", "--json", str(results)]
        run([*with_caches, sys.executable, SCRIPT, "--control", *options], seconds=600)
        [result] = json.loads(results.read_text())
        phases = ["alone", "topics", "joining", "steady", "changes", "deletion", "restart"]
        self.assertEqual((list(result["timeline_ms"]), result["missing"]), (phases, 0))
        grown = result["phases"]["grown"]
        self.assertEqual([heading for heading, value in grown.items() if value is None], [])
        self.assertLessEqual({"nebula_backlog: compaction", "nebula_group_lag_seconds"}, grown.keys())
        for heading in (
            "  end-to-end p99",
            "cores: nodes",
            "  records consumed/s",
            "  jobs/s",
            "  producers' logins/s",
        ):
            self.assertGreater(grown[heading], 0, heading)

    def test_a_scrape_counts_the_partitions_without_a_leader(self) -> None:
        """If this failed, a phase in which all partitions have leaders would have no figure instead of 0."""
        metric, page = "nebula_partitions_without_leader", Path(self.mktemp()).resolve()
        program = f"from peers.grown.monitors import scrape; print(scrape({page.as_uri()!r}).backlogs[{metric!r}])"
        for text, expected in (("nebula_ready 1\n", 0), (f'{metric}{{topic="orders"}} 4\n', 4)):
            page.write_text(text)
            self.assertEqual(float(subprocess.check_output([sys.executable, "-c", program], cwd=BENCHMARKS)), expected)

    def test_bad_options_are_refused_before_measuring(self) -> None:
        """If this failed, a mistyped option would give a traceback after minutes."""
        for options, reason in (
            ("--scale 0", "must be positive"),
            ("--slowdown 9", "from 1 to 8"),
            ("--scale 1e9", "open files"),
            ("--systems kafka --nodes 3", "one node only"),
            ("--systems nats", "is not one of"),
            ("--scale 0.01 --json missing/results.json", "cannot write"),
        ):
            command = [sys.executable, SCRIPT, *options.split()]
            refused = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
            self.assertEqual(refused.returncode, 2, refused.stderr)
            self.assertIn(reason, refused.stderr)
