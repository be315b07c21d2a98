"""CommitBudget: a node accepts as many bytes from producers as it can commit soon.

Uncommitted bytes wait in a queue in front of the bottleneck, which may be a link, a disk or a CPU, on this node or on a
follower. Every later write waits in the same queue. So the node keeps that queue short: further produce requests stay
in their connections, where they delay only their own clients. TCP then slows those clients down.

A producer waits only for bytes that share its bottleneck. So the budget has one `BudgetQueue` for the node's own disk,
CPU and links, and one for each slow follower (`slow_followers.py`). Rules 1 to 4 hold for each queue by itself.

1. The limit follows the commit rate. A *round* ends when as many bytes are committed as were uncommitted at its start,
   so it takes as long as a new batch would wait. After each round the limit moves toward the bytes that are committed
   in the target delay. Rounds are measured only while requests wait.
2. A request is accepted at once if none waits and it fits or is alone, or if its connection is *light*: it has
   at most `LIGHT_BYTES` uncommitted, including this request.
3. Waiting connections get equal shares of bytes (self-clocked fair queueing), so small requests overtake large ones.
   After a round without an accepted request, the first one is accepted even if it does not fit.
   A request above `max_request_bytes` queues in pieces of whole batches.
4. If a round is overdue, its bytes are *stalled*, as in a partition that commits nothing. They do not count any more.
   Their own connections wait until these bytes are committed or have failed, or for `MAX_BEHIND_STALLED_S`.
5. Produce requests count and wait, and so do the writers of `internal_producer.py`. Offset commits, transaction markers
   and the controller's commands do not.
6. A connection that writes to a partition whose quorum needs a slow follower moves to that follower's queue, with all
   its bytes. Its requests are ordered, so all of them share that bottleneck.
7. A request that would wait only for other quorums is accepted at once as a *probe*, if its own has no recent sample.
8. While current consumers need the node's time, only light requests are accepted (`producer_hold.py`).

The fast path serves the node's own queue: it applies rule 2 to its connections, counts their bytes, and queues here
(`native/src/produce.c`). It does not measure single commits, so it reports a few batches to Python as samples.
"""

import heapq
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count, islice
from math import inf
from typing import NamedTuple

from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import Once, at_turn_end
from nebula.broker.replicas.producer_hold import MAX_TURN_BYTES, ProducerHold
from nebula.broker.replicas.slow_followers import QuorumReplica, SlowFollowers
from nebula.model import GroupID, NodeName
from nebula.native.boundary import NEVER

QUEUE_DELAY_S = 0.06
"""While a light producer is active, the target delay is this plus twice the time of a commit without a queue."""
MAX_DELAY_S = 0.5
"""The highest target delay. It applies without light producers, because larger writes use a disk and a CPU better."""
LIGHT_PRODUCER_S = 3.0
"""A producer is light if it has not waited within this time. It counts as active for this time after each request."""
BULK_PRODUCER_S = 60.0
"""A producer that has waited with a request above `MIN_BYTES` is not light for so long, even if its next ones fit."""
MIN_BYTES, MAX_BYTES = 128 << 10, 32 << 20
"""The bounds of the limit. An idle node knows no rate, and begins with the minimum."""
LIGHT_BYTES = 16 << 10
"""The default `batch.size` of Kafka's producer."""
USUAL_REQUEST_BYTES = 5 << 18
"""A little more than the default `max.request.size` of Kafka's producer. Such a request is never divided."""
MAX_GROWTH = 4
"""The largest factor between a round's bytes and the limit that it justifies."""
GRANTS_PER_LIMIT, MAX_GRANT_BYTES = 8, 256 << 10
"""A connection with small requests gets this fraction of the limit at a time, so that it need not queue for each.
The maximum bounds the credit that an idle connection keeps."""
MIN_STALL_S, MAX_STALL_S = 1.0, 10.0
"""A round is overdue after twice the duration of the previous one, within these bounds."""
MAX_BEHIND_STALLED_S = 30.0
"""The default timeout of a produce request. A connection that is never read would keep its memory after it closes."""
FOLLOWER_QUEUE_S = 10.0
"""A connection stays in a follower's queue for so long after its last batch for that follower."""
SAMPLE_INTERVAL_S, CONNECTION_SAMPLE_INTERVAL_S = 0.05, 0.5
"""The least time between two samples from the fast path: of all connections, and of one."""
PROBE = -1
"""The virtual finish time of a probe."""
MAX_COMPARED_BATCHES = 32
"""The number of the oldest uncommitted batches that each tick compares with the samples."""


