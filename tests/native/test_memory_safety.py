"""The C extension reads nothing but what it was given. AddressSanitizer sees each byte that it touches."""

import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.native import builder
from tests.support import ROOT
from tests.support.sanitizers import compile_sanitized, sanitized_environ
from tests.support.tools import need

TIER = "full"
NEEDS = ("cc", "clang-22")

INPUTS, GUIDED_INPUTS = 1000, 8000


class SanitizedTests(SynchronousTestCase):
    """An extension that is compiled with sanitizers, in a process of its own."""

    def setUp(self) -> None:
        self.source = Path(shutil.copytree(builder.SOURCES, self.mktemp())).absolute()
        self.library = self.source / builder.COMPILED
        self.patch(builder, "SOURCES", self.source)

    def run_module(self, module: str, *arguments: object, runtime: str = "") -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", module, str(self.library), *map(str, arguments)]
        environ = os.environ | sanitized_environ(runtime)
        return subprocess.run(command, cwd=ROOT, env=environ, capture_output=True, text=True, timeout=900)

    def test_random_bytes(self) -> None:
        """If this failed, a client's bytes could end a node, or show the client what is in its memory."""
        compile_sanitized(self.library)
        done = self.run_module("tests.system.fuzz.native", INPUTS)
        self.assertEqual(
            (done.returncode, done.stdout), (0, f"{INPUTS} inputs, C and Python agree\n"), done.stderr[-3000:]
        )

    def test_a_missing_check_is_noticed(self) -> None:
        """If this failed, the other tests would pass whatever the extension reads."""
        path = self.source / "batch.c"
        text = path.read_text()
        self.assertEqual(text.count("batch_size(batch) <= available && "), 1)
        path.write_text(text.replace("batch_size(batch) <= available && ", ""))
        compile_sanitized(self.library, "-O0")
        self.assertIn("heap-buffer-overflow", self.run_module("tests.system.fuzz.native", INPUTS).stderr)

    def test_coverage_guided(self) -> None:
        """If this failed, some path through the C parsers would crash, or accept what Python refuses."""
        need("clang-22")
        self.assertEqual(
            builder.compile_with(["clang-22", "-g", "-fsanitize=address,fuzzer-no-link"], self.library), ""
        )
        runtime = Path(find_spec("atheris").origin).parents[1] / "asan_with_fuzzer.so"
        flags = f"-runs={GUIDED_INPUTS}", "-seed=1", f"-artifact_prefix={self.source}/"
        done = self.run_module("tests.system.fuzz.native_guided", self.source / "corpus", *flags, runtime=str(runtime))
        self.assertEqual(done.returncode, 0, done.stderr[-3000:])
        first, *_, last = map(int, re.findall(r" cov: (\d+)", done.stderr))
        self.assertGreater(last, first, "the fuzzer sees no coverage of the C")
