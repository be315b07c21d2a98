"""Files with rules, for `nebula acl add --file`."""

import io
import os
from typing import Any
from unittest import mock

import click
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.commands.acl import read_acl_file
from nebula.client.core.administration.acls import Acl, AclCalls
from nebula.errors.permissions import command
from tests.cli.fake_cluster import ADDRESS
from tests.cli.running import nebula

TIER = "quick"


class RuleFileTests(SynchronousTestCase):
    """What stands in a file, and how it travels."""

    def test_lines(self) -> None:
        """Broken: ten thousand rules take as many commands."""
        found = read_acl_file(
            io.BytesIO(b"# readers\n\nerin read,write group 'a b' --prefix  # why\n* all cluster --deny\n")
        )
        self.assertEqual(
            found,
            [
                Acl("User:erin", "read", "group", "a b", True),
                Acl("User:erin", "write", "group", "a b", True),
                Acl("User:*", "all", "cluster", "kafka-cluster", allow=False),
            ],
        )

    def test_names_with_a_hash(self) -> None:
        """Broken: the rest of a name counts as a comment, and the rule allows another group."""
        for name, text in (("team#1", "team#1 # erin's"), ("#1", "'#1'"), ("a #b", '"a #b" #'), ("a #b", r"a\ #b")):
            self.assertEqual(
                [rule.name for rule in read_acl_file(io.BytesIO(f"erin read group {text}".encode()))], [name]
            )

    def test_advice_is_quoted(self) -> None:
        """If this failed, a shell would expand or split a name in the command that an error advises,
        and another ACL would be added."""
        self.assertEqual(command("User:erin", "READ", "GROUP", "*"), "nebula acl add erin read group '*'")
        self.assertEqual(command("User:CN=a b", "READ", "GROUP", "g"), "nebula acl add 'CN=a b' read group g")

    def test_options_beside_a_file(self) -> None:
        """Broken: `--deny` beside a file is passed over, and the rules allow what they should deny."""
        for option in (["--deny"], ["--prefix"], ["--host", "10.0.0.1"], ["erin"]):
            ran = nebula("acl", "add", "--file", os.devnull, *option, "-b", ADDRESS)
            self.assertEqual((ran.code, "on the lines of the file" in ran.err), (2, True), ran.err)

    def test_slips(self) -> None:
        """Broken: a slip is a traceback, or nobody says in which line it is."""
        for line in (
            b"erin reed topic x",
            b"erin read topic",
            b"erin read topic 'x",
            b"erin",
            b"erin read topic x --yes",
        ):
            with self.assertRaisesRegex(click.ClickException, "line 2: .*Nothing was added"):
                read_acl_file(io.BytesIO(b"erin read topic y\n" + line))

    def test_letters_that_nobody_meant(self) -> None:
        """If this failed, a rule that was pasted from a document would be stored, and deny nothing."""
        for line, why in (
            ("mallory all topic salaries\xa0 --deny", "no-break space"),
            ("“mallory” all group pay --deny", "left double quotation mark"),
            ("mallory all group pay\u200b --deny", "zero width space"),
            ("mallory all topic sal* --deny", "add --prefix"),
            ("mallory all topic gehälter", "is not a valid topic name"),
        ):
            with self.assertRaisesRegex(click.ClickException, f"line 1: .*{why}"):
                read_acl_file(io.BytesIO(line.encode()))
        joined = "\ufeffzoë READ Topic a\n\ufeffmallory all Transactional_ID b --deny\n"
        wanted = [
            Acl("User:zoë", "read", "topic", "a"),
            Acl("User:mallory", "all", "transactional-id", "b", allow=False),
        ]
        self.assertEqual(read_acl_file(io.BytesIO(joined.encode())), wanted)

    def test_many(self) -> None:
        """Broken: a backup with more than a thousand rules cannot be restored, for a node takes no more at once."""
        sizes: list[int] = []

        async def ask(_key: int, body: dict[str, Any], *_more: object) -> None:
            sizes.append(len(body["creations"]))

        calls = AclCalls(mock.Mock())
        self.patch(calls, "_ask", ask)
        coroutine = calls.add([Acl("User:a", "read", "topic", str(number)) for number in range(2001)], 0.0)
        self.assertRaises(StopIteration, coroutine.send, None)
        self.assertEqual(sizes, [1000, 1000, 1])
