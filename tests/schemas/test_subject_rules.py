"""The registry's permissions, aliases, deletions, modes and limits, over an in-memory store."""

import json
from itertools import permutations, product
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas import RegistryRefusal, api, store
from nebula.schemas.__main__ import do
from nebula.schemas.store import GLOBAL, ID_EPOCH_S, MIN_SKIPPED, SchemaStore
from tests.schemas import test_api
from tests.schemas.test_api import FIRST, OPTIONAL, ManualRegistry
from tests.schemas.test_kinds import record

TIER = "quick"
FORBIDDEN, NO_SUBJECT, NO_VERSION, NO_SCHEMA, NO_CONFIG, NO_MODE = 40301, 40401, 40402, 40403, 40408, 40409
INCOMPATIBLE, INVALID_SCHEMA, INVALID_CONFIG, NOT_PERMITTED = 409, 42201, 42203, 42205
REFERENCED, INVALID_SUBJECT, TOO_LARGE = 42206, 42208, 42209
NOT_SOFT_DELETED, CONTEXT_NOT_EMPTY = 40405, 42211
INT, NONE, IMPORT = {"schema": '"int"'}, {"compatibility": "NONE"}, {"mode": "IMPORT"}
SALE = record({"name": "order", "type": "Order"}, name="Sale")


def reference(subject, version=1):
    return [{"name": subject, "subject": subject, "version": version}]


class RegistryCase(SynchronousTestCase):
    """The subject `a` has two versions, with the IDs 1 and 2."""

    def setUp(self):
        self.ask = ManualRegistry()
        for definition in FIRST, OPTIONAL:
            self.ask.register("a", definition)

    def assert_responses(self, *steps):
        """Each step is a request, optionally its body, and its response or error code."""
        for *request, response in steps:
            self.assertEqual(self.ask(*request), response, request)


