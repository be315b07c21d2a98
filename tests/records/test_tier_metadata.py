"""The objects with which a bucket describes itself, and the comparison of a log with its copy."""

from dataclasses import astuple

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import DecodeError, Position, Voter
from nebula.records.batch import CONTROL, HORIZON, TRANSACTIONAL, read_header
from nebula.records.entries import StartRecord
from nebula.records.history import is_same_batch
from nebula.records.record import build_batch
from nebula.records.tier_metadata import (
    PartitionDescription,
    PositionsSnapshot,
    RegistrySnapshot,
    deletion_path,
    deletion_times,
    description_path,
    final_end_path,
    lease_path,
    parse_final_ends,
)
from nebula.records.tier_objects import FOOTER_BYTES, TierObject, is_footer, placeholder_object

TIER = "quick"


class MetadataTests(SynchronousTestCase):
    def test_round_trips_and_refusals(self):
        """If this failed, a restore would rely on an object that is corrupt or of a newer format."""
        for snapshot in (
            PositionsSnapshot({("group", "g", 1): (7, "text")}, {"g": {"a": "b"}}, 5),
            RegistrySnapshot("ab", 1, 2, b"x\ny"),
            PartitionDescription(
                topic="t",
                partitions=2,
                replicas=3,
                configs={"a": "b"},
                log_start=4,
                deletions=((1, 9),),
                uploaded=5,
                revision=6,
            ),
        ):
            data = snapshot.encode()
            self.assertEqual(astuple(snapshot.decode(data)), astuple(snapshot))
            for invalid in (data[:-1], data.replace(b'"format": 1', b'"format": 2'), b'{"format": 1}'):
                self.assertRaises(DecodeError, snapshot.decode, invalid)

    def test_names_carry_times_and_ends(self):
        """If this failed, a deleted topic's objects would be removed early, or lost records go unreported."""
        ends = [final_end_path("c", "ab", *row) for row in ((0, 10), (0, 9), (1, 3))]
        self.assertEqual(parse_final_ends([*ends, description_path("c", "ab", 2)]), {0: 10, 1: 3})
        self.assertEqual(deletion_times([deletion_path("c", "ab", 77), lease_path("c")]), {"ab": 77})

    def test_a_placeholder_and_its_footer(self):
        """If this failed, a truncated object would count as whole, or skipped records as present."""
        name, data = placeholder_object(3, 9, 1, 50)
        self.assertEqual((name[:3], TierObject(name, data).is_placeholder), ((9, 3, 50), True))
        tail, size = data[-FOOTER_BYTES:], len(data)
        self.assertEqual(
            [
                is_footer(*arguments)
                for arguments in ((tail, size), (tail, size - 1), (tail[1:], size), (bytes(FOOTER_BYTES), FOOTER_BYTES))
            ],
            [True, False, False, False],
        )
        for other in ({"first": 2}, {"end": 10}, {"last_crc": 1}):
            self.assertRaises(DecodeError, TierObject, name._replace(**other), data)

    def test_the_same_batch(self):
        """If this failed, a copy would be continued from another log, or refused after a compaction."""
        header = read_header(build_batch([(b"k", b"v", (), 0)] * 2))
        for changes, expected in (
            ({}, True),
            ({"attributes": CONTROL | TRANSACTIONAL}, True),
            ({"crc": 1}, False),
            ({"base_offset": 1}, False),
            ({"count": 1}, None),
            ({"attributes": HORIZON}, None),
            ({"attributes": CONTROL}, None),
        ):
            self.assertIs(is_same_batch(header._replace(**changes), 2, header.crc), expected, changes)
        self.assertEqual([is_same_batch(None, 2, header.crc), is_same_batch(header, 2, 0)], [None, None])

    def test_start_records(self):
        """If this failed, a restart would hide cold records, show deleted ones, or accept a corrupt log start."""
        for visible, tiered, newest_ms, start in (-1, False, None, 5), (7, False, None, 7), (2, True, 0, 2):
            record = StartRecord(
                Position(1, 5),
                ((1, 0),),
                (Voter("n1", "a"),),
                (Voter("n2", "b"),),
                b"",
                b"state",
                visible,
                tiered,
                newest_ms,
            )
            self.assertEqual((StartRecord.decode(record.encode()), record.log_start), (record, start))
            self.assertRaises(DecodeError, StartRecord.decode, record.encode().replace(b"n1", b"n3"))
