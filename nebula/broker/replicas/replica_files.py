"""The files of a node's replicas: their creation and opening, and their removal in the background."""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from typing import NamedTuple

from nebula.broker.disk.space import retry_if_disk_full
from nebula.broker.replicas.environment import ReplicaEnvironment
from nebula.broker.replicas.replica import Replica
from nebula.model import START, DecodeError, GroupID, Position, TopicPartition, Voter
from nebula.records.entries import StartRecord
from nebula.storage import BallotJournal, NebulaLog, SyncMarks
from nebula.storage.background import Background, BackgroundJob, ErrorCallback, FinishedJob, LogJobs, Work
from nebula.storage.creation import create_empty_log, is_half_made, log_exists, remove_logs
from nebula.storage.disk import is_full
from nebula.storage.journal import NodeJournal
from nebula.storage.layout import NodeLayout, is_cut, name_file
from nebula.storage.obsolete_segments import Removals

REMOVALS_PER_TURN = 50
"""Replicas that are closed in one reactor turn, and whose files are then removed together."""
STEPS_PER_JOB = 8
"""Syncs or segments in one job of a removal. Each takes up to ten milliseconds, and a stop waits for the job."""
FREE_AFTER_S, MAX_FREED_AT_ONCE = 30.0, 100
"""Seconds after which nothing that a closed replica had begun is in progress any more,
and how many are freed in one tick."""


