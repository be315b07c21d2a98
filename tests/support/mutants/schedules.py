"""Mutants of scheduled records: their permissions, their delivery, and their copies."""

from nebula.backup import schedule_cut
from nebula.broker.schedules.index import ScheduleIndex
from nebula.broker.schedules.scheduler import Scheduler
from nebula.cluster.topics import TopicManager
from nebula.records.recurrences import Recurrences
from tests.support.mutants.catchers import Test
from tests.support.mutants.mutation import Mutant


def _by(name: str) -> tuple[Test]:
    return (Test(f"broker.schedules.test_schedules.{name}"),)


def _by_long(name: str) -> tuple[Test]:
    return (Test(f"broker.schedules.test_real_broker.{name}"),)


def _by_recurring(name: str) -> tuple[Test]:
    return (Test(f"broker.schedules.test_recurring.RecurringTests.{name}"),)


# fmt: off
SCHEDULES = (
    Mutant("a schedule topic has ACLs of its own",
           TopicManager.acl_name, "(target_of(name) or name)", "name",
           _by("PermissionTests.test_a_schedule_topic_has_the_acls_of_its_target")),
    Mutant("a delivery's tombstone deletes a replacement",
           Scheduler._deliver, "self.index.is_rewritten_before(entry, first)", "False",
           (Test("broker.schedules.test_simulated_failures.DeliveryTests.test_a_schedule_that_changes_during_its_delivery"),)),
    Mutant("a rule that is declared again forgets its progress",
           Recurrences.declare, "state.rule != declaration.rule", "True",
           _by_recurring("test_a_declaration_of_the_same_rule_keeps_the_due_time")),
    Mutant("a delivery advances the rule that follows a cancellation",
           Recurrences.accepts, "progress.declared >= state.ended", "True",
           _by_recurring("test_a_change_during_a_delivery_wins")),
    Mutant("a new leader delivers an occurrence whose transaction is open",
           ScheduleIndex._is_open, "self._open_progress.values()", "()",
           _by_recurring("test_an_open_delivery_of_an_earlier_leader")),
    Mutant("a schedule topic delivers during its restore",
           Scheduler._pause_reason, "if is_closed", "if False",
           _by_long("CopyTests.test_an_open_transaction_and_a_restore_in_progress")),
    Mutant("a restored schedule topic delivers before it is reconciled",
           Scheduler._target_refusal, "return self._unreconciled()", 'return ""',
           _by_long("CopyTests.test_an_open_transaction_and_a_restore_in_progress")),
    Mutant("a backup divides a delivery",
           schedule_cut._attempt, 'target, after["rows"])', "target, [])",
           _by_long("CopyTests.test_a_delivery_during_a_backup")),
)
# fmt: on
