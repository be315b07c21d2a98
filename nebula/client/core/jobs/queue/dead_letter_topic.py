"""Sets up a share group's dead letter topic. Without one, Kafka loses the jobs that it gives up.

A worker checks when it starts. A loop checks only before a last attempt or a rejection, so that a program without
failing jobs creates no topic. Both check again if a leader reports that the topic is missing.
"""

from typing import TYPE_CHECKING

from nebula.client.core.administration.admin import TopicCalls
from nebula.client.core.administration.letter_topics import create_letter_topic
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.loop import Promise
from nebula.client.core.membership.coordinated_group import CoordinatedMembership
from nebula.client.core.producing.schedules import cluster_level
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError, NotAuthorised
from nebula.errors.permissions import TO_ALLOW, command
from nebula.levels import OLDEST
from nebula.records.letters import letter_topic

if TYPE_CHECKING:
    from nebula.client.core.jobs.queue.fetcher import JobFetcher

TOPIC_CONFIG, COPY_CONFIG = "errors.deadletterqueue.topic.name", "errors.deadletterqueue.copy.record.enable"
RECHECK_S = 5.0
"""The minimum time between two checks."""


class QueueDeadLetters:
    """Checks a group's config and its dead letter topic, and sets up what is missing."""

    def __init__(self, cluster: Cluster, member: CoordinatedMembership, fetcher: JobFetcher) -> None:
        self._cluster = cluster
        self._admin = TopicCalls(cluster)
        self._group = member.coordinator.group
        self._fetcher = fetcher
        self._topic = self._default_topic = letter_topic(self._group)
        self.is_checked = False
        """Whether the first attempt is over, even if it has failed."""
        self.delays_fetches = False
        """Whether the first attempt is in progress."""
        self._checking = self._warned = False
        self._attempt: Promise[None] = cluster.loop.promise()
        """Resolved when the first attempt of the latest check is over."""

    def check_soon(self) -> None:
        """Start a check, unless one is in progress or has just ended."""
        if not self._checking:
            self._checking, self._attempt = True, self._cluster.loop.promise()
            self.delays_fetches = not self.is_checked
            self._cluster.loop.background(self._check()).then(self._end_check)

    async def check(self) -> None:
        """Like `check_soon`, but wait for the first attempt."""
        self.check_soon()
        await self._attempt

    def _end_check(self, _task: object) -> None:
        self._checking = False
        self._attempt.resolve(None)

    async def _check(self) -> None:
        should_retry = True
        while should_retry and not self._fetcher.closed:
            should_retry = False
            try:
                await self._set_up_if_needed(self._cluster.loop.now + self._cluster.settings.request_timeout)
            except CancelledByCaller, ClientClosed:
                raise
            except NotAuthorised as denial:
                self._warn(f"{denial.code} NotAuthorised.", self._acl_advice())
            except ClientError as error:
                should_retry = error.retriable
                if not should_retry:
                    self._warn(str(error))
            self.is_checked, self.delays_fetches = True, False
            self._attempt.resolve(None)
            self._fetcher.pump_soon()
            await self._cluster.loop.sleep(RECHECK_S)

    async def _set_up_if_needed(self, deadline: float) -> None:
        """A refusal loses no job if the nodes create the topic themselves."""
        try:
            await self._set_up(deadline)
        except ClientError as error:
            is_refusal = not error.retriable and not isinstance(error, CancelledByCaller | ClientClosed)
            if not is_refusal or await cluster_level(self._cluster, deadline) < OLDEST:
                raise

    async def _set_up(self, deadline: float) -> None:
        """Create the topic and set the group's config, unless the config is explicitly empty, which disables dead
        letters.
        """
        config = (await self._admin.group_configs(self._group, deadline)).get(TOPIC_CONFIG)
        if config is None:
            self._warn("the brokers have no dead letter topics for share groups.")
        elif config.value or config.default:
            name = self._topic = config.value or self._default_topic
            if await self._cluster.missing_topics([name], deadline):
                await create_letter_topic(self._admin, name, deadline, 1)
            if not config.value:
                await self._admin.alter_group_configs(self._group, {TOPIC_CONFIG: name, COPY_CONFIG: "true"}, deadline)
                await self._wait_for_leaders(deadline)

    async def _wait_for_leaders(self, deadline: float) -> None:
        """Wait until the leaders have the new config.

        They get it after the controller, and would drop jobs until then.
        """
        cluster = self._cluster
        for leader in sorted({cluster.metadata.leader(tp) for tp in self._fetcher.positions} - {-1}):
            while cluster.loop.now < deadline:
                config = (await self._admin.node_configs(leader, deadline, self._group)).get(TOPIC_CONFIG)
                if config is None or config.value:
                    break
                await cluster.loop.sleep(cluster.settings.retry_first)

    def _acl_advice(self) -> str:
        """The commands for all ACLs of the set-up, because a refusal names only the first that is missing."""
        user = self._cluster.settings.user or "USER"
        commands = (
            command(user, "DESCRIBE_CONFIGS,ALTER_CONFIGS", "GROUP", self._group),
            command(user, "CREATE,WRITE", "TOPIC", self._topic),
        )
        return f"{TO_ALLOW} {'; '.join(commands)}"

    def _warn(self, reason: str, advice: str = f"See {TOPIC_CONFIG} in the manual") -> None:
        if not self._warned:
            self._warned = True
            self._cluster.environment.warn(
                f"the dead letter topic of group {self._group!r} could not be checked or set up: {reason} "
                f"Without a dead letter topic, a job that the broker gives up is lost. {advice}"
            )
