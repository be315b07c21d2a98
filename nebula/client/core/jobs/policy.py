"""The decisions about a failed attempt: whether the job runs again, when, and where it waits until then.

The functions here are pure. Workers and the `dead_letters` block of a loop use the same ones, and the table in the
manual is generated from them.
"""

import math
from datetime import timedelta
from enum import Enum, auto
from typing import NamedTuple

from nebula.client.core.jobs.dead_letters import HandlerVerdict, error_text, leaf_errors
from nebula.client.core.jobs.job import AttemptHistory, NextAttempt, RetryReason
from nebula.client.core.values import check_flag, invalid_argument
from nebula.errors.client import ClientError, DeliveryError

TRIES = 6
"""The attempts of a `dead_letters` block. Its loop cannot wait for long, because that would end its membership."""
PAUSE_S, MAX_PAUSE_S = 0.5, 30.0
"""The first pause before a retry, and the longest in a block or an outage.

With six tries they add up to 15.5 s, which is longer than a typical restart of a database.
"""
LONG_MAX_PAUSE_S = 300.0
"""A worker's default for the longest pause, and so the longest wait of a job after an outage has ended."""
DETERMINISTIC_ERRORS = ValueError, TypeError, LookupError, ArithmeticError, AttributeError
"""Errors that usually recur on each attempt, because the record itself is wrong. A block does not retry them."""
MIN_ELAPSED_S = 0.001
"""A stored retry without attempts and without elapsed time has not begun to use its `retry_for`."""
MIN_RETRY_SHARE = 0.001
"""The part of `retry_for` that a record keeps, however long it has waited. Of a day, that outlasts a restart."""
MAX_DELAY_S = 86_400
"""The longest time for which a broker withholds a job."""


class Retry(HandlerVerdict):
    """Raise this in a worker's handler, or in a `dead_letters` block, to have the record tried again after `delay`
    seconds.

    It counts as a failed attempt, even if `errors` names only other exceptions. So after the last attempt, the record
    becomes a dead letter. With ``count=False`` it only postpones the record, as often as the handler likes: that uses
    neither an attempt nor the time of `retry_for`.
    """

    count = True

    def __init__(self, delay: float | timedelta, *, count: bool = True) -> None:
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
        if not isinstance(seconds, int | float) or not 0 <= seconds <= MAX_DELAY_S:
            raise invalid_argument("delay", delay, f"from 0 to {MAX_DELAY_S} seconds")
        super().__init__(seconds)
        self.delay, self.count = float(seconds), check_flag("count", count)


class PauseQueue(Retry):
    """Raise this in the handler of a queue's worker to pause the whole queue for `delay` seconds, as when a service
    responds with Retry-After. It never shortens a pause.

    The job runs again afterwards, and has used no attempt. Its own pauses count against its `retry_for`, so one job
    cannot keep the queue paused. In a consumer group or a `dead_letters` block, it postpones only its own record.
    """

    def __init__(self, delay: float | timedelta) -> None:
        super().__init__(delay, count=False)


class GiveUp(HandlerVerdict):
    """Raise this in a worker's handler, or in a `dead_letters` block, if no further attempt can succeed.

    The record becomes a dead letter at once, with this exception's text, even if `errors` names only other exceptions.
    """


class RetryRules(NamedTuple):
    """A program's arguments about retries. The defaults are those of a `dead_letters` block."""

    errors: tuple[type[Exception], ...] = (Exception,)
    """The errors that lead to another attempt or a dead letter. All others are raised."""
    tries: int | None = None
    pause: float = PAUSE_S
    """Seconds before the second try; doubled before each further one."""
    retry_for: float | None = None
    """Seconds after a record's first failure at which it gets its last attempt."""
    max_pause: float | None = None
    give_up_on: tuple[type[Exception], ...] | None = None
    """The errors that get no second attempt, besides those of decoding. None: `DETERMINISTIC_ERRORS`, unless `tries`
    is set."""
    retries_undecodable: bool = False


class FailedAttempt(NamedTuple):
    """An attempt that has raised an error, and what its worker knows about the circumstances."""

    error: Exception
    is_outage: bool = False
    """Whether the worker's own cluster was unavailable, which says nothing about the job."""
    is_undecodable: bool = False
    """Whether the error has come from decoding the job's own record."""
    now: float = 0.0
    random: float = 0.0
    """A number in [0, 1), for the jitter."""


class NoRetry(Enum):
    """The decision for a failed job that gets no further attempt."""

    DEAD_LETTER = auto()
    RAISE = auto()
    """The job stays unfinished, and the error ends the worker or the loop."""


