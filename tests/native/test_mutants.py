"""Mutants of the C extension: each is compiled, and the tests of its rule must fail."""

import shutil
import tempfile
from pathlib import Path
from unittest import TestResult, defaultTestLoader

from twisted.trial.unittest import SynchronousTestCase

from nebula.native import builder
from tests.native import test_functions, test_overlap
from tests.support.tools import need

TIER = "gate"
NEEDS = ("cc",)

# fmt: off
MUTANTS = {
    "a frame is acknowledged before its sync": (
        "overlap.c", "    deferred_mark_framed(fp);\n",
        "deferred_mark_framed(fp); deferred_mark_synced(fp); deferred_acknowledge(fp);"),
    "a failed sync counts as a success": (
        "overlap.c", "fp->fatal_errno ? fp->fatal_errno : error", "fp->fatal_errno"),
    "a frame follows bytes that are not durable": (
        "overlap.c", " || batch_base_offset(batches->data) != partition->persisted", ""),
    "waits of one turn never write a frame": (
        "overlap.c", "!fp->needs_python || !fp->journal.frames", "!fp->needs_python"),
    "Python runs while a frame is in flight": (
        "turn.c", "if (fp->journal.bytes_in_flight) {", "if (false) {"),
    "a large write does not wait for the deferred batches": (
        "sync.c", "overlap_finish(fp);", ""),
}
"""What the product does wrong: the file, a text in it, and the replacement."""
# fmt: on


class NativeMutantTests(SynchronousTestCase):
    def is_caught(self, file, old, new):
        with tempfile.TemporaryDirectory() as folder:
            sources = Path(shutil.copytree(builder.HERE / "src", Path(folder, "src")))
            text = (sources / file).read_text()
            self.assertEqual(text.count(old), 1, f"{file} has changed: {old}")
            (sources / file).write_text(text.replace(old, new))
            self.patch(builder, "SOURCES", sources)
            self.assertEqual(builder.compile_with(["cc"], library := Path(folder, builder.COMPILED)), "")
            extension = test_functions.loaded(library)
        self.patch(test_functions, "compiled_extension", lambda: extension)
        return not defaultTestLoader.loadTestsFromModule(test_overlap).run(TestResult()).wasSuccessful()

    def test_each_is_caught(self):
        """If this failed, a rule of overlapped syncs could be broken without a failing test."""
        need("cc")
        self.assertFalse(self.is_caught("overlap.c", "#include", "#include"), "the tests fail without a mutant")
        self.assertEqual([name for name, change in MUTANTS.items() if not self.is_caught(*change)], [])
