"""Forked nodes, as their owner sees them."""

import json
import os
from subprocess import TimeoutExpired
from typing import Any
from unittest.mock import MagicMock, Mock, patch

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import fork_server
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

    def test_a_reused_process_id(self) -> None:
        """If this failed, a cluster would believe that a node has ended which runs, start it twice,
        and leave it behind."""
        connection: Any = Answers(os.getpid(), 7, os.getpid(), None)
        server = ForkServer(connection, lambda: None)
        first = server.start((), {}, "", "")
        self.assertEqual(first.poll(), 7)
        second = server.start((), {}, "", "")
        self.assertIsNone(second.poll())
        self.assertEqual((first.poll(), connection.left), (7, []))

    def test_only_a_running_process_gets_signals(self) -> None:
        """If this failed, a signal could reach another process that has got the same number."""
        system = Mock()
        with patch.multiple(fork_server, os=system, HAS_PIDFD=False):
            process = fork_server.ForkedProcess(Mock(exit_code=Mock(side_effect=[None, None, 0])), 7)
            self.assertRaises(TimeoutExpired, process.wait, 0)
            process.kill()
            process.kill()
        self.assertEqual((process.wait(0), system.kill.call_count), (0, 1))

    def test_the_exit_status_of_a_forked_node(self) -> None:
        """If this failed, a node that has failed would seem to have stopped cleanly."""
        system, program = MagicMock(), Mock()
        with patch.multiple(fork_server, os=system, sys=system, signal=system, resolve_name=lambda _name: program):
            for error, status in (
                (None, 0),
                (SystemExit(), 0),
                (SystemExit(5), 5),
                (SystemExit("a"), 1),
                (KeyError, 1),
            ):
                program.side_effect = error
                fork_server._run_child([("program", None)], {}, "", "")
                self.assertEqual(system._exit.call_args.args, (status,))
