"""The methods that list and steer jobs, shared by all three clients."""

from __future__ import annotations

from collections.abc import Iterable

from nebula.client.administering import Administration
from nebula.client.checked_calls import call
from nebula.client.core.administration.jobs import JobCalls, JobInfo, JobPage, JobPlan, job_selection
from nebula.client.core.jobs.resending import Resent, resend_jobs
from nebula.client.core.values import MAX_TIMEOUT_S, check_integer
from nebula.errors.client import InvalidArgument
from nebula.records.job_selection import MAX_TOP_KEYS, ListedState, WaitingState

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
        key: str | bytes | None = None,
        top_keys: int = 0,
        limit: int = 100,
        cursor: str | None = None,
        timeout: float | None = None,
    ) -> JobPage:
        """List a group's unfinished jobs, with their sums by state and by error.

        :param state: only jobs that are "running", "retrying", "dead" or "ready".
        :param error: only jobs whose last error contains this text. With a leading `=`, it is the whole error.
            A leading `~` ignores the case of letters.
            In a text without other digits than status codes, `#` stands for any number.
        :param key: only jobs with this key.
        :param top_keys: also sum up the jobs by key, for so many keys in each state. This reads jobs for up to 2 s.
        :param cursor: the `cursor` of the previous page.
        """
        count, jobs = check_integer("limit", limit, 0, MAX_LISTED_JOBS), job_selection(None, error, key)
        keys = str(check_integer("top_keys", top_keys, 0, MAX_TOP_KEYS))
        return await self._ask(
            lambda _deadline: self._job_calls(group, timeout).page(
                count, state=state, error=jobs.error, key=jobs.key, top_keys=keys, cursor=cursor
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
        key: str | bytes | None = None,
        all: bool = False,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Run a queue's waiting retries now, and return their number. A call that has failed can be repeated.

        :param jobs: up to 100 job IDs. Give either `jobs`, or `all`, or one or both of `error` and `key`.
        :param error: a filter, as for `list_jobs`.
        :param key: the key of the jobs.
        :param dry_run: only count the jobs.
        """
        selection, calls = job_selection(jobs, error, key, all), self._job_calls(group, timeout)
        return (await self._ask(lambda _deadline: calls.steer("retry", selection, dry_run), MAX_TIMEOUT_S)).jobs

    @call
    async def plan_discard(
        self,
        group: str,
        jobs: Iterable[str] | None = None,
        *,
        error: str | None = None,
        key: str | bytes | None = None,
        all: bool = False,
        state: WaitingState | None = None,
        timeout: float | None = None,
    ) -> JobPlan:
        """Find the jobs that `discard_jobs` would delete with these arguments."""
        selection, calls = job_selection(jobs, error, key, all, state), self._job_calls(group, timeout)
        return await self._ask(lambda _deadline: calls.steer("discard", selection, True, state), MAX_TIMEOUT_S)

    @call
    async def discard_jobs(
        self,
        group: str,
        jobs: Iterable[str] | None = None,
        *,
        error: str | None = None,
        key: str | bytes | None = None,
        all: bool = False,
        state: WaitingState | None = None,
        plan: JobPlan | None = None,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Delete a queue's waiting jobs, and return their number. They are selected as in `retry_jobs`.

        The jobs never run again, and leave no dead letters. In a consumer group without members, this skips `jobs`.

        :param state: "retrying" or "ready". By default, `all` takes only retrying jobs, and the others take both.
        :param plan: the result of `plan_discard` for the same selection. Only its jobs are deleted, if they still wait.
        """
        selection, calls = job_selection(jobs, error, key, all, state), self._job_calls(group, timeout)
        if plan is not None and not isinstance(plan, JobPlan):
            raise InvalidArgument(f"plan must be the result of plan_discard, not {plan!r:.100}")

        async def discard(_deadline: float) -> int:
            done = await calls.steer("discard", selection, dry_run, state, None if plan is None else plan.offsets)
            if done.incomplete:
                self._core.cluster.environment.warn(
                    f"some jobs of group {group!r} are not discarded. {done.incomplete}"
                )
            return done.jobs

        return await self._ask(discard, MAX_TIMEOUT_S)

    @call
    async def resend_jobs(
        self,
        group: str,
        jobs: Iterable[str] | None = None,
        *,
        error: str | None = None,
        key: str | bytes | None = None,
        all: bool = False,
        all_groups: bool = False,
        dry_run: bool = False,
        timeout: float | None = None,
    ) -> Resent:
        """Resend a group's dead letters, as `resend_dead_letters` does. They are selected as in `retry_jobs`."""
        selection = job_selection(jobs, error, key, all)
        seconds = self._core.settings.timeout if timeout is None else timeout
        return await self._ask(
            lambda _deadline: resend_jobs(self._core, group, selection, seconds, dry_run, all_groups), MAX_TIMEOUT_S
        )
