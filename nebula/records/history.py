"""The definition of "the same history" for a log and its copy. Backups, mirrors and tiers all use it.

A copy may be continued only from the log that it was made of. Offsets and leader epochs do not identify that log,
because a cluster that is rolled back uses both again. Three things identify it: the cluster ID, the topic ID, and the
checksum of the batch at the copy's end. The IDs are in the names under which a copy is stored, and `is_same_batch`
compares the checksum. Where compaction or a restore has changed that batch, the records before the copy's end are
compared instead.
"""

from nebula.model import Offset
from nebula.records.batch import HORIZON, Header


def batch_fingerprint(header: Header) -> int:
    """A batch's checksum if it is the same on all replicas, and otherwise 0.

    Each replica compacts independently, so a compacted batch has no fingerprint.
    """
    is_original = header.count == header.width and not header.attributes & HORIZON
    is_membership = header.is_control and not header.is_transactional  # copies have a filler in its place
    return header.crc if is_original and not is_membership else 0


def is_same_batch(header: Header | None, end: Offset, checksum: int) -> bool | None:
    """Whether a log's batch is the last batch of a copy that ends at `end`, with the fingerprint `checksum`.

    None if either fingerprint is unknown.
    """
    if header is None or not checksum or not batch_fingerprint(header):
        return None
    return (header.end_offset, batch_fingerprint(header)) == (end, checksum)
