"""The soak's exit status depends on its worlds, and on the rare branches that they reach."""

import contextlib
import signal
import subprocess
import sys
import threading
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.rare_marks import PACKAGE
from tests.system.simulation import soak as soak_module

TIER = "full"

ONE_KIND = """
from tests.system.simulation import soak
soak.WORLDS = {"turmoil": soak.WORLDS["turmoil"]}
marks = {name: where for name, where in soak.rare_marks().items() if name in %r}
soak.rare_marks = lambda: marks
raise SystemExit(soak.main())
"""
"""The soak with one kind of world, and with some of the marks."""
TRUNCATION, COMPACTION = "a follower truncates a conflicting tail", "recovery finds an interrupted compaction"


def soak(*marks: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", ONE_KIND % (marks,), "--first", "0", "--seeds", "4", "--jobs", "1"]
    return subprocess.run(command, cwd=PACKAGE.parent, capture_output=True, text=True, timeout=600)


class SoakTests(SynchronousTestCase):
    def test_the_soak_passes_if_every_mark_is_reached(self) -> None:
        """If this failed, the marks that a worker process reaches would not be counted."""
        result = soak(TRUNCATION)
        self.assertEqual(result.returncode, 0, result)
        self.assertIn(f"reached: {TRUNCATION}", result.stdout)

    def test_the_soak_fails_if_a_mark_is_never_reached(self) -> None:
        """If this failed, simulations could stop reaching a rare branch, and nobody would notice."""
        result = soak(TRUNCATION, COMPACTION)
        self.assertEqual(result.returncode, 1, result)
        self.assertIn(f"NOT REACHED: {COMPACTION} (nebula/storage/recovery.py:", result.stdout)
        self.assertIn("; 0 failed", result.stdout)

    def test_a_world_that_hangs_fails(self) -> None:
        """If this failed, a hanging world would go unreported, and occupy a process for the rest of the soak."""

        def wait_forever():
            with contextlib.suppress(Exception):  # as a Deferred does
                threading.Event().wait()
            threading.Event().wait()

        world = SimpleNamespace(run=wait_forever, clock=SimpleNamespace(now=0.0))
        self.addCleanup(signal.signal, signal.SIGALRM, signal.getsignal(signal.SIGALRM))
        self.patch(soak_module, "WORLDS", {"stuck": lambda _seed: world})
        self.patch(soak_module, "WORLD_TIMEOUT_S", 0.1)
        self.assertRegex(soak_module.play(("stuck", 0)).wrong, r"(?s)^it hangs in.*wait_forever")
