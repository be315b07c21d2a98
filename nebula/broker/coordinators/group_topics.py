"""GroupTopics: the cluster's topics and configs, as the groups with server-side assignment see them."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.process.jobs import Job, JobRunner
from nebula.cluster.group_configs import in_effect
from nebula.cluster.groups.assigned import ConsumedTopic
from nebula.cluster.groups.assigned.group import AssignedGroupSettings, AssignmentTask

MIN_THREAD_TASK_SIZE = 5_000
"""The task size from which an assignment is computed on a thread. Smaller ones take a few milliseconds."""


class GroupTopics:
    """Provides topics and per-group configs to a coordinator with server-side assignment (KIP-848).
    Without a view there are no topics."""

    log = Logger()

    def __init__(self, cluster: ClusterView | None = None, jobs: JobRunner | None = None) -> None:
        self._cluster = cluster
        self._jobs = jobs

    def topic(self, name: str) -> ConsumedTopic | None:
        """The topic of this name, if it exists."""
        topic = self._cluster.topic(name) if self._cluster is not None else None
        return ConsumedTopic(bytes.fromhex(topic.topic_id), len(topic.partitions), topic.retries) if topic else None

    def version(self) -> int:
        """A number that changes whenever a topic is created, is deleted or gains partitions."""
        return self._cluster.state.topics.version if self._cluster is not None else 0

    def configured[AnySettings: AssignedGroupSettings](self, group: str, settings: AnySettings) -> AnySettings:
        """The settings, overridden by this group's configs and the defaults for all groups."""
        state = self._cluster.state if self._cluster is not None else None
        configs = in_effect(state.group_configs.get(group, {}), state.cluster_configs) if state is not None else None
        if not configs:
            return settings
        changes: dict[str, Any] = {
            field: int(configs[name]) / unit if unit > 1 else int(configs[name])
            for name, (field, unit) in settings.CONFIGS.items()
            if configs.get(name)
        }
        found = replace(settings, **changes) if changes else settings
        # Configs are checked when they are set, but a default or a bound may have changed since.
        return found if found.heartbeat_s < found.session_s else replace(found, heartbeat_s=found.session_s / 3)

    def assign[AnyUnit: tuple[Any, ...]](
        self, task: AssignmentTask[AnyUnit], then: Callable[[dict[str, frozenset[AnyUnit]]], None]
    ) -> None:
        """Compute an assignment, on a thread if that takes long."""
        if self._jobs is None or task.size < MIN_THREAD_TASK_SIZE:
            then(task.run())
            return

        def job() -> Job[dict[str, frozenset[AnyUnit]]]:
            yield
            return task.run()

        def done(targets: dict[str, frozenset[AnyUnit]] | None, error: BaseException | None) -> None:
            if targets is None:
                self.log.error(
                    "computing a group's assignment failed, so the previous one is kept: {error}", error=error
                )
            then(targets or {})

        self._jobs.run(job(), done)
