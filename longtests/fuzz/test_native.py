"""The kernel in C reads nothing but what it was given. AddressSanitizer sees each byte that it touches."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from longtests.tools import need
from nebula.native import builder

ROOT = Path(__file__).parents[2]
INPUTS = 1500
FLAGS = "-g -fsanitize=address,undefined -fsanitize-undefined-trap-on-error"


class SanitizedTests(SynchronousTestCase):
    """A kernel that is compiled with GCC's sanitizers, in a process of its own."""

    def setUp(self) -> None:
        need("cc")
        self.source = Path(self.mktemp()).absolute()
        self.source.mkdir()
        for path in builder.HERE.glob("*.[ch]"):
            shutil.copy(path, self.source)
        self.patch(builder, "HERE", self.source)
        self.patch(os, "environ", os.environ | {"CFLAGS": FLAGS})

    def feed(self, inputs: int) -> subprocess.CompletedProcess[str]:
        """Compile the source, and give the kernel so many inputs."""
        library = self.source / builder.COMPILED
        self.assertEqual(builder.compile_with(["cc"], library), "")
        runtime = subprocess.run(["cc", "-print-file-name=libasan.so"], capture_output=True, text=True).stdout.strip()
        # Python's own allocator would hide where an object ends, and Python leaves things in memory at its end.
        more = {"LD_PRELOAD": runtime, "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": "detect_leaks=0"}
        words = [sys.executable, "-m", "longtests.fuzz.native", str(library), str(inputs)]
        return subprocess.run(words, cwd=ROOT, env=os.environ | more, capture_output=True, text=True, timeout=900)

    def test_random_bytes(self) -> None:
        """If this failed, a stranger's bytes could end a node, or show him what is in its memory."""
        done = self.feed(INPUTS)
        self.assertEqual(
            (done.returncode, done.stdout), (0, f"{INPUTS} inputs, both kernels agree\n"), done.stderr[-3000:]
        )

    def test_a_missing_check_is_noticed(self) -> None:
        """If this failed, the other test would hold whatever the kernel reads."""
        path = self.source / "_native.c"
        text = path.read_text()
        self.assertEqual(text.count("size <= left && "), 1)
        path.write_text(text.replace("size <= left && ", ""))
        self.assertIn("heap-buffer-overflow", self.feed(INPUTS).stderr)
