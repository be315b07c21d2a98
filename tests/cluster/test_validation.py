"""The validation of records: refusals, their error codes, and corrections of headers."""

import struct

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster import admission as validation
from nebula.cluster.admission import Admission, RecordsRefused, TimestampRefused
from nebula.model import InvalidBatch
from nebula.records.batch import HORIZON, LOG_APPEND_TIME, Header, crc_ok, read_header
from nebula.records.record import build_batch
from tests.support.shared_clusters import spoiled
from tests.support.tiers import in_tier

TIER = "quick"

NOW = 1_800_000_000_000
HOUR = 3_600_000


def batch(*rows: tuple[bytes | None, int], **options: int) -> bytearray:
    """Records of (key, time after NOW)."""
    return build_batch([(key, b"v", (), NOW + time) for key, time in rows], **options)


def check(data: bytearray, **configs: str) -> Header:
    """The header as it would be stored, which is the one in `data`."""
    admission = Admission.of({name.replace("_", "."): value for name, value in configs.items()})
    stored, header = admission.take("t-0", memoryview(data), read_header(data), NOW)
    assert stored.obj is data
    assert header == read_header(data) and crc_ok(data)
    return header


class TimeTests(SynchronousTestCase):
    """Headers that cannot be right."""

    def test_the_newest_time_is_the_brokers_to_say(self) -> None:
        """If this failed, records of clients that leave max_timestamp at -1 would be deleted long before their
        time (gotcha 39)."""
        for codec in range(5):
            good = batch((None, 0), (None, 7), (None, 3), codec=codec)
            for wrong in (-1, NOW - 1, NOW + 5 * HOUR):
                data = spoiled(good, 35, struct.pack(">q", wrong), seal=True)
                self.assertEqual(check(data).max_timestamp, NOW + 7)
                self.assertEqual(data, good)

    def test_no_time_at_all(self) -> None:
        """If this failed, clients that give no times would be refused,
        or their records would look infinitely old or new."""
        data = build_batch([(None, b"v", (), -1)] * 2)
        self.assertEqual(check(data, message_timestamp_before_max_ms="1000").max_timestamp, -1)

    def test_attributes_of_the_brokers(self) -> None:
        """If this failed, a client's batch could say that its tombstones may go at once,
        or that its times are the log's."""
        for attribute in (LOG_APPEND_TIME, HORIZON, LOG_APPEND_TIME | HORIZON):
            self.assertEqual(
                check(batch((None, 0), (None, 7), attributes=attribute)), check(batch((None, 0), (None, 7)))
            )
        stored = check(batch((None, -9), attributes=HORIZON), message_timestamp_type="LogAppendTime")
        self.assertEqual((stored.attributes, stored.max_timestamp), (LOG_APPEND_TIME, NOW))


class RefusalTests(SynchronousTestCase):
    """Records that a topic does not take."""

    def refused(self, data: bytearray, **configs: str) -> tuple[type, list[int]]:
        """The error's kind, and which records it names."""
        before = bytes(data)
        with self.assertRaises(RecordsRefused) as caught:
            check(data, **configs)
        self.assertEqual(data, before, "refused, and changed all the same")
        for row in caught.exception.record_errors:
            self.assertIn("t-0", row["batch_index_error_message"])
        return type(caught.exception), [row["batch_index"] for row in caught.exception.record_errors]

    def test_each_is_named(self) -> None:
        """If this failed, a producer could not tell which of a thousand records it must mend."""
        for codec in (0, 4):
            late = batch((b"k", 0), (b"k", 2 * HOUR), (None, 0), (b"k", 3 * HOUR), codec=codec)
            self.assertEqual(self.refused(late), (TimestampRefused, [1, 3]))
            self.assertEqual(self.refused(late, cleanup_policy="compact"), (TimestampRefused, [1, 2, 3]))
            keyless = batch(*[(None, 0)] * 5, (b"", 0), codec=codec)
            self.assertEqual(self.refused(keyless, cleanup_policy="compact,delete"), (RecordsRefused, [0, 1, 2, 3, 4]))
            appended = {"cleanup_policy": "compact", "message_timestamp_type": "LogAppendTime"}
            self.assertEqual(self.refused(keyless, **appended), (RecordsRefused, [0, 1, 2, 3, 4]))
        old = batch((None, -2 * HOUR), (None, 0), (None, -3 * HOUR))
        self.assertEqual(self.refused(old, message_timestamp_before_max_ms=str(HOUR)), (TimestampRefused, [0, 2]))

    def test_the_time_is_readable(self) -> None:
        """If this failed, a producer would have to convert milliseconds to see that its clock is wrong,
        or that it gave nanoseconds."""
        for ahead, message in (
            (2 * HOUR, rf"timestamp {NOW + 2 * HOUR} \(\d+-\d+-\d+ \d+:\d+:\d+ UTC\) is after \d+-\d+-\d+ "),
            (NOW * 1_000_000, "must be in milliseconds"),
        ):
            with self.assertRaisesRegex(TimestampRefused, message):
                check(batch((b"k", ahead)))

    def test_not_more_than_an_answer_holds(self) -> None:
        """If this failed, a small compressed batch of a million bad records would make a response of a hundred
        megabytes."""
        self.patch(validation, "MAX_RECORD_ERRORS", 3)
        self.assertEqual(self.refused(batch(*[(None, 0)] * 9), cleanup_policy="compact")[1], [0, 1, 2])

    @in_tier("gate")
    @given(st.binary(max_size=80), st.integers(-1, 99), st.integers(0, 4))
    def test_records_that_are_none(self, junk: bytes, count: int, codec: int) -> None:
        """If this failed, hostile bytes would raise what nobody catches, and close the connection with a traceback."""
        data = batch((b"k", 0))[:61] + junk
        fields = read_header(data)._replace(length=len(data) - 12, count=count, attributes=codec, max_timestamp=-1)
        try:
            Admission.of({}).take("t-0", memoryview(data), fields, NOW)
        except InvalidBatch:
            pass
