"""Histories of one partition as short text, with the rules that they break.

    lost | told a0 a1 a2 | log a0 a1 -

Here the records a0, a1 and a2 were acknowledged at offsets 0 to 2, and the third is not there in the end:
the rule "lost" is broken. "well" stands for no broken rule. After that come clauses:

    told a0 a1      these records were acknowledged
    log a0 a1       these are there in the end; without this clause the topic was deleted
    r1 a0 a1        the reader r1 got these; "r1*" had the time to read everything,
                    "r1>5" began when the records before 5 were gone
    refused a1      their producers were told that they are not stored
    g has 2 a0      the group g has committed offset 2, and its members got a0; "g>1" began at offset 1
    end 3 5 4       somebody saw these end offsets, in this order; as well "start", "watermark" and "commit"
    trimmed 2       deletion was asked for up to offset 2
    retained, compacted, doubtful k

Records lie at offsets from 0 on. "-" is an offset without a record, and "@5" goes on at offset 5. "a1=k" has the key k,
and "a1=k!" is a tombstone. The log's start is its first "@". Writer "a" is idempotent, "b" is not, "c" is neither that
nor ordered, and "x" writes to another topic.
"""

from collections.abc import Iterator

from nebula.testing.history.evidence import (
    GroupReads,
    KnownRecord,
    Observation,
    PartitionHistory,
    ReaderRun,
    View,
    Writer,
)
from nebula.testing.history.judge import Violation, judge

SEEN = {"end": "end offset", "start": "log start", "watermark": "high watermark", "commit": "committed offset"}


def writers() -> dict[str, Writer]:
    """The writers of all stories. Each has sent ten records."""
    return {
        "a": Writer("a", sent=["t"] * 10),
        "b": Writer("b", once=False, sent=["t"] * 10),
        "c": Writer("c", once=False, ordered=False, sent=["t"] * 10),
        "x": Writer("x", sent=["other"] * 10),
    }


def records(words: list[str]) -> Iterator[KnownRecord]:
    """Records as "a0 a1=k - @7 b0"."""
    offset = 0
    for word in words:
        if word.startswith("@"):
            offset = int(word[1:])
            continue
        name, _, key = word.partition("=")
        if name != "-":
            yield KnownRecord(offset, name[0], int(name[1:]), key.rstrip("!").encode() or None, key.endswith("!"))
        offset += 1


def verdict(story: str) -> list[Violation]:
    """Return the checker's verdict on a story without its first column."""
    history, known = PartitionHistory("t", 0, None), writers()
    for clause in story.split("|"):
        word, *words = clause.split()
        _tell(history, known, word, words)
    return judge([history], known)


def _tell(history: PartitionHistory, known: dict[str, Writer], word: str, words: list[str]) -> None:
    name, _, since = word.partition(">")
    if word == "told":
        history.acknowledged = list(records(words))
    elif word == "log":
        history.stored = list(records(words))
        history.start = int(words[0][1:]) if words and words[0].startswith("@") else 0
    elif word == "refused":
        for record in records(words):
            known[record.writer].refused.add(record.number)
    elif word in ("retained", "compacted"):
        setattr(history, word, True)
    elif word == "trimmed":
        history.trimmed = int(words[0])
    elif word == "doubtful":
        history.doubtful = {key.encode() for key in words}
    elif word in SEEN:
        history.views = [*history.views, View(SEEN[word], "somebody", [Observation(int(value)) for value in words])]
    elif words[:1] == ["has"]:
        offsets = {record.offset for record in records(words[2:])}
        history.groups = [*history.groups, GroupReads(name, int(words[1]), offsets, int(since or 0))]
    else:
        run = ReaderRun(list(records(words)), name.rstrip("*"), None, word.endswith("*"), int(since or 0))
        history.reads = [*history.reads, run]
