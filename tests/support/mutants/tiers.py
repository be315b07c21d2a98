"""Mutants of the tier rules."""

from nebula.broker.tiers.cache import ObjectCache
from nebula.broker.tiers.health import TierHealth
from nebula.broker.tiers.partition import TieredPartition
from nebula.broker.tiers.reading import ColdReader
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.cluster.tiering import ObjectList
from tests.support.mutants.catchers import Seeds, Test
from tests.support.mutants.mutation import Mutant

SCENES = "broker.tiers.test_rules"
REPAIRS = "broker.tiers.test_repairs"
GRACE = "broker.tiers.test_grace"

# fmt: off
TIERS = (
    Mutant("records of an open transaction are uploaded",
           TieredPartition._due_limit, "replica.producers.last_stable(replica.high_watermark)",
           "replica.high_watermark",
           (Test(f"{SCENES}.Reading.test_an_open_transaction_holds_back_uploads"),)),
    Mutant("an object lacks its aborted transactions",
           TieredPartition._assemble, "found.aborted.between(offset, found.end)", "()",
           (Test(f"{SCENES}.Reading.test_an_open_transaction_holds_back_uploads"),)),
    Mutant("local files are deleted before their upload",
           TieredPartition.release_local, "min(before, uploaded)", "before",
           (Test(f"{SCENES}.Failures.test_an_outage"), Seeds("tiers"))),
    Mutant("objects are deleted before a majority has the log start",
           TieredPartition._delete, "await self.replica.delete_records(end)", "end",
           (Test(f"{SCENES}.Deleting.test_a_cut_off_leader_deletes_nothing"),)),
    Mutant("local deletion moves the log start",
           Cleaner._begin_at, "tiered=visible < position.offset", "tiered=False",
           (Test(f"{SCENES}.Reading.test_the_log_start_survives_restarts"),)),
    Mutant("retention does not wait for the listing",
           TieredPartition.summaries, "return None", "return []",
           (Test(f"{SCENES}.Deleting.test_retention_waits_for_the_listing"),)),
    Mutant("retention counts overlapping objects twice",
           ObjectList.summaries, "_share(listed, start, until)", "listed.size",
           (Test(f"{SCENES}.Deleting.test_retention_counts_each_offset_once"),)),
    Mutant("retention takes missing objects for expired ones",
           ObjectList.summaries, "yield SegmentSummary(start, end, 0, -1)", "pass",
           (Test(f"{SCENES}.Failures.test_an_emptied_bucket_moves_no_log_start"),)),
    Mutant("a lookup by time passes over a missing object",
           ColdReader.offset_for_time, "objects.covered_until(searched) < candidate", "False",
           (Test(f"{SCENES}.Failures.test_missing_and_corrupt_objects"),)),
    Mutant("objects of another history count as uploaded",
           TieredPartition._is_foreign, "name.last_crc) is False", "0) is False",
           (Test(f"{SCENES}.Failures.test_objects_of_another_history"),)),
    Mutant("a node uploads to a store that is not the cluster's",
           TierHealth.may_change, "self._id_object.is_verified and", "",
           (Test(f"{REPAIRS}.TheStore.test_a_mistyped_prefix_and_a_move"),)),
    Mutant("a node deletes objects in a store that is not the cluster's",
           TieredPartition._delete, "id_object.delete(paths)",
           "store.request('delete', lambda bucket: bucket.delete(paths))",
           (Test(f"{REPAIRS}.TheStore.test_nothing_is_deleted_in_another_store"),)),
    Mutant("local files are deleted while the partition has a gap",
           TieredPartition.release_local, " or self.gap is not None", "",
           (Test(f"{REPAIRS}.Losses.test_skipping_lost_objects"),)),
    Mutant("objects are deleted within their grace period",
           TieredPartition._delete_expired, "self._deletable_before()", "self.replica.log_start",
           (Test(f"{GRACE}.GracePeriod.test_trimmed_records"),)),
    Mutant("a copy of the data directories deletes the original's objects",
           TierHealth.may_delete, "and self._lease.is_free", "",
           (Test(f"{GRACE}.Lease.test_another_cluster_renews_it"),)),
    Mutant("objects are evicted while they are being read",
           ObjectCache._make_space, "each.is_finished or", "True or",
           (Test(f"{SCENES}.Reading.test_more_partitions_than_the_cache_holds"),)),
)
# fmt: on
