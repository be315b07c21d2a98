"""The decisions about a failed attempt, as tables."""

import io

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import GiveUp, Retry
from nebula.client.core.jobs.job import AttemptHistory, NextAttempt, RetryReason
from nebula.client.core.jobs.policy import (
    FailedAttempt,
    NoRetry,
    QueueLimits,
    RetryRules,
    WaitingPlace,
    choose_wait,
    decide,
)
from nebula.errors import NoSuchTopic

TIER = "quick"

DEAD_LETTER, RAISE = NoRetry.DEAD_LETTER, NoRetry.RAISE
FAILURE, POSTPONED, OUTAGE = RetryReason.FAILURE, RetryReason.POSTPONED, RetryReason.OUTAGE
HOURS = {"retry_for": 6 * 3600}


class DecisionTests(SynchronousTestCase):
    def check(self, *rows):
        """Each row has the rules, the attempt's number, its error and circumstances, and the pause or what follows.
        The first failure was at time 0."""
        for rules, attempt, error, circumstances, expected in rows:
            history = AttemptHistory(attempt - 1, 0.0 if attempt > 1 else None)
            decision = decide(RetryRules(**rules), history, FailedAttempt(error, **circumstances))
            self.assertEqual(getattr(decision, "pause", decision), expected, (rules, attempt, error, circumstances))

    def test_pauses(self):
        """If this failed, a record would be given up too early or never, or the defaults would change."""
        self.check(
            ({}, 5, OSError(), {"random": 0.9}, 8),
            ({}, 6, OSError(), {}, DEAD_LETTER),
            ({"pause": 60}, 3, OSError(), {}, 60),
            ({"tries": 7}, 6, ValueError(), {}, 16),
            (HOURS | {"pause": 60, "max_pause": 200}, 2, OSError(), {}, 120),
            (HOURS | {"pause": 60, "max_pause": 200}, 3, OSError(), {"random": 0.5}, 150),
            (HOURS, 10**6, OSError(), {}, 300),
            (HOURS, 50, OSError(), {"now": 6 * 3600 - 7}, 7),
            (HOURS, 50, OSError(), {"now": 6 * 3600 - 1e-9}, 0.001),
            (HOURS, 50, OSError(), {"now": 6 * 3600}, DEAD_LETTER),
            (HOURS, 1, KeyError(), {}, DEAD_LETTER),
            (HOURS | {"tries": 3}, 3, OSError(), {}, DEAD_LETTER),
            (HOURS, 50, Retry(1000), {}, 1000),
            (HOURS | {"tries": 1}, 2, Retry(9, count=False), {"now": 10**6}, 9),
        )

    def test_errors_that_the_program_has_not_named(self):
        """If this failed, `errors` would let an unexpected error pass, or an outage would stop a worker."""
        self.check(
            ({"errors": (KeyError,)}, 1, OSError(), {}, RAISE),
            ({"errors": (KeyError,)}, 1, Retry(3), {}, 3),
            ({"errors": ()}, 1, Retry(3), {}, RAISE),
            ({"errors": (), "tries": 1}, 9, OSError(), {"is_outage": True}, 0.5),
        )

    def test_errors_without_a_second_attempt(self):
        """If this failed, a transient error would make a dead letter at once, or a hopeless job would be retried."""
        jobs, undecodable = HOURS | {"give_up_on": ()}, {"is_undecodable": True}
        self.check(
            (jobs, 1, ValueError(), {}, 0.5),
            (jobs | {"tries": 9}, 1, ValueError(), undecodable, DEAD_LETTER),
            ({"tries": 9}, 1, ValueError(), undecodable, 0.5),
            (jobs, 1, GiveUp(), {}, DEAD_LETTER),
            ({"give_up_on": (Exception,)}, 1, OSError(), {}, DEAD_LETTER),
            ({"give_up_on": (Exception,)}, 1, Retry(3), {}, 3),
            ({}, 1, io.UnsupportedOperation(), {}, 0.5),
            ({"errors": ()}, 1, GiveUp(), {}, RAISE),
            ({"errors": (KeyError,)}, 5, NoSuchTopic(), {}, 8),
            ({"errors": (KeyError,)}, 6, NoSuchTopic(), {}, 16),
            ({"errors": (), "tries": 1}, 99, NoSuchTopic(), {}, 30),
            ({}, 6, ExceptionGroup("", [Retry(2, count=False), ExceptionGroup("", [Retry(4, count=False)])]), {}, 4),
            ({}, 1, ExceptionGroup("", [GiveUp(), OSError()]), {}, 0.5),
        )

    def test_history(self):
        """If this failed, an outage or a postponement would use an attempt, or a failure would not."""
        before = AttemptHistory(2, 100.0, 3)
        for history, failed, expected in (
            (AttemptHistory(), FailedAttempt(OSError(), now=110), (FAILURE, 0.5, (1, 110, 0), 0.5)),
            (before, FailedAttempt(OSError(), now=110), (FAILURE, 2, (3, 100, 3), 12)),
            (before, FailedAttempt(Retry(7, count=False), now=110), (POSTPONED, 7, (2, 107, 3), 10)),
            (AttemptHistory(), FailedAttempt(Retry(7, count=False), now=110), (POSTPONED, 7, (0, None, 0), 0)),
            (before, FailedAttempt(OSError(), is_outage=True, now=110), (OUTAGE, 4, (2, 100, 4), 14)),
        ):
            self.assertEqual(decide(RetryRules(), history, failed)[:4], expected)


class PlaceTests(SynchronousTestCase):
    def test_places(self):
        """If this failed, the broker would give up a job that has attempts left, or a retry would lose its history."""
        queue = QueueLimits(has_delivery=True, max_delay=60, has_retry_topic=True)
        refused = queue._replace(has_retry_topic=False)
        for reason, pause, limits, expected in (
            (FAILURE, 1, None, "COMMIT"),
            (POSTPONED, 1, None, "COMMIT"),
            (OUTAGE, 1, None, "WORKER"),
            (OUTAGE, 1, queue, "WORKER"),
            (POSTPONED, 1, queue, "RETRY_TOPIC"),
            (FAILURE, 1, queue, "RETRY_TOPIC"),
            (FAILURE, 60, refused, "PARTITION"),
            (FAILURE, 61, refused, "WORKER"),
            (POSTPONED, 1, refused, "WORKER"),
            (FAILURE, 1, refused._replace(has_delivery=False), "WORKER"),
        ):
            attempt = NextAttempt(reason, pause, AttemptHistory(), 0.0, "")
            observed = choose_wait(attempt, limits)
            self.assertIs(observed, WaitingPlace[expected], (reason, pause, limits))
