"""The checks that run while a partial failure lasts. No other node has a fault meanwhile, so a majority is healthy.

1. Clients make progress.
2. `doctor` and `/readyz` name the fault and its node, and `doctor` never says that everything works while clients fail.
3. A node that `doctor` calls safe to stop is killed, and clients still make progress.

The time line has the seconds that each took. The limits are generous, because a storm's machine is busy.
"""

import json
import math
import os
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from random import Random
from threading import Event, Thread
from typing import Any, NamedTuple

from nebula.client import NebulaClient
from nebula.model import NebulaError
from nebula.testing.history.judge import Violation
from nebula.testing.storm.world import OPERATION_TIMEOUT_S, READY_S, StormContext

PROBE = "probe"
"""The name of the probe's topic, group and transactional ID."""
VALUE = bytes(range(256)) * 20
"""A record value that needs large packets, and fills more than a sector."""
ROUND_S = 10.0
"""The timeout of each call of the probe."""
LIMIT_S = 45.0
"""Clients make progress, and `doctor` names a fault, within this time."""
DETECTION_S = 15.0
"""`doctor` knows of a failure that has lasted for this long."""
MIN_WATCH_S = 5.0
"""The minimum time for which `doctor` is watched.

When it calls a node safe to stop, it may miss a link that failed in the three seconds before.
"""


class Symptoms(NamedTuple):
    """How a fault must be reported. A node that repairs itself, or is merely slow, need not report anything."""

    words: str = ""
    """A regular expression for the cause, which a finding of `doctor` has together with the names of the nodes."""
    unready: bool = False
    """Whether the node's `/readyz` fails, or does not respond."""


def create_probe_topic(world: StormContext) -> None:
    """Each node leads one of its partitions at first."""
    world.client.create_topic(PROBE, len(world.cluster.names), 3, timeout=OPERATION_TIMEOUT_S)


class ClientProbe(Thread):
    """Repeats the usual operations of an application, each time with new clients."""

    def __init__(self, world: StormContext) -> None:
        super().__init__(name=PROBE, daemon=True)
        self._world = world
        self.stop = Event()
        self.began_at = self.ended_at = -math.inf
        """When the latest successful round began and ended."""
        self.error = "its first round has not ended"

    def run(self) -> None:
        while not self.stop.is_set():
            began = time.monotonic()
            try:
                self._round()
            except NebulaError as error:
                self.error = str(error)
            else:
                self.began_at, self.ended_at = began, time.monotonic()
            self.stop.wait(0.5)

    def _round(self) -> None:
        """Write to all partitions in a transaction, read the first record of each, and commit a group's offsets."""
        cluster = self._world.cluster
        client = NebulaClient.at(cluster.bootstrap, transactional_id=PROBE, timeout=ROUND_S, delivery_timeout=ROUND_S)
        try:
            with client.transaction():
                for partition in range(len(cluster.names)):
                    client.publish_later(PROBE, None, VALUE, partition=partition)
            for partition in range(len(cluster.names)):
                with client.consume(PROBE, partition, 0) as records:
                    if not records.poll(timeout=ROUND_S, max_records=1):
                        raise NebulaError(f"{PROBE}-{partition} returned no record within {ROUND_S:g} s")
            client.reset_group(PROBE, PROBE, "earliest")
        finally:
            client.close(timeout=1.0)

    def succeeds_after(self, start: float, seconds: float = LIMIT_S) -> bool:
        """Wait for a successful round that began after `start`, for at most `seconds` from then."""
        while self.began_at < start and time.monotonic() < start + seconds:
            time.sleep(0.05)
        return self.began_at >= start


