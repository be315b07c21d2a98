"""The files of a partition's log."""

from __future__ import annotations

import json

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
