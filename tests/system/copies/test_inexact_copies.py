"""Single examples in which the source changes its compaction, or has transactions in progress, while it is copied."""

from tests.system.copies import test_examples
from tests.system.copies.machines import Backups
from tests.system.copies.mirror_machines import HISTORIES, LASTING_CHANGES, Failovers
from tests.system.copies.world import COMPACTION_CHANGES, TABLE

TIER = "full"
ALSO_TESTS = ("backup", "broker/mirrors")


class BackupTests(test_examples.MachineCase):
    def test_changed_compaction(self) -> None:
        """If this failed, a restore would bring back keys whose tombstones have expired under other configs."""
        machine = self.begin(Backups)
        for change in COMPACTION_CHANGES:
            machine.change_compaction([], change, has_selection=False)
        machine.change_compaction([], "undone", has_selection=False, keeps_last=True)

    def test_a_selection_between_two_backups(self) -> None:
        """If this failed, a backup with -t would make the next full one forget the earlier configs."""
        self.begin(Backups).change_compaction([], "raised", has_selection=True)

    def test_compaction_is_switched_off(self) -> None:
        """If this failed, later backups would take the compacted records for lost ones, and fail."""
        self.begin(Backups).stop_compacting([])

    def test_configs_on_the_command_line(self) -> None:
        """If this failed, a mistyped -c would leave a topic that the corrected command refuses to restore."""
        machine = self.begin(Backups)
        machine.create_backup()
        site, command = self.world.live, ("backup", "restore", machine.place, "-t", "log=copy", "-c")
        for wrong in ("retention.ms=soon", "retention.ms=-5", "cleanup.policy=never"):
            self.assertEqual(site.run(*command, wrong).code, 1)
            self.assertNotIn("copy", site.client.topics())
        self.assertEqual(site.run(*command, "retention.ms=30d").code, 0)
        self.assertEqual(site.client.topic_configs("copy")["retention.ms"].value, "2592000000")

    def test_records_behind_an_open_transaction(self) -> None:
        """If this failed, a backup would lack acknowledged records silently."""
        self.begin(Backups).back_up_during_transactions([], is_open=True, is_accepted=True)

    def test_transactions_that_never_pause(self) -> None:
        """If this failed, a backup beside a busy application would be reported as inexact."""
        machine = self.begin(Backups)
        for is_accepted in (False, True):
            machine.back_up_during_transactions([], is_open=False, is_accepted=is_accepted)


class MirrorTests(test_examples.MachineCase):
    def test_changed_compaction(self) -> None:
        """If this failed, a promoted or restored standby would have deleted keys silently."""
        machine = self.begin(Failovers)
        for change in LASTING_CHANGES:
            machine.change_compaction([], change)

    def test_only_the_source_has_compacted(self) -> None:
        """If this failed, a mirror would stop at its next restart after compaction was switched off."""
        self.begin(Failovers).stop_compacting([], "source", is_restarted=True)

    def test_only_the_standby_has_compacted(self) -> None:
        """If this failed, a promoted topic without compaction would lack records of its source silently."""
        self.begin(Failovers).stop_compacting([], "standby", is_restarted=False)

    def test_equal_records_are_no_obstacle(self) -> None:
        """If this failed, a changed config would hold a promotion back although nothing is lost."""
        self.begin(Failovers).stop_compacting([], "neither", is_restarted=True)

    def test_a_change_that_the_mirror_follows(self) -> None:
        """If this failed, each change of delete.retention.ms would raise an alert."""
        machine = self.begin(Failovers)
        machine.apply([("create", TABLE)])
        site = machine.follow([])
        for configs in (*COMPACTION_CHANGES["raised"], {}):
            self.world.set_compaction(configs)
            site.wait("a round", lambda: site.contents()[TABLE].configs == self.world.live.contents()[TABLE].configs)
        self.assertEqual(site.status(machine.name)["lost_tombstones"], [])

    def test_the_last_record_is_compacted(self) -> None:
        """If this failed, a mirror would join two histories after a rollback, or report a loss after an outage."""
        machine = self.begin(Failovers)
        for history in HISTORIES:
            machine.compact_the_last_record([], history, is_slow=False)
        machine.compact_the_last_record([], "same", is_slow=True)

    def test_late_tombstones(self) -> None:
        """If this failed, a standby would keep a tombstone for less time than its backups and consumers rely on."""
        self.begin(Failovers).back_up_before_late_tombstones([])

    def test_contradicting_configs(self) -> None:
        """If this failed, a backup that has succeeded could not be restored, and a mirror would leave topics out."""
        self.begin(Failovers).copy_contradicting_configs([])

    def test_a_promotion_behind_an_open_transaction(self) -> None:
        """If this failed, nobody would know that a group skips input whose output was not copied."""
        machine = self.begin(Failovers)
        for is_lag_known in (True, False):
            machine.promote_behind_a_transaction([], is_lag_known)