def decide(rules: RetryRules, history: AttemptHistory, failed: FailedAttempt) -> NextAttempt | NoRetry:
    """Decide what follows a failed attempt. `history` has the attempts before it."""
    error, since = intended_error(failed.error), history.failing_since
    elapsed = 0.0 if since is None else failed.now - since
    if failed.is_outage:
        history = history._replace(outages=history.outages + 1)
        pause = _backoff(rules.pause, history.outages, MAX_PAUSE_S)
        return NextAttempt(RetryReason.OUTAGE, pause, history, elapsed + pause, error_text(error))
    is_handled = _is_one_of(error, rules.errors) or (isinstance(error, HandlerVerdict) and bool(rules.errors))
    if not (is_handled or is_transient(error)):
        return NoRetry.RAISE
    time_left = math.inf if rules.retry_for is None else rules.retry_for - elapsed
    if isinstance(error, PauseQueue):
        if time_left <= 0:
            return NoRetry.DEAD_LETTER
        history = history._replace(failing_since=failed.now if since is None else since)
        elapsed += max(error.delay, MIN_ELAPSED_S)
        return NextAttempt(RetryReason.POSTPONED, error.delay, history, elapsed, error_text(error), True)
    if isinstance(error, Retry) and not error.count:
        history = history._replace(failing_since=None if since is None else since + error.delay)
        return NextAttempt(RetryReason.POSTPONED, error.delay, history, elapsed, error_text(error))
    history = history._replace(attempts=history.attempts + 1, failing_since=failed.now if since is None else since)
    if not is_handled:  # the program allows no dead letter for this error, which may be temporary
        pause = _retry_pause(rules, history.attempts, failed.random)
        return NextAttempt(RetryReason.FAILURE, pause, history, elapsed + pause, error_text(error))
    if time_left <= 0 or history.attempts >= _max_attempts(rules) or _is_final(rules, error, failed):
        return NoRetry.DEAD_LETTER
    time_left = max(time_left, MIN_ELAPSED_S)  # rounding can leave a rest that is too short for the clock
    pause = (
        error.delay
        if isinstance(error, Retry)
        else min(time_left, _retry_pause(rules, history.attempts, failed.random))
    )
    return NextAttempt(RetryReason.FAILURE, pause, history, elapsed + pause, error_text(error))


class KeyDelay(NamedTuple):
    """The time for which a record that is now a dead letter has held its key."""

    seconds: float
    until_ms: int
    end: int
    """The end of its partition at that time. Later records have not waited."""


def used_by_delay(rules: RetryRules, delay: KeyDelay, timestamp: int) -> float:
    """The seconds of its `retry_for` that a record has used by waiting behind a dead letter.

    Otherwise each bad record would hold its key for the whole time again.
    """
    waited = min(delay.seconds, (delay.until_ms - timestamp) / 1000, (rules.retry_for or 0) * (1 - MIN_RETRY_SHARE))
    return max(0.0, waited)


def intended_error(error: Exception) -> Exception:
    """The `GiveUp`, or else the longest `Retry`, if a task group has raised nothing else. Otherwise the error."""
    if not _is_one_of(error, (HandlerVerdict,)):
        return error
    return max(leaf_errors(error), key=lambda each: each.delay if isinstance(each, Retry) else math.inf)


def _is_one_of(error: Exception, kinds: tuple[type[Exception], ...]) -> bool:
    """Whether an error is of these kinds, or is a group that has no others."""
    return isinstance(error, kinds) or all(isinstance(each, kinds) for each in leaf_errors(error))


def _is_final(rules: RetryRules, error: Exception, failed: FailedAttempt) -> bool:
    """Whether an error gets no further attempt, however many are left."""
    if isinstance(error, Retry | GiveUp):
        return isinstance(error, GiveUp)
    if rules.give_up_on is not None:
        return not rules.retries_undecodable if failed.is_undecodable else _is_one_of(error, rules.give_up_on)
    # Errors of I/O can be ValueErrors too, as those of ssl for a certificate and of requests for an error page are.
    return rules.tries is None and isinstance(error, DETERMINISTIC_ERRORS) and not isinstance(error, OSError)


def _max_attempts(rules: RetryRules) -> float:
    return rules.tries or (TRIES if rules.retry_for is None else math.inf)


def _retry_pause(rules: RetryRules, attempts: int, random: float) -> float:
    """Seconds to wait after `attempts` failed attempts."""
    if rules.retry_for is None:
        return _backoff(rules.pause, attempts, max(rules.pause, MAX_PAUSE_S))
    max_pause = max(rules.pause, LONG_MAX_PAUSE_S) if rules.max_pause is None else rules.max_pause
    return _backoff(rules.pause, attempts, max_pause) * (1 - random / 2)


def _backoff(first: float, attempts: int, max_pause: float) -> float:
    return float(min(max_pause, first * 2.0 ** min(attempts - 1, 64)))


def is_transient(error: Exception) -> bool:
    """Whether an error is a client's, and the same call may succeed later."""
    return isinstance(error, DeliveryError) or (isinstance(error, ClientError) and error.retriable)


class WaitingPlace(Enum):
    """Where a job waits for its next attempt."""

    WORKER = auto()
    """The job waits in the worker's memory. After a stop or a crash, the next worker starts it at once."""
    COMMIT = auto()
    """The job waits in the worker, and its group's commit tells the next worker its history and its due time."""
    PARTITION = auto()
    """The job is released with a delay, and waits in its queue's partition. That is for a worker without a retry
    topic: it uses one of the group's deliveries and a place in the partition's window, and does not record when the job
    first failed."""
    RETRY_TOPIC = auto()
    """The job waits in its queue's retry topic, as a schedule."""


class QueueLimits(NamedTuple):
    """The limits that decide where a queue can let a failed job wait at present."""

    has_delivery: bool
    """Whether the broker would deliver the job again if it were released."""
    max_delay: float
    has_retry_topic: bool
    """False once the retry topic has refused the job."""


def choose_wait(attempt: NextAttempt, queue: QueueLimits | None) -> WaitingPlace:
    """Decide where a job waits for its next attempt. `queue` is None in a consumer group."""
    if attempt.reason is RetryReason.OUTAGE:
        return WaitingPlace.WORKER
    if queue is None:
        return WaitingPlace.COMMIT
    if queue.has_retry_topic:
        return WaitingPlace.RETRY_TOPIC
    can_release = attempt.reason is RetryReason.FAILURE and queue.has_delivery and attempt.pause <= queue.max_delay
    return WaitingPlace.PARTITION if can_release else WaitingPlace.WORKER
