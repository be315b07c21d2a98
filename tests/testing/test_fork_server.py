"""Forked nodes, as their owner sees them."""

from __future__ import annotations

import json
import os
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.fork_server import ForkServer

TIER = "quick"


class Answers:
    """A connection to a server of forks that gives these answers."""

    def __init__(self, *answers: int | None) -> None:
        self.left = [*answers]

    def makefile(self, _mode: str) -> Answers:
        return self

    def write(self, _line: str) -> None:
        pass

    def flush(self) -> None:
        pass

    def readline(self) -> str:
        return json.dumps(self.left.pop(0))


class ForkedProcessTests(SynchronousTestCase):
    """Processes whose numbers the system uses again."""

    def test_a_number_that_comes_again(self) -> None:
        """If this failed, a cluster would believe that a node has ended which runs, start it twice,
        and leave it behind."""
        connection: Any = Answers(os.getpid(), 7, os.getpid(), None)
        server = ForkServer(connection, lambda: None)
        first = server.start((), {}, "", "")
        self.assertEqual(first.poll(), 7)
        second = server.start((), {}, "", "")
        self.assertIsNone(second.poll())
        self.assertEqual((first.poll(), connection.left), (7, []))
