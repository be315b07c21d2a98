"""Gives the columns of raw records their types, and splits values into a column for each field.

JSON is read a batch at a time (`json_reading`). A batch that cannot be read that way is split until the parts are
small, and those are read record by record, which finds wider types or identifies the invalid record. Values with a
schema are always read record by record. `text_types` then converts the text that holds only numbers or times.
"""

import json
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cached_property
from itertools import groupby
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nebula.errors.client import InvalidArgument, RecordSchemaMismatch
from nebula.schemas import ParsedSchema, RegistryRefusal, UndecodableValue
from nebula.schemas.values import (
    RESHAPED,
    NanosecondTime,
    declared_form,
    decode_value,
    is_reshaped,
    may_be_long,
    parse_framing,
)
from nebula.tables.column_types import (
    BYTES,
    FLOAT64,
    FOUND,
    INT64,
    MAX_DEPTH,
    NANOSECOND_YEARS,
    TEXT,
    TIME,
    DeclaredKinds,
    arrow_type_of,
    has_decimals,
    has_times,
    kind_of,
    merge_kind,
    stated_types,
    wider_kind,
    with_large_ints,
    with_units,
)
from nebula.tables.conversion import MAX_COLUMNS, as_cell_text, nanoseconds, row_converter
from nebula.tables.json_reading import leaves, read_batch, read_object, read_value, with_rounded_fractions
from nebula.tables.text_types import OTHER, TextForm, TextKind, TextTypes, text_kind
from nebula.tables.writing import NANOSECONDS

Registered = Callable[[int | str | None, str, bool], ParsedSchema | None]
"""Finds the schema of an id or guid, or without one the newest.
It also gets the subject, and whether another topic's schema will do."""
VALUES, INVALID_POLICIES = ("auto", "json", "schema", "text", "bytes"), ("error", "skip", "keep")
OWN = ("_partition", "_offset", "_time", "_key", "_headers", "_value", "_error")
FEW, SPLIT_PARTS = 128, 16
"""The maximum number of rows that Python reads one by one, and the number of parts into which more are split."""
VALUES_ARE_TEXT = "_value is the stored text, and sorts as text; to compare numbers, cast it"
UNREADABLE = (ValueError, TypeError, ArithmeticError, RecursionError, pa.ArrowException)


