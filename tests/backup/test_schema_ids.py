"""Which records of a registry may follow those of another. `longtests.copies` tests the commands."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.schema_ids import conflicting_ids
from nebula.records.record import Record
from nebula.schemas.store import LAST_ID, MIN_SKIPPED, SchemaStore


def record(kind, subject, value) -> Record:
    key, data = SchemaStore().record(kind, subject, value, 1)
    return Record(offset=0, timestamp=0, key=key, value=data, headers=())


def schema(subject, number, text='"int"') -> Record:
    return record("SCHEMA", subject, {"id": number, "schema": text})


def last_id(number) -> Record:
    return record("NOOP", LAST_ID, {"id": number})


class ConflictTests(SynchronousTestCase):
    def test_one_id_for_two_schemas(self) -> None:
        """If this failed, records would be decoded with the wrong schema, or compatible registries would be refused."""
        self.assertEqual(conflicting_ids([schema("a", 1)], [schema("b", 1, '"long"')]), [1])
        self.assertEqual(conflicting_ids([schema("a", 1)], [schema("b", 1), schema("c", 2, '"long"')]), [])
        self.assertEqual(conflicting_ids([schema("a", 1)], [schema(":.other:b", 1, '"long"')]), [])
        self.assertEqual(conflicting_ids([schema("a", 1)], [schema("b", 1000, '"long"')]), [])

    def test_a_schema_would_be_lost(self) -> None:
        """If this failed, another registry's version or tombstone would remove a schema that records name."""
        self.assertEqual(conflicting_ids([schema("a", 7)], [schema("a", 1)]), [7])
        self.assertEqual(conflicting_ids([schema("a", 7)], [record("SCHEMA", "a", None)]), [7])
        self.assertEqual(conflicting_ids([schema("a", 7)], [schema("a", 7), record("SCHEMA", "a", None)]), [])

    def test_deleted_schemas_after_compaction(self) -> None:
        """If this failed, the ID of a deleted schema would go to another one."""
        deleted, other = [last_id(1)], [schema("a", 1), schema("b", 2, '"long"')]
        self.assertEqual([conflicting_ids(deleted, other), conflicting_ids(other, deleted)], [[1], [1]])

    def test_a_copy(self) -> None:
        """If this failed, a restored registry would refuse the newer schemas of its source."""
        source = [schema("a", 1), schema("b", 2, '"long"')]
        self.assertEqual(conflicting_ids([last_id(MIN_SKIPPED), schema("c", MIN_SKIPPED + 1)], source), [])
        self.assertEqual(conflicting_ids([source[0], last_id(2)], source), [])
