"""Record lines, and JSON that is passed on unchanged."""

import json
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.records import lines
from nebula.records.json_text import dumps, fits_double, loads, members
from nebula.records.lines import MAX_HEADERS, format_line, parse_line
from tests.support.tiers import in_tier

TIER = "quick"

DATA = st.none() | st.binary(max_size=8) | st.text(max_size=8).map(str.encode) | st.just(b"base64:QQ==")


def parsed(text: str) -> Any:
    return parse_line(text.encode())


class LineTests(SynchronousTestCase):
    @settings(max_examples=50, deadline=None, derandomize=True)
    @given(DATA, DATA, st.lists(st.tuples(st.text(max_size=4), DATA), max_size=3), st.integers(0, (1 << 62) - 1))
    def test_round_trip(self, key: Any, value: Any, headers: Any, timestamp: int) -> None:
        """If this failed, a copy made with lines would differ from its topic."""
        line = format_line("t", 3, 7, timestamp, key, value, headers)
        self.assertEqual(parsed(line)[:5], (key, value, tuple(headers), timestamp, 3))

    def test_json_is_stored_as_written(self) -> None:
        """If this failed, numbers would lose digits, and a JSON key would hash differently than from
        other producers."""
        for source in ('{"id":1}', '[1.10, 1E2 ,12345678901234567.89,"ü\\u00fc"]', "9" * 5000, "-0.0", '{"a":1,"a":2}'):
            record = parsed(f'{{ "key" :{source}, "headers":{{"h": {source} }},"value":\t{source}}}\r\n')
            self.assertEqual(record[:3], (source.encode(), source.encode(), (("h", source.encode()),)))

    def test_forms_of_headers(self) -> None:
        """If this failed, a repeated header would be lost, or a table's export would come back with other headers."""
        table = '[{"name": "h", "value": "1"}, {"value": null, "name": "h"}]'
        for source in ('{"h": 1, "h": null}', '[["h", "1"], ["h", null]]', table, json.dumps(table)):
            self.assertEqual(parsed(f'{{"value": 1, "headers": {source}}}').headers, (("h", b"1"), ("h", None)))

    @in_tier("gate")
    def test_header_limit(self) -> None:
        """If this failed, one line could take hundreds of megabytes, or the documented limit would be off by one."""
        line = json.dumps({"value": 1, "headers": [["h", None]] * MAX_HEADERS})
        self.assertEqual(len(parsed(line).headers), MAX_HEADERS)
        self.assertIn("10,000 headers", str(self.assertRaises(ValueError, parsed, line.replace("[[", '[["g", 1], ['))))

    def test_timestamps_are_exact(self) -> None:
        """If this failed, a time would be off by a millisecond because it went through a float."""
        for source, expected in (
            ('"2004-01-10T13:37:04.001Z"', 1073741824001),
            ("9007199254740993.0", 9007199254740993),
        ):
            self.assertEqual(parsed(f'{{"value": 1, "timestamp": {source}}}').timestamp_ms, expected)

    def test_invalid_lines(self) -> None:
        """If this failed, a part of an ambiguous line would be dropped silently,
        or the error would not name the cause."""
        for rest, cause in {
            ', "value": 2}': "twice",
            ', "Key": "k"}': "no field 'Key'",
            ', "topic": "sensors/1"}': "no field 'topic'",
            ', "offset": 0.3}': "no field 'offset'",
            "} {}": "line feed",
            ",}": "Expecting",
            ', "headers": ["ab"]}': "pair",
            ', "headers": [["a", 1, 2]]}': "pair",
            ', "key": "\\ud800"}': "surrogate",
            ', "timestamp": 1766300000.5}': "in seconds",
            ', "timestamp": "1969-12-31T00:00Z"}': "before 1970",
            ', "key": ' + "[" * 100_000: "nested too deeply",
        }.items():
            self.assertIn(cause, str(self.assertRaises(ValueError, parsed, '{"value": 1' + rest)))

    def test_values_beyond_the_limits(self):
        """If this failed, a line would be published with dropped headers, or with a rounded partition or timestamp."""
        self.patch(lines, "MAX_HEADERS", 2)
        for field, valid, *invalid in (
            ("headers", [["h", 1]] * 2, [["h", 1]] * 3),
            ("partition", 0, -1, 0.5, 1 << 31),
            ("timestamp", 0, -2, 0.5, 1 << 62),
        ):
            self.assertIn(field, parsed(json.dumps({"value": 1, field: valid})).fields)
            for value in invalid:
                self.assertRaises(ValueError, parsed, json.dumps({"value": 1, field: value}))


class JsonTextTests(SynchronousTestCase):
    def test_digits_survive(self) -> None:
        """If this failed, a number inside a text or CSV cell would be rounded."""
        text = '{"a":[1.10,1E400,{"ü":12345678901234567.89}],"b":null}'
        self.assertEqual(dumps(loads(text)), text)
        self.assertEqual([name for name, _source in members(text)], ["a", "b"])

    def test_numbers_that_fit_a_double(self) -> None:
        """If this failed, ordinary floats would become text in a table, or long decimals would be rounded."""
        fitting = ["0.1", "1.10", "1E2", "0.10000000000000001", "0.30000000000000004", "5e-324", "0.0"]
        rounded = ["99999999999999.99", "1.123456789012345678", "1e400", "1e-400", "1e" + "9" * 30]
        self.assertEqual([value for value in fitting + rounded if fits_double(value)], fitting)