class BudgetAccount:
    """One connection's part of the budget."""

    __slots__ = (
        "client",
        "credit",
        "follower",
        "follower_until",
        "group",
        "heavy_until",
        "on_granted",
        "queued_at",
        "sampled_at",
        "stalled",
        "uncommitted",
        "wanted",
    )

    def __init__(self) -> None:
        self.uncommitted = 0
        """The bytes that Python waits for, including the `stalled` ones."""
        self.stalled = 0
        self.credit = 0
        """Bytes that were granted, and are not used yet."""
        self.wanted = 0
        """The size of the request that waits; 0 if none does."""
        self.client = ""
        self.on_granted: Callable[[], object] | None = None
        self.queued_at = self.heavy_until = self.sampled_at = self.follower_until = -inf
        self.follower: NodeName | None = None
        """The slow follower in whose queue the connection is; None for the node's own queue."""
        self.group: GroupID | None = None
        """The partition of the latest batch that Python has seen."""


class ReservedBytes:
    """The uncommitted bytes of one request."""

    __slots__ = ("accepted_at", "account", "nbytes")

    def __init__(self, account: BudgetAccount, nbytes: int, accepted_at: float) -> None:
        self.account = account
        self.nbytes = nbytes
        self.accepted_at = accepted_at


class QueuedRequest(NamedTuple):
    """A waiting request. Requests are granted by virtual finish time, and then by arrival."""

    finish_time: int
    arrival: int
    account: BudgetAccount


