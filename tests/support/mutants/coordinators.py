"""Mutants of the rules by which transactions and queues save work,
and by which late or early requests change nothing."""

from nebula.broker.coordinators.share_states import ShareStateShard
from nebula.broker.coordinators.transaction_coordinators import TransactionCoordinators
from nebula.broker.coordinators.transaction_markers import MarkerWriter
from nebula.broker.coordinators.transaction_shard import TransactionShard
from nebula.broker.coordinators.verified_partitions import VerifiedPartitions
from nebula.broker.kafka.client_sockets import ClientSockets
from nebula.broker.kafka.connection import RefusedBatches
from nebula.broker.kafka.shares.next_jobs import NextJobsHandler
from nebula.broker.kafka.shares.share_fetch import ShareFetchAttempts
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.broker.queues.waiting import ShareQueue
from nebula.broker.replicas.tail_reader import TailReader
from nebula.client.core.jobs.queue.next_jobs import NextJobsSender
from nebula.client.core.producing.transactions import ClientTransactions
from nebula.cluster.shares import SharePartition
from nebula.cluster.transactions.delegation import Delegation
from tests.support.mutants.catchers import Test
from tests.support.mutants.mutation import Mutant

COSTS = "broker.coordinators.test_transaction_costs"
ORDER = "broker.kafka.test_idempotence.ConnectionTests"
QUEUES = "broker.queues.test_queue_costs"
STEADY = Test("broker.queues.test_steady_members")

