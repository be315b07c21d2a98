"""Reservations: partitions that the log names for an open transaction before its producer has added them.

A producer adds partitions one by one, as its records reach them. If each addition were a record, a transaction would
need as many commits. So the record of an open transaction also names partitions that are likely to follow, and adding
one of those changes only the coordinator's memory. The record of the decision names exactly the added partitions, and
only they get markers.

A coordinator that loads an open transaction takes all partitions of its record as added. Some of them then get a marker
without having any records of the transaction, which readers skip. The format is unchanged, so this holds
for every release.
"""

from collections.abc import Callable

from nebula.cluster.transactions.transitions import TransactionPartition

MAX_TRANSACTION_PARTITIONS = 10_000
"""Partitions of one transaction: as many as a topic may have."""
ALWAYS_RESERVED, RESERVED_PER_ADDED = 1_024, 16
"""A record names at most the larger of `ALWAYS_RESERVED` and this multiple of the added partitions,
because each takes time to encode."""

Partitions = frozenset[TransactionPartition]


def reserve(added: Partitions, before: Partitions, earlier: Partitions, size: Callable[[str], int]) -> Partitions:
    """The partitions to log for an open transaction. They include `added`.

    A producer that adds all its partitions at once reserves nothing.

    :param added: the transaction's partitions.
    :param before: those that it had before the latest addition.
    :param earlier: the partitions that were last reserved for this transactional ID,
        possibly for an earlier transaction.
    :param size: returns the number of a topic's partitions that may be reserved.
    """
    limit = min(max(ALWAYS_RESERVED, RESERVED_PER_ADDED * len(added)), MAX_TRANSACTION_PARTITIONS)
    reserved = {*added, *earlier}
    if len(reserved) > limit:
        reserved = set(added)
    for topic in sorted({topic for topic, _index in added - earlier}) if before else ():
        if 1 < size(topic) <= limit:
            others = {(topic, index) for index in range(size(topic))} - reserved
            if len(reserved) + len(others) <= limit:
                reserved |= others
    return frozenset(reserved)
