"""The judge: it checks each partition's history against all rules. It needs no clock, no socket and no client."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from operator import itemgetter
from typing import NamedTuple

from nebula.testing.history.evidence import KnownRecord, Name, PartitionHistory, ReaderRun, Writer

# The rules for logs: what was acknowledged is there once, in order, and nothing else is.


def lost(case: Case) -> Iterator[Breach]:
    """An acknowledged record is still there, unless its deletion was asked for or a newer one has its key."""
    for record in case.acknowledged():
        if record.name not in case.offsets and not case.replaceable(record):
            yield Breach(record.offset, f"{_acknowledged_text(record)} and is not there")


def renumbered(case: Case) -> Iterator[Breach]:
    """A record has the offset that was acknowledged."""
    for record in case.history.acknowledged:
        offsets = case.offsets.get(record.name)
        if offsets and record.offset not in offsets and not case.replaceable(record):
            yield Breach(record.offset, f"{_acknowledged_text(record)} and lies at {offsets}")


def doubled(case: Case) -> Iterator[Breach]:
    """A record of an idempotent producer is stored only once in each epoch of it."""
    twice = {name for name, offsets in case.offsets.items() if len(offsets) > 1}
    first: dict[tuple[Name, int], int] = {}
    for record in case.log if twice else ():
        if record.name in twice and record.writer in case.writers and case.writers[record.writer].once:
            first_offset = first.setdefault((record.name, record.epoch), record.offset)
            if first_offset != record.offset:
                yield Breach(record.offset, f"{record} is stored at offset {first_offset} and again at {record.offset}")


def _divided_copy(case: Case) -> set[int]:
    """The offsets of the rest of a batch that the log's start divides, and that its producer has stored again."""
    last_offsets = {record.name: record.offset for record in case.log}
    offsets: set[int] = set()
    for record in case.log:
        writer, is_next = case.writers.get(record.writer), record.offset == case.history.start + len(offsets)
        if record.offset and is_next and writer and not writer.once and last_offsets[record.name] > record.offset:
            offsets.add(record.offset)
    return offsets


def reordered(case: Case) -> Iterator[Breach]:
    """A producer's records are stored in the order in which it sent them. A second copy of one does not count.

    Compaction may have removed the first copy. So there the rule is for producers that store a record once.
    If the log's start divides a batch's first copy, its second copy counts.
    """
    seen: set[Name] = set()
    divided = _divided_copy(case)
    newest: dict[str, KnownRecord] = {}
    for record in case.log:
        writer = case.writers.get(record.writer)
        may_reorder = writer is not None and not (writer.ordered and (writer.once or not case.history.compacted))
        if record.name in seen or may_reorder or record.offset in divided:
            continue
        seen.add(record.name)
        before = newest.get(record.writer)
        if before is not None and before.number > record.number:
            yield Breach(record.offset, f"{record} lies at offset {record.offset}, behind {before} at {before.offset}")
        else:
            newest[record.writer] = record


def never_sent(case: Case) -> Iterator[Breach]:
    """Each record was sent, and to this topic."""
    for record in case.log:
        writer = case.writers.get(record.writer)
        if writer is None or not 0 <= record.number < len(writer.sent):
            yield Breach(record.offset, f"{record} at offset {record.offset} was never sent")
        elif writer.sent[record.number] != case.history.topic:
            yield Breach(record.offset, f"{record} at offset {record.offset} was sent to {writer.sent[record.number]}")


def refused(case: Case) -> Iterator[Breach]:
    """A record whose producer was told that it is not stored is not stored."""
    for record in case.log:
        writer = case.writers.get(record.writer)
        if writer is not None and record.number in writer.refused:
            yield Breach(record.offset, f"{record} was refused, and lies at offset {record.offset}")


def deleted_unasked(case: Case) -> Iterator[Breach]:
    """No record is deleted without a request or a policy that deletes it."""
    start, trimmed = case.history.start, case.history.trimmed
    if start > trimmed and not case.history.retained:
        yield Breach(trimmed, f"the log begins at offset {start}, and deletion was asked for up to {trimmed}")


def _acknowledged_text(record: KnownRecord) -> str:
    return f"{record} was acknowledged at offset {record.offset}{describe_time(record)}"


# The rules for what readers, groups and observers saw: everything, once, in order, and never less than before.


