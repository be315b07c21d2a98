"""The interface through which the group APIs reach a queue's retries. `nebula.broker.retries` implements it."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from nebula.cluster.access.acls import Operation
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.share import ShareGroup
from nebula.records.job_selection import JobRange
from nebula.records.retries import RetryTopicStatus
from nebula.wire import errors


class GroupRetries:
    """The retries of the share groups that this node coordinates. In this base class, no group has any.

    Each coroutine raises a GroupError if it fails, which is retriable if a leader or the controller is unavailable.
    """

    def __init__(self) -> None:
        self._changing: set[str] = set()

    @contextmanager
    def changing(self, group: str) -> Iterator[None]:
        """Keep members out of a group while its retries are discarded, or their new retries would be discarded too."""
        self.check_unchanging(group)
        self._changing.add(group)
        try:
            yield
        finally:
            self._changing.remove(group)

    def check_unchanging(self, group: str) -> None:
        """:raises GroupError: the group is being reset or deleted."""
        if group in self._changing:
            raise GroupError(errors.COORDINATOR_LOAD_IN_PROGRESS, f"Group {group} is being reset or deleted.")

    async def set_up(
        self, group: ShareGroup, topics: Sequence[str], creates: bool, may: Callable[[Operation], bool]
    ) -> RetryTopicStatus:
        """Find or create the retry topic for a worker of these topics. `may` checks its permissions on that topic."""
        return RetryTopicStatus.UNMANAGED

    async def scheduled(self, group: str) -> int:
        """The number of retries that have not arrived in the retry topic yet."""
        return 0

    async def count(self, group: ShareGroup, jobs: list[JobRange] | None) -> int:
        """The number of these jobs that have an unfinished retry. None stands for all jobs."""
        return 0

    async def discard(self, group: ShareGroup, jobs: list[JobRange], as_letters: bool) -> None:
        """Drop the retries of these jobs. The group must be `changing`.

        :param as_letters: they become dead letters, because the group will not run their jobs again.
        """

    async def discard_all(self, group: ShareGroup) -> None:
        """Turn the retries of a group that is about to be deleted into dead letters. It must be `changing`."""
