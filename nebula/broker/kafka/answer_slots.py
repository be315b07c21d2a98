"""AnswerSlot: a place in the row of answers that a connection owes. They leave in the order of their requests (gotcha 7)."""

from __future__ import annotations

from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from nebula import wire
from nebula.broker.kafka.connection import Caller, KafkaConnection
from nebula.broker.kafka.refusals import code_of
from nebula.broker.replicas.lanes import LentConnection
from nebula.model import Buffer
from nebula.records.batch import HEADER_SIZE, read_header

if TYPE_CHECKING:
    from nebula.broker.replicas.open_runs import OpenRun
    from nebula.kernel.reference import Answers
    from nebula.wire.bodies.core import ProduceAnswer


class AnsweredConnection(KafkaConnection, LentConnection, Protocol):
    """What those must know of a connection who owe it answers. `server.py` explains the members."""

    asked: float
    writable: Any

    @property
    def free_places(self) -> int: ...
    def caller(self, client_id: str | None) -> Caller: ...
    def recall(self) -> None: ...
    def owe(self, slot: AnswerSlot) -> AnswerSlot: ...
    def slot_filled(self, slot: AnswerSlot, seconds: float) -> None: ...
    def flush(self) -> None: ...


class AnswerSlot:
    """The place for the answer to one request: filled when the request is done."""

    __slots__ = ("api", "began", "chunks", "connection", "count", "done")

    def __init__(self, connection: AnsweredConnection, count: int = 1) -> None:
        self.connection = connection
        self.count = count
        """Requests that are answered here."""
        self.api = 0
        """Whose time this counts as; a publish's, unless it is said."""
        self.done = False
        self.chunks: list[Buffer] = []
        self.began = perf_counter()

    def fill(self, chunks: list[Buffer]) -> None:
        """The answer is known, as a whole frame; it leaves behind all that were asked for before it."""
        self.chunks, self.done = chunks, True
        self.connection.slot_filled(self, perf_counter() - self.began)


class RunAnswers(AnswerSlot):
    """The answers to everyday publishes, ready made. They become true when the runs with their batches are committed.

    Those of a run that is lost are made anew, with the error in its rows.
    """

    __slots__ = ("_headers", "_left", "_runs", "_version")

    def __init__(self, connection: AnsweredConnection, answers: Answers) -> None:
        """Each batch's run has to tell this slot; for batches that a lane has appended, `settled` is called."""
        frames, count, self._runs, self._version, self._headers = answers
        super().__init__(connection, count)
        self.chunks.append(frames)
        self._left = len(self._headers) // HEADER_SIZE

    def committed(self) -> None:
        """One of the runs is committed."""
        self._left -= 1
        if not self._left:
            self.done = True
            self.connection.slot_filled(self, perf_counter() - self.began)

    def lost(self, run: OpenRun, error: Exception) -> None:
        """Nobody knows whether `run` will be committed: its rows say so, and the batches behind them are refused alike."""
        self._refuse(self._runs.index(run), run.entered, error)

    def settled(self, number: int, _offset: int, error: Exception | None) -> None:
        """A `CommitCallback` for one of the batches."""
        if error is None:
            self.committed()
        else:
            self._refuse(number, True, error)

    def _refuse(self, number: int, entered: bool, error: Exception) -> None:
        header = read_header(self._headers, number * HEADER_SIZE)
        told, answers = memoryview(self.chunks[0]), list[Buffer]()
        while told:
            size = 4 + int.from_bytes(told[:4], "big")
            serial, found = wire.decode_response(0, self._version, told[4:size])
            body: ProduceAnswer = found  # type: ignore[assignment]
            rows = [(topic, row) for topic in body["responses"] for row in topic["partition_responses"]]
            topic, row = rows[number]
            row["error_code"], row["error_message"] = code_of(error), str(error) or None
            row["log_start_offset"] = -1
            if not entered:
                row["base_offset"] = -1
            answers += wire.encode_response(0, self._version, serial, found)
            told = told[size:]
        place = topic.get("name") or topic.get("topic_id"), row["index"]
        self.connection.refused.note(place, header, code_of(error))
        self.chunks = [b"".join(answers)]
        self.committed()
