"""Seeded records are written through every input and read through every output. librdkafka is the reference."""

import base64
import contextlib
import csv
import gzip
import io
import json
import random
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import confluent_kafka
import pyarrow as pa
from pyarrow import parquet
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.errors import InvalidArgument
from nebula.records.lines import parse_line
from nebula.testing.processes import eventually
from tests.cli.running import nebula
from tests.schemas.asking import LINES, NodePort, events
from tests.support.shared_clusters import fresh, shared

TIER = "full"

SEEDS = (1,)
COUNT = 80
TEXTS = [
    "",
    " ",
    "a;b&c=d+e%20",
    "größe 😀",
    "line\nbreak\r\n",
    '"',
    "=1+1",
    "base64:QQ==",
    "null",
    "\u2028\ufeff",
    "\0\x1b[0m",
]
NUMBERS = [
    "1.10",
    "1E2",
    "-0.0",
    "12345678901234567.89",
    "9007199254740993",
    "1.123456789012345678",
    "18446744073709551617",
]
POSITIONS = ["beginning", "END", "0", "5", "999", "-1", "-3", "-6", "-99", "@1700000003", "1h", "2023-11-14T22:13:22Z"]
TIMES = [1, 1_795_600_800_001, 253_402_300_800_000, 1_795_600_800_000_123]


class Sent(NamedTuple):
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]
    timestamp: int


def some_bytes(rng: random.Random) -> bytes | None:
    space = rng.choice(["", " "])
    as_json = f'{{"n":{space}{rng.choice(NUMBERS)},{space}"ü":["\\u00fc"]}}'
    return rng.choice([None, rng.randbytes(rng.randrange(9)), rng.choice(TEXTS).encode(), as_json.encode()])


def some_records(rng: random.Random) -> list[Sent]:
    return [
        Sent(
            some_bytes(rng),
            some_bytes(rng),
            [(rng.choice(["h", "ü;x"]), some_bytes(rng)) for _ in range(rng.randrange(3))],
            rng.choice(TIMES) + rng.randrange(1000),
        )
        for _ in range(COUNT)
    ]


def cell(data: bytes | None) -> str:
    """Bytes as text in a line or CSV file, written without the code under test."""
    with contextlib.suppress(UnicodeDecodeError):
        if data and not data.startswith(b"base64:") and b"\0" not in data:
            return data.decode()
    return "" if data is None else "base64:" + base64.b64encode(data).decode()


def source(data: bytes | None) -> str:
    """Bytes as a member of a line. JSON is inserted as it is."""
    return "null" if data is None else data.decode() if data.startswith(b'{"n"') else json.dumps(cell(data))


def header_list(record: Sent) -> str:
    return "[" + ",".join(f'["{name}",{source(value)}]' for name, value in record.headers) + "]"


def lines_of(records: list[Sent]) -> str:
    return "".join(
        f'{{"key":{source(record.key)},"value":{source(record.value)},"headers":{header_list(record)},"timestamp":{record.timestamp}}}\n'
        for record in records
    )


def stored(data: str | bytes | None) -> bytes | None:
    """The bytes that an exit means by a cell."""
    if not isinstance(data, str):
        return data
    return base64.b64decode(data[7:]) if data.startswith("base64:") else data.encode()


def from_lines(rows: Iterable[dict[str, Any]]) -> list[Sent]:
    return [
        Sent(stored(row["key"]), stored(row["value"]), [(k, stored(v)) for k, v in row["headers"]], row["timestamp"])
        for row in rows
    ]


def milliseconds(time: int | str) -> int:
    if isinstance(time, int) or time.isdigit():
        return int(time)
    return (datetime.fromisoformat(time) - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1)


def from_rows(rows: Iterable[dict[str, Any]]) -> list[Sent]:
    return [
        Sent(
            stored(row["_key"]),
            stored(row["_value"]),
            [(header["name"], stored(header["value"])) for header in row["_headers"]],
            milliseconds(row["_time"]),
        )
        for row in rows
    ]


def from_table(table: pa.Table) -> list[Sent]:
    times = table["_time"].cast(pa.timestamp("ms", "UTC")).cast(pa.int64())
    return from_rows(table.set_column(2, "_time", times).to_pylist())


