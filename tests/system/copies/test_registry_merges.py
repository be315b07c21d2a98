"""A registry and its restored copy both change, and a rescue appends the source's records to the copy's.
The registry's API judges the result."""

import itertools
import json

from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.registry_merge import compare_registries
from nebula.records.record import Record
from tests.schemas.test_api import ManualRegistry

TIER = "full"
ALSO_TESTS = ("backup", "schemas")

SUBJECTS = ["a", "b", "c", ":.x:a", ":.x:c"]
KINDS = ["register", "reuse", "refer", "delete", "purge", "configure", "unset", "alias"]


def changes_of(kinds, subjects) -> st.SearchStrategy:
    return st.lists(st.tuples(*map(st.sampled_from, (kinds, subjects, subjects))), max_size=4)


changes = changes_of(KINDS[:-1], SUBJECTS[:3]) | changes_of(KINDS, SUBJECTS)
"""About half of them use no alias and no context."""


def change(registry, drawn, serial) -> None:
    """Make the changes that the registry accepts."""
    for kind, subject, other in drawn:
        fields = [{"name": f"f{0 if kind == 'reuse' else next(serial)}", "type": "int", "default": 0}]
        name = "a" if kind == "reuse" else subject[-1]
        body = {"schema": json.dumps({"type": "record", "name": name, "fields": fields})}
        if kind == "refer":
            body["references"] = [{"name": other, "subject": other, "version": 1}]
        if kind in ("register", "reuse", "refer"):
            registry(f"POST subjects/{subject}/versions", body)
        elif kind == "alias":
            registry(f"PUT config/{subject}", {"alias": other})
        elif kind == "configure":
            registry(f"PUT config/{subject}", {"compatibility": "NONE"})
        elif kind == "unset":
            registry(f"DELETE config/{subject}")
        else:
            registry(f"DELETE subjects/{subject}")
            if kind == "purge":
                registry(f"DELETE subjects/{subject}?permanent=true")


def decoded_with(registry, number, subject) -> list:
    """The schemas for an ID in a record of the subject's topic: as a broker finds them, and as deserializers fetch them
    that take a reference's subject literally, or in the context of the schema."""
    direct = registry.store.named(number, subject)[:1]
    for each in itertools.islice(direct, 20):
        references = registry.store.referred(each.subject, each.content) if each else ()
        direct += [
            registry.store.subjects.get(referenced, {}).get(version) for _name, referenced, version in references
        ]
    ways = [[version and version.content["schema"] for version in direct]]
    for qualifies in (False, True):
        responses = [registry(f"GET schemas/ids/{number}?subject={subject}")]
        for each in itertools.islice(responses, 20):
            for reference in each.get("references", ()) if isinstance(each, dict) else ():
                there = reference["subject"]
                if qualifies and not there.startswith(":") and each["subject"].startswith(":"):
                    there = f":.x:{there}"
                responses.append(registry(f"GET subjects/{there}/versions/{reference['version']}?deleted=true"))
        ways.append([each["schema"] if isinstance(each, dict) else None for each in responses])
    return ways


def changed_lookups(origin, other, numbers) -> set:
    """Each ID, subject and way with which the origin decodes a record, and the other registry does not do the same."""
    return {
        (number, subject, way)
        for number, subject in itertools.product(numbers, [*SUBJECTS, "other", ":.x:other"])
        for new in [decoded_with(other, number, subject)]
        for way, old in enumerate(decoded_with(origin, number, subject))
        if old and all(old) and old != new[way]
    }


def changed_versions(origin, merged, versions) -> list:
    """The versions that a request for their subject finds in the origin, and not in the merged registry."""
    requests = {f"GET subjects/{version.subject}/versions/{version.version}": version for version in versions}

    def finds(registry, request) -> bool:
        response = registry(request)
        return isinstance(response, dict) and response["subject"] == requests[request].subject

    return [request for request in requests if finds(origin, request) and not finds(merged, request)]


def schemas_by_id(log) -> set:
    """Context, ID and schema of every version that a registry ever had."""
    values = (json.loads(value) for _key, value in log if value)
    return {(value["subject"][0] == ":", value["id"], value["schema"]) for value in values if "schema" in value}


