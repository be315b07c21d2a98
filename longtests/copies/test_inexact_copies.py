"""Single examples in which the source changes its compaction, or has transactions in progress, while it is copied."""

from __future__ import annotations

from longtests.copies import test_examples
from longtests.copies.machines import Backups
from longtests.copies.mirror_machines import Failovers
from longtests.copies.world import COMPACTION_CHANGES, TABLE


class BackupTests(test_examples.MachineCase):
    def test_changed_compaction(self) -> None:
        """If this failed, a restore would bring back keys whose tombstones have expired under other configs."""
        machine = self.begin(Backups)
        for change in COMPACTION_CHANGES:
            machine.change_compaction([], change)

    def test_records_behind_an_open_transaction(self) -> None:
        """If this failed, a backup would lack acknowledged records without a word."""
        self.begin(Backups).back_up_during_transactions([], is_open=True)

    def test_transactions_that_never_pause(self) -> None:
        """If this failed, only the operator who created a backup would know that it may divide transactions."""
        self.begin(Backups).back_up_during_transactions([], is_open=False)


class MirrorTests(test_examples.MachineCase):
    def test_changed_compaction(self) -> None:
        """If this failed, a promoted or restored standby would have deleted keys without a word."""
        machine = self.begin(Failovers)
        for change in COMPACTION_CHANGES:
            machine.change_compaction([], change)

    def test_a_change_that_the_mirror_follows(self) -> None:
        """If this failed, each change of a compaction config would be an obstacle to the promotion."""
        machine = self.begin(Failovers)
        machine.apply([("create", TABLE)])
        site = machine.follow([])
        for configs in (each for pair in COMPACTION_CHANGES.values() for each in pair):
            self.world.set_compaction(configs)
            site.wait("a round", lambda: site.contents()[TABLE].configs == self.world.live.contents()[TABLE].configs)
        self.assertIn("promoted", site.mirror("promote", machine.name, "--wait", "30"))

    def test_a_promotion_behind_an_open_transaction(self) -> None:
        """If this failed, nobody would know that a group skips input whose output was not copied."""
        self.begin(Failovers).promote_behind_a_transaction([])