class FileRemoval:
    """Deletes the files of closed replicas in the background, because that can take longer than an election timeout.

    A process that ends meanwhile leaves the others. The next start finds them, and that they are not to be here.
    """

    def __init__(self, files: ReplicaFiles, ballots: BallotJournal, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._closed: deque[tuple[float, Replica]] = deque()
        self._files = files
        self._ballots = ballots
        self._waiting: dict[GroupID, Replica | None] = {}
        """Groups whose files are still here, oldest first, and their replicas until these are closed."""
        self._forgotten: set[GroupID] = set()
        """Groups whose ballots go when no files wait: a replica without its ballot must not be found at a start."""
        self._deleting: list[GroupID] = []
        """The groups whose files `_job` deletes; empty if no job is in progress."""
        self._job: BackgroundJob = FinishedJob()
        self._returning: dict[GroupID, Callable[[], None]] = {}
        """Groups that are assigned to this node again, and the calls that open them when their old files are gone."""

    def __contains__(self, group: GroupID) -> bool:
        return group in self._waiting

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def backlog(self) -> tuple[int, int]:
        """The closed replicas, and the obsolete segments of open ones, whose files are still to be deleted."""
        return len(self._waiting), self._files.removals.segments

    def add(self, group: GroupID, replica: Replica | None) -> None:
        """The group's replica has stopped, if there was one, and its files are to go."""
        self._waiting[group] = replica or self._waiting.get(group)

    def close(self, group: GroupID) -> None:
        """Close the replica of a group that waits here, unless that was done."""
        replica, self._waiting[group] = self._waiting[group], None
        if replica is not None:
            replica.close(save=False)
            self._closed.append((self._clock() + FREE_AFTER_S, replica))

    def close_all(self) -> None:
        self._job.withdraw()
        for group in list(self._waiting):
            self.close(group)

    def free_memory(self, now: float) -> None:
        """Give back the memory of replicas that were closed a while ago."""
        for _ in range(MAX_FREED_AT_ONCE):
            if not self._closed or self._closed[0][0] > now:
                return
            self._closed.popleft()[1].free_memory()

    def forget(self, groups: Iterable[GroupID]) -> None:
        """This node's ballots in these groups are to go, too."""
        self._forgotten.update(groups)
        self._forget()

    def tick(self) -> None:
        """Begin to delete the next files. To be called until there are none."""
        if self._returning and self._deleting and self._deleting[0] not in self._returning:
            self._job.withdraw()
            self._deleting = []
        if self._waiting and not self._deleting:
            self._deleting = list(islice(self._returning or self._waiting, REMOVALS_PER_TURN))
            for group in self._deleting:
                self.close(group)
            self._job = self._files.remove_soon(self._deleting, self._deleted)

    def _deleted(self, error: BaseException | None) -> None:
        groups, self._deleting = self._deleting, []
        if error is not None:
            raise error
        for group in groups:
            self._gone(group)

    def _gone(self, group: GroupID) -> None:
        del self._waiting[group]
        self._forget()
        if group in self._returning:
            self._returning.pop(group)()

    def postpone(self, group: GroupID, then: Callable[[], None]) -> bool:
        """If the group's old files are still here, delete them next, call `then` afterwards, and return True."""
        if group in self._waiting:
            self._returning[group] = then
        return group in self._waiting

    def _forget(self) -> None:
        if self._forgotten and not self._waiting:
            self._ballots.forget(self._forgotten)
            self._forgotten.clear()

    def finish(self, group: GroupID) -> None:
        """The replica comes back. Delete the old files at once, if they are still here."""
        if group in self._deleting:
            self._job.withdraw()
            self._deleting = []
        if group in self._waiting:
            self.close(group)
            self._files.remove([group])
            self._gone(group)


class SteppedRemoval:
    """A removal whose steps run as a series of short jobs. A `BackgroundJob`."""

    def __init__(self, steps: Iterator[None], background: Background, done: ErrorCallback) -> None:
        self._steps, self._done = steps, done
        self._jobs = LogJobs(background)
        self._is_over = self._is_withdrawn = False

    def resume(self, error: BaseException | None = None) -> None:
        """Submit the next job, or report the outcome."""
        if self._is_withdrawn:
            return
        if self._is_over or error is not None:
            self._done(error)
        else:
            self._jobs.submit(self._work, self.resume, lambda: None)

    def _work(self) -> None:
        self._is_over = len(list(islice(self._steps, STEPS_PER_JOB))) < STEPS_PER_JOB

    def withdraw(self) -> None:
        self._is_withdrawn = True
        self._jobs.settle()


class NewLog(NamedTuple):
    """The log of a replica that has no files here."""

    group: GroupID
    name: str
    voters: tuple[Voter, ...]
    """The group's first members."""


class IncompleteLog(Exception):
    """A directory that is no log: half of a creation, which will be done again, or of a deletion."""


class ReplicaFiles:
    """The files of all replicas in a node's data directory. They are created, opened and removed here."""

    def __init__(self, environment: ReplicaEnvironment, journal: NodeJournal) -> None:
        self._environment = environment
        self._journal = journal
        self._disk = environment.disk
        self._layout = NodeLayout(environment.directory)
        self._disk.rmtree(self._layout.spares)
        self._marks = SyncMarks(environment.disk, self._layout.marks)
        self.removals = Removals(environment.removals or environment.background)
        self._created: dict[GroupID, bool] = {}
        """The logs that `create_soon` has worked on and nobody has opened, and whether each is known to be durable."""

    def exist(self, group: GroupID, name: str) -> bool:
        """Whether this node has a log of `group`, complete or not."""
        return log_exists(self._disk, self._layout.log(group, name))

    def here(self) -> Iterator[tuple[GroupID, TopicPartition]]:
        """The partitions that have a directory here, some of them maybe half made.
        The controller's replica is not among them."""
        for _path, group, tp in self._layout.replicas(self._disk):
            if tp.topic:
                yield group, tp

    def groups(self) -> set[GroupID]:
        """Groups that have any files here, also of half a creation or deletion."""
        return self._layout.groups(self._disk)

    def open(self, group: GroupID, name: str, voters: tuple[Voter, ...] | None, segment_bytes: int) -> NebulaLog:
        """Open a replica's log. If there is none, create it, with `voters` as the group's first members.

        :raises IncompleteLog: there is none, and no `voters` were given.
        """
        path = self._layout.log(group, name)
        is_durable = self._created.pop(group, None)
        if log_exists(self._disk, path):
            is_new = bool(is_durable) and self._had(group) is None
            if is_durable is not None:
                self._marks.of(group).clear()
            try:
                return self._open(path, group, segment_bytes, is_new)
            except DecodeError:
                if not is_half_made(self._disk, path, self._marks.read(group)):
                    raise
        if voters is None:
            raise IncompleteLog(path)
        retry_if_disk_full(self._environment.space, self._prepare_creation(NewLog(group, name, voters)))
        self._marks.of(group).clear()
        return self._open(path, group, segment_bytes)

    def _open(self, path: str, group: GroupID, segment_bytes: int, is_new: bool = False) -> NebulaLog:
        environment = self._environment
        return retry_if_disk_full(
            environment.space,
            lambda: NebulaLog.open(
                self._disk,
                path,
                segment_bytes=segment_bytes,
                background=environment.background,
                removals=self.removals,
                verify=environment.verify,
                mark=self._marks.of(group),
                journal=self._journal.of(group),
                is_new=is_new,
            ),
        )

    def _had(self, group: GroupID) -> Position | None:
        """How far an earlier log of the group had come here; None if it had no records."""
        known = self._marks.read(group)
        return known[1] if known is not None and known[1] > START else None

    def _prepare_creation(self, new: NewLog) -> Work:
        """Return the work for any thread that creates an empty log. The group's mark must be cleared after it.

        A replica that was moved away and comes back has forgotten what it acknowledged. It may not vote until it has
        caught up: a candidate with an outdated list of members would still count its vote.
        """
        disk, path = self._disk, self._layout.log(new.group, new.name)
        had, generation = self._had(new.group), self._journal.next_generation(new.group)

        def create() -> None:
            if is_cut(path):  # before the start file, which makes a log of the directory
                disk.makedirs(path)
                disk.replace_file(name_file(path), new.name.encode())
            create_empty_log(disk, path, StartRecord(START, (), new.voters, (), b"", b""), had, generation)

        return create

    def is_absent(self, group: GroupID, name: str) -> bool:
        """Whether this node has no file of `group`, and `create_soon` has not tried to make its log."""
        return group not in self._created and not self._disk.exists(self._layout.log(group, name))

    def create_soon(self, logs: Sequence[NewLog], done: ErrorCallback) -> None:
        """Create absent logs in the background, so that `open` need not wait for the disk. Then call `done`,
        with an error if their sync has failed.

        If a log cannot be created, `open` tries again, and reports the error.
        """
        disk, partitions = self._disk, self._layout.partitions
        creations, made = {new.group: self._prepare_creation(new) for new in logs}, set[GroupID]()

        def work() -> None:
            disk.makedirs(partitions)
            with disk.together(partitions):
                for group, create in creations.items():
                    with suppress(OSError):
                        create()
                        made.add(group)

        def over(error: BaseException | None) -> None:
            self._created |= {group: error is None and group in made for group in creations}
            done(None if error is None or is_full(error) else error)

        self._environment.background.submit(work, over)

    def remove(self, groups: Collection[GroupID]) -> None:
        """Delete all files of these groups, also what a crash left of an earlier deletion."""
        for _step in self._removal_steps(groups):
            pass

    def _removal_steps(self, groups: Collection[GroupID]) -> Iterator[None]:
        yield from remove_logs(self._disk, self._layout.logs(self._disk, groups))

    def remove_soon(self, groups: Collection[GroupID], done: ErrorCallback) -> BackgroundJob:
        """Like `remove`, in the background, and after the creations that were begun before."""
        for group in groups:
            self._created.pop(group, None)
        removal = SteppedRemoval(self._removal_steps(groups), self.removals.background, done)
        self._environment.background.submit(lambda: None, removal.resume)
        return removal

    def to_repair(self, group: GroupID, name: str) -> tuple[str, tuple[int, Position] | None]:
        """The path of a corrupt replica's log, and its mark (see `storage.durability`)."""
        return self._layout.log(group, name), self._marks.read(group)

    @contextmanager
    def together(self) -> Iterator[None]:
        """Files that are created within become durable together, at the end."""
        self._disk.makedirs(self._layout.partitions)
        with self._marks.held(), self._disk.together(self._layout.partitions):
            yield

    def write_marks(self) -> None:
        """Write the marks that have moved."""
        self._marks.write_moved()

    def sync_marks(self) -> None:
        """Write the marks that have moved, and make them durable in the background."""
        self._marks.write_moved()
        self._marks.sync_soon(self._environment.background)

    def close(self) -> None:
        self._journal.close()
        self._marks.close()