class Diagnosis:
    """The checks of one fault. Enter it before the fault begins, which waits until the cluster works."""

    def __init__(self, world: StormContext, kind: str, names: Sequence[str], symptoms: Symptoms) -> None:
        self._world = world
        self._where = f"{kind} {' '.join(names)}"
        self._names = names
        self._symptoms = symptoms
        self._probe = ClientProbe(world)
        self._began = 0.0

    def __enter__(self) -> Diagnosis:
        self._world.wait_for_other_nodes("")
        self._probe.start()
        if not self._probe.succeeds_after(time.monotonic(), READY_S):
            self._violation("no progress", f"before the fault: {self._probe.error}")
        return self

    def __exit__(self, *_exception: object) -> None:
        self._probe.stop.set()
        self._probe.join(READY_S)

    def check(self, rng: Random) -> None:
        """Run all checks. The fault has just begun."""
        self._began = time.monotonic()
        findings = self._watch()
        # A fault may take some seconds to have an effect, so one round at its beginning does not suffice.
        if self._probe.began_at < self._began or not self._probe.succeeds_after(time.monotonic()):
            return self._violation("no progress", f"for {LIMIT_S:g} s: {self._probe.error}")
        self._stop_a_safe_node(findings, rng)

    def _watch(self) -> list[dict[str, Any]]:
        """Run `doctor` until clients make progress and the fault is reported, or the time is up.
        Return its last findings."""
        waiting = {"clients make progress"}
        waiting |= {"doctor names the fault"} if self._symptoms.words else set()
        waiting |= {"/readyz fails"} if self._symptoms.unready else set()
        started_at, ended_at, findings = self._began, self._began, list[dict[str, Any]]()
        while (waiting or ended_at < self._began + MIN_WATCH_S) and started_at < self._began + LIMIT_S:
            started_at, findings, ended_at = time.monotonic(), self._doctor(), time.monotonic()
            failing_s = started_at - max(self._probe.ended_at, self._began)
            if findings and _reports_healthy(findings[0]) and failing_s > DETECTION_S:
                self._violation(
                    "false health",
                    f"{findings[0]['text']} Clients had failed for {failing_s:.0f} s: {self._probe.error}",
                )
            self._note(waiting, "clients make progress", self._probe.began_at >= self._began)
            self._note(waiting, "doctor names the fault", self._finding_that_names_fault(findings))
            # A hung node does not respond to `/readyz`, and that wait must not count towards the time of `doctor`.
            is_due = "doctor names the fault" not in waiting or started_at > self._began + DETECTION_S
            if is_due and "/readyz fails" in waiting:
                self._note(waiting, "/readyz fails", self._unready())
        if "doctor names the fault" in waiting:
            lines = [f"{row['node'] or row['check']}: {row['text']}" for row in findings[:1] + _problems(findings[1:])]
            self._violation("not diagnosed", f"doctor said: {' | '.join(lines) or 'nothing'}")
        if "/readyz fails" in waiting:
            self._violation("not diagnosed", f"/readyz of {self._names[0]} succeeds")
        return findings

    def _note(self, waiting: set[str], what: str, observed: bool | str) -> None:
        """If an awaited observation has been made, note its time and stop waiting for it."""
        if observed and what in waiting:
            waiting.remove(what)
            detail = "" if observed is True else f": {observed}"
            self._world.timeline.note(f"   within {time.monotonic() - self._began:.1f} s, {what}{detail}")

    def _doctor(self) -> list[dict[str, Any]]:
        """The findings of `nebula doctor`, the verdict first. Empty if it gives none."""
        cluster = self._world.cluster
        program = [sys.executable, "-c", "from nebula.cli.main import main; main()"]
        environ = {name: value for name, value in os.environ.items() if not name.startswith("NEBULA_")}
        try:
            result = subprocess.run(
                [*program, "doctor", "-o", "json", "-b", cluster.bootstrap],
                capture_output=True,
                text=True,
                env=environ | {"XDG_CONFIG_HOME": cluster.directory},
                timeout=OPERATION_TIMEOUT_S,
            )
            return list(json.loads(result.stdout))
        except subprocess.TimeoutExpired:
            self._world.timeline.note(f"   doctor has not ended within {OPERATION_TIMEOUT_S:g} s")
        except ValueError:
            self._world.timeline.note(f"   doctor has failed: {' '.join(result.stderr.split())[-500:]}")
        return []

    def _finding_that_names_fault(self, findings: Sequence[dict[str, Any]]) -> str:
        """The text of a finding that names the fault and its nodes; empty if there is none."""
        for row in _problems(findings):
            text = f"{row['node']}: {row['text']}" if row["node"] else row["text"]
            if set(self._names) <= set(re.findall(r"\w+", text)) and re.search(self._symptoms.words, text, re.I):
                return str(text)
        return ""

    def _unready(self) -> str:
        try:
            return " ".join(self._world.unready_reasons(self._names[0]).split())
        except OSError as error:
            return f"it does not respond ({error})"

    def _stop_a_safe_node(self, findings: Sequence[dict[str, Any]], rng: Random) -> None:
        """Kill a node that is called safe to stop, if possible one without the fault, and restart it."""
        safe = sorted(row["node"] for row in findings if (row["check"], row["status"]) == ("stopping", "ok"))
        if not safe:
            return self._world.timeline.note("   no node is called safe to stop")
        name = rng.choice([each for each in safe if each not in self._names] or safe)
        cluster, atlas = self._world.cluster, self._world.atlas
        is_taken = name not in self._names and atlas.take_this(name)
        if cluster.processes[name].poll() is None:
            cluster.kill(name)
            killed = time.monotonic()
            if self._probe.succeeds_after(killed):
                took = self._probe.ended_at - killed
                self._world.timeline.note(
                    f"   {name} was called safe to stop, and is killed; progress after {took:.1f} s"
                )
            else:
                self._violation("not safe to stop", f"without {name}, for {LIMIT_S:g} s: {self._probe.error}")
            cluster.spawn(name)
        if is_taken:
            atlas.give([name])

    def _violation(self, rule: str, text: str) -> None:
        self._world.timeline.note(f"VIOLATION, {rule}: {text}")
        self._world.violations.append(Violation(rule, self._where, text))


def _reports_healthy(verdict: dict[str, Any]) -> bool:
    return verdict["status"] == "ok" or "Everything works" in verdict["text"]


def _problems(findings: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """The findings that `doctor` shows without -v."""
    return [row for row in findings if row["status"] in ("warn", "bad")]
