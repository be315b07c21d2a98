"""Keyed records on many partitions with a consumer group:
the benchmark of record, and the work that real nodes do for it."""

import json
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster
from tests.native.test_real_nodes import counters, create_topic
from tests.support.tools import need, run
from tests.system.benchmarks import BENCHMARKS

TIER = "full"
NEEDS = ("go",)

METRICS = {
    "fetches": 'nebula_request_seconds_count{api="fetch"}',
    "fast fetches": "nebula_fast_path_fetches_total",
    "produces": 'nebula_request_seconds_count{api="produce"}',
    "fast produces": "nebula_lane_publishes_total",
    "frames": "nebula_journal_frames_total",
}


class TrafficTests(SynchronousTestCase):
    """Three nodes."""

    def test_the_benchmark_gives_figures(self) -> None:
        """If this failed, nobody could repeat the figures of the manual, or franz-go would miss records."""
        need("go")
        results = Path(self.mktemp()).resolve()
        options = [
            "--systems",
            "nebula,limit",
            "--loads",
            "20:200:2,txn-12,changelog,new-topic",
            "--rounds",
            "1",
            "--warm-up",
            "1",
            "--seconds",
            "1",
        ]
        with_caches = ["env", "-u", "XDG_CACHE_HOME", "-u", "XDG_CONFIG_HOME"]
        script = str(BENCHMARKS / "traffic.py")
        run([*with_caches, sys.executable, script, *options, "--control", "--json", str(results)], seconds=600)
        rows = json.loads(results.read_text())
        self.assertEqual([row["system"] for row in rows], ["nebula", "limit", "nebula", "nebula", "nebula"])
        self.assertTrue(all(0 < row["ack_p50_ms"] <= row["ack_p99_ms"] for row in rows), rows)
        for row in rows:
            self.assertTrue(row["end_to_end_p99_ms"] <= row["end_to_end_p999_ms"] <= row["end_to_end_max_ms"], row)
            self.assertTrue(row["control_p99_ms"] > 0 and 0 <= row["behind_ms"] <= row["end_to_end_p50_ms"], row)

    def test_a_rate_with_a_growing_lag_does_not_count(self) -> None:
        """If this failed, the highest rate could be one that no consumer can follow."""
        program = """
from peers.traffic.generators import Plan, _result_of
from traffic import row
plan = Plan("", "", 0, 1024, producers=4, groups=2, members=2, warm_up_s=0, seconds=10)
for consumed in 2000, 1500:
    report = {"sent": 1, "failed": 0, "ack_us": [1000], "end_to_end_us": [901_000] * 2}
    report |= {"acked_in_time": 1000, "consumed_in_time": consumed}
    cells = row("load", "system", _result_of(report, plan, [(0,) * 6, (1,) * 6], 0)).split()
    print(cells[2], *cells[7:9])
"""
        printed = subprocess.check_output([sys.executable, "-c", program], cwd=BENCHMARKS, text=True)
        self.assertEqual(printed.splitlines(), ["100 900.0 0.0", "(100) 900.0 2,500.0"])

    def test_bad_options_are_refused_before_measuring(self) -> None:
        """If this failed, a mistyped option would give an empty table, or a traceback after half an hour."""
        for option, value, reason in (
            ("--json", "missing/results.json", "cannot write missing/results.json"),
            ("--json", ".", "cannot write ."),
            ("--plot", "missing/latency.svg", "cannot write missing/latency.svg"),
            ("--plot", "latency.txt", "must end in .svg"),
            ("--rounds", "0", "must be positive"),
            ("--seconds", "0", "must be positive"),
            ("--warm-up", "-1", "must not be negative"),
            ("--size", "5000000", "at most 999000"),
        ):
            command = [sys.executable, BENCHMARKS / "traffic.py", option, value]
            refused = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
            self.assertEqual(refused.returncode, 2, refused.stderr)
            self.assertIn(reason, refused.stderr)

    def test_work_per_record(self) -> None:
        """If this failed, librdkafka's requests for many partitions would be handled in Python,
        or bypass the journal."""
        with ProcessCluster(3, settings={"GROUP_INITIAL_DELAY": "1"}) as cluster:
            create_topic(cluster, "t", 100)
            plan = {"brokers": cluster.bootstrap, "topic": "t", "rate": 1000, "size": 1024, "producers": 2}
            plan |= {"groups": 1, "members": 2, "warm_up_s": 5, "seconds": 4}
            command = [sys.executable, BENCHMARKS / "peers" / "traffic" / "librdkafka.py"]
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as generator:
                self.addCleanup(generator.kill)
                json.dump(plan, generator.stdin)
                generator.stdin.close()
                samples = []
                for word in ("begin\n", "end\n"):
                    self.assertEqual(generator.stdout.readline(), word)
                    samples.append(counters(cluster))
                report = json.load(generator.stdout)
        work = {name: samples[1][metric] - samples[0][metric] for name, metric in METRICS.items()}
        records = report["sent"]
        self.assertEqual((len(report["ack_us"]), len(report["end_to_end_us"]) >= records), (records, True))
        self.assertGreater(min(work.values()), 0, work)
        self.assertLess(work["fetches"] - work["fast fetches"], 0.01 * records, work)
        self.assertLess(work["produces"] - work["fast produces"], 0.05 * records, work)
        self.assertLess(work["frames"], 3 * work["produces"] + 100, work)
