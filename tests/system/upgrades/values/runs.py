"""Runs steps on a node of a release."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from nebula.ports import Ports
from tests.support import ROOT
from tests.system.upgrades.releases import MixedCluster, Release
from tests.system.upgrades.values.steps import Step

PLAYER = Path(__file__).with_name("player.py")
SETTINGS = {"PARTITIONS": "1", "OFFSETS_PARTITIONS": "1", "RETENTION_CHECK": "86400"}
"""One partition makes the places of records predictable. Retention would
delete the records with old timestamps in a slow run."""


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


def observation(_step: Step, result: dict[str, Any]) -> dict[str, Any]:
    """A step's `status`: its exit status or, for a refused request, the HTTP status."""
    refused = re.search(r"HTTP (?!200)(\d{3}) ", result["err"])
    return {"status": result["status"] or (int(refused[1]) if refused else 0)}
