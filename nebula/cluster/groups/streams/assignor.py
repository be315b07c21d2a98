"""The sticky task assignor, with the same outcome as Kafka's: members keep their tasks, and loads are about equal.

Active tasks come first, in three rounds: back to who had them, to who had a copy of their state,
and to who has least to do. Copies follow in the same way. No process gets a task twice: its members share a disk.
"""

from collections.abc import Collection, Iterable, Mapping
from heapq import heappop, heappush
from typing import NamedTuple

from nebula.cluster.groups.streams.member import (
    StreamsTask,
    TaskRole,
)

TaskId = tuple[str, int]
"""Subtopology and partition."""


class TaskClient(NamedTuple):
    """A member, as the assignor sees it."""

    process_id: str
    had: frozenset[StreamsTask]
    """The member's previous target assignment."""


class _Process:
    """An application instance: its members and their load."""

    def __init__(self) -> None:
        self.members: dict[str, int] = {}
        """Member id -> how many tasks it has got."""
        self.tasks: set[TaskId] = set()

    @property
    def load(self) -> float:
        """Tasks per member."""
        return len(self.tasks) / len(self.members)

    def idlest(self) -> str:
        """The member that has got least; the first of several."""
        return min(self.members, key=self.members.__getitem__)


class _Quota:
    """The number of tasks that a member may get. Once one has that many, the others share the rest."""

    def __init__(self, tasks: int, members: int) -> None:
        self._tasks = tasks
        self._members = members

    @property
    def each(self) -> int:
        return -(-self._tasks // self._members) if self._members else 0

    def got(self, number: int) -> None:
        """Record that a member now has `number` tasks."""
        if number == self.each:
            self._members -= 1
            self._tasks -= number


class _Assignment:
    def __init__(self, members: Mapping[str, TaskClient], active: int, copies: int) -> None:
        self.found: dict[str, set[StreamsTask]] = {member_id: set() for member_id in members}
        self._process_of: dict[str, _Process] = {}
        self._active_before: dict[TaskId, str] = {}
        self._copies_before: dict[TaskId, list[str]] = {}
        self._active, self._all = _Quota(active, len(members)), _Quota(active + copies, len(members))
        processes: dict[str, _Process] = {}
        for member_id, client in members.items():
            process = self._process_of[member_id] = processes.setdefault(client.process_id, _Process())
            process.members[member_id] = 0
            for task in client.had:
                if task.role == TaskRole.ACTIVE:
                    self._active_before[task[1:]] = member_id
                elif task.role == TaskRole.STANDBY:
                    self._copies_before.setdefault(task[1:], []).append(member_id)
        self._processes = list(processes.values())

    def _give(self, member_id: str, task: TaskId, role: TaskRole) -> None:
        process = self._process_of[member_id]
        process.tasks.add(task)
        process.members[member_id] += 1
        self.found[member_id].add(StreamsTask(role, *task))
        if role is TaskRole.ACTIVE:
            self._active.got(process.members[member_id])
        self._all.got(process.members[member_id])

    def _has_capacity(self, member_id: str, quota: _Quota) -> bool:
        return self._process_of[member_id].members[member_id] < quota.each

    def _holder_of_copy(self, task: TaskId) -> str | None:
        """The least loaded member that had a standby of the task, and whose process does not have the task yet."""
        holders = [holder for holder in self._copies_before.get(task, ()) if task not in self._process_of[holder].tasks]

        def busy(member_id: str) -> tuple[float, int]:
            process = self._process_of[member_id]
            return process.load, process.members[member_id]

        return min(holders, key=busy, default=None)

    def assign_active(self, tasks: Iterable[TaskId]) -> None:
        """Give each task to one member."""
        left = []
        for task in sorted(tasks, key=lambda task: (task[1], task[0])):
            before = self._active_before.get(task)
            if before is not None and self._has_capacity(before, self._active):
                self._give(before, task, TaskRole.ACTIVE)
            else:
                left.append(task)
        fresh = []
        for task in left:
            holder = self._holder_of_copy(task)
            if holder is not None and self._has_capacity(holder, self._active):
                self._give(holder, task, TaskRole.ACTIVE)
            else:
                fresh.append(task)
        queue = self._queue()
        for task in sorted(fresh):
            self._give_to_idlest(queue, task, TaskRole.ACTIVE)

    def assign_copies(self, tasks: Iterable[TaskId], copies: int) -> None:
        """Give each task `copies` standbys, or as many as there are other processes."""
        left: list[TaskId] = []
        for task in sorted(tasks, key=lambda task: (task[1], task[0]), reverse=True):
            for number in range(copies):
                before = self._active_before.get(task)
                if (
                    before is None
                    or task in self._process_of[before].tasks
                    or not self._has_capacity(before, self._all)
                ):
                    before = self._holder_of_copy(task)
                if before is None or not self._has_capacity(before, self._all):
                    left += [task] * (copies - number)
                    break
                self._give(before, task, TaskRole.STANDBY)
        queue = self._queue()
        for task in sorted(left, reverse=True):
            self._give_to_idlest(queue, task, TaskRole.STANDBY)

    def _queue(self) -> list[tuple[float, int]]:
        """Processes by load: (load, place in the list of processes)."""
        return sorted((process.load, at) for at, process in enumerate(self._processes))

    def _give_to_idlest(self, queue: list[tuple[float, int]], task: TaskId, role: TaskRole) -> None:
        """Assign a task to the least loaded process that does not have it, if there is one."""
        passed = []
        while queue:
            load, at = heappop(queue)
            process = self._processes[at]
            if task not in process.tasks:
                self._give(process.idlest(), task, role)
                heappush(queue, (process.load, at))
                break
            passed.append((load, at))
        for row in passed:
            heappush(queue, row)


def assign_tasks(
    members: Mapping[str, TaskClient], tasks: Mapping[str, int], stateful: Collection[str], copies: int
) -> dict[str, frozenset[StreamsTask]]:
    """Assign tasks to members, by member ID.

    :param tasks: the number of tasks of each subtopology.
    :param stateful: the subtopologies whose tasks have state, and so get `copies` standbys.
    """
    every = [(part, number) for part, count in tasks.items() for number in range(count)]
    with_state = [task for task in every if task[0] in stateful]
    assignment = _Assignment(members, len(every), len(with_state) * copies)
    if members:
        assignment.assign_active(every)
        assignment.assign_copies(with_state, copies)
    return {member_id: frozenset(found) for member_id, found in assignment.found.items()}