class Shape:
    """The columns of one topic's table.
    `find` infers `schema` from a sample, and `rows` then returns tables with that schema."""

    def __init__(
        self,
        topic: str,
        *,
        values: str | Callable[[bytes], Any] = "auto",
        types: Mapping[str, Any] | None = None,
        columns: Mapping[str, Any] | pa.Schema | None = None,
        on_invalid: str = "error",
        round_fractions: bool = False,
        as_declared: bool | None = None,
        registered: Registered | None = None,
        threads: bool = True,
    ) -> None:
        """`NebulaClient.table` explains the arguments.

        :param threads: JSON is read on all cores.
        :raises InvalidArgument: an argument is invalid.
        """
        _require_choice("values", "auto" if callable(values) else values, VALUES)
        _require_choice("on_invalid", on_invalid, INVALID_POLICIES)
        if types is not None and columns is not None:
            raise InvalidArgument(
                "columns and types cannot be combined: columns specifies all fields, and types only some"
            )
        self._stated = stated_types("types" if columns is None else "columns", types if columns is None else columns)
        given = types if columns is None else columns
        self._any_unit = [
            name for name in self._stated if isinstance(given, Mapping) and str(given[name]).lower() == "timestamp"
        ]
        """Fields stated as "timestamp" without a unit. They get the coarsest unit that holds their values."""
        self._max_decimal_digits = 76
        if self._stated and values in ("text", "bytes"):
            raise InvalidArgument(f"with values={values!r} there are no fields: omit their types")
        self._topic, self._on_invalid, self.registered, self._threads = topic, on_invalid, registered, threads
        self._requested_format, self._values = values, values
        self._round_fractions = round_fractions
        self._as_declared = as_declared
        self._has_reshaped_schema = False
        self._infers_types = columns is None
        self._found: dict[str, Any] = {}
        """The fields that were seen: None, a type, a list with the kind of its items, a map's pair of kinds,
        or a dict like this one."""
        self._declared: dict[object, set[str]] = {}
        """For each schema or message type seen, the fields whose types it declares."""
        self._typed_by_schema: set[str] = set()
        """The fields of Avro and Protobuf schemas. Those have types for numbers and times, so their text is text."""
        self._texts = TextTypes()
        self._are_values_numbers = False
        self._plain = {"key": TEXT, "header": TEXT, "value": BYTES if values == "bytes" else TEXT}
        self._keys_have_schemas: bool | None = False if values in ("text", "bytes") else None
        """None until a key has been seen. With text and bytes, records are returned as they are stored."""
        self._fitting_schemas: set[object] = set()
        """The schemas and message types that inference has not seen, and that would change no column."""
        self._has_seen_json = False
        """Whether inference has read a JSON value in Python, as it reads all values beside those with a schema."""
        self._evolutions: dict[object, tuple[dict[str, str], dict[str, Any]]] = {}
        self._time_fields: dict[object, dict[str, Any]] = {}
        self._protobuf_times: set[str] = set()
        """The fields that have a Timestamp of Protobuf somewhere.
        Only their values tell whether they need nanoseconds."""
        self._far_times: set[str] = set()
        """The paths of the fields that had a time outside NANOSECOND_YEARS."""
        self.changes = 0
        """The number of times that `widened` has changed a type."""
        self.has_values = False
        """Whether `widened` has seen a record that is not a tombstone."""
        self.skipped = 0
        """The number of invalid records that were skipped."""
        self._build_schema()

    # ── inference ──

    def may_name_schemas(self, sample: Sequence[pa.RecordBatch]) -> bool:
        """Whether records like these need `registered`."""
        return self._requested_format == "schema" or self._needs_latest(sample) or any(map(may_be_framed, sample))

    def _needs_latest(self, sample: Sequence[pa.RecordBatch]) -> bool:
        """Whether the sample has no values, so that only the topic's newest schema can determine the columns."""
        wanted = self._infers_types and self._requested_format in ("auto", "schema")
        return wanted and all(raw["value"].null_count == len(raw) for raw in sample)

    def find(self, sample: Iterable[pa.RecordBatch]) -> None:
        """Infer the format of the values, and their types, from a sample."""
        batches = list(sample)
        if self._requested_format == "auto":
            kinds = Counter(
                self._kind(value, "value", headers) for raw in batches for value, headers in _cells(raw, "value")
            )
            has_fields = self._stated or 2 * (kinds["json"] + kinds["schema"]) >= max(1, kinds.total())
            self._values = "text" if not has_fields else "schema" if kinds["schema"] else "json"
        if self.registered and self._needs_latest(batches) and (latest := self._schema(None, f"{self._topic}-value")):
            self._values = "schema"
            with suppress(*UNREADABLE):  # a file of Protobuf may have no message
                self._declare(latest, b"\0")
        if self._keys_have_schemas is None:
            self._keys_have_schemas = self._have_keys_schemas(batches)
        self._build_schema()
        if self._requested_format == "auto" and not self._has_fields and batches:
            texts = _as_text(pa.concat_arrays([raw["value"] for raw in batches]))
            self._are_values_numbers = texts is not None and text_kind(texts).form is TextForm.NUMBER
        for raw in batches:
            self.widened(raw)
        for raw in batches if self.has_inferred_decimals else ():
            self.widened(raw)

    def _have_keys_schemas(self, batches: Iterable[pa.RecordBatch]) -> bool | None:
        """Whether all keys of these records have a schema. None if they have no keys."""
        with_keys = [raw for raw in batches if raw["key"].null_count < len(raw)]
        kinds = (self._kind(key, "key", headers) for raw in with_keys for key, headers in _cells(raw, "key"))
        return self.registered is not None and all(kind == "schema" for kind in kinds) if with_keys else None

    @property
    def has_inferred_decimals(self) -> bool:
        """Whether `widened` must see the records twice.
        Numbers before the first long one, or before the first one in a string, have not set the scale."""
        declared = set(self._stated).union(*self._declared.values())
        inferred = (each.type for each in self._fields if each.name not in declared)
        return self._texts.has_missed_cells or any(map(has_decimals, inferred))

    def _kind(self, data: bytes, part: str, headers: Sequence[tuple[str, bytes | None]]) -> str:
        try:
            if data.lstrip()[:1] == b"{":
                read_object(data)
                return "json"
            if self.registered is not None:
                self._by_schema(data, part, headers)
                return "schema"
        except UNREADABLE:
            pass
        return "other"

    def _by_schema(
        self, data: bytes, part: str, headers: Sequence[tuple[str, bytes | None]], widen: bool | None = None
    ) -> tuple[Any, Container[str]]:
        """Decode a key or value with its schema.

        :param widen: True records and returns the fields whose types it declares. False requires that the columns
            have types which hold those. None ignores the columns.
        """
        framed = parse_framing(data, headers, part)
        if framed is None or self.registered is None:
            raise ValueError(f"its {part} {data[:20]!r} is not JSON, and does not refer to a known schema")
        schema = self._schema(framed[0], f"{self._topic}-{part}", not may_be_long(data))
        if schema is None:
            raise ValueError(f"schema {framed[0]} is unknown")
        if schema.kind == "JSON":
            if widen is not None:
                self._admit_json(widen)
            return read_value(framed[1]), self._declare(schema, b"") if widen else ()
        try:
            found = decode_value(schema, framed[1])
        except UndecodableValue as error:
            raise ValueError(str(error)) from None
        if schema.kind == "AVRO" and isinstance(found, dict):
            for name, kind in self._avro_times(schema).items():
                if name in found:
                    found[name] = with_units(kind, found[name])
        renamed, defaults = self._evolution(schema) if part == "value" else ({}, {})
        if renamed or defaults:
            found = {renamed.get(name, name): each for name, each in found.items()} | defaults
        if widen is False:
            self._require_fitting_types(schema, framed[1])
        return found, self._declare(schema, framed[1]) if widen else ()

    def _require_fitting_types(self, schema: Any, payload: bytes) -> None:
        """:raises ValueError: inference has not seen this schema, and would have chosen other types with it.
        A value can seem to fit all the same, as a double does in a column of float32."""
        message = _message_type(schema, payload)
        if (key := message or schema) in self._declared or key in self._fitting_schemas:
            return
        for name, kind in self._declared_kinds(schema, message).items():
            known = self._found.get(name)
            before, after = (arrow_type_of(each, self._max_decimal_digits) for each in (known, wider_kind(known, kind)))
            if name not in self._stated and before != after:
                raise ValueError(f"its schema gives {name!r} the type {after}, unlike the records that were sampled")
        self._fitting_schemas.add(key)

    def _admit_json(self, widen: bool) -> None:
        """:raises ValueError: the types come from Avro or Protobuf alone, so they would round or misread JSON."""
        self._has_seen_json |= widen
        if not self._has_seen_json and self._values == "schema" and self._typed_by_schema:
            raise ValueError("its value is JSON, unlike the records that were sampled")

    def _schema(self, name: int | str | None, subject: str, of_any_topic: bool = False) -> ParsedSchema | None:
        schema = self.registered(name, subject, of_any_topic) if self.registered else None
        if schema is None or not is_reshaped(schema):
            return schema
        self._has_reshaped_schema = True
        return declared_form(schema) if self._as_declared else schema

    def _avro_times(self, schema: Any) -> dict[str, Any]:
        """The kinds of an Avro schema's fields that contain timestamps."""
        if schema not in self._time_fields:
            kinds = DeclaredKinds(self._as_declared).fields(schema.definition, None)
            self._time_fields[schema] = {name: kind for name, kind in kinds.items() if has_times(kind)}
        return self._time_fields[schema]

    @cached_property
    def _newest(self) -> Any:
        """The newest schema of the topic's values, if it has one that can be parsed."""
        with suppress(RegistryRefusal):
            return self._schema(None, f"{self._topic}-value")
        return None

    def _evolution(self, schema: Any) -> tuple[dict[str, str], dict[str, Any]]:
        """The new names of an old Avro schema's fields, and the defaults of the fields that it lacks."""
        if schema not in self._evolutions:
            evolves = schema.kind == "AVRO" and self._newest not in (None, schema) and self._newest.kind == "AVRO"
            self._evolutions[schema] = self._newest.evolution(schema) if evolves else ({}, {})
        return self._evolutions[schema]

    def _declare(self, schema: Any, payload: bytes) -> set[str]:
        """Record the types that a schema declares, once. Return the fields whose types no value can widen."""
        if schema.kind == "JSON" and schema not in self._declared:
            from nebula.tables.json_schema_types import JsonSchemaKinds

            self._add_declared(JsonSchemaKinds(self._texts).fields(schema))
            self._declared[schema] = set()
        message = _message_type(schema, payload)
        if (message or schema) not in self._declared:
            kinds = self._declared_kinds(schema, message)
            self._add_declared(kinds)
            self._typed_by_schema.update(kinds)
            if message is not None:
                self._protobuf_times |= {name for name, kind in kinds.items() if has_times(kind)}
            # A union of long and double is float64 only as long as that rounds no value.
            self._declared[message or schema] = {name for name, kind in kinds.items() if kind not in (None, FLOAT64)}
        return self._declared[message or schema]

    def _declared_kinds(self, schema: Any, message: Any) -> dict[str, Any]:
        """The kinds of the fields of an Avro schema or a Protobuf message, as the newest schema names them."""
        kinds = DeclaredKinds(self._as_declared).fields(schema.definition if schema.kind == "AVRO" else None, message)
        renamed, defaults = self._evolution(schema)
        if renamed or defaults:
            newest = DeclaredKinds(self._as_declared).fields(self._newest.definition, None)
            kinds = {renamed.get(name, name): each for name, each in kinds.items()}
            kinds |= {name: newest[name] for name in defaults}
        return kinds

    def _add_declared(self, kinds: dict[str, Any]) -> None:
        self._check_column_count(kinds)
        for name, kind in kinds.items():
            self._found[name] = None if name in self._stated else wider_kind(self._found.get(name), kind)

    def _converts_text(self, name: str) -> bool:
        return name not in self._stated and name not in self._typed_by_schema

    def _build_schema(self) -> None:
        """Build the schema from the types found so far."""
        self._has_fields = self._values not in ("auto", "text", "bytes")
        found = {name: arrow_type_of(kind, self._max_decimal_digits) for name, kind in self._found.items()}
        self._fields = pa.schema({**found, **self._stated} if self._has_fields else {})
        pair = pa.struct([("name", TEXT), ("value", self._plain["header"])])
        column_types = dict(zip(OWN, (pa.int32(), INT64, TIME, self._plain["key"], pa.list_(pair)), strict=False))
        taken = {*OWN, *self._fields.names}
        for field in self._fields:
            name = field.name
            while field.name in OWN and name in taken:
                name += "_"
            taken.add(name)
            converts = self._converts_text(field.name)
            column_types[name] = self._texts.type_of(field.type, (field.name,)) if converts else field.type
        if not self._has_fields:
            column_types["_value"] = self._plain["value"]
        if self._on_invalid == "keep":
            column_types |= {"_value": column_types.get("_value", BYTES), "_error": TEXT}
        self.schema = pa.schema(column_types)

    def limit_decimals(self, digits: int) -> None:
        """Give no inferred decimal more digits than this. A record whose value needs more is then invalid."""
        self._max_decimal_digits = digits
        self._build_schema()

    def saved_types(self) -> bytes:
        """The types for `restore_types`, as an Arrow schema. A field that has had no value will stay text."""
        texts = [(path, OTHER if kind.type == TEXT else kind) for path, kind in self._texts.kinds.items()]
        facts = {
            "has_fields": self._has_fields,
            "texts": texts,
            "typed_by_schema": sorted(self._typed_by_schema),
            "binary": [part for part, kind in self._plain.items() if kind == BYTES],
        }
        return bytes(self._fields.with_metadata({"nebula": json.dumps(facts)}).serialize())

    def restore_types(self, saved: bytes) -> None:
        """Replace the inferred types with those of an earlier table. `widened` continues from them."""
        fields = pa.ipc.read_schema(pa.py_buffer(saved))
        facts = json.loads(fields.metadata[b"nebula"])
        self._found = {each.name: None if each.name in self._stated else kind_of(each.type) for each in fields}
        self._declared, self._texts = {}, TextTypes()
        self._texts.kinds = {tuple(path): TextKind(TextForm(form), *rest) for path, (form, *rest) in facts["texts"]}
        self._typed_by_schema = set(facts["typed_by_schema"])
        is_binary = facts["binary"] + ["value"] * (self._requested_format == "bytes")
        self._plain = {part: BYTES if part in is_binary else TEXT for part in self._plain}
        if self._requested_format == "auto" and not self._stated and facts["has_fields"] != self._has_fields:
            self._values = "json" if facts["has_fields"] else "text"
        self._build_schema()

    def miscased(self) -> dict[str, str]:
        """The stated names that no record has, each with a field of the records that differs from it only by case."""
        fields = {name.lower(): name for name in self._found if name not in self._stated}
        return {
            name: fields[name.lower()] for name in self._stated if name not in self._found and name.lower() in fields
        }

    def notices(self) -> list[str]:
        """Notices for the user about the columns."""
        if not self._has_fields:
            return [VALUES_ARE_TEXT] if self._are_values_numbers else []
        notices = [
            f"no record has the field {name!r}; did you mean {suggestion!r}?"
            for name, suggestion in self.miscased().items()
        ]
        notices += self._texts.notices()
        if self._has_reshaped_schema and self._as_declared is None:
            notices.append(RESHAPED.format(option="the option as_declared (--as-declared)"))
        for name, column in zip(self._found, self.schema.names[5:], strict=False):
            if name != column:
                notices.append(f"the field {name!r} is the column {column!r}, because its name is reserved")
        return notices

    def widened(self, raw: pa.RecordBatch) -> pa.Table | None:
        """Like `rows`, but widen the inferred types to fit these records. None if the types changed, or an invalid
        record is not allowed.
        """
        before = self.schema, self._fields
        self.has_values |= raw["value"].null_count < len(raw)
        if self._keys_have_schemas is None:
            self._keys_have_schemas = self._have_keys_schemas([raw])
        pairs = raw["headers"].flatten()
        is_value_fixed = self._has_fields or self._requested_format != "auto"
        is_fixed = {"key": bool(self._keys_have_schemas), "header": False, "value": is_value_fixed}
        for part, column in (("key", raw["key"]), ("header", pairs.field("value")), ("value", raw["value"])):
            if not is_fixed[part] and self._plain[part] == TEXT and _as_text(column) is None:
                self._plain[part] = BYTES
                self._build_schema()
        invalid: dict[int, str] = {}
        parts = self._widen_fields(raw, invalid) if self._has_fields else []
        if (self.schema, self._fields) != before:
            self.changes += 1
            if self.has_inferred_decimals:
                self._widen_fields(raw, {})
            return None
        try:
            return self._join_columns(raw, parts, invalid)
        except RecordSchemaMismatch:
            return None

    def _widen_fields(self, raw: pa.RecordBatch, invalid: dict[int, str]) -> list[pa.Table]:
        parts = self._decode_parts(raw, 0, invalid, True)
        for _schema, run in groupby(parts, lambda part: part.schema):
            table = pa.concat_tables(run)
            for name in filter(self._converts_text, table.column_names):
                self._texts.widen(table[name].combine_chunks(), (name,))
        self._build_schema()
        return parts

    # ── converting ──

    def rows(self, raw: pa.RecordBatch) -> pa.Table:
        """Records as a table with `schema`.

        :raises RecordSchemaMismatch: one does not fit, and should neither be skipped nor kept.
        """
        invalid: dict[int, str] = {}
        return self._join_columns(raw, self._decode_parts(raw, 0, invalid, False) if self._has_fields else [], invalid)

    def _decode_parts(self, raw: pa.RecordBatch, at: int, invalid: dict[int, str], widen: bool) -> list[pa.Table]:
        """Decode the fields of the records starting at row `at`. `invalid` collects the reason for each invalid row."""
        if not len(raw):
            return []
        if self._values == "json":
            table = read_batch(raw["value"], self._fields, self._stated, not self._infers_types, self._threads)
            if table is not None:
                if widen and self._infers_types:
                    self._note_large_ints(table)
                return [table]
            if len(raw) > FEW:
                step = max(FEW, -(-len(raw) // SPLIT_PARTS))
                starts = range(0, len(raw), step)
                return [
                    part
                    for start in starts
                    for part in self._decode_parts(raw.slice(start, step), at + start, invalid, widen)
                ]
        return [self._read_by_python(raw, at, invalid, widen)]

    def _note_large_ints(self, table: pa.Table) -> None:
        """Remember the fields that could not become float64 if a later record has a fraction."""
        for name, kind in self._found.items():
            if name not in self._stated:
                self._found[name] = with_large_ints(kind, leaves(table[name]))

    def _refine_time_units(self, objects: list[dict[str, Any]]) -> None:
        for name in self._any_unit:
            for found in objects:
                with suppress(*UNREADABLE):
                    unit = self._stated[name].unit
                    if name in found and (time_ns := nanoseconds(found[name])) % NANOSECONDS[unit]:
                        self._stated[name] = pa.timestamp("ns" if time_ns % NANOSECONDS["us"] else "us", "UTC")

    def _read_by_python(self, raw: pa.RecordBatch, at: int, invalid: dict[int, str], widen: bool) -> pa.Table:
        objects: list[dict[str, Any]] = []
        widens_types = widen if self._infers_types else None
        for row, (value, headers) in enumerate(zip(raw["value"].to_pylist(), _headers(raw), strict=True), at):
            try:
                found = {} if value is None else self._decode_value(value, headers, widens_types)
            except UNREADABLE as error:
                found, invalid[row] = {}, _describe_error(error)
            objects.append(found)
        if widen:
            self._refine_time_units(objects)
            self._build_schema()
        convert_row = row_converter(self._fields, self._stated, ignore_unknown=not self._infers_types)
        for row, found in enumerate(objects):
            try:
                objects[row] = convert_row(found)
            except UNREADABLE as error:
                objects[row], invalid[at + row] = {}, _describe_error(error)
        return pa.Table.from_struct_array(_array(objects, pa.struct(self._fields), at, invalid))

    def _decode_value(
        self, value: bytes, headers: Sequence[tuple[str, bytes | None]], widen: bool | None
    ) -> dict[str, Any]:
        """:param widen: as for `_by_schema`."""
        declared: Container[str] = ()
        if callable(self._values):
            try:
                found = self._values(value)
            except Exception as error:  # third-party code
                raise ValueError(f"its value cannot be decoded: {error!r}") from error
        elif value[:1] == b"\0" or (headers and any(name == "__value_schema_id" for name, _content in headers)):
            found, declared = self._by_schema(value, "value", headers, widen)
        else:
            found = read_object(value)
            if widen is not None:
                self._admit_json(widen)
        fields = found if isinstance(found, dict) else {"value": found}
        if self._round_fractions:
            fields = {
                name: each if name in self._stated else with_rounded_fractions(each) for name, each in fields.items()
            }
        if widen:
            for name in self._protobuf_times & fields.keys():
                self._found[name] = self._with_times(self._found.get(name), fields[name], name)
            self._infer_fields(
                {name: each for name, each in fields.items() if name not in declared} if declared else fields
            )
        return fields

    def _with_times(self, kind: Any, value: Any, path: str) -> Any:
        """A Protobuf field's kind, with a unit for its times that holds this value too.
        No unit holds nanoseconds in the year 1."""
        if isinstance(kind, dict) and isinstance(value, dict):
            return {name: self._with_times(each, value.get(name), f"{path}.{name}") for name, each in kind.items()}
        if isinstance(kind, list | tuple) and isinstance(value, list | dict):
            item = kind[-1]
            for each in value.values() if isinstance(value, dict) else value:
                item = self._with_times(item, each, path)
            return type(kind)([*kind[:-1], item])
        if not isinstance(value, datetime) or kind is None:
            return kind
        if value.year not in NANOSECOND_YEARS:
            self._far_times.add(path)
        if hasattr(value, "nanosecond") or kind == FOUND[NanosecondTime]:
            return TEXT if path in self._far_times else wider_kind(kind, FOUND[NanosecondTime])
        return kind

    def _check_column_count(self, found: dict[str, Any]) -> None:
        if len(self._found) + len(found) > MAX_COLUMNS and len(self._found.keys() | found.keys()) > MAX_COLUMNS:
            raise ValueError(
                f"with its fields the table would have more than {MAX_COLUMNS} columns; "
                "specify the columns that you need"
            )

    def _infer_fields(self, found: dict[str, Any]) -> None:
        self._check_column_count(found)
        for name, value in found.items():
            if name not in self._found:
                name.encode()  # JSON can encode a lone surrogate
            self._found[name] = None if name in self._stated else merge_kind(self._found.get(name), value, MAX_DEPTH)

    def _join_columns(self, raw: pa.RecordBatch, parts: list[pa.Table], invalid: dict[int, str]) -> pa.Table:
        """Join the records' own columns with the decoded fields, and apply the policy for invalid records."""
        times = raw["time"]
        if len(raw) and pc.min(times).as_py() < 0:
            times = pc.if_else(pc.equal(times, -1), None, times)
        columns = [
            raw["partition"],
            raw["offset"],
            times.view(TIME),
            self._keys(raw, invalid),
            self._header_lists(raw, invalid),
        ]
        if self._has_fields:
            fields = pa.concat_tables(parts) if parts else self._fields.empty_table()
            columns += [self._field_column(name, fields[name], invalid) for name in self._fields.names]
        else:
            columns.append(self._plain_column(raw["value"], "value", invalid))
        if invalid and self._on_invalid == "error":
            row = min(invalid)
            raise RecordSchemaMismatch(
                f"offset {raw['offset'][row]} of {self._topic}-{raw['partition'][row]}: {invalid[row]}"
            )
        errors = pa.array([invalid.get(row) for row in range(len(raw))], TEXT) if invalid else pa.nulls(len(raw), TEXT)
        if self._on_invalid == "keep":
            if self._has_fields:
                columns.append(pc.if_else(errors.is_valid(), raw["value"], None))
            columns.append(errors)
        table = pa.Table.from_arrays(columns, schema=self.schema)
        if invalid and self._on_invalid == "skip":
            self.skipped += len(invalid)
            return table.filter(errors.is_null())
        return table

    def _field_column(self, name: str, column: pa.ChunkedArray, invalid: dict[int, str]) -> pa.Array | pa.ChunkedArray:
        if not self._converts_text(name) or self._texts.is_final(column.type, (name,)):
            return column
        # Without a policy for invalid records, the first one ends the search.
        return self._texts.converted(column.combine_chunks(), (name,), invalid, self._on_invalid != "error")

    def _plain_column(self, column: pa.Array, part: str, invalid: dict[int, str]) -> pa.Array:
        """Bytes as they are, or as text."""
        if self._plain[part] == BYTES:
            return column
        if (text := _as_text(column)) is not None:
            return text
        why = ", unlike the records that were sampled"
        if part == "value" and self._requested_format == "text":
            why = '; for binary values, use values="bytes" (--values bytes)'
        return _array(column.to_pylist(), TEXT, 0, invalid, f"its {part} is not text{why}")

    def _keys(self, raw: pa.RecordBatch, invalid: dict[int, str]) -> pa.Array:
        if self._keys_have_schemas is None and self._have_keys_schemas([raw]):
            for row in pc.indices_nonzero(raw["key"].is_valid()).to_pylist():
                invalid[row] = "its key has a schema, unlike the records that were sampled"
        if not self._keys_have_schemas:
            return self._plain_column(raw["key"], "key", invalid)
        keys: list[str | None] = []
        for row, (key, headers) in enumerate(zip(raw["key"].to_pylist(), _headers(raw), strict=True)):
            try:
                keys.append(None if key is None else as_cell_text(self._by_schema(key, "key", headers)[0]))
            except UNREADABLE as error:
                keys.append(None)
                invalid[row] = _describe_error(error)
        return _array(keys, TEXT, 0, invalid)

    def _header_lists(self, raw: pa.RecordBatch, invalid: dict[int, str]) -> pa.Array:
        wanted = self.schema.field("_headers").type
        try:
            return raw["headers"].cast(wanted)
        except pa.ArrowInvalid:
            return _array(
                _headers(raw), wanted, 0, invalid, "a header is not text, unlike the records that were sampled"
            )


def _require_choice(name: str, chosen: str, known: Sequence[str]) -> None:
    if chosen not in known:
        raise InvalidArgument(f"{name} is {chosen!r}; it should be one of {', '.join(known)}")


def may_be_framed(raw: pa.RecordBatch) -> bool:
    """Whether a key or a value of these records may refer to a schema."""
    framed = (raw[part].filter(pc.starts_with(raw[part], "\0")) for part in ("key", "value"))
    return any(pc.greater(pc.binary_length(cells), 4).true_count for cells in framed) or bool(
        pc.ends_with(raw["headers"].flatten().field("name"), "_schema_id").true_count
    )


def _message_type(schema: Any, payload: bytes) -> Any:
    """The descriptor of a Protobuf value's message; None for other schemas."""
    return schema.message_type(payload)[0] if hasattr(schema, "message_type") else None


def _headers(raw: pa.RecordBatch) -> list[list[tuple[str, bytes | None]]]:
    if not len(raw["headers"].flatten()):
        return [[]] * len(raw)
    return [
        [(pair["name"].decode(errors="replace"), pair["value"]) for pair in row] for row in raw["headers"].to_pylist()
    ]


def _cells(raw: pa.RecordBatch, part: str) -> list[tuple[bytes, list[tuple[str, bytes | None]]]]:
    """The keys or values that are not null, each with its record's headers."""
    return [each for each in zip(raw[part].to_pylist(), _headers(raw), strict=True) if each[0] is not None]


def _as_text(column: pa.Array) -> pa.Array | None:
    try:
        return column.cast(TEXT)
    except pa.ArrowInvalid:
        return None


def _array(objects: list[Any], kind: pa.DataType, at: int, invalid: dict[int, str], why: str = "") -> pa.Array:
    """Objects as a column, with null for those that Arrow refuses. `invalid` collects their rows, counted from `at`."""
    try:
        return pa.array(objects, kind)
    except UNREADABLE as error:
        if len(objects) == 1:
            invalid.setdefault(at, why or _describe_error(error))
            return pa.nulls(1, kind)
    half = len(objects) // 2
    return pa.concat_arrays(
        [_array(objects[:half], kind, at, invalid, why), _array(objects[half:], kind, at + half, invalid, why)]
    )


def _describe_error(error: Exception) -> str:
    reason = "its value is nested too deeply" if isinstance(error, RecursionError) else str(error)[:300]
    return reason.encode(errors="replace").decode()
