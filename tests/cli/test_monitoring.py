"""Prometheus reads what `nebula generate` writes, and has something to show for every graph of the dashboard."""

import json
import os
import subprocess
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

from nebula.cli.generate import alert_rules, dashboard, scrape_config
from nebula.cli.generate.prometheus import ALERTS
from nebula.client import NebulaClient
from nebula.testing.processes import ClusterFailed, eventually, free_base
from tests.support.process_world import ThreeNodes
from tests.support.s3_server import shared_server
from tests.support.tools import need, run

TIER = "full"
NEEDS = ("prometheus", "s3")

CHOICES = {"$node": ".*", "$topic": ".*", "$group": ".*", "$__rate_interval": "5s"}
"""What Grafana puts in."""


def queries() -> dict[str, str]:
    """Each expression of the dashboard, by its title and legend."""
    found = {}
    for row in json.loads(dashboard())["panels"]:
        for panel in (row, *row.get("panels", ())):
            for target in panel.get("targets", ()):
                expression = target["expr"]
                for name, value in CHOICES.items():
                    expression = expression.replace(name, value)
                found[f"{panel['title']}: {target['legendFormat']}"] = expression
    return found


class MonitoringTests(ThreeNodes):
    """Three nodes with a producer, a consumer group, a queue and a tiered topic, and Prometheus."""

    def setUp(self) -> None:
        server = shared_server()
        self.settings = {"TIER": server.new_url(), "TIER_KEYS_FILE": server.keys_file}
        super().setUp()

    def begin_prometheus(self) -> str:
        """Start Prometheus, and return its address."""
        need("prometheus")
        need("promtool")
        folder = os.path.abspath(self.mktemp())
        os.makedirs(folder)
        targets = [f"127.0.0.1:{self.cluster.port(name) + 3000}" for name in self.cluster.names]
        for name, text in (("prometheus.yml", scrape_config(targets, 1)), ("nebula-alerts.yml", alert_rules())):
            with open(os.path.join(folder, name), "w") as file:
                file.write(text)
        said = run(["promtool", "check", "config", f"{folder}/prometheus.yml"])[0].decode()
        self.assertIn("1 rule files found", said)
        address = f"127.0.0.1:{free_base(1)}"
        process = subprocess.Popen(
            [
                "prometheus",
                "--config.file=prometheus.yml",
                f"--web.listen-address={address}",
                "--storage.tsdb.path=data",
            ],
            cwd=folder,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        return address

    def test_every_graph_has_data(self) -> None:
        """Broken: Prometheus refuses the files, or a graph is empty for ever,
        because a metric or a label has another name."""
        address = self.begin_prometheus()

        def ask(path: str, **query: str) -> Any:
            with urlopen(f"http://{address}/api/v1/{path}?{urlencode(query)}", timeout=10) as answer:
                return json.load(answer)["data"]

        def answers() -> bool:
            try:
                return [target["health"] for target in ask("targets")["activeTargets"]] == ["up"] * 3
            except OSError:
                return False

        eventually("Prometheus reads all nodes", answers)
        missing = queries()
        # This series exists only while the object store fails and the disk fills up,
        # which `tests.broker.tiers.test_rules` plays.
        self.assertIn(
            "nebula_tier_disk_full_seconds{", missing.pop("Upload delay: until the disk is full: {{instance}}")
        )
        # This one needs half a day of growth, which `tests.broker.upkeep.test_growth` plays.
        forecast = missing.pop("Full disks and corrupt replicas by node: days until it is full: {{instance}}")
        self.assertIn("nebula_disk_full_seconds{", forecast)
        with NebulaClient(self.cluster.bootstrap) as client:
            client.create_topic("orders", configs={"remote.storage.enable": "true", "nebula.tier.upload.ms": "1000"})
            client.publish("orders", "k", "v")
            client.order(1, "backup-done", "now")
            queue = client.consume("orders", group="packing", protocol="share")

            def shown() -> bool:
                client.publish("orders", "k", "v")
                queue.poll(1)
                queue.commit()
                for _ in client.consume("orders", group="billing", timeout=5):
                    pass
                for name, expression in list(missing.items()):
                    if ask("query", query=expression)["result"]:
                        del missing[name]
                return not missing

            try:
                eventually("each graph has data", shown, 240)
            except ClusterFailed as error:
                raise AssertionError(f"still empty: {missing}") from error
        self.assertEqual([rule["name"] for rule in ask("rules")["groups"][0]["rules"]], [name for name, *_ in ALERTS])
