"""The catalog: what a cluster held when it was backed up."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from nebula.model import DecodeError, NebulaError, Offset

FORM = 1
"""The version of the catalog's form. A reader refuses one that it does not know."""


class BackupFailed(NebulaError):
    """A backup could not be made, read or restored; the text says why."""

    code = "NEB-3401"
    advises = True
    """Its text says what to do, so the command adds no general remedy."""


@dataclass(frozen=True, slots=True)
class KeptTopic:
    id: str
    """In hex. Its chunks are filed under it, so a topic that was made again under the same name has others. A compacted topic is
    copied anew from time to time: behind its id stands when the copy was begun."""
    replicas: int
    configs: dict[str, str]
    """Those that were set for it."""
    partitions: list[tuple[Offset, Offset]]
    """Of each partition: its first offset, and its end."""


@dataclass(frozen=True, slots=True)
class KeptCommit:
    """Where a group is in one partition."""

    topic: str
    partition: int
    offset: Offset
    metadata: str


@dataclass(frozen=True, slots=True)
class Catalog:
    """All that is not a record."""

    made: str
    """When, in UTC; also the name of its file."""
    cluster: str
    """The cluster's id."""
    topics: dict[str, KeptTopic] = field(default_factory=dict)
    groups: dict[str, list[KeptCommit]] = field(default_factory=dict)
    share_groups: dict[str, list[list[Any]]] = field(default_factory=dict)
    """Where each share group is: rows of topic, partition and offset."""
    defaults: dict[str, str] = field(default_factory=dict)
    """Configs of the whole cluster."""
    users: list[list[Any]] | None = None
    """Credentials, each as the cluster tells it. None: the cluster did not tell them."""
    rules: list[dict[str, Any]] | None = None
    """Rights; None if nobody logs in there."""
    quotas: list[dict[str, Any]] = field(default_factory=list)

    @property
    def records(self) -> int:
        """How many offsets its partitions cover."""
        return sum(end - first for topic in self.topics.values() for first, end in topic.partitions)

    def encode(self) -> bytes:
        return json.dumps({"form": FORM, **asdict(self)}, indent=1, ensure_ascii=False).encode()

    @classmethod
    def decode(cls, data: bytes) -> Catalog:
        """:raises DecodeError: it is damaged, or its form is not known here."""
        try:
            fields = json.loads(data)
            form = fields.pop("form")
            if form != FORM:
                raise DecodeError(f"a backup's catalog of form {form}; this release of Nebula reads form {FORM}")
            topics = {
                name: KeptTopic(
                    row["id"], row["replicas"], row["configs"], [(first, end) for first, end in row["partitions"]]
                )
                for name, row in fields.pop("topics").items()
            }
            groups = {name: [KeptCommit(**row) for row in rows] for name, rows in fields.pop("groups").items()}
            return cls(topics=topics, groups=groups, **fields)
        except (ValueError, KeyError, TypeError, AttributeError) as wrong:
            raise DecodeError(f"a damaged catalog: {wrong!r}") from wrong
