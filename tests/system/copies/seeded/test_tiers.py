"""Seeded examples of backups to the bucket of a tier, and of migrations."""

from twisted.trial.unittest import SynchronousTestCase

from tests.system.copies.machines import Migrations, TieredBackups, run_examples

TIER = "full"
ALSO_TESTS = ("backup", "broker/mirrors", "broker/tiers")


class TierTests(SynchronousTestCase):
    def test_tiered_backups(self) -> None:
        """If this failed, a restore from a bucket would lack uploaded records silently, or `check` would pass a lost
        restore point."""
        run_examples(TieredBackups, 14)

    def test_migrations(self) -> None:
        """If this failed, the last pass of a migration would lose records of an earlier one, or not name a topic that
        it leaves closed."""
        run_examples(Migrations, 3)
