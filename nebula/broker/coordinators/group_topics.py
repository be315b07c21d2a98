"""GroupTopics: topics and the groups' own configs, for a coordinator that decides itself who reads what (KIP-848)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.process.jobs import Job, JobRunner
from nebula.cluster.group_configs import in_effect
from nebula.cluster.groups.assigned import ConsumedTopic
from nebula.cluster.groups.assigned.group import AnySettings, AssignmentTask
from nebula.cluster.groups.assigned.member import AnyPlace

BESIDE = 5_000
"""The size of a task from which on an assignment is computed on a thread. Smaller ones take some milliseconds."""


class GroupTopics:
    """Answers for all groups of a node. Without a view there are no topics."""

    log = Logger()

    def __init__(self, cluster: ClusterView | None = None, jobs: JobRunner | None = None) -> None:
        self._cluster = cluster
        self._jobs = jobs

    def topic(self, name: str) -> ConsumedTopic | None:
        """The topic of this name, if it exists."""
        topic = self._cluster.topic(name) if self._cluster is not None else None
        return ConsumedTopic(bytes.fromhex(topic.topic_id), len(topic.partitions)) if topic is not None else None

    def version(self) -> int:
        """Another number whenever a topic is made, is deleted or gets partitions."""
        return self._cluster.state.topics.version if self._cluster is not None else 0

    def configured(self, group: str, settings: AnySettings) -> AnySettings:
        """The settings with what was set for this group, or for all groups."""
        state = self._cluster.state if self._cluster is not None else None
        mine = in_effect(state.group_configs.get(group, {}), state.cluster_configs) if state is not None else None
        if not mine:
            return settings
        changes: dict[str, Any] = {
            field: int(mine[name]) / unit if unit > 1 else int(mine[name])
            for name, (field, unit) in settings.CONFIGS.items()
            if mine.get(name)
        }
        found = replace(settings, **changes) if changes else settings
        # Configs are checked when they are set, but a default or a bound may have changed since.
        return found if found.heartbeat_s < found.session_s else replace(found, heartbeat_s=found.session_s / 3)

    def assign(self, task: AssignmentTask[AnyPlace], then: Callable[[dict[str, frozenset[AnyPlace]]], None]) -> None:
        """Compute an assignment, on a thread if that takes long."""
        if self._jobs is None or task.size < BESIDE:
            then(task.run())
            return

        def job() -> Job[dict[str, frozenset[AnyPlace]]]:
            yield
            return task.run()

        def done(goals: dict[str, frozenset[AnyPlace]] | None, error: BaseException | None) -> None:
            if goals is None:
                self.log.error("the assignment of a group failed, and stays as it is: {error}", error=error)
            then(goals or {})

        self._jobs.run(job(), done)
