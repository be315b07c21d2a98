"""The methods that list and steer jobs, shared by all three clients."""

from __future__ import annotations

from collections.abc import Iterable

from nebula.client.administering import Administration
from nebula.client.checked_calls import call
from nebula.client.core.administration.jobs import JobCalls, JobInfo, JobPage, job_selection
from nebula.client.core.jobs.resending import Resent, resend_jobs
from nebula.client.core.values import MAX_TIMEOUT_S, check_integer
from nebula.records.job_selection import ListedState

MAX_LISTED_JOBS = 100_000


class JobSteering(Administration):
    """A part of `nebula.client.base.BaseClient`. The `timeout` of these methods applies to each request."""

    def _job_calls(self, group: str, timeout: float | None) -> JobCalls:
        return JobCalls(self._core.cluster, group, self._core.settings.timeout if timeout is None else timeout)

    @call
    async def list_jobs(
        self,
        group: str,
        *,
        state: ListedState | None = None,
        error: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
        timeout: float | None = None,
    ) -> JobPage:
        """List a group's unfinished jobs, with their sums by state and by error.

        :param state: only jobs that are "running", "retrying", "dead" or "ready".
        :param error: only jobs whose last error contains this text. With a leading `=`, it is the whole error.
            In a text without other digits than status codes, `#` stands for any number.
        :param cursor: the `cursor` of the previous page.
        """
        count, error_filter = check_integer("limit", limit, 0, MAX_LISTED_JOBS), job_selection(None, error).error
        return await self._ask(
            lambda _deadline: self._job_calls(group, timeout).page(
                count, state=state, error=error_filter, cursor=cursor
            ),
            MAX_TIMEOUT_S,
        )

    @call
    async def describe_job(self, group: str, job: str, *, timeout: float | None = None) -> JobInfo | None:
        """Return a job with its record, by an ID such as "mails-0@17". None: the group has no such unfinished job."""
        job_selection([job], None)
        return await self._ask(lambda _deadline: self._job_calls(group, timeout).describe(job), MAX_TIMEOUT_S)

    @call
    async def retry_jobs(
        self,
        group: str,
        jobs: Iterable[str] | None = None,
        *,
        error: str | None = None,
        all: bool = False,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Run a queue's waiting retries now, and return their number. A call that has failed can be repeated.

        :param jobs: up to 100 job IDs. Give exactly one of `jobs`, `error` and `all`.
        :param error: a filter, as for `list_jobs`.
        :param dry_run: only count the jobs.
        """
        selection = job_selection(jobs, error, all)
        return await self._ask(
            lambda _deadline: self._job_calls(group, timeout).steer("retry", selection, dry_run), MAX_TIMEOUT_S
        )

    @call
    async def discard_jobs(
        self,
        group: str,
        jobs: Iterable[str] | None = None,
        *,
        error: str | None = None,
        all: bool = False,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Delete a queue's waiting retries, and return their number. The arguments are those of `retry_jobs`.

        The jobs never run again, and leave no dead letters. In a consumer group without members, this skips `jobs`.
        """
        selection = job_selection(jobs, error, all)
        return await self._ask(
            lambda _deadline: self._job_calls(group, timeout).steer("discard", selection, dry_run), MAX_TIMEOUT_S
        )

    @call
    async def resend_jobs(
        self,
        group: str,
        jobs: Iterable[str] | None = None,
        *,
        error: str | None = None,
        all: bool = False,
        all_groups: bool = False,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> Resent:
        """Resend a group's dead letters, as `resend_dead_letters` does. They are selected as in `retry_jobs`."""
        selection = job_selection(jobs, error, all)
        seconds = self._core.settings.timeout if timeout is None else timeout
        return await self._ask(
            lambda _deadline: resend_jobs(self._core, group, selection, seconds, dry_run, all_groups), MAX_TIMEOUT_S
        )
