"""Pauses a queue for its handlers, when they raise `PauseQueue`."""

import math
from collections.abc import Callable

from nebula.client.core.administration.admin import TopicCalls
from nebula.client.core.connections.cluster import Cluster
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError, NotAuthorised
from nebula.errors.permissions import TO_ALLOW, command

PROPAGATION_S = 0.5
"""Seconds until the leaders know of a stored pause. It is also the minimum time between a worker's requests."""


class HandlerPause:
    """The pause that a worker's handlers have requested.

    The worker enforces it locally until the brokers do, or until it ends if they refuse it.
    """

    def __init__(self, cluster: Cluster, group: str, clock_ahead_ms: Callable[[], int]) -> None:
        self._cluster, self._group, self._clock_ahead_ms = cluster, group, clock_ahead_ms
        self.until_ms = 0
        """The end of the pause that the brokers may not observe yet; 0 if there is none."""
        self.is_storing = False
        """Whether a request is in flight."""
        self._is_running = self._has_warned = False

    def remaining_s(self) -> float:
        """Seconds for which the worker itself must start no job."""
        return max(0, self.until_ms - self._now_ms()) / 1000

    def extend(self, seconds: float) -> None:
        """Pause the queue for at least this time."""
        self.until_ms = max(self.until_ms, self._now_ms() + math.ceil(seconds * 1000))
        if not self._is_running:
            self._is_running = self.is_storing = True
            self._cluster.loop.background(self._store())

    def _now_ms(self) -> int:
        return self._cluster.environment.wall_ms() + self._clock_ahead_ms()

    async def _store(self) -> None:
        cluster, stored_ms = self._cluster, 0
        try:
            while stored_ms < self.until_ms:
                stored_ms, deadline = self.until_ms, cluster.loop.now + cluster.settings.timeout
                await TopicCalls(cluster).extend_pause(self._group, stored_ms, deadline)
                self.is_storing = False
                await cluster.loop.sleep(PROPAGATION_S)
            self.until_ms = 0  # so an operator can resume the queue
        except CancelledByCaller, ClientClosed:
            raise
        except ClientError as error:
            self._warn(error)
        finally:
            self._is_running = self.is_storing = False

    def _warn(self, error: ClientError) -> None:
        if not self._has_warned:
            self._has_warned = True
            reason = str(error)
            if isinstance(error, NotAuthorised):
                grant = command(self._cluster.settings.user or "USER", "ALTER_CONFIGS", "GROUP", self._group)
                reason = f"it may not change the group's configs. {TO_ALLOW} {grant}"
            self._cluster.environment.warn(
                f"group {self._group!r} could not be paused, so only this worker pauses: {reason}"
            )