def as_records(log) -> list[Record]:
    return [
        Record(offset=offset, timestamp=0, key=key, value=value, headers=()) for offset, (key, value) in enumerate(log)
    ]


class RegistryMergeTests(SynchronousTestCase):
    @settings(max_examples=200, deadline=None, derandomize=True, database=None)
    @given(changes, changes, changes)
    @example([], [("alias", "a", "b")], [("refer", "c", "a")])
    @example([], [("delete", "a", "a")], [("register", "a", "a"), ("delete", "a", "a")])
    @example([], [("purge", "a", "a"), ("register", "a", "a")], [("refer", "c", "a")])
    @example([("refer", "a", "b")], [("alias", "b", "a")], [])
    @example([], [("register", ":.x:c", "a")], [("reuse", "c", "a")])
    @example([("register", ":.x:a", "a")], [("register", "c", "a")], [("alias", "a", ":.x:a")])
    @example([], [("alias", "a", ":.x:a")], [("purge", "a", "a"), ("register", "a", "a")])
    @example([("register", ":.x:a", "a")], [("configure", "a", "a")], [("alias", "a", ":.x:a")])
    @example([("register", ":.x:a", "a"), ("alias", "c", ":.x:a")], [], [("unset", "c", "c")])
    @example([], [("register", "b", "a")], [("alias", "b", "a")])
    @example([], [("alias", "c", "a")], [("register", "c", "a")])
    @example([("reuse", "a", "a")], [], [("reuse", "c", "a"), ("alias", "a", "c")])
    @example([("reuse", "c", "a")], [], [("reuse", "a", "a"), ("purge", "c", "c"), ("alias", "c", "a")])
    def test_each_id_keeps_its_meaning(self, before, in_source, in_copy) -> None:
        """If this failed, a rescue would exit with status 0 although records are decoded with other schemas, or one of
        the copy's versions is deleted or brought back, or an alias hides a version. Or it would refuse registries that
        can be merged."""
        source, serial = ManualRegistry(), itertools.count()
        change(source, [("register", "a", "a"), ("register", "b", "b"), *before], serial)
        shared, copied = len(source.log), {version[:3] for version in source.store.everything()}
        copy = ManualRegistry([*source.log, *source.store.reservations(0)])
        change(source, in_source, serial)
        change(copy, in_copy, serial)
        merge = compare_registries(as_records(copy.log), as_records(source.log), shared)
        self.assertTrue(in_copy or not merge.conflicts, "an unchanged copy is refused")
        appended = ManualRegistry([*copy.log, *source.log[shared:]])
        own = [version for version in copy.store.everything() if version[:3] not in copied]
        own = [version for version in own if f"version {version.version} of {version.subject}" not in merge.replaced]
        in_both = {version[:3] for version in source.store.everything()} & {
            version[:3] for version in copy.store.everything()
        }
        only_own = [version for version in own if version[:3] not in in_both]
        added = [version for version in source.store.everything() if version[:3] not in copied | in_both]
        common = {number for _subject, _version, number in in_both}
        changed_in_copy = changed_lookups(copy, ManualRegistry(source.log[:shared]), common)
        given = schemas_by_id(appended.log)
        faults = ["one ID has two schemas"] if len({version[:2] for version in given}) < len(given) else []
        for merged in (appended, appended.compacted()):
            faults += changed_lookups(source, merged, {version.id for version in source.store.everything()})
            faults += changed_lookups(copy, merged, {version.id for version in only_own})
            faults += changed_lookups(copy, merged, common) & changed_in_copy
            faults += changed_versions(source, merged, added) + changed_versions(copy, merged, only_own)
            faults += [
                version
                for version in own
                if merged.store.subjects.get(version.subject, {}).get(version.version) != version
            ]
        for subject in SUBJECTS:
            old, new = (registry(f"GET config/{subject}") for registry in (copy, appended))
            if isinstance(old, dict) and old != new:
                self.assertIn(f"the config of {subject}", merge.replaced)
        self.assertEqual(bool(merge.conflicts), bool(faults), (merge.conflicts, faults))