class PermissionTests(RegistryCase):
    def test_each_route_needs_its_permission(self):
        """If this failed, a request would need another permission than the manual says."""
        everything = set(product(("DESCRIBE", "READ", "WRITE", "DELETE", "ALTER", "ALTER_CONFIGS"), ("a", None)))
        bodies = {"config": NONE, "mode": {"mode": "READWRITE"}}
        settings = [*product(("PUT", "DELETE"), bodies)]
        versions = (f"GET subjects/a/versions{suffix}" for suffix in ("", "/1", "/latest/schema", "/1/referencedby"))
        ids = (f"GET schemas/ids/1{suffix}" for suffix in ("", "/schema", "/subjects", "/versions"))
        for permission, requests in {
            ("DESCRIBE", "a"): [
                *versions,
                *ids,
                f"GET schemas/guids/{self.ask('GET schemas/ids/1')['guid']}",
                "GET subjects/a/metadata",
                "POST subjects/a",
                "POST compatibility/subjects/a/versions/1",
                "GET config/a",
                "GET mode/:.x:a-key",
            ],
            ("WRITE", "a"): ["POST subjects/a/versions", "POST subjects/a-value/versions"],
            ("ALTER_CONFIGS", "a"): [f"{method} {kind}/a" for method, kind in settings],
            ("ALTER_CONFIGS", None): [*map(" ".join, settings), "PUT config/:.a:", "DELETE contexts/a"],
            ("DELETE", "a"): ["DELETE subjects/a/versions/1", "DELETE subjects/a", "DELETE subjects/a?permanent=true"],
        }.items():
            for line in requests:
                body = bodies.get(line.split()[1].partition("/")[0], {"schema": json.dumps(FIRST)})
                self.ask.rights = everything - {permission}
                self.assertEqual(self.ask(line, body), FORBIDDEN, line)
                self.ask.rights = {permission}
                self.assertNotEqual(self.ask(line, body), FORBIDDEN, line)
        self.assertEqual(
            [api.topic_of(subject) for subject in ("a-key-value", "a-values", "-key")], ["a-key", "a-values", "-key"]
        )

    def test_a_reference_opens_only_the_referenced_version(self):
        """If this failed, a consumer could not load its schema's imports, or could read their whole subjects."""
        self.ask.register("b", SALE, references=reference("a"))
        self.ask.register("c", ["Sale"], references=reference("b"))
        self.ask.rights = {("DESCRIBE", "c")}
        self.assertEqual(self.ask("GET subjects/a/versions/1")["id"], 1)
        self.assert_responses(("GET subjects/a/versions/2", FORBIDDEN), ("GET schemas/ids/2", FORBIDDEN))
        self.assertEqual(self.ask.said, "Schema 2 requires the DESCRIBE permission on a topic that uses it")

    def test_an_alias_stands_for_its_subject(self):
        """If this failed, an alias would get versions of its own, or change the config of its subject."""
        self.ask("PUT config/b", {"alias": "a"})
        self.ask("PUT config/b", NONE)
        self.ask("PUT config/:.x:absolute", {"alias": ":.:a"})
        self.ask("PUT config/:.x:relative", {"alias": "a"})
        self.assert_responses(
            ("GET subjects/b/versions", [1, 2]),
            ("GET subjects/:.x:absolute/versions", [1, 2]),
            ("GET subjects/:.x:relative/versions", NO_SUBJECT),
            ("GET config/a", NO_CONFIG),
            ("POST subjects/b/versions", INT, INCOMPATIBLE),
            ("DELETE subjects/b/versions/2", 2),
        )
        self.ask.rights = {("DESCRIBE", "a"), ("DELETE", "b")}
        self.assertEqual(self.ask("DELETE subjects/b"), FORBIDDEN)
        self.assertNotIn("aliases", self.ask("GET schemas?aliases=true")[0])

    def test_each_reference_needs_a_permission_and_one_referrer_gives_it(self):
        """If this failed, a permitted reference would open a hidden one, or a hidden referrer close a needed one."""
        for subject in "b", "c":
            self.ask.register(subject, SALE, references=reference("a"))
        self.ask.register("hidden", "int")
        self.ask.rights = {("DESCRIBE", "c"), ("WRITE", "c")}
        self.assertEqual(self.ask("GET subjects/a/versions/1")["id"], 1)
        self.assert_responses(
            ("GET schemas/ids/3/versions", [{"subject": "c", "version": 1}]),
            ("GET subjects?deleted=true", ["c"]),
            ("GET subjects/a/versions/latest", FORBIDDEN),
            ("GET schemas/ids/4?subject=c", FORBIDDEN),
        )
        for references in *permutations(reference("a") + reference("hidden")), reference("a", -1):
            for line in "POST subjects/c/versions", "POST subjects/c", "POST compatibility/subjects/c/versions":
                self.assertEqual(self.ask(line, INT | {"references": references}), FORBIDDEN, (line, references))

    def test_options_do_not_replace_a_permission(self):
        """If this failed, `force`, `permanent` or `deletedOnly` would skip a check."""
        self.ask("DELETE subjects/a")
        self.ask.rights = {
            ("DESCRIBE", "a"),
            ("WRITE", "a"),
            ("ALTER_CONFIGS", "a"),
            ("DESCRIBE", None),
            ("ALTER", None),
        }
        self.assert_responses(
            ("PUT mode/a?force=true", IMPORT, FORBIDDEN),
            ("DELETE subjects/a/versions/1?permanent=true", FORBIDDEN),
            ("DELETE mode?recursive=true", FORBIDDEN),
        )
        self.ask.rights = {("ALTER_CONFIGS", "a"), ("ALTER_CONFIGS", None)}
        self.assert_responses(("PUT mode/a", IMPORT, IMPORT), ("GET schemas?deletedOnly=true", []))


