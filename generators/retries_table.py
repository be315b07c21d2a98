"""The manual's table of what follows a handler's error, found by running the client's own policy."""

from __future__ import annotations

import re

from nebula.client import GiveUp, Retry
from nebula.client.core.jobs.job import NO_HISTORY, RetryReason
from nebula.client.core.jobs.policy import DETERMINISTIC_ERRORS, FailedAttempt, NoRetry, RetryRules, decide
from nebula.client.workers.methods import JOB_RETRY_S
from nebula.errors import DeliveryTimeout, NoSuchTopic

WORKERS = {
    "`run_jobs`": RetryRules(retry_for=JOB_RETRY_S, give_up_on=()),
    "`run`": RetryRules(),
    "`run` with `retry_for=3600`": RetryRules(retry_for=3600),
    "`run` with `tries=3`": RetryRules(tries=3),
}
ERRORS = {
    "`GiveUp`": FailedAttempt(GiveUp()),
    "The record cannot be decoded": FailedAttempt(ValueError(), is_undecodable=True),
    ", ".join(f"`{each.__name__}`" for each in DETERMINISTIC_ERRORS): FailedAttempt(ValueError()),
    "Any `OSError`, and other exceptions": FailedAttempt(OSError()),
    "The time limit has expired": FailedAttempt(TimeoutError()),
    "A topic is missing, or another cluster is unavailable": FailedAttempt(NoSuchTopic()),
    "`Retry(60)`": FailedAttempt(Retry(60)),
    "`Retry(60, count=False)`": FailedAttempt(Retry(60, count=False)),
    "The worker's own cluster is unavailable": FailedAttempt(DeliveryTimeout(), is_outage=True),
}


def with_table(page: str) -> str:
    """Return the page with the table between its two markers."""
    rows = [["Error", *WORKERS], ["---"] * (len(WORKERS) + 1)]
    rows += [[name, *(_fate(rules, failed) for rules in WORKERS.values())] for name, failed in ERRORS.items()]
    table = "<!-- retries -->\n" + "".join(f"| {' | '.join(row)} |\n" for row in rows)
    return re.sub(r"<!-- retries -->.*?(?=<!-- end -->)", lambda _: table, page, flags=re.DOTALL)


def _fate(rules: RetryRules, failed: FailedAttempt) -> str:
    """What becomes of a job whose every attempt fails in this way."""
    history, now = NO_HISTORY, 0.0
    while not isinstance(decision := decide(rules, history, failed._replace(now=now)), NoRetry):
        if decision.reason is not RetryReason.FAILURE:
            return "No limit"
        history, now = decision.history, now + decision.pause
    if not history.attempts:
        return "1 attempt"
    return f"Attempts for {now / 3600:g} h" if rules.retry_for else f"{history.attempts + 1} attempts in {now:g} s"
