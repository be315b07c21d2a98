"""The settings of a client. Times are in seconds, sizes in bytes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from nebula.client._compat import SETTINGS_LAYOUTS, former_keyword, reads_old_pickles
from nebula.client.core.field_texts import fields_in_help

if TYPE_CHECKING:
    from ssl import SSLContext

Span = float
"""Seconds, and more than none."""
AtLeastOne = int
"""At least 1."""
Acks = int
CodecName = str
Isolation = str
Mechanism = str
"""Words and numbers of which there are few: `nebula.client.checked_calls` lists them."""
RegistryUrls = str
Tracing = Any
"""A bool, or a TracerProvider of OpenTelemetry."""
CODECS = {None: 0, "none": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
"""Numbers of the codecs in batches."""


@fields_in_help
@former_keyword("patience", "stall_timeout")
@reads_old_pickles(*SETTINGS_LAYOUTS)
@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The settings of a client: keyword arguments of all three. Times are in seconds, sizes in bytes."""

    client_id: str = "nebula-client"
    """Shown in the broker's logs and in `nebula group describe`. To the default, members of groups add "@HOST:PID"."""

    user: str = ""
    """The user's name, where the broker wants to know who asks."""

    password: str = field(default="", repr=False)
    """The user's password."""

    mechanism: Mechanism = "SCRAM-SHA-256"
    """How the password is proved: SCRAM-SHA-256, SCRAM-SHA-512, or PLAIN, which needs TLS."""

    token: str | Callable[[], str] = field(default="", repr=False)
    """A bearer token instead of user and password (OAUTHBEARER, needs TLS), or a function that returns a new one and does not wait."""

    timeout: float = 30.0
    """Default timeout of a call."""

    request_timeout: Span = 10.0
    """Timeout of one request to one node. After it the client closes the connection and asks another node."""

    stall_timeout: Span = 1.0
    """How long a node may be silent while a request is in flight. After that the client asks other nodes for the current leaders, and
    probes the node on a new connection. If the probe stalls as long, the client closes the node's connections. Formerly `patience`."""

    connect_timeout: Span = 3.0
    """Timeout of one attempt to connect."""

    first_contact: float = 4.0
    """When a client gives up that has never reached any node: its addresses are probably wrong. If a node accepts connections but does not
    answer, it gives up after twice this time."""

    retry_first: Span = 0.02
    """The first pause before a retry; doubled each time, with jitter of up to a half."""

    retry_max: Span = 1.0
    """The longest pause before a retry."""

    metadata_max_age: Span = 300.0
    """How often the client asks for topics and leaders again, to learn of new partitions."""

    topic_wait: float = 5.0
    """How long to wait for a topic that does not exist yet: creation on first use takes a moment."""

    delivery_timeout: Span = 30.0
    """Longest time from `publish` to the acknowledgement, with all retries."""

    linger: float = 0.005
    """How long records are collected into a batch while an earlier batch of their partition is in flight. If none is, records are sent at
    once."""

    batch_bytes: AtLeastOne = 256 << 10
    """Size at which a batch is full."""

    buffer_bytes: AtLeastOne = 32 << 20
    """Most bytes of unacknowledged records, of all partitions together."""

    max_in_flight: AtLeastOne = 5
    """Most unanswered produce requests to one node. Brokers remember the last five batches of a producer (KIP-98)."""

    max_request_bytes: AtLeastOne = 1 << 20
    """Size at which a produce request is full. A single larger batch is still sent."""

    acks: Acks = -1
    """When a record is acknowledged. -1 or "all": a majority has it on disk. 1: the leader has it (Nebula: the same as -1). 0: never;
    records may be lost."""

    compression: CodecName | None = None
    """Codec of published batches: gzip, snappy, lz4 or zstd."""

    idempotence: bool = True
    """Store a record only once, however often it is sent. With acks other than -1 this is off; then only one request at
    a time is in flight, to keep the order.
    """

    fetch_max_bytes: AtLeastOne = 8 << 20
    """The maximum size of a fetch response, in bytes."""

    partition_fetch_bytes: AtLeastOne = 1 << 20
    """The maximum bytes per partition in a fetch response. A single larger batch is still sent."""

    fetch_max_wait: float = 0.5
    """How long a node may wait for new records before it answers a fetch."""

    read_ahead_bytes: AtLeastOne = 16 << 20
    """Most bytes that a consumer fetches ahead of the program."""

    rack: str = ""
    """The rack or zone where the program runs, as nodes name theirs. Consumers read from a node there, if it has the records."""

    isolation: Isolation = "read_committed"
    """read_committed, or read_uncommitted: then consumers also get records of open and aborted transactions."""

    transactional_id: str | None = None
    """Name under which this client publishes in transactions, and only in these: `with client.transaction():`. If another client begins
    with the same name, this one ends."""

    transaction_timeout: Span = 60.0
    """The cluster aborts a transaction that is open for longer."""

    session_timeout: Span = 45.0
    """After this time without a heartbeat a member of a group counts as dead. The client itself sends the heartbeats, not your code."""

    heartbeat_interval: Span = 3.0
    """Time between two heartbeats. A member learns of a rebalance by its next heartbeat."""

    rebalance_timeout: Span = 60.0
    """How long a rebalance waits for each member to join again."""

    max_poll_interval: Span = 300.0
    """A consumer that is not polled for this long leaves its group, so that other members can read its partitions."""

    auto_commit_interval: Span = 5.0
    """Time between two automatic commits, with auto_commit."""

    registry_url: RegistryUrls = field(default="", repr=False)
    """The schema registry for `serializer` and `decode`: one URL, or several with commas between them. For Basic authentication, write
    ``https://user:password@host``. The client's own `user` and `password` are never sent there."""

    registry_token: str | Callable[[], str] = field(default="", repr=False)
    """A bearer token for the schema registry, or a function that returns the current one."""

    registry_ssl_context: SSLContext | None = None
    """How to verify the schema registry's certificate, and which one to present. None: trust the system's authorities."""

    tracing: Tracing = False
    """True: create OpenTelemetry spans with the global tracer provider, and pass their context in record headers. Or a tracer provider
    to use instead. It needs the extra `tracing`."""
