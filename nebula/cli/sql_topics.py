"""Topics as DuckDB tables for `nebula sql`, and the conversions that DuckDB's types and names need in both directions.

DuckDB resolves an unknown table name to a Python variable, a system view or a file. To get ahead of that, each name in
the query that could be a topic first becomes a placeholder: a view of a table that no longer exists. Binding the view
fails with that table's name, and only then is the topic opened. So a column or string that happens to be named like a
topic reads nothing.
"""

import os
import re
from collections.abc import Callable, Iterator
from difflib import get_close_matches
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import click
import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from nebula.tables.column_types import MAX_DECIMAL_DIGITS
from nebula.tables.shapes import OWN
from nebula.tables.writing import unique_names

if TYPE_CHECKING:
    from nebula.cli.sql_export import GroupExport
    from nebula.client import NebulaClient
    from nebula.client.table_reading import TableBatches

CONFIG: dict[str, Any] = {"python_enable_replacements": False, "autoinstall_known_extensions": False}
PLACEHOLDERS = "nebula_placeholders"
"""The schema of the placeholders. It is searched after `main`, so a table that the query creates takes precedence."""
PLACEHOLDER = re.compile(r"nebula_placeholder_([0-9]+)_")
UNKNOWN_TABLE = re.compile(r'Table with name "?(.+?)"? does not exist')
SHOW_TABLES = re.compile(r"\s*show\s+tables\s*;?\s*", re.IGNORECASE)
BARE_NAME = re.compile(r"[\w.-]+")
INFINITY = (1 << 63) - 1
"""DuckDB's infinite timestamp, in microseconds."""
AS_TEXT = frozenset({"uhugeint", "bignum", "bit", "time with time zone", "interval"})
"""DuckDB types that lose their meaning in Arrow, or that CSV, JSON and Parquet do not have."""
Notify = Callable[[str], None]


