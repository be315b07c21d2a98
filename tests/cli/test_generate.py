"""Generated texts: every expression names a metric that a node shows.
`tests.cli.test_systemd` has systemd read the unit."""

import json
import re
from pathlib import Path
from typing import Any
from unittest import mock

from click.testing import CliRunner
from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.metrics import METRICS, exposed
from nebula.cli.generate import alert_rules, dashboard, scrape_config
from nebula.cli.generate.command import generate
from nebula.cli.generate.prometheus import ALERTS
from nebula.cli.generate.systemd import HOMES

TIER = "quick"

NAME = re.compile(r"\b(?:nebula|process|python)_[a-z0-9_]+\b")
LABELS = re.compile(r"\bby \(([^)]*)\)")


def known() -> set[str]:
    """Every name under which a sample can be found."""
    registry = CollectorRegistry()
    for collector in (ProcessCollector, PlatformCollector, GCCollector):
        collector(registry=registry)
    others = {sample.name for family in registry.collect() for sample in family.samples}
    return others | {name for metric in METRICS for name in exposed(metric)}


class CommandTests(SynchronousTestCase):
    """`nebula generate`, without the rest of the command."""

    def run_it(self, *arguments: str) -> tuple[int, str]:
        done = CliRunner().invoke(generate, arguments)
        return done.exit_code, done.output

    def test_the_unit_allows_what_the_node_needs(self) -> None:
        """If this failed, a node under systemd could not write its audit log, or not tell which pages are cached."""
        config = Path(self.mktemp()).absolute()
        for log, more in (("/var/log/nebula/audit", " -/var/log/nebula"), ("logs/audit", ""), ("off", "")):
            config.write_text(f'audit_log = "{log}"')
            for flags in (["--config", str(config)], [f"--config={config}"]):
                text = self.run_it("systemd", "--id", "n1", *flags)[1]
                self.assertIn(f"ReadWritePaths=/var/lib/nebula/n1{more}\n", text)
        self.assertIn("SystemCallFilter=@system-service mincore\n", text)

    def test_it_writes_what_the_functions_give(self) -> None:
        """Broken: flags of the node do not get into its unit, or a mistake is a traceback."""
        code, text = self.run_it("systemd", "--id", "n1", "--user", "nebula", "--peers", "n2:10.0.0.2:5001")
        self.assertEqual(code, 0, text)
        self.assertIn("nebula --id n1 --data-dir /var/lib/nebula/n1 --peers n2:10.0.0.2:5001\n", text)
        self.assertIn("User=nebula\n", text)
        text = self.run_it("systemd", "--id", "n1", "--data-dir", "/srv/my data")[1]
        self.assertIn('ReadWritePaths="/srv/my data"\n', text)
        self.assertNotIn("ExecReload", text, "SIGUSR2 would end a node that runs alone")
        text = self.run_it("systemd", "--id", "n1", "--workers", "4")[1]
        self.assertIn("--workers 4\nExecReload=/bin/kill -USR2 $MAINPID\n", text)
        self.assertIn("TimeoutStopSec=240\n", text)
        self.assertEqual(self.run_it("grafana"), (0, dashboard()))
        self.assertEqual(self.run_it("prometheus", "a:1", "b:2"), (0, scrape_config(["a:1", "b:2"])))
        self.assertEqual(self.run_it("prometheus", "--alerts"), (0, alert_rules()))
        self.assertIn('labels: {"cluster": "standby"}', self.run_it("prometheus", "a:1", "--cluster", "standby")[1])
        self.assertEqual(self.run_it("prometheus")[0], 2)
        self.assertEqual(self.run_it("prometheus", "a:1", "--user", "me")[0], 2)
        code, text = self.run_it("prometheus", "a:1", "--ca", "/n.pem", "--user", "me", "--password-file", "/p")
        self.assertEqual(code, 0, text)
        self.assertIn('    basic_auth: {"username": "me", "password_file": "/p"}\n    static_configs:\n', text)
        login = "--user", "me", "--password-file", "/p"
        self.assertEqual([self.run_it("prometheus", each, *login)[0] for each in ("a:1", "[::1]:1")], [2, 0])

    def test_no_token_in_a_unit(self) -> None:
        """If this failed, every user of the machine could read a join token, and obtain the cluster secret."""
        for words, code in ((("--join", "neb1.a.b.c"), 2), (("--join=neb1.a.b.c",), 2), (("--join", "/token"), 0)):
            self.assertEqual(self.run_it("systemd", "--id", "n1", *words)[0], code, words)
        self.assertEqual(self.run_it("systemd", "--id", "n\n1")[0], 2)

    def test_a_python_in_a_home_directory(self) -> None:
        """Broken: the unit of a virtual environment that pyenv or uv has made does not start,
        and nobody is told why."""
        for python, warned in ((HOMES[0] + "me/.pyenv/python", True), ("/usr/bin/python3", False)):
            with (
                mock.patch("sys.executable", "/opt/nebula/bin/python"),
                mock.patch("shutil.which", lambda _name: None),
                mock.patch("os.path.realpath", lambda _path, python=python: python),
            ):
                self.assertEqual("warning: Python is" in self.run_it("systemd", "--id", "n1")[1], warned)


