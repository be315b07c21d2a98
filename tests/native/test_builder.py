"""Nebula is installed with a C extension wherever some compiler can make it, and without one elsewhere."""

import io
import os
import sys
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.native import builder
from tests.support.tiers import in_tier

TIER = "quick"


class FallbackTests(SynchronousTestCase):
    """What happens without a compiler, or with one that does not work."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.patch(builder, "HERE", self.folder)
        self.patch(sys, "stderr", io.StringIO())

    def compiler(self, program: str) -> list[str]:
        """A compiler that does what a Python program does."""
        return [sys.executable, "-c", program]

    @in_tier("gate")
    def test_the_second_one_works(self) -> None:
        """If this failed, a Mac without developer tools, whose `cc` only complains,
        would get no extension from another compiler."""
        good = self.compiler("import sys; open(sys.argv[sys.argv.index('-o') + 1], 'w').write('made')")
        self.patch(
            builder, "compiler_commands", lambda: [self.compiler("raise SystemExit('error: no developer tools')"), good]
        )
        self.assertIn("no developer tools", builder.build_in_place())  # what the second one has made cannot be loaded
        self.patch(builder, "load_error", lambda _library: "")
        (self.folder / builder.MISSING).write_text("an old note")
        self.assertEqual((builder.build_in_place(), builder.why_missing()), ("", ""))
        self.assertEqual((self.folder / builder.COMPILED).read_text(), "made")
        self.assertEqual(builder.main(), 0)  # or `make native` would say that it failed

    def test_none_works(self) -> None:
        """If this failed, a node would load the extension of an earlier version,
        or nobody would learn why there is none."""
        (self.folder / builder.COMPILED).write_text("old")
        self.patch(builder, "compiler_commands", lambda: [])
        self.assertEqual(builder.build_in_place(), "no C compiler was found when Nebula was installed")
        self.assertEqual(builder.why_missing(), builder.build_in_place())
        self.assertFalse((self.folder / builder.COMPILED).exists())
        self.assertEqual(builder.main(), 1)
        self.patch(
            builder, "compiler_commands", lambda: [self.compiler("raise SystemExit('x.c:1: error: no such header')")]
        )
        self.assertEqual(
            builder.build_in_place(), "the C extension could not be compiled (x.c:1: error: no such header)"
        )

    def test_what_was_asked_for(self) -> None:
        """If this failed, an image that has to be fast could be built without the C extension,
        and nobody would notice."""
        self.patch(builder, "compiler_commands", lambda: [])
        with mock.patch.dict(os.environ, NEBULA_NATIVE="c"):
            self.assertRaises(SystemExit, builder.build_in_place)
        with mock.patch.dict(os.environ, NEBULA_NATIVE="py"):
            self.assertEqual(builder.build_in_place(), "NEBULA_NATIVE=py was set when Nebula was installed")
            self.assertEqual(builder.missing_compiler(None), [])

    def test_tag_of_a_wheel_without_the_extension(self) -> None:
        """If this failed, a wheel that was built for a free-threaded Python would be reused for one that can
        have the extension."""
        self.patch(builder, "unsupported", lambda: "this Python is free-threaded")
        with mock.patch.dict(os.environ, NEBULA_NATIVE=""):
            self.assertRegex(builder.pure_tag(), r"^cp3\d+-cp3\d+t?-(?!any)")
        with mock.patch.dict(os.environ, NEBULA_NATIVE="py"):
            self.assertEqual(builder.pure_tag(), "py3-none-any")

    def test_without_setuptools(self) -> None:
        """If this failed, trial, pickle and other tools that inspect modules would fail without setuptools."""
        with mock.patch.dict(sys.modules, setuptools=None):
            self.assertFalse(hasattr(builder, "__bases__"))
