"""The hash of keys without the C extension, the limits of patterns, and the commands that install extras."""

import re
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

from hypothesis import given
from hypothesis import strategies as st
from murmurhash2 import murmurhash2
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.pattern_topics import compile_pattern
from nebula.cluster.groups import GroupError
from nebula.errors import extras
from nebula.records.partitioner import SEED, murmur2, murmur2_in_python
from tests.support import ROOT
from tests.support.tiers import in_tier

TIER = "quick"


class LibraryTests(SynchronousTestCase):
    @given(st.binary(max_size=40))
    def test_murmur2(self, key: bytes) -> None:
        """If this fails, a key goes to another partition when it is published from another platform."""
        self.assertEqual(murmur2_in_python(key, SEED), murmurhash2(key, SEED))
        self.assertEqual(murmur2(key, SEED), murmurhash2(key, SEED))

    def test_hostile_patterns(self) -> None:
        """If this fails, an expression stalls a node, or is refused without a reason."""
        self.assertEqual(compile_pattern("(a*)*b")(["a" * 249, "aab"]), ["aab"])
        for pattern in ("(", "(?=a)a", r"(a)\1", "[[:none:]]", "((a{999}){999}){999}", "(" * 2000):
            self.assertRaisesRegex(GroupError, "is not a valid regular expression: .", compile_pattern, pattern)


class InstallHintTests(SynchronousTestCase):
    """The installation hints."""

    def test_installers(self) -> None:
        """If this fails, the hint names an installer that does not manage this environment,
        or a package called nebula."""
        declared = ["click>=8", 'pyarrow>=18; extra == "tables"', 'duckdb>=1; extra == "tables"', 'avro; extra == "x"']
        self.enterContext(mock.patch("importlib.metadata.requires", return_value=declared))
        self.patch(sys, "executable", "python")
        self.patch(sys, "prefix", prefix := self.enterContext(TemporaryDirectory()))
        packages = '"pyarrow>=18" "duckdb>=1"'
        with mock.patch.object(extras, "find_spec"):
            self.assertEqual(extras.install_hint("tables"), f"python -m pip install {packages}")
        with mock.patch.object(extras, "find_spec", return_value=None):
            self.assertEqual(extras.install_hint("tables"), f"uv pip install --python python {packages}")
        Path(prefix, "pipx_metadata.json").touch()
        self.assertEqual(extras.install_hint("tables"), f"pipx inject {Path(prefix).name} {packages}")

    @in_tier("gate")
    def test_nothing_is_installed_by_name(self) -> None:
        """If this failed, a message or the manual tells users to install `nebula` from PyPI,
        where it could be anybody's package."""
        by_name = re.compile(r"""(install|uvx|add) +['"]?nebula(\[[\w,{}]+\])?['"]?(?![\w\[/.-]| @)""")
        paths = [
            ROOT / "README.md",
            *ROOT.glob("docs/*.md"),
            *ROOT.glob("nebula/**/*.py"),
            *ROOT.glob("examples/**/*.*"),
        ]
        texts = {path: path.read_text(errors="replace") for path in paths if path.is_file()}
        self.assertEqual([str(path.relative_to(ROOT)) for path, text in texts.items() if by_name.search(text)], [])
