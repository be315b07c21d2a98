"""Streams that are full, closed or not read, wrong words, and the examples in the help:
what a shell sees of the command."""

import os
import re
import shlex
import subprocess
import sys

import click
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.examples import EXAMPLES
from nebula.cli.main import COMMANDS, root
from tests.cli.running import SCRIPT, nebula

TIER = "full"

PROGRAM = f"{shlex.quote(sys.executable)} -c {shlex.quote(SCRIPT)}"


def shell(line: str, **environ: str) -> subprocess.CompletedProcess[str]:
    """Run a line of bash in which `$nebula` is the command. PATH need not have bash and its tools."""
    environ = {**os.environ, **environ}
    environ["PATH"] = os.pathsep.join([environ.get("PATH", ""), os.defpath])
    return subprocess.run(
        ["bash", "-o", "pipefail", "-c", line.replace("$nebula", PROGRAM)],
        capture_output=True,
        text=True,
        timeout=60,
        env=environ,
    )


def leaves(group: click.Group, path: str = "") -> dict[str, click.Command]:
    """Every command below `group`, groups too, by path."""
    found: dict[str, click.Command] = {}
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        found[f"{path}{name}"] = command
        if isinstance(command, click.Group):
            found.update(leaves(command, f"{path}{name} "))
    return found


class StreamTests(SynchronousTestCase):
    """Standard output is not always a terminal."""

    def test_nobody_reads(self) -> None:
        """If this failed, `nebula ... | head -1` would end in a traceback or a complaint about a broken pipe."""
        ran = shell("$nebula errors | head -1")
        self.assertEqual((ran.returncode, ran.stderr), (0, ""))
        self.assertEqual(len(ran.stdout.splitlines()), 1)
        ran = shell("$nebula errors | true")
        self.assertEqual((ran.returncode, ran.stderr), (0, ""))

    def test_a_full_disk(self) -> None:
        """If this failed, half an output would be taken for all of it, or people would see a traceback."""
        for arguments in ("errors", "errors -o json", "--help", "config topic", "generate grafana"):
            ran = shell(f"$nebula {arguments} > /dev/full")
            self.assertEqual(
                (ran.returncode, ran.stderr), (1, "nebula: standard output: No space left on device\n"), arguments
            )

    def test_a_terminal_without_all_letters(self) -> None:
        """If this failed, one name outside Latin-1 would keep people from seeing any."""
        folder = os.path.join(os.path.abspath(self.mktemp()), "nebula")
        os.makedirs(folder)
        with open(os.path.join(folder, "c.toml"), "w", encoding="utf-8") as file:
            file.write('brokers = ["h:1"]\nuser = "\u2192"\n')
        ran = shell("$nebula context list", PYTHONIOENCODING="latin-1", XDG_CONFIG_HOME=os.path.dirname(folder))
        self.assertEqual((ran.returncode, ran.stderr), (0, ""))
        self.assertIn(r"\u2192", ran.stdout)

    def test_closed(self) -> None:
        """If this failed, a command under cron with a closed output would write into its own socket, or break."""
        ran = shell("$nebula errors >&-")
        self.assertEqual((ran.returncode, ran.stderr), (1, "nebula: standard input or output: Bad file descriptor\n"))
        ran = shell("$nebula errors NEB-1202 2>&- <&-")
        self.assertEqual(ran.returncode, 0)
        self.assertIn("NEB-1202", ran.stdout)
        ran = shell("$nebula nothing 2>&-")
        self.assertEqual((ran.returncode, ran.stdout), (2, ""))

    def test_no_colours_and_no_bars_in_a_pipe(self) -> None:
        """If this failed, what a program reads would hold escape sequences, with NO_COLOR or without."""
        for environ in ({}, {"NO_COLOR": "1"}, {"FORCE_COLOR": "1"}):
            for arguments in ("--help", "errors", "topic --help", "nothing"):
                ran = shell(f"$nebula {arguments}", **environ)
                self.assertNotIn("\x1b", ran.stdout + ran.stderr)


