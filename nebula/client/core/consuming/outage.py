"""Tracks what a consumer cannot reach.
The consumer retries by itself, and one line is logged at the failure and one at recovery."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from nebula.client.core.connections.cluster import Cluster
from nebula.errors.client import ClientError, NoSuchTopic
from nebula.model import TopicPartition

NOTICE_S = 5.0
"""How long reading fails before the log has a line. An election is over sooner."""
OutagePart = TopicPartition | str
"""A partition, or "group NAME" for the group's coordinator."""


class Outage:
    """The parts of one consumer that fail at present."""

    def __init__(self, cluster: Cluster, give_up: Callable[[ClientError], object]) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self._give_up = give_up
        self._failing: dict[OutagePart, tuple[float, bool]] = {}
        """For each failing part, when it began to fail and whether the cause may be permanent."""
        self._began = 0.0
        self._noted = ""
        """The outage that was last logged."""
        self.limit = float("inf")
        """Seconds after which the program gets the error. Without a limit it waits as long as the outage lasts."""
        self.error: ClientError | None = None
        """Why something fails; None: all is well."""

    def failed(self, part: OutagePart, error: ClientError) -> None:
        """A try has failed; the caller will try again."""
        now = self._loop.now
        if not self._failing:
            self._began = now
        # A topic that is deleted, or a wrong address, does not come back by waiting.
        lasting = not error.retriable or isinstance(error, NoSuchTopic) or not self._cluster.met
        since, before = self._failing.get(part, (now, lasting))
        since = since if lasting == before else now
        if now - since > (min(self.limit, self._cluster.settings.timeout) if lasting else self.limit):
            since = now
            self._give_up(error)
        self._failing[part] = since, lasting
        self.error = error
        if not self._noted and now - self._began >= NOTICE_S:
            self._noted = ", ".join(sorted({each if isinstance(each, str) else each.topic for each in self._failing}))
            self._cluster.environment.warn(f"cannot read {self._noted}; retrying until it is available. {error}")

    def answers(self, part: OutagePart) -> None:
        """Record that a part responds."""
        if self._failing and self._failing.pop(part, None) is not None and not self._failing:
            self.error = None
            if self._noted:
                self._cluster.environment.warn(
                    f"resumed reading {self._noted} after {self._loop.now - self._began:.0f} s"
                )
                self._noted = ""

    def keep(self, parts: Iterable[OutagePart]) -> None:
        """Forget the failures of partitions other than these, which are no longer read."""
        if self._failing:
            kept = set(parts)
            for part in [each for each in self._failing if isinstance(each, TopicPartition) and each not in kept]:
                self.answers(part)
