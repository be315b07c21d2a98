"""Examples of `Rescues`: the cases that its rule has found, and a few seeded ones."""

import json

from nebula.backup.schema_ids import reserve_schema_ids
from nebula.records.schedules import schedule_topic
from nebula.schemas.store import LAST_ID
from tests.backup.test_state import registry
from tests.system.copies import test_examples
from tests.system.copies.contents import SCHEMAS
from tests.system.copies.machines import run_examples
from tests.system.copies.rescue_machine import MAY_REPEAT, OlderCopies, Rescues
from tests.system.copies.world import LOG, TABLE

TIER = "full"
ALSO_TESTS = ("backup",)


class RescueTests(test_examples.MachineCase):
    def test_seeded(self) -> None:
        """If this failed, a rescue would repeat, reorder or change records, or leave other configs silently."""
        run_examples(Rescues, 3)

    def test_a_rerun_after_compaction(self) -> None:
        """If this failed, a rerun would overwrite newer values, and bring deleted keys back."""
        machine = self.begin(Rescues, [], "usual", False, None)
        machine.rescue()
        self.world.live.client.publish(TABLE, "kd", "only the last record is replaced")
        machine.rescue([("compact",), ("trim", LOG)])
        result = machine.run_command("--yes")
        self.assertRegex(result.err, rf"except for .*{LOG}-0 \(.*{TABLE}-0 \(")
        self.assertIn(f"will not be rescued: the records of {TABLE}-0", machine.run_command().err)

    def test_a_rerun_after_all_records_are_deleted(self) -> None:
        """If this failed, a rerun that finds no trace of the first run would repeat its records without a warning."""
        machine = self.begin(Rescues, [], "usual", False, None)
        self.assertNotIn(MAY_REPEAT, machine.run_command("--yes").err)
        self.assertNotIn(MAY_REPEAT, machine.run_command("--yes").err)
        self.world.live.client.delete_records(LOG, 0, 8)
        self.assertIn(MAY_REPEAT, machine.run_command().err)
        machine.rescue()

    def test_a_rerun_with_undecided_transactions(self) -> None:
        """If this failed, following the command's advice would repeat the records after an open transaction."""
        machine = self.begin(Rescues, [], "usual", True, None)
        machine.rescue()
        machine.rescue(has_undecided=True)

    def test_a_rerun_behind_an_open_transaction(self) -> None:
        """If this failed, a rerun would not see the records of the first run, and repeat them."""
        machine = self.begin(Rescues, [], "usual", False, "same")
        machine.rescue_behind_a_transaction()
        self.assertEqual(machine.run_command("--yes").code, 0)
        self.assertEqual(len(machine.published[LOG]), 8)

    def test_a_topic_that_replaces_timestamps(self) -> None:
        """If this failed, records would get other timestamps, and each rerun would publish them again."""
        machine = self.begin(Rescues, [], "append time", False, "same")
        machine.rescue()
        self.assertEqual(machine.run_command("--yes", "-c", "message.timestamp.type=CreateTime").code, 0)
        self.assertEqual(len(machine.published[LOG]), 8)

    def test_a_topic_that_refuses_a_record(self) -> None:
        """If this failed, later records would be published before the refused one, and again after it."""
        machine = self.begin(Rescues, [], "large records", False, "usual")
        machine.raise_the_size_limit()
        self.assertEqual(len(machine.published[LOG]), 9)

    def test_a_topic_that_deletes_more(self) -> None:
        """If this failed, the compaction of an existing topic would delete rescued records without a warning."""
        self.begin(Rescues, [], "usual", False, "compacted").rescue()

    def test_a_rerun_after_an_interruption(self) -> None:
        """If this failed, a rerun would replace newer values, or undo a revocation, without a warning."""
        machine = self.begin(Rescues, [], "usual", False, None)
        machine.interrupt(0)
        machine.register()
        self.world.live.client.publish(TABLE, "ka", "newer")
        result = machine.run_command("--yes")
        self.assertIn("replace the values of the same keys", result.err)
        self.assertIn("also those that were changed or removed", result.err)

    def test_records_without_a_timestamp(self) -> None:
        """If this failed, one such record would abort every run, after later records were published."""
        self.begin(Rescues, [], "no timestamps", False, None).rescue()

    def test_a_config_for_an_existing_topic(self) -> None:
        """If this failed, -c would let retention delete a topic's own records without a warning."""
        machine = self.begin(Rescues, [], "usual", False, "same")
        machine.rescue(override=["-c", "retention.ms=30d"])

    def test_two_runs_at_once(self) -> None:
        """If this failed, both would publish every record, and exit with status 0."""
        self.begin(Rescues, [], "append time", False, None).rescue_twice_at_once()

    def test_identical_records_after_a_trim(self) -> None:
        """If this failed, a rerun would take the last of them for the first, and repeat the others."""
        machine = self.begin(Rescues, [], "identical records", False, None)
        machine.rescue()
        self.world.live.client.delete_records(LOG, 0, 3)
        self.assertEqual(machine.run_command("--yes").code, 1)

    def test_compaction_of_a_topic_that_had_none(self) -> None:
        """If this failed, -c would let compaction delete rescued records without a warning."""
        result = self.begin(Rescues, [], "usual", False, None).run_command("-c", "cleanup.policy=compact")
        self.assertIn(f"{LOG}: compaction will delete", result.err)
        self.assertNotIn(f"{TABLE}: compaction", result.err)

    def test_a_registry_with_other_schemas(self) -> None:
        """If this failed, one ID would name two schemas, and records would be decoded with the wrong one."""
        machine = self.begin(Rescues, [], "usual", False, None)
        machine.register()
        machine.rescue()
        self.assertRegex(machine.run_command().err, rf"will not be rescued: the records of {SCHEMAS}-0 .* in ID 1\b")

    def test_a_registry_that_has_deleted_its_schemas(self) -> None:
        """If this failed, the cluster's own records would be decoded with a rescued schema."""
        machine = self.begin(Rescues, [], "usual", False, None)
        machine.register(is_deleted=True)
        self.assertEqual(machine.run_command("--yes").code, 1)
        machine.compact_schemas()
        machine.rescue()

    def test_a_source_that_has_deleted_its_schemas(self) -> None:
        """If this failed, rescued records would be decoded with one of the cluster's schemas."""
        machine = self.begin(Rescues, [], "usual", False, None, True)
        machine.register()
        machine.rescue()

    def test_a_registry_with_another_id_for_the_same_version(self) -> None:
        """If this failed, the rescued version would replace the cluster's, whose records could then not be decoded."""
        machine = self.begin(Rescues, [], "usual", False, None)
        subject = json.loads(next(iter(machine.source[SCHEMAS].last_values.values())))["subject"]
        reserve_schema_ids(self.world.live.client)
        number = registry(self.world.live.broker, f"/subjects/{subject}/versions", {"schema": '"int"'})["id"]
        result = machine.run_command("--yes")
        self.assertEqual(result.code, 1)
        self.assertIn(f"version 1 of {subject}", result.err)
        self.assertEqual(registry(self.world.live.broker, f"/subjects/{subject}/versions/1")["id"], number)

    def test_schemas_that_the_survivor_lacks(self) -> None:
        """If this failed, their IDs would be given out again, or a rerun would complain of the reserved ones."""
        machine = self.begin(Rescues, [], "usual", False, None)
        machine.rescue()
        machine.register()
        result = machine.run_command("--yes")
        self.assertEqual(result.code, 0)
        self.assertNotIn(LAST_ID, result.err)

    def test_a_topic_with_more_partitions(self) -> None:
        """If this failed, the later records of a key would go to another partition without a warning."""
        self.begin(Rescues, [], "usual", False, "grown").rescue()

    def test_one_topic_without_its_schemas_and_schedules(self) -> None:
        """If this failed, -t would leave them out without a warning."""
        result = self.begin(Rescues, [("schedule",)], "usual", False, None).run_command("-t", LOG)
        self.assertIn(f"not rescued without -t {SCHEMAS}", result.err)
        self.assertIn(f"will not be rescued: the pending schedules of {LOG} (add -t {schedule_topic(LOG)})", result.err)

    def older_copy(self, drawn, schedule, in_copy=()) -> None:
        machine = OlderCopies()
        self.addCleanup(machine.teardown)
        machine.restore_and_rescue(drawn, schedule, in_copy)

    def test_an_older_copy_with_a_deleted_key(self) -> None:
        """If this failed, a key whose tombstone has expired would keep its value without a warning."""
        self.older_copy([("delete_keys", TABLE), ("expire_tombstones",)], "pending")

    def test_an_older_copy_with_fewer_schemas(self) -> None:
        """If this failed, the IDs that a restore has reserved would keep the newer schemas out."""
        self.older_copy([("delete_subjects",), ("register",), ("compact_schemas",)], "pending")

    def test_an_older_copy_that_has_deleted_a_schema(self) -> None:
        """If this failed, rescued records would name a schema that the cluster lacks, without a warning."""
        self.older_copy([("write", LOG)], "pending", [("delete_subjects",), ("register",)])

    def test_an_older_copy_with_a_position(self) -> None:
        """If this failed, a group would consume records again without a warning."""
        self.older_copy([("write", LOG), ("commit", LOG)], "pending")

    def test_an_older_copy_with_a_cancelled_schedule(self) -> None:
        """If this failed, a cancelled record would be delivered without a warning."""
        self.older_copy([], "cancelled")

    def test_an_older_copy_with_a_delivered_schedule(self) -> None:
        """If this failed, a record that both clusters have delivered would be repeated."""
        self.older_copy([], "delivered")

    def test_configs_on_the_command_line(self) -> None:
        """If this failed, a mistyped -c would leave compacted topics with retention, or -c would expire schemas."""
        machine = self.begin(Rescues, [], "usual", False, None)
        for options in ([], ["--yes"]):
            self.assertEqual(machine.run_command(*options, "-c", "cleanup.policy=never").code, 1)
        self.assertEqual(self.world.live.client.topics(), [])
        machine.rescue(override=["-c", "cleanup.policy=delete"])
        self.assertEqual(self.world.live.client.topic_configs(SCHEMAS)["cleanup.policy"].value, "compact")
        machine.rescue()