def quoted(name: str) -> str:
    """A name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


class TopicCatalog:
    """Runs the statements of one query, and opens the topics that they read."""

    def __init__(
        self,
        client: NebulaClient,
        database: Any,
        text: str,
        options: dict[str, Any],
        notify: Notify,
        export: GroupExport | None,
    ) -> None:
        """:param options: arguments for `table_batches`."""
        self._export = export
        self._client = client
        self._database = database
        self._options = options
        self._notify = notify
        self._known = client.topics(internal=True)
        self._tokens = list(_tokens(text))
        self._placeholders: list[str] = []
        self.opened: dict[str, TableBatches] = {}
        """The opened topics, by lowercase table name."""

    def prepare(self) -> None:
        """Configure the database, and create the placeholders.

        :raises click.ClickException: an unquoted name would read a file.
        """
        if self._export is not None:
            self._export.check_query({token.lower() for quote, token in self._tokens if not quote})
        self._database.execute("set enable_progress_bar = false; set TimeZone = 'UTC'")
        self._database.execute(f"create schema {PLACEHOLDERS}; set search_path = 'main,{PLACEHOLDERS}'")
        for name in self._dotted_names():
            if os.path.isfile(name):
                raise click.ClickException(
                    f"{name} is ambiguous. Write \"{name}\" for a topic, or '{name}' for the file."
                )
        topics = {each.lower() for each in self._known}
        names = {
            name.lower(): name
            for quote, name in self._tokens
            if name.lower() in topics or (quote == '"' and "." in name)
        }
        self._placeholders = list(names.values())
        for number, name in enumerate(self._placeholders):
            placeholder = f"{PLACEHOLDERS}.nebula_placeholder_{number}_"
            self._database.execute(
                f"create table {placeholder}(x int); create view {PLACEHOLDERS}.{quoted(name)} as from {placeholder}; "
                f"drop table {placeholder}"
            )

    def _dotted_names(self) -> set[str]:
        """Names of several parts, such as `a.b`, with their parts joined."""
        names = set()
        name = ""
        for (_, before), (quote, token) in pairwise([("", ""), *self._tokens]):
            if (quote, token) != ("", "."):
                name = f"{name}.{token}" if before == "." else token
                if before == ".":
                    names.add(name)
        return names

    def run(self, statement: Any) -> Any:
        """The relation of a statement, or None if it has no result."""
        if SHOW_TABLES.fullmatch(statement.query):
            created = (
                "select table_name from information_schema.tables where table_catalog != 'temp' and "
                "table_schema = 'main'"
            )
            listing = f"select unnest(?::text[]) as name union {created} order by name"
            return self._database.sql(listing, params=[list(self._client.topics())])
        while True:
            try:
                return self._database.sql(statement)
            except duckdb.CatalogException as missing:
                placeholder = PLACEHOLDER.search(str(missing).partition("\n")[0])
                unknown = UNKNOWN_TABLE.search(str(missing))
                name = self._placeholders[int(placeholder[1])] if placeholder else unknown[1] if unknown else None
                if name is None or name.lower() in self.opened:
                    raise
            self._open(name)

    def report_unused_types(self) -> None:
        """Warn about a stated field that no topic has. Its name may be mistyped."""
        seen = {name.lower() for batches in self.opened.values() for name in batches._shape._found}
        for name in self._options["types"] or ():
            if seen and name.lower() not in seen:
                near = get_close_matches(name.lower(), seen, 1)
                self._notify(
                    f"--type {name}: no sampled record has this field." + (f" Did you mean {near[0]}?" if near else "")
                )

    def report_unread_topics(self) -> None:
        """Say which topics' columns the query has used without reading the records, as `describe` does."""
        for batches in self.opened.values():
            if batches._spans and not batches._has_begun:
                self._notify(f"{batches._topic}: the columns come from a sample; --thorough finds them in all records")

    def missing_column_hint(self) -> str:
        """Advice for a query that names a column which no topic has."""
        if self._options["values"] == "auto" and not all(each._shape._has_fields for each in self.opened.values()):
            return " Most sampled values are not JSON objects; --values json splits them into fields all the same."
        return "" if self._options["thorough"] else " Add --thorough to find rare fields too."

    def quoting_hint(self, text: str) -> str:
        """Advice for a query that did not parse, if it has a topic's name that needs quotes."""
        bare = BARE_NAME.findall(re.sub(r"\"[^\"]*\"|'[^']*'", " ", text))
        for name in bare:
            if name in self._known and (not name.isidentifier() or self._is_reserved(name)):
                return f' Put the name of the topic in double quotes: "{name}".'
        return ""

    def _is_reserved(self, name: str) -> bool:
        query = "from duckdb_keywords() where keyword_name = ? and keyword_category != 'unreserved'"
        return bool(self._database.execute(query, [name.lower()]).fetchall())

    def _open(self, name: str) -> None:
        topic = self._topic(name)
        options = self._options if self._export is None else self._options | self._export.begin(topic)
        batches = self._client.table_batches(topic, **options)
        if miscased := batches._shape.miscased():  # names in SQL ignore case, and so does --type
            types = {miscased.get(field, field): kind for field, kind in self._options["types"].items()}
            batches = self._client.table_batches(topic, **options | {"types": types})
        batches._shape.limit_decimals(MAX_DECIMAL_DIGITS)
        if self._export is not None:
            self._export.keep_types(batches, self._notify)
        for notice in batches._new_notices():
            self._notify(notice)
        self.opened[name.lower()] = batches
        self._database.register(name, TopicStream(batches, lambda text: self._notify(f"{topic}: {text}")))

    def _topic(self, name: str) -> str:
        """The topic that a table name stands for.
        SQL ignores case, so an exact match matters only if several topics fit."""
        fitting = sorted(each for each in self._known if each.lower() == name.lower())
        if len(fitting) > 1:
            exact = [each for each in fitting if any(each == token for _quote, token in self._tokens)]
            if len(exact) != 1:
                names = " and ".join(map(quoted, fitting))
                raise click.ClickException(
                    f"the topics {names} differ only by case. Name exactly one of them in a query."
                )
            return exact[0]
        if not fitting:
            near = [each for each in self._known if each.endswith(f".{name}")] or get_close_matches(
                name, self._known, 1
            )
            hint = f' Did you mean "{near[0]}"?' if near else ""
            if os.path.isfile(name):
                hint += f" To read the file, put its name in single quotes: '{name}'."
            raise click.ClickException(f"there is no topic {name!r}.{hint}")
        return fitting[0]