def skipped(case: Case) -> Iterator[Breach]:
    """A reader gets every record between the first and the last that it got, in order."""
    offsets = case.lasting() if case.history.reads else []
    for run in case.history.reads:
        if run.first is not None and run.records:
            yield from _between(offsets, run, run.first - 1, run.records[0])
        for before, record in pairwise(run.records):
            if record.offset <= before.offset:
                yield Breach(
                    record.offset,
                    f"{run.reader} got offset {record.offset}{describe_time(record)} after {before.offset}",
                )
            elif record.offset > before.offset + 1:
                yield from _between(offsets, run, before.offset, record)


def _between(offsets: list[int], run: ReaderRun, before: int, record: KnownRecord) -> Iterator[Breach]:
    missing = offsets[bisect_right(offsets, before) : bisect_left(offsets, record.offset)]
    if missing:
        received = f"{run.reader} got offset {record.offset}{describe_time(record)} after {before}"
        text = f"{received}; {describe_offsets(missing)} between them"
        yield Breach(missing[0], text)


def again(case: Case) -> Iterator[Breach]:
    """A reader does not get what was deleted, or committed by its group, before it began."""
    for run in case.history.reads:
        if run.records and run.records[0].offset < run.after:
            first = run.records[0]
            text = (
                f"{run.reader} began with offset {first.offset}{describe_time(first)}; "
                f"what lies before {run.after} was done with"
            )
            yield Breach(first.offset, text)


def unseen(case: Case) -> Iterator[Breach]:
    """A reader that had the time to read everything has got the last record."""
    offsets = case.lasting() if any(run.finished for run in case.history.reads) else []
    for run in case.history.reads:
        last = run.records[-1].offset if run.records else (run.first or 0) - 1
        missing = offsets[bisect_right(offsets, last) :] if run.finished else []
        if missing:
            yield Breach(
                missing[0], f"{run.reader} got nothing after offset {last}; {describe_offsets(missing)} are there"
            )


def changed(case: Case) -> Iterator[Breach]:
    """An offset always has the same record, for every reader."""
    known = {record.offset: record for record in case.log}
    acknowledged = (record for record in case.history.acknowledged if case.deleted(record.offset))
    for records, verb in ((acknowledged, "acknowledged"), (case.history.seen(), "read")):
        for record in {(record.offset, record.name): record for record in records}.values():
            found = known.get(record.offset)
            if found is not None and found.name != record.name:
                text = f"{record} was {verb} at offset {record.offset}{describe_time(record)}, where {found} lies"
                yield Breach(record.offset, text)


def gone(case: Case) -> Iterator[Breach]:
    """A record that a reader got is still there, unless its deletion was asked for or a newer one has its key."""
    kept = {record.offset for record in case.log}
    for record in {record.offset: record for record in case.history.seen()}.values():
        if record.offset not in kept and not case.replaceable(record):
            yield Breach(
                record.offset, f"{record} was read at offset {record.offset}{describe_time(record)} and is gone"
            )


def missed(case: Case) -> Iterator[Breach]:
    """A group has got every record before the offset that it committed,
    and retention deletes nothing that it still needs."""
    history = case.history
    offsets = case.lasting() if history.groups else []
    for group in history.groups:
        needs = group.committed >= 0 and not group.over and not group.late
        if needs and history.start > max(group.committed, group.asked, history.trimmed):
            text = f"group {group.name} has committed {group.committed}, and the log begins at offset {history.start}"
            yield Breach(group.committed, text)
        missing = [
            offset for offset in offsets if group.since <= offset < group.committed and offset not in group.offsets
        ]
        if missing:
            yield Breach(
                missing[0],
                f"group {group.name} has committed {group.committed} and never got {describe_offsets(missing)}",
            )


def went_back(case: Case) -> Iterator[Breach]:
    """End offsets, high watermarks, log starts and committed offsets never go back."""
    for view in case.history.views:
        for before, observation in pairwise(view.observations):
            if observation.value < before.value:
                times = (
                    ""
                    if observation.at is None or before.at is None
                    else f" ({before.at:.3f} s, {observation.at:.3f} s)"
                )
                yield Breach(
                    observation.value,
                    f"{view.observer} saw the {view.what} {before.value}, then {observation.value}{times}",
                )


class Violation(NamedTuple):
    """One broken rule."""

    rule: str
    where: str
    """The partition, as "TOPIC-PARTITION"."""
    what: str
    offset: int = -1
    """The first offset that it is about, if it is about one."""


