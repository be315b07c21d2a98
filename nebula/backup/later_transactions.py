"""Refuses a restore whose transactions would be newer than the positions of its groups.

A tier uploads each partition by itself, and the groups' positions are those of the backup, or without one of a minute
before. A later transaction would be restored without its offsets, and perhaps in part, so an exactly-once application
would repeat its output. Leaving such transactions out could lose their only copy. So the user has to choose.
"""

from collections.abc import Iterable

from nebula.backup.catalog import ID_DIGITS, BackupFailed
from nebula.backup.checking import batches_between
from nebula.backup.places import Place
from nebula.backup.tier_recovery import RestorePlan
from nebula.backup.tier_references import TierListing
from nebula.cluster.equality import readable_records
from nebula.records.schedules import delivery_mark

NEWEST_OBJECTS = 16
"""The objects that are examined in a partition that no backup has. To read all would double the restore's downloads."""


def check_later_transactions(store: Place, plan: RestorePlan, names: Iterable[str]) -> None:
    """:raises BackupFailed: the tier has a committed transaction of these topics that the backup lacks."""
    tier, made = TierListing(store, plan.catalog.cluster), plan.catalog.made
    found = next((name for name in sorted(names) if _has_later_transaction(store, tier, plan, name)), None)
    if found is None:
        return
    consistent = f"Add --at {made} to restore the backup without any later uploads. Or add" if made else "Add"
    raise BackupFailed(
        f"nothing is restored, because the tier has transactions of {found} that no backup has. The restored positions "
        "of groups would not match them, so an exactly-once application would repeat or skip output. "
        f"{consistent} --partial-transactions to restore all uploads, and correct the positions with "
        "`nebula group reset` before such an application starts"
    )


def _has_later_transaction(store: Place, tier: TierListing, plan: RestorePlan, name: str) -> bool:
    """The deliveries of schedules do not count, because a restore reconciles them."""
    topic, is_saved = plan.catalog.topics[name], name not in plan.only_in_tier
    topic_id = topic.id[:ID_DIGITS]
    for number in tier.numbers(topic_id):
        saved_end = topic.partitions[number][1] if is_saved and number < len(topic.partitions) else 0
        objects = tier.objects(topic_id, number, tier.ranges(topic_id, number, saved_end + 1), saved_end)
        objects = objects if is_saved else objects[-NEWEST_OBJECTS:]
        end = max((each.end for each in objects), default=0)
        # The restore itself reports the gaps.
        for batch, header in batches_between(store, objects, saved_end, end, lambda _gap: None):
            if header.is_transactional and not all(delivery_mark(each.headers) for each in readable_records(batch)):
                return True
    return False
