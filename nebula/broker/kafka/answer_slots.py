"""AnswerSlot: a place in the row of answers that a connection owes. They leave in the order of their requests (gotcha 7)."""

from __future__ import annotations

from collections import deque
from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from nebula import wire
from nebula.broker.kafka.connection import Caller, KafkaConnection
from nebula.broker.kafka.refusals import code_of
from nebula.model import Buffer
from nebula.records.batch import HEADER_SIZE, read_header

if TYPE_CHECKING:
    from nebula.broker.replicas.open_runs import OpenRun
    from nebula.kernel.reference import Answers
    from nebula.wire.bodies.core import ProduceAnswer


class AnsweredConnection(KafkaConnection, Protocol):
    """What those must know of a connection who owe it answers. `server.py` explains the members."""

    row: deque[Any]
    owed: int
    most_owed: int
    asked: float
    paused: bool
    transport: Any
    writable: Any

    @property
    def free_places(self) -> int: ...
    @property
    def shares_reads(self) -> bool: ...
    def caller(self, client_id: str | None) -> Caller: ...
    def dataReceived(self, data: bytes) -> None: ...
    def owe(self, slot: AnswerSlot) -> AnswerSlot: ...
    def slot_filled(self, slot: AnswerSlot, seconds: float) -> None: ...
    def flush(self) -> None: ...


class AnswerSender(Protocol):
    """Sends the answers of several clients together (`client_sockets.py`)."""

    def answered(self, answers: dict[AnsweredConnection, Answers], seconds: float) -> None: ...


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

    def __init__(self, connection: AnsweredConnection, answers: Answers, left: int = 0) -> None:
        """`left`: runs that are not committed yet; all, unless it is said. Each has to tell this slot."""
        frames, count, self._runs, self._version, self._headers = answers
        super().__init__(connection, count)
        self.chunks.append(frames)
        self._left = left or len(self._runs)

    def committed(self) -> None:
        """One of the runs is committed."""
        self._left -= 1
        if not self._left:
            self.done = True
            self.connection.slot_filled(self, perf_counter() - self.began)

    def lost(self, run: OpenRun, error: Exception) -> None:
        """Nobody knows whether `run` will be committed: its rows say so, and the batches behind them are refused alike."""
        number = self._runs.index(run)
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
            if not run.entered:
                row["base_offset"] = -1
            answers += wire.encode_response(0, self._version, serial, found)
            told = told[size:]
        place = topic.get("name") or topic.get("topic_id"), row["index"]
        self.connection.refused.note(place, header, code_of(error))
        self.chunks = [b"".join(answers)]
        self.committed()


class SharedAnswers:
    """The same for several clients that wait for the same runs, and for nothing else. It stands in the row of each of them.

    Nearly always all their answers leave together. Otherwise each client gets a slot of its own.
    """

    __slots__ = ("_apart", "_began", "_left", "_sockets", "answers")

    api = 0
    done = False
    """It is replaced before its answers leave."""

    def __init__(self, sockets: AnswerSender, runs: int, began: float) -> None:
        self.answers: dict[AnsweredConnection, Answers] = {}
        self._sockets = sockets
        self._began = began
        self._left = runs
        self._apart: list[RunAnswers] = []

    def committed(self) -> None:
        """One of the runs is committed."""
        for slot in self._apart:
            slot.committed()
        self._left -= 1
        if not (self._left or self._apart):
            self._sockets.answered(self.answers, perf_counter() - self._began)

    def lost(self, run: OpenRun, error: Exception) -> None:
        """Nobody knows whether `run` will be committed."""
        if not self._apart:
            self._apart = [self._part(*each) for each in self.answers.items() if each[0].open]
        for slot in self._apart:
            slot.lost(run, error)
        self._left -= 1

    def _part(self, connection: AnsweredConnection, answers: Answers) -> RunAnswers:
        """A slot for one client, in the place of this."""
        slot = connection.row[0] = RunAnswers(connection, answers, self._left)
        slot.began = self._began
        return slot