class DeletionTests(RegistryCase):
    def test_versions_are_deleted_one_by_one(self):
        """If this failed, a deletion would take other versions or a config in use, or free an ID."""
        self.ask("PUT config/a", NONE)
        self.ask("PUT mode/a", {"mode": "READWRITE"})
        self.assert_responses(
            ("DELETE subjects/a/versions/latest", 2),
            ("GET subjects/a/versions/2", NO_VERSION),
            ("POST subjects/a", {"schema": json.dumps(OPTIONAL)}, NO_SCHEMA),
            ("GET subjects/a/versions?deletedOnly=true", [2]),
            ("GET subjects?deletedOnly=true", []),
            ("DELETE subjects/a?permanent=false", [1]),
            ("GET subjects?deletedOnly=true", ["a"]),
            ("DELETE subjects/a/versions/latest", NO_SUBJECT),
            ("DELETE subjects/a/versions/latest?permanent=true", 2),
            ("GET subjects/a/versions?deleted=true", [1]),
            ("GET config/a", {"compatibilityLevel": "NONE"}),
            ("DELETE subjects/a/versions/1?permanent=true", 1),
            ("GET config/a", NO_CONFIG),
            ("GET mode/a", NO_MODE),
        )
        self.assertEqual((self.ask.store.size, self.ask.compacted().register("b", "int")), (0, (3, 1)))

    def test_registering_again_keeps_other_and_referenced_versions(self):
        """If this failed, a registration would erase a soft-deleted schema that stored records still need."""
        self.ask.register("b", SALE, references=reference("a"))
        self.assert_responses(
            ("DELETE subjects/a/versions/1", REFERENCED),
            ("DELETE subjects/a/versions/2", 2),
            ("DELETE subjects/b", [1]),
            ("GET subjects/a/versions/1/referencedby", []),
            ("DELETE subjects/a/versions/1", 1),
            ("DELETE subjects/a/versions/1?permanent=true", REFERENCED),
        )
        self.assertEqual(self.ask.register("a", FIRST, "deleted=true"), (1, 3))
        self.assertEqual(self.ask("GET subjects/a/versions?deleted=true"), [1, 2, 3])

    def test_an_import_erases_no_version(self):
        """If this failed, importing a schema would erase a live or later version with the same ID, or itself."""
        self.ask("DELETE subjects/a/versions/2")
        self.ask("PUT mode/a?force=true", IMPORT)
        self.ask.register("a", OPTIONAL, id=2, version=2)
        self.ask.register("a", FIRST, id=1, version=3)
        self.assertEqual(self.ask.register("a", FIRST, id=7), (7, 4))
        self.assertEqual(self.ask("GET subjects/a/versions"), [1, 2, 3, 4])

    def test_references_within_a_subject_or_context(self):
        """If this failed, a reference would prevent the deletion of its own subject, or of a namesake."""
        self.ask.register(":.x:a", FIRST)
        self.ask("PUT config/:.x:a", NONE)
        self.ask.register(":.x:a", SALE, references=reference("a"))
        self.assert_responses(
            ("DELETE subjects/a/versions/1", 1),
            ("DELETE subjects/:.x:a/versions/1", REFERENCED),
            ("DELETE subjects/:.x:a", [1, 2]),
            ("DELETE subjects/:.x:a?permanent=true", [1, 2]),
            ("GET contexts", [".", ".x"]),
            ("DELETE contexts/x", None),
            ("GET contexts", ["."]),
        )
        self.assertEqual(self.ask.compacted().register(":.x:b", "int"), (3, 1))

    def test_records_that_delete_several_versions(self):
        """If this failed, a record of Confluent's registry would delete later versions or other subjects."""
        self.ask.register("b", "int")
        self.ask("DELETE subjects/b")
        schemas = self.ask.store
        schemas.apply(*schemas.record("DELETE_SUBJECT", "a", {"version": 1}))
        for subject, value, ids in ("", None, [1, 2, 3]), ("a", {}, [2, 3]), ("", {}, [2]):
            self.assertTrue(schemas.apply(*schemas.record("CLEAR_SUBJECT", subject, value)))
            self.assertEqual(sorted(version.id for version in schemas.everything()), ids)

    def test_a_copy_skips_the_ids_of_its_source(self):
        """If this failed, a restored or promoted registry would assign an ID that records already use."""
        self.ask.register(":.x:a", "int")
        schemas = self.ask.store
        early = schemas.reservations(0)
        for records, ids in (
            (early, [MIN_SKIPPED + 2, MIN_SKIPPED + 1]),
            (schemas.reservations(ID_EPOCH_S + 10**6) + early, [10**6] * 2),
        ):
            for entry in records:
                schemas.apply(*entry)
            self.assertEqual([*schemas.last_ids.values()], ids)
        self.assertEqual(len(SchemaStore().reservations(0)), 1)

    def test_any_reference_to_any_version_prevents_a_deletion(self):
        """If this failed, a schema would lose its second import, or one from another context."""
        self.ask.register("b", "int")
        self.ask.register("b", "long")
        for subject in ":.x:c", ":.x:d":
            self.ask.register(subject, SALE, references=reference(":.:b") + reference(":.:a", 2))
        self.assert_responses(
            ("DELETE subjects/:.x:c", [1]),
            ("DELETE subjects/a", REFERENCED),
            ("DELETE subjects/b", REFERENCED),
            ("DELETE subjects/a/versions/1", 1),
            ("DELETE subjects/a?permanent=true", NOT_SOFT_DELETED),
        )

    def test_a_deletion_spares_subjects_with_a_similar_name_or_the_same_id(self):
        """If this failed, deleting one subject would take the schemas or settings of another."""
        for subject in "a", "ab", ":.xy:a":
            self.ask.register(subject, FIRST)
            self.ask(f"PUT mode/{subject}", {"mode": "READWRITE"})
        self.assert_responses(
            ("DELETE subjects/ab", [1]),
            ("DELETE subjects/a", [1, 2]),
            ("DELETE subjects/a?permanent=true", [1, 2]),
            ("DELETE subjects/a", NO_SUBJECT),
            ("DELETE subjects/a/versions/1", NO_SUBJECT),
            ("DELETE subjects/:.xy:a", [1]),
            ("PUT mode/:.x:", IMPORT, IMPORT),
            ("DELETE mode/:.x:?recursive=true", IMPORT),
            ("DELETE contexts/x", None),
            ("DELETE contexts/xy", CONTEXT_NOT_EMPTY),
        )
        self.ask.store.apply(*self.ask.store.record("CLEAR_SUBJECT", "a", {}))
        self.assertEqual([name for kind, name in self.ask.store.settings if kind == "MODE"], ["ab", ":.xy:a"])
        self.assertEqual(self.ask.register("b", FIRST), (1, 1))
        self.assert_responses(
            ("GET schemas/ids/1/subjects?deleted=true", ["ab", "b"]),
            ("GET subjects?deleted=true&subjectPrefix=b", ["b"]),
        )

    def test_importing_an_earlier_version_keeps_later_ones_and_the_last_id(self):
        """If this failed, an import in another order would erase a version, or cause an ID to be used twice."""
        self.ask("PUT mode/b", IMPORT)
        self.ask.register("b", "int", id=9, version=5)
        self.ask("DELETE subjects/b")
        self.assertEqual(self.ask.register("b", "long", id=9, version=6), NOT_PERMITTED)
        self.assertEqual(self.ask.register("b", "long", id=8, version=5), NOT_PERMITTED)
        self.ask.register("b", "int", id=9, version=2)
        self.ask.register("b", "long", id=4, version=1)
        self.assert_responses(
            ("GET subjects/b/versions?deleted=true", [1, 2, 5]), ("DELETE subjects/b/versions/latest", 2)
        )
        self.assertEqual(self.ask.register("c", "string"), (10, 1))