def from_csv(text: str) -> list[Sent]:
    rows = csv.DictReader(io.StringIO(text, newline=""))
    return from_rows(
        row | {"_key": row["_key"] or None, "_value": row["_value"] or None, "_headers": json.loads(row["_headers"])}
        for row in rows
    )


class RoundTripTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = shared(__name__, 1)
        self.port = NodePort(self.cluster, "n1")
        self.client = self.enterContext(NebulaClient(self.cluster.bootstrap))
        self.new_topic()

    def new_topic(self) -> None:
        self.topic = fresh("t")
        self.path = f"/topics/{self.topic}/records"
        self.client.create_topic(self.topic, 1, configs={"retention.ms": -1, "message.timestamp.after.max.ms": 1 << 62})

    def command(self, *words: str, text: str = "") -> str:
        result = nebula(*words, "-b", self.cluster.bootstrap, text=text)
        self.assertEqual(result.code, 0, result.err)
        return result.out

    def get(self, query: str) -> bytes:
        response = self.port("GET", f"{self.path}?{query}")
        self.assertEqual(response.status, 200, response.body)
        return response.body

    def by_librdkafka(self, count: int) -> list[Sent]:
        consumer = confluent_kafka.Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": "unused"})
        with contextlib.closing(consumer):
            consumer.assign([confluent_kafka.TopicPartition(self.topic, 0, 0)])
            messages: Any = consumer.consume(count, 60)
            return [
                Sent(message.key(), message.value(), message.headers() or [], message.timestamp()[1])
                for message in messages
            ]

    def publish_everywhere(self, records: list[Sent]) -> list[Sent]:
        """Publish the records through each entrance that takes all their parts.
        Returns what the topic should then hold."""
        producer = confluent_kafka.Producer({"bootstrap.servers": self.cluster.bootstrap, "enable.idempotence": True})
        for record in records:
            producer.produce(
                self.topic, record.value, record.key, headers=list(record.headers), timestamp=record.timestamp
            )
        self.assertEqual(producer.flush(60), 0)
        self.client.publish_many(self.topic, [tuple(stored_record) for stored_record in records])
        lines = lines_of(records)
        self.command("produce", self.topic, "-J", text=lines)
        table = io.StringIO()
        rows = [
            (cell(stored_record.key), cell(stored_record.value), header_list(stored_record), stored_record.timestamp)
            for stored_record in records
        ]
        csv.writer(table).writerows([("key", "value", "headers", "timestamp"), *rows])
        self.command("produce", self.topic, "--csv", "--null", text=table.getvalue())
        for body, extra in ((lines.encode(), {}), (gzip.compress(lines.encode()), {"content-encoding": "gzip"})):
            self.assertEqual(self.port("POST", self.path, body, LINES | extra).status, 200)
        return records * 6

    def publish_as_bodies(self, records: list[Sent]) -> list[Sent]:
        """Publish one request for each record. This entrance has no null value and no timestamp."""

        def parameter(data: bytes) -> str:
            return quote(cell(data) if data.startswith(b"base64:") else data, safe=";")

        sent = [
            Sent(key or b"", value or b"", [(k, v or b"") for k, v in pairs], 0) for key, value, pairs, _ in records
        ]
        for record in sent:
            headers = "".join(f"&header={quote(name)}={parameter(value or b'')}" for name, value in record.headers)
            self.assertEqual(
                self.port("POST", f"{self.path}?key={parameter(record.key or b'')}{headers}", record.value).status, 200
            )
        return sent

    def exits(self, count: int) -> dict[str, list[Sent]]:
        query = ("sql", f'select * from "{self.topic}" order by _offset', "--values", "bytes", "--thorough", "-o")
        file = Path(self.mktemp() + ".parquet")
        self.command(*query, str(file))
        with self.port.begin("GET", f"{self.path}?format=events&from=0&limit={count}") as stream:
            streamed = [row for _id, row in events(stream) if row]
        download = self.port("GET", f"/api/records?topic={self.topic}&download=json").body.splitlines()
        download.sort(key=lambda line: json.loads(line)["offset"])  # the console orders by time
        consumed = self.client.consume(self.topic, until_end=True)
        return {
            "client": [Sent(record.key, record.value, list(record.headers), record.timestamp) for record in consumed],
            "client.table": from_table(self.client.table(self.topic, values="bytes")),
            "consume -J": from_lines(map(json.loads, self.command("consume", self.topic, "-eJ").encode().splitlines())),
            "HTTP lines": from_lines(map(json.loads, self.get("").splitlines())),
            "console download": [
                Sent(*parsed[:2], list(parsed.headers), parsed.timestamp_ms or 0)
                for parsed in map(parse_line, download)
                if parsed
            ],
            "HTTP events": from_lines(streamed),
            "HTTP arrow": from_table(pa.ipc.open_stream(self.get("format=arrow&values=bytes")).read_all()),
            "HTTP parquet": from_table(parquet.read_table(io.BytesIO(self.get("format=parquet&values=bytes")))),
            "HTTP ndjson": from_rows(map(json.loads, self.get("format=ndjson&values=bytes").splitlines())),
            "HTTP csv": from_csv(self.get("format=csv&values=bytes").decode()),
            "sql json": from_rows(json.loads(self.command(*query, "json"))),
            "sql csv": from_csv(self.command(*query, "csv")),
            "sql parquet": from_table(parquet.read_table(file)),
        }

    def test_every_entrance_and_exit(self) -> None:
        """If this failed, a key, value, header or time would depend on how it was published or read."""
        for seed in SEEDS:
            self.new_topic()
            records = some_records(random.Random(seed))
            timed = self.publish_everywhere(records)
            untimed = self.publish_as_bodies(records)
            reference = self.by_librdkafka(len(timed) + len(untimed))
            self.assertEqual(reference[: len(timed)], timed, seed)
            self.assertEqual([record._replace(timestamp=0) for record in reference[len(timed) :]], untimed, seed)
            for name, actual in self.exits(len(reference)).items():
                self.assertEqual(actual, reference, (seed, name))

    def test_numbers_as_fields(self) -> None:
        """If this failed, a table would have other digits than the record, with an inferred type or a stated one."""
        self.command(
            "produce", self.topic, "-J", text="".join(f'{{"value": {{"n": {number}}}}}\n' for number in NUMBERS)
        )
        expected = [
            json.loads(record.value or b"", parse_float=Decimal)["n"] for record in self.by_librdkafka(len(NUMBERS))
        ]
        for kind in (None, "decimal(38,18)"):
            with self.assertNoLogs("nebula.client"):
                table = self.client.table(self.topic, types=kind and {"n": kind})
            response = self.port("GET", f"{self.path}?format=ndjson" + (f"&type=n={kind}" if kind else ""))
            printed = self.command(
                "sql", f'from "{self.topic}"', "-o", "json", *(["--type", f"n={kind}"] if kind else [])
            )
            for rows in (table.to_pylist(), response.rows, json.loads(printed)):
                self.assertEqual([Decimal(row["n"]) for row in rows], expected)
        self.assertEqual(
            self.get("format=csv&from=latest").splitlines()[0][-4:], b',"n"', "an empty range has the fields"
        )

    def test_start_positions(self) -> None:
        """If this failed, a position would mean other records over HTTP than in the client,
        or be an error in only one."""
        with NebulaClient(self.cluster.bootstrap, transactional_id=self.topic) as writer:
            for number in range(8):
                with contextlib.suppress(KeyError), writer.transaction():
                    writer.publish(self.topic, None, str(number), timestamp_ms=1_700_000_000_000 + 1000 * number)
                    if number in (4, 7):
                        raise KeyError
        self.client.publish(self.topic, None, "last")
        eventually("the transactions have ended", lambda: b"last" in self.get(""))
        self.client.delete_records(self.topic, 0, 2)
        for text in POSITIONS:
            for name, since, until in (("from", text, "latest"), ("until", "earliest", text)):
                expected = self.client.table(self.topic, since, until)["_offset"].to_pylist()
                actual = [json.loads(line)["offset"] for line in self.get(f"{name}={text}").splitlines()]
                self.assertEqual(actual, expected, (name, text))
        for text in ("1700000003000", "soon", "9" * 5000):
            self.assertRaises(InvalidArgument, self.client.table, self.topic, text)
            self.assertEqual(self.port("GET", f"{self.path}?from={text}").status, 400)