RULES: dict[str, Callable[[Case], Iterator[Breach]]] = {
    "lost": lost,
    "renumbered": renumbered,
    "doubled": doubled,
    "reordered": reordered,
    "never sent": never_sent,
    "refused and stored": refused,
    "deleted unasked": deleted_unasked,
    "skipped": skipped,
    "read again": again,
    "unseen": unseen,
    "changed": changed,
    "gone": gone,
    "missed": missed,
    "went back": went_back,
}


def judge(histories: Iterable[PartitionHistory], writers: Mapping[str, Writer]) -> list[Violation]:
    """Check all rules for each partition, and return what is wrong."""
    return [
        Violation(rule, history.name, found.what, found.offset)
        for history in histories
        for case in [Case(history, writers)]
        for rule, check in RULES.items()
        for found in check(case)
    ]


# The facts about one partition that several rules need. They are computed once, in time proportional to the number of
# records.


class Breach(NamedTuple):
    """A violation that a rule has found."""

    offset: int
    what: str


class Case:
    """One partition's history, with all known records of its log."""

    def __init__(self, history: PartitionHistory, writers: Mapping[str, Writer]) -> None:
        self.history = history
        self.writers = writers
        self.log = [*self._deleted_records(), *(history.stored or ())]
        """All known records by offset: the stored ones, preceded by those that a client saw before
        they were deleted."""
        self.offsets: dict[Name, list[int]] = {}
        """The offsets of each record in `log`."""
        for record in self.log:
            self.offsets.setdefault(record.name, []).append(record.offset)
        self._newest = self._last_of_each_key() if history.compacted else {}

    def _deleted_records(self) -> list[KnownRecord]:
        """The deleted prefix of the log, reconstructed from reads and acknowledgements."""
        gone = {record.offset: record for record in self.history.seen() if self.deleted(record.offset)}
        read = {record.name for record in gone.values() if self._is_stored_once(record)}
        for record in self.history.acknowledged:
            if self.deleted(record.offset) and record.name not in read:
                gone.setdefault(record.offset, record)
        return sorted(gone.values(), key=itemgetter(0))

    def _is_stored_once(self, record: KnownRecord) -> bool:
        """A record that may be stored twice may have been read at one offset and acknowledged at another."""
        writer = self.writers.get(record.writer)
        return writer is None or writer.once

    def _last_of_each_key(self) -> dict[bytes | None, int]:
        newest: dict[bytes | None, int] = {}
        for records in (self.log, self.history.acknowledged, self.history.seen()):
            for record in records:
                newest[record.key] = max(newest.get(record.key, -1), record.offset)
        return newest

    def deleted(self, offset: int) -> bool:
        """Whether the offset lies before the log's final start."""
        return self.history.stored is None or offset < self.history.start

    def replaceable(self, record: KnownRecord) -> bool:
        """Whether compaction may have removed the record.
        It keeps the newest record of each key, and removes records without a key."""
        return self.history.compacted and (
            record.key is None
            or record.tombstone
            or record.key in self.history.doubtful
            or self._newest[record.key] > record.offset
        )

    def lasting(self) -> list[int]:
        """The offsets that no reader may pass over.
        Replicas compact at different times, and a reader may change between them."""
        history, records = self.history, _stored_or_known_records(self)
        if history.compacted:
            return [record.offset for record in records if not self.replaceable(record)]
        return [record.offset for record in records]

    def acknowledged(self) -> Iterator[KnownRecord]:
        """The acknowledged records that must be there in the end, unless compaction has removed them."""
        for record in self.history.acknowledged:
            if not self.deleted(record.offset):
                yield record


def _stored_or_known_records(case: Case) -> Sequence[KnownRecord]:
    """The stored records. For a topic that was never read back, the known records, provided that only the topic itself
    was ever deleted.
    """
    history = case.history
    if history.stored is not None:
        return history.stored
    return [] if history.trimmed or history.retained else case.log


def describe_time(record: KnownRecord) -> str:
    """The time at which a client saw the record, as a phrase for a message."""
    return "" if record.at is None else f" at {record.at:.3f} s"


def describe_offsets(offsets: Sequence[int]) -> str:
    """Summarize a sorted list of offsets for a message."""
    return f"{len(offsets)} records from offset {offsets[0]} to {offsets[-1]}"