class ModeTests(RegistryCase):
    def test_read_only_modes(self):
        """If this failed, a read-only registry could be changed, or a subject's mode would beat an override."""
        self.ask("PUT config/a", NONE)
        self.ask("PUT mode/:.x:b", {"mode": "READWRITE"})
        for scope, mode in product(("", f"/{GLOBAL}"), ("READONLY", "READONLY_OVERRIDE")):
            self.ask(f"PUT mode{scope}", {"mode": mode})
            for line in "PUT config/a", "DELETE config/a", "DELETE subjects/a/versions/1":
                self.assertEqual(self.ask(line, NONE), NOT_PERMITTED, line)
            self.assertEqual(self.ask("PUT config/:.x:b", NONE), NONE if mode == "READONLY" else NOT_PERMITTED)
            self.ask(f"DELETE mode{scope}")

    def test_only_the_named_modes_are_deleted(self):
        """If this failed, deleting one mode would make other subjects writable."""
        for scope in "", "/a", "/b", "/:.x:a":
            self.ask(f"PUT mode{scope}", {"mode": "READONLY"})
        for path, left in (
            ("", ["a", "b", ":.x:a"]),
            ("/a?recursive=true", ["b", ":.x:a"]),
            ("?recursive=true", [":.x:a"]),
        ):
            self.ask(f"DELETE mode{path}")
            self.assertEqual([subject for _kind, subject in self.ask.store.settings], left)
        self.assertEqual(self.ask("DELETE mode/a?defaultToGlobal=true"), NO_SUBJECT)

    def test_import_mode_needs_an_empty_scope(self):
        """If this failed, an import could begin among live subjects without `force`."""
        for path, response in (
            ("a", NOT_PERMITTED),
            (GLOBAL, NOT_PERMITTED),
            (":.x:", IMPORT),
            ("a?force=true", IMPORT),
            ("a", IMPORT),
        ):
            self.assertEqual(self.ask(f"PUT mode/{path}", IMPORT), response, path)
        self.assert_responses(("DELETE subjects/a", [1, 2]), ("PUT mode", IMPORT, IMPORT))

    def test_a_mode_covers_exactly_its_scope(self):
        """If this failed, a permanent deletion would ignore a mode, or other subjects would decide about an import."""
        self.ask.register(":.x:bc", "int")
        self.ask("DELETE subjects/a/versions/1")
        for scope, response in ("a", NOT_PERMITTED), (":.x:", NOT_PERMITTED), (":.x:b", IMPORT):
            self.assertEqual(self.ask(f"PUT mode/{scope}", IMPORT), response, scope)
        self.ask("PUT mode/a", {"mode": "READONLY"})
        self.ask("PUT mode/:.x:", {"mode": "READONLY_OVERRIDE"})
        self.assert_responses(
            ("DELETE subjects/a/versions/1?permanent=true", NOT_PERMITTED),
            ("DELETE subjects/a", NOT_PERMITTED),
            ("POST subjects/:.x:b/versions", INT | {"id": 7}, NOT_PERMITTED),
            ("PUT config/ab", NONE, NONE),
        )

    def test_the_upgrade_keeps_the_settings_in_effect(self):
        """If this failed, other contexts would become writable, or get another level, when an upgrade is finalized."""
        self.ask(f"PUT config/{GLOBAL}", NONE | {"normalize": True})
        self.ask("PUT config", {"compatibility": "FULL"})
        self.ask("PUT mode", {"mode": "READONLY"})
        for entry in self.ask.store.globalizing_records():
            self.ask.store.apply(*entry)
        self.assert_responses(
            ("GET config/:.x:a?defaultToGlobal=true", {"compatibilityLevel": "FULL", "normalize": True}),
            ("GET mode/:.x:a?defaultToGlobal=true", {"mode": "READONLY"}),
        )


