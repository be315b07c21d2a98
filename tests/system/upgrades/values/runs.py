"""Runs the steps under one release and under the checkout, each on a copy of the data that the release has stored."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

from prometheus_client.parser import text_string_to_metric_families

from nebula.client import NebulaClient
from nebula.levels import FIFTH
from nebula.ports import Ports
from nebula.records.json_text import members
from nebula.records.lines import as_text
from nebula.records.schedules import DELIVERY_ID
from nebula.schemas.store import SCHEMAS_TOPIC
from nebula.testing.processes import eventually
from tests.support import ROOT
from tests.system.upgrades.releases import MixedCluster, Release
from tests.system.upgrades.values.steps import FILLING, OBSERVING, Step, of_manual, of_reserved_names

PLAYER = Path(__file__).with_name("player.py")
SETTINGS = {"PARTITIONS": "1", "OFFSETS_PARTITIONS": "1", "RETENTION_CHECK": "86400"}
"""With more partitions, each release would choose one at random for the manual's records without a key. Retention would
delete the records with old timestamps in a slow run."""
MACHINE_READABLE = re.compile(
    r" -o (json|csv|ndjson)\b|\bconsume\b|\bschema (register|show)\b|\bpython examples/(?!bench)"
)
RECORD_LINES = re.compile(r"\bconsume .*-J\b[^|]*$|^curl -s \S+/topics/\S+/records(?!.*format=)|\bsql .* -o ndjson")
Observations = dict[str, Any]


class RunPair(NamedTuple):
    """The observations of the steps that a release supports."""

    released: Observations
    today: Observations
    unsupported: dict[str, str]
    """The other steps, with their errors. Those of the manual are left out."""


class GateNode(MixedCluster):
    """One node, and a folder in which steps run."""

    def __init__(self, release: Release) -> None:
        super().__init__(release, size=1)
        self.add_settings(SETTINGS)
        self._forked = False  # several threads start nodes
        self.release = release
        self._start_ms = int(time.time() * 1000)
        self._folder = Path(self.directory, "work")

    def run_with(self, release: Release | None) -> None:
        """Start the node with a release, on a copy of the data if `keep_data` has been called."""
        if os.path.exists(kept := f"{self.data_dir('n1')}.kept"):
            self.wipe("n1")
            subprocess.run(["cp", "-a", "--sparse=always", kept, self.data_dir("n1")], check=True)
        shutil.rmtree(self._folder, ignore_errors=True)
        self._folder.mkdir()
        (self._folder / "examples").symlink_to(Path(self.release.path, "examples"))
        self.releases["n1"] = release
        self.restart("n1")

    def keep_data(self) -> None:
        self.stop("n1")
        subprocess.run(["cp", "-a", "--sparse=always", self.data_dir("n1"), f"{self.data_dir('n1')}.kept"], check=True)

    def play(self, steps: list[Step]) -> list[dict[str, Any]]:
        """Run steps with the release that the node runs. Each result has `status`, `out` and `err`."""
        running, ports = self.releases["n1"], Ports.of(self.base)
        as_older = running is None and self.release.level < FIFTH
        given = [
            {
                "text": re.sub(r"\b800[1-3]\b", str(ports.http), re.sub(r"\b700[1-3]\b", str(ports.clients), step.text))
                + (step.older if as_older else ""),
                "python": bool(step.name),
                "consume": step.older_consume if as_older else None,
            }
            for step in steps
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
        return json.loads(self._without_clock(done.stdout))

    def observe(self, steps: list[Step]) -> tuple[list[dict[str, Any]], Observations]:
        """The results of steps while a group has a member, and what the node stores afterwards."""
        with NebulaClient(self.bootstrap, timeout=60) as client:
            with client.consume("orders", group="auditors", auto_commit=False) as member:
                eventually("the group has a member", lambda: member.poll(timeout=1))
                results = self.play(steps)
            return results, json.loads(self._without_clock(json.dumps(stored(client))))

    def _without_clock(self, text: str) -> str:
        """Replace each time of this run by a constant: milliseconds, and the dates that a data frame prints."""
        text = re.sub(r"20\d\d-\d\d-\d\d \d\d:\d\d:\d\d(\.\d+)? UTC *", "a time ", text)
        during = range(self._start_ms, int(time.time() * 1000) + 1)
        return re.sub(r"(?<!\d)\d{13}(?!\d)", lambda found: "1" if int(found[0]) in during else found[0], text)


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


def observation(step: Step, result: dict[str, Any]) -> dict[str, Any]:
    """The machine-readable parts of a result."""
    found = {"status": result["status"]}
    if http := re.search(r"HTTP (\d{3}) ([^;]*)", result["err"]):
        found = {"status": result["status"] or (0 if http[1] == "200" else int(http[1])), "media type": http[2]}
    elif result["status"]:
        found["error codes"] = re.findall(r"NEB-\d{4}", result["err"])[:1]
    if http or step.name or MACHINE_READABLE.search(step.text):
        found["output"] = parsed(step, result["out"], found.get("media type", ""))
    return found


def parsed(step: Step, text: str, media_type: str) -> Any:
    """Output as JSON, if it is. Each field of a record stays text."""
    if step.text.endswith("/metrics"):
        families = text_string_to_metric_families(text)
        return {each.name: [family.type, *sorted(each.labels)] for family in families for each in family.samples}
    if media_type == "text/html":
        return None
    if media_type == "text/event-stream":
        return [line for line in text.split("\n") if line.startswith(("id:", "event:", "data:"))]
    try:
        if "/api/records" in step.text:  # the number of progress reports depends on timing
            return [json.loads(line) for line in text.splitlines() if '"done":false' not in line]
        if not step.name and RECORD_LINES.search(step.text) and media_type != "application/json":
            return [dict(members(line)) for line in text.splitlines()]
        if "json" in media_type or (" -o json" in step.text and " sql " not in step.text):
            return json.loads(text)
    except ValueError:
        pass
    return re.sub(r"\tterm \d+", "", text).split("\n")  # an example prints the term, which counts elections


def titles(steps: list[Step]) -> list[str]:
    """The steps' titles. One that is repeated gets a number."""
    seen = Counter[str]()
    found = []
    for step in steps:
        seen[step.title] += 1
        found.append(step.title if seen[step.title] == 1 else f"{step.title} ({seen[step.title]})")
    return found


