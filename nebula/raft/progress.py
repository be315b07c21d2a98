"""A leader's view of one peer's log. As in etcd's tracker, the leader probes until the peer responds, and then streams.

    state             the leader sends                       until
    PROBE_DUE         one append                             it is sent: PROBE_SENT
    EMPTY_PROBE_DUE   one append without entries             it is sent: PROBE_SENT
    PROBE_SENT        nothing                                the peer accepts it: STREAMING; or a pause has
                                                             passed: a probe is due
    INSTALLING        nothing                                the peer acknowledges the start record: STREAMING;
                                                             or as for PROBE_SENT
    STREAMING         appends, as far as the window allows   the peer rejects one, or acknowledges nothing for an
                                                             election timeout

A rejection makes a probe due in every state. Where the leader may send, but has deleted what the peer needs,
it sends its start record instead: INSTALLING. Heartbeats are sent in every state.

An append without a response may be lost, or wait for a slow link or disk. So it is not sent again on a timeout. The
empty probe continues where the appends in flight end, and arrives behind them: only a peer that lacks them rejects it.
"""

from collections import deque
from enum import Enum

from nebula.model import InvariantBroken, Position

WINDOW = 4 << 20
"""Bytes in flight to one follower; a follower further behind is fed from disk at the pace of its acknowledgements."""
PROBE_BEATS = 3
"""Heartbeats between a probe and the next."""
MAX_BACKOFF_DOUBLINGS = 5
"""How often that pause doubles at most: then it is 10 s with the usual heartbeat."""


class ProgressState(Enum):
    PROBE_DUE = "probe due"
    EMPTY_PROBE_DUE = "empty probe due"
    """The last append got no response, so nothing is read from disk until one arrives."""
    PROBE_SENT = "probe sent"
    INSTALLING = "installing"
    STREAMING = "streaming"


PROBE_DUE, EMPTY_PROBE_DUE, PROBE_SENT, INSTALLING, STREAMING = ProgressState
TRANSITIONS = {
    PROBE_DUE: {PROBE_DUE, EMPTY_PROBE_DUE, PROBE_SENT, INSTALLING, STREAMING},
    EMPTY_PROBE_DUE: {PROBE_DUE, PROBE_SENT, INSTALLING, STREAMING},
    PROBE_SENT: {PROBE_DUE, EMPTY_PROBE_DUE, STREAMING},
    INSTALLING: {PROBE_DUE, EMPTY_PROBE_DUE, STREAMING},
    STREAMING: {PROBE_DUE, INSTALLING},
}
"""The states that may follow each state. Every change is checked against this table."""


class Progress:
    """One peer's progress. Only the `Leader` changes it."""

    __slots__ = (
        "compacted", "failures", "heard", "in_flight", "is_first_probe", "match", "moved", "next", "probed", "round",
        "stalled", "start", "state", "unacked",
    )  # fmt: skip

    def __init__(self, next_: Position, now: float) -> None:
        self.state = PROBE_DUE
        self.match = Position(0, 0)
        """How much of the log is known to be on its disk."""
        self.next = next_
        """Where the next run begins."""
        self.failures = 0
        """The number of consecutive rejected appends and unacknowledged installs. Each doubles the backoff."""
        self.unacked: deque[tuple[Position, int]] = deque()
        self.in_flight = 0
        self.probed: tuple[Position, int] | None = None
        """The end and the size of the entries in the present probe. They are in flight when streaming begins."""
        self.is_first_probe = True
        """The first probe is small, and its peer may be down. So its entries do not count as in flight."""
        self.heard = now
        """The time of the peer's last response."""
        self.moved = now
        """When `match` last grew or a probe was sent. If this stands still, an append may be lost."""
        self.stalled: tuple[Position, float] | None = None
        """The `match` that `is_stalled` saw last, and when it first saw it."""
        self.round = 0
        self.start = 0
        """Where its log begins for consumers, as far as that is known to be durable."""
        self.compacted = 0
        """The offset up to which the peer last reported its log compacted."""

    def _enter(self, state: ProgressState) -> None:
        if state not in TRANSITIONS[self.state]:
            raise InvariantBroken(f"a peer's progress cannot change from {self.state.value} to {state.value}")
        self.state = state

    @property
    def probing(self) -> bool:
        """Whether the leader has yet to find a position at which the two logs agree."""
        return self.state is not STREAMING

    @property
    def is_probe_due(self) -> bool:
        return self.state is PROBE_DUE or self.state is EMPTY_PROBE_DUE

    def room(self) -> int:
        """Bytes that may be sent now."""
        return 0 if self.state is PROBE_SENT or self.state is INSTALLING else WINDOW - self.in_flight

    def sent(self, end: Position, size: int, now: float) -> None:
        if self.state is not STREAMING:
            self._enter(PROBE_SENT)
            self.moved = now
            if size and not self.is_first_probe:
                self.probed = end, size
            return
        if not self.unacked:
            self.moved = now
        self.unacked.append((end, size))
        self.in_flight += size
        self.next = end

    def sent_start_record(self, now: float) -> None:
        self._enter(INSTALLING)
        self.moved, self.probed = now, None

    def acknowledged(self, match: Position, now: float) -> None:
        if match > self.match:
            self.match, self.moved, self.failures = match, now, 0
        while self.unacked and self.unacked[0][0] <= match:
            self.in_flight -= self.unacked.popleft()[1]
        # During a probe, a lower `match` responds to an older message.
        if self.state is INSTALLING or (self.state is not STREAMING and match >= self.next):
            self._enter(STREAMING)
            self.next = self.match
            probed, self.probed = self.probed, None
            if probed is not None and probed[0] > self.match:
                self.sent(*probed, now)
        self.next = max(self.next, self.match)

    def probe(self, position: Position) -> None:
        """Start over at `position`."""
        self._enter(PROBE_DUE)
        self.next = max(position, self.match)
        self.unacked.clear()
        self.in_flight = 0
        self.stalled = self.probed = None
        self.is_first_probe = False

    def probe_empty(self, start: Position) -> None:
        """Stop streaming, and ask with an empty append whether the peer has all that was sent.
        `start` is where the leader's log begins."""
        self.probe(max(start, self.next))
        self._enter(EMPTY_PROBE_DUE)

    def is_stalled(self, now: float, timeout: float) -> bool:
        """Return whether `match` is the same as in a call at least `timeout` ago.
        A leader without ticks calls this for a lagging peer."""
        if self.stalled is None or self.stalled[0] != self.match:
            self.stalled = self.match, now
        return now - self.stalled[1] >= timeout

    def refused(self, position: Position, now: float) -> None:
        """The peer has `position`, and the run behind it arrived corrupt: try again after a pause."""
        self.probe(position)
        self._enter(PROBE_SENT)
        self.moved = now
        self.failures += 1

    def tick(self, now: float, heartbeat: float, timeout: float, start: Position) -> None:
        """Probe again if what was sent last has gone unanswered for too long.

        A silent peer gets nothing but heartbeats, which cost nothing, until it has answered one.
        """
        stuck = now - self.moved
        if self.state is PROBE_SENT or self.state is INSTALLING:
            backoff = PROBE_BEATS * heartbeat * 2 ** min(self.failures, MAX_BACKOFF_DOUBLINGS)
            if self.heard > self.moved and stuck > backoff:
                was_installing = self.state is INSTALLING
                self._enter(PROBE_DUE if self.failures else EMPTY_PROBE_DUE)
                self.failures += was_installing
        elif self.unacked and stuck > timeout:
            self.probe_empty(start)
