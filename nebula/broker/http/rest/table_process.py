"""The subprocess that produces responses in Arrow, Parquet, CSV or NDJSON, one after another. pyarrow is large and slow
to import, so nodes do not load it.

A first pass over the batches infers types that fit all records. If the batches are few, the process keeps them;
otherwise they are sent again.
"""

import base64
import gc
import math
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Any

from nebula.errors.client import InvalidArgument, RecordSchemaMismatch, TablesMissing
from nebula.model import NebulaError, TopicPartition
from nebula.records.aborted import AbortedBatches
from nebula.schemas import ParsedSchema, RegistryRefusal, SchemaText, parsed
from nebula.schemas.__main__ import serve
from nebula.tables import dedicate_process, need

if TYPE_CHECKING:
    from pyarrow import RecordBatch

    from nebula.tables.writing import TableWriter
    from nebula.wire import bodies

MAX_KEPT_BYTES = 16 << 20
"""The bytes of records that are kept in memory, so that they need not be read twice."""
SAMPLED_RECORDS = 200
"""The number of records of each piece from which the format of the values is detected."""
ESCAPED = "text that a spreadsheet would run as a formula gets a leading '; escape_formulas=false keeps the text"
STATUS: dict[type, int] = {InvalidArgument: 400, RecordSchemaMismatch: 422, TablesMissing: 501}


class TableTasks:
    """The tasks that the node can send: "begin", and then the public methods of `TableResponse`."""

    def __init__(self) -> None:
        self._response: TableResponse | None = None

    def do(self, task: str, *arguments: Any) -> Any:
        try:
            if task == "begin":
                self._response = TableResponse(*arguments)
                return None
            result = getattr(self._response, task)(*arguments)
            if task == "close":  # the process may wait for another response, and should hold no records meanwhile
                self._response = None
                gc.collect()
            return result
        except RegistryRefusal:
            raise
        except NebulaError as refused:
            raise RegistryRefusal(STATUS.get(type(refused), 500), str(refused)) from None


class TableResponse:
    """Builds one table from *pieces*, which are the arguments of `_raw_tables`."""

    def __init__(self, topic: str, form: str, limit: float, shape: dict[str, Any], schemas: dict[str, Any]) -> None:
        """:param schemas: as `SchemaRegistry.texts` returns them."""
        need()
        from nebula.tables.shapes import Shape

        self._topic, self._form, self._schemas = topic, form, schemas
        self._limit = self._left = limit
        self._kept: list[RecordBatch] | None = []
        """The records that are kept in memory; None once there were too many."""
        self._samples: list[RecordBatch] = []
        """Records outside an empty range."""
        self._parsed: dict[str, ParsedSchema] = {}
        self._escape_formulas: bool | None = shape.pop("escape_formulas")
        self._shape = Shape(topic, **shape, registered=self._schema if schemas else None, threads=False)

    @cached_property
    def _writer(self) -> TableWriter:
        """The writer, which fixes the column types when `settle` first uses it."""
        from nebula.tables.writing import TableWriter

        return TableWriter(self._form, self._shape.schema, escape_formulas=self._escape_formulas is not False)

    def _schema(self, name: int | str | None, subject: str, of_any_topic: bool) -> ParsedSchema | None:
        key = f"{subject.rpartition('-')[2]} {name}" if isinstance(name, int) else name or "latest"
        if of_any_topic and key not in self._schemas:
            key = f" {name}"
        if key not in self._parsed and (definition := self._schemas.get(key)):
            self._parsed[key] = parsed(SchemaText(definition[0], definition[1], tuple(map(tuple, definition[2]))))
        return self._parsed.get(key)

    def _raw_tables(
        self,
        index: int,
        first: int,
        end: int,
        times: list[int] | None,
        aborted: list[bodies.FetchResponseAbortedTransactions],
        data: str,
    ) -> Iterator[RecordBatch]:
        from nebula.tables.batches import raw_rows, within_times

        hidden = AbortedBatches(aborted).covers if aborted else None
        for raw, _behind in raw_rows(base64.b64decode(data), TopicPartition(self._topic, index), first, end, hidden):
            raw = within_times(raw, range(*times) if times else None)
            raw = raw.slice(0, int(min(len(raw), self._left)))
            self._left -= len(raw)
            if len(raw):
                yield raw

    def look(self, *piece: Any) -> tuple[str, float]:
        """Widen the inferred types to fit a piece.

        Returns no bytes, and the number of records that are still wanted.
        """
        for raw in self._raw_tables(*piece):
            if self._kept is None:
                self._widen(raw)
            else:
                self._kept.append(raw)
                if sum(each.nbytes for each in self._kept) > MAX_KEPT_BYTES:
                    self._infer_types(self._kept)
                    self._kept = None
        return "", self._left

    def begin_second_look(self) -> bool:
        """Prepare a second pass over a large range if the types need one, and return whether they do."""
        if self._kept is not None or not self._shape.has_inferred_decimals:
            return False
        self._left = self._limit
        return True

    def is_empty(self) -> bool:
        """Whether the range has no records, so that `sample` must supply some."""
        return self._kept == []

    def sample(self, *piece: Any) -> tuple[str, float]:
        """Like `look`, for records that only determine the columns."""
        self._left = SAMPLED_RECORDS
        self._samples += self._raw_tables(*piece)
        return "", math.inf if sum(each.nbytes for each in self._samples) < MAX_KEPT_BYTES else 0

    def _infer_types(self, raws: list[RecordBatch]) -> None:
        self._shape.find([raw.slice(0, SAMPLED_RECORDS) for raw in raws or self._samples])
        for raw in raws:
            self._widen(raw)
        for raw in raws if self._shape.has_inferred_decimals else ():
            self._widen(raw)

    def _widen(self, raw: RecordBatch) -> None:
        if self._shape.widened(raw) is None:
            self._shape.rows(raw)  # report an invalid record before the response begins

    def settle(self) -> tuple[str, bool, list[str]]:
        """End the type inference. Returns the first bytes, whether the pieces must be sent again,
        and notices for the user."""
        if self._kept is not None:
            self._infer_types(self._kept)
        self._left = self._limit
        first, again = self._encode_rows(self._kept or ()), self._kept is None
        # The notices are sent before the records of a large range are written.
        may_escape = self._form == "csv" and self._escape_formulas is None and (again or self._writer.escaped)
        return first, again, [*([ESCAPED] if may_escape else []), *self._shape.notices()]

    def write(self, *piece: Any) -> tuple[str, float]:
        """Encode a piece. Returns its bytes in base64, and the number of records that are still wanted."""
        return self._encode_rows(self._raw_tables(*piece)), self._left

    def _encode_rows(self, raws: Iterable[RecordBatch]) -> str:
        return base64.b64encode(b"".join(self._writer.write(self._shape.rows(raw)) for raw in raws)).decode()

    def close(self) -> str:
        """Finish the table, and return its last bytes in base64."""
        return base64.b64encode(self._writer.close()).decode()


if __name__ == "__main__":
    dedicate_process()  # with Arrow's own memory pool, the process would exceed this limit
    serve(TableTasks().do, memory=2 << 30, task_s=60.0, idle_s=None)