class BudgetQueue:
    """The uncommitted bytes in front of one bottleneck, and the requests that wait for them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.limit = MIN_BYTES
        self.unloaded_delay_s = 0.0
        """The time that a commit takes without a queue."""
        self.detach_clients: Callable[[], None] = lambda: None
        """Set by the fast path. It turns its bytes into reservations."""
        self.uncommitted = 0
        """The bytes that count against the limit, including `on_fast_path`."""
        self.on_fast_path = 0
        self.committed = 0
        """The bytes that have left the queue since the node's start."""
        self.granted: Counter[str] = Counter()
        """The bytes that each client has had to wait for."""
        self._reservations: dict[ReservedBytes, None] = {}
        self._queue: list[QueuedRequest] = []
        """A heap."""
        self._behind_stalled: dict[BudgetAccount, None] = {}
        self._light_producer_at = -inf
        self._virtual_time = 0
        self._arrivals = count()
        self._round_bytes = self._round_end = 0
        """The size of the round in progress, or 0, and the value of `committed` at which it ends."""
        self._round_began = self._stalled_since = self._round_s = 0.0
        self._is_measuring = False
        """Whether the round began with an accepted request. Otherwise its bytes were partly on their way already."""
        self._sampled = clock.seconds(), 0
        self._grant_soon = Once(partial(at_turn_end, clock), self._grant)
        self.hold = ProducerHold(clock, self._grant)

    @property
    def waiting(self) -> int:
        """The number of requests that wait."""
        return len(self._queue) + len(self._behind_stalled)

    @property
    def max_request_bytes(self) -> int:
        """The size of the largest request that is accepted in one piece. Some clients send up to 100 MB."""
        return min(max(self.limit, USUAL_REQUEST_BYTES), MAX_TURN_BYTES)

    @property
    def piece_bytes(self) -> int:
        """The size of the pieces of a request above `max_request_bytes`."""
        return min(self.limit // GRANTS_PER_LIMIT, MAX_TURN_BYTES)

    # ── connections ─────────────────────────────────────────────────────────────────────────────────────────────────

    def admits(self, account: BudgetAccount, size: int) -> bool:
        """Decide whether a produce request is handled now (rule 2). Otherwise the caller must `wait`."""
        if size <= account.credit:
            account.credit -= size
            return True
        if account.uncommitted + size <= LIGHT_BYTES:
            self.note_producer(account)
            return True
        fits = not self.uncommitted or self.uncommitted + size <= self.limit
        return fits and not (self._queue or account.stalled or self.hold.is_on)

    def note_producer(self, account: BudgetAccount) -> None:
        """Record that a connection produces. One that never waits gets a short queue in front of the bottleneck."""
        now = self._clock.seconds()
        if now > account.heavy_until:
            self._light_producer_at = now

    def wait(
        self, account: BudgetAccount, size: int, client: str, on_granted: Callable[[], object], is_probe: bool = False
    ) -> None:
        """Call `on_granted` once the account has credit for its next request. `client` names it for operators."""
        account.wanted, account.client, account.on_granted = size, client, on_granted
        account.queued_at = self._clock.seconds()
        heavy_s = BULK_PRODUCER_S if size > MIN_BYTES else LIGHT_PRODUCER_S
        account.heavy_until = max(account.heavy_until, account.queued_at + heavy_s)
        if is_probe and not account.stalled:
            heapq.heappush(self._queue, QueuedRequest(PROBE, next(self._arrivals), account))
            self._grant_soon()
        else:
            self._add_waiting(account)

    def cancel(self, account: BudgetAccount) -> None:
        """Forget the waiting request of a closed connection."""
        if account.wanted:
            account.wanted, account.on_granted = 0, None
            self._remove_waiting(account)

    def accounts(self) -> list[BudgetAccount]:
        """The connections that wait here, or have bytes that count here."""
        waiting = [*(row.account for row in self._queue), *self._behind_stalled]
        return list(dict.fromkeys(waiting + [each.account for each in self._reservations]))

    def move(self, account: BudgetAccount, to: BudgetQueue) -> None:
        """Move a connection's bytes and its waiting request to another queue."""
        for reservation in [each for each in self._reservations if each.account is account]:
            to._reservations[reservation] = self._reservations.pop(reservation)
            self.uncommitted -= reservation.nbytes
            to.uncommitted += reservation.nbytes
        self._remove_waiting(account)
        account.credit = 0
        if account.wanted:
            to._add_waiting(account)

    def reserve(self, account: BudgetAccount, nbytes: int) -> ReservedBytes:
        """Count appended bytes until `release`."""
        reservation = ReservedBytes(account, nbytes, self._clock.seconds())
        self._reservations[reservation] = None
        account.uncommitted += nbytes
        self.uncommitted += nbytes
        self.hold.accepted(nbytes)
        return reservation

    def release(self, reservation: ReservedBytes) -> None:
        """Record that these bytes are committed, or have failed."""
        account, nbytes = reservation.account, reservation.nbytes
        account.uncommitted -= nbytes
        self.committed += nbytes
        if reservation in self._reservations:
            del self._reservations[reservation]
            self.uncommitted -= nbytes
        else:
            self._round_end += nbytes
            self._round_s = self._clock.seconds() - self._stalled_since  # they may only have been slow
            account.stalled -= nbytes
            if not account.stalled and account in self._behind_stalled:
                self._enqueue(account)
        if self._round_bytes:
            self._grant_soon()

    # ── the fast path ───────────────────────────────────────────────────────────────────────────────────────────────

    def fast_path_limits(self) -> tuple[int, int, int, int, int]:
        """Return the budget's fields of the next `WaitLimits`, from `max_uncommitted` on."""
        wake_after = self._round_end - self.committed if self._round_bytes else NEVER
        if self._queue:
            room, wake_after = 0, min(wake_after, self._excess())
        else:
            room = 0 if self.hold.is_on else self.limit - self.uncommitted + self.on_fast_path
        return room, wake_after, LIGHT_BYTES, self.max_request_bytes, self.piece_bytes

    def update_fast_path(self, uncommitted: int, committed: int = 0) -> None:
        """Record the bytes that the fast path has now, and those that it has committed since the last call."""
        self.uncommitted += uncommitted - self.on_fast_path
        self.on_fast_path = uncommitted
        self.committed += committed
        if self._round_bytes:
            self._grant_soon()

    # ── the queue ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _grant_size(self, account: BudgetAccount) -> int:
        """The bytes of the next grant: a whole number of requests like the waiting one."""
        size = min(account.wanted, self.max_request_bytes)
        return size * max(1, min(self.limit // GRANTS_PER_LIMIT, MAX_GRANT_BYTES) // size)

    def _add_waiting(self, account: BudgetAccount) -> None:
        if account.stalled:
            self._behind_stalled[account] = None
        else:
            self._enqueue(account)

    def _remove_waiting(self, account: BudgetAccount) -> None:
        self._behind_stalled.pop(account, None)
        self._queue = sorted(row for row in self._queue if row.account is not account)
        self._grant_soon()

    def _enqueue(self, account: BudgetAccount) -> None:
        self._behind_stalled.pop(account, None)
        finish_time = self._virtual_time + self._grant_size(account)
        heapq.heappush(self._queue, QueuedRequest(finish_time, next(self._arrivals), account))
        self._grant_soon()

    def _excess(self) -> int:
        """The bytes that must be committed before the first waiting request fits. Half of it may exceed the limit,
        so that large requests meet the limit on average."""
        return self.uncommitted + self._grant_size(self._queue[0].account) // 2 - self.limit

    def _grant(self) -> None:
        """End the round if it is over, accept the waiting requests that fit, and begin the next round."""
        must_grant_one = self._end_round_if_over()
        has_granted = False
        while self._queue and not self.hold.is_on and (must_grant_one or self._first_fits()):
            must_grant_one = False
            self._grant_first()
            has_granted = True
        if (has_granted and not self._is_measuring) or (self._queue and not self._round_bytes):
            self._round_bytes, self._round_end = self.uncommitted, self.committed + self.uncommitted
            self._round_began, self._is_measuring = self._clock.seconds(), has_granted and self.uncommitted > 0

    def _end_round_if_over(self) -> bool:
        """Return whether a round has ended that measured nothing. A request is then granted to begin one that does."""
        if self._round_bytes and (withdrawn := self._round_end - self.committed - self.uncommitted) > 0:
            self._round_end -= withdrawn  # credit that was not used, or the bytes of a closed connection
            self._round_bytes = max(1, self._round_bytes - withdrawn)
        if not self._round_bytes or self.committed < self._round_end:
            return False
        was_measuring = self._is_measuring
        if was_measuring:
            self._adjust_limit()
        self._round_bytes, self._is_measuring = 0, False
        return not was_measuring

    def _first_fits(self) -> bool:
        return self._queue[0].finish_time == PROBE or self.uncommitted <= LIGHT_BYTES or self._excess() <= 0

    def _grant_first(self) -> None:
        finish_time, _arrival, account = heapq.heappop(self._queue)
        self._virtual_time = max(self._virtual_time, finish_time)
        account.credit = max(account.wanted, self._grant_size(account))
        self.granted[account.client] += self._grant_size(account)
        on_granted, account.on_granted, account.wanted = account.on_granted, None, 0
        assert on_granted is not None
        on_granted()

    # ── the limit ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _adjust_limit(self) -> None:
        """Apply rule 1. The constant term divides a bottleneck equally among the nodes that share it."""
        self._round_s = self._clock.seconds() - self._round_began
        target_s = MAX_DELAY_S
        if self._round_began < self._light_producer_at + LIGHT_PRODUCER_S:
            target_s = min(QUEUE_DELAY_S + 2 * self.unloaded_delay_s, target_s)
        justified = int(self._round_bytes * target_s / max(self._round_s, target_s / MAX_GROWTH)) + MIN_BYTES
        if justified > self.limit or self._round_s > target_s:  # a small, quick round shows no bottleneck
            self.limit = min((self.limit + justified) // 2, MAX_BYTES)

    def tick(self) -> None:
        """Find stalled bytes, and lower a limit that is not used. Called several times a second."""
        now = self._clock.seconds()
        sampled_at, committed = self._sampled
        if self._round_bytes:
            self._sampled = now, self.committed
        elif now >= sampled_at + 1:
            self._sampled = now, self.committed
            self.limit = min(
                self.limit, MIN_BYTES + int((self.committed - committed) / (now - sampled_at) * MAX_DELAY_S)
            )
        if self._round_bytes and now > self._round_began + min(max(MIN_STALL_S, 2 * self._round_s), MAX_STALL_S):
            self._exclude_stalled()
        for account in [each for each in self._behind_stalled if now > each.queued_at + MAX_BEHIND_STALLED_S]:
            self._enqueue(account)

    def _exclude_stalled(self) -> None:
        """Apply rule 4."""
        self.detach_clients()
        for reservation in self._reservations:
            reservation.account.stalled += reservation.nbytes
        self._reservations.clear()
        self.uncommitted = self.on_fast_path = self._round_bytes = 0
        self.limit, self._stalled_since, self._is_measuring = MIN_BYTES, self._round_began, False
        self._behind_stalled.update((row.account, None) for row in self._queue if row.account.stalled)
        self._queue = sorted(row for row in self._queue if not row.account.stalled)
        self._grant_soon()


class CommitBudget:
    """The queues of one node. Most methods pass a connection on to its `BudgetQueue`, which documents them."""

    def __init__(
        self, clock: Clock, find_partition: Callable[[GroupID], QuorumReplica | None] = lambda _group: None
    ) -> None:
        self._clock = clock
        self.own = BudgetQueue(clock)
        self.queues: dict[NodeName | None, BudgetQueue] = {None: self.own}
        """The node's own queue, and one for each follower that has ever been slow."""
        self._followers = SlowFollowers(find_partition)
        self._sampled_at = -inf
        self._single_batches: dict[ReservedBytes, GroupID] = {}
        """The reservations that wait for one partition, oldest first."""
        self._fastest: BudgetAccount | None = None
        """The connection that last had a commit in the fastest quorum."""

    @property
    def waiting(self) -> int:
        return sum(queue.waiting for queue in self.queues.values())

    @property
    def uncommitted(self) -> int:
        return sum(queue.uncommitted for queue in self.queues.values())

    @property
    def committed(self) -> int:
        return sum(queue.committed for queue in self.queues.values())

    @property
    def limit(self) -> int:
        """The sum of the limits of the queues that are in use."""
        return sum(queue.limit for queue in self.queues.values() if queue is self.own or queue.uncommitted)

    def max_request_bytes(self, account: BudgetAccount) -> int:
        return self.queues[account.follower].max_request_bytes

    def piece_bytes(self, account: BudgetAccount) -> int:
        return self.queues[account.follower].piece_bytes

    def admits(self, account: BudgetAccount, size: int) -> bool:
        return self.queues[account.follower].admits(account, size)

    def wait(self, account: BudgetAccount, size: int, client: str, on_granted: Callable[[], object]) -> None:
        is_probe = account.follower is None and self._followers.take_probe(
            account.group, lambda: (each.group for each in self.own.accounts()), self._clock.seconds()
        )
        if is_probe:
            self._sampled_at = account.sampled_at = -inf
        self.queues[account.follower].wait(account, size, client, on_granted, is_probe)

    def cancel(self, account: BudgetAccount) -> None:
        self.queues[account.follower].cancel(account)

    def reserve(self, account: BudgetAccount, nbytes: int, batches: int = 1) -> ReservedBytes:
        reservation = self.queues[account.follower].reserve(account, nbytes)
        if batches == 1 and account.group is not None:
            self._single_batches[reservation] = account.group
        return reservation

    def release(self, reservation: ReservedBytes, group: GroupID | None = None) -> None:
        """:param group: the partition that has committed the last batch, if the time since `reserve` is a sample."""
        account = reservation.account
        self.queues[account.follower].release(reservation)
        self._single_batches.pop(reservation, None)
        is_heavy = reservation.nbytes > LIGHT_BYTES or account.queued_at > -inf  # light batches overtake on a disk
        if group is not None and is_heavy:
            now = self._clock.seconds()
            if self._followers.sample(group, now - reservation.accepted_at, now):
                self._fastest = account

    def assign(self, account: BudgetAccount, group: GroupID | None) -> None:
        """Record that a connection writes to a partition, and apply rule 6."""
        account.group = group
        if not self._followers.slow and account.follower is None:
            return
        follower, now = self._followers.follower_for(group), self._clock.seconds()
        if follower != account.follower and (account.follower is None or now > account.follower_until):
            if follower not in self.queues:
                self.queues[follower] = BudgetQueue(self._clock)
            self.queues[account.follower].move(account, self.queues[follower])
            account.follower = follower
        if follower == account.follower:
            account.follower_until = now + FOLLOWER_QUEUE_S

    def take_sample(self, account: BudgetAccount) -> bool:
        """Decide whether the commit of a request is timed that has waited on the fast path."""
        now = self._clock.seconds()
        if now < max(self._sampled_at + SAMPLE_INTERVAL_S, account.sampled_at + CONNECTION_SAMPLE_INTERVAL_S):
            return False
        self._sampled_at = account.sampled_at = now
        return True

    def begin_sample(self, account: BudgetAccount, group: GroupID) -> ReservedBytes:
        """Time a batch that the fast path has accepted after `take_sample`, until `release`. It counts there."""
        self.assign(account, group)
        reservation = self.reserve(account, 0)
        reservation.accepted_at = account.sampled_at
        return reservation

    def needs_samples(self, account: BudgetAccount) -> bool:
        """Whether slow quorums are compared with this connection's, so that it is sampled although it does not wait."""
        return account is self._fastest and bool(self._followers.slow)

    def tick(self) -> None:
        """Look for slow followers, and tick each queue. Called several times a second."""
        now, followers = self._clock.seconds(), self._followers
        followers.expire(now)
        oldest = islice(self._single_batches.items(), MAX_COMPARED_BATCHES)
        if (followers.slow or self.own.waiting) and followers.compare(
            ((group, each.accepted_at) for each, group in oldest), now
        ):
            self.own.detach_clients()
            for account in self.own.accounts():
                self.assign(account, account.group)
        for queue in self.queues.values():
            queue.tick()
