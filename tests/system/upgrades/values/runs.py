"""Runs steps on a node of a release, and reads what the node has stored."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from nebula.client import NebulaClient
from nebula.ports import Ports
from nebula.records.lines import as_text
from nebula.records.schedules import DELIVERY_ID
from nebula.schemas.store import SCHEMAS_TOPIC
from tests.support import ROOT
from tests.system.upgrades.releases import MixedCluster, Release
from tests.system.upgrades.values.steps import Step

PLAYER = Path(__file__).with_name("player.py")
SETTINGS = {"PARTITIONS": "1", "OFFSETS_PARTITIONS": "1", "RETENTION_CHECK": "86400"}
"""One partition makes the places of records predictable. Retention would
delete the records with old timestamps in a slow run."""
Observations = dict[str, Any]


class GateNode(MixedCluster):
    """One node, and a folder in which steps run."""

    def __init__(self, release: Release) -> None:
        super().__init__(release, size=1)
        self.add_settings(SETTINGS)
        self._forked = False  # several threads start nodes
        self.release = release
        self._folder = Path(self.directory, "work")

    def run_with(self, release: Release | None) -> None:
        """Start the node with a release; None is the checkout."""
        self._folder.mkdir(exist_ok=True)
        self.releases["n1"] = release
        self.restart("n1")

    def play(self, steps: list[Step]) -> list[dict[str, Any]]:
        """Run steps with the release that the node runs. Each result has `status`, `out` and `err`."""
        running, ports = self.releases["n1"], Ports.of(self.base)
        texts = (re.sub(r"\b8001\b", str(ports.http), step.text) for step in steps)
        given = [
            {"text": re.sub(r"\b7001\b", str(ports.clients), text), "python": bool(step.name)}
            for step, text in zip(steps, texts, strict=True)
        ]
        environ = {
            **os.environ, "PYTHONPATH": running.path if running else str(ROOT), "NEBULA_BROKERS": self.bootstrap,
            "TZ": "UTC",
            "XDG_CONFIG_HOME": os.devnull, "XDG_CACHE_HOME": os.devnull, "PYTHONHASHSEED": "0",
            "OPENBLAS_NUM_THREADS": "1",
        }  # fmt: skip
        done = subprocess.run(
            [sys.executable, "-P", PLAYER],
            input=json.dumps(given),
            env=environ,
            cwd=self._folder,
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stderr[-3000:]
        return json.loads(done.stdout)


def stored(client: NebulaClient) -> Observations:
    """The committed records of each topic, and the committed offsets of each group."""
    found: Observations = {}
    for topic in client.topics(internal=True):
        if topic == SCHEMAS_TOPIC:  # only the last value of each key has a meaning
            found[f"records of {topic}"] = {
                as_text(each.key): as_text(each.value) for each in client.consume(topic, until_end=True)
            }
        elif not topic.startswith("__"):
            rows = sorted(client.consume(topic, until_end=True), key=lambda each: (each.partition, each.offset))
            found[f"records of {topic}"] = [
                {
                    "place": [each.partition, each.offset],
                    "timestamp": each.timestamp,
                    "key": as_text(each.key),
                    "value": as_text(each.value),
                    "headers": [
                        [name, "random" if name == DELIVERY_ID else as_text(value)]
                        for name, value in each.headers
                        if not name.startswith("dead.")
                    ],
                    "origin": {name: as_text(value) for name, value in each.headers if name.startswith("dead.")},
                }
                for each in rows
            ]
    for group in client.groups():
        offsets = client.group_offsets(group.name)
        found[f"offsets of {group.name}"] = sorted([*place, offset] for place, offset in offsets.items())
    return found


def observation(_step: Step, result: dict[str, Any]) -> dict[str, Any]:
    """A step's `status`: its exit status or, for a refused request, the HTTP status."""
    refused = re.search(r"HTTP (?!200)(\d{3}) ", result["err"])
    return {"status": result["status"] or (int(refused[1]) if refused else 0)}