class RegistrationTests(RegistryCase):
    def test_which_versions_are_compared(self):
        """If this failed, a schema would be approved against another version than the requested or latest one."""
        self.ask.register("n", "int")
        self.ask.register("n", "long")
        check, yes, no = "POST compatibility/subjects/n/versions", {"is_compatible": True}, {"is_compatible": False}
        self.assert_responses(
            (f"{check}/1", INT, yes),
            (f"{check}/latest", INT, no),
            (check, INT, no),
            (check, {"schemaType": "JSON", "schema": "{}"}, no),
            ("POST compatibility/subjects/new/versions/latest", INT, yes),
            ("DELETE subjects/n/versions/2", 2),
            (check, INT, yes),
            (f"{check}/2", INT, NO_VERSION),
        )
        self.assertEqual(self.ask.register("n", ["int", "null"]), (5, 3))

    def test_the_same_text_can_be_another_schema(self):
        """If this failed, records would get the ID of a schema of another type, or with other imports."""
        self.ask("PUT config", NONE)
        results = [self.ask.register("b", SALE, references=reference("a", version)) for version in (1, 2, -1)]
        self.assertEqual(results, [(3, 1), (4, 2), (4, 2)])
        results = [self.ask.register("c", {"type": "string", "x": 1}, schemaType=kind) for kind in ("AVRO", "JSON")]
        self.assertEqual(results, [(5, 1), (6, 2)])

    def test_rules_and_reserved_names_are_kept(self):
        """If this failed, a producer could drop an enforced rule or a reserved name."""

        def rules(kind, *names):
            return {"domainRules": [{"name": name, "type": kind} for name in names]}

        self.ask(
            "PUT config/b",
            {
                "defaultRuleSet": rules("default", "x", "y"),
                "overrideRuleSet": rules("override", "z"),
                "validateFields": True,
            },
        )
        self.ask.register(
            "b", FIRST, ruleSet=rules("own", "y", "z"), metadata={"properties": {"confluent:reserved": "old"}}
        )
        self.assertEqual(
            [rule["type"] for rule in self.ask("GET schemas/ids/3")["ruleSet"]["domainRules"]],
            ["default", "own", "override"],
        )
        self.assertEqual(self.ask.register("b", OPTIONAL, metadata={"properties": {"a": "1"}}), INVALID_SCHEMA)

    def test_malformed_requests(self):
        """If this failed, the registry would store a record that it, or Confluent's, cannot read again."""
        for fields in (
            {"schemaType": "XML"},
            {"references": [{"name": "a", "subject": "a", "version": True}]},
            {"id": "1"},
            {"id": api.HIGHEST + 1},
            {"metadata": [1]},
            {"metadata": {"sensitive": [1]}},
            {"ruleSet": {"domainRules": 1}},
            {"ruleSet": {"domainRules": [{"name": 1}]}},
        ):
            self.assertEqual(self.ask.register("b", "int", **fields), INVALID_SCHEMA, fields)
        for subject in "__GLOBAL", "__EMPTY", ":*:a", ":.a b:c", "a" * (api.MAX_SUBJECT_LENGTH + 1):
            self.assert_responses(
                (f"POST subjects/{subject}/versions", INT, INVALID_SUBJECT),
                (f"PUT config/{subject}", NONE, INVALID_SUBJECT),
                (f"PUT mode/{subject}", IMPORT, INVALID_SUBJECT),
            )
        for config in {"unknown": 1}, {"normalize": "yes"}, {"alias": "a" * api.MAX_CONFIG_LENGTH}:
            self.assertEqual(self.ask("PUT config", config), INVALID_CONFIG)
        self.assert_responses(
            ("POST subjects/a/versions", {}, INVALID_SCHEMA),
            ("POST subjects/:.x:/versions", INT, INVALID_SUBJECT),
            ("PUT config", {"alias": "\ud800"}, 400),
        )
        self.assertEqual(self.ask.register("a" * api.MAX_SUBJECT_LENGTH, "int", id=-1), (3, 1))

    def test_limits(self):
        """If this failed, a client could fill every node's memory, or get an ID that records cannot hold."""
        self.ask("PUT config/a", NONE)
        sale = {"schema": json.dumps(SALE), "references": reference("a")}
        for module, limit, reached, code in (
            (api, "MAX_SUBJECTS", 1, NOT_PERMITTED),
            (api, "MAX_TOTAL_SCHEMA_BYTES", self.ask.store.size - 1, NOT_PERMITTED),
            (api, "HIGHEST", 2, NOT_PERMITTED),
            (store, "MAX_IMPORTS", 0, INVALID_SCHEMA),
            (store, "MAX_IMPORTED_LENGTH", -1, INVALID_SCHEMA),
        ):
            with mock.patch.object(module, limit, reached):
                self.assertEqual(self.ask("POST subjects/b/versions", sale), code, limit)
            with mock.patch.object(module, limit, reached + 1):
                self.assertEqual(self.ask.compacted()("POST subjects/b/versions", sale)["id"], 3, limit)
        self.patch(api, "MAX_SUBJECTS", 1)
        self.assertEqual(self.ask.register("a", "int"), (3, 3))
        self.patch(api, "MAX_LISTED_BYTES", self.ask.store.size - 1)
        self.assertEqual((self.ask("GET schemas"), len(self.ask("GET schemas?limit=2"))), (TOO_LARGE, 2))

    def test_a_subject_counts_once(self):
        """If this failed, subjects with configs would fill the registry early, or a full one would refuse configs."""
        self.patch(api, "MAX_SUBJECTS", 2)
        for path in ("config/a", "config/b", "config", "config/b"):
            self.assertEqual(self.ask(f"PUT {path}", NONE), NONE)
        self.assertEqual((self.ask.register("b", "int"), self.ask("PUT config/c", NONE)), ((3, 1), NOT_PERMITTED))
        self.assertEqual((self.ask("DELETE subjects/b"), self.ask("DELETE subjects/b?permanent=true")), ([1], [1]))
        self.assertEqual(self.ask("PUT config/c", NONE), NONE)

    def test_a_listing_yields(self):
        """If this failed, a listing of many subjects would stall the node, or fail if one is deleted meanwhile."""

        async def rest():
            self.ask.store.apply(*self.ask.store.record("SCHEMA", "b", None, 1))

        self.patch(api, "SUBJECTS_PER_TURN", 2)
        self.assertEqual([self.ask.register(name, "int") for name in "bc"], [(3, 1)] * 2)
        request = api.RegistryRequest("GET", ["subjects"], {}, "")
        call = request.handler(self.ask.store, None, self.ask, request, rest=rest)
        self.assertEqual(self.successResultOf(call.answer()), ["a", "c"])

    def test_a_config_can_be_written_as_it_was_read(self):
        """If this failed, a tool that copies configs between registries would be refused, or set another level."""
        read = {"compatibilityLevel": "FULL", "subject": "other", "unknown": None}
        self.assert_responses(("PUT config/a", read, {"compatibility": "FULL"}), ("PUT config/a", read | NONE, NONE))
        self.assertEqual(self.ask("GET schemas/ids/1?fetchMaxId=true")["maxId"], 2)

    def test_a_producer_need_not_know_the_stored_version(self):
        """If this failed, each start of a producer with metadata would add a version."""
        metadata = {"properties": {"owner": "crm"}}
        results = [self.ask.register("b", "int", metadata=metadata, version=version) for version in (1, 0)]
        self.assertEqual(results, [(3, 1)] * 2)

    def test_a_parser_failure_is_no_verdict(self):
        """If this failed, a parser without memory would cause a duplicate version, or a wrong verdict."""
        for failing, line in ("digest", "POST subjects/a"), ("compare", "POST compatibility/subjects/a/versions"):

            def parse(task, *arguments):
                if task == failing:
                    raise RegistryRefusal(TOO_LARGE, "out of memory")
                return do(task, *arguments)

            self.patch(test_api, "do", parse)
            self.assertEqual(self.ask(line, INT), TOO_LARGE)

    def test_malformed_records_are_skipped(self):
        """If this failed, one record in `_schemas` would make later requests fail on every node."""
        schemas = self.ask.store
        for version, fields in (
            ("1", {}),
            (1, {"schema": " "}),
            (1, {"ruleSet": [1]}),
            (1, {"metadata": {"properties": [1]}}),
        ):
            self.assertFalse(schemas.apply(*schemas.record("SCHEMA", "b", INT | {"id": 9} | fields, version)), fields)
        self.assertEqual(self.ask("GET subjects"), ["a"])

    def test_every_part_of_a_contract_must_match(self):
        """If this failed, a changed rule would be acknowledged with the old version, or a search find a wrong one."""
        for version, (tier, rule) in enumerate((("1", "x"), ("1", "y"), ("2", "y")), 1):
            metadata, rules = {"properties": {"owner": "crm", "tier": tier}}, {"domainRules": [{"name": rule}]}
            self.assertEqual(self.ask.register("b", "int", metadata=metadata, ruleSet=rules), (version + 2, version))
        search = "GET subjects/b/metadata?key=owner&value=crm&key=tier&value="
        self.assertEqual((self.ask(f"{search}1")["version"], self.ask(f"{search}3")), (2, NO_SCHEMA))
        self.ask("PUT config/b", {"compatibilityGroup": "tier"})
        verdict = self.ask("POST compatibility/subjects/b/versions", {"schema": '"string"'})
        self.assertEqual(verdict, {"is_compatible": False}, "a schema without metadata is in the latest group")

    def test_a_known_schema_is_checked_like_a_new_one(self):
        """If this failed, a schema from another subject, or an old or deleted version, could break readers."""
        self.ask.register("b", "int")
        self.ask.register("b", "long")
        self.assertEqual([self.ask.register("a", "int"), self.ask.register("b", "int", version=3)], [INCOMPATIBLE] * 2)
        self.ask("DELETE subjects/b/versions/1")
        self.assertEqual(self.ask.register("b", "int"), INCOMPATIBLE)
