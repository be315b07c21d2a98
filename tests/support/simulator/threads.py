"""The threads of a node, in the hand of a test: what they do is done in place, at once or when the test says so."""

from collections.abc import Callable, Iterable
from dataclasses import fields, is_dataclass
from functools import partial
from types import FunctionType, GeneratorType, MethodType
from typing import Any

from nebula.broker.process.jobs import Job, JobCallback
from nebula.broker.replicas.appends import ReplicaProducers
from nebula.broker.replicas.members import Members
from nebula.broker.replicas.replica_state import ReplicaState
from nebula.raft import RaftNode
from nebula.storage import NebulaLog
from nebula.storage.chain import Chain

REACTOR_ONLY = ReplicaState, RaftNode, NebulaLog, Chain, ReplicaProducers, Members


def _held_by(value: object) -> Iterable[object]:
    if isinstance(value, GeneratorType):
        return value.gi_frame.f_locals.values() if value.gi_frame is not None else ()
    if isinstance(value, FunctionType):
        return [cell.cell_contents for cell in value.__closure__ or ()]
    if isinstance(value, MethodType):
        return [value.__self__]
    if isinstance(value, partial):
        return [value.func, *value.args, *value.keywords.values()]
    if is_dataclass(value):
        return [getattr(value, field.name) for field in fields(value)]
    return value[:8] if isinstance(value, list | tuple) else ()


def check_job(job: object, depth: int = 5) -> None:
    """Fail if a job was given a replica or a part of one (rule 4 of `nebula.broker.process.jobs`)."""
    assert not isinstance(job, REACTOR_ONLY), f"a job holds a {type(job).__name__}"
    for value in _held_by(job) if depth else ():
        check_job(value, depth - 1)


class JobsAtOnce:
    """A `nebula.broker.process.jobs.JobRunner`: each job is over when `run` returns."""

    def run[R](self, job: Job[R], done: JobCallback[R]) -> Callable[[], None]:
        check_job(job)
        try:
            while True:
                next(job)
        except StopIteration as over:
            done(over.value, None)
        except Exception as error:
            done(None, error)
        return lambda: None

    def stop(self) -> None:
        """Do nothing: no job is ever pending."""


class SyncsAtOnce:
    """A `nebula.broker.replicas.environment.Syncer`: the files are on disk when `request` returns."""

    def request(self, files: Iterable[Any], _nbytes: int, done: Callable[[BaseException | None], None]) -> None:
        for file in files:
            file.sync()
        done(None)


class SyncsWhenTold(SyncsAtOnce):
    """A `Syncer` whose rounds end when the test says so. The files are on disk before."""

    def __init__(self) -> None:
        self.under_way: list[Callable[[BaseException | None], None]] = []

    def request(self, files: Iterable[Any], nbytes: int, done: Callable[[BaseException | None], None]) -> None:
        super().request(files, nbytes, lambda _none: self.under_way.append(done))

    def end_first(self) -> None:
        """The oldest round ends."""
        self.under_way.pop(0)(None)

    def end(self) -> None:
        """All rounds that are under way end."""
        under_way, self.under_way = self.under_way, []
        for done in under_way:
            done(None)
