"""Nested cells as JSON, in CSV and in JSON lines."""

import json

import pyarrow as pa
from twisted.trial.unittest import SynchronousTestCase

from nebula.tables.writing import TableWriter, json_cells, plain_cells

TIER = "quick"
ITEM = pa.struct({'say "a"': pa.string(), "sums": pa.list_(pa.float64()), "by": pa.map_(pa.int8(), pa.binary())})
ITEMS = [
    [{'say "a"': "skipped"}],
    [{'say "a"': 'two\nlines, "ö"', "sums": [1.0, None, 1e-7, float("nan")], "by": [(1, b"\xff")]}, None, {"sums": []}],
    None,
    [],
]


class NestedCellTests(SynchronousTestCase):
    def test_cells_are_what_json_writes(self):
        """If this failed, an export would have invalid JSON, or a cell would get the items of another row."""
        cells = pa.array(ITEMS, pa.list_(ITEM))
        column = pa.chunked_array([cells[1:], cells[:0], cells])
        expected = [json.dumps(each, ensure_ascii=False, separators=(",", ":")) for each in plain_cells(column)]
        self.assertEqual(json_cells(column).to_pylist(), expected)

    def test_scalars_are_what_json_writes(self):
        """If this failed, a whole float would become an integer in an export, or a string would lack an escape."""
        floats = [sign * digits * 10.0**power for sign in (1, -1) for digits in (0, 1, 1.25) for power in range(-9, 23)]
        for cells in floats, *([f"a{chr(code)}"] for code in range(256)), [""], [True, False], [0, -(2**63)]:
            expected = [json.dumps(each, ensure_ascii=False) for each in (*cells, None)]
            self.assertEqual(json_cells(pa.array([*cells, None])).to_pylist(), expected)

    def test_a_missing_cell(self):
        """If this failed, a missing list would be the text null in CSV, or be left out of a JSON line."""
        table = pa.table({"n": [1, 2], "tags": [["=a"], None]})
        self.assertEqual(
            [TableWriter(form, table.schema).write(table) for form in ("csv", "ndjson")],
            [b'"n","tags"\n1,"[""=a""]"\n2,\n', b'{"n":1,"tags":["=a"]}\n{"n":2,"tags":null}\n'],
        )

    def test_columns_without_nulls(self):
        """If this failed, text that is the same in all rows would be lost, or be written only once."""
        for rows in (
            [{"a": {}, "b": {"c": {}}}] * 3,
            [{"a": "x", "b": {"c": ["y", ""], "d": 1.5}}, {"a": "", "b": {"c": [], "d": 2.0}}],
            [{"a": [{}, {}]}, {"a": []}],
        ):
            table = pa.concat_tables([pa.Table.from_pylist(rows)] * 2).slice(1)
            lines = TableWriter("ndjson", table.schema).write(table).decode().splitlines()
            self.assertEqual(lines, [json.dumps(row, separators=(",", ":")) for row in table.to_pylist()])
            self.assertEqual(list(map(json.loads, json_cells(table["a"]).to_pylist())), table["a"].to_pylist())

    def test_an_empty_chunk(self):
        """If this failed, a CSV file could contain arbitrary bytes of the process's memory."""
        table = pa.table({"n": pa.chunked_array([[], [1]], pa.int64())})
        self.assertEqual(TableWriter("csv", table.schema).write(table), b'"n"\n1\n')
