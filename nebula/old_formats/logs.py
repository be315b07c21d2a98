"""The files of a partition's log."""

import json
from typing import Any

from nebula.native.reference import BATCH, PRODUCER


def current_producers(snapshot: bytes) -> bytes:
    """A snapshot of the producers' state, in format 1. At level 1 it was JSON, which some start records still have."""
    if snapshot[:1] != b"[":
        return snapshot
    rows = [b"\x01"]
    for number, epoch, batches in json.loads(snapshot):
        if batches:
            rows.append(PRODUCER.pack(number, epoch, batches[-1][4], len(batches)))
            rows += [BATCH.pack(first, last, offset, term) for first, last, _base, (term, offset), _time in batches]
    return b"".join(rows)


def current_quarantine(fields: list[Any]) -> list[Any]:
    """The fields of a quarantine file. Up to 0.3.0 it had a position, perhaps a note, and no checksum (None here)."""
    return [*fields, *("", False, None)[len(fields) - 2 :]] if len(fields) in (2, 3) else fields
