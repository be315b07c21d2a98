"""`nebula topic consume`: what a terminal is given. `nebula topic produce`: options that contradict each other."""

import io
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import click
from click.testing import CliRunner
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.arguments import parse_start
from nebula.cli.commands import consume, produce
from nebula.cli.record_format import parse_format
from nebula.client import Message
from tests.cli.fake_cluster import ADDRESS

TIER = "quick"

HOSTILE = "\x1b]0;owned\x07caf\u00e9\nnext\x9b2J".encode()


class Stream(io.TextIOWrapper):
    """Standard output."""

    terminal = True

    def isatty(self) -> bool:
        return self.terminal


class Client:
    """A client of one record."""

    def topics(self, internal: bool) -> list[str]:
        return ["t"]

    def consume(self, topics: Any, *_: Any, **more: Any) -> Records:
        return Records()


class Records(ExitStack):
    """It, as a consumer gives it."""

    def __iter__(self) -> Iterator[Message]:
        yield Message("t", 0, 7, 5, b"k\x1b", HOSTILE, ())


class StartTests(SynchronousTestCase):
    """Where to begin, as people type it."""

    def test_times_and_offsets(self) -> None:
        """If this failed, a time in seconds would mean 1970, so that a group reads everything again,
        or a slip would be a traceback."""
        for text, start in (
            ("@1797811200", "@1797811200000"),
            ("@1797811200000", "@1797811200000"),
            ("@0", "@0"),
            ("@5", "@5"),
            ("99", 99),
            ("end", "latest"),
            ("start", "earliest"),
            ("2026-12-21T00:00:00+00:00", "@1797811200000"),
            ("1960-01-01", "@0"),
        ):
            self.assertEqual(parse_start(text), start)
        for text in ("²", "@²", "9" * 20, "@" + "9" * 20, "0001-01-01x", "caf\udce9", ""):
            said = str(self.assertRaises(click.UsageError, parse_start, text, "--to"))
            self.assertIn("@SECONDS", said)
            said.encode()
        self.assertEqual(parse_start("9999999w"), "@0")

    def test_a_time_in_microseconds(self) -> None:
        """If this failed, one record with a wrong time would keep people from reading its topic."""
        record = Message("t", 0, 7, 1797811200000000, None, b"v", ())
        self.assertEqual(parse_format("%D %s")(record), b"1797811200000000 v")


class ProduceTests(SynchronousTestCase):
    """Options of `nebula topic produce`."""

    def test_lines_that_say_it_themselves(self) -> None:
        """If this failed, records would lack the key or the header that somebody has asked for, without a word."""
        for options in (["-k", "key"], ["-k", ""], ["-K", ":"], ["-H", "a=b"], ["-Z"]):
            ran = CliRunner().invoke(produce.produce, ["t", "-J", "-m", '{"value": 1}', *options, "-b", ADDRESS])
            self.assertEqual(ran.exit_code, 2, options)
            self.assertIn("with -J, each line defines its whole record: omit -K, -k, -H and -Z", ran.output)


class TerminalTests(SynchronousTestCase):
    """Records are written by others."""

    def printed(self, *options: str, terminal: bool = True) -> bytes:
        @contextmanager
        def connect(_brokers: Any) -> Any:
            yield Client()

        out = io.BytesIO()
        stream = Stream(out)
        stream.terminal = terminal
        self.patch(consume, "connect", connect)
        self.patch(sys, "stdout", stream)
        consume.consume.main(["t", "-n", "1", *options, "-b", ADDRESS], standalone_mode=False)
        return out.getvalue()

    def test_control_characters(self) -> None:
        """If this failed, a record could write commands into the terminal of whoever looks at it."""
        self.assertEqual(self.printed("-f", r"%k\t%s\n"), "k\\x1b\t\\x1b]0;owned\\x07caf\u00e9\nnext\\x9b2J\n".encode())
        self.assertEqual(self.printed("--raw"), HOSTILE + b"\n")
        self.assertEqual(self.printed(terminal=False), HOSTILE + b"\n", "a file gets every byte")
