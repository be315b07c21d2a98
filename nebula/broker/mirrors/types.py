"""The status of mirrors, as the CLI and the console receive it. This module imports no other part of the broker."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from nebula.model import NebulaError

CopyState = Literal["copying", "checking", "failing", "stopped"]


class MirrorRefused(NebulaError):
    """A mirror cannot be created, promoted or kept up to date. The message says why."""

    code = "NEB-1120"


class MirroredPartitionStatus(TypedDict):
    """One partition of a mirror."""

    topic: Annotated[str, "its topic"]
    partition: Annotated[int, "its number"]
    node: Annotated[str | None, "the node that leads and copies it; null if there is none"]
    state: Annotated[CopyState, "`checking`: it is compared with the source; `failing`: copying is retried"]
    end: Annotated[int | None, "the high watermark here"]
    source_end: Annotated[int | None, "the high watermark at the source, as last seen"]
    lag_records: Annotated[int | None, "the offsets between the two"]
    lag_seconds: Annotated[float | None, "the time since the partition last had everything that the source had"]
    skipped_records: Annotated[int, "offsets that the source deleted before they were copied"]
    reason: Annotated[str, "why it is failing or stopped; otherwise empty"]


class SynchronizationStatus(TypedDict):
    """The outcome of the latest copy of topics, configs, groups and ACLs."""

    contact_seconds: Annotated[float | None, "the time since the source last responded; null if that is unknown"]
    error: Annotated[str, "why the latest copy failed; otherwise empty"]
    notes: Annotated[list[str], "topics, configs, groups and users that were not copied"]
    obstacles: Annotated[list[str], "the conditions that a planned promotion would wait for"]


class MirrorStatus(SynchronizationStatus):
    """One mirror."""

    name: Annotated[str, "the name of its source"]
    state: Annotated[Literal["active", "promoted"], "`promoted`: its topics are ordinary ones now"]
    topics: Annotated[str, "the regular expression for the names of topics"]
    groups: Annotated[str, "the regular expression for the names of groups"]
    access: Annotated[bool, "whether ACLs and quotas are copied"]
    lag_records: Annotated[int, "the sum over its partitions"]
    lag_seconds: Annotated[float, "the maximum over its partitions"]
    skipped_records: Annotated[int, "the sum over its partitions"]
    partitions: Annotated[list[MirroredPartitionStatus], "sorted by topic and number"]