class WrongWordsTests(SynchronousTestCase):
    """One line that says what is wrong, one that says where to look, and exit code 2."""

    def test_two_lines(self) -> None:
        """If this failed, a mistake would be answered by a page of usage, by a traceback, or by success."""
        for line, said, where in (
            ("topc list", "nebula: No such command 'topc'. Did you mean 'topic'?", "nebula"),
            ("topic lst", "nebula topic: No such command 'lst'. Did you mean 'list'?", "nebula topic"),
            ("log verfy .", "nebula log: No such command 'verfy'. Did you mean 'verify'?", "nebula log"),
            (
                "generate grafna",
                "nebula generate: No such command 'grafna'. Did you mean 'grafana'?",
                "nebula generate",
            ),
            ("bench publsh", "nebula bench: No such command 'publsh'. Did you mean 'publish'?", "nebula bench"),
            ("topic list --brokres x", "No such option '--brokres'. Did you mean '--brokers'?", "nebula topic list"),
            ("-b a:7001 members", "Put it after the command, as in `nebula members -b host:port`.", "nebula"),
            ("topic list --broker-list a:9092", "Use -b.", "nebula topic list"),
            (
                "consume x --from-beginning -s latest",
                "--from-beginning contradicts --from latest",
                "nebula topic consume",
            ),
            ("consume -t x", "Give the topic name as a positional argument.", "nebula topic consume"),
            ("topic create x --since 3", "No such option '--since'.", "nebula topic create"),
            ("topic create", "nebula topic create: Missing argument 'NAME'.", "nebula topic create"),
            ("topic create x -p 0", "0 is not in the range 1<=x<=10000.", "nebula topic create"),
            ("topic create x -p many", "'many' is not a valid integer range.", "nebula topic create"),
            ("topic trim x 0 all", "'all' is neither an offset nor `end`", "nebula topic trim"),
            ("topic consume x -n 0", "0 is not in the range 1<=x<=2147483647.", "nebula topic consume"),
            ("topic consume x -s yesterday", "--from 'yesterday': earliest, latest, an offset", "nebula"),
            ("dev --port 70000", "70000 is not in the range", "nebula dev"),
            ("completion tcsh", "'tcsh' is not one of 'bash', 'zsh', 'fish'.", "nebula completion"),
            ("members -b 127.0.0.1", "'127.0.0.1' is not host:port, as in 127.0.0.1:7001", "nebula members"),
            ("members -b a:99999", "'a:99999' is not host:port", "nebula members"),
            ("members -b ,", "no host:port in ','", "nebula members"),
            ("members -o yaml", "'yaml' is not one of 'table', 'json'.", "nebula members"),
        ):
            ran = nebula(*line.split())
            self.assertEqual((ran.code, ran.out), (2, ""), line)
            first, second = ran.err.splitlines()
            self.assertIn(said, first, line)
            self.assertTrue(second.startswith(f"Try: {where}"), (line, second))

    def test_the_variable(self) -> None:
        """If this failed, a malformed NEBULA_BROKERS would be a traceback, or would not be named as the culprit."""
        for value in ("foo", "foo:x", "foo:0", ":7001", "foo:7001;bar:7001"):
            ran = shell("$nebula topic list", NEBULA_BROKERS=value)
            self.assertEqual((ran.returncode, ran.stdout, len(ran.stderr.splitlines())), (2, "", 2), value)
            self.assertIn("NEBULA_BROKERS", ran.stderr)
            self.assertIn("is not host:port, as in 127.0.0.1:7001", ran.stderr)

    def test_files(self) -> None:
        """If this failed, a configuration file with a mistake would not be named with its line and the nearest key."""
        folder = self.mktemp()
        os.makedirs(folder)
        path = os.path.join(folder, "nebula.toml")
        for text, said in (
            ('id = "n1"\nport = \n', "line 2"),
            ('id = "n1"\nprot = 5001\n', "port"),
            ('id = "n1"\nport = "x"\n', "port"),
            ('id = "n1"\nport = 99999\n', "port"),
            ('id = "n1"\npeers = "n2"\n', "peers"),
            ("\x00\x01", "nebula.toml"),
        ):
            with open(path, "w") as file:
                file.write(text)
            ran = nebula("config", "check", path)
            self.assertEqual((ran.code, ran.out), (1, ""), text)
            self.assertIn("NEB-1206", ran.err)
            self.assertIn(said, ran.err)
            self.assertEqual(len(ran.err.splitlines()), 1, ran.err)
        with open(path, "wb") as binary:
            binary.write(b"id = \xff\n")
        self.assertEqual(nebula("config", "check", path).code, 1)
        self.assertEqual(nebula("config", "check", folder).code, 2)
        self.assertEqual(nebula("config", "check", path + "x").code, 2)


