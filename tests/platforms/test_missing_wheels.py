"""Replacements for dependencies that some platforms lack, and the commands that install extras."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import re2
from hypothesis import given, settings
from hypothesis import strategies as st
from murmurhash2 import murmurhash2
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.pattern_topics import compile_pattern
from nebula.broker.kafka.topic_automaton import ALPHABET, POSIX_CLASSES, UNICODE_CLASSES, full_matcher
from nebula.cluster.groups import GroupError
from nebula.errors import extras
from nebula.records.partitioner import SEED, murmur2, murmur2_in_python
from tests.support import ROOT
from tests.support.tiers import in_tier

TIER = "quick"

NAMES = [a + b + c for a in "ab1." for b in ("", "a", "B", "-") for c in ("", "a", "ab", "bbb")]
ONLY_IN_RE2 = (
    "[[:digit:]]", "[^[:upper:]1]", "[[:^lower:]-]", "[[:punct:][:space:]]", "[[:^print:]]", r"\Qa.\E",
    r"\Q[[:digit:]]\E", r"\pL", r"\P{Lu}", r"[\p{^Nd}]", r"\z", "[]a]", r"\\Q", "a{,2}",
)  # fmt: skip
EXPRESSIONS = st.recursive(
    st.sampled_from(["a", "b", ".", r"\.", r"\d", r"\w", "[a-b]", "[^a]", "^", "$", "", *ONLY_IN_RE2]),
    lambda inner: (
        st.builds("{}{}".format, inner, inner)
        | st.builds("({}|{})".format, inner, inner)
        | st.builds("(?:{}){}".format, inner, st.sampled_from(["*", "+", "?", "*?", "{2}", "{0,2}", "{2,}"]))
    ),
    max_leaves=6,
)


class ReplacementTests(SynchronousTestCase):
    """Each replacement agrees with the library that it replaces."""

    @given(st.binary(max_size=40))
    def test_murmur2(self, key: bytes) -> None:
        """If this fails, a key goes to another partition when it is published from another platform."""
        self.assertEqual(murmur2_in_python(key, SEED), murmurhash2(key, SEED))
        self.assertEqual(murmur2(key, SEED), murmurhash2(key, SEED))

    @in_tier("gate")
    @settings(max_examples=150)
    @given(st.sampled_from(["", "(?i)"]), EXPRESSIONS)
    def test_patterns(self, flags: str, expression: str) -> None:
        """If this fails, a group reads other topics when its coordinator moves to a node without RE2."""
        reference = re2.compile(flags + expression).fullmatch
        self.assertEqual(list(filter(full_matcher(flags + expression), NAMES)), list(filter(reference, NAMES)))

    def test_translated_syntax(self) -> None:
        """If this failed, a subscription with a POSIX class, or from Java's `Pattern.quote`,
        would fail or select other topics."""
        classes = [f"[[:{no}{name}:]]" for name in POSIX_CLASSES for no in ("", "^")]
        classes += [rf"\{letter}{{{name}}}" for name in UNICODE_CLASSES for letter in "pP"]
        for pattern in (*classes, *ONLY_IN_RE2, r"\Qa.\E+", r"\Qa.", r"a\Q\E+", "(?i)[[:^upper:]]"):
            names = [*NAMES, *ALPHABET, "a.."]
            self.assertEqual(
                list(filter(full_matcher(pattern), names)), list(filter(re2.compile(pattern).fullmatch, names)), pattern
            )

    def test_hostile_patterns(self) -> None:
        """If this fails, an expression stalls a node without RE2, or is refused without a remedy."""
        with mock.patch.dict(sys.modules, {"re2": None}):
            self.assertEqual(compile_pattern("(a*)*b")(["a" * 249, "aab"]), ["aab"])
            for pattern in ("(", "(?=a)a", r"(a)\1", "[[:none:]]", r"a\Z", ".*a.{20}", "((){999}){999}", "(" * 2000):
                self.assertIn("google-re2", str(self.assertRaises(GroupError, compile_pattern, pattern)))

    def test_each_operator(self) -> None:
        """If this failed, an operator would select other topics on a node without RE2."""
        repeats = [f"a(?:b|a){count}" for count in ("*", "+", "?", "*?", "{2}", "{0,2}", "{2,}")]
        for pattern in (*repeats, "", "a(b|)", "(?i)ab", "[^a].", r"\d\w", r"\.[a-b]", "^a$", "a^a", "a$a"):
            expected = list(filter(re2.compile(pattern).fullmatch, NAMES))
            self.assertEqual(list(filter(full_matcher(pattern), NAMES)), expected, pattern)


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
