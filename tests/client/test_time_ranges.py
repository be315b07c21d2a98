"""A range between times has exactly the records with those timestamps, in whatever order they are stored."""

import json
from urllib.request import urlopen

from nebula.testing import Broker
from tests.cli.fake_cluster import CommandCase

TIER = "quick"
ALSO_TESTS = ("cli", "tables", "broker/http")
BASE_MS = 1_700_000_000_000
SECONDS = [1, 8, 3, 9, 0, 7, 5, 8]
RANGES = {
    (2, 8): [3, 7, 5],
    (None, 5): [1, 3, 0],
    (7, None): [8, 9, 7, 8],
    (4, 5): [],
    (8, 2): [],
    (0, 10**7): SECONDS,
}


def bounds(since, until):
    return [name if at is None else f"@{BASE_MS + 1000 * at}" for at, name in ((since, "earliest"), (until, "latest"))]


class TimeRangeTests(CommandCase):
    def setUp(self):
        super().setUp()
        self.broker = self.enterContext(Broker())
        self.address, self.client = self.broker.bootstrap, self.broker.client()
        self.client.create_topic("t", 1)
        for number, second in enumerate(SECONDS):
            self.client.publish_later("t", None, {"n": second}, timestamp_ms=BASE_MS + 1000 * second)
            if number % 3 == 1:
                self.client.flush()
        self.client.flush()

    def assert_ranges(self, read):
        self.assertEqual({each: read(*bounds(*each)) for each in RANGES}, RANGES)

    def test_consume(self):
        """If this failed, the replay of a period would lack its late records, or have those of other periods."""
        self.assert_ranges(
            lambda since, until: [r.json()["n"] for r in self.client.consume("t", 0, since, until=until)]
        )

    def test_table(self):
        """If this failed, a query of a period would silently sum the wrong rows."""
        self.assert_ranges(lambda since, until: self.client.table("t", since, until)["n"].to_pylist())

    def test_commands(self):
        """If this failed, -s and -u would give a part of a period with status 0."""
        options = "-s {} -u {}".format(*bounds(2, 8))
        self.assertEqual(self.expect(0, f"sql 'select n from t' -o csv {options}").out.split()[1:], ["3", "7", "5"])
        self.assertEqual(self.expect(0, f"consume t -f '%o ' {options}").out, "2 5 6 ")

    def test_http(self):
        """If this failed, a download of a period would have other records than the client reads."""

        def read(since, until, more=""):
            with urlopen(f"{self.broker.registry_url}/topics/t/records?from={since}&until={until}{more}") as response:
                return [json.loads(line)["_offset" if more else "offset"] for line in response]

        self.assert_ranges(lambda *ends: [SECONDS[offset] for offset in read(*ends)])
        self.assertEqual(read(*bounds(2, 8), "&format=ndjson&limit=2"), [2, 5])

    def test_other_periods_do_not_shape_a_table(self):
        """If this failed, a record outside the range would add its columns to a table, or make it fail."""
        for value, second in ("no JSON", 0), ({"other": 1}, 0), ({"n": 3}, 3), ({"n": 20}, 20):
            self.client.publish("t", None, value, timestamp_ms=BASE_MS + 1000 * second)
        for until, expected in (8, [3, 7, 5, 3]), (None, [8, 3, 9, 7, 5, 8, 3, 20]):
            table = self.client.table("t", *bounds(2, until))
            self.assertEqual((table.column_names[5:], table["n"].to_pylist()), (["n"], expected))

    def test_seek_replaces_the_start(self):
        """If this failed, the first start time would hide the records that a seek asks for."""
        since, until = bounds(7, 9)
        with self.client.consume("t", 0, since, until=until) as records:
            records.seek("t", 0, 2)
            self.assertEqual([record.json()["n"] for record in records], [3, 0, 7, 5, 8])

    def test_a_loop_without_an_end_skips_nothing(self):
        """If this failed, a running consumer would never get a record that is published with an old timestamp."""
        with self.client.consume("t", 0, bounds(9, None)[0]) as records:
            self.assertEqual([next(records).json()["n"] for _ in range(5)], SECONDS[3:])
