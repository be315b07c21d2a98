"""The rows of the CLI: `produce`, `consume`, `sql` and `backup`."""

import csv
import io
import json
import shutil
from collections.abc import Iterator
from functools import partial

import confluent_kafka
import duckdb

from features.inputs import compact
from features.scene import Row, Scene, Side, line_of


def command_rows(s: Scene) -> Iterator[Row]:
    text, table = s.file(map(b"|".join, s.rows)), s.folder / "table.csv"
    with table.open("w", newline="") as file:
        csv.writer(file).writerows([s.values[0], *map(dict.values, s.values)])
    for options, path, parser, parse in (
        ("-K |", text, "split", lambda file: (line.split("|") for line in file)),
        ("-J", s.record_lines, "json", lambda file: (json.loads(line).values() for line in file)),
        ("--csv", table, "csv", lambda file: ((None, compact(row)) for row in csv.DictReader(file))),
    ):
        produce = partial(s.command, "produce", s.sink, path, *options.split())
        peer = Side(
            f"{parser} and confluent-kafka",
            lambda path=path, parse=parse: s.peer_produce(parse(io.StringIO(path.read_text()))),
        )
        yield Row(Side(f"produce {options}", partial(s.added, produce)), peer, s.count)

    def lines(*arguments: object) -> int:
        return s.command(*arguments).count(b"\n")

    for name, arguments, tools, handle in (
        ("consume", [s.source], "", confluent_kafka.Message.value),
        ("consume -J", [s.source, "-J"], " and json", line_of),
        ("consume, Avro", [s.avro_topic], " and fastavro", lambda each: json.dumps(s.read_avro(each.value()))),
    ):
        peer = Side(f"confluent-kafka{tools}", partial(s.peer_consume, arguments[0], handle))
        yield Row(Side(name, partial(lines, "consume", "-e", *arguments)), peer, s.count)


def sql_rows(s: Scene) -> Iterator[Row]:
    values = s.file(value for _key, value in s.rows)

    def by_duckdb(query: str, form: str) -> int:
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            database.execute(f"create view {s.source} as from read_json('{values}')")
            return database.execute(f"copy ({query}) to '{s.folder / 'result'}' (format {form})").fetchone()[0]

    def count_rows(query: str, form: str, header_lines: int) -> int:
        return s.command("sql", query, "-o", form).count(b"\n") - header_lines

    everything = f"from {s.source}"
    for name, query, form, header in (
        ("sql -o csv", everything, "csv", 1),
        ("sql -o ndjson", everything, "ndjson", 0),
        ("sql, order by", f"select id {everything} order by field_1", "csv", 1),
    ):
        ours = Side(name, partial(count_rows, query, form, header))
        yield Row(ours, Side("DuckDB on a file", partial(by_duckdb, query, form.removeprefix("nd"))), s.count)


def backup_rows(s: Scene) -> Iterator[Row]:
    kept, text = s.folder / "kept", s.file(map(b"|".join, s.rows))

    def create() -> int:
        s.command("backup", "create", kept, "-t", s.source)
        return s.count if sum(each.stat().st_size for each in kept.rglob("*")) else 0

    def restore() -> int:
        s.command("backup", "restore", kept, "-t", f"{s.source}={(name := next(s.names))}")
        return s.client.offsets(name)[0][1]

    def save() -> int:
        with (s.folder / "saved").open("wb") as file:
            return s.peer_consume(s.source, lambda each: file.write(b"%s|%s\n" % (each.key(), each.value())))

    def load() -> int:
        return s.peer_produce(line.split(b"|") for line in text.read_bytes().splitlines())

    remove = partial(shutil.rmtree, kept, ignore_errors=True)
    yield Row(Side("backup create", create, remove), Side("confluent-kafka into a file", save), s.count)
    yield Row(Side("backup restore", restore, create), Side("confluent-kafka from a file", load), s.count)