class MonitoringTests(SynchronousTestCase):
    """Prometheus and Grafana."""

    def check(self, expression: str) -> None:
        names = set(NAME.findall(expression))
        self.assertEqual(names - known(), set(), expression)
        for metric in names & set(METRICS):
            allowed = {*METRICS[metric].labels, "le", "instance", "job", "cluster"}
            for labels in LABELS.findall(expression):
                self.assertLessEqual({label.strip() for label in labels.split(",")}, allowed, expression)

    def panels(self) -> list[dict[str, Any]]:
        """All panels of the dashboard, those of closed rows included."""
        rows = json.loads(dashboard())["panels"]
        return [panel for row in rows for panel in (row["panels"] if row["type"] == "row" else [row])]

    def test_panels_lie_beside_each_other(self) -> None:
        """Broken: one graph covers another."""
        taken: set[tuple[int, int]] = set()
        for panel in json.loads(dashboard())["panels"]:
            place = panel["gridPos"]
            cells = {
                (x, y)
                for x in range(place["x"], place["x"] + place["w"])
                for y in range(place["y"], place["y"] + place["h"])
            }
            self.assertFalse(taken & cells, panel["title"])
            self.assertLessEqual(place["x"] + place["w"], 24)
            taken |= cells

    def test_every_expression_of_the_dashboard(self) -> None:
        """Broken: a graph is empty because it asks for a metric that nobody shows."""
        panels = self.panels()
        expressions = [target["expr"] for panel in panels for target in panel["targets"]]
        self.assertGreater(len(expressions), 15)
        for expression in expressions:
            self.check(expression)
        self.assertEqual(len({panel["id"] for panel in panels}), len(panels))
        shown = {name for expression in expressions for name in NAME.findall(expression)}
        for metric in METRICS:  # those left out are told as numbers elsewhere, or only make sense beside others
            if metric not in (
                "nebula_raft_term",
                "nebula_raft_role",
                "nebula_raft_commit_offset",
                "nebula_produce_requests",
                "nebula_fetch_requests",
                "nebula_group_members",
                "nebula_reactor_stall_seconds",
            ):
                self.assertTrue(shown & set(exposed(metric)), metric)

    def test_every_alert(self) -> None:
        """Broken: an alert that can never fire."""
        for _name, expression, holds, _severity, meaning in ALERTS:
            self.check(expression)
            self.assertRegex(holds, r"^\d+[ms]$")
            self.assertTrue(meaning.endswith("."))
        self.assertEqual(alert_rules().count("- alert: "), len(ALERTS))

    def test_alerts_name_their_cluster(self) -> None:
        """Broken: the alerts of a cluster and its standby are merged, or cannot be routed by their severity."""
        for name, expression, *_rest in ALERTS:
            self.assertNotRegex(
                expression, r"\b(sum|max|min|avg|count)\b(?! by \(job, cluster\b| without \(instance\))", name
            )
        self.assertEqual(alert_rules().count("severity: critical"), sum(a.severity == "critical" for a in ALERTS))
        self.assertEqual(alert_rules().count("severity: "), len(ALERTS))

    def test_scrape_config(self) -> None:
        """Broken: a target is not quoted, and YAML makes a number of it."""
        self.assertIn('- targets: ["n1:8001", "[::1]:8001"]', scrape_config(["n1:8001", "[::1]:8001"]))
