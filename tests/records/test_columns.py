"""Decoding only some records of a log."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.records import columns
from nebula.records.record import build_batch

TIER = "quick"


class RangeTests(SynchronousTestCase):
    def test_only_the_range_is_decoded(self):
        """If this failed, each dead letter of a queue would stall its node, or be a copy of another job."""
        log = b"".join(
            base.to_bytes(8) + build_batch([(None, b"%d" % index, (), 0) for index in range(base, base + 10)])[8:]
            for base in range(0, 40, 10)
        )
        with mock.patch.object(columns, "records_at", wraps=columns.records_at) as decoding:
            self.assertEqual([record.value for record in columns.records_between([log], 19, 22)], [b"19", b"20", b"21"])
        self.assertEqual([list(call.args[2]) for call in decoding.call_args_list], [[19], [20, 21]])
