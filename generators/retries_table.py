"""The manual's table of what follows a handler's error, found by running the client's own policy."""

import re

from nebula.client import GiveUp, Retry
from nebula.client.core.jobs.job import NO_HISTORY, RetryReason
from nebula.client.core.jobs.policy import FailedAttempt, NoRetry, RetryRules, decide
from nebula.client.workers.methods import RETRY_FOR_S
from nebula.errors import DeliveryTimeout

DEFAULT = RetryRules(retry_for=RETRY_FOR_S, give_up_on=())
WORKERS = {"By default": DEFAULT, "With `tries=3`": DEFAULT._replace(tries=3)}
ERRORS = {
    "`GiveUp`": FailedAttempt(GiveUp()),
    "The record cannot be decoded": FailedAttempt(ValueError(), is_undecodable=True),
    "Any other exception, the time limit, or an outage of another cluster": FailedAttempt(ValueError()),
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
    return f"Attempts for {now / 3600:g} h" if not rules.tries else f"{history.attempts + 1} attempts in {now:g} s"
