"""The status of mirrors, as the CLI, the console and the controller receive it."""

from collections.abc import Awaitable
from typing import Annotated, Literal, NamedTuple, Protocol, TypedDict

from nebula.broker.calls.declaration import PeerCall
from nebula.model import GroupID, NebulaError, Offset, TopicPartition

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
    lag_records: Annotated[
        int | None, "the offsets between the two; null unless the partition is in contact with the source"
    ]
    lag_seconds: Annotated[float | None, "the time since the partition last had everything that the source had"]
    skipped_records: Annotated[int, "offsets that the source deleted before they were copied"]
    reason: Annotated[str, "why it is failing or stopped; otherwise empty"]


class ObstacleStatus(TypedDict):
    """One line of a mirror's obstacles."""

    kind: Annotated[str, "its kind, such as `lag`, `offsets` or `fence`; empty if it is unknown"]
    text: Annotated[str, "the line"]
    is_acceptable: Annotated[bool, "whether `--accept` takes its kind"]


class SynchronizationStatus(TypedDict):
    """The outcome of the latest copy of topics, configs, groups and ACLs."""

    contact_seconds: Annotated[float | None, "the time since the source last responded; null if that is unknown"]
    error: Annotated[str, "why the latest copy failed; otherwise empty"]
    unmirrored_topics: Annotated[int, "the number of topics that match the pattern, and are not copied"]
    notes: Annotated[list[str], "topics, configs, groups and users that were not copied"]
    obstacles: Annotated[list[str], "the conditions that a planned promotion would wait for"]
    obstacle_details: Annotated[list[ObstacleStatus], "the same conditions, with their kinds"]
    report: Annotated[list[str], "what was compared, accepted and left out; for a promoted mirror, by its promotion"]


class MirrorStatus(SynchronizationStatus):
    """One mirror."""

    name: Annotated[str, "the name of its source"]
    state: Annotated[Literal["active", "promoted"], "`promoted`: its topics are ordinary ones now"]
    topics: Annotated[str, "the regular expression for the names of topics"]
    groups: Annotated[str, "the regular expression for the names of groups"]
    access: Annotated[bool, "whether ACLs and quotas are copied"]
    users: Annotated[bool, "whether users are copied too"]
    lag_records: Annotated[int, "the sum over the partitions whose lag is known"]
    lag_known: Annotated[bool, "whether the source has been examined, and the lag of every partition is known"]
    lag_seconds: Annotated[float, "the maximum over the partitions whose lag is known"]
    skipped_records: Annotated[int, "the sum over its partitions"]
    lost_tombstones: Annotated[list[str], "the partitions that may keep deleted keys, or differ by compaction"]
    partitions: Annotated[list[MirroredPartitionStatus], "sorted by topic and number"]


class MirrorVerification(TypedDict):
    """The result of `nebula mirror verify`."""

    report: Annotated[list[str], "what was compared, accepted and left out"]
    obstacles: Annotated[list[str], "the differences that are not accepted"]


class MirrorsReport(TypedDict):
    mirrors: list[MirrorStatus]
    finishes_promotions: bool
    """Always true. The commands of 0.8.0 read it."""


class VerificationReport(TypedDict):
    verification: MirrorVerification | None
    """The result; None while the verification is in progress."""


class LocalLog(NamedTuple):
    """The part of a partition's state that only comparisons need."""

    start: Offset
    appended_end: Offset
    """The log's end, including batches that are not committed yet."""
    last_epoch: int
    """The source's leader epoch of the last committed batch; -1 if it is unknown."""
    leader_epoch: int
    """The epoch of the source's leader with which the log was compared."""


class MirrorPeers(Protocol):
    """The calls that a round makes to the nodes of this cluster."""

    @property
    def cluster_id(self) -> str:
        """The id of this cluster."""

    def partitions(
        self, name: str
    ) -> Awaitable[tuple[dict[TopicPartition, MirroredPartitionStatus], dict[TopicPartition, LocalLog]]]:
        """The state of a mirror's partitions."""

    def ask_leader[**P, R](
        self, group: GroupID, call: PeerCall[P, R], /, *args: P.args, **none: P.kwargs
    ) -> Awaitable[R]:
        """Call the node that leads a Raft group."""
