"""Tracks the partitions and the coordinator that a consumer cannot reach, and logs each outage and its end once."""

from collections.abc import Callable, Iterable

from nebula.client.core.connections.cluster import Cluster
from nebula.errors.client import ClientError, NoSuchTopic
from nebula.model import TopicPartition

NOTICE_S = 5.0
"""Seconds for which reading must fail before a warning is logged. A leader election takes less time."""
MAX_FETCH_WAIT_S = 0.5
"""The maximum wait of a fetch during an outage. A share group's new leader needs some of it to load its state."""
OutagePart = TopicPartition | str
"""A partition, or "group NAME" for the group's coordinator."""


class Outage:
    """The partitions and the coordinator for which one consumer's requests currently fail."""

    def __init__(self, cluster: Cluster, give_up: Callable[[ClientError], object]) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self._give_up = give_up
        self._failing: dict[OutagePart, tuple[float, bool]] = {}
        """For each failing part, when it began to fail and whether the cause may be permanent."""
        self._partitions: set[OutagePart] = set()
        """The partitions that the consumer reads. A request can fail after its partition was revoked."""
        self._began_at = 0.0
        self._logged = ""
        """The names in the warning about the current outage; empty if none was logged."""
        self.limit = float("inf")
        """Seconds after which the program gets the error. Without a limit it waits as long as the outage lasts."""
        self.error: ClientError | None = None
        """The latest error; None if nothing is failing."""

    def failed(self, part: OutagePart, error: ClientError) -> None:
        """Record a failed attempt, which the caller will retry."""
        if isinstance(part, TopicPartition) and part not in self._partitions:
            return
        now = self._loop.now
        if not self._failing:
            self._began_at = now
        # Waiting does not fix a deleted topic or a wrong address.
        is_permanent = not error.retriable or isinstance(error, NoSuchTopic) or not self._cluster.met
        since, was_permanent = self._failing.get(part, (now, is_permanent))
        since = since if is_permanent == was_permanent else now
        if now - since > (min(self.limit, self._cluster.settings.timeout) if is_permanent else self.limit):
            since = now
            self._give_up(error)
        self._failing[part] = since, is_permanent
        self.error = error
        if not self._logged and now - self._began_at >= NOTICE_S:
            self._logged = ", ".join(sorted({each if isinstance(each, str) else each.topic for each in self._failing}))
            self._cluster.environment.warn(f"cannot read {self._logged}; retrying until it is available. {error}")

    def limit_wait(self, wait_s: float) -> float:
        """The seconds for which a fetch may wait for records. Only a response shows that an outage has ended, so
        a long wait would join it with the next one."""
        return min(wait_s, MAX_FETCH_WAIT_S) if self._failing else wait_s

    def answers(self, part: OutagePart) -> None:
        """Record that a part responds again, and log the recovery if it was the last one failing."""
        if self._failing and self._failing.pop(part, None) is not None and not self._failing:
            self.error = None
            if self._logged:
                self._cluster.environment.warn(
                    f"resumed reading {self._logged} after {self._loop.now - self._began_at:.0f} s"
                )
                self._logged = ""

    def keep(self, parts: Iterable[OutagePart]) -> None:
        """Track these partitions, and forget the failures of others, which are no longer read."""
        self._partitions = kept = set(parts)
        for part in [each for each in self._failing if isinstance(each, TopicPartition) and each not in kept]:
            self.answers(part)
