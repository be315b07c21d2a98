"""The registry's API over an in-memory store: the response to each request, and the records that it writes."""

import json
from hashlib import md5
from typing import Any
from urllib.parse import parse_qs
from uuid import UUID

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas import RegistryRefusal, api
from nebula.schemas.__main__ import do
from nebula.schemas.api import RegistryRequest
from nebula.schemas.store import SchemaRecord, SchemaStore, guid_of
from tests.schemas.test_kinds import ID, proto, record, schema

TIER = "quick"

NOTE = {"name": "note", "type": "string"}
FIRST, OPTIONAL, REQUIRED = record(ID), record(ID, NOTE | {"default": ""}), record(ID, NOTE)
FOREIGN = [
    (b'{"keytype":"NOOP","magic":0}', None),
    (b'{"keytype":"CONFIG","magic":0}', b'{"compatibilityLevel":"FULL"}'),
    (b'{"subject":"a","version":1,"magic":1,"keytype":"SCHEMA"}',
     b'{"subject":"a","version":1,"id":41,"schema":"\\"int\\"","deleted":false}'),
    (b'{"keytype":"SCHEMA","subject":"p","version":3,"magic":1}',
     b'{"subject":"p","version":3,"id":7,"schemaType":"PROTOBUF","schema":"syntax = \\"proto3\\";\\npackage '
     b'shop;\\n\\nmessage A {}\\n"}'),
    (b'{"keytype":"DELETE_SUBJECT","subject":"a","magic":0}', b'{"subject":"a","version":1}'),
]  # fmt: skip
"""Records as other registries write them."""


class ManualRegistry:
    """A store, the topic that it has read, and a user with these `rights`, or with all."""

    def __init__(self, log: Any = ()) -> None:
        self.store, self.log = SchemaStore(), list[SchemaRecord]()
        self.rights: set[tuple[str, str | None]] | None = None
        self._write(log)

    def _write(self, records: Any) -> None:
        self.log += records
        assert all(self.store.apply(*record) for record in records)

    def may(self, operation: str, topic: str | None) -> bool:
        return self.rights is None or (operation, topic) in self.rights

    def denied(self, operation: str, topic: str | None) -> str:
        return f"no {operation} on {topic}"

    def __call__(self, line: str, body: Any = None) -> Any:
        """The response to "GET path?query", or the code of its refusal."""

        async def parse(*task: Any) -> Any:
            return do(*task)

        async def answer() -> Any:
            method, _, target = line.partition(" ")
            path, _, query = target.partition("?")
            try:
                request = RegistryRequest(method, path.split("/"), parse_qs(query), json.dumps(body))
                call = request.handler(self.store, parse, self, request)
                response = await call.answer()
            except RegistryRefusal as refused:
                self.said = str(refused)
                return refused.number
            self._write(call.records)
            return response

        return SynchronousTestCase().successResultOf(Deferred.fromCoroutine(answer()))

    def register(self, subject: str, definition: Any, query: str = "", **overrides: Any) -> Any:
        """The id and the version, or the code of the refusal."""
        response = self(f"POST subjects/{subject}/versions?{query}", {"schema": json.dumps(definition), **overrides})
        return response if isinstance(response, int) else (response["id"], response["version"])

    def compacted(self) -> ManualRegistry:
        """Return a registry that reads the topic after compaction has removed old records and tombstones."""
        last = {key: index for index, (key, _value) in enumerate(self.log)}
        return ManualRegistry(
            [entry for index, entry in enumerate(self.log) if last[entry[0]] == index and entry[1] is not None]
        )


class ApiTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.ask = ManualRegistry()

    def tearDown(self) -> None:
        """Whatever a test has done, a node that starts later knows the same."""
        later, store = self.ask.compacted().store, self.ask.store
        self.assertEqual(
            (later.subjects, later.settings, later.last_ids), (store.subjects, store.settings, store.last_ids)
        )

    def test_a_schema_has_one_id_and_a_version_in_each_subject(self) -> None:
        """If this failed, one schema would have two ids, or a serializer would not find what it has registered."""
        ask = self.ask
        results = [
            ask.register(*arguments)
            for arguments in (("a", FIRST), ("a", OPTIONAL), ("a", dict(reversed(FIRST.items()))), ("b", OPTIONAL))
        ]
        self.assertEqual(results, [(1, 1), (2, 2), (1, 1), (2, 1)])
        self.assertEqual(ask("POST subjects/a", {"schema": json.dumps(FIRST, indent=2)})["version"], 1)
        self.assertEqual(json.loads(ask("GET subjects/a/versions/latest/schema")), OPTIONAL)
        self.assertEqual(
            ask("GET schemas/ids/2/versions"), [{"subject": "a", "version": 2}, {"subject": "b", "version": 1}]
        )
        self.assertEqual(ask(f"GET schemas/guids/{ask('GET schemas/ids/2')['guid']}"), ask("GET schemas/ids/2"))
        self.assertEqual([ask("GET subjects?offset=1&limit=-1"), ask("GET subjects/a/versions")], [["b"], [1, 2]])
        self.assertEqual([row["id"] for row in ask("GET schemas?latestOnly=true&subjectPrefix=a")], [2])
        key, value = ask.log[0]
        self.assertEqual(key, b'{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}')
        self.assertEqual(list(json.loads(value or b"")), ["subject", "version", "id", "guid", "schema", "deleted"])

    def test_refusals_have_confluents_codes_and_write_nothing(self) -> None:
        """If this failed, a client of Confluent's would take one refusal for another."""
        self.patch(api, "MAX_RECORD_BYTES", 1000)
        self.ask.register("a", FIRST)
        for line, body, code in [
            ("GET subjects/b/versions", None, 40401),
            ("GET subjects/a/versions/2", None, 40402),
            ("GET schemas/ids/2", None, 40403),
            ("POST subjects/a", {"schema": '"int"'}, 40403),
            ("GET config/a", None, 40408),
            ("GET mode/a", None, 40409),
            ("POST subjects/a/versions", {"schema": "{"}, 42201),
            ("POST subjects/a/versions", {"schema": 1}, 42201),
            ("POST subjects/a/versions", [], 422),
            ("GET subjects/a/versions/0", None, 42202),
            ("PUT config", {"compatibility": "x"}, 42203),
            ("PUT config", {"defaultRuleSet": {"a": 1}}, 42203),
            ("PUT mode", {"mode": "x"}, 42204),
            ("PUT subjects", None, 405),
            ("POST subjects/\n/versions", {"schema": '"int"'}, 42208),
            ("GET associations/resources/-/a", None, 404),
            ("POST subjects/b/versions", {"schema": json.dumps(record(doc="x" * 1000))}, 42209),
        ]:
            self.assertEqual(self.ask(line, body), code, line)
        self.assertEqual(len(self.ask.log), 1)

    def test_each_compatibility_level_allows_only_its_changes(self) -> None:
        """If this failed, a level would look in the wrong direction, or not far enough back."""
        changes = {
            "gains a field": ([FIRST], REQUIRED),
            "loses a field": ([REQUIRED], FIRST),
            "gains it in two steps": ([FIRST, OPTIONAL], REQUIRED),
            "loses it in two steps": ([REQUIRED, OPTIONAL], FIRST),
        }
        for level, allowed in {
            "NONE": "1111",
            "BACKWARD": "0111",
            "BACKWARD_TRANSITIVE": "0101",
            "FORWARD": "1011",
            "FORWARD_TRANSITIVE": "1010",
            "FULL": "0011",
            "FULL_TRANSITIVE": "0000",
        }.items():
            self.assertEqual(self.ask("PUT config", {"compatibility": level.lower()}), {"compatibility": level})
            for (name, (earlier, new)), may in zip(changes.items(), allowed, strict=True):
                for schema_text in earlier:
                    self.ask.register(level + name, schema_text)
                response = self.ask(
                    f"POST compatibility/subjects/{level}{name}/versions?verbose=true", {"schema": json.dumps(new)}
                )
                self.assertEqual(
                    (response["is_compatible"], not response["messages"]), (may == "1",) * 2, (level, name)
                )
                self.assertEqual(self.ask.register(level + name, new) != 409, may == "1", (level, name))
        self.assertIn("Version 1 cannot read the new schema. The reader has a field without a default", self.ask.said)

    def test_a_soft_delete_keeps_the_schema_and_no_id_is_reused(self) -> None:
        """If this failed, old records could not be read after a soft delete,
        or an id would be given again after a hard one."""
        ask = self.ask
        self.assertEqual([ask.register("a", FIRST), ask.register("a", OPTIONAL)], [(1, 1), (2, 2)])
        delete_version, hard = "DELETE subjects/a/versions/2", "?permanent=true"
        self.assertEqual(
            [
                ask(request)
                for request in (delete_version + hard, delete_version, delete_version, "GET subjects/a/versions")
            ],
            [40407, 2, 40406, [1]],
        )
        self.assertEqual(json.loads(ask("GET schemas/ids/2")["schema"]), OPTIONAL)
        self.assertEqual([ask.register("a", OPTIONAL), ask("GET subjects/a/versions?deleted=true")], [(2, 3), [1, 3]])
        ask("PUT config/a", {"compatibility": "NONE"})
        delete_subject = "DELETE subjects/a"
        self.assertEqual(
            [ask(request) for request in (delete_subject + hard, delete_subject, delete_subject, "GET config/a")],
            [40405, [1, 3], 40404, {"compatibilityLevel": "NONE"}],
        )
        self.assertEqual(
            [ask("GET subjects"), ask("GET subjects?deleted=true"), ask(delete_subject + hard)], [[], ["a"], [1, 3]]
        )
        self.assertEqual([ask("GET schemas/ids/2"), ask.compacted().register("a", REQUIRED)], [40403, (3, 1)])
        self.assertEqual(ask("GET config/a"), 40408)

    def test_latest_skips_deleted_versions(self) -> None:
        """If this failed, `latest` would show a deleted version,
        or a permanent delete would erase one that was not meant."""
        ask = self.ask
        self.assertEqual([ask.register("a", FIRST), ask.register("a", OPTIONAL)], [(1, 1), (2, 2)])
        ask("DELETE subjects/a/versions/2")
        self.assertEqual(ask("GET subjects/a/versions/latest?deleted=true")["version"], 1)
        self.assertEqual(ask("DELETE subjects/a/versions/latest?permanent=true"), 40407)

    def test_an_avro_schema_is_found_with_its_references_resolved(self) -> None:
        """If this failed, a producer for Java would not find a schema that has references,
        or would register a second version."""
        ask, refers = self.ask, [{"name": "Order", "subject": "a", "version": 1}]
        outer, resolved = (record({"name": "order", "type": each}, name="Sale") for each in ("Order", FIRST))
        self.assertEqual([ask.register("a", FIRST), ask.register("b", outer, references=refers)], [(1, 1), (2, 1)])
        self.assertEqual(ask("POST subjects/b", {"schema": json.dumps(resolved)})["id"], 2)
        self.assertEqual([ask.register("b", resolved), ask.register("c", resolved, references=refers)], [(2, 1)] * 2)
        self.assertEqual(json.loads(ask("GET schemas/ids/2?format=resolved")["schema"]), resolved)

    def test_only_new_schemas_are_validated(self) -> None:
        """If this failed, an invalid default would be registered,
        or a producer whose schema has one already would be locked out."""
        ask, wrong = self.ask, record(ID, NOTE | {"default": None})
        ask("PUT mode/old", {"mode": "IMPORT"})
        self.assertEqual([ask.register("new", wrong), ask.register("old", wrong, id=5)], [42201, (5, 1)])
        ask("DELETE mode/old")
        self.assertEqual([ask.register("old", wrong), ask.register("old", OPTIONAL)], [(5, 1), (6, 2)])
        response = ask("POST compatibility/subjects/new/versions?verbose=true", {"schema": json.dumps(wrong)})
        self.assertEqual(
            (response["is_compatible"], "does not match its type" in response["messages"][0]), (False, True)
        )
        ask("PUT config/new", {"validateNewSchemas": False})
        self.assertEqual(ask.register("new", wrong), (5, 1))

    def test_all_spellings_of_a_schema_get_one_id(self) -> None:
        """If this failed, spaces, comments or an import would give one schema several ids."""
        ask, text = self.ask, proto("message A {}")
        sent = [{"schemaType": "PROTOBUF", "schema": body} for body in (text, f"// An order.\n{text}")]
        self.assertEqual(
            [ask(f"POST subjects/p{index}/versions", body)["id"] for index, body in enumerate(sent)], [1, 1]
        )
        ask("PUT mode/a", {"mode": "IMPORT"})
        self.assertEqual([ask.register("a", FIRST, id=9), ask.register("b", FIRST)], [(9, 1)] * 2)
        guid = guid_of({"schema": json.dumps(OPTIONAL)})
        ask.register("a", OPTIONAL, id=10, guid=guid)
        self.assertEqual(ask(f"GET schemas/guids/{guid}")["version"], 2)

    def test_schemas_stored_by_release_0_2_0_keep_their_ids_and_guids(self) -> None:
        """If this failed, an upgrade would change the id or GUID of a stored schema, or make it unusable."""
        guid, text = "3f1d7c52-0000-4000-8000-000000000001", f"// An order.\n{proto('message A {}')}"
        ordered = json.dumps(record(ID | {"order": "ascending"}, aliases="Sale"))
        stored = {
            "p": {"id": 1, "schemaType": "PROTOBUF", "schema": text},
            "a": {"id": 2, "schema": ordered},
            "m": {"id": 3, "guid": guid, "schema": '"int"', "metadata": {"properties": {"n": 1}}},
            "r": {"id": 4, "schema": '"long"', "ruleSet": {"any": 1}},
        }
        ask = self.ask = ManualRegistry([SchemaStore().record("SCHEMA", *each, 1) for each in stored.items()])
        self.assertEqual(ask("POST subjects/other/versions", {"schemaType": "PROTOBUF", "schema": text})["id"], 1)
        self.assertEqual([ask.register("a", FIRST), ask.register("r", "long")], [(2, 1), (4, 1)])
        response = ask("POST subjects/n/versions", {"schema": '"int"', "metadata": {"properties": {"n": 1}}})
        self.assertEqual(
            (response["id"], response["guid"], ask(f"GET schemas/guids/{guid}")["schema"]), (3, guid, '"int"')
        )

    def test_guids_cover_metadata_and_rules_as_confluents_do(self) -> None:
        """If this failed, records that name their schema by its GUID could not be read after a move.
        The GUID is Confluent's."""
        body = {
            "schema": json.dumps(record({"name": "x", "type": "int"}, name="A")),
            "metadata": {"properties": {"owner": "x"}},
        }
        self.assertEqual(self.ask("POST subjects/a/versions", body)["guid"], "c4d40220-740b-1420-1d3e-2c7aea4a6a91")
        rule = {"name": "r", "type": "CEL", "params": {"b": "2", "a": "1"}, "tags": ["y", "x"]}
        response = self.ask("POST subjects/b/versions", {"schema": '"int"', "ruleSet": {"domainRules": [rule]}})
        self.assertEqual(response["guid"], str(UUID(md5(b'"int"\1rTRANSFORMWRITEREADCELxya1b2').hexdigest())))

    def test_new_metadata_or_the_next_version_number_creates_a_version(self) -> None:
        """If this failed, metadata could not be added to a schema,
        or an unchanged schema could not be made the latest."""
        ask = self.ask
        ask.register("a", FIRST)
        response = ask("POST subjects/a/versions", {"metadata": {"properties": {"owner": "crm"}}})
        self.assertEqual((response["id"], response["version"], json.loads(response["schema"])), (2, 2, FIRST))
        self.assertEqual([ask.register("a", FIRST, version=n) for n in (3, 3, 5)], [(3, 3), (3, 3), 42201])
        self.assertEqual([ask.register("a", FIRST), ask.register("a", OPTIONAL)], [(3, 3), (4, 4)])
        self.assertEqual(
            ask("GET schemas/ids/4")["metadata"], {"properties": {"confluent:version": "4", "owner": "crm"}}
        )
        self.assertEqual(ask("POST subjects/b/versions", {"metadata": {"properties": {"owner": "crm"}}}), 42201)

    def test_subject_configs_take_effect_and_can_be_cleared(self) -> None:
        """If this failed, a config of Confluent's would be refused, have no effect, or never be cleared."""
        ask = self.ask
        defaults = {"properties": {"owner": "crm", "confluent:reserved": "note"}}
        ask(
            "PUT config/a",
            {"defaultMetadata": defaults, "overrideMetadata": {"properties": {"tier": 1}}, "validateFields": True},
        )
        own = {"properties": {"owner": "me", "tier": "2"}}
        self.assertEqual(
            [ask.register("a", schema_text, metadata=own) for schema_text in (FIRST, FIRST, OPTIONAL)],
            [(1, 1), (1, 1), 42201],
        )
        self.assertEqual(
            ask("GET schemas/ids/1")["metadata"]["properties"], defaults["properties"] | {"owner": "me", "tier": "1"}
        )
        ask("PUT config/a", dict.fromkeys(("defaultMetadata", "overrideMetadata", "validateFields")))
        self.assertEqual(ask("GET config/a"), {"compatibilityLevel": "BACKWARD"})
        ask.register("j", {"properties": {}}, schemaType="JSON")
        for policy, outcome in (("STRICT", 409), ("lenient", (3, 2))):
            ask("PUT config/j", {"compatibilityPolicy": policy})
            self.assertEqual(ask.register("j", {"properties": {"a": {"type": "string"}}}, schemaType="JSON"), outcome)

    def test_lookups_and_the_global_mode_reach_other_contexts(self) -> None:
        """If this failed, a mode would apply to the wrong contexts,
        or a producer would not find its subject in another context."""
        ask = self.ask
        ask.register(":.dc1:a", FIRST)
        self.assertEqual(ask("GET subjects/a/versions/latest")["subject"], ":.dc1:a")
        self.assertEqual(ask("POST subjects/a", {"schema": json.dumps(FIRST)})["subject"], ":.dc1:a")
        self.assertEqual([ask("GET contexts/./subjects"), ask("GET contexts?contextPrefix=dc")], [[], [".dc1"]])
        ask("PUT mode", {"mode": "READONLY"})
        self.assertEqual([ask.register("b", "int"), ask.register(":.dc1:b", "int")], [42205, (2, 1)])
        ask("PUT mode/:.__GLOBAL:", {"mode": "READONLY"})
        ask("PUT mode/:.dc1:c", {"mode": "READWRITE"})
        self.assertEqual([ask.register(":.dc2:b", "int"), ask.register(":.dc1:c", "int")], [42205, (2, 1)])
        ask("PUT mode/:.dc1:", {"mode": "READWRITE"})
        ask("DELETE mode/:.dc1:?recursive=true")
        self.assertEqual([ask("GET mode/:.dc1:c"), ask.register(":.__GLOBAL:a", "int")], [40409, 42208])

    def test_responses_have_confluents_attributes_and_errors(self) -> None:
        """If this failed, a tool would miss an attribute that Confluent's registry sends."""
        ask = self.ask
        self.assertEqual([ask.register("a", FIRST), ask.register("b", FIRST)], [(1, 1)] * 2)
        response = ask("GET schemas/ids/1?subject=b")
        self.assertEqual([response[name] for name in ("schemaType", "subject", "version")], ["AVRO", "b", 1])
        ask("PUT config/other", {"alias": "a"})
        self.assertEqual([row.get("aliases") for row in ask("GET schemas?aliases=true")], [["other"], None])
        self.assertEqual(ask("POST compatibility/subjects/c/versions/1", {"schema": '"int"'}), 40402)
        self.assertEqual((ask.register("c", {"type": "array"}), ask.said[:14]), (42201, "Invalid schema"))

    def test_a_referenced_schema_must_exist_and_cannot_be_deleted(self) -> None:
        """If this failed, a schema could lose one that it needs."""
        ask, outer = self.ask, record({"name": "order", "type": "Order"}, name="Sale")
        refers = [{"name": "Order", "subject": "a", "version": -1}]
        self.assertEqual([ask.register("b", outer, references=refers), ask.register("a", FIRST)], [42201, (1, 1)])
        self.assertEqual(ask.register("b", outer, references=refers), (2, 1))
        self.assertEqual(ask("GET schemas/ids/2")["references"], [refers[0] | {"version": 1}])
        self.assertEqual([ask("GET subjects/a/versions/1/referencedby"), ask("DELETE subjects/a")], [[2], 42206])
        self.assertEqual([ask(f"DELETE subjects/{path}") for path in ("b", "a", "a?permanent=true")], [[1], [1], 42206])

    def test_property_order_creates_a_version_unless_normalized(self) -> None:
        """If this failed, the order of properties would make a new version where it should not,
        or none where it should."""
        first, other = {"type": "string", "title": "t"}, {"title": "t", "type": "string"}
        self.ask("PUT config/b", {"normalize": True})
        for subject, query, versions in (("a", "normalize=True", [1, 1]), ("b", "", [1, 1]), ("c", "", [1, 2])):
            self.assertEqual(
                [
                    self.ask.register(subject, schema_text, query, schemaType="JSON")[1]
                    for schema_text in (first, other)
                ],
                versions,
            )

    def test_import_mode_keeps_given_ids_and_readonly_mode_refuses_changes(self) -> None:
        """If this failed, schemas could not be moved in with their ids, or an id could come to mean another schema."""
        ask = self.ask
        self.assertEqual([ask.register("a", FIRST, id=9), ask.register("a", FIRST)], [42205, (1, 1)])
        self.assertEqual(
            [ask("PUT mode", {"mode": "IMPORT"}), ask("PUT mode/b", {"mode": "import"})], [42205, {"mode": "IMPORT"}]
        )
        results = [ask.register("b", schema_text, **extra) for schema_text, extra in [
            ("int", {}), ("int", {"id": 1}), ("int", {"id": 70, "version": 5}), ("long", {"id": 71, "version": 5}),
            (FIRST, {"id": 1}),
        ]]  # fmt: skip
        self.assertEqual(results, [42205, 42205, (70, 5), 42205, (1, 6)])
        self.assertEqual([ask("DELETE mode/b"), ask.register("b", OPTIONAL)], [{"mode": "IMPORT"}, (71, 7)])
        ask("PUT mode", {"mode": "READONLY"})
        self.assertEqual(
            [ask.register("a", FIRST), ask.register("a", OPTIONAL), ask("DELETE subjects/a")], [(1, 1), 42205, 42205]
        )

    def test_each_context_has_its_own_ids_and_configs(self) -> None:
        """If this failed, ids or configs of one context would be taken for another's."""
        ask = self.ask
        ask("PUT config/:.test:", {"compatibility": "NONE"})
        results = [
            ask.register(*arguments) for arguments in (("a", FIRST), (":.test:b", "int"), (":.test:b", "string"))
        ]
        self.assertEqual(results, [(1, 1), (1, 1), (2, 2)])
        for line in ("schemas/ids/1?subject=:.test:", "contexts/.test/schemas/ids/1", "schemas/ids/1?subject=b"):
            self.assertEqual(ask(f"GET {line}")["schema"], '"int"')
        self.assertEqual(json.loads(ask("GET schemas/ids/1")["schema"]), FIRST)
        self.assertEqual([ask("GET contexts"), ask("GET subjects")], [[".", ".test"], [":.test:b", "a"]])
        self.assertEqual([ask("GET contexts/test/subjects"), ask("DELETE contexts/.test")], [[":.test:b"], 42211])
        self.assertEqual(
            [ask("GET config"), ask("GET config/a?defaultToGlobal=true")], [{"compatibilityLevel": "BACKWARD"}] * 2
        )

    def test_metadata_separates_compatibility_groups_and_finds_versions(self) -> None:
        """If this failed, an application could not begin a new line of versions, or find its own."""
        ask = self.ask
        ask("PUT config/a", {"compatibilityGroup": "major"})
        results = [
            ask.register("a", schema_text, metadata={"properties": {"major": n}})
            for schema_text, n in (("int", "1"), ("string", "2"))
        ]
        self.assertEqual([*results, ask.register("a", "boolean")], [(1, 1), (2, 2), 409])
        ask("PUT config/other", {"alias": "a"})
        self.assertEqual(ask("GET subjects/other/metadata?key=major&value=1")["id"], 1)

    def test_a_user_sees_and_changes_only_the_schemas_of_permitted_topics(self) -> None:
        """If this failed, a user could see or change the schemas of a topic that is not theirs."""
        ask, refers = self.ask, [{"name": "Order", "subject": "shared", "version": 1}]
        results = [
            ask.register("shared", FIRST),
            ask.register("secret-value", "int"),
            ask.register("a-value", ["Order"], references=refers),
        ]
        self.assertEqual(results, [(1, 1), (2, 1), (3, 1)])
        ask.rights = {("DESCRIBE", "a"), ("WRITE", "a"), ("ALTER_CONFIGS", "a")}
        self.assertEqual(
            [ask("GET subjects"), len(ask("GET schemas")), ask.register("a-key", "int")], [["a-value"], 1, (2, 1)]
        )
        self.assertEqual(
            [ask("GET subjects/shared/versions/1")["id"], ask("GET schemas/ids/2/subjects")], [1, ["a-key"]]
        )
        self.assertEqual([ask(f"GET schemas/ids/{n}").get("subject") for n in (1, 2)], [None, "a-key"])
        ask("PUT config/a-key", {"alias": "secret-value"})
        for line in (
            "GET subjects/secret-value/versions/1",
            "GET subjects/missing/versions",
            "POST subjects/b-value/versions",
            "PUT config",
            "DELETE subjects/a-value",
            "PUT mode/a-value",
            "POST compatibility/subjects/secret-value/versions",
            "GET subjects/a-key/versions",
        ):
            self.assertEqual(ask(line, {"mode": "IMPORT"}), 40301, line)
        self.assertEqual(ask.register("a-value", "long", references=[refers[0] | {"subject": "secret-value"}]), 40301)

    def test_records_of_another_registry_keep_their_meaning(self) -> None:
        """If this failed, a copy of another registry's topic would mean something else here."""
        ask = self.ask = ManualRegistry(FOREIGN)
        self.assertEqual([ask("GET subjects"), ask("GET schemas/ids/41/schema")], [["p"], '"int"'])
        sent = {"schemaType": "PROTOBUF", "schema": schema("PROTOBUF", proto("message A {}")).serialized()}
        self.assertEqual([ask("POST subjects/p/versions", sent)["id"], ask.register("b", FIRST)], [7, (42, 1)])
        self.assertEqual(
            [ask("DELETE config"), ask("DELETE subjects/a?permanent=true")], [{"compatibilityLevel": "FULL"}, [1]]
        )
        for key, value in [(None, b"{}"), (b"[]", b"{}"), (FOREIGN[2][0], b'{"id":"x"}'), (FOREIGN[1][0], b"7")]:
            self.assertFalse(ask.store.apply(key, value))
