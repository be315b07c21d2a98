"""Report types: what nodes tell each other for the console, as it travels between them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NotRequired, TypedDict

from nebula.http.answers.cluster import Trouble
from nebula.http.answers.groups import GroupPartition, LagForecast, LagSeries, MemberRow, RebalanceRow
from nebula.http.source import Event
from nebula.model import GroupID, NodeName


class NodeAbout(TypedDict):
    """What does not change while a node's process lives."""

    version: str
    kernel: str
    kernel_reason: str
    python: str
    started: float
    address: str
    client_addresses: list[str]
    settings: dict[str, str]
    """Those that were given."""
    all: dict[str, str]
    """Those that should be the same on all nodes, given or not."""


class NodeGauges(TypedDict):
    """A node's numbers of now."""

    at: float
    ready: bool
    clients: int
    stall_ms: float
    disk_free: int
    disk_size: int
    disk_full: bool
    memory: int | None
    histograms: dict[str, list[int]]
    """How many durations there were in each bucket, since the process began."""
    links: dict[NodeName, tuple[bool, str]]
    """For each other node: is there a connection for Raft, and what does gossip believe of it?"""
    troubles: NotRequired[list[Trouble]]
    long_turns: NotRequired[tuple[int, str | None]]
    """How many there were lately, and the longest in words. Nodes of earlier releases tell neither these nor their troubles."""


class GroupNumbers(LagForecast):
    """What a coordinator tells of a consumer group whenever it is asked."""

    group: str
    state: str
    topics: dict[str, tuple[int, float] | None]
    """For each topic that it reads: records that it is behind, and the age of the oldest in seconds."""
    lag: int | None
    seconds: float | None
    protocol: str
    generation: int
    trouble: str | None


class GroupReport(GroupNumbers):
    """A consumer group in a node's account."""

    members: int
    partitions: NotRequired[int]
    """Nodes of earlier releases do not tell it."""


class GroupPortrait(GroupNumbers):
    """All that a coordinator knows of a group."""

    members: list[MemberRow]
    partitions: list[GroupPartition]
    rebalances: list[RebalanceRow]
    waits_for: list[str]
    waits_s: float | None
    history: LagSeries


class NodeAccount(TypedDict):
    """What a node tells of itself: only what is new to whoever asks."""

    life: str
    """Names the process: all numbers are its own."""
    about: NodeAbout | None
    """None if it is known already."""
    now: NodeGauges
    look: int
    """The look at all replicas that this is of."""
    age: float
    """Seconds since that look."""
    replicas: tuple[int, list[Sequence[object]], list[GroupID]]
    """The serial number to ask with next time, new rows, and what is gone."""
    more: bool
    """Does another part follow?"""
    groups: tuple[int, list[GroupReport], list[str]]
    beats: Sequence[tuple[int, float, float, float | None]]
    events: list[Event]