# fmt: off
COORDINATORS = (
    Mutant("the client keeps its epoch after an unanswered request",
           ClientTransactions._note_failure, "self._renew_first = True", "pass",
           (Test("client.test_transactions.LateRequestTests.test_commit"),
            Test("client.test_transactions.LateRequestTests.test_offsets"))),
    Mutant("the client keeps its epoch after an unanswered renewal",
           ClientTransactions._renew, "again or (_may_arrive(failed) and self._identity != NOBODY)", "False",
           (Test("client.test_transactions.LateRequestTests.test_renewal"),)),
    Mutant("librdkafka hears of a gap at its first attempt",
           RefusedBatches.defers, "return True", "return False",
           (Test(f"{ORDER}.test_librdkafka_overtakes_a_batch"),)),
    Mutant("librdkafka never hears of a gap",
           RefusedBatches.defers, "self._early[key] = None", "pass",
           (Test(f"{ORDER}.test_librdkafka_repeats_a_gap"),)),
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
           TransactionCoordinators.end, "if next_epoch else", "if True else",
           (Test(f"{COSTS}.ReservationTests.test_an_epoch_that_stays"),)),
    Mutant("a verified partition stays so after a marker",
           MarkerWriter._append, "self._ending(producer_id, epoch)", "pass",
           (Test(f"{COSTS}.VerificationTests.test_a_marker_ends_it"),)),
    Mutant("a verified partition stays so after a leader change",
           VerifiedPartitions.leader_changed, "self.permits.clear()", "pass",
           (Test(f"{COSTS}.VerificationTests.test_a_leader_change_ends_it"),)),
    Mutant("a verified partition accepts any epoch",
           VerifiedPartitions.of, " and (known.name, known.epoch) == (_encoded(name), producer.epoch)", "",
           (Test(f"{COSTS}.VerificationTests.test_another_epoch"),)),
    Mutant("a partition counts as verified though the common request was refused",
           TransactionCoordinators._enter_all, "return False", "return True",
           (Test(f"{COSTS}.VerificationTests.test_one_partition_was_not_added"),)),
    Mutant("a permit outlives a marker of the fast path",
           MarkerWriter._request, "self._ending(producer_id, epoch)", "pass",
           (Test(f"{COSTS}.ClusterTests.test_python_handles_no_batch"),)),
    Mutant("a held request does not wait for its permit",
           ClientSockets._request_held, "await grants.obtain_permit(request)", "False",
           (Test(f"{COSTS}.ClusterTests.test_python_handles_no_batch"),)),
    Mutant("a permit's use is not recorded",
           VerifiedPartitions.use, "dict.fromkeys(used, 1)", "",
           (Test(f"{COSTS}.DelegationTests.test_only_used_partitions_get_markers"),)),
    Mutant("a permit outlives its recall",
           VerifiedPartitions.recall, "self.forget(producer_id)", "pass",
           (Test(f"{COSTS}.DelegationTests.test_a_recall_ends_the_permit"),)),
    Mutant("a forgotten permit counts as unused",
           Delegation.unused, "None in responses", "False",
           (Test(f"{COSTS}.DelegationTests.test_a_forgotten_permit_counts_as_used"),)),
    Mutant("a node gets a second permit",
           Delegation.grant, " or node in self.holders", " or (node in self.holders and self.holders.remove(node))",
           (Test(f"{COSTS}.DelegationTests.test_a_forgotten_permit_counts_as_used"),)),
    Mutant("a permit is given during the recall",
           Delegation.grant, "self.is_recalled or ", "",
           (Test(f"{COSTS}.DelegationTests.test_a_silent_node_counts_as_a_user"),)),
    Mutant("an added partition is removed with an unused permit",
           TransactionCoordinators._add_all, "keep_delegated(name, partitions)", "rows",
           (Test(f"{COSTS}.DelegationTests.test_an_added_partition_stays"),)),
    Mutant("a verified partition is removed with an unused permit",
           TransactionCoordinators.verify, "(name, shard.rows[name].partitions)", "(name, ())",
           (Test(f"{COSTS}.DelegationTests.test_verified_partitions_stay"),)),
    Mutant("a queue misses new records in a partition that it has stopped watching",
           LedSharePartition._unwatch, "self._watching = False", "pass",
           (Test(f"{QUEUES}.WakeTests.test_after_a_time_without_members"),)),
    Mutant("a queue offers records to one member only",
           ShareQueue._next_fetch, "self._offers[partition] = fetches", "pass",
           (Test(f"{QUEUES}.WakeTests.test_a_member_that_takes_nothing"),)),
    Mutant("a queue stops offering records after one slice",
           ShareQueue._offer, "self._offer_soon()", "pass",
           (Test(f"{QUEUES}.WakeTests.test_many_jobs_at_once"),)),
    Mutant("a queue's members overlook a partition that is no longer served",
           ShareQueue.ended, "self.generation += 1", "pass",
           (Test(f"{QUEUES}.WakeTests.test_a_partition_that_ends"),)),
    Mutant("a queue's member hears of a partition's error only once",
           ShareFetchAttempts._candidates, "None if failed else conditions", "conditions",
           (Test(f"{QUEUES}.WakeTests.test_an_error_is_repeated"),)),
    Mutant("a queue confirms an acknowledgement before it is committed",
           ShareStateShard._flush, "self.write(records, partial(self._stored, changes))",
           "self.write(records, lambda _code: None); self._stored(changes, 0)",
           (Test(f"{QUEUES}.StateTests.test_durable_before_confirmed"),)),
    Mutant("an acknowledgement is confirmed by a write that began before it",
           LedSharePartition.when_stored, "in_flight.version == machine.version", "True",
           (Test(f"{QUEUES}.StateTests.test_a_change_during_a_write_needs_the_next"),)),
    Mutant("a round of acknowledgements is put off although no other member waits",
           ShareQueue._has_spare_members, "len(self.waiting) > max(SPARE_MEMBERS, unconfirmed // 3)", "True",
           (Test(f"{QUEUES}.StateTests.test_a_write_is_not_put_off_for_the_last_members"),)),
    Mutant("the fetch of a session that has ended gets records",
           ShareFetchAttempts._attempt, "sessions.is_open(self._session)", "True",
           (Test(f"{QUEUES}.WakeTests.test_a_session_that_ends_while_its_fetch_waits_gets_nothing"),)),
    Mutant("a steady member passes released records",
           SharePartition.next_undelivered,
           "None if AVAILABLE in map(_STATE, spans) else self.end", "self.end", (STEADY,)),
    Mutant("a steady member accepts records that it does not have",
           SharePartition._accept_span, "span[:3] != (first, end, ACQUIRED) or span.member != member", "False",
           (STEADY,)),
    Mutant("a queue's members are not woken when it has room again",
           SharePartition.acknowledge, "was_full or not is_accepted", "not is_accepted",
           (Test(f"{QUEUES}.WakeTests.test_room_after_the_limit_of_locks"),)),
    Mutant("a steady member gets transaction markers",
           TailReader.take, "attributes & refused", "False", (STEADY,)),
    Mutant("a queue's coordinator keeps part of a batch that was refused",
           ShareStateShard._stored, "reversed(changes)", "changes",
           (Test(f"{QUEUES}.StateTests.test_a_refused_batch"),)),
    Mutant("NextJobs confirms a failed write",
           NextJobsHandler._stored, "not any(codes)", "True",
           (Test("broker.queues.test_next_jobs.ConfirmationTests"),)),
    Mutant("a worker forgets acknowledgements that are only in the leader's memory",
           NextJobsSender._received, "if self._must_store:", "if True:",
           (Test("client.test_next_jobs"),)),
)
# fmt: on