def _tokens(text: str) -> Iterator[tuple[str, str]]:
    """The quote character, if any, and the content of each token."""
    data = text.encode()
    starts = [at for at, _kind in duckdb.tokenize(text)]
    for start, end in pairwise([*starts, len(data)]):
        token = data[start:end].decode(errors="replace").strip()
        quote = token[:1] if token[:1] in ("'", '"') else ""
        yield quote, token[1:-1].replace(quote * 2, quote) if quote else token


class TopicStream:
    """A topic's batches as DuckDB can read them: with names that differ in more than case, and times in its range."""

    def __init__(self, batches: TableBatches, notify: Notify) -> None:
        self._batches = batches
        self._notify = notify
        self._renamed = self._renamed_type(pa.struct(batches.schema), "")
        self._schema = pa.schema({each.name: _in_microseconds(each.type) for each in self._renamed})

    def _renamed_type(self, kind: pa.DataType, path: str) -> pa.DataType:
        """All fields that collide are renamed.
        If one kept its name, a query for the other would silently read that one."""
        if pa.types.is_map(kind):
            return pa.map_(kind.key_type, self._renamed_type(kind.item_type, path))
        if pa.types.is_list(kind):
            return pa.list_(self._renamed_type(kind.value_type, path))
        if not pa.types.is_struct(kind):
            return kind
        names = unique_names([each.name for each in kind], lambda name, _seen: bool(path) or name not in OWN)
        changes = [f"{path}{old.name} is {path}{new}" for old, new in zip(kind, names, strict=True) if old.name != new]
        if changes:
            self._notify(f"SQL names ignore case, so fields are renamed: {', '.join(changes)}")
        return pa.struct(
            {new: self._renamed_type(old.type, f"{path}{new}.") for old, new in zip(kind, names, strict=True)}
        )

    def _column(self, column: pa.Array, field: pa.Field) -> pa.Array:
        wanted = _in_microseconds(field.type)
        if wanted == field.type:
            return column if column.type == wanted else column.view(wanted)
        counts = column.view(pa.int64())
        limit = INFINITY // 1000
        too_late = pc.greater(counts, limit)
        too_early = pc.less(counts, -limit)
        counts = pc.multiply(counts, 1000)
        if pc.any(pc.or_(too_late, too_early)).as_py():
            self._notify(f"times in {field.name} that are more than 292,000 years away are read as infinity")
            counts = pc.if_else(too_late, INFINITY, pc.if_else(too_early, -INFINITY, counts))
        return counts.view(wanted)

    def _converted(self) -> Iterator[pa.RecordBatch]:
        for batch in self._batches:
            yield pa.record_batch(
                list(map(self._column, batch.columns, self._renamed, strict=True)), schema=self._schema
            )

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self._schema, self._converted()).__arrow_c_stream__(requested_schema)


def _in_microseconds(kind: pa.DataType) -> pa.DataType:
    return pa.timestamp("us", kind.tz) if pa.types.is_timestamp(kind) and kind.unit == "ms" and kind.tz else kind


def exportable(relation: Any, form: str) -> Any:
    """A result in which each column has a type that the output format represents exactly."""
    types = [_exportable_type(each, form) for each in relation.types]
    if types == relation.types:
        return relation
    columns = enumerate(zip(relation.columns, relation.types, types, strict=True), 1)
    return relation.project(
        ", ".join(f"#{at}{'' if new == old else f'::{new}'} as {quoted(name)}" for at, (name, old, new) in columns)
    )


def _exportable_type(kind: Any, form: str) -> Any:
    if kind.id in AS_TEXT and (kind.id, form) != ("interval", "arrow"):
        return duckdb.sqltype("varchar")
    if kind.id == "hugeint" and form in ("arrow", "parquet"):  # it is labeled so anyway; the cast refuses a 39th digit
        return duckdb.decimal_type(MAX_DECIMAL_DIGITS, 0)
    if kind.id not in ("list", "array", "map", "struct"):
        return kind
    children = dict(kind.children[:1] if kind.id == "array" else kind.children)
    converted = {name: _exportable_type(each, form) for name, each in children.items()}
    if converted == children:
        return kind
    if kind.id == "struct":
        return duckdb.struct_type(converted)
    return duckdb.map_type(*converted.values()) if kind.id == "map" else duckdb.list_type(*converted.values())
