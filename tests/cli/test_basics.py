"""Behavior of all commands: fast help, suggestions for misspelled words, and one-line errors."""

import os
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from nebula import __version__, native
from nebula.cli.main import COMMANDS, root
from nebula.cli.output import printable, table
from nebula.cli.running import format_error, run
from nebula.errors.client import ConnectionRefused
from nebula.model import NebulaError, NotLeading
from tests.cli.running import nebula
from tests.support.tiers import in_tier

TIER = "quick"

HEAVY = ("twisted", "rich", "nebula.broker", "nebula.client", "ssl")


class BasicsTests(SynchronousTestCase):
    """The command's manners."""

    @in_tier("gate")
    def test_help_imports_little(self) -> None:
        """If this failed, `nebula --help` would load the reactor or rich, and take as long as a Java tool."""
        script = (
            "import sys\nfrom nebula.cli.main import root\nfrom nebula.cli.running import run\n"
            "run(root, ['--help'])\nprint('\\n'.join(sys.modules))"
        )
        done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
        modules = done.stdout.split()
        for name in COMMANDS:
            self.assertIn(name, modules)  # the help page is there, too
        self.assertEqual([m for m in modules if m in HEAVY or m.startswith(("twisted.", "rich."))], [])

    def test_version(self) -> None:
        """If this failed, scripts could not read the version,
        or nobody would learn that a machine runs without compiled code."""
        ran = nebula("--version")
        self.assertEqual(
            ran.out, f"nebula, version {__version__}\nbatches are handled in {native.LANGUAGE}: {native.REASON}\n"
        )

    def test_the_help_groups_the_commands(self) -> None:
        """If this failed, a newcomer would search one long list, and not find how to produce and consume."""
        text = nebula("--help").out
        expected = "Get started:", "  dev ", "  produce ", "  consume ", "Security:", "  acl ", "nebula produce"
        places = [text.index(each) for each in expected]
        self.assertEqual(places, sorted(places))
        self.assertEqual(nebula("version"), nebula("--version"))

    def test_plurals_take_subcommands(self) -> None:
        """If this failed, `nebula topics create` would complain about an extra argument."""
        for line, meant in (
            ("topics list", "topic list"),
            ("topics ls", "topic list"),
            ("topics create", "topic create"),
            ("list groups", "group list"),
            ("cluster", "members"),
            ("cluster info", "members"),
            ("cluster health", "doctor"),
        ):
            self.assertEqual(nebula(*line.split(), "--help"), nebula(*meant.split(), "--help"))
        self.assertIn("nebula topic produce", nebula("produce", "list", "--help").out)

    def test_suggestions(self) -> None:
        """If this failed, `nebula prodce` would suggest `upgrade`, and `nebula create topic` would suggest `secret`."""
        for line, meant in (
            ("prodce orders", "topic produce"),
            ("create topic orders", "topic create"),
            ("delete groups billing", "group delete"),
            ("add user ada", "user add"),
            ("describe orders", "topic describe"),
            ("verison", "version"),
            ("topic lst", "list"),
        ):
            ran = nebula(*line.split())
            self.assertEqual((ran.code, f"Did you mean {meant!r}?" in ran.err), (2, True), ran)

    def test_every_command_has_help(self) -> None:
        """If this failed, a command in the table would not exist, or not say what it does."""
        for name in COMMANDS:
            if name == "node":
                continue  # its help is twistd's
            ran = nebula(name, "--help")
            self.assertEqual((ran.code, ran.err), (0, ""), name)
            self.assertIn("Usage: nebula " + name, ran.out)

    def test_a_mistyped_command(self) -> None:
        """If this failed, a newcomer who mistypes would be left alone."""
        ran = nebula("erors")
        self.assertEqual((ran.code, ran.out), (2, ""))
        self.assertIn("Did you mean 'errors'?", ran.err)
        self.assertIn("Commands: demo", nebula("qqqq").err)
        self.assertIn("Did you mean '--batches'", nebula("log", "dump", "--batch", ".").err)

    def test_errors_become_a_format_error(self) -> None:
        """If this failed, people would see tracebacks, or an error without what to do about it."""
        self.assertIn("The client finds the new leader automatically", format_error(NotLeading("n1 does not lead t-0")))
        self.assertTrue(format_error(NotLeading("n1 does not lead t-0")).startswith("NEB-2107 n1 does not lead t-0. "))
        self.assertEqual(
            format_error(NebulaError("NEB-1202 cannot listen. Stop it.")), "NEB-1202 cannot listen. Stop it."
        )
        self.assertTrue(format_error(ConnectionRefused("127.0.0.1:1")).startswith("NEB-3002 ConnectionRefused"))

    def test_exit_codes(self) -> None:
        """If this failed, scripts could not tell a wrong flag from a cluster that is down."""
        command = root.get_command(None, "errors")  # type: ignore[arg-type]
        assert command is not None
        for raised, code in ((ConnectionRefused("x"), 3), (NebulaError("x"), 1), (KeyboardInterrupt(), 130)):
            self.patch(command, "callback", lambda raised=raised, **_: (_ for _ in ()).throw(raised))
            self.assertEqual(run(command, []), code)

    def test_tables(self) -> None:
        """If this failed, a record's bytes could steer the terminal, or columns would not line up."""
        lines = table([{"name": "a\x1b[31m", "count": 5}, {"name": "bb", "count": 1200}])
        self.assertEqual(lines, ["NAME       COUNT", "a\\x1b[31m      5", "bb          1200"])
        self.assertEqual(printable(b"\xff\n"), "\\xff\\n")