def run_pair(release: Release) -> RunPair:
    filling, own = (
        [*(step for step in steps if step.since <= release.level), *more]
        for steps, more in zip((FILLING, OBSERVING), of_reserved_names(release), strict=True)
    )
    steps = [*own, *of_manual(release)]
    node = GateNode(release)
    try:
        node.run_with(release)
        filled = zip(filling, node.play(filling), strict=True)
        unsupported = {step.title: str(each) for step, each in filled if observation(step, each)["status"]}
        node.keep_data()
        node.run_with(release)
        results, released = node.observe(steps)
        node.stop("n1")
        supported = {}
        for title, step, result in zip(titles(steps), steps, results, strict=True):
            seen = observation(step, result)
            if seen["status"] == step.status:
                supported[title], released[title] = step, seen
            elif step in own:
                unsupported[title] = str(result)
        node.run_with(None)
        [upgraded] = node.play([Step("nebula upgrade --yes")])
        assert upgraded["status"] == 0, upgraded
        results, today = node.observe(list(supported.values()))
        # An unsupported step may leave a group without offsets, and the checkout does not run it.
        for title in released:
            if title.startswith("offsets of "):
                today.setdefault(title, [])
        for (title, step), result in zip(supported.items(), results, strict=True):
            today[title] = observation(step, result) | {"standard error": result["err"][-600:]}
    finally:
        node.close()
    return RunPair(released, today, unsupported)
