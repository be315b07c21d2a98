"""Which records of a registry may follow those of another. `longtests.copies` tests the commands."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.schema_ids import compare_registries
from nebula.records.record import Record
from nebula.schemas.store import SchemaStore


def record(kind, subject, value, timestamp=0) -> Record:
    key, data = SchemaStore().record(kind, subject, value, 1)
    return Record(offset=0, timestamp=timestamp, key=key, value=data, headers=())


def schema(subject, number, text='"int"', timestamp=0) -> Record:
    return record("SCHEMA", subject, {"id": number, "schema": text}, timestamp)


REMOVALS = [schema("a", 1), record("SCHEMA", "a", None), record("DELETE_SUBJECT", "a", {"version": 1})]
"""Records that replace or delete version 1 of the subject a."""


class ComparisonTests(SynchronousTestCase):
    def test_one_id_for_two_schemas(self) -> None:
        """If this failed, records would be decoded with the wrong schema."""
        other = [schema("b", 1, '"long"')]
        for stored in ([schema("a", 1)], [schema("a", 1), record("SCHEMA", "a", None)]):
            self.assertEqual(compare_registries(stored, other), (["ID 1"], []))
            self.assertEqual(compare_registries(other, stored), (["ID 1"], []))

    def test_compatible_registries(self) -> None:
        """If this failed, a rescue would be refused after producers have registered the same schemas again."""
        for added in (schema("a", 1), schema("b", 1), schema("b", 2, '"long"'), schema(":.other:b", 1, '"long"')):
            self.assertEqual(compare_registries([schema("a", 1, timestamp=5)], [added]), ([], []))

    def test_a_later_registration(self) -> None:
        """If this failed, the source's records would remove a schema that the cluster's applications use."""
        for added in REMOVALS:
            self.assertEqual(compare_registries([schema("a", 7, timestamp=5)], [added]), (["version 1 of a"], []))

    def test_an_older_copy(self) -> None:
        """If this failed, a restored registry would refuse the later changes of its source."""
        for added in REMOVALS:
            later = added._replace(timestamp=9)
            self.assertEqual(compare_registries([schema("a", 7, timestamp=5)], [later]), ([], ["version 1 of a"]))
