"""The benchmark against other systems produces figures, and its load generator rejects wrong responses."""

import contextlib
import socket
import struct
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.native.builder import STANDARD, compiler_commands
from tests.support import ROOT

TIER = "full"
NEEDS = ("cc",)

BENCHMARKS = ROOT / "benchmarks"
REQUEST = struct.pack(">ihhi", 108, 0, 7, 0) + bytes(100)
ANSWER = struct.Struct(">ii19xhq24x")
"""Length, correlation id, error code, offset."""
Answer = Callable[[int], tuple[int, int, int]]
"""From the number of a request to correlation id, error code and offset."""


class WrongAnswers:
    """A server for one connection, whose responses are up to the test."""

    def __init__(self, answer: Answer) -> None:
        self._answer = answer
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        link, _ = self._listener.accept()
        with link, link.makefile("rb") as requests, contextlib.suppress(ConnectionError):
            number = 0
            while len(requests.read(len(REQUEST))) == len(REQUEST):
                link.sendall(ANSWER.pack(ANSWER.size - 4, *self._answer(number)))
                number += 1

    def close(self) -> None:
        self._thread.join(60)
        self._listener.close()


class CompareTests(SynchronousTestCase):
    """`benchmarks/compare.py` and its generator."""

    def generate(self, answer: Answer) -> str:
        """Return the load generator's result for such responses, with one request in flight."""
        folder = Path(self.mktemp())
        folder.mkdir()
        subprocess.run(
            [*next(compiler_commands()), STANDARD, "-O2", "-o", folder / "load", BENCHMARKS / "peers" / "load.c"],
            check=True,
        )
        (folder / "request").write_bytes(REQUEST)
        server = WrongAnswers(answer)
        try:
            arguments = ("kafka", server.port, folder / "request", 1, 1, 0.1, 0, 1, 27)
            result = subprocess.run(
                [folder / "load", *map(str, arguments)], capture_output=True, text=True, timeout=120
            )
        finally:
            server.close()
        return result.stderr if result.returncode else result.stdout

    def test_wrong_answers(self) -> None:
        """If this failed, a benchmark would count answers that belong to other publishes,
        and tell rates that nobody can have."""
        self.assertIn('"answers"', self.generate(lambda n: (n, 0, n)))
        self.assertIn("id of an answer: 6, not 5", self.generate(lambda n: (n + (n == 5), 0, n)))
        self.assertIn("error code: 6, not 0", self.generate(lambda n: (n, 6 * (n == 5), n)))
        self.assertIn("an offset below the one before", self.generate(lambda n: (n, 0, n - (n == 5))))

    def test_figures(self) -> None:
        """If this failed, nobody could say how fast Nebula is beside the limit of this machine."""
        options = ("--only", "nebula,limit", "--load", "50x5", "--fsync", "yes", "--rounds", "1", "--seconds", "0.5")
        result = subprocess.run(
            [sys.executable, BENCHMARKS / "compare.py", *options],
            capture_output=True,
            text=True,
            timeout=300,
            cwd=tempfile.gettempdir(),
        )
        self.assertEqual(result.returncode, 0, result.stderr)
        rows = {line.split()[0]: line.split()[1:] for line in result.stdout.splitlines() if line.count(".") > 3}
        self.assertEqual({name: len(row) for name, row in rows.items()}, {"nebula": 5, "limit": 8}, result.stdout)
        # By the processor's time: either program may stand still for a part of its half second.
        self.assertGreater(float(rows["limit"][7]), 1, "Nebula does less than what only does the necessary")
