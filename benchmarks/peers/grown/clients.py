"""Runs the clients of the grown cluster, one process for each role.

A process reads its plan as JSON, and stops at the end of its input. The crowd prints its `CrowdCounts` four times a
second. The bystander prints a `Timing` for each record at its end. Times are microseconds since 1970.
"""

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from peers.loads import NoFigure

END_TIMEOUT_S = 90.0
"""The bystander waits up to a minute for its last records."""


class Timing(NamedTuple):
    """The latencies of a bystander's record, from when it was due. They are -1 if it has not arrived."""

    due_us: int
    ack_us: int
    end_to_end_us: int


class CrowdCounts(NamedTuple):
    """Totals since the crowd's start."""

    at_us: int = 0
    ready: int = 0
    """Producers with an acknowledged record, consumers with partitions, and share groups that have got a job."""
    logins: int = 0
    """Those of producers."""
    acked: int = 0
    consumed: int = 0
    jobs: int = 0
    errors: int = 0


class Clients:
    """A running process. Its output goes to files, so that it never waits for this program."""

    def __init__(
        self, program: str, folder: Path, access: Mapping[str, Any], role: str, plan: Mapping[str, Any]
    ) -> None:
        self._role, self._output, self._log = role, folder / f"{role}.json", folder / f"{role}.log"
        with self._output.open("w") as output, self._log.open("w") as log:
            self._process = subprocess.Popen([program], stdin=subprocess.PIPE, stdout=output, stderr=log, text=True)
        assert self._process.stdin is not None
        self._input, self.pid = self._process.stdin, self._process.pid
        print(json.dumps({"access": access, role: plan}), file=self._input, flush=True)

    def rows(self) -> list[dict[str, int]]:
        """The complete lines of its output so far. :raises NoFigure: it has failed."""
        if self._process.poll():
            raise NoFigure(f"the {self._role} ended with status {self._process.returncode}: {self.last_errors()}")
        return list(map(json.loads, self._output.read_text().split("\n")[:-1]))

    def counts(self) -> CrowdCounts:
        """The latest counts of a crowd. :raises NoFigure: it has failed."""
        rows = self.rows()
        return CrowdCounts(**rows[-1]) if rows else CrowdCounts()

    def last_errors(self) -> str:
        return self._log.read_text()[-500:]

    def finish(self, timeout_s: float = END_TIMEOUT_S) -> list[dict[str, int]]:
        """Let it end, and return its output. :raises NoFigure: it has failed."""
        self._input.close()
        try:
            self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise NoFigure(f"the {self._role} did not end within {timeout_s:g} s: {self.last_errors()}") from None
        return self.rows()

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._input.close()
