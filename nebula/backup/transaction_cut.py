"""Chooses a consistent cut: the transactions that a backup includes, while applications keep committing others.

A cut is *consistent* if:

1. It has each transaction completely, with its records and its groups' offsets, or not at all.
2. It has each transaction that was committed before the groups' positions were read.
3. With a transaction, it has the earlier ones of the same producer, those that committed the same group's offset
   earlier, and those whose records lie before the offsets that it commits.

An exactly-once application then continues after a restore as after a crash that aborted its last transactions.

End offsets alone cannot express a cut, because the transactions of several producers overlap in a partition. So the
catalog also lists the ranges before the ends that are *left out*. The chunks have them, for the next restore point.

## The procedure

`TransactionHistory` reads the partitions and the topic of the groups' offsets. It begins at their last stable offsets
from before the groups were read, and each *observation* continues to the current high watermarks. A *part* is the
batches of one transaction in one partition. A part is *early* if the first observation, which follows the reading of
the groups, has found it.

Markers do not name their transaction, and their timestamps come from different clocks. So parts are matched by their
*rank*, which is the epoch of the marker and the number of the producer's *boundaries* before the marker. With KIP-890,
each transaction has its own epoch. Older clients keep one epoch, and depend on boundaries. A boundary is an instant
between two readings of the high watermarks, between which no part of the producer got a marker, and:

- its coordinator said, between the readings, that it was not writing markers; or
- it had no open part at the second reading.

The cut has the committed early parts that precede their producer's first boundary, all that rule 3 adds to them, and
all committed parts of the same or a lower rank. Observations continue until each early part has a marker or precedes a
boundary, and each rank in the cut is *complete*: a boundary follows it, or a marker of a higher epoch was seen before
the last observation. The groups get the positions that were read, and then the offsets in the cut, in log order.

## Why the cut is consistent

Kafka's protocol gives two facts. All records of a transaction are written before its first marker. And all its markers
are written before the producer's next transaction is decided.

- No transaction has markers of parts on both sides of a boundary. In the first case its coordinator would have been
  writing them. In the second, all its parts existed at the first marker, so one would have been open. Its markers also
  share their epoch. So its parts have one rank, ranks never decrease, and whole ranks are whole transactions. By the
  second fact, a complete rank has no part that the observations lack.
- A transaction that ended a part before the history began, or whose effects a group's position reflects, had a marker
  before the first observation. So its other parts are either before the history or early, and their markers precede
  every boundary. It is in the cut, which gives rule 2, and with the previous point rule 1 for the records.
- For the same reason, the positions that were read have no offset of a transaction outside the cut. Each offset of one
  in the cut is among them or in the history. That gives rule 1 for the offsets.
- Rule 3 holds by construction. The ends also cover the input of the cut: they come from the last observation, and are
  lowered only to a later transaction's records, which no `read_committed` consumer in the cut has passed.

## Caveats

- The ends cannot pass an open transaction. The backup waits `OPEN_S` for one that hides records which it needs.
- A user who may not read the topic of the offsets gets a cut only if none of its transactions commits meanwhile. It is
  then assumed that a transaction with a marker in each copied partition also has the one for its offsets.
- If the coordinator does not list a producer, `MARKERS_S` without a marker count as a boundary, with a warning.
- A producer of the older protocol has no boundary if it commits faster than three requests take. The search for a
  cut ends after `OPEN_S`, and the backup is then incomplete.
- The cut covers the partitions that the backup has listed. It lists them again afterwards, and starts over if a new one
  has records. After `MAX_LISTINGS`, it reports such partitions instead.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from nebula.backup.cluster_access import ClusterAccess, PartitionSpans, StoredOffset
from nebula.backup.transaction_history import ObservedProducer, Part, TransactionHistory, TransactionRank
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.groups.records import OffsetKey
from nebula.model import Offset, TopicPartition

MAX_CUTS = 5
"""How often a backup tries to find a cut if it cannot read the offsets that transactions commit."""
OPEN_S = 75.0
"""Seconds to look for a cut, and to wait for an open transaction: the clients' default transaction timeout,
and time for the coordinator to abort it."""


class Cut(NamedTuple):
    spans: PartitionSpans
    """The start and end offsets of the partitions."""
    left_out: dict[TopicPartition, list[tuple[Offset, Offset]]]
    """The ranges before the ends whose transactions are not in the cut."""
    positions: dict[OffsetKey, StoredOffset]
    """The offsets that replace those which were read from the groups."""
    before_committed: list[TopicPartition]
    """The partitions whose end is before a transaction of the cut."""
    before_plain: list[TopicPartition]
    """The partitions whose end is before acknowledged records without a transaction."""
    unverified: list[str]
    """The topics with an open transaction that is only assumed to be undecided."""


class NoCut(Exception):
    """No consistent cut is known for the transactions in these topics."""

    def __init__(self, parts: list[Part], lacks_offsets: bool) -> None:
        super().__init__()
        self.topics, self.lacks_offsets = _topics(parts), lacks_offsets


def _topics(parts: list[Part]) -> list[str]:
    """The topics in which these parts have records or commit offsets."""
    topics = {part.tp.topic for part in parts} | {key.topic for part in parts for key in part.positions}
    return sorted(topics - {OFFSETS_TOPIC})


def await_cut(
    cluster: ClusterAccess, history: TransactionHistory, partitions: Iterable[TopicPartition]
) -> PartitionSpans:
    """Observe the cluster, whose groups have just been read, until it has a cut. Return offsets that include it.

    :raises ClientError: a partition does not respond.
    """
    history.observe_first()
    deadline_s, needed = history.now_s + OPEN_S, dict(history.plain_ends)
    while history.now_s < deadline_s:
        with suppress(NoCut):
            needed = _needed_ends(history, _included(history.parts))
            break
        history.observe()
    stable = cluster.offsets_when_stable({tp: needed.get(tp, 0) for tp in partitions}, OPEN_S)
    ends = {tp: min(end, history.read_to[tp]) for tp, (_first, end) in stable.items()}
    return {tp: (min(stable[tp][0], end), end) for tp, end in ends.items()}


def cut_at(history: TransactionHistory, spans: PartitionSpans) -> Cut:
    """The cut for the offsets of `await_cut`, which `schedule_cut` may have moved.

    :raises NoCut: there is none. :raises ClientError: a partition does not respond.
    """
    history.read({tp: end for tp, (_first, end) in spans.items()})
    included = _included(history.parts)
    recent = [part for part in included if part.marker >= history.written_before.get(part.tp, 0)]
    if recent and not history.knows_positions():
        raise NoCut(recent, lacks_offsets=True)
    needed, later = _needed_ends(history, included), dict[TopicPartition, list[tuple[Offset, Offset]]]()
    for part in history.parts:
        if not part.producer.is_application:
            needed[part.tp] = max(needed.get(part.tp, 0), part.spans[-1][1])
        elif part.tp in spans and part not in included and (part.is_committed or part.rank is None):
            later.setdefault(part.tp, []).extend(part.spans)
    lowered, left_out = dict(spans), {}
    for tp, ranges in later.items():  # an earlier end serves as well as the last ranges
        end = min([spans[tp][1], *(first for first, _end in ranges if first >= needed.get(tp, 0))])
        lowered[tp] = min(spans[tp][0], end), end
        if before_end := sorted(each for each in ranges if each[0] < end):
            left_out[tp] = before_end
    return Cut(
        lowered,
        left_out,
        {key: position for key, (_at, position) in _last_positions(included).items()},
        sorted({part.tp for part in included if part.tp in spans and part.spans[-1][1] > spans[part.tp][1]}),
        sorted(tp for tp, end in history.plain_ends.items() if end > spans[tp][1]),
        _topics([part for part in history.parts if part.producer.is_boundary_assumed]),
    )


def _included(parts: list[Part]) -> set[Part]:
    """The parts in the cut. :raises NoCut: more observations are needed."""
    parts = [part for part in parts if part.producer.is_application]
    if undecided := [part for part in parts if part.is_early and part.rank is None and not part.producer.boundaries]:
        raise NoCut(undecided, lacks_offsets=False)
    ranks = {part: part.rank for part in parts if part.rank is not None and part.is_committed}
    included, wanted = set[Part](), {part for part, rank in ranks.items() if part.is_early and not rank.boundaries}
    while wanted:
        highest: dict[ObservedProducer, TransactionRank] = {}
        for part in wanted:
            highest[part.producer] = max(ranks[part], highest.get(part.producer, ranks[part]))
        if incomplete := [part for part in wanted if not part.producer.is_complete(ranks[part])]:
            raise NoCut(incomplete, lacks_offsets=False)
        included |= {
            part for part, rank in ranks.items() if part.producer in highest and rank <= highest[part.producer]
        }
        wanted = _prerequisites(included, ranks.keys() - included)
    return included


def _prerequisites(included: set[Part], others: Iterable[Part]) -> set[Part]:
    """Those of the other parts whose records the included ones have consumed, or whose offsets they replace."""
    positions, consumed = _last_positions(included), _consumed_ends(included)
    return {
        part
        for part in others
        if part.spans[0][0] < consumed.get(part.tp, 0)
        or any(key in positions and at < positions[key][0] for key, (at, _position) in part.positions.items())
    }


def _last_positions(parts: Iterable[Part]) -> dict[OffsetKey, tuple[Offset, StoredOffset]]:
    return dict(sorted((row for part in parts for row in part.positions.items()), key=lambda row: row[1][0]))


def _consumed_ends(parts: Iterable[Part]) -> dict[TopicPartition, Offset]:
    """The highest offset that these parts commit for each partition."""
    rows = ((key, position.offset) for part in parts for key, (_at, position) in part.positions.items())
    return dict(sorted((TopicPartition(key.topic, key.partition), offset) for key, offset in rows))


def _needed_ends(history: TransactionHistory, included: set[Part]) -> dict[TopicPartition, Offset]:
    """The lowest ends that cover the included parts, and the records that were acknowledged early."""
    return dict(sorted([*history.plain_ends.items(), *((part.tp, part.spans[-1][1]) for part in included)]))
