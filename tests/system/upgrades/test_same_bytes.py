"""The same value is stored as the same bytes under the last release and under the checkout."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from tests.system.upgrades.releases import RELEASES, run

TIER = "gate"
NEEDS = ("git",)
ALSO_TESTS = ("client",)

PUBLISH = """
import dataclasses, datetime as dt, decimal, enum, ipaddress, pathlib, sys, typing, uuid
import pydantic
from nebula import NebulaClient

class Status(enum.Enum):
    PAID = "paid"

class Point(typing.NamedTuple):
    x: int
    y: float

@dataclasses.dataclass
class Line:
    name: str
    cents: int

class Order(pydantic.BaseModel):
    number: int = pydantic.Field(alias="orderNumber")
    total: decimal.Decimal
    at: dt.datetime
    lines: list[Line]
    note: str | None = None

at, line = dt.datetime(2026, 3, 1, 12, 0, 0, 5000, dt.UTC), Line("Köln", 250)
order = Order(orderNumber=7, total=decimal.Decimal("19.90"), at=at, lines=[line])
avro = {"type": "record", "name": "Line", "fields": [{"name": "name", "type": "string"}, {"name": "cents", "type": "long"}]}
with NebulaClient(sys.argv[1], registry_url=sys.argv[2], timeout=120) as client:
    values = [
        "é", b"\\xff", {"b": 1.5, "a": [None, True, 10**20]}, line, order,
        [at, at.date(), at.time(), dt.timedelta(days=1, seconds=1.5), decimal.Decimal("0.10"), uuid.UUID(int=1)],
        [Status.PAID, Point(1, 2.0), (1, 2), {3}, pathlib.PurePosixPath("/a"), ipaddress.ip_address("::1"), {1: 2}],
        client.serializer("avro-value", avro)(line),
        client.serializer("json-value", {"type": "object"})(line),
        client.serializer("proto-value", 'syntax = "proto3"; message Line { string name = 1; int64 cents = 2; }')(line),
        client.serializer("model-value", Order)(order),
    ]
    client.create_topic(sys.argv[3], 50)
    for number, value in enumerate(values):
        client.publish(sys.argv[3], "é" * number if number else uuid.UUID(int=1), value)
    records = client.consume(sys.argv[3], until_end=True)
    print(*sorted((each.partition, each.key, each.value) for each in records), sep="\\n")
"""  # noqa: E501


class SameBytesTests(SynchronousTestCase):
    def test_keys_and_values(self):
        """If this failed, a key would move to another partition after an upgrade, or no longer replace its old value,
        and other programs would read another value."""
        broker = self.enterContext(Broker())
        released, today = (
            run(release, PUBLISH, broker.bootstrap, broker.registry_url, topic).splitlines()
            for release, topic in ((RELEASES[-1], "released"), (None, "today"))
        )
        self.assertEqual((today, len(today)), (released, 11))