class HelpTests(SynchronousTestCase):
    """Every help page."""

    def test_every_command_has_an_example_that_parses(self) -> None:
        """If this failed, an example in the help could not be typed, or a command would have none."""
        commands = leaves(root)
        del commands["node"]  # its help is twistd's
        self.assertEqual(sorted(commands), sorted(set(EXAMPLES) - {""}))
        for path, lines in EXAMPLES.items():
            page = nebula(*path.split(), "--help").out
            for line in lines:
                self.assertIn(f"  {line}", page)
                self.parse(line)

    def parse(self, line: str) -> None:
        """Every command named in a line takes its words."""
        for part in re.findall(r"nebula ((?:[^|>\"')]|'[^']*')+)", line):
            words = shlex.split(part)
            files = {"lines.txt", "nebula.toml", "./data_n1", "secret", "data_n1/secret", "new.txt"}
            command: click.Command = root
            context = click.Context(root, info_name="nebula")
            while isinstance(command, click.Group) and words and words[0] in command.list_commands(context):
                found = command.get_command(context, words.pop(0))
                assert found is not None, line
                command = found
            if not files & set(words) and not any(word.startswith(("./data", "data_n1")) for word in words):
                command.make_context("nebula", words)

    def test_nothing_is_cut(self) -> None:
        """If this failed, a list of commands would end its lines in dots, and say nothing."""
        for path, command in {"": root, **leaves(root)}.items():
            if path == "node":
                continue
            page = nebula(*path.split(), "--help").out
            if isinstance(command, click.Group):
                listed = page.partition("Commands:")[2].replace("NEB-...", "")
                self.assertNotIn("...", listed.partition("Example")[0], path)
            self.assertNotIn("INTEGER RANGE", page)
            self.assertLessEqual(max(map(len, page.splitlines())), 110, path)

    def test_alone(self) -> None:
        """If this failed, `nebula` alone would not say what there is, or would look like success to a script."""
        ran = nebula()
        self.assertEqual(ran.code, 2)
        for name in COMMANDS:
            self.assertIn(f"  {name} ", ran.err)


class CompletionTests(SynchronousTestCase):
    """`nebula completion` in a shell that is really there."""

    def test_bash(self) -> None:
        """If this failed, Tab would complete nothing, although the script was loaded without a word."""
        folder = os.path.abspath(self.mktemp())
        os.makedirs(folder)
        with open(os.path.join(folder, "nebula"), "w") as file:
            file.write(f"#!{sys.executable}\n{SCRIPT}\n")
        os.chmod(file.name, 0o755)
        script = (
            'eval "$(nebula completion bash)" && complete -p nebula >/dev/null && '
            'COMP_WORDS=({words}) COMP_CWORD={at} && _nebula_completion nebula && echo "${{COMPREPLY[@]}}"'
        )
        path = f"{folder}{os.pathsep}{os.environ['PATH']}"
        for words, expected in (
            ("nebula top", "topic"),
            ("nebula topic cr", "create"),
            ("nebula topic consume --fo", "--format"),
            ("nebula members -o js", "json"),
        ):
            line = script.format(words=words, at=len(words.split()) - 1)
            ran = shell(line, PATH=path, PYTHONPATH=os.pathsep.join(sys.path))
            self.assertEqual((ran.returncode, ran.stdout), (0, expected + "\n"), ran.stderr)
