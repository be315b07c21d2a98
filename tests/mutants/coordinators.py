"""Mutants of the rules by which transactions and queues save commits, peer calls and wake-ups."""

from __future__ import annotations

from nebula.broker.coordinators.transaction_coordinators import MarkerWriter, TransactionCoordinators
from nebula.broker.coordinators.transaction_shard import TransactionShard
from nebula.broker.coordinators.verified_partitions import VerifiedPartitions
from tests.mutants.catchers import Test
from tests.mutants.mutation import Mutant

COSTS = "broker.coordinators.test_transaction_costs"

# fmt: off
COORDINATORS = (
    Mutant("reserved partitions are not logged",
           TransactionShard._add, "replace(row, partitions=reserved)", "row",
           (Test(f"{COSTS}.ReservationTests.test_the_next_coordinator"),)),
    Mutant("a transaction begins without a record in reserved partitions",
           TransactionShard._add, "if had and row", "if row",
           (Test(f"{COSTS}.ReservationTests.test_a_reservation_opens_no_transaction"),)),
    Mutant("a partition that is not reserved joins a transaction without a record",
           TransactionShard._add, "row.partitions <= earlier.partitions", "earlier.partitions",
           (Test(f"{COSTS}.ReservationTests.test_a_partition_that_is_not_reserved"),)),
    Mutant("a replaced coordinator adds a reserved partition",
           TransactionCoordinators._change, "written = not done.called", "written = True",
           (Test(f"{COSTS}.ReservationTests.test_a_replaced_coordinator"),)),
    Mutant("a replaced coordinator adds a reserved partition for a producer that keeps its epoch",
           TransactionCoordinators.end, "if next_epoch:", "if True:",
           (Test(f"{COSTS}.ReservationTests.test_an_epoch_that_stays"),)),
    Mutant("a verified partition stays so after a marker",
           MarkerWriter._append, "self._ending(producer_id)", "pass",
           (Test(f"{COSTS}.VerificationTests.test_a_marker_ends_it"),)),
    Mutant("a verified partition stays so after a leader change",
           VerifiedPartitions.leader_changed, "self._by_producer.clear()", "pass",
           (Test(f"{COSTS}.VerificationTests.test_a_leader_change_ends_it"),)),
    Mutant("a verified partition accepts any epoch",
           VerifiedPartitions.of, " and (known.name, known.epoch) == (name, asker.epoch)", "",
           (Test(f"{COSTS}.VerificationTests.test_another_epoch"),)),
    Mutant("a partition counts as verified though the common request was refused",
           TransactionCoordinators._enter_all, "return False", "return True",
           (Test(f"{COSTS}.VerificationTests.test_one_partition_was_not_added"),)),
)
# fmt: on
