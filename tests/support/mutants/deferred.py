"""Mutants of the batches that the fast path defers to the drain's frames (`native/src/deferred.c`)."""

from nebula.broker.disk.sync_modes import SyncModes
from nebula.broker.replicas.attached_replicas import AttachedReplicas
from nebula.broker.replicas.drain import Drain
from nebula.storage.journal import NodeJournal
from tests.support.mutants.catchers import Test
from tests.support.mutants.mutation import Mutant


def _by(name: str) -> tuple[Test]:
    return (Test(f"broker.replicas.test_deferred_syncs.DeferredSyncTests.{name}"),)


def _by_long(name: str) -> tuple[Test]:
    return (Test(f"broker.replicas.test_slow_syncs.DeferredSyncTests.{name}"),)


# fmt: off
DEFERRED = (
    Mutant("deferred batches are acknowledged when their frame is written",
           Drain._request_sync, "fast_path.deferred_framed()",
           "fast_path.deferred_framed(); fast_path.deferred_synced()",
           _by_long("test_a_record_waits_for_one_to_two_syncs")),
    Mutant("a frame lacks the deferred batches' bytes",
           NodeJournal.write, "[foreign.data, *data]", "[bytes(len(foreign.data)), *data]",
           _by_long("test_all_nodes_lose_power")),
    Mutant("nobody syncs the deferred batches of a detached replica",
           AttachedReplicas.detach, "self._sync_deferred(attached)", "pass",
           _by("test_the_batches_of_a_detached_replica_are_synced")),
    Mutant("nobody syncs the deferred batches that the journal refuses",
           Drain._request_sync, "fast_path.take_over_deferred(deferred)", "pass",
           _by("test_batches_that_the_journal_refuses_are_synced_in_their_segments")),
    Mutant("deferred batches overtake the writes that wait for a later round",
           Drain._sync_awaited, "self._take_some_writes(fast_path), None", "self._take_some_writes(None), fast_path",
           _by_long("test_no_deferred_batch_overtakes_a_write_that_waits")),
    Mutant("a checkpoint overlooks the segments of deferred batches",
           AttachedReplicas._record_frames, "chain.journaled(progress.journaled_size)", "pass",
           _by_long("test_a_checkpoint_syncs_the_segments_of_deferred_batches")),
    Mutant("a disk with slow flushes is synced in place",
           SyncModes.mode, "self._slow_flushes.are_usual", "False",
           _by("test_the_reactor_does_not_wait_for_a_sync")),
    Mutant("the fast path waits for each sync of a disk that takes a millisecond",
           SyncModes.mode, "self._overlapped_flushes.are_usual", "False",
           _by("test_the_fast_path_writes_the_frames_of_a_disk_that_takes_a_millisecond")),
)