class ErrorsTests(SynchronousTestCase):
    """`nebula errors`."""

    def test_by_code_and_by_name(self) -> None:
        """If this failed, the code in a message could not be looked up."""
        for word in ("NEB-2107", "2107", "notleader", "NOT_LEADER_OR_FOLLOWER"):
            ran = nebula("errors", word)
            self.assertEqual(ran.code, 0)
            self.assertIn("The client finds the new leader automatically", ran.out)

    def test_unknown(self) -> None:
        """If this failed, a mistyped code would be answered with nothing, or with another's text."""
        ran = nebula("errors", "NEB-21O7")
        self.assertEqual((ran.code, ran.out), (2, ""))
        self.assertIn("Did you mean NEB-2107?", ran.err)


class ConfigTests(SynchronousTestCase):
    """`nebula config`."""

    def test_topic_and_node(self) -> None:
        """If this failed, one would have to read the source to know what can be set."""
        self.assertIn("segment.bytes", nebula("config", "topic").out)
        self.assertIn("8388608", nebula("config", "topic", "segment.bytes").out)
        self.assertIn("Did you mean 'segment.bytes'?", nebula("config", "topic", "segment.byte").err)
        self.assertIn("NEBULA_DATA_DIR", nebula("config", "node").out)

    def test_check(self) -> None:
        """If this failed, a wrong file would be found out only when the node does not start."""
        path = self.mktemp()
        with open(path, "w") as file:
            file.write('id = "n7"\nport = 6100\n')
        self.assertIn("6100", nebula("config", "check", path).out)
        keys = os.path.abspath(self.mktemp())
        with open(path, "a") as file:
            file.write(f'peers = "n2:127.0.0.1:6101"\nlisten_clients = ["ssl:6102:privateKey={keys}:certKey={keys}"]\n')
        ran = nebula("config", "check", path)  # the node may be on another machine
        self.assertEqual((ran.code, keys in ran.err, "n2=127.0.0.1:6101\n" in ran.out), (0, True, True))
        with open(keys, "w") as file:
            file.write("no certificate")
        ran = nebula("config", "check", path)
        self.assertEqual((ran.code, "no certificates or keys" in ran.err), (1, True))
        os.remove(keys)
        with open(path, "a") as file:
            file.write("prot = 6100\n")
        ran = nebula("config", "check", path)
        self.assertEqual(ran.code, 1)
        self.assertIn("NEB-1206", ran.err)
        self.assertIn("prot", ran.err)

    def test_completion(self) -> None:
        """If this failed, a shell would be given a script for another program."""
        for shell in ("bash", "zsh", "fish"):
            self.assertIn("_NEBULA_COMPLETE", nebula("completion", shell).out)
