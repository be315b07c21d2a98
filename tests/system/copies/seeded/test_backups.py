"""Seeded examples of backups to a directory."""

from twisted.trial.unittest import SynchronousTestCase

from tests.system.copies.machines import Backups, Targets, run_examples

TIER = "full"
ALSO_TESTS = ("backup",)


class BackupTests(SynchronousTestCase):
    def test_backups(self) -> None:
        """If this failed, a backup or a restore would exit with status 0 and leave other contents than its source
        had."""
        run_examples(Backups, 9)

    def test_targets(self) -> None:
        """If this failed, the defaults of the backup or of the target would delete records silently."""
        run_examples(Targets, 4)
