"""Which records of a registry may follow those of another. `tests.system.copies` tests the commands."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.registry_merge import compare_registries
from nebula.backup.rescue_target import compare_target
from nebula.cluster.admission import Admission
from nebula.model import TopicPartition
from nebula.records.record import Record
from nebula.schemas.store import LAST_ID, SchemaStore

TIER = "quick"


def record(kind, subject, value, timestamp=0) -> Record:
    key, data = SchemaStore().record(kind, subject, value, 1)
    return Record(offset=0, timestamp=timestamp, key=key, value=data, headers=())


def schema(subject, number, text='"int"', timestamp=0, refers_to=()) -> Record:
    references = [{"name": each, "subject": each, "version": 1} for each in refers_to]
    return record("SCHEMA", subject, {"id": number, "schema": text, "references": references}, timestamp)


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
        for added in (schema("a", 1), schema("b", 1), schema("b", 2, '"long"')):
            self.assertEqual(compare_registries([schema("a", 1, timestamp=5)], [added]), ([], []))

    def test_contexts_and_aliases_that_change_no_lookup(self) -> None:
        """If this failed, a rescue would be refused although each ID finds the same schema afterwards."""
        shared, reservation = schema("a", 1), record("NOOP", LAST_ID, {"id": 100})
        for added in (schema(":.other:b", 1, '"long"'), record("CONFIG", "b", {"alias": "a"})):
            for own in ([shared, reservation], [shared, reservation, schema("c", 101)]):
                self.assertEqual(compare_registries(own, [shared, added], 1), ([], []))
        own = [shared, record("CONFIG", "b", {"alias": "a"})]
        self.assertEqual(compare_registries(own, [shared, schema("c", 2)], 1), ([], []))

    def test_contexts_and_aliases_that_change_a_lookup(self) -> None:
        """If this failed, the ID in a record of the topic b would find another schema after a rescue."""
        shared, added = [schema("a", 1), schema(":.other:b", 1, '"long"')], schema("c", 2)
        for own in (schema("b", 1), record("CONFIG", "b", {"alias": "a"})):
            self.assertEqual(compare_registries([*shared, own], [*shared, added], 2), (["ID 1"], []))

    def test_a_config_that_replaces_an_alias(self) -> None:
        """If this failed, the ID in the cluster's own records of the topic c would find another schema."""
        shared = [schema("a", 1), schema(":.other:b", 1, '"long"')]
        alias, config = record("CONFIG", "c", {"alias": ":.other:b"}), record("CONFIG", "c", {"normalize": True})
        own, replaced = [*shared, alias], ["the config of c"]
        self.assertEqual(compare_registries(own, [*shared, config], 2), (["ID 1"], replaced))
        self.assertEqual(compare_registries(own, [*shared, config]), (["ID 1"], replaced))
        self.assertEqual(compare_registries(own, [*own, config], 3), ([], replaced))

    def test_replaced_settings(self) -> None:
        """If this failed, a rescue would change the cluster's compatibility level or mode without naming it."""
        same, kept = record("CONFIG", "a", {"normalize": True}), record("CONFIG", "b", {"normalize": True})
        own = [
            same,
            kept,
            record("CONFIG", "", {"compatibilityLevel": "FULL"}),
            record("MODE", "a", {"mode": "IMPORT"}),
        ]
        records = [same, record("CONFIG", "", {"compatibilityLevel": "NONE"}), record("MODE", "a", None)]
        self.assertEqual(compare_registries(own, records), ([], ["the config of the registry", "the mode of a"]))

    def test_an_alias_that_changes_a_reference(self) -> None:
        """If this failed, a client would fetch another schema for a reference after a rescue."""
        shared = [schema("a", 1), schema("b", 2, '"long"')]
        own, records = [*shared, record("CONFIG", "a", {"alias": "b"})], [*shared, schema("c", 3, refers_to="a")]
        self.assertEqual(compare_registries(own, records, 2), (["ID 3"], []))

    def test_an_alias_that_hides_a_version(self) -> None:
        """If this failed, a request for the subject b would get the schemas of a after a rescue."""
        shared, alias, version = schema("a", 1), record("CONFIG", "b", {"alias": "a"}), schema("b", 100, '"long"')
        self.assertEqual(compare_registries([shared, version], [shared, alias], 1), (["version 1 of b"], []))
        self.assertEqual(compare_registries([shared, alias], [shared, version], 1), (["version 1 of b"], []))
        self.assertEqual(compare_registries([shared, version], [shared, version, alias], 2), ([], []))

    def test_a_version_of_the_cluster(self) -> None:
        """If this failed, the source's records would remove a schema that the cluster's applications use."""
        for added in REMOVALS:
            for records in ([record("NOOP", LAST_ID, {"id": 7}), added], [added._replace(timestamp=9)]):
                self.assertEqual(compare_registries([schema("a", 7, timestamp=5)], records), (["version 1 of a"], []))

    def test_an_older_copy(self) -> None:
        """If this failed, a restored registry would refuse the later changes of its source."""
        for added in REMOVALS:
            records = [record("NOOP", LAST_ID, {"id": 7}, 9), added]
            self.assertEqual(compare_registries([schema("a", 7, timestamp=5)], records), ([], ["version 1 of a"]))

    def test_a_copy_that_has_deleted_a_schema(self) -> None:
        """If this failed, the cluster would lack a schema that rescued records name."""
        shared = schema("a", 1)
        self.assertEqual(compare_registries([shared, record("SCHEMA", "a", None)], [shared], 1), (["ID 1"], []))

    def test_references(self) -> None:
        """If this failed, a schema would refer to the other registry's version, and decode records wrongly."""
        shared, other = schema("a", 1), '"long"'
        own, records = [shared, schema("a", 100, other), schema("c", 1)], [shared, schema("b", 2, refers_to="a")]
        self.assertIn("ID 2", compare_registries(own, records, 1).conflicts)
        own, records = [shared, schema("b", 100, refers_to="a")], [shared, schema("a", 2, other)]
        self.assertEqual(compare_registries(own, records, 1), (["ID 100"], ["version 1 of a"]))

    def test_references_of_a_softly_deleted_version(self) -> None:
        """If this failed, an ID that still decodes records would refer to another schema."""
        own = [schema("a", 1), schema("b", 2, refers_to="a")]
        records = [record("DELETE_SUBJECT", "b", {"version": 1}), schema("a", 3, '"long"')]
        self.assertEqual(compare_registries(own, records).conflicts, ["ID 2"])

    def test_advice_for_a_compacted_registry(self) -> None:
        """If this failed, a rescue would advise a copy under another name, which the registry does not read."""
        records = [schema("a", 1), schema("b", 2), schema("c", 3)]
        for topic, advice in (("_schemas", "a cluster that never had schemas"), ("t", "--topic t --to NEW_TOPIC")):
            arguments = (Admission.of({}), (0, 2), records[::2], iter(records), 0, lambda *offsets: None)
            self.assertIn(advice, compare_target(TopicPartition(topic, 0), *arguments).refusal)

    def test_circular_references(self) -> None:
        """If this failed, records that a program has written to the topic would hang a rescue."""
        records = [schema("a", 1, refers_to="b"), schema("b", 2, refers_to="a")]
        self.assertEqual(compare_registries([], records), ([], []))
